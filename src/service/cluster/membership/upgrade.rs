//! Upgrades the rules version, the version of the replicated state machine, once every member
//! supports it.
//!
//! Each entry is applied under the version in force at its index. Two releases can therefore run
//! side by side during a rolling upgrade, while nothing is written in the new format. Every member,
//! learners included, reports its supported versions in the handshake. When all support a newer
//! version, an operator requests the upgrade ([`Change::Upgrade`](super::change::Change::Upgrade)),
//! or the leader performs it after that has held for an hour. From that entry on, an older binary
//! refuses the log (exit code 78).
//!
//! The step up to the oldest version that is served needs only a quorum, and a starting instance
//! proposes it; see `membership::reconcile`.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use openraft::{Raft, ServerState, async_runtime::WatchReceiver};
use tokio::time::sleep;

use super::change::ChangeError;
use crate::{
    base::{clock, ids::InstanceId, log},
    cluster::{
        identity::handshaker::Handshaker,
        replication::{
            network::MemberNetwork,
            proposer::{EntryWriter, WriteError},
        },
    },
    registry::{Command, Rules},
    storage::{
        RegistryView, StateMachine,
        raft_types::{Member, TypeConfig},
    },
};

/// How often the leader polls the members' supported rules versions.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout for a member's response to a poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long all members must have supported a newer rules version before the leader upgrades
/// automatically.
pub const RAISE_AFTER: Duration = Duration::from_secs(60 * 60);

/// The rules versions that an instance supports, and when it upgrades the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RulesOptions {
    /// The newest rules version that the instance supports.
    pub newest: Rules,
    /// How long all members must have supported a newer rules version before the leader upgrades
    /// automatically.
    pub raise_after: Duration,
}

impl Default for RulesOptions {
    fn default() -> Self {
        Self { newest: Rules::NEWEST, raise_after: RAISE_AFTER }
    }
}

/// Upgrades the rules version while this instance leads. Clones share their state.
#[derive(Clone)]
pub struct Upgrades(Arc<Inner>);

struct Inner {
    raft: Raft<TypeConfig, StateMachine>,
    network: MemberNetwork,
    handshaker: Handshaker,
    writer: Arc<dyn EntryWriter>,
    view: RegistryView,
    raise_after: Duration,
    /// The rules with which a cluster that cannot roll back has begun to serve, although its
    /// members support newer rules.
    overdue: OnceLock<Rules>,
}

impl std::fmt::Debug for Upgrades {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Upgrades").field("raise_after", &self.0.raise_after).finish()
    }
}

/// The newest rules version that each member supports; `None` for a member that did not respond, or
/// that this instance refuses.
#[derive(Debug)]
struct RulesSurvey {
    in_force: Rules,
    voters: BTreeSet<InstanceId>,
    members: Vec<(InstanceId, Member, Option<Rules>)>,
}

/// Whether a survey of the members allows an upgrade.
#[derive(Debug, PartialEq, Eq)]
enum RaiseDecision {
    /// Every member supports this newer version.
    Raise(Rules),
    /// No member supports a newer version.
    Current,
    /// Some members are unreachable or too old. The message names them and the remedy.
    Blocked(String),
}

impl RulesSurvey {
    fn judge(&self) -> RaiseDecision {
        let newest = self.members.iter().filter_map(|(_, _, known)| *known).max();
        let newest = newest.unwrap_or(self.in_force);
        let common = self.members.iter().map(|(_, _, known)| *known).min().flatten();
        match common {
            Some(common) if common > self.in_force => RaiseDecision::Raise(common),
            Some(_) if newest <= self.in_force => RaiseDecision::Current,
            Some(_) | None => RaiseDecision::Blocked(self.blocked(newest)),
        }
    }

    fn votes(&self, id: &InstanceId) -> bool {
        self.voters.contains(id)
    }

    fn blocked(&self, newest: Rules) -> String {
        let in_force = self.in_force.0;
        let answers = |id: &InstanceId, known: &Option<Rules>| known.is_some() && self.votes(id);
        let there = self.members.iter().filter(|(id, _, known)| answers(id, known)).count();
        let has_majority = 2 * there > self.voters.len();
        let remedy = |id: u64| match has_majority {
            true => format!("start it, or remove it by `EMNetChain cluster remove {id}`"),
            false => "start it".to_owned(),
        };
        let mut text = if !has_majority {
            format!("rules version {in_force} stays in force: the cluster has no quorum")
        } else if newest > self.in_force {
            format!("rules version {} is not raised, version {in_force} stays in force", newest.0)
        } else {
            format!(
                "rules version {in_force} stays in force: the reachable instances support no \
                 newer one"
            )
        };
        for (id, Member { raft_addr, .. }, known) in &self.members {
            let id = id.0;
            let _ = match known {
                None => {
                    write!(text, "; instance {id} ({raft_addr}) is not reached: {}", remedy(id))
                }
                Some(known) if *known < newest => write!(
                    text,
                    "; instance {id} ({raft_addr}) knows versions up to {}: install the newer \
                     EMNetChain there and restart it",
                    known.0
                ),
                Some(_) => Ok(()),
            };
        }
        text
    }
}

impl Upgrades {
    /// Creates the upgrader, which polls the members over `network` and commits through `writer`.
    pub fn new(
        raft: Raft<TypeConfig, StateMachine>,
        network: MemberNetwork,
        handshaker: Handshaker,
        writer: Arc<dyn EntryWriter>,
        view: RegistryView,
        raise_after: Duration,
    ) -> Self {
        let overdue = OnceLock::new();
        Self(Arc::new(Inner { raft, network, handshaker, writer, view, raise_after, overdue }))
    }

    /// Lets the upgrade from these rules happen as soon as all members respond, without the delay.
    pub(in crate::cluster) fn mark_overdue(&self, from: Rules) {
        self.0.overdue.get_or_init(|| from);
    }

    /// Upgrades to the newest rules version that every member supports, if this instance leads.
    /// Returns a message for the operator.
    ///
    /// # Errors
    /// If a member is unreachable or too old, or it is unknown whether the entry was written.
    pub async fn raise(&self) -> Result<String, ChangeError> {
        let survey = self.survey().await;
        match survey.judge() {
            RaiseDecision::Blocked(why) => Err(ChangeError::Refused(why)),
            RaiseDecision::Current => Ok(format!(
                "rules version {} is in force, and no instance knows a newer one: nothing was \
                 raised",
                survey.in_force.0
            )),
            RaiseDecision::Raise(rules) => {
                self.write(rules).await.map_err(|error| ChangeError::Unknown(error.to_string()))?;
                Ok(format!(
                    "rules version {} is in force now, version {} was before: an EMNetChain that \
                     does not know it refuses this cluster's data from here on",
                    rules.0, survey.in_force.0
                ))
            }
        }
    }

    /// Polls the members periodically while this instance leads, and upgrades once all of them have
    /// supported a newer rules version for `raise_after`.
    ///
    /// # Errors
    /// If raft has stopped.
    pub(in crate::cluster) async fn keep(&self) -> Result<(), WriteError> {
        let mut supported_since: Option<(Rules, Instant)> = None;
        loop {
            sleep(POLL_INTERVAL.min(self.0.raise_after)).await;
            if !self.leads() {
                supported_since = None;
                continue;
            }
            let survey = self.survey().await;
            let RaiseDecision::Raise(rules) = survey.judge() else {
                supported_since = None;
                continue;
            };
            let is_overdue = self.0.overdue.get() == Some(&survey.in_force);
            let raise_after = if is_overdue { Duration::ZERO } else { self.0.raise_after };
            let (_, since) = *supported_since.insert(match supported_since {
                Some(before @ (same, _)) if same == rules => before,
                Some(_) | None => {
                    let seconds = raise_after.as_secs();
                    log::info!(
                        rules = rules.0,
                        seconds,
                        "all instances support rules version {}; the cluster upgrades to it in \
                         {seconds} s",
                        rules.0
                    );
                    (rules, clock::now())
                }
            });
            if clock::now().duration_since(since) < raise_after {
                continue;
            }
            match self.write(rules).await {
                Ok(()) => {
                    let rules = rules.0;
                    log::info!(rules, "the cluster has upgraded to rules version {rules}");
                }
                Err(WriteError::Again(why)) => log::info!(why, "the upgrade is postponed"),
                Err(error @ WriteError::Stopped(_)) => return Err(error),
            }
        }
    }

    fn leads(&self) -> bool {
        self.0.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Polls every member, learners included. An earlier response of an unreachable member does not
    /// count, because it may return with another binary.
    async fn survey(&self) -> RulesSurvey {
        let in_force = self.0.view.read(|registry| registry.rules());
        let voters = self.0.raft.voter_ids().map(InstanceId).collect();
        let members: Vec<(InstanceId, Member)> = {
            let states = self.0.raft.metrics();
            let now = states.borrow_watched();
            let members = now.membership_config.membership().nodes();
            members.map(|(id, member)| (InstanceId(*id), member.clone())).collect()
        };
        let me = InstanceId(*self.0.raft.node_id());
        let asking = members.into_iter().map(|(id, member)| async move {
            let known = if id == me {
                Some(self.0.handshaker.newest_rules())
            } else {
                self.poll_member(id, &member).await
            };
            (id, member, known)
        });
        RulesSurvey { in_force, voters, members: join_all(asking).await }
    }

    /// Returns the newest rules that a member can apply; `None` if it does not answer, or is
    /// refused.
    async fn poll_member(&self, id: InstanceId, member: &Member) -> Option<Rules> {
        let Inner { network, handshaker, .. } = &*self.0;
        let facts = network.ask(id, member, handshaker.facts_for(id), POLL_TIMEOUT).await.ok()?;
        handshaker.update_peer(id, &facts).ok()?;
        handshaker.peers().newest_rules(id)
    }

    async fn write(&self, rules: Rules) -> Result<(), WriteError> {
        self.0.writer.write(None, vec![Command::UpgradeRules { rules }]).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survey(known: &[Option<u32>]) -> RaiseDecision {
        let members = (1..).zip(known).map(|(id, known)| {
            let address = Member::at(format!("host-{id}:7000"));
            (InstanceId(id), address, known.map(Rules))
        });
        let members: Vec<_> = members.collect();
        let voters = members.iter().map(|(id, _, _)| *id).collect();
        RulesSurvey { in_force: Rules(2), voters, members }.judge()
    }

    #[test]
    fn rules_are_raised_when_every_member_knows_them_and_not_before() {
        assert_eq!(survey(&[Some(3), Some(3), Some(3)]), RaiseDecision::Raise(Rules(3)));
        assert_eq!(survey(&[Some(4), Some(3), Some(5)]), RaiseDecision::Raise(Rules(3)));
        assert_eq!(survey(&[Some(2), Some(2)]), RaiseDecision::Current);
        assert_eq!(survey(&[Some(3)]), RaiseDecision::Raise(Rules(3)), "alone");
    }

    #[track_caller]
    fn assert_blocked(known: &[Option<u32>], sentences: &[&str]) {
        let RaiseDecision::Blocked(text) = survey(known) else {
            panic!("{known:?} is not blocked")
        };
        for sentence in sentences {
            assert!(text.contains(sentence), "{text}");
        }
    }

    #[test]
    fn a_blocked_upgrade_names_the_members_and_the_remedy() {
        let older = "instance 2 (host-2:7000) knows versions up to 2: install the newer";
        assert_blocked(&[Some(3), Some(2), Some(3)], &["version 3 is not raised", older]);
        let away = "instance 1 (host-1:7000) is not reached: start it, or remove it by \
                    `EMNetChain cluster remove 1`";
        assert_blocked(&[None, Some(3), Some(3)], &["version 3 is not raised", away]);
        assert_blocked(&[None, Some(2), Some(3)], &[away, older]);
        assert_blocked(&[None, Some(2), Some(2)], &["support no newer one", away]);
        let RaiseDecision::Blocked(text) = survey(&[Some(2), None, None]) else {
            panic!("no majority")
        };
        assert!(text.contains("the cluster has no quorum"), "{text}");
        assert!(text.contains("2 (host-2:7000) is not reached: start it"), "{text}");
        assert!(!text.contains("remove"), "what is away must come back: {text}");
    }
}
