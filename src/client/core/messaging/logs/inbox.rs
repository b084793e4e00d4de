//! Turns the entries that are meant for this node into messages and gaps.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use super::{
    BatchProof, ChainLogs, LocalTime, PlantedFault,
    log::{ENTRY_OVERHEAD_BYTES, Rotation, SenderLog, StoredEntry},
    timing::TRANSFER_TIME_MAX,
};
use crate::{
    base::ids::{MemberId, Part},
    wire::{
        direct::LogLength,
        multicast::{MessageKind, MessageLogId},
    },
};

/// Whether the application takes messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderState {
    Ready,
    /// Messages wait, and so do their acknowledgements, which slows the senders.
    Full,
    /// It has held up the chain for too long, and misses messages.
    Stalled,
}

/// A complete message of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogMessage {
    pub(crate) from: Option<MemberId>,
    pub(crate) kind: MessageKind,
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_broadcast: bool,
    /// The side on which it arrived, unless this node sent it.
    pub(crate) part: Option<Part>,
    /// The signature of its first chunk, if all of them have one.
    pub(crate) proof: Option<Arc<BatchProof>>,
    /// Whether it has taken a shortcut.
    pub(crate) is_early: bool,
    /// An envelope that is not owed only tells a barrier that its message has passed.
    pub(crate) is_owed: bool,
}

/// A log, and its length after a message.
pub(crate) type LogPlace = (MessageLogId, LogLength);

/// What a log has for this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Message(LogMessage),
    /// At most this many of a sender's messages were missed.
    Gap {
        from: Option<MemberId>,
        messages: u64,
        /// The log's length after its last hole, which may have been any message.
        hole_end: LogLength,
    },
}

/// The chunks so far of a message.
#[derive(Debug)]
struct PartialMessage {
    number: u64,
    chunks: Vec<Arc<[u8]>>,
    bytes: usize,
    proof: Option<Arc<BatchProof>>,
    updated_at: LocalTime,
}

/// The state of delivery to the application.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pub(super) pending: Rotation,
    /// Logs whose next message waits for the reader.
    pub(super) blocked: BTreeSet<MessageLogId>,
    partial: BTreeMap<MessageLogId, PartialMessage>,
    pub(super) partial_bytes: usize,
    /// Missed messages that have not been returned as a gap.
    gaps: BTreeMap<MessageLogId, u64>,
    /// This node's messages to itself, which need no log.
    loopback: VecDeque<Vec<u8>>,
    pub(super) loopback_bytes: usize,
}

impl Inbox {
    pub(super) fn push_loopback(&mut self, bytes: Vec<u8>) {
        self.loopback_bytes += bytes.len() + ENTRY_OVERHEAD_BYTES;
        self.loopback.push_back(bytes);
    }

    pub(super) fn pop_loopback(&mut self) -> Option<Vec<u8>> {
        let bytes = self.loopback.pop_front();
        bytes.inspect(|bytes| self.loopback_bytes -= bytes.len() + ENTRY_OVERHEAD_BYTES)
    }

    pub(super) fn forget(&mut self, id: MessageLogId) {
        self.pending.logs.remove(&id);
        self.blocked.remove(&id);
        self.gaps.remove(&id);
        self.take_partial(id);
    }

    fn take_partial(&mut self, id: MessageLogId) -> Option<PartialMessage> {
        self.partial.remove(&id).inspect(|partial| self.partial_bytes -= partial.bytes)
    }
}

impl ChainLogs {
    /// Returns the next message or gap.
    pub(crate) fn poll_delivery(&mut self, reader: ReaderState) -> Option<(LogPlace, Delivery)> {
        if reader != ReaderState::Full {
            self.inbox.pending.logs.append(&mut self.inbox.blocked);
        }
        loop {
            if let Some((id, messages)) = self.inbox.gaps.pop_first() {
                let SenderLog { sender: from, missed_until, hole_end, .. } = *self.log(id);
                let gap = Delivery::Gap { from, messages, hole_end: LogLength(hole_end) };
                return Some(((id, LogLength(missed_until)), gap));
            }
            if reader != ReaderState::Full
                && let Some(bytes) = self.inbox.pop_loopback()
            {
                if reader == ReaderState::Ready {
                    let message = LogMessage { from: self.id, bytes, ..LogMessage::default() };
                    return Some(((self.own, LogLength::ZERO), Delivery::Message(message)));
                }
                self.miss_own();
                continue;
            }
            let id = self.inbox.pending.next_turn()?;
            if let Some((count, message)) = self.deliver_next(id, reader) {
                return Some(((id, LogLength(count)), Delivery::Message(message)));
            }
        }
    }

    /// Reports that this node has missed a message to itself.
    pub(crate) fn miss_own(&mut self) {
        *self.inbox.gaps.entry(self.own).or_default() += 1;
        self.outcomes.tally.lost += 1;
    }

    /// Passes a log's next entry, and returns the message that this completes.
    fn deliver_next(&mut self, id: MessageLogId, reader: ReaderState) -> Option<(u64, LogMessage)> {
        self.skip_delivered_early(id);
        let early = self.next_early(id);
        let is_early = early.is_some();
        let on_chain = || self.logs.get(&id).and_then(|log| log.entry_at(log.delivered));
        let Some(entry) = early.or_else(on_chain) else {
            self.inbox.pending.logs.remove(&id);
            return None;
        };
        let to = entry.chunk.as_ref().and_then(|chunk| chunk.to);
        let is_sealed = entry.chunk.as_ref().is_some_and(|it| it.kind == MessageKind::Sealed);
        let is_meant =
            (entry.is_owed || is_sealed) && id != self.own && (to.is_none() || to == self.id);
        let is_wanted = is_meant && self.is_receiving;
        if is_wanted && reader == ReaderState::Full {
            self.inbox.pending.logs.remove(&id);
            self.inbox.blocked.insert(id);
            return None;
        }
        let count = entry.messages().end;
        if is_early {
            let log = self.log(id);
            (log.delivered_early, log.is_current) = (entry.span.end, true);
        } else {
            self.log(id).deliver_until(entry.span.end, to.filter(|_| is_wanted));
        }
        if is_meant && entry.is_owed && !is_wanted && to.is_some() {
            self.log(id).add_missed(entry.messages());
        }
        let message = is_wanted.then(|| self.consume(id, entry, reader)).flatten();
        self.touch(id);
        message.map(|message| (count, LogMessage { is_early, ..message }))
    }

    /// Adds an entry to its message, and returns that if it is complete.
    fn consume(
        &mut self,
        id: MessageLogId,
        entry: StoredEntry,
        reader: ReaderState,
    ) -> Option<LogMessage> {
        let (messages, is_last, start) = (entry.messages(), entry.is_last(), entry.span.start);
        let (number, updated_at) = (messages.start, self.now);
        let partial = self.inbox.take_partial(id).filter(|partial| partial.number == number);
        let mut partial = partial.unwrap_or_else(|| {
            let proof = entry.proof.clone();
            PartialMessage { number, chunks: Vec::new(), bytes: 0, proof, updated_at }
        });
        partial.proof = partial.proof.filter(|_| entry.proof.is_some());
        if entry.chunk.is_none() {
            self.log(id).hole_end = messages.end;
        }
        let Some(chunk) = entry.chunk.filter(|chunk| {
            let span = start.span(chunk.length);
            let is_taken = match chunk.kind {
                MessageKind::Plain => {
                    reader == ReaderState::Ready && chunk.length <= self.limits.message
                }
                // A barrier may wait for the number inside.
                MessageKind::Sealed => true,
                MessageKind::Barrier => is_last,
                MessageKind::Signed => false,
            };
            is_taken && (partial.bytes, chunk.bytes.len()) == (span.start, span.len())
        }) else {
            if entry.is_owed {
                self.miss(id, messages, "it was not kept, or the reader does not take it");
            }
            return None;
        };
        (partial.bytes, partial.updated_at) = (partial.bytes + chunk.bytes.len(), updated_at);
        if is_last {
            let mut bytes = Vec::with_capacity(partial.bytes);
            partial.chunks.iter().chain([&chunk.bytes]).for_each(|it| bytes.extend_from_slice(it));
            let (log, proof) = (&self.logs[&id], partial.proof);
            let from = proof.as_ref().map(|proof| proof.signer.member).or(log.sender);
            let part = log.arrived_on.or_else(|| from.map(|from| self.likely_side_of(from)));
            let (kind, is_broadcast) = (chunk.kind, chunk.to.is_none());
            let rest = LogMessage { is_owed: entry.is_owed, ..LogMessage::default() };
            return Some(LogMessage { from, kind, bytes, is_broadcast, part, proof, ..rest });
        }
        partial.chunks.push(chunk.bytes);
        self.inbox.partial_bytes += partial.bytes;
        self.inbox.partial.insert(id, partial);
        self.expire_partial_messages();
        None
    }

    /// Takes back the message that was just returned with `count`, because the node cannot use it.
    pub(crate) fn refuse(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        self.miss(id, count - 1..count, "it is unverified, or does not open");
        self.touch(id);
    }

    /// Tells only the sender that a message is lost, because the reader has been told already.
    pub(crate) fn report_lost(&mut self, id: MessageLogId, LogLength(count): LogLength) {
        self.log(id).add_missed(count - 1..count);
        self.touch(id);
    }

    /// Reports messages as missed, to the reader and to their sender.
    fn miss(&mut self, id: MessageLogId, messages: Range<u64>, cause: &str) {
        tracing::debug!(?id, ?messages, cause, "missed messages");
        let is_silent = self.is_planted(PlantedFault::SilentHole);
        let log = self.log(id);
        let count = messages.end.saturating_sub(messages.start.max(log.missed_until));
        log.missed_until = log.missed_until.max(messages.end);
        log.add_missed(messages);
        if count > 0 && !is_silent {
            *self.inbox.gaps.entry(id).or_default() += count;
        }
    }

    /// Gives up the stalest incomplete messages while they are too old or too many.
    pub(super) fn expire_partial_messages(&mut self) {
        let oldest = self.now - TRANSFER_TIME_MAX;
        while let Some((&id, partial)) = self.inbox.partial.iter().min_by_key(|it| it.1.updated_at)
            && (partial.updated_at <= oldest || self.inbox.partial_bytes > self.limits.reassembly)
        {
            let number = partial.number;
            self.inbox.take_partial(id);
            self.miss(id, number..number + 1, "it has stayed incomplete");
            self.touch(id);
        }
    }
}
