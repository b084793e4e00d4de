//! The receiver: reads each log in order, and turns the entries that are meant for this node into
//! complete messages, or into gaps where messages were missed.
//!
//! # Invariants
//!
//! Each position of a log is processed once and in order, whether the chain or a shortcut brought
//! it first. An owed message that cannot be delivered is reported twice: as a gap that precedes the
//! log's next message, and through the store to its sender. While the application's queue is full,
//! a log does not advance past a message for this node; the acknowledgement then waits too, which
//! slows the sender. Each log has at most one partly received message, and their total size is
//! bounded.

mod early;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use self::early::EarlyEntries;
use super::{
    BatchProof, LocalTime,
    rotation::Rotation,
    store::{ENTRY_OVERHEAD_BYTES, INTRODUCED_LOGS_MAX, LogChange, MessageStore, StoredEntry},
    timing::{ACK_INTERVAL, TRANSFER_TIME_MAX},
    view::NodeView,
};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::ALONE_LINGER,
        log,
    },
    wire::{
        delivery::{EntryFrame, HoleCause, LogOffset, MessageKind, MessageLogId},
        direct::LogLength,
    },
};

/// Stands for the logs of senders that are not known.
const NO_LOG: MessageLogId = MessageLogId(0);

/// Whether the application's event queue can take another message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderState {
    Ready,
    /// The queue is full. Messages wait, and so do their acknowledgements, which slows the senders.
    Full,
    /// The queue has been full for too long. Messages are now dropped and reported as a gap, so
    /// that one application that does not read cannot block the whole chain.
    Stalled,
}

impl ReaderState {
    /// Returns whether a message must wait, for room or until its sender is admitted.
    pub(crate) fn must_wait(self, is_admitted: impl FnOnce() -> bool) -> bool {
        self == Self::Full || self == Self::Ready && !is_admitted()
    }
}

/// Returns whether the application may get a message of this member, log and date yet. If not, the
/// message waits as it does for a full queue.
pub(crate) type SenderFilter<'a> = &'a mut dyn FnMut(MemberId, MessageLogId, LocalTime) -> bool;

/// A complete message, reassembled from the chunks of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogMessage {
    pub(crate) from: Option<MemberId>,
    pub(crate) kind: MessageKind,
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_broadcast: bool,
    /// The side from which the message arrived, or `None` if this node sent it to itself.
    pub(crate) part: Option<Part>,
    /// The signature of the first chunk, or `None` if any chunk of the message was unsigned.
    pub(crate) proof: Option<Arc<BatchProof>>,
    /// `false` for an envelope that predates this process. The application does not get such a
    /// message; it is opened only to release a barrier that waits for its number.
    pub(crate) is_owed: bool,
    /// Whether the date is so close to this process's start that wrong clocks may have moved it.
    pub(crate) may_be_older: bool,
    /// Whether it belongs to a call of this node to itself. An envelope says that itself.
    pub(crate) is_call: bool,
}

/// Identifies a message by its log, and by the length of the log up to and including the message.
pub(crate) type LogPlace = (MessageLogId, LogLength);

/// The receiver's output: a message, or the news that messages were missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Message(LogMessage),
    /// This node has missed up to `messages` messages of one sender. The count is an upper bound,
    /// because a hole does not say for whom its messages were meant.
    Gap {
        from: Option<MemberId>,
        messages: u64,
        /// The log's length at the end of its latest hole. The message that an earlier barrier
        /// waits for may have been in that hole.
        hole_end: LogLength,
    },
}

/// A message of which only the first chunks have arrived.
#[derive(Debug)]
struct PartialMessage {
    number: u64,
    chunks: Vec<Arc<[u8]>>,
    bytes: usize,
    proof: Option<Arc<BatchProof>>,
    updated_at: LocalTime,
}

/// The receiver's private positions in one log. Its main position, `delivered`, is in the store,
/// because acknowledgements and stability depend on it.
#[derive(Clone, Copy, Debug, Default)]
struct ReadPositions {
    /// The end of the last entry that was processed from a shortcut. It can be past the log's end.
    delivered_early: LogOffset,
    /// Missed messages below this number have been counted in a gap, and are not counted again.
    missed_until: u64,
    /// The message number at which the latest owed hole ends.
    hole_end: u64,
    /// The messages below this number predate this process, whatever their estimated dates say.
    unowed_until: u64,
    /// The messages below this number have been counted in a gap because of a farewell.
    gone_until: u64,
}

/// The state of delivery from the logs to this node.
#[derive(Debug, Default)]
pub(super) struct LogReceiver {
    positions: BTreeMap<MessageLogId, ReadPositions>,
    /// The logs that may have entries to process.
    pending: Rotation,
    /// The logs whose next message waits for room in the application's event queue.
    blocked: BTreeSet<MessageLogId>,
    early: EarlyEntries,
    partial: BTreeMap<MessageLogId, PartialMessage>,
    partial_bytes: usize,
    /// For each log, the number of missed messages that have yet to be returned as a gap.
    gaps: BTreeMap<MessageLogId, u64>,
    /// How many logs this node has missed from their start, since its neighbours last changed.
    missed_logs: usize,
    /// The messages that this node has addressed to itself. They bypass the log.
    loopback: VecDeque<(Vec<u8>, bool)>,
    loopback_bytes: usize,
    /// How many messages from this node to itself were dropped, and are not yet counted as lost.
    lost_loopback: u64,
}

impl LogReceiver {
    pub(super) fn deadlines(&self, now: LocalTime) -> [Option<LocalTime>; 2] {
        [(self.loopback_bytes > 0).then(|| now + ACK_INTERVAL), self.early.deadline()]
    }

    /// Returns whether a message waits for room in the application's event queue.
    pub(super) fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    /// Returns the position of the next entry of a log that the receiver will process.
    pub(super) fn next_position(&self, id: MessageLogId, store: &MessageStore) -> LogOffset {
        let delivered = store.get(id).map_or(LogOffset::default(), |log| log.delivered);
        delivered.max(self.positions_in(id).delivered_early)
    }

    fn positions_in(&self, id: MessageLogId) -> ReadPositions {
        self.positions.get(&id).copied().unwrap_or_default()
    }

    /// Schedules a log that has new entries, or drops the state of a log that was forgotten. Its
    /// gap stays, and then names no sender.
    pub(super) fn handle_change(
        &mut self,
        id: MessageLogId,
        change: LogChange,
        store: &MessageStore,
    ) {
        match change {
            LogChange::Updated if store.get(id).is_some_and(|log| log.delivered < log.end) => {
                self.pending.insert(id);
            }
            LogChange::Forgotten { has_unread } => {
                if has_unread {
                    *self.gaps.entry(id).or_default() += 1;
                }
                self.positions.remove(&id);
                self.pending.remove(id);
                self.blocked.remove(&id);
                self.take_partial(id);
            }
            LogChange::Updated
            | LogChange::Woken
            | LogChange::Receipt { .. }
            | LogChange::ReceiptDropped(_) => {}
        }
    }

    /// Notes that the first `count` messages of a log predate this process. They are skipped
    /// without a gap, and get no receipt.
    pub(super) fn mark_unowed(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        self.positions.entry(id).or_default().unowed_until = count;
        self.take_partial(id);
    }

    pub(super) fn loopback_bytes(&self) -> usize {
        self.loopback_bytes
    }

    pub(super) fn push_loopback(&mut self, bytes: Vec<u8>, is_call: bool) {
        self.loopback_bytes += bytes.len() + ENTRY_OVERHEAD_BYTES;
        self.loopback.push_back((bytes, is_call));
    }

    /// Records that a message from this node to itself was missed, both as a gap and as a loss.
    pub(super) fn miss_loopback(&mut self, view: &NodeView) {
        *self.gaps.entry(view.own_log).or_default() += 1;
        self.lost_loopback += 1;
    }

    /// Drops the unread messages from this node to itself as lost, because the node has ended.
    pub(super) fn abandon_loopback(&mut self) {
        self.lost_loopback +=
            self.loopback.drain(..).filter(|(_, is_call)| !is_call).count() as u64;
        self.loopback_bytes = 0;
    }

    pub(super) fn take_lost_loopback(&mut self) -> u64 {
        std::mem::take(&mut self.lost_loopback)
    }

    /// Returns whether an entry is new: neither the chain nor a shortcut has brought it before.
    pub(super) fn is_news(
        &self,
        frame: &EntryFrame,
        store: &MessageStore,
        view: &NodeView,
    ) -> bool {
        let position = frame.span.start;
        frame.log != view.own_log
            && store.get(frame.log).is_none_or(|log| log.end <= position)
            && self.positions_in(frame.log).delivered_early <= position
            && self.early.get(frame.log, position).is_none()
    }

    /// Takes a whole, verified message that has bypassed the chain. If the chain is not going to
    /// bring it, `served` says which neighbours get it by the mesh or a tree too. Returns whether
    /// it was new and was kept.
    pub(super) fn handle_early(
        &mut self,
        frame: &EntryFrame,
        proof: &Arc<BatchProof>,
        served: Option<Sides<bool>>,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> bool {
        let date = view.now.minus_millis(frame.age);
        let entry = StoredEntry {
            chunk: frame.chunk.clone(),
            proof: Some(Arc::clone(proof)),
            proof_bytes: size_of_val(&proof.batch.digests[..]),
            ..StoredEntry::hole(frame.span.clone(), date, true)
        };
        // An entry that seems to predate this process is ignored, and the chain's copy decides.
        // The age is not signed, so a false age must not make this node skip an owed message.
        let is_kept = date >= LocalTime::START
            && self.is_news(frame, store, view)
            && self.early.has_room_for(&entry);
        if is_kept {
            store.note_signature(frame.log, proof, view);
            self.early.insert(frame.log, entry, served, view.now);
            self.pending.insert(frame.log);
        }
        is_kept
    }

    /// Skips the messages of a log before `end`, because their sender has shown that the newest has
    /// this date, which predates the process. A log that has begun to arrive needs no such help.
    pub(super) fn skip_early(
        &mut self,
        id: MessageLogId,
        end: LogOffset,
        date: LocalTime,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        let start = LogOffset::default();
        let cause = HoleCause::Omitted;
        let hole = StoredEntry { cause, ..StoredEntry::hole(start..end, date, false) };
        let is_new = store.open(id, view).end == start
            && self.next_position(id, store) == start
            && self.early.get(id, start).is_none();
        if is_new && id != view.own_log && self.early.has_room_for(&hole) {
            let positions = self.positions.entry(id).or_default();
            positions.delivered_early = end;
            positions.unowed_until = positions.unowed_until.max(end.message());
            // Without the hole, the later entries could not enter the log if their sender crashes.
            self.early.insert(id, hole, None, view.now);
        }
    }

    /// Removes the early entry that continues a log, if the chain is not going to bring it.
    pub(super) fn take_bypassed(
        &mut self,
        id: MessageLogId,
        store: &MessageStore,
    ) -> Option<(StoredEntry, Sides<bool>)> {
        self.early.take_bypassed(id, store.get(id)?.end)
    }

    pub(super) fn sweep_early(&mut self, store: &mut MessageStore, view: &NodeView) {
        self.early.sweep(store, view);
    }

    /// Returns whether this node has recently delivered an addressed message from a shortcut and
    /// has not issued its receipt yet. The receipt is issued only when the entry enters the log, so
    /// a node that left now would make the sender report a delivered message as not received.
    pub(super) fn owes_receipt(&self, store: &MessageStore, view: &NodeView) -> bool {
        self.early.iter().any(|(id, entry, arrived_at)| {
            let ahead = store.get(id).map(|log| log.end..self.positions_in(id).delivered_early);
            entry.recipient().is_some_and(|to| Some(to) == view.id)
                && ahead.is_some_and(|ahead| ahead.contains(&entry.span.start))
                && view.now < arrived_at + ALONE_LINGER
        })
    }

    /// Returns the next message or gap. Pending gaps come first, so that a gap always precedes the
    /// later messages of its log.
    pub(super) fn poll_delivery(
        &mut self,
        reader: ReaderState,
        admits: SenderFilter<'_>,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> Option<(LogPlace, Delivery)> {
        if reader != ReaderState::Full {
            while let Some(id) = self.blocked.pop_first() {
                self.pending.insert(id);
            }
        }
        loop {
            if let Some((id, messages)) = self.gaps.pop_first() {
                let from = store.get(id).and_then(|log| log.sender);
                let ReadPositions { missed_until, hole_end, .. } = self.positions_in(id);
                let gap = Delivery::Gap { from, messages, hole_end: LogLength(hole_end) };
                return Some(((id, LogLength(missed_until)), gap));
            }
            if reader != ReaderState::Full
                && let Some((bytes, is_call)) = self.loopback.pop_front()
            {
                self.loopback_bytes -= bytes.len() + ENTRY_OVERHEAD_BYTES;
                if reader == ReaderState::Ready {
                    let message =
                        LogMessage { from: view.id, bytes, is_call, ..LogMessage::default() };
                    return Some(((view.own_log, LogLength::ZERO), Delivery::Message(message)));
                }
                self.miss_loopback(view);
                continue;
            }
            let id = self.pending.next_turn()?;
            if let Some((count, message)) = self.process_next(id, reader, admits, store, view) {
                return Some(((id, count), Delivery::Message(message)));
            }
        }
    }

    /// Processes the next entry of a log. If that completes a message for this node, returns the
    /// log's length up to the message, and the message.
    fn process_next(
        &mut self,
        id: MessageLogId,
        reader: ReaderState,
        admits: SenderFilter<'_>,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> Option<(LogLength, LogMessage)> {
        self.skip_delivered_early(id, store, view);
        let early = self.early.get(id, self.next_position(id, store)).cloned();
        let is_early = early.is_some();
        let next = store.get(id).and_then(|log| early.or_else(|| log.entry_at(log.delivered)));
        let Some(mut entry) = next else {
            self.pending.remove(id);
            return None;
        };
        entry.is_owed &= self.positions_in(id).unowed_until < entry.messages().end;
        let to = entry.recipient();
        // An envelope is read even if it predates this process. After a restart, a broadcast that
        // is owed can wait behind a barrier for an envelope that was meant for the earlier process.
        let is_sealed = entry.chunk.as_ref().is_some_and(|it| it.kind == MessageKind::Sealed);
        let is_meant =
            (entry.is_owed || is_sealed) && id != view.own_log && (to.is_none() || to == view.id);
        let is_wanted = is_meant && view.is_receiving;
        let sender = store.get(id).and_then(|log| log.sender);
        // The application gets no message that is not owed, so the sender need not be admitted. It
        // may be the member's former process.
        let is_admitted = || !entry.is_owed || sender.is_none_or(|it| admits(it, id, entry.date));
        if is_wanted && reader.must_wait(is_admitted) {
            self.pending.remove(id);
            self.blocked.insert(id);
            return None;
        }
        let count = LogLength(entry.messages().end);
        if is_early {
            self.positions.entry(id).or_default().delivered_early = entry.span.end;
            store.mark_current(id, view);
        } else {
            store.mark_delivered(id, entry.span.end, to.filter(|_| is_wanted && entry.is_owed));
        }
        // A node that has opted out of receiving is owed no broadcasts. But a sender that addresses
        // a message to it is told that the message was lost.
        if is_meant && entry.is_owed && !is_wanted && to.is_some() {
            store.add_missed(id, entry.messages(), view);
        }
        let message =
            if is_wanted { self.reassemble(id, entry, reader, store, view) } else { None };
        store.refresh(id, view);
        message.map(|message| (count, message))
    }

    /// Marks the chain's copies of entries as delivered if a shortcut has delivered them already.
    fn skip_delivered_early(&self, id: MessageLogId, store: &mut MessageStore, view: &NodeView) {
        let Some(log) = store.get(id) else { return };
        let ReadPositions { delivered_early, unowed_until, .. } = self.positions_in(id);
        let reached = delivered_early.min(log.end);
        if log.delivered < reached {
            // Skipped messages get no receipt, even if the dates of these copies make them owed.
            let skipped = LogOffset::of_message(unowed_until.min(reached.message()));
            store.mark_delivered(id, skipped.max(log.delivered), None);
            store.mark_delivered(id, reached, view.id.filter(|_| view.is_receiving));
            store.refresh(id, view);
        }
    }

    /// Adds an entry to the message that it belongs to, and returns the message if it is complete.
    /// A hole, or a chunk that cannot be used, makes the node miss the whole message.
    fn reassemble(
        &mut self,
        id: MessageLogId,
        entry: StoredEntry,
        reader: ReaderState,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> Option<LogMessage> {
        let messages = entry.messages();
        let is_last = entry.is_last();
        let number = messages.start;
        let partial = self.take_partial(id).filter(|partial| partial.number == number);
        let mut partial = partial.unwrap_or_else(|| {
            let proof = entry.proof.clone();
            PartialMessage { number, chunks: Vec::new(), bytes: 0, proof, updated_at: view.now }
        });
        partial.proof = partial.proof.filter(|_| entry.proof.is_some());
        if entry.chunk.is_none() {
            self.positions.entry(id).or_default().hole_end = messages.end;
            if entry.is_owed && number == 0 {
                self.count_missed_log();
            }
        }
        let Some(chunk) = entry.chunk.filter(|chunk| {
            let span = entry.span.start.span(chunk.length);
            let is_taken = match chunk.kind {
                MessageKind::Plain => {
                    reader == ReaderState::Ready && chunk.length <= view.limits.message
                }
                // An envelope is reassembled even if the application cannot take it, because a
                // barrier may be waiting for the message number that is encrypted inside.
                MessageKind::Sealed => true,
                MessageKind::Barrier => is_last,
                MessageKind::Signed => false,
            };
            is_taken && partial.bytes == span.start && chunk.bytes.len() == span.len()
        }) else {
            if entry.is_owed {
                let cause = "it was not kept, or the reader does not take it";
                self.miss(id, messages, cause, store, view);
            }
            return None;
        };
        partial.bytes += chunk.bytes.len();
        partial.updated_at = view.now;
        if !is_last {
            partial.chunks.push(chunk.bytes);
            self.partial_bytes += partial.bytes;
            self.partial.insert(id, partial);
            self.expire_partial_messages(store, view);
            return None;
        }
        let mut bytes = Vec::with_capacity(partial.bytes);
        for piece in partial.chunks.iter().chain([&chunk.bytes]) {
            bytes.extend_from_slice(piece);
        }
        let log = store.get(id)?;
        let from = partial.proof.as_ref().map(|proof| proof.signer.member).or(log.sender);
        Some(LogMessage {
            from,
            kind: chunk.kind,
            bytes,
            is_broadcast: chunk.to.is_none(),
            part: log.arrived_on.or_else(|| from.map(|from| view.likely_side_of(from))),
            proof: partial.proof,
            is_owed: entry.is_owed,
            may_be_older: entry.date.minus_drift(view.now) < LocalTime::START,
            is_call: false,
        })
    }

    /// Counts a log that this node has missed from its start. A neighbour introduces only the
    /// latest dormant logs. If many of those are news, earlier senders may have been missed too,
    /// and a gap without a sender stands for them.
    fn count_missed_log(&mut self) {
        self.missed_logs += 1;
        if self.missed_logs == INTRODUCED_LOGS_MAX.get().div_ceil(2) {
            self.report_unknown_senders();
        }
    }

    /// Reports a gap that names no sender.
    pub(super) fn report_unknown_senders(&mut self) {
        *self.gaps.entry(NO_LOG).or_default() += 1;
    }

    /// Reports a gap for messages whose holders have ended. Unlike [`Self::miss`], it tells the
    /// sender nothing, because an absent member may yet return with the messages.
    pub(super) fn report_gone(
        &mut self,
        id: MessageLogId,
        sender: MemberId,
        messages: Range<u64>,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        log::debug!(?id, ?messages, "a farewell names messages that no member has brought");
        store.suggest_sender(id, sender, view);
        let positions = self.positions.entry(id).or_default();
        let reported = positions.gone_until.max(positions.missed_until);
        if let count @ 1.. = messages.end.saturating_sub(messages.start.max(reported)) {
            positions.gone_until = messages.end;
            *self.gaps.entry(id).or_default() += count;
        }
    }

    pub(super) fn handle_new_neighbour(&mut self) {
        self.missed_logs = 0;
    }

    fn take_partial(&mut self, id: MessageLogId) -> Option<PartialMessage> {
        let partial = self.partial.remove(&id)?;
        self.partial_bytes -= partial.bytes;
        Some(partial)
    }

    /// Reports messages as missed: to the application as a gap, and to their sender as a loss.
    pub(super) fn miss(
        &mut self,
        id: MessageLogId,
        messages: Range<u64>,
        cause: &str,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        log::debug!(?id, ?messages, cause, "missed messages");
        let positions = self.positions.entry(id).or_default();
        let count = messages.end.saturating_sub(messages.start.max(positions.missed_until));
        positions.missed_until = positions.missed_until.max(messages.end);
        store.add_missed(id, messages, view);
        if count > 0 {
            *self.gaps.entry(id).or_default() += count;
        }
    }

    /// Drops partly received messages that have had no new chunk for too long, or that exceed the
    /// memory limit. The message that has been idle longest goes first.
    pub(super) fn expire_partial_messages(&mut self, store: &mut MessageStore, view: &NodeView) {
        let oldest = view.now - TRANSFER_TIME_MAX;
        while let Some((&id, partial)) = self.partial.iter().min_by_key(|it| it.1.updated_at)
            && (partial.updated_at <= oldest || self.partial_bytes > view.limits.reassembly)
        {
            let number = partial.number;
            self.take_partial(id);
            self.miss(id, number..number + 1, "it has stayed incomplete", store, view);
        }
    }

    #[cfg(test)]
    pub(super) fn partial_bytes(&self) -> usize {
        self.partial_bytes
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, store: &MessageStore, view: &NodeView) {
        assert!(self.partial_bytes <= view.limits.reassembly);
        assert!(self.positions.keys().all(|id| store.get(*id).is_some()));
        self.early.check_invariants();
    }
}
