//! This node's copy of one sender's log. Positions divide it like this:
//!
//! ```text
//! 0            first kept entry      stable        delivered           end
//! |---- evicted ----|---- history ----|------------- unstable ----------|
//!                                     |-- awaits ----|-- awaits the ----|
//!                                        other nodes    local receiver
//! ```
//!
//! `stable` passes `delivered` only when the store gives up entries to bound its memory.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use super::super::{BatchProof, LocalTime, timing::HISTORY_TIME, view::NodeView};
use crate::{
    base::ids::{MemberId, Part, Sides},
    wire::delivery::{EntryFrame, HoleCause, LogOffset, MessageChunk, MessageLogId, add_run},
};

/// The memory that an entry is assumed to take in addition to its payload.
pub(crate) const ENTRY_OVERHEAD_BYTES: usize = 192;

/// An entry as it travels on a link, with the signature that covers it if there is one.
pub(crate) type ProvenEntry = (EntryFrame, Option<Arc<BatchProof>>);

/// An entry of a log: a chunk of a message, or a hole that stands for chunks this node lacks.
#[derive(Clone, Debug)]
pub(crate) struct StoredEntry {
    pub(crate) span: Range<LogOffset>,
    /// When the sending node accepted the message. The estimate may be late, but is never early.
    pub(crate) date: LocalTime,
    /// The latest `date` of this entry and all entries before it. Unlike `date` it never decreases
    /// along the log, so the entries that are too old for a newcomer form a prefix of the log.
    pub(crate) sent_at: LocalTime,
    /// `None` if the entry is a hole.
    pub(crate) chunk: Option<MessageChunk>,
    pub(crate) proof: Option<Arc<BatchProof>>,
    /// The memory charged for `proof`. It is 0 if the previous entry has paid for the same proof.
    pub(crate) proof_bytes: usize,
    /// Whether the entry is recent enough that this process must deliver it or report a gap,
    /// provided that the process is among its recipients.
    pub(crate) is_owed: bool,
    pub(crate) cause: HoleCause,
    /// For a long addressed message of this node, the side on which the recipient probably lies.
    /// The chunk is sent there first, which spares the other side the payload.
    pub(crate) toward: Option<Part>,
}

impl StoredEntry {
    pub(crate) fn hole(span: Range<LogOffset>, date: LocalTime, is_owed: bool) -> Self {
        Self {
            span,
            date,
            sent_at: date,
            chunk: None,
            proof: None,
            proof_bytes: 0,
            is_owed,
            cause: HoleCause::default(),
            toward: None,
        }
    }

    /// Returns the bytes with which the entry counts against the buffer limits.
    pub(crate) fn cost(&self) -> usize {
        let payload = self.chunk.as_ref().map_or_default(|chunk| chunk.bytes.len());
        ENTRY_OVERHEAD_BYTES + self.proof_bytes + payload
    }

    /// Returns the numbers of the messages that the entry covers, wholly or in part.
    pub(crate) fn messages(&self) -> Range<u64> {
        self.span.start.messages_until(self.span.end)
    }

    /// Returns whether the entry ends where a message ends.
    pub(crate) fn is_last(&self) -> bool {
        self.span.end.chunk() == 0
    }

    /// Returns the member that the chunk is addressed to, or `None` for a broadcast or a hole.
    pub(crate) fn recipient(&self) -> Option<MemberId> {
        self.chunk.as_ref()?.to
    }
}

/// One sender's log. The store lends it out only by shared reference, so the other parts can read
/// its fields but cannot change them.
#[derive(Debug, Default)]
pub(in super::super) struct SenderLog {
    pub(crate) sender: Option<MemberId>,
    /// Whether the sending process is known to have left or to have been replaced.
    pub(crate) has_ended: bool,
    /// The entries in memory. Each starts where the previous entry ends.
    pub(crate) entries: VecDeque<StoredEntry>,
    /// The position at which the next entry will be appended.
    pub(crate) end: LogOffset,
    /// The latest date of any entry so far, or `None` if the log has never had an entry.
    pub(crate) sent_at: Option<LocalTime>,
    /// `sent_at` and `is_owed` of the last entry that was evicted. The hole that stands for all
    /// evicted entries inherits both.
    evicted: (LocalTime, bool),
    /// The entries before this position no longer wait for acknowledgements.
    pub(crate) stable: LogOffset,
    /// How many of `entries`, counted from the front, are stable.
    pub(super) stable_count: usize,
    pub(crate) unstable_bytes: usize,
    /// The local receiver has processed all entries before this position: it has delivered them,
    /// skipped them, or reported them as missed.
    pub(crate) delivered: LogOffset,
    /// For each side, the position up to which all nodes on that side have acknowledged the log.
    pub(crate) acked: Sides<LogOffset>,
    /// For each side, the message number up to which all nodes there have really processed the
    /// messages in doubt. Unlike `acked`, it does not advance when a node merely stops waiting.
    pub(super) confirmed: Sides<u64>,
    /// The latest timestamp in any signature of this log, on the service's clock.
    pub(super) signed_at: Option<u64>,
    /// The positions of the addressed chunks that are known to have reached their recipients.
    pub(crate) receipts: BTreeSet<LogOffset>,
    /// The latest run of messages that were missed or are in doubt. It travels back to the sender.
    pub(crate) lost: Range<u64>,
    /// Messages in `lost` below this number are only in doubt: a node has stopped waiting for
    /// their acknowledgement, but they may still arrive.
    pub(crate) doubt: u64,
    /// The latest run of messages that some recipient has definitely missed.
    pub(crate) missed: Range<u64>,
    /// Whether the log has reached a message that was sent after this process started. From then
    /// on, this process is owed every broadcast of the log.
    pub(super) is_current: bool,
    /// The side from which the newest entry arrived.
    pub(crate) arrived_on: Option<Part>,
    /// When the newest entry was appended, or else when the log was created.
    pub(crate) active_at: LocalTime,
    /// When the log last got an entry, or its sender showed that it runs.
    pub(super) used_at: LocalTime,
    pub(super) is_dormant: bool,
    /// How often each side had changed when it last reported its progress.
    pub(super) acked_after: Sides<u64>,
    /// Until this time the node may assume that the log's sender is still a member, because a link
    /// or the service has recently shown that it is.
    pub(super) expected_until: LocalTime,
}

impl SenderLog {
    pub(super) fn new(now: LocalTime) -> Self {
        Self { active_at: now, used_at: now, ..Self::default() }
    }

    /// Returns how far a side has acknowledged the log. An end of the chain acknowledges it all,
    /// and nobody is waited for in a dormant log.
    pub(crate) fn acked_by(&self, part: Part, view: &NodeView) -> LogOffset {
        if view.is_end(part) || self.is_dormant { self.end } else { self.acked[part] }
    }

    /// Returns the message number below which the nodes on a side have processed the messages
    /// that were in doubt. An end of the chain confirms them all.
    pub(crate) fn confirmed_by(&self, part: Part, view: &NodeView) -> u64 {
        if view.is_end(part) { self.doubt } else { self.confirmed[part] }
    }

    /// Returns whether a neighbour that does not know this log should be told about it.
    ///
    /// A log without entries is normally not passed on, so that the logs of former members die
    /// out. The exception is a log with a recent loss: its sender may be absent and return as the
    /// neighbour of a newcomer, and can then learn of the loss only from that newcomer.
    pub(crate) fn is_alive(&self, now: LocalTime) -> bool {
        let has_loss = !self.lost.is_empty() && self.end > LogOffset::default();
        !self.entries.is_empty() || (has_loss && now < self.active_at + HISTORY_TIME)
    }

    pub(crate) fn has_chunks(&self) -> bool {
        self.entries.iter().any(|entry| entry.chunk.is_some())
    }

    /// Returns the entry that covers a position. Evicted entries are returned as a single hole.
    pub(crate) fn entry_at(&self, position: LogOffset) -> Option<StoredEntry> {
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

    /// Returns the chunk that starts at a position, if it is in memory.
    pub(crate) fn chunk_at(&self, position: LogOffset) -> Option<&MessageChunk> {
        let entry = self.entries.get(self.index_of(position))?;
        entry.chunk.as_ref().filter(|_| entry.span.start == position)
    }

    pub(super) fn chunk_at_mut(&mut self, position: LogOffset) -> Option<&mut MessageChunk> {
        let index = self.index_of(position);
        self.entries.get_mut(index).filter(|entry| entry.span.start == position)?.chunk.as_mut()
    }

    /// Returns the index in `entries` of the first entry that ends after a position.
    pub(crate) fn index_of(&self, position: LogOffset) -> usize {
        if position >= self.end {
            return self.entries.len();
        }
        // Most messages have one chunk, so counting back from the end usually finds the entry.
        // That avoids the cache misses of a binary search.
        let behind = self.end.message() - position.message();
        let guess = (self.entries.len() as u64).saturating_sub(behind) as usize;
        if self.entries.get(guess).is_some_and(|entry| entry.span.contains(&position)) {
            return guess;
        }
        self.entries.partition_point(|entry| entry.span.end <= position)
    }

    /// Converts an entry of this log into the frame that carries it on a link.
    pub(crate) fn frame_of(
        &self,
        id: MessageLogId,
        entry: StoredEntry,
        view: &NodeView,
    ) -> ProvenEntry {
        let StoredEntry { span, date, chunk, proof, cause, .. } = entry;
        let sender = self.sender;
        let age = view.age_of(date);
        (EntryFrame { log: id, sender, span, age, chunk, cause, is_fetched: false }, proof)
    }

    /// Adds an unstable entry at the end of the log, and returns its cost.
    pub(super) fn push(&mut self, mut entry: StoredEntry, is_own: bool, view: &NodeView) -> usize {
        entry.is_owed = if is_own { true } else { self.judge(&entry, view) };
        if let Some(proof) = &entry.proof {
            let last = self.entries.back().and_then(|last| last.proof.as_ref());
            let is_shared = last.is_some_and(|last| Arc::ptr_eq(last, proof));
            entry.proof_bytes = if is_shared { 0 } else { size_of_val(&proof.batch.digests[..]) };
            self.signed_at = self.signed_at.max(Some(proof.batch.time));
        }
        entry.sent_at = self.sent_at.map_or(entry.date, |last| last.max(entry.date));
        // A broadcast is never dated before an earlier entry, or its age would contradict its place
        // in the log. An addressed message keeps its date, because it may have entered the log
        // late, after its link failed.
        if entry.recipient().is_none() {
            entry.date = entry.sent_at;
        }
        let cost = entry.cost();
        self.end = entry.span.end;
        self.sent_at = Some(entry.sent_at);
        self.active_at = view.now;
        self.unstable_bytes += cost;
        self.entries.push_back(entry);
        cost
    }

    /// Decides whether this process is owed the entry that is about to be appended. A process is
    /// owed every message except those that were provably sent before it started.
    fn judge(&mut self, entry: &StoredEntry, view: &NodeView) -> bool {
        // A date shortly before the start may be due to a fast clock, unless the neighbour has
        // allowed for that already, or the signed timestamp agrees with the date.
        let is_confirmed_old = entry.cause == HoleCause::Omitted
            || entry.proof.as_ref().is_some_and(|proof| proof.predates_start);
        let is_new =
            entry.date >= if is_confirmed_old { LocalTime::START } else { view.owed_since };
        let is_start = entry.chunk.is_none() || entry.span.start.chunk() == 0;
        // Broadcasts are logged in the order of sending. So once a message is new enough to be
        // owed, all later broadcasts are owed too, whatever their estimated dates say.
        let is_broadcast = entry.recipient().is_none();
        self.is_current |= is_start && (entry.date >= LocalTime::START || is_new && is_broadcast);
        match &entry.chunk {
            // A message is owed whole or not at all, so later chunks follow the first chunk.
            Some(_) if !is_start => self.entries.back().map_or(self.evicted.1, |it| it.is_owed),
            // An addressed message is judged by its own date. It may have been sent on a link to
            // this member's previous process, and have entered the log only after the restart. If
            // it is marked as received, the previous process has already had it.
            Some(chunk) if chunk.to.is_some() => is_new && !chunk.is_received,
            Some(_) | None => self.is_current,
        }
    }

    pub(super) fn add_doubt(&mut self, messages: Range<u64>) {
        self.doubt = self.doubt.max(messages.end);
        add_run(&mut self.lost, messages);
    }

    pub(super) fn add_missed(&mut self, messages: Range<u64>) {
        add_run(&mut self.missed, messages.clone());
        add_run(&mut self.lost, messages);
    }

    /// Removes and returns the oldest entry, which must be stable.
    pub(super) fn evict_oldest(&mut self) -> Option<StoredEntry> {
        let entry = self.entries.pop_front()?;
        self.stable_count -= 1;
        self.evicted = (entry.sent_at, entry.is_owed);
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to(self.entries.len() * 2);
        }
        Some(entry)
    }
}
