//! The golden scripts' command for an operator's operations, and the limit of join policies.

use std::assert_matches;

use super::*;
use crate::base::limits::TERMS_MAX;

impl Script {
    /// `operate create|change CHAIN [token=TEXT|none] [max=COUNT|none] [legacy=BOOL]
    /// [encrypted=BOOL] [strict=BOOL]`; `operate delete|drop CHAIN`; `operate remove CHAIN SECRET
    /// [ban=SECONDS]`. A client that was removed is still known by its secret.
    pub(super) fn operate(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<String, Box<dyn Error>> {
        let (what, chain) = (args.next_pos().ok_or("what?")?, args.next_pos().ok_or("chain?")?);
        let chain = ChainName(chain.into());
        let action = match what {
            "create" => OperatorAction::CreatePolicy(fields(args)?),
            "change" => OperatorAction::ChangePolicy(fields(args)?),
            "delete" => OperatorAction::DeletePolicy,
            "drop" => OperatorAction::DropClients,
            "remove" => {
                let secret = hash(args.next_pos().ok_or("whom?")?);
                let mut removals =
                    self.registry.room(&chain).into_iter().flat_map(|it| &it.removals);
                let removed = removals.find(|it| it.secret == secret).map(|it| it.client);
                let member =
                    self.registry.index.accounts.with(&secret).or(removed).ok_or("who?")?;
                let seconds: u64 = args.take_key("ban").map_or(Ok(0), str::parse)?;
                OperatorAction::RemoveMember(Expulsion::new(
                    member.0,
                    String::new(),
                    1000 * seconds,
                ))
            }
            what => return Err(format!("unknown operation {what}").into()),
        };
        args.reject_next()?;
        let mut outcome = self.apply_operation(chain, action);
        self.registry.check()?;
        self.deferred.append(&mut outcome.deferred);
        let verdict = match outcome.operation_verdicts.pop().map(|(_, verdict)| verdict) {
            None => "no verdict".to_owned(),
            Some(Ok(OperationOutcome::PolicySet { policy, removed: 0 })) => {
                format!("set {}", describe(&policy))
            }
            Some(Ok(OperationOutcome::PolicySet { policy, removed })) => {
                format!("set {}, removed {removed}", describe(&policy))
            }
            Some(Ok(OperationOutcome::PolicyDeleted(it))) => format!("deleted {}", describe(&it)),
            Some(Ok(outcome)) => format!("{outcome:?}"),
            Some(Err(refusal)) => format!("refused {refusal:?}"),
        };
        Ok(format!("{}→ operator: {verdict}\n", self.effects(&outcome)))
    }

    pub(super) fn apply_operation(&mut self, chain: ChainName, action: OperatorAction) -> Applied {
        let commands = vec![Command::Operate(Box::new(OperatorCommand::new(chain, 0, action)))];
        self.registry.apply(&Proposal { at: self.registry.now(), batch: None, commands })
    }
}

fn fields(args: &mut ArgumentConsumer<'_>) -> Result<PolicyFields, Box<dyn Error>> {
    let mut flag = |key| args.take_key(key).map(str::parse).transpose();
    Ok(PolicyFields {
        takes_legacy: flag("legacy")?,
        requires_encryption: flag("encrypted")?,
        is_strict: flag("strict")?,
        token: args.take_key("token").map(|text| (text != "none").then(|| hash(text))),
        connected_max: args.take_key("max").map(|text| text.parse().ok()),
    })
}

fn describe(policy: &JoinPolicy) -> String {
    let text = |token: SecretHash| String::from_utf8_lossy(&token.0).replace('\0', "");
    format!(
        "token={} max={} legacy={} encrypted={} strict={}",
        policy.token.map_or("none".to_owned(), text),
        policy.connected_max.map_or("none".to_owned(), |max| max.to_string()),
        policy.takes_legacy,
        policy.requires_encryption,
        policy.is_strict
    )
}

#[test]
fn at_the_limit_of_join_policies_only_a_creation_is_refused() {
    let mut script = Script::new(Rules::V12);
    let mut refusal = |number: usize, action| {
        let mut outcome = script.apply_operation(ChainName(number.to_string().into()), action);
        outcome.operation_verdicts.pop().unwrap().1.err()
    };
    let create = || OperatorAction::CreatePolicy(PolicyFields::default());
    (0..TERMS_MAX).for_each(|number| assert_eq!(refusal(number, create()), None));
    assert_eq!(refusal(TERMS_MAX, create()), Some(OperationRefusal::TooManyPolicies));
    assert_eq!(refusal(0, create()), Some(OperationRefusal::PolicyExists));
    assert_eq!(refusal(0, OperatorAction::ChangePolicy(PolicyFields::default())), None);
    assert_eq!(refusal(0, OperatorAction::DeletePolicy), None);
    assert_eq!(refusal(TERMS_MAX, create()), None);
}

#[test]
fn an_operation_whose_batch_is_proposed_twice_has_one_verdict() {
    let mut registry = Script::new(Rules::V12).registry;
    let action = OperatorAction::CreatePolicy(PolicyFields::default());
    let operation = OperatorCommand::new(ChainName::default(), 7, action);
    let proposal = Proposal {
        at: registry.now(),
        batch: Some(BatchId { instance: InstanceId(1), incarnation: Incarnation(1), number: 1 }),
        commands: vec![Command::Operate(Box::new(operation))],
    };
    assert_matches!(registry.apply(&proposal).operation_verdicts[..], [(7, Ok(_))]);
    assert_eq!(registry.apply(&proposal).operation_verdicts, []);
}
