//! Keeps an instance that may have lost its data from voting or acknowledging entries.
//!
//! Raft is safe only if no vote and no acknowledged entry is ever forgotten. An instance whose disk
//! was wiped or replaced has forgotten both, and nothing in its data directory shows that. There
//! are two safeguards:
//!
//! - The *gate* stays closed until the store is known to be intact: it has completed handshakes
//!   with its reachable peers, and none of them remembers more progress than it has. A closed gate
//!   rejects votes, entries and snapshots.
//! - With the gate open, an instance votes and campaigns only if the membership *in its own log*
//!   records its store under its raft id ([`names`]). A wiped store has no log and can get a log
//!   only from a leader. The store of each raft id is recorded once, so that log names the lost
//!   store and never the new store. This holds however stale the handshakes that opened the gate
//!   were.
//!
//! A membership counts as soon as its entry is in the log, committed or not. Raft uses it from then
//! on too (section 6), and a vote is written to the same log after that entry, so a vote is never
//! durable without the entry that permits it. During bootstrap nothing can commit before votes are
//! granted, so an applied entry could not be required.
//!
//! A learner receives entries before a store is recorded for its raft id. It does not vote or count
//! towards a quorum, and `promote` records its store first.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use crate::{base::ids::StoreId, storage::raft_types::Membership};

/// Whether raft may receive messages. Clones share the state, which starts closed. It opens when
/// this store is known to have lost nothing. It closes for good if the store has lost data or has
/// the wrong history id, or the instance was removed.
#[derive(Clone, Debug, Default)]
pub struct RaftGate(Arc<State>);

#[derive(Debug, Default)]
struct State {
    open: AtomicBool,
    locked: AtomicBool,
}

impl RaftGate {
    /// Returns whether the gate is open.
    pub fn is_open(&self) -> bool {
        self.0.open.load(Ordering::Acquire) && !self.0.locked.load(Ordering::Acquire)
    }

    /// Opens the gate, unless it was locked.
    pub fn open(&self) {
        self.0.open.store(true, Ordering::Release);
    }

    /// Closes the gate permanently.
    pub fn lock(&self) {
        self.0.locked.store(true, Ordering::Release);
    }
}

/// Returns whether a membership records this store under this raft id. A sole voter without a
/// recorded store passes too, as after a restore from a backup. That is safe, because no other vote
/// could contradict its own.
pub fn names(membership: &Membership, instance: u64, store: StoreId) -> bool {
    let recorded = membership.membership().get_node(&instance).map(|member| member.store);
    match recorded {
        Some(Some(recorded)) => recorded == store,
        Some(None) => membership.voter_ids().eq([instance]),
        None => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::storage::raft_types::Member;

    fn membership(voters: &[u64], stores: &[(u64, Option<u128>)]) -> Membership {
        let member =
            |store: Option<u128>| Member { store: store.map(StoreId), ..Member::at("a:1") };
        let nodes: BTreeMap<_, _> =
            stores.iter().map(|(id, store)| (*id, member(*store))).collect();
        let voters = vec![voters.iter().copied().collect::<BTreeSet<_>>()];
        Membership::new(None, openraft::Membership::new(voters, nodes).unwrap())
    }

    #[test]
    fn a_store_votes_only_under_the_id_that_its_own_log_records() {
        let mine = StoreId(7);
        assert!(!names(&Membership::default(), 1, mine), "an empty log names nothing");
        let three = membership(&[1, 2, 3], &[(1, Some(7)), (2, Some(8)), (3, Some(9))]);
        assert!(names(&three, 1, mine));
        assert!(!names(&three, 2, mine), "that number belongs to another store");
        assert!(!names(&three, 4, mine));
        let learner = membership(&[1, 3], &[(1, Some(6)), (2, None), (3, Some(9))]);
        assert!(!names(&learner, 2, mine), "it was not promoted");
        assert!(names(&membership(&[1], &[(1, None), (2, None)]), 1, mine), "it was restored");
    }

    #[test]
    fn a_gate_that_was_locked_never_opens() {
        let gate = RaftGate::default();
        assert!(!gate.is_open());
        gate.open();
        assert!(gate.is_open());
        gate.lock();
        gate.open();
        assert!(!gate.is_open());
    }
}
