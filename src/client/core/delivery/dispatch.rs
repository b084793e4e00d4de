//! Passes the application's messages on in the order of sending: a broadcast to the log, and an
//! addressed message to its addressee's queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{
    Courier,
    addressee::{AddressedMessage, AddresseeQueue},
};
use crate::{
    base::{clock::Instant, ids::MemberId},
    client::core::{
        channel::FrameLinks,
        multicast::{LossTally, PlantedFault, WaitingMessage},
    },
    wire::{
        direct::{BARRIER_ADDRESSEES_MAX, encode_barrier},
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
    dispatched: u64,
    pub(super) addressees: BTreeMap<MemberId, AddresseeQueue>,
    /// The addressees that have messages, and the size of those.
    pub(super) active: BTreeSet<MemberId>,
    pub(super) addressed_bytes: usize,
    /// The length of the log after the last broadcast, and the size of all broadcasts so far.
    broadcast_count: u64,
    broadcast_bytes: u64,
    /// The length of the log after the last message for an addressee that was forgotten.
    forgotten_after: u64,
    /// The numbers of the latest messages in the log, and its length after each. Both rise.
    logged: VecDeque<(u64, u64)>,
    /// When the process last ran again after a pause.
    pub(super) resumed_at: i64,
}

impl OutgoingMessages {
    pub(super) fn active_queues(&self) -> impl Iterator<Item = &AddresseeQueue> {
        self.active.iter().filter_map(|member| self.addressees.get(member))
    }

    fn oldest_messages(&self) -> impl Iterator<Item = &AddressedMessage> {
        self.active_queues().filter_map(|queue| queue.messages.front())
    }

    /// Returns how many of the first messages have all been settled on a link, or handed to the
    /// log.
    pub(super) fn left_queues(&self) -> u64 {
        self.oldest_messages().map(|it| it.number).fold(self.dispatched, u64::min)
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
        let (cost, queue) = (message.cost(), self.addressees.entry(to).or_default());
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
    fn name_unsettled(&mut self) -> Vec<(MemberId, u64)> {
        let named = self.active.iter().filter_map(|member| {
            let queue = self.addressees.get_mut(member)?;
            let last = queue.messages.back()?.number;
            (queue.named.replace(last) != Some(last)).then_some((*member, last))
        });
        named.collect()
    }
}

impl Courier {
    /// Returns whether the application may send one more message.
    pub(crate) fn has_capacity(&self) -> bool {
        self.dispatcher.waiting_bytes < WAITING_BYTES_MAX
    }

    /// Accepts a message for one member, or for all.
    pub(crate) fn accept(
        &mut self,
        to: Option<MemberId>,
        bytes: Vec<u8>,
        links: &mut impl FrameLinks,
        now: Instant,
    ) {
        let message = self.multicast.accept(to.map(|to| to.min(ADDRESSEE_MAX)), bytes, now);
        self.dispatcher.waiting_bytes += message.cost();
        self.dispatcher.waiting.push_back(message);
        self.dispatch(links);
    }

    pub(super) fn dispatch(&mut self, links: &mut impl FrameLinks) {
        while self.dispatcher.waiting.front().is_some_and(|next| self.may_dispatch(next))
            && let Some(message) = self.dispatcher.waiting.pop_front()
        {
            self.dispatcher.waiting_bytes -= message.cost();
            match message.to {
                None => self.broadcast(message),
                to if to == self.multicast.id() => self.multicast.send(message),
                Some(to) => {
                    self.dispatcher.queue(to, message);
                    self.route(to, links);
                }
            }
            self.dispatcher.dispatched += 1;
        }
    }

    fn may_dispatch(&self, message: &WaitingMessage) -> bool {
        let dispatcher = &self.dispatcher;
        match message.to {
            None => {
                let total = dispatcher.broadcast_bytes + message.cost() as u64;
                let is_close =
                    |it: &AddressedMessage| total - it.broadcast_bytes <= OVERTAKING_BYTES_MAX;
                // An addressee without a key knows no barrier, so the log must have the order.
                self.multicast.has_capacity()
                    && dispatcher.oldest_messages().all(is_close)
                    && dispatcher.active_queues().all(|queue| !queue.may_go_plain)
            }
            to if to == self.multicast.id() => self.multicast.has_capacity(),
            Some(to) => dispatcher.has_room_for(to, message.bytes.len()),
        }
    }

    fn broadcast(&mut self, message: WaitingMessage) {
        let named = self.dispatcher.name_unsettled();
        if !named.is_empty() && !self.multicast.is_planted(PlantedFault::NoBarrier) {
            let (kind, bytes) = (MessageKind::Barrier, encode_barrier(&named));
            self.multicast.send(WaitingMessage { kind, bytes, is_auxiliary: true, ..message });
        }
        self.dispatcher.broadcast_bytes += message.cost() as u64;
        self.multicast.send(message);
        self.dispatcher.broadcast_count = self.note_logged(self.dispatcher.dispatched);
    }

    /// Notes that a message has been passed to the log, and returns the length of that.
    pub(super) fn note_logged(&mut self, number: u64) -> u64 {
        let (logged, count) = (&mut self.dispatcher.logged, self.multicast.accepted());
        // A flush of a later message includes this one.
        while logged.pop_back_if(|(later, _)| *later > number).is_some() {}
        logged.push_back((number, count));
        while logged.get(1).is_some_and(|(_, count)| *count <= self.multicast.stable_count()) {
            logged.pop_front();
        }
        count
    }

    pub(super) fn is_dispatching(&self) -> bool {
        !self.dispatcher.active.is_empty()
    }

    pub(super) fn dispatch_deadlines(&self) -> impl Iterator<Item = Option<i64>> {
        self.dispatcher.active_queues().map(|queue| queue.wake_at)
    }

    /// Returns the number of messages accepted so far, which marks a flush.
    pub(crate) fn accepted(&self) -> u64 {
        self.dispatcher.dispatched + self.dispatcher.waiting.len() as u64
    }

    /// Returns whether the fate of the first `count` messages is known.
    pub(crate) fn try_flush(&mut self, count: u64) -> bool {
        let logged = &self.dispatcher.logged;
        let last = logged.partition_point(|(number, _)| *number < count).checked_sub(1);
        // If its messages are no longer listed, they are stable, and so is the first that is.
        let stable = logged.front().map_or(0, |(_, end)| self.multicast.stable_count().min(*end));
        let end = last.map_or(stable, |last| logged[last].1);
        count <= self.dispatcher.left_queues() && self.multicast.try_flush(end)
    }

    /// Returns whether a node that leaves has nothing left to wait for.
    pub(crate) fn try_drain(&mut self) -> bool {
        self.try_flush(self.accepted()) && self.multicast.receipts_due().is_none()
    }

    /// Gives up all that is unsettled, because the node has ended.
    pub(crate) fn abandon(&mut self) {
        let (dispatcher, mut losses) = (&mut self.dispatcher, LossTally::default());
        for (to, queue) in std::mem::take(&mut dispatcher.addressees) {
            let in_flight = queue.in_flight();
            (0..in_flight).for_each(|_| losses.add_unmet(to));
            losses.lost += (queue.messages.len() - in_flight) as u64;
        }
        (dispatcher.dispatched, dispatcher.waiting_bytes) =
            (dispatcher.dispatched + dispatcher.waiting.len() as u64, 0);
        dispatcher.active.clear();
        for message in std::mem::take(&mut dispatcher.waiting) {
            match message.to {
                None => self.multicast.send(message),
                Some(_) => losses.lost += 1,
            }
        }
        self.multicast.add_losses(losses);
        self.multicast.abandon();
    }
}
