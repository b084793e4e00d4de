//! Passes the application's messages on in the order of sending: a broadcast to the log, and an
//! addressed message to its addressee's queue.

mod addressee;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::addressee::{AddressedMessage, AddresseeQueue};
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

/// The application may add a message while less than this is waiting.
const WAITING_BYTES_MAX: usize = 64 * 1024;

/// A message joins its addressee's queue while that holds less than this, and all hold less than
/// four times as much. The first of an addressee always does, if it is small.
const ADDRESSEE_BYTES_MAX: usize = 8 * MIB;

/// The broadcasts that may follow an addressed message before that is settled. Its addressee has
/// to hold them back.
pub(super) const OVERTAKING_BYTES_MAX: u64 = MIB as u64;

/// Beyond this many, idle addressees are forgotten.
const ADDRESSEES_MAX: usize = 4096;

/// The sending half of a node.
#[derive(Debug, Default)]
pub(super) struct OutgoingMessages {
    waiting: VecDeque<WaitingMessage>,
    waiting_bytes: usize,
    /// The number of messages that have left `waiting`.
    dispatched: MessageNumber,
    addressees: BTreeMap<MemberId, AddresseeQueue>,
    /// The addressees that have messages, and the size of those.
    active: BTreeSet<MemberId>,
    addressed_bytes: usize,
    /// The length of the log after the last broadcast, and the size of all broadcasts so far.
    broadcast_count: LogLength,
    broadcast_bytes: u64,
    /// The length of the log after the last message for an addressee that was forgotten.
    forgotten_after: LogLength,
    /// The numbers of the latest messages in the log, and its length after each. Both rise.
    logged: VecDeque<(MessageNumber, LogLength)>,
}

impl OutgoingMessages {
    fn active_queues(&self) -> impl Iterator<Item = &AddresseeQueue> {
        self.active.iter().filter_map(|member| self.addressees.get(member))
    }

    fn oldest_messages(&self) -> impl Iterator<Item = &AddressedMessage> {
        self.active_queues().filter_map(|queue| queue.messages.front())
    }

    /// Returns how many of the first messages have all been settled on a link, or handed to the
    /// log.
    pub(super) fn left_queues(&self) -> MessageNumber {
        self.oldest_messages().map(|it| it.number).fold(self.dispatched, Ord::min)
    }

    fn has_room_for(&self, to: MemberId, bytes: usize) -> bool {
        let is_shared_full = self.addressed_bytes >= 4 * ADDRESSEE_BYTES_MAX;
        match self.addressees.get(&to).filter(|queue| !queue.messages.is_empty()) {
            Some(queue) => queue.bytes < ADDRESSEE_BYTES_MAX && !is_shared_full,
            None => {
                self.active.len() < BARRIER_ADDRESSEES_MAX && (!is_shared_full || bytes <= 4096)
            }
        }
    }

    fn queue(&mut self, to: MemberId, message: WaitingMessage) {
        if self.addressees.len() >= ADDRESSEES_MAX {
            let idle = self.addressees.extract_if(.., |_, queue| queue.messages.is_empty());
            self.forgotten_after =
                idle.fold(self.forgotten_after, |count, it| it.1.after.max(count));
        }
        let cost = message.cost();
        let queue = self.addressees.entry(to).or_default();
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

    /// Returns the last unsettled message of each addressee, unless a barrier has named it.
    fn name_unsettled(&mut self) -> Vec<(MemberId, MessageNumber)> {
        let mut named = Vec::new();
        for member in &self.active {
            if let Some(queue) = self.addressees.get_mut(member)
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
        let busy = self.addressees.iter().filter(|(_, queue)| !queue.messages.is_empty());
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
                // An addressee without a key knows no barrier, so the log must have the order.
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

    /// Notes that a message has been passed to the log, and returns the length of that.
    fn note_logged(&mut self, transport: &MessageTransport, number: MessageNumber) -> LogLength {
        let logged = &mut self.logged;
        let count = transport.logs.accepted();
        // A flush of a later message includes this one.
        while logged.pop_back_if(|(later, _)| *later > number).is_some() {}
        logged.push_back((number, count));
        while logged.get(1).is_some_and(|(_, count)| *count <= transport.logs.stable_count()) {
            logged.pop_front();
        }
        count
    }

    pub(super) fn has_logged_for(&self, member: MemberId) -> bool {
        self.addressees.get(&member).is_some_and(|queue| queue.after > LogLength::ZERO)
    }

    /// Returns when the queues are next due, if no input comes before `tick`.
    pub(super) fn deadlines(&self, tick: LocalTime) -> impl Iterator<Item = Option<LocalTime>> {
        self.active_queues().flat_map(move |queue| [Some(tick), queue.wake_at])
    }

    /// Returns the number of messages accepted so far, which marks a flush.
    pub(super) fn accepted(&self) -> u64 {
        self.dispatched.0 + self.waiting.len() as u64
    }

    /// Returns whether the fate of the first `count` messages is known.
    pub(super) fn try_flush(&mut self, transport: &mut MessageTransport, count: u64) -> bool {
        let logged = &self.logged;
        let count = MessageNumber(count);
        let last = logged.partition_point(|(number, _)| *number < count).checked_sub(1);
        // If its messages are no longer listed, they are stable, and so is the first that is.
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

    /// Gives up all that is unsettled, because the node has ended.
    pub(super) fn abandon(&mut self, transport: &mut MessageTransport) {
        for (to, queue) in std::mem::take(&mut self.addressees) {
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
