//! Membership changes and leadership transfer, executed on the leader. Each operation returns a
//! message for the operator.
//!
//! An instance joins as a learner, which replicates without voting, and is promoted once it has
//! caught up. So the quorum never waits for a new member.

mod admit;

use std::time::Duration;

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use openraft::{
    ChangeMembers, Precondition, Raft, ServerState,
    async_runtime::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError},
};
use tokio::time::{sleep, timeout, timeout_at};

pub use crate::cluster::rpc::Change;
use crate::{
    base::{clock, ids::InstanceId},
    cluster::{
        handshake::peers::{Peers, Reachability},
        replication::network::MemberNetwork,
        rpc::{CallError, Introduce},
        state::lease::{FRESH, silence_of},
    },
    storage::{
        RegistryView, StateMachine,
        raft_types::{LeaderId, Member, TypeConfig},
    },
};

/// Longest time for a change at the leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Pause while another change is being made.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a new leader waits for responses before it reports members as unreachable. It learns
/// their lag over new connections, which takes at least four round trips.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest wait for a new leader to appear.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The advice in the answer to an addition when the instance has no data yet.
pub const START_EMPTY: &str = "start it with an empty data directory";

/// The most entries that a learner may lag behind and still be promoted, and a voter and still be
/// given the leadership.
pub const PROMOTE_LAG_MAX: u64 = 1000;

/// Why a change was not made, with the remedy for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// There is no leader.
    #[error(
        "the cluster has no leader, so nothing can be changed: start instances until a majority \
         of the voters runs (`EMNetChain cluster status` on each tells which do)"
    )]
    NoLeader,
    /// This instance reaches no leader that could write it, for this reason.
    #[error("nothing can be changed now: {0}")]
    NoMajority(String),
    /// It is not possible like this.
    #[error("{0}")]
    Refused(String),
    /// It may have been made or not.
    #[error("{0}{UNKNOWN_ADVICE}")]
    Unknown(String),
}

/// The end of the text of [`ChangeError::Unknown`]. It is part of the cluster RPC, and must not
/// change: leaders of every release report a failed change as text alone.
const UNKNOWN_ADVICE: &str = "; see `EMNetChain cluster members`, and repeat it if necessary";

impl ChangeError {
    /// Returns the error that a leader has sent as `text` for a forwarded change.
    pub(in crate::cluster) fn from_leader(text: String) -> Self {
        match text.strip_suffix(UNKNOWN_ADVICE) {
            Some(why) => Self::Unknown(why.to_owned()),
            None => Self::Refused(text),
        }
    }
}

/// The tools for a change where the leader is.
pub(in crate::cluster) struct Leading<'a> {
    pub(in crate::cluster) raft: &'a Raft<TypeConfig, StateMachine>,
    pub(in crate::cluster) view: &'a RegistryView,
    pub(in crate::cluster) network: &'a MemberNetwork,
    pub(in crate::cluster) peers: &'a Peers,
}

impl Leading<'_> {
    /// Makes a change.
    pub(in crate::cluster) async fn carry_out(
        &self,
        change: Change,
    ) -> Result<String, ChangeError> {
        let making = async {
            match change {
                Change::Add { instance, member } => self.add(instance, member).await,
                Change::Promote(instance) => self.promote(instance).await,
                Change::Remove(instance) => remove(self.raft, instance).await,
                Change::TransferLeader(to) => self.transfer(to).await,
                Change::Upgrade => unreachable!("the rules are raised by `Upgrades`"),
            }
        };
        let late = || ChangeError::Unknown("the change timed out".to_owned());
        timeout(CHANGE_TIMEOUT, making).await.unwrap_or_else(|_| Err(late()))
    }

    async fn transfer(&self, to: Option<InstanceId>) -> Result<String, ChangeError> {
        let raft = self.raft;
        let me = *raft.node_id();
        if to == Some(InstanceId(me)) {
            return Ok(format!("instance {me} leads"));
        }
        let to = match to {
            Some(to) => self.fit_to_lead(to).await?.0,
            None => self.furthest().await.ok_or_else(|| {
                ChangeError::Refused(format!(
                    "no other voter is reachable and caught up, so instance {me} keeps the \
                     leadership"
                ))
            })?,
        };
        let asked = raft.trigger().transfer_leader(to).await;
        asked.map_err(|error| ChangeError::Refused(error.to_string()))?;
        let taken = raft.wait(Some(TRANSFER_TIMEOUT)).current_leader(to, "the transfer").await;
        taken.map(|_| format!("instance {to} leads")).map_err(|_| {
            let now = raft.metrics().borrow_watched().current_leader;
            let leads = now.map_or_else(
                || "there is no leader at the moment".to_owned(),
                |leader| format!("instance {leader} leads"),
            );
            // The target was told to campaign, and may still win.
            ChangeError::Unknown(format!("instance {to} has not taken the leadership; {leads}"))
        })
    }

    /// Returns whether a member can take the leadership now.
    async fn fit_to_lead(&self, to: InstanceId) -> Result<InstanceId, ChangeError> {
        let (id, raft) = (to.0, self.raft);
        let me = raft.node_id();
        match find(raft, id) {
            Some(true) if is_leaving(raft, id) => {
                return Err(ChangeError::Refused(format!(
                    "instance {id} is being removed, so it cannot lead"
                )));
            }
            Some(true) => {}
            Some(false) => {
                return Err(ChangeError::Refused(format!(
                    "instance {id} does not vote, so it cannot lead; promote it first"
                )));
            }
            None => return Err(not_a_member(raft, id)),
        }
        if !self.answers(id).await {
            return Err(ChangeError::Refused(format!(
                "instance {id} does not respond{}, so instance {me} keeps the leadership",
                self.why(to)
            )));
        }
        wait_until(|| is_caught_up(raft, id)).await;
        match lag(raft, id) {
            Some(lag) if lag <= PROMOTE_LAG_MAX => Ok(to),
            lag => Err(ChangeError::Refused(format!(
                "instance {id} is {} entries behind, so instance {me} keeps the leadership; \
                 repeat this when it has caught up",
                lag.map_or_else(|| "all".to_owned(), |lag| lag.to_string())
            ))),
        }
    }

    /// Probes a member. A recent response is not enough: a transfer to one that has just died would
    /// stall clients until it times out.
    async fn answers(&self, id: u64) -> bool {
        let Some(member) = node(self.raft, id) else { return false };
        let Some(within) = self.network.patience().heir else { return true };
        let probe = || self.network.ask(InstanceId(id), &member, Introduce, within);
        match probe().await {
            // Only the connection may be gone, as after a restart of the member.
            Err(CallError::Lost) => probe().await.is_ok(),
            response => response.is_ok(),
        }
    }

    /// Returns the other voter whose log goes furthest, of those that are there and have caught up.
    async fn furthest(&self) -> Option<u64> {
        let raft = self.raft;
        let others = raft.voter_ids().filter(|id| id != raft.node_id());
        let probes: FuturesUnordered<_> =
            others.map(|id| self.fit_to_lead(InstanceId(id))).collect();
        let mut probes = probes.filter_map(|probed| std::future::ready(probed.ok()));
        // Once there is a target, a frozen voter must not hold the transfer up for its timeout.
        let deadline = (clock::now() + FRESH).into();
        let mut fit = vec![probes.next().await?];
        while let Ok(Some(id)) = timeout_at(deadline, probes.next()).await {
            fit.push(id);
        }
        fit.into_iter().filter_map(|id| Some((lag(raft, id.0)?, id.0))).min().map(|(_, id)| id)
    }

    /// Returns why a member is not reached, in parentheses.
    fn why(&self, id: InstanceId) -> String {
        match self.peers.reach(id) {
            Reachability::Lost(why) | Reachability::Refused(why) => format!(" ({why})"),
            Reachability::Untried | Reachability::Reached => String::new(),
        }
    }
}

async fn remove(
    raft: &Raft<TypeConfig, StateMachine>,
    instance: InstanceId,
) -> Result<String, ChangeError> {
    let id = instance.0;
    match find(raft, id) {
        None => return Err(not_a_member(raft, id)),
        Some(true) if raft.voter_ids().eq([id]) => {
            return Err(ChangeError::Refused(format!(
                "instance {id} is the only voter; promote another one first"
            )));
        }
        Some(true) => {
            let rest: Vec<u64> = raft.voter_ids().filter(|voter| *voter != id).collect();
            let count = || rest.iter().filter(|voter| is_heard(raft, **voter, FRESH)).count();
            wait_until(|| 2 * count() > rest.len()).await;
            let heard = count();
            if 2 * heard <= rest.len() {
                return Err(ChangeError::Refused(format!(
                    "of the {} voters that would be left only {heard} are reachable, so the \
                     cluster would lose its quorum; start or replace the others first",
                    rest.len()
                )));
            }
            apply(raft, ChangeMembers::RemoveVoters([id].into())).await?;
        }
        Some(false) => apply(raft, ChangeMembers::RemoveNodes([id].into())).await?,
    }
    Ok(format!("instance {id} is no longer a member; stop it, and never reuse its node id"))
}

/// Returns the number of entries that a member lags behind; `None` if it has acknowledged none yet.
fn lag(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> Option<u64> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    let reached = now.replication.as_ref().and_then(|known| *known.get(&id)?);
    reached.map(|at| now.last_log_index.unwrap_or(0).saturating_sub(at.index))
}

fn is_caught_up(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> bool {
    lag(raft, id).is_some_and(|lag| lag <= PROMOTE_LAG_MAX)
}

/// Waits up to [`FIRST_CONTACT_TIMEOUT`] for a condition on the members: a new leader knows nothing
/// of them yet, which does not mean that they are down or behind.
async fn wait_until(condition: impl Fn() -> bool) {
    let listen = async {
        while !condition() {
            sleep(PAUSE).await;
        }
    };
    // The caller detects members that have not responded by then.
    drop(timeout(FIRST_CONTACT_TIMEOUT, listen).await);
}

/// Returns whether a member has responded to the leader within this time.
fn is_heard(raft: &Raft<TypeConfig, StateMachine>, id: u64, within: Duration) -> bool {
    let states = raft.metrics();
    let now = states.borrow_watched();
    id == now.id || silence_of(&now, id).is_some_and(|silence| silence < within)
}

/// Returns a member as the membership has it.
fn node(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> Option<Member> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    now.membership_config.membership().get_node(&id).cloned()
}

/// Returns whether a member votes; `None` if it is none.
fn find(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> Option<bool> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    let membership = now.membership_config.membership();
    membership.get_node(&id)?;
    Some(membership.voter_ids().any(|voter| voter == id))
}

/// Returns whether the next change will drop this voter, because its removal was interrupted
/// during joint consensus (section 4.3 of the Raft dissertation).
pub(in crate::cluster) fn is_leaving(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> bool {
    let states = raft.metrics();
    let membership = &states.borrow_watched().membership_config;
    let [_, .., next] = &membership.membership().get_joint_config()[..] else { return false };
    !next.contains(&id)
}

fn not_a_member(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> ChangeError {
    let members: Vec<String> = {
        let states = raft.metrics();
        let now = states.borrow_watched();
        now.membership_config.membership().nodes().map(|(id, _)| id.to_string()).collect()
    };
    ChangeError::Refused(format!("{id} is not a member; members are {}", members.join(", ")))
}

fn leader_replaced() -> ChangeError {
    ChangeError::Unknown("the leader was replaced meanwhile".to_owned())
}

/// Returns this leader's id once it has committed an entry of its own, and `None` until then.
///
/// A membership change must wait for that, and the pinned openraft does not. An earlier leader may
/// have left a different, uncommitted membership on other instances. Until this leader commits an
/// entry, those instances can still win an election, with a quorum that need not overlap the
/// quorum of the new membership.
fn established_leader(
    raft: &Raft<TypeConfig, StateMachine>,
) -> Result<Option<LeaderId>, ChangeError> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    if now.state != ServerState::Leader {
        return Err(leader_replaced());
    }
    let author = now.local_committed.map(|id| *id.committed_leader_id());
    Ok(author.filter(|author| *author == now.vote.leader_id))
}

pub(in crate::cluster) async fn apply(
    raft: &Raft<TypeConfig, StateMachine>,
    change: ChangeMembers<u64, Member>,
) -> Result<(), ChangeError> {
    let (me, deadline) = (*raft.node_id(), clock::now() + FIRST_CONTACT_TIMEOUT);
    let is_own_removal = matches!(&change, ChangeMembers::RemoveVoters(ids) if ids.contains(&me));
    loop {
        // A change may take two entries, and openraft expects a member to write the second.
        if find(raft, me).is_none() || is_leaving(raft, me) && !is_own_removal {
            return Err(ChangeError::Refused(format!(
                "the leader, instance {me}, is being removed; repeat this when another one leads"
            )));
        }
        let Some(committed_leader_id) = established_leader(raft)? else {
            sleep(PAUSE).await;
            continue;
        };
        // The check above is void if this instance is elected again before it appends an entry.
        let same_leader = [Precondition::CommittedLeaderId { committed_leader_id }];
        return match raft.change_membership_if(change.clone(), false, same_leader).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_),
            ))) => {
                sleep(PAUSE).await;
                continue;
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => {
                Err(ChangeError::Refused(error.to_string()))
            }
            // A new leader has no lease until a quorum has responded to it.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))
                if forward.reason == ForwardReason::LeaseExpired && clock::now() < deadline =>
            {
                sleep(PAUSE).await;
                continue;
            }
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(leader_replaced())
            }
            Err(error) => Err(ChangeError::Unknown(error.to_string())),
        };
    }
}
