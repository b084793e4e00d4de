//! Early entries: messages that a shortcut has brought before the chain did.
//!
//! The receiver delivers them from this buffer, and they normally never enter the log from here. If
//! they did, two neighbours would both forward them, and each link would carry them in both
//! directions. An early entry is appended to its log only if the chain fails to bring it.

use std::collections::BTreeMap;

use super::super::{
    LocalTime,
    store::{MessageStore, StoredEntry},
    timing::{HISTORY_TIME, RETRY_INTERVAL, TRANSIT_TIME},
    view::NodeView,
};
use crate::wire::multicast::{LogOffset, MessageLogId};

/// The limit on buffered early entries, in bytes. Each entry is charged for its whole signed batch.
const WAITING_BYTES_MAX: usize = 2 << 20;

/// The early entries that wait for the chain to bring their regular copies.
#[derive(Debug, Default)]
pub(super) struct EarlyEntries {
    /// Each entry with the time of its arrival, by log and position.
    waiting: BTreeMap<(MessageLogId, LogOffset), (StoredEntry, LocalTime)>,
    bytes: usize,
    /// When [`Self::sweep`] is next due. It is always set while the buffer holds an entry.
    sweep_at: Option<LocalTime>,
}

impl EarlyEntries {
    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.sweep_at
    }

    pub(super) fn get(&self, id: MessageLogId, position: LogOffset) -> Option<&StoredEntry> {
        self.waiting.get(&(id, position)).map(|(entry, _)| entry)
    }

    /// Returns each buffered entry with its log and the time of its arrival.
    pub(super) fn iter(&self) -> impl Iterator<Item = (MessageLogId, &StoredEntry, LocalTime)> {
        self.waiting.iter().map(|((id, _), (entry, at))| (*id, entry, *at))
    }

    pub(super) fn has_room_for(&self, entry: &StoredEntry) -> bool {
        self.bytes + entry.cost() <= WAITING_BYTES_MAX
    }

    pub(super) fn insert(&mut self, id: MessageLogId, entry: StoredEntry, now: LocalTime) {
        self.bytes += entry.cost();
        self.waiting.insert((id, entry.span.start), (entry, now));
        self.sweep_at.get_or_insert(now + RETRY_INTERVAL);
    }

    pub(super) fn discard_before(&mut self, id: MessageLogId, end: LogOffset) {
        let range = (id, LogOffset::default())..(id, end);
        for (_, (entry, _)) in self.waiting.extract_if(range, |_, _| true) {
            self.bytes -= entry.cost();
        }
    }

    /// Drops the entries that the chain has brought by now or that have expired, and appends to
    /// their logs the entries for which the chain is overdue.
    pub(super) fn sweep(&mut self, store: &mut MessageStore, view: &NodeView) {
        if self.sweep_at.is_none_or(|at| view.now < at) {
            return;
        }
        for ((id, position), (entry, at)) in std::mem::take(&mut self.waiting) {
            let end = store.open(id, view).end;
            self.bytes -= entry.cost();
            if position == end && at + TRANSIT_TIME <= view.now {
                // If the sender crashed while the chain was broken, this may be the only copy left.
                // Appending it to the log forwards it to the members that no shortcut has reached.
                store.append(id, entry, view);
            } else if position >= end && view.now < at + HISTORY_TIME {
                self.bytes += entry.cost();
                self.waiting.insert((id, position), (entry, at));
            }
        }
        self.sweep_at = (self.bytes > 0).then(|| view.now + RETRY_INTERVAL);
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert!(self.bytes <= WAITING_BYTES_MAX);
        assert!(self.bytes == 0 || self.sweep_at.is_some());
    }
}
