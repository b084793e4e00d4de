//! A node's copy of one sender's log, with the positions of those that read it.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::{Bound, Range},
    sync::Arc,
};

use super::super::{clock::LocalTime, trust::BatchProof};
use crate::{
    base::ids::{MemberId, Part, Sides},
    wire::multicast::{
        DoubtVerdict, HoleCause, LogOffset, LogProgress, LossReport, MessageChunk, MessageLogId,
        add_run,
    },
};

/// What an entry takes in memory beside its payload.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 192;

/// A chunk, or a hole in the log.
#[derive(Clone, Debug)]
pub(super) struct StoredEntry {
    pub(super) span: Range<LogOffset>,
    /// When its sender accepted it, at the latest.
    pub(super) date: LocalTime,
    /// The latest date in the log up to here, by which its old entries are a prefix of it.
    pub(super) sent_at: LocalTime,
    pub(super) chunk: Option<MessageChunk>,
    pub(super) proof: Option<Arc<BatchProof>>,
    /// The size of the proof, unless the entry before it shares that.
    pub(super) proof_bytes: usize,
    pub(super) is_owed: bool,
    pub(super) cause: HoleCause,
    /// For an own chunk that is worth holding back, the side on which its addressee should be.
    pub(super) toward: Option<Part>,
}

impl StoredEntry {
    pub(super) fn hole(span: Range<LogOffset>, date: LocalTime, is_owed: bool) -> Self {
        let (chunk, proof, cause, sent_at) = (None, None, HoleCause::default(), date);
        Self { span, date, sent_at, chunk, proof, proof_bytes: 0, is_owed, cause, toward: None }
    }

    pub(super) fn cost(&self) -> usize {
        let payload = self.chunk.as_ref().map_or(0, |chunk| chunk.bytes.len());
        ENTRY_OVERHEAD_BYTES + self.proof_bytes + payload
    }

    pub(super) fn messages(&self) -> Range<u64> {
        self.span.start.messages_until(self.span.end)
    }

    /// Returns whether it ends a message.
    pub(super) fn is_last(&self) -> bool {
        self.span.end.chunk() == 0
    }
}

/// A range of a log, for a node that is owed what was sent from `since` on.
#[derive(Clone, Debug)]
pub(super) struct Wanted {
    pub(super) span: Range<LogOffset>,
    pub(super) since: LocalTime,
}

/// A request to one side for what the other wants. A log has one at a time, so that answers cannot
/// be confused.
#[derive(Debug)]
pub(super) struct Fetch {
    /// What has yet to arrive.
    pub(super) missing: Wanted,
    /// No entry of the range was sent after this.
    pub(super) sent_at: LocalTime,
    pub(super) is_requested: bool,
    /// The entries that wait for the other side, or `None` if that no longer wants them.
    pub(super) arrived: Option<VecDeque<StoredEntry>>,
}

impl Fetch {
    /// Returns the request, once.
    pub(super) fn request(&mut self) -> Option<Wanted> {
        (!std::mem::replace(&mut self.is_requested, true)).then(|| self.missing.clone())
    }

    pub(super) fn serves(&self, wanted: &Wanted) -> bool {
        let Some(arrived) = &self.arrived else { return false };
        let start = arrived.front().map_or(self.missing.span.start, |entry| entry.span.start);
        self.missing.since <= wanted.since
            && (start..self.missing.span.end).contains(&wanted.span.start)
    }
}

/// The state of a log on one side.
#[derive(Debug, Default)]
pub(super) struct LaneCursor {
    /// The neighbour has, or has been sent, all entries before this.
    pub(super) sent: LogOffset,
    /// When to search again for chunks that it lacks, and until when its other side may serve it.
    pub(super) search_at: LocalTime,
    pub(super) served_until: LocalTime,
    /// All nodes on this side have processed all entries before this.
    pub(super) acked: LogOffset,
    /// What the neighbour was last told, without `have`.
    pub(super) reported: LogProgress,
    pub(super) reported_doubt: u64,
    pub(super) reported_verdict: DoubtVerdict,
    /// They have processed the doubted messages below this number, and none was given up.
    pub(super) confirmed: u64,
    /// Received chunks that the neighbour has yet to learn of.
    pub(super) receipts: BTreeSet<LogOffset>,
    /// What this node has asked the neighbour for, and the reverse.
    pub(super) fetch: Option<Box<Fetch>>,
    pub(super) asked: Option<Wanted>,
}

/// One sender's log.
#[derive(Debug, Default)]
pub(super) struct SenderLog {
    pub(super) sender: Option<MemberId>,
    /// The entries that are kept, without gaps between their spans.
    pub(super) entries: VecDeque<StoredEntry>,
    /// The end of the newest entry, and when that was sent.
    pub(super) end: LogOffset,
    pub(super) sent_at: Option<LocalTime>,
    /// `sent_at` and `is_owed` of the newest evicted entry.
    pub(super) evicted: (LocalTime, bool),
    /// The entries before this are history, and `stable_count` of them are still kept.
    pub(super) stable: LogOffset,
    pub(super) stable_count: usize,
    pub(super) unstable_bytes: usize,
    /// The application has been given, or has missed, all entries before this.
    pub(super) delivered: LogOffset,
    /// It has also been given those before this, which shortcuts have brought ahead of the chain.
    pub(super) delivered_early: LogOffset,
    /// The time in the newest signature.
    pub(super) signed_at: Option<u64>,
    /// Gap events have covered the messages below this number.
    pub(super) missed_until: u64,
    pub(super) hole_end: u64,
    /// The chunks that their addressees have, among the kept entries and holes.
    pub(super) receipts: BTreeSet<LogOffset>,
    pub(super) cursors: Sides<LaneCursor>,
    pub(super) loss: LossReport,
    /// The lost messages below this number are only given up, and may still arrive.
    pub(super) doubt: u64,
    /// The latest run of lost messages that will not.
    pub(super) missed: Range<u64>,
    /// Whether a message has been sent since this node started. All later ones have, too.
    pub(super) is_current: bool,
    /// The side on which the newest entry arrived, and when.
    pub(super) arrived_on: Option<Part>,
    pub(super) active_at: LocalTime,
    /// Until then, a link or the service has given reason to think that its sender has not left.
    pub(super) expected_until: LocalTime,
}

impl SenderLog {
    /// Reports messages that are no longer waited for. Older senders know them only as lost.
    pub(super) fn add_doubt(&mut self, messages: Range<u64>) {
        self.doubt = self.doubt.max(messages.end);
        add_run(&mut self.loss.lost, messages);
    }

    pub(super) fn add_missed(&mut self, messages: Range<u64>) {
        add_run(&mut self.missed, messages.clone());
        add_run(&mut self.loss.lost, messages);
    }

    /// Returns the position of the next entry for the application.
    pub(super) fn next_to_deliver(&self) -> LogOffset {
        self.delivered.max(self.delivered_early)
    }

    /// Passes the entries before a position, with a receipt for those that are for `reader`.
    pub(super) fn deliver_until(&mut self, until: LogOffset, reader: Option<MemberId>) {
        let passed = self.index_of(self.delivered)..self.index_of(until);
        for entry in self.entries.range_mut(passed).filter(|it| it.is_owed && reader.is_some()) {
            if let Some(chunk) = entry.chunk.as_mut().filter(|chunk| chunk.to == reader) {
                chunk.is_received = true;
                self.receipts.insert(entry.span.start);
                // After a repair or a shortcut, the sender may lie on either side.
                self.cursors.iter_mut().for_each(|it| _ = it.receipts.insert(entry.span.start));
            }
        }
        self.delivered = until;
    }

    /// Returns the entry that covers a position. Evicted entries form a hole.
    pub(super) fn entry_at(&self, position: LogOffset) -> Option<StoredEntry> {
        let start = self.entries.front().map_or(self.end, |entry| entry.span.start);
        if position < start {
            return Some(StoredEntry::hole(position..start, self.evicted.0, self.evicted.1));
        }
        let mut entry = self.entries.get(self.index_of(position))?.clone();
        if entry.chunk.is_none() {
            entry.span.start = position;
        }
        Some(entry)
    }

    /// Returns the chunk that starts at a position, if it is kept.
    pub(super) fn chunk_at(&mut self, position: LogOffset) -> Option<&mut MessageChunk> {
        let index = self.index_of(position);
        self.entries.get_mut(index).filter(|entry| entry.span.start == position)?.chunk.as_mut()
    }

    pub(super) fn index_of(&self, position: LogOffset) -> usize {
        if position >= self.end {
            return self.entries.len();
        }
        // Most messages have one chunk, which spares a search through cold memory.
        let behind = self.end.message() - position.message();
        let guess = (self.entries.len() as u64).saturating_sub(behind) as usize;
        if self.entries.get(guess).is_some_and(|entry| entry.span.contains(&position)) {
            return guess;
        }
        self.entries.partition_point(|entry| entry.span.end <= position)
    }

    /// Drops the oldest entry, which must be stable, and returns its cost.
    pub(super) fn evict_oldest(&mut self) -> usize {
        let Some(entry) = self.entries.pop_front() else { return 0 };
        self.stable_count -= 1;
        self.evicted = (entry.sent_at, entry.is_owed);
        for position in self.receipts.extract_if(..entry.span.end, |_| true) {
            self.cursors.iter_mut().for_each(|cursor| _ = cursor.receipts.remove(&position));
        }
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
        entry.cost()
    }
}

/// A set of logs with work to do, which take turns so that a busy sender starves no other.
#[derive(Debug, Default)]
pub(super) struct Rotation {
    pub(super) logs: BTreeSet<MessageLogId>,
    last: Option<MessageLogId>,
}

impl Rotation {
    pub(super) fn next_turn(&mut self) -> Option<MessageLogId> {
        let after = (self.last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        self.last = self.logs.range(after).next().or(self.logs.first()).copied();
        self.last
    }
}
