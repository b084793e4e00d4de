//! Decides and executes an operator's operations on a chain (rule 42).

use crate::{
    base::{ids::ChainName, limits::TERMS_MAX},
    registry::{
        Command, JoinPolicy, OperationOutcome, OperationRefusal, OperatorAction, OperatorCommand,
        PolicyFields, Registry, Serial,
    },
};

impl Registry {
    /// Checks an operation's condition and executes it in one step, and records the verdict.
    pub(in crate::registry) fn execute_operation(&mut self, operation: &OperatorCommand) {
        let verdict = self.decide(&operation.chain, &operation.action).map(|(command, outcome)| {
            self.execute(&command);
            outcome
        });
        self.applied.operation_verdicts.push((operation.id, verdict));
    }

    /// Checks an action against the current state. Returns the unconditional command that carries
    /// it out, and the outcome of that command if nothing else is applied first.
    pub(crate) fn decide(
        &self,
        chain: &ChainName,
        action: &OperatorAction,
    ) -> Result<(Command, OperationOutcome), OperationRefusal> {
        let policy = self.terms_of(chain);
        match action {
            OperatorAction::CreatePolicy(_)
            | OperatorAction::ChangePolicy(_)
            | OperatorAction::DeletePolicy
                if chain.numbered().is_some() =>
            {
                Err(OperationRefusal::NumberedRoom)
            }
            OperatorAction::CreatePolicy(_) if policy.is_some() => {
                Err(OperationRefusal::PolicyExists)
            }
            OperatorAction::CreatePolicy(_) if self.index.terms.len() >= TERMS_MAX => {
                Err(OperationRefusal::TooManyPolicies)
            }
            OperatorAction::CreatePolicy(fields) => {
                self.merge_policy(&fields.defaults(chain), fields)
            }
            OperatorAction::ChangePolicy(fields) => {
                self.merge_policy(policy.ok_or(OperationRefusal::NoPolicy)?, fields)
            }
            OperatorAction::DeletePolicy => {
                let deleted = policy.ok_or(OperationRefusal::NoPolicy)?.clone();
                if self.protects_anything(&deleted) {
                    return Err(OperationRefusal::PrivateRoomInUse);
                }
                let command = Command::DeleteJoinPolicy { chain: chain.clone() };
                Ok((command, OperationOutcome::PolicyDeleted(deleted)))
            }
            OperatorAction::DropClients => {
                let (clients, has_policy) = (self.clients_of(chain), policy.is_some());
                if clients == 0 && self.room(chain).is_none() {
                    return Err(OperationRefusal::EmptyChain);
                }
                let outcome = OperationOutcome::ClientsDropped { clients, has_policy };
                Ok((Command::DropChain(chain.clone()), outcome))
            }
            OperatorAction::RemoveMember(order) => {
                let member = Serial(order.member);
                if self.account_of(member).is_none_or(|account| account.chain != *chain) {
                    return Err(OperationRefusal::NoSuchMember);
                }
                self.needs_new_ban(chain, order, None).or(Err(OperationRefusal::TooManyBans))?;
                let (user, ban_ms) = (self.user_of(member).cloned(), order.ban_ms);
                let outcome = OperationOutcome::MemberRemoved { member, user, ban_ms };
                Ok((Command::Expel(Box::new(order.clone())), outcome))
            }
        }
    }

    /// Merges the given fields into a policy, and returns the command that stores the result.
    fn merge_policy(
        &self,
        before: &JoinPolicy,
        fields: &PolicyFields,
    ) -> Result<(Command, OperationOutcome), OperationRefusal> {
        let policy = JoinPolicy {
            chain: before.chain.clone(),
            token: fields.token.unwrap_or(before.token),
            connected_max: fields.connected_max.unwrap_or(before.connected_max),
            takes_legacy: fields.takes_legacy.unwrap_or(before.takes_legacy),
            requires_encryption: fields.requires_encryption.unwrap_or(before.requires_encryption),
            is_strict: fields.is_strict.unwrap_or(before.is_strict),
        };
        // Both settings override `takes_legacy`, so the operator would not get what they asked for.
        if fields.takes_legacy == Some(true) && policy.requires_encryption {
            return Err(OperationRefusal::LegacyWithEncryption);
        }
        if fields.takes_legacy == Some(true) && policy.is_strict {
            return Err(OperationRefusal::LegacyWithStrict);
        }
        let removed = self.excluded_by(&policy).iter().map(|(_, it)| it.len() as u64).sum();
        Ok((
            Command::SetJoinPolicy(Box::new(policy.clone())),
            OperationOutcome::PolicySet { policy, removed },
        ))
    }
}

impl PolicyFields {
    /// Returns the values that a new policy has in place of omitted fields.
    fn defaults(&self, chain: &ChainName) -> JoinPolicy {
        JoinPolicy {
            chain: chain.clone(),
            token: None,
            connected_max: None,
            // Legacy clients cannot present a token, so admitting them would defeat it.
            takes_legacy: self.token.flatten().is_none(),
            requires_encryption: false,
            is_strict: false,
        }
    }
}
