//! Membership changes and leadership transfer, executed on the leader. Each operation returns a
//! message for the operator.
//!
//! An instance joins as a learner, which replicates without voting, and is promoted once it has
//! caught up. So the quorum never waits for a new member.

mod admit;
pub(in crate::cluster) mod transfer;

use std::time::Duration;

use openraft::{
    ChangeMembers, Raft, ServerState,
    async_runtime::WatchReceiver,
    errors::{ChangeMembershipError, ClientWriteError, ForwardReason, RaftError},
};
use tokio::time::{sleep, timeout};

pub use crate::cluster::rpc::Change;
use crate::{
    base::{clock, ids::InstanceId},
    cluster::{
        identity::peers::{Peers, Reachability},
        liveness::lease::{FRESH, silence_of},
        replication::{leader_state::LeaderState, network::MemberNetwork},
    },
    storage::{
        RegistryView, StateMachine,
        raft_types::{Member, TypeConfig},
    },
};

/// The timeout of a change at the leader.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay between retries or polls, for example while another change is in progress.
const PAUSE: Duration = Duration::from_millis(50);

/// How long a new leader waits for responses before it reports members as unreachable. It learns
/// their lag over new connections, which takes at least four round trips.
const FIRST_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// The advice in the answer to an addition when the instance has no data yet.
pub const START_EMPTY: &str = "start it with an empty data directory";

/// The most entries that a member may lag behind if it is to be promoted or made the leader.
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
    /// This instance cannot reach a leader that could commit the change. The text says why.
    #[error("nothing can be changed now: {0}")]
    NoMajority(String),
    /// The change was refused. The text says why.
    #[error("{0}")]
    Refused(String),
    /// The change may or may not have taken effect.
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

/// The handles that the leader needs to carry out a change.
pub(in crate::cluster) struct Leading<'a> {
    pub(in crate::cluster) raft: &'a Raft<TypeConfig, StateMachine>,
    pub(in crate::cluster) view: &'a RegistryView,
    pub(in crate::cluster) network: &'a MemberNetwork,
    pub(in crate::cluster) peers: &'a Peers,
    pub(in crate::cluster) state: &'a LeaderState,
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
                Change::Remove(instance) => self.remove(instance).await,
                Change::TransferLeader(to) => self.transfer(to).await,
                Change::Upgrade => unreachable!("the rules are raised by `Upgrades`"),
            }
        };
        let late = || ChangeError::Unknown("the change timed out".to_owned());
        timeout(CHANGE_TIMEOUT, making).await.unwrap_or_else(|_| Err(late()))
    }

    async fn remove(&self, instance: InstanceId) -> Result<String, ChangeError> {
        let (raft, id) = (self.raft, instance.0);
        match find(raft, id) {
            None => return Err(not_a_member(raft, id)),
            Some(true) if raft.voter_ids().eq([id]) => {
                return Err(ChangeError::Refused(format!(
                    "instance {id} is the only voter; promote another one first"
                )));
            }
            Some(true) => {
                // The remaining voters need a reachable majority, or nothing could commit again.
                let rest: Vec<u64> = raft.voter_ids().filter(|voter| *voter != id).collect();
                let keeps_up = |id| self.state.stalls.of_follower(InstanceId(id)).delay < FRESH;
                let works = |id: &&u64| self.is_heard(**id, FRESH) && keeps_up(**id);
                let count = || rest.iter().filter(works).count();
                self.wait_until(|| 2 * count() > rest.len()).await?;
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

    /// Returns whether a member has responded to the leader within this time, and has received
    /// something too if it lags: a member whose disk hangs still answers heartbeats.
    fn is_heard(&self, id: u64, within: Duration) -> bool {
        let is_stalled = self.state.stalls.of_follower(InstanceId(id)).stall >= within;
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        id == now.id || !is_stalled && silence_of(&now, id).is_some_and(|it| it < within)
    }

    /// Waits up to [`FIRST_CONTACT_TIMEOUT`] for a condition on the members: a new leader knows
    /// nothing of them yet, which does not mean that they are down or behind. The caller detects
    /// members that have not responded by then.
    ///
    /// # Errors
    /// If this instance no longer leads, because it then knows nothing of the members either.
    async fn wait_until(&self, condition: impl Fn() -> bool) -> Result<(), ChangeError> {
        let deadline = clock::now() + FIRST_CONTACT_TIMEOUT;
        while self.raft.metrics().borrow_watched().state == ServerState::Leader {
            if condition() || clock::now() >= deadline {
                return Ok(());
            }
            sleep(PAUSE).await;
        }
        let me = self.raft.node_id();
        Err(ChangeError::Refused(format!("instance {me} no longer leads; repeat this")))
    }

    /// Returns why a member is not reached, in parentheses.
    fn why(&self, id: InstanceId) -> String {
        match self.peers.reach(id) {
            Reachability::Lost(why) | Reachability::Refused(why) => format!(" ({why})"),
            Reachability::Untried | Reachability::Reached => String::new(),
        }
    }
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

/// Looks up a member's address and store in the current membership.
fn node(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> Option<Member> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    now.membership_config.membership().get_node(&id).cloned()
}

/// Returns whether a member is a voter; `None` if `id` is not a member.
fn find(raft: &Raft<TypeConfig, StateMachine>, id: u64) -> Option<bool> {
    let states = raft.metrics();
    let now = states.borrow_watched();
    let membership = now.membership_config.membership();
    membership.get_node(&id)?;
    Some(membership.voter_ids().any(|voter| voter == id))
}

/// Returns whether the next change will drop this voter, because its removal was interrupted
/// during joint consensus (section 4.3 of the Raft dissertation). Only leaders up to release 0.7.0
/// remove a voter in two steps, but their logs remain.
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

/// Changes the membership. Waits for a change in progress, and for a new leader to commit an entry.
pub(in crate::cluster) async fn apply(
    raft: &Raft<TypeConfig, StateMachine>,
    change: ChangeMembers<u64, Member>,
) -> Result<(), ChangeError> {
    let (me, deadline) = (*raft.node_id(), clock::now() + FIRST_CONTACT_TIMEOUT);
    let is_own_removal = matches!(&change, ChangeMembers::RemoveVoters(ids) if ids.contains(&me));
    // Only a change of voters, even an empty one, ends the joint consensus that an interrupted
    // removal has left.
    let change = ChangeMembers::Batch(vec![change, ChangeMembers::AddVoterIds([].into())]);
    loop {
        // Such a leader would leave the cluster as a side effect of another change.
        if find(raft, me).is_none() || is_leaving(raft, me) && !is_own_removal {
            return Err(ChangeError::Refused(format!(
                "the leader, instance {me}, is being removed; repeat this when another one leads"
            )));
        }
        return match raft.change_membership(change.clone(), false).await {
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
