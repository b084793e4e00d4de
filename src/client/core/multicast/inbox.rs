//! Turns the entries that are meant for this node into messages and gaps.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use super::{
    Multicast, PlantedFault,
    log::{ENTRY_OVERHEAD_BYTES, Rotation, StoredEntry},
    to_millis,
};
use crate::{
    base::ids::{MemberId, Part},
    wire::multicast::MessageLogId,
};

/// An incomplete message is given up after this long without a chunk: its sender is gone.
const REASSEMBLY_TIMEOUT: Duration = Duration::from_secs(600);

/// Whether the application takes messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderState {
    Ready,
    /// Messages wait, and so do their acknowledgements, which slows the senders.
    Full,
    /// It has held up the chain for too long, and misses messages.
    Stalled,
}

/// What the application is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    Message {
        from: Option<MemberId>,
        bytes: Vec<u8>,
        is_broadcast: bool,
        /// The side on which it arrived, unless this node sent it.
        part: Option<Part>,
    },
    /// At most this many of a sender's messages were missed.
    Gap { from: Option<MemberId>, messages: u64 },
}

/// The chunks so far of a message.
#[derive(Debug)]
struct PartialMessage {
    number: u64,
    chunks: Vec<Arc<[u8]>>,
    bytes: usize,
    updated_at: i64,
}

/// The state of delivery to the application.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    pending: Rotation,
    /// Logs whose next message waits for the reader.
    blocked: BTreeSet<MessageLogId>,
    partial: BTreeMap<MessageLogId, PartialMessage>,
    pub(super) partial_bytes: usize,
    /// Missed messages that the reader has not been told of.
    gaps: BTreeMap<MessageLogId, u64>,
    /// This node's messages to itself, which need no log.
    loopback: VecDeque<Vec<u8>>,
    pub(super) loopback_bytes: usize,
}

impl Inbox {
    pub(super) fn schedule(&mut self, id: MessageLogId) {
        self.pending.logs.insert(id);
    }

    pub(super) fn is_blocked(&self) -> bool {
        !self.blocked.is_empty()
    }

    pub(super) fn push_loopback(&mut self, bytes: Vec<u8>) {
        self.loopback_bytes += bytes.len() + ENTRY_OVERHEAD_BYTES;
        self.loopback.push_back(bytes);
    }

    fn pop_loopback(&mut self) -> Option<Vec<u8>> {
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

impl Multicast {
    /// Returns the next message or gap, with its log and the number that follows it there.
    pub(crate) fn poll_delivery(
        &mut self,
        reader: ReaderState,
    ) -> Option<(MessageLogId, u64, Delivery)> {
        if reader != ReaderState::Full {
            self.inbox.pending.logs.append(&mut self.inbox.blocked);
        }
        loop {
            if reader == ReaderState::Ready
                && let Some((id, messages)) = self.inbox.gaps.pop_first()
            {
                let log = self.log(id);
                return Some((id, log.missed_until, Delivery::Gap { from: log.sender, messages }));
            }
            if reader != ReaderState::Full
                && let Some(bytes) = self.inbox.pop_loopback()
            {
                if reader == ReaderState::Ready {
                    let from = self.id;
                    let message =
                        Delivery::Message { from, bytes, is_broadcast: false, part: None };
                    return Some((self.own, 0, message));
                }
                *self.inbox.gaps.entry(self.own).or_default() += 1;
                self.log(self.own).sender = self.id;
                self.outcomes.tally.lost += 1;
                continue;
            }
            let id = self.inbox.pending.next_turn()?;
            let Some(entry) = self.logs.get(&id).and_then(|log| log.entry_at(log.delivered)) else {
                self.inbox.pending.logs.remove(&id);
                continue;
            };
            let to = entry.chunk.as_ref().and_then(|chunk| chunk.to);
            let is_meant = entry.is_current && id != self.own && (to.is_none() || to == self.id);
            let is_wanted = is_meant && self.is_receiving;
            if is_wanted && reader == ReaderState::Full {
                self.inbox.pending.logs.remove(&id);
                self.inbox.blocked.insert(id);
                continue;
            }
            let number = entry.messages().end;
            let log = self.log(id);
            log.delivered = entry.span.end;
            if is_meant && !is_wanted && to.is_some() {
                log.loss.add_lost(entry.messages());
            }
            let message = is_wanted.then(|| self.consume(id, entry, reader)).flatten();
            self.touch(id);
            if let Some(message) = message {
                return Some((id, number, message));
            }
        }
    }

    /// Adds an entry to its message, and returns that if it is complete.
    fn consume(
        &mut self,
        id: MessageLogId,
        entry: StoredEntry,
        reader: ReaderState,
    ) -> Option<Delivery> {
        let (messages, is_last, start) = (entry.messages(), entry.is_last(), entry.span.start);
        let (number, updated_at) = (messages.start, self.millis);
        let partial = self.inbox.take_partial(id).filter(|partial| partial.number == number);
        let mut partial =
            partial.unwrap_or(PartialMessage { number, chunks: Vec::new(), bytes: 0, updated_at });
        let Some(chunk) = entry.chunk.filter(|chunk| {
            let span = start.span(chunk.length);
            reader == ReaderState::Ready
                && chunk.length <= self.limits.message
                && (partial.bytes, chunk.bytes.len()) == (span.start, span.len())
        }) else {
            self.miss(id, messages);
            return None;
        };
        (partial.bytes, partial.updated_at) = (partial.bytes + chunk.bytes.len(), updated_at);
        if is_last {
            let mut bytes = Vec::with_capacity(partial.bytes);
            partial.chunks.iter().chain([&chunk.bytes]).for_each(|it| bytes.extend_from_slice(it));
            let log = self.log(id);
            let (from, part, is_broadcast) = (log.sender, log.arrived_on, chunk.to.is_none());
            return Some(Delivery::Message { from, bytes, is_broadcast, part });
        }
        partial.chunks.push(chunk.bytes);
        self.inbox.partial_bytes += partial.bytes;
        self.inbox.partial.insert(id, partial);
        self.expire_partial_messages();
        None
    }

    /// Reports messages as missed, to the reader and to their sender.
    fn miss(&mut self, id: MessageLogId, messages: Range<u64>) {
        let is_silent = self.is_planted(PlantedFault::SilentHole);
        let log = self.log(id);
        let count = messages.end.saturating_sub(messages.start.max(log.missed_until));
        log.missed_until = log.missed_until.max(messages.end);
        log.loss.add_lost(messages);
        if count > 0 && !is_silent {
            *self.inbox.gaps.entry(id).or_default() += count;
        }
    }

    /// Gives up the stalest incomplete messages while they are too old or too many.
    pub(super) fn expire_partial_messages(&mut self) {
        let oldest = self.millis - to_millis(REASSEMBLY_TIMEOUT);
        while let Some((&id, partial)) = self.inbox.partial.iter().min_by_key(|it| it.1.updated_at)
            && (partial.updated_at <= oldest || self.inbox.partial_bytes > self.limits.reassembly)
        {
            let number = partial.number;
            self.inbox.take_partial(id);
            self.miss(id, number..number + 1);
            self.touch(id);
        }
    }
}
