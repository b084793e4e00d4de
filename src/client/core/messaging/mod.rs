//! The application's messages. [`Messaging`] queues, forwards, acknowledges and delivers them, over
//! whatever offers [`LinkChannels`].
//!
//! - `sending`, `receiving`: the two halves of a `Node`'s reliable delivery. `reliable` runs them,
//!   and `end_to_end` connects that to the links. `proto-docs/protocol/delivery.md` has the rules.
//! - `transport`: what they share, with `logs`, which keep the guarantees, and `trust`.
//! - `clock`, `timing`: dates, and all waiting times.
//! - `hop_by_hop`: the reliable delivery of a `Chain`, and to older neighbours.
//! - `unreliable`: messages without acknowledgement.
//! - `side`: what is known of each neighbour. `reader`: how much the application takes.

mod clock;
mod end_to_end;
mod hop_by_hop;
mod logs;
mod reader;
mod receiving;
mod reliable;
mod sending;
mod side;
mod step;
#[cfg(test)]
mod tests;
mod timing;
mod transport;
mod trust;
mod unreliable;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

pub(super) use self::step::StepInput;
pub(crate) use self::{hop_by_hop::FlushMark, logs::LossTally, reader::ReaderSpace};
use self::{
    reliable::ReliableDelivery,
    side::{NodeSide, SideLink},
    unreliable::UnreliableState,
};
use super::{
    channel::LinkChannels,
    keys::{KeyAnswer, NodeKeys},
    random::RandomSource,
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, Sides},
        keys::MemberKey,
        limits::ALONE_LINGER,
    },
    client::{
        event::{MemberPath, Trouble},
        node_event::NodeEvent,
    },
    wire::{link::BroadcastId, presence::PresenceRequest, v2::client::Beyond},
};

/// What messaging has for the rest of the node.
#[derive(Debug)]
pub(super) enum MessagingEvent {
    /// An event for the application, which has room for it.
    Deliver(NodeEvent),
    /// Hop-by-hop messages were dropped.
    Undelivered(Trouble),
    /// A neighbour is alive but accepts nothing, and blocks the chain.
    Stalled { part: Part },
}

/// What the application takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliveryOptions {
    pub(crate) message_bytes_max: usize,
    /// Whether it takes messages at all.
    pub(crate) is_receiving: bool,
    /// Whether it has asked for [`NodeEvent::Unreached`].
    pub(crate) is_watching: bool,
    /// Whether it refuses all that is unverified or unsealed.
    pub(crate) is_strict: bool,
}

/// The state of all messages that pass through a node.
pub(super) struct Messaging {
    options: DeliveryOptions,
    sides: Sides<NodeSide>,
    reliable: ReliableDelivery,
    unreliable: UnreliableState,
    /// What may be delivered before the caller raises it.
    reader: ReaderSpace,
    /// The latest hop-by-hop broadcast from each origin, least recently seen first.
    seen: Vec<BroadcastId>,
    /// This node's latest one.
    broadcast: BroadcastId,
    /// Set once the node is closing: until when it waits for a newcomer.
    alone_by: Option<Instant>,
    now: Instant,
    events: VecDeque<MessagingEvent>,
}

impl Messaging {
    pub(super) fn new(
        keys: Arc<NodeKeys>,
        options: DeliveryOptions,
        now: Instant,
        rng: RandomSource,
    ) -> Self {
        let origin = rng() as u64;
        let mut reliable = ReliableDelivery::new(keys, options.is_strict, rng, now);
        reliable.transport.logs.limits.message = options.message_bytes_max;
        reliable.transport.logs.is_receiving = options.is_receiving;
        Self {
            options,
            sides: Sides([NodeSide::new(now), NodeSide::new(now)]),
            reliable,
            unreliable: UnreliableState::default(),
            reader: ReaderSpace::UNLIMITED,
            seen: Vec::new(),
            broadcast: BroadcastId { origin, count: 0 },
            alone_by: None,
            now,
            events: VecDeque::new(),
        }
    }

    /// Sets the time of the calls that follow.
    pub(super) fn set_time(&mut self, now: Instant) {
        self.now = now;
    }

    pub(super) fn poll_event(&mut self) -> Option<MessagingEvent> {
        self.events.pop_front()
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Option<Instant>> {
        let sides = self.sides.iter().flat_map(NodeSide::deadlines);
        sides.chain(self.reliable.deadlines()).chain([self.alone_by])
    }

    /// Returns the members whose keys are needed.
    pub(super) fn poll_key_request(&mut self) -> Option<Vec<MemberId>> {
        self.reliable.transport.poll_key_request()
    }

    pub(super) fn handle_key(&mut self, member: MemberId, answer: KeyAnswer) {
        self.reliable.transport.handle_key(member, answer);
    }

    /// Delivers nothing more from a member that was removed.
    pub(super) fn shut_out(&mut self, member: MemberId) {
        self.reliable.transport.keyring.mark_removed(member);
    }

    /// Returns the members that have a link of their own, if that has changed.
    pub(super) fn take_member_paths(&mut self) -> Option<BTreeMap<MemberId, MemberPath>> {
        self.reliable.transport.peers.take_paths()
    }

    /// Returns the number of frames that were dropped for a wrong signature or seal.
    pub(super) fn rejected(&self) -> u64 {
        self.reliable.transport.keyring.rejected()
    }

    pub(super) fn has_question(&self) -> bool {
        self.reliable.transport.logs.has_question()
    }

    /// Returns a question about who is present, if delivery depends on one.
    pub(super) fn poll_question(&mut self) -> Option<PresenceRequest> {
        self.reliable.transport.logs.poll_question()
    }

    /// Ages all messages by a time in which the system was suspended.
    pub(super) fn handle_suspend(&mut self, time: Duration) {
        self.reliable.handle_suspend(time);
    }

    /// Records what the service knows about the chain beyond a side.
    pub(super) fn set_beyond(&mut self, part: Part, beyond: Beyond) {
        self.reliable.transport.logs.handle_link_update();
        let side = &mut self.sides[part];
        side.beyond = beyond;
        if beyond == Beyond::End {
            side.outgoing.release_broadcasts();
        }
    }

    /// Records whether the last neighbour that was introduced has never answered.
    pub(super) fn set_unreachable(&mut self, part: Part, is_unreachable: bool) {
        self.sides[part].is_unreachable = is_unreachable;
    }

    pub(super) fn handle_link_up(
        &mut self,
        part: Part,
        neighbour: Option<MemberId>,
        is_encrypted: bool,
    ) {
        let side = &mut self.sides[part];
        side.link = SideLink::Up { is_encrypted };
        side.neighbour_id = neighbour;
        side.outgoing.restart();
    }

    pub(super) fn handle_link_lost(&mut self, part: Part, last_ack: Option<u32>) {
        let side = &mut self.sides[part];
        if let Some(count) = last_ack {
            side.outgoing.acknowledge(count, self.now);
        }
        side.handle_link_lost(self.now);
    }

    pub(super) fn set_reader(&mut self, room: ReaderSpace) {
        self.reader = room;
    }

    pub(super) fn is_reader_full(&self) -> bool {
        self.reader.is_full()
    }

    /// Delivers the events that `next` returns, while the reader has room.
    pub(super) fn deliver_while_room(&mut self, mut next: impl FnMut() -> Option<NodeEvent>) {
        while !self.reader.is_full()
            && let Some(event) = next()
        {
            self.reader.take(0);
            self.deliver(event);
        }
    }

    /// Returns whether the application may send one more message end to end.
    pub(super) fn has_multicast_capacity(&self) -> bool {
        self.reliable.sending.has_capacity()
    }

    /// Returns the number of end-to-end messages accepted so far, which marks a flush.
    pub(super) fn multicast_mark(&self) -> u64 {
        self.reliable.sending.accepted()
    }

    /// Returns whether the fate of the end-to-end messages before a mark is known.
    pub(super) fn try_flush_multicast(&mut self, mark: u64) -> bool {
        self.reliable.sending.try_flush(&mut self.reliable.transport, mark)
    }

    /// Returns the losses of end-to-end messages since the last call.
    pub(super) fn take_losses(&mut self) -> LossTally {
        std::mem::take(self.reliable.transport.logs.losses())
    }

    /// Reads one datagram of a link without frames. A node that has left accepts no reliable
    /// message, so that the sender keeps it for its next neighbour.
    pub(super) fn receive_from(
        &mut self,
        part: Part,
        has_left: bool,
        links: &mut impl LinkChannels,
    ) {
        links.read_acks(part.into(), &mut self.sides[part].outgoing);
        self.receive_unreliable(part.into(), links);
        if !has_left {
            self.accept_messages(part, links);
        }
    }

    /// Starts to drain the queues, because the node is closing.
    pub(super) fn close(&mut self) {
        self.alone_by.get_or_insert(self.now + ALONE_LINGER);
    }

    /// Returns whether the node is closing, and no message is worth waiting for any more.
    pub(super) fn try_drain(&mut self) -> bool {
        let Some(alone_by) = self.alone_by else { return false };
        self.reliable.sending.try_drain(&mut self.reliable.transport)
            && self.are_queues_drained(alone_by)
            && (alone_by <= self.now || !self.reliable.transport.logs.is_handing_over())
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        self.reliable.check_invariants();
    }

    fn deliver(&mut self, event: NodeEvent) {
        let keyring = &self.reliable.transport.keyring;
        let is_refused = keyring.is_strict && matches!(event, NodeEvent::Message { key: None, .. });
        let is_unwanted = matches!(event,
            NodeEvent::Message { from, .. } | NodeEvent::Gap { from, .. }
            if !self.options.is_receiving || from.is_some_and(|from| keyring.is_removed(from)));
        if !is_refused && !is_unwanted {
            self.events.push_back(MessagingEvent::Deliver(event));
        }
    }

    /// Delivers a message that a neighbour has sent to this node alone.
    fn deliver_from_neighbour(&mut self, part: Part, bytes: Vec<u8>) {
        let from = self.sides[part].neighbour_id;
        let key = self.neighbour_key(part);
        let is_broadcast = false;
        let part = Some(part);
        self.deliver(NodeEvent::Message { from, key, bytes, is_broadcast, part });
    }

    /// Returns a neighbour's key, once its link has proved that.
    fn neighbour_key(&self, part: Part) -> Option<MemberKey> {
        let certificate = self.reliable.transport.peers.get(part.into())?.certificate.as_ref()?;
        (Some(certificate.member) == self.sides[part].neighbour_id)
            .then_some(certificate.keys.signing)
    }
}
