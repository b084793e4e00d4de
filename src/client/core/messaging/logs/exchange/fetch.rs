//! Old entries that this node requests from one neighbour in order to pass them to the other.
//!
//! A newcomer is not sent the entries that predate it, only a hole in their place. Suppose that B
//! is cut off, A broadcasts, C joins, and B returns, so that the chain is A, C, B. Then B is owed
//! the broadcast, but its only neighbour C never had it. So C *fetches* the entry from A and
//! forwards it to B, without storing it in its own copy of the log. The exception is a small amount
//! of stranded entries, which a node without another neighbour sends to the newcomer unasked.
//!
//! Each log has at most one fetch in progress on a link. Answers carry no request id, so the
//! answers to two fetches could be confused.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use super::super::{LocalTime, store::StoredEntry, view::LogLimits};
use crate::wire::delivery::{HoleCause, LogOffset, MessageLogId};

/// A range of a log that a node wants, without the entries that were sent before `since`.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) span: Range<LogOffset>,
    pub(super) since: LocalTime,
}

#[derive(Debug)]
struct Fetch {
    /// The part of the requested range that has not arrived yet.
    missing: Wanted,
    /// An upper bound on the dates of the requested entries, from the hole that stands for them.
    sent_at: LocalTime,
    is_requested: bool,
    /// The answers that wait to be forwarded. `None` if the fetch was abandoned, in which case the
    /// remaining answers are discarded as they arrive.
    arrived: Option<VecDeque<StoredEntry>>,
}

/// The fetches that this node has in progress with one neighbour.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    by_log: BTreeMap<MessageLogId, Fetch>,
    /// The total cost of the fetched entries that wait to be forwarded.
    bytes: usize,
}

impl Fetches {
    pub(super) fn is_in_progress(&self, id: MessageLogId) -> bool {
        self.by_log.contains_key(&id)
    }

    pub(super) fn start(&mut self, id: MessageLogId, missing: Wanted, sent_at: LocalTime) {
        let arrived = Some(VecDeque::new());
        self.by_log.insert(id, Fetch { missing, sent_at, is_requested: false, arrived });
    }

    /// Returns the request to send for a log's fetch, unless it has been sent already.
    pub(super) fn poll_request(&mut self, id: MessageLogId) -> Option<Wanted> {
        let fetch = self.by_log.get_mut(&id).filter(|fetch| !fetch.is_requested)?;
        fetch.is_requested = true;
        Some(fetch.missing.clone())
    }

    /// Returns whether a log's fetch has brought, or will bring, the first entry of `wanted`.
    pub(super) fn serves(&self, id: MessageLogId, wanted: &Wanted) -> bool {
        let Some(Fetch { missing, arrived: Some(arrived), .. }) = self.by_log.get(&id) else {
            return false;
        };
        let start = arrived.front().map_or(missing.span.start, |entry| entry.span.start);
        missing.since <= wanted.since && (start..missing.span.end).contains(&wanted.span.start)
    }

    /// Takes an entry that answers a fetch. Returns `false` if it is not the entry expected next.
    pub(super) fn handle_answer(
        &mut self,
        id: MessageLogId,
        mut entry: StoredEntry,
        limits: &LogLimits,
    ) -> bool {
        let Some(fetch) = self.by_log.get_mut(&id) else { return false };
        let missing = &mut fetch.missing.span;
        if missing.start != entry.span.start || missing.start >= missing.end {
            return false;
        }
        missing.start = entry.span.end;
        entry.date = entry.date.min(fetch.sent_at);
        if let Some(arrived) = &mut fetch.arrived {
            // Only a faulty neighbour answers with more than a node can store. To bound the
            // memory, the rest of the range becomes a hole.
            if self.bytes > limits.unstable + limits.history {
                entry.chunk = None;
                entry.cause = HoleCause::Evicted;
                entry.span.end = missing.end;
                missing.start = missing.end;
            }
            self.bytes += entry.cost();
            arrived.push_back(entry);
        } else if fetch.missing.span.is_empty() {
            self.by_log.remove(&id);
        }
        true
    }

    /// Removes and returns the fetched entry at a position, if it has arrived. Fetched entries
    /// before that position are no longer needed, and are discarded.
    pub(super) fn take(&mut self, id: MessageLogId, position: LogOffset) -> Option<StoredEntry> {
        let fetch = self.by_log.get_mut(&id)?;
        let mut entry = loop {
            let entry = fetch.arrived.as_mut()?.pop_front()?;
            self.bytes -= entry.cost();
            if position < entry.span.end {
                break entry;
            }
        };
        if entry.span.end >= fetch.missing.span.end {
            self.by_log.remove(&id);
        }
        if entry.chunk.is_none() {
            entry.span.start = position;
        }
        Some(entry)
    }

    /// Discards the answers to a log's fetch. If more are on their way, the fetch stays registered
    /// until they have arrived, so that they are not mistaken for the answers to the next fetch.
    pub(super) fn abandon(&mut self, id: MessageLogId) {
        let Some(fetch) = self.by_log.get_mut(&id) else { return };
        let arrived = fetch.arrived.take().unwrap_or_default();
        self.bytes -= arrived.iter().map(StoredEntry::cost).sum::<usize>();
        if !fetch.is_requested || fetch.missing.span.is_empty() {
            self.by_log.remove(&id);
        }
    }

    pub(super) fn forget(&mut self, id: MessageLogId) {
        self.abandon(id);
        self.by_log.remove(&id);
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, limits: &LogLimits) {
        assert!(self.bytes <= limits.unstable + limits.history);
    }
}
