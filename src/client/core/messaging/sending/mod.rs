//! The sending half of reliable delivery. It numbers the application's messages, and passes each
//! broadcast to the log and each addressed message to its recipient's queue.
//!
//! # Invariants
//!
//! Messages are dispatched in the order in which the application sent them. The log and a link can
//! overtake each other, so both carry what a recipient needs to restore that order: an addressed
//! message names the part of the log that precedes it, and a broadcast is preceded by a barrier
//! that names the addressed messages which are still unsettled. An addressed message stays in its
//! queue until its recipient acknowledges it or the log takes it over.

mod recipient;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::recipient::{AddressedMessage, RecipientQueue};
use super::{
    clock::LocalTime,
    logs::{PlantedFault, WaitingMessage},
    transport::MessageTransport,
};
use crate::{
    base::ids::MemberId,
    client::core::channel::FrameLinks,
    wire::{
        direct::{BARRIER_ADDRESSEES_MAX, LogLength, MessageNumber, encode_barrier},
        multicast::{ADDRESSEE_MAX, MessageKind},
    },
};

const MIB: usize = 1 << 20;

/// The application may send another message while fewer bytes than this wait to be dispatched.
const WAITING_BYTES_MAX: usize = 64 * 1024;

/// A recipient's queue takes another message while it holds fewer bytes than this, and all queues
/// together hold less than four times as much. An empty queue takes a small message even beyond
/// that total, so that it need not wait for long transfers to other members.
const RECIPIENT_BYTES_MAX: usize = 8 * MIB;

/// The most bytes of broadcasts that may be sent after an addressed message which is still
/// unsettled. It is limited because the recipient must buffer them until that message arrives.
pub(super) const OVERTAKING_BYTES_MAX: u64 = MIB as u64;

/// When this many recipients have a queue, the empty queues are removed.
const RECIPIENTS_MAX: usize = 4096;

/// The application's reliable messages, from their acceptance until a link has delivered them or
/// the log has taken them.
#[derive(Debug, Default)]
pub(super) struct OutgoingMessages {
    waiting: VecDeque<WaitingMessage>,
    waiting_bytes: usize,
    /// How many messages have left `waiting`, which is also the number that the next message gets.
    dispatched: MessageNumber,
    recipients: BTreeMap<MemberId, RecipientQueue>,
    /// The recipients whose queues are not empty.
    active: BTreeSet<MemberId>,
    addressed_bytes: usize,
    /// The length of this node's log up to and including the latest broadcast.
    broadcast_count: LogLength,
    /// The total cost of all broadcasts so far, for enforcing [`OVERTAKING_BYTES_MAX`].
    broadcast_bytes: u64,
    /// The highest `after` of any queue that was removed. New queues inherit it, so that a message
    /// on a link cannot overtake an earlier message to the same recipient that went into the log.
    forgotten_after: LogLength,
    /// Translates a flush mark into a log length. Each pair has the number of a recently logged
    /// message, and the log's length up to that message. Both values rise from pair to pair.
    logged: VecDeque<(MessageNumber, LogLength)>,
}

impl OutgoingMessages {
    fn active_queues(&self) -> impl Iterator<Item = &RecipientQueue> {
        self.active.iter().filter_map(|member| self.recipients.get(member))
    }

    fn oldest_messages(&self) -> impl Iterator<Item = &AddressedMessage> {
        self.active_queues().filter_map(|queue| queue.messages.front())
    }

    /// Returns the message number below which every message has either been acknowledged on a link
    /// or been handed to the log.
    fn left_queues(&self) -> MessageNumber {
        self.oldest_messages().map(|it| it.number).fold(self.dispatched, Ord::min)
    }

    fn has_room_for(&self, to: MemberId, bytes: usize) -> bool {
        let is_shared_full = self.addressed_bytes >= 4 * RECIPIENT_BYTES_MAX;
        match self.recipients.get(&to).filter(|queue| !queue.messages.is_empty()) {
            Some(queue) => queue.bytes < RECIPIENT_BYTES_MAX && !is_shared_full,
            None => {
                self.active.len() < BARRIER_ADDRESSEES_MAX && (!is_shared_full || bytes <= 4096)
            }
        }
    }

    fn queue(&mut self, to: MemberId, message: WaitingMessage) {
        if self.recipients.len() >= RECIPIENTS_MAX {
            let idle = self.recipients.extract_if(.., |_, queue| queue.messages.is_empty());
            self.forgotten_after =
                idle.fold(self.forgotten_after, |count, it| it.1.after.max(count));
        }
        let cost = message.cost();
        let queue = self.recipients.entry(to).or_default();
        queue.after = queue.after.max(self.forgotten_after);
        queue.messages.push_back(AddressedMessage {
            message,
            number: self.dispatched,
            follows: self.broadcast_count,
            broadcast_bytes: self.broadcast_bytes,
        });
        queue.bytes += cost;
        self.addressed_bytes += cost;
        self.active.insert(to);
    }

    /// Returns the contents of the next barrier: each recipient with the number of its newest
    /// queued message. Messages that an earlier barrier has named are left out.
    fn name_unsettled(&mut self) -> Vec<(MemberId, MessageNumber)> {
        let mut named = Vec::new();
        for member in &self.active {
            if let Some(queue) = self.recipients.get_mut(member)
                && let Some(last) = queue.messages.back().map(|it| it.number)
                && queue.named != Some(last)
            {
                queue.named = Some(last);
                named.push((*member, last));
            }
        }
        named
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        let busy = self.recipients.iter().filter(|(_, queue)| !queue.messages.is_empty());
        assert!(busy.map(|(member, _)| member).eq(&self.active));
        assert_eq!(self.active_queues().map(|it| it.bytes).sum::<usize>(), self.addressed_bytes);
        assert!(self.active_queues().all(|queue| queue.sent <= queue.messages.len()));
    }

    /// Returns whether the application may send one more message.
    pub(super) fn has_capacity(&self) -> bool {
        self.waiting_bytes < WAITING_BYTES_MAX
    }

    /// Accepts a message for one member, or for all.
    pub(super) fn accept(
        &mut self,
        transport: &mut MessageTransport,
        to: Option<MemberId>,
        bytes: Vec<u8>,
        links: &mut impl FrameLinks,
    ) {
        let message = transport.logs.accept(to.map(|to| to.min(ADDRESSEE_MAX)), bytes);
        self.waiting_bytes += message.cost();
        self.waiting.push_back(message);
        self.dispatch(transport, links);
    }

    pub(super) fn dispatch(
        &mut self,
        transport: &mut MessageTransport,
        links: &mut impl FrameLinks,
    ) {
        while self.waiting.front().is_some_and(|next| self.may_dispatch(transport, next))
            && let Some(message) = self.waiting.pop_front()
        {
            self.waiting_bytes -= message.cost();
            match message.to {
                None => self.broadcast(transport, message),
                Some(to) => {
                    self.queue(to, message);
                    self.route(transport, to, links);
                }
            }
            self.dispatched = self.dispatched.next();
        }
    }

    fn may_dispatch(&self, transport: &MessageTransport, message: &WaitingMessage) -> bool {
        match message.to {
            None => {
                let total = self.broadcast_bytes + message.cost() as u64;
                let is_close =
                    |it: &AddressedMessage| total - it.broadcast_bytes <= OVERTAKING_BYTES_MAX;
                // A recipient without a key is an older client, which ignores barriers. So the
                // broadcast waits until any message that may be for such a client is in the log.
                transport.logs.has_capacity()
                    && self.oldest_messages().all(is_close)
                    && self.active_queues().all(|queue| !queue.may_go_plain)
            }
            to if to == transport.logs.id() => transport.logs.has_capacity(),
            Some(to) => self.has_room_for(to, message.bytes.len()),
        }
    }

    fn broadcast(&mut self, transport: &mut MessageTransport, message: WaitingMessage) {
        let named = self.name_unsettled();
        if !named.is_empty() && !transport.logs.is_planted(PlantedFault::NoBarrier) {
            let kind = MessageKind::Barrier;
            let bytes = encode_barrier(&named);
            transport.logs.send(WaitingMessage { kind, bytes, is_auxiliary: true, ..message });
        }
        self.broadcast_bytes += message.cost() as u64;
        transport.logs.send(message);
        self.broadcast_count = self.note_logged(transport, self.dispatched);
    }

    /// Records that the message with this number has been handed to the log, and returns the log's
    /// length up to that message.
    fn note_logged(&mut self, transport: &MessageTransport, number: MessageNumber) -> LogLength {
        let logged = &mut self.logged;
        let count = transport.logs.accepted();
        // An addressed message whose link has failed enters the log after messages that were sent
        // later. A flush of those must wait for this message too, so its pair replaces theirs.
        while logged.pop_back_if(|(later, _)| *later > number).is_some() {}
        logged.push_back((number, count));
        while logged.get(1).is_some_and(|(_, count)| *count <= transport.logs.stable_count()) {
            logged.pop_front();
        }
        count
    }

    pub(super) fn has_logged_for(&self, member: MemberId) -> bool {
        self.recipients.get(&member).is_some_and(|queue| queue.after > LogLength::ZERO)
    }

    /// Returns when the recipients' queues need routing again. Any queue with messages is checked
    /// at `tick` at the latest.
    pub(super) fn deadlines(&self, tick: LocalTime) -> impl Iterator<Item = Option<LocalTime>> {
        self.active_queues().flat_map(move |queue| [Some(tick), queue.wake_at])
    }

    /// Returns how many messages the application has sent so far. A flush that begins now waits for
    /// exactly these messages.
    pub(super) fn accepted(&self) -> u64 {
        self.dispatched.0 + self.waiting.len() as u64
    }

    /// Returns whether the application's first `count` messages have all been delivered, or counted
    /// as failed.
    pub(super) fn try_flush(&mut self, transport: &mut MessageTransport, count: u64) -> bool {
        let logged = &self.logged;
        let count = MessageNumber(count);
        let last = logged.partition_point(|(number, _)| *number < count).checked_sub(1);
        // Pairs are removed from `logged` once they are stable. If no pair is left for this flush,
        // it uses a length that is already stable, so that it never waits for a later message.
        let stable = logged
            .front()
            .map_or(LogLength::ZERO, |(_, end)| transport.logs.stable_count().min(*end));
        let end = last.map_or(stable, |last| logged[last].1);
        count <= self.left_queues() && transport.logs.try_flush(end)
    }

    /// Returns whether a node that leaves has nothing left to wait for.
    pub(super) fn try_drain(&mut self, transport: &mut MessageTransport) -> bool {
        self.try_flush(transport, self.accepted()) && !transport.logs.owes_receipt()
    }

    /// Gives every unsettled message its final outcome, because the node has ended. An addressed
    /// message that was written to its link may have arrived, so it counts as not confirmed rather
    /// than lost.
    pub(super) fn abandon(&mut self, transport: &mut MessageTransport) {
        for (to, queue) in std::mem::take(&mut self.recipients) {
            (0..queue.sent).for_each(|_| transport.logs.losses().add_unmet(to));
            transport.logs.losses().lost += (queue.messages.len() - queue.sent) as u64;
        }
        self.dispatched = MessageNumber(self.accepted());
        self.waiting_bytes = 0;
        self.active.clear();
        self.addressed_bytes = 0;
        for message in std::mem::take(&mut self.waiting) {
            match message.to {
                None => transport.logs.send(message),
                Some(_) => transport.logs.losses().lost += 1,
            }
        }
        transport.logs.abandon();
    }
}
