//! Enforces an invariant that raft assumes: an applied entry is never truncated or replaced.
//! openraft does not check the ids of entries below the commit index, and asserts the rest only in
//! debug builds. A rolled-back disk, or two clusters under one id, would go unnoticed and erase
//! links that clients were given.
//!
//! The log and the state machine share one [`LogGuard`]. Whichever sees a contradiction first
//! rejects it, and the instance exits with code 78.

use std::sync::{Arc, Mutex};

use super::{
    fault::{DataFault, FaultReporter},
    wal::SharedLog,
};
use crate::{
    base::{ids::StoreId, mutex},
    storage::raft_types::{Entry, LogId, Vote},
};

/// The remedy for conflicting histories.
const REMEDY: &str = "two histories were mixed, or a disk came back older than it was. Nothing \
                       was changed here. Keep the data directories of all instances, and compare \
                       them with `EMNetChain check` before any of them starts again";

/// Tracks the last applied entry, and rejects operations that contradict an applied entry.
#[derive(Clone, Debug, Default)]
pub struct LogGuard(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    applied: Mutex<Option<LogId>>,
    /// `None` if the state machine runs without a log, as it does in tests.
    log: Option<(Arc<SharedLog>, FaultReporter)>,
    store: Option<StoreId>,
}

impl LogGuard {
    pub(super) fn new(log: Arc<SharedLog>, store: StoreId, faults: FaultReporter) -> Self {
        let (log, store) = (Some((log, faults)), Some(store));
        Self(Arc::new(Inner { applied: Mutex::default(), log, store }))
    }

    /// Returns the log's store id, or `None` if the guard has no log.
    pub(super) fn store(&self) -> Option<StoreId> {
        self.0.store
    }

    /// Returns the last entry that was applied.
    pub(super) fn applied(&self) -> Option<LogId> {
        *mutex::lock(&self.0.applied)
    }

    /// Records the last entry that was applied, or that an installed snapshot covers.
    pub(super) fn set_applied(&self, id: Option<LogId>) {
        *mutex::lock(&self.0.applied) = id;
    }

    /// Returns the id of our own entry at an index, if it is known.
    fn own(&self, index: u64) -> Option<LogId> {
        let applied = self.applied().filter(|applied| applied.index == index);
        applied.or_else(|| self.in_log(index))
    }

    /// Returns the id of the entry that the log holds at an index.
    pub(super) fn in_log(&self, index: u64) -> Option<LogId> {
        self.0.log.as_ref()?.0.lock().id_at(index)
    }

    /// Returns the term of the last vote, or 0 before the first vote. Returns `None` without a log.
    pub(super) fn vote_term(&self) -> Option<u64> {
        let log = self.0.log.as_ref()?.0.lock();
        Some(log.vote.map_or_default(|vote| vote.leader_id.term))
    }

    /// Checks a leader's entries before raft sees them. A contradiction is reported, and ends the
    /// instance.
    ///
    /// # Errors
    /// If `previous` or an entry in `entries` differs from the entry applied at the same index. A
    /// leader whose vote is older than the local vote is not checked.
    pub fn check_leader(
        &self,
        vote: &Vote,
        previous: Option<LogId>,
        entries: &[Entry],
    ) -> Result<(), DataFault> {
        let (Some((log, faults)), Some(applied)) = (&self.0.log, self.applied()) else {
            return Ok(());
        };
        // A deposed leader may still send entries that were truncated since. Raft rejects that
        // leader because of its older vote. Comparing the votes is enough, because a later leader's
        // vote is saved before any of its entries is applied.
        if log.lock().vote.is_some_and(|own| *vote < own) {
            return Ok(());
        }
        // Committed entries are in the log of every later leader (Raft, section 5.4). So a leader
        // that contradicts an applied entry has another history, or has lost a part of its log.
        let ids = previous.into_iter().chain(entries.iter().map(|entry| entry.log_id));
        for id in ids.take_while(|id| id.index <= applied.index) {
            if let Some(own) = self.own(id.index).filter(|own| *own != id) {
                let index = id.index;
                let fault = DataFault::new(format!(
                    "the leader (vote {vote}) sends {id} as entry {index}, and {own} was applied \
                     here: {REMEDY}"
                ));
                faults.report(fault.clone());
                return Err(fault);
            }
        }
        Ok(())
    }

    /// Checks that appending at `first` overwrites no applied entry.
    pub(super) fn check_append(&self, first: LogId) -> Result<(), DataFault> {
        let index = first.index;
        self.check_end(index, format_args!("writes {first} as entry {index}"))
    }

    /// Checks that truncating the log after `after` removes no applied entry.
    pub(super) fn check_truncation(&self, after: Option<LogId>) -> Result<(), DataFault> {
        let first = after.map_or_default(|after| after.index + 1);
        self.check_end(first, format_args!("revokes the entries from {first} on"))
    }

    fn check_end(&self, first: u64, what: std::fmt::Arguments<'_>) -> Result<(), DataFault> {
        match self.applied() {
            Some(applied) if first <= applied.index => {
                let own = self.own(first).unwrap_or(applied);
                Err(DataFault::new(format!(
                    "raft {what}, where the log has {own} and {applied} was applied: {REMEDY}"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that the entries through `upto` may be purged: they must all be applied, and `upto`
    /// must match the local entry at its index. Any purge passes while no entry has been applied.
    pub(super) fn check_purge(&self, upto: LogId) -> Result<(), DataFault> {
        let Some(applied) = self.applied() else { return Ok(()) };
        // An unapplied entry exists only in the log, so purging would lose it.
        let own = self.own(upto.index);
        if upto.index > applied.index || own.is_some_and(|own| own != upto) {
            let own = own.unwrap_or(applied);
            return Err(DataFault::new(format!(
                "raft forgets the entries up to {upto}, where the log has {own} and {applied} was \
                 applied: {REMEDY}"
            )));
        }
        Ok(())
    }

    /// Returns true if `id` is the next entry to apply, and false if the same entry was already
    /// applied. Any other entry is an error.
    pub(super) fn check_apply(&self, id: LogId) -> Result<bool, DataFault> {
        let applied = self.applied();
        let next = applied.map_or_default(|applied| applied.index + 1);
        let leader = applied.as_ref().map(LogId::committed_leader_id);
        if id.index == next && Some(id.committed_leader_id()) >= leader {
            return Ok(true);
        }
        // After a restart, openraft may repeat entries that were already applied.
        let own = self.own(id.index);
        if id.index < next && own == Some(id) {
            return Ok(false);
        }
        let name = |id: Option<LogId>| id.map_or("nothing".to_owned(), |id| id.to_string());
        let (own, applied) = (name(own), name(applied));
        Err(DataFault::new(format!(
            "{id} is to be applied, where the log has {own} and {applied} was applied last: \
             {REMEDY}"
        )))
    }
}
