//! Questions about this instance's own role in the Raft group, and stepping down as leader. Several
//! background loops share these.

use std::collections::BTreeSet;

use openraft::{Raft, ServerState, async_runtime::WatchReceiver};

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        identity::{
            gate,
            handshaker::{Handshaker, Roster},
        },
        membership::change::{Change, Leading},
    },
    storage::{
        StateMachine,
        raft_types::{Membership, TypeConfig},
    },
};

/// This instance as a member, according to its own log and its handshakes.
#[derive(Clone, Copy)]
pub(crate) struct LocalMember<'a> {
    pub(crate) raft: &'a Raft<TypeConfig, StateMachine>,
    pub(crate) handshaker: &'a Handshaker,
}

impl LocalMember<'_> {
    pub(crate) fn id(self) -> InstanceId {
        self.handshaker.me()
    }

    pub(crate) fn members(self) -> Roster {
        self.handshaker.roster().borrow().clone()
    }

    pub(crate) fn is_removed(self) -> bool {
        self.handshaker.learnt().borrow().removed.is_some()
    }

    pub(crate) fn may_vote(self) -> bool {
        let takes_part = self.handshaker.gate().is_open() && !self.is_removed();
        let states = self.raft.metrics();
        let membership = &states.borrow_watched().membership_config;
        takes_part && gate::names(membership, self.id().0, self.handshaker.store())
    }

    /// Returns whether this instance is a voter, may vote with its store, and does not seem to run
    /// at the wrong address.
    pub(crate) fn may_campaign(self) -> bool {
        let is_voter = self.raft.voter_ids().any(|voter| voter == self.id().0);
        is_voter && self.may_vote() && self.address_mismatch().is_none()
    }

    /// Returns the address in the membership and the address that this instance was started with,
    /// if they differ and no member has connected since startup. A sole voter has no mismatch,
    /// because its membership follows its flags.
    pub(crate) fn address_mismatch(self) -> Option<(String, String)> {
        let known = self.members().remove(&self.id())?.raft_addr;
        let list = self.handshaker.list().unwrap_or_default();
        let listed = list.get(&self.id()).map(String::as_str);
        let started = self.handshaker.place().differing(listed, &known)?;
        (!is_sole_voter(self.raft)).then_some((known, started))
    }
}

pub(crate) fn is_leader(raft: &Raft<TypeConfig, StateMachine>) -> bool {
    raft.metrics().borrow_watched().state == ServerState::Leader
}

/// Returns whether the voters that match are a quorum, which during joint consensus takes a
/// majority of both sets of voters.
pub(crate) fn is_quorum(membership: &Membership, matches: impl Fn(InstanceId) -> bool) -> bool {
    let sets = membership.membership().get_joint_config();
    let count =
        |voters: &BTreeSet<u64>| voters.iter().filter(|id| matches(InstanceId(**id))).count();
    !sets.is_empty() && sets.iter().all(|voters| 2 * count(voters) > voters.len())
}

pub(crate) fn is_sole_voter(raft: &Raft<TypeConfig, StateMachine>) -> bool {
    raft.voter_ids().eq([*raft.node_id()])
}

/// Transfers leadership, if this instance leads and is not the sole voter. Returns the reason if
/// the transfer failed and it is still the leader.
pub(crate) async fn step_down(leading: &Leading<'_>) -> Option<String> {
    if !is_leader(leading.raft) || is_sole_voter(leading.raft) {
        return None;
    }
    let error = leading.carry_out(Change::TransferLeader(None)).await.err()?;
    log::debug!(%error, "leadership transfer failed");
    is_leader(leading.raft).then(|| error.to_string())
}
