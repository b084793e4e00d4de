//! What rules version 12 adds: an operator's operations (rule 42). The removal of a member is in
//! the model of rooms.

use emnetchain_service::registry::{
    JoinPolicy, OperationOutcome, OperationRefusal, OperationVerdict, OperatorAction,
    OperatorCommand, PolicyFields,
};

use super::Model;

impl Model {
    pub(super) fn operate(&mut self, operation: &OperatorCommand) -> OperationVerdict {
        let chain = &operation.chain;
        let known = self.terms.get(chain).cloned();
        match (&operation.action, known) {
            (OperatorAction::CreatePolicy(_), Some(_)) => Err(OperationRefusal::PolicyExists),
            (OperatorAction::CreatePolicy(fields), None) => {
                let blank = JoinPolicy {
                    chain: chain.clone(),
                    token: None,
                    connected_max: None,
                    takes_legacy: !matches!(fields.token, Some(Some(_))),
                    requires_encryption: false,
                    is_strict: false,
                };
                self.set_fields(blank, fields)
            }
            (OperatorAction::ChangePolicy(fields), Some(terms)) => self.set_fields(terms, fields),
            (OperatorAction::DeletePolicy, Some(terms)) if self.is_private_and_in_use(&terms) => {
                Err(OperationRefusal::PrivateRoomInUse)
            }
            (OperatorAction::DeletePolicy, Some(terms)) => {
                self.terms.remove(chain);
                Ok(OperationOutcome::PolicyDeleted(terms))
            }
            (OperatorAction::ChangePolicy(_) | OperatorAction::DeletePolicy, None) => {
                Err(OperationRefusal::NoPolicy)
            }
            (OperatorAction::DropClients, terms) => {
                let clients = self.clients.iter().filter(|it| it.chain == *chain).count() as u64;
                if clients == 0 && !self.removals.contains_key(chain) {
                    return Err(OperationRefusal::EmptyChain);
                }
                self.drop_chain(chain);
                Ok(OperationOutcome::ClientsDropped { clients, has_policy: terms.is_some() })
            }
            _ => unreachable!("rooms have a model of their own"),
        }
    }

    fn set_fields(&mut self, mut terms: JoinPolicy, fields: &PolicyFields) -> OperationVerdict {
        overwrite(&mut terms.token, fields.token);
        overwrite(&mut terms.connected_max, fields.connected_max);
        overwrite(&mut terms.takes_legacy, fields.takes_legacy);
        overwrite(&mut terms.requires_encryption, fields.requires_encryption);
        overwrite(&mut terms.is_strict, fields.is_strict);
        match (fields.takes_legacy, terms.requires_encryption, terms.is_strict) {
            (Some(true), true, _) => Err(OperationRefusal::LegacyWithEncryption),
            (Some(true), false, true) => Err(OperationRefusal::LegacyWithStrict),
            _ => Ok(OperationOutcome::PolicySet { removed: self.set_terms(&terms), policy: terms }),
        }
    }
}

fn overwrite<T>(field: &mut T, given: Option<T>) {
    if let Some(value) = given {
        *field = value;
    }
}
