//! Early entries: messages that a shortcut or a parcel has brought before the chain did. A parcel
//! may also bring a hole, for the start of a log that predates this process.
//!
//! The receiver delivers them from this buffer, and they normally never enter the log from here. If
//! they did, two neighbours would both forward them, and each link would carry them in both
//! directions. An early entry is appended to its log only if the chain fails to bring it.
//!
//! An entry that its sender has fanned out is different, because the neighbours know not to forward
//! it. It waits here only while the log lacks an earlier entry, such as a large message.

use std::collections::BTreeMap;

use super::super::{
    LocalTime,
    store::{MessageStore, StoredEntry},
    timing::{HISTORY_TIME, RETRY_INTERVAL, TRANSIT_TIME},
    view::NodeView,
};
use crate::{
    base::ids::Sides,
    wire::delivery::{LogOffset, MessageLogId},
};

/// The limit on buffered early entries, in bytes. Each entry is charged for its whole signed batch.
const WAITING_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
struct EarlyEntry {
    entry: StoredEntry,
    arrived_at: LocalTime,
    /// If the chain is not going to bring the entry: whether each neighbour gets it otherwise.
    served: Option<Sides<bool>>,
}

/// The early entries that wait for the chain to bring their regular copies.
#[derive(Debug, Default)]
pub(super) struct EarlyEntries {
    waiting: BTreeMap<(MessageLogId, LogOffset), EarlyEntry>,
    bytes: usize,
    /// When [`Self::sweep`] is next due. It is always set while the buffer holds an entry.
    sweep_at: Option<LocalTime>,
}

impl EarlyEntries {
    pub(super) fn deadline(&self) -> Option<LocalTime> {
        self.sweep_at
    }

    pub(super) fn get(&self, id: MessageLogId, position: LogOffset) -> Option<&StoredEntry> {
        self.waiting.get(&(id, position)).map(|it| &it.entry)
    }

    /// Returns each buffered entry with its log and the time of its arrival.
    pub(super) fn iter(&self) -> impl Iterator<Item = (MessageLogId, &StoredEntry, LocalTime)> {
        self.waiting.iter().map(|((id, _), it)| (*id, &it.entry, it.arrived_at))
    }

    pub(super) fn has_room_for(&self, entry: &StoredEntry) -> bool {
        self.bytes + entry.cost() <= WAITING_BYTES_MAX
    }

    pub(super) fn insert(
        &mut self,
        id: MessageLogId,
        entry: StoredEntry,
        served: Option<Sides<bool>>,
        now: LocalTime,
    ) {
        self.bytes += entry.cost();
        self.waiting.insert((id, entry.span.start), EarlyEntry { entry, arrived_at: now, served });
        self.sweep_at.get_or_insert(now + RETRY_INTERVAL);
    }

    pub(super) fn take_bypassed(
        &mut self,
        id: MessageLogId,
        position: LogOffset,
    ) -> Option<(StoredEntry, Sides<bool>)> {
        let served = self.waiting.get(&(id, position))?.served?;
        let entry = self.waiting.remove(&(id, position))?.entry;
        self.bytes -= entry.cost();
        Some((entry, served))
    }

    /// Drops the entries that the chain has brought by now or that have expired, and appends to
    /// their logs the entries for which the chain is overdue.
    pub(super) fn sweep(&mut self, store: &mut MessageStore, view: &NodeView) {
        if self.sweep_at.is_none_or(|at| view.now < at) {
            return;
        }
        for ((id, _), EarlyEntry { mut entry, arrived_at, served }) in
            std::mem::take(&mut self.waiting)
        {
            let end = store.open(id, view).end;
            if entry.chunk.is_none() && entry.span.contains(&end) {
                entry.span.start = end;
            }
            let position = entry.span.start;
            self.bytes -= entry.cost();
            if position == end && arrived_at + TRANSIT_TIME <= view.now {
                // If the sender crashed while the chain was broken, this may be the only copy left.
                // Appending it to the log forwards it to the members that no shortcut has reached.
                store.append(id, entry, view);
            } else if position >= end && view.now < arrived_at + HISTORY_TIME {
                self.bytes += entry.cost();
                self.waiting.insert((id, position), EarlyEntry { entry, arrived_at, served });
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
