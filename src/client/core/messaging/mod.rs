//! The application's messages. [`Messaging`] queues, forwards, acknowledges and delivers them, over
//! whatever offers [`LinkChannels`].
//!
//! - `end_to_end`: connects `multicast`, the reliable delivery of a `Node`, to the links.
//! - `hop_by_hop`: the reliable delivery of a `Chain`, and to older neighbours.
//! - `unreliable`: messages that are routed to a member without acknowledgement.
//! - `side`: what is known of each neighbour. `reader`: how much the application takes.

mod end_to_end;
mod hop_by_hop;
mod reader;
mod side;
mod unreliable;

use std::{collections::VecDeque, time::Duration};

pub(crate) use self::{hop_by_hop::FlushMark, reader::ReaderRoom};
use self::{
    side::{NodeSide, SideLink},
    unreliable::MemberRoutes,
};
use super::{
    channel::LinkChannels,
    multicast::{LossTally, Multicast, Unreached},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part, Sides},
        limits::ALONE_LINGER,
    },
    client::{event::Trouble, node_event::NodeEvent},
    wire::{
        link::BroadcastId,
        multicast::MessageLogId,
        presence::{PresenceReply, PresenceRequest},
        v2::client::Beyond,
    },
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
    multicast: Multicast,
    routes: MemberRoutes,
    /// What may be delivered before the caller raises it.
    reader: ReaderRoom,
    /// The latest hop-by-hop broadcast from each origin, least recently seen first.
    seen: Vec<BroadcastId>,
    /// This node's latest one.
    broadcast: BroadcastId,
    /// Set once the node is closing: until when it waits for a newcomer, if it is alone.
    alone_by: Option<Instant>,
    now: Instant,
    events: VecDeque<MessagingEvent>,
}

impl Messaging {
    /// `origin` is random.
    pub(super) fn new(origin: u64, options: DeliveryOptions, now: Instant) -> Self {
        let mut multicast = Multicast::new(MessageLogId(!origin), now);
        multicast.limits.message = options.message_bytes_max;
        multicast.is_receiving = options.is_receiving;
        Self {
            options,
            sides: Sides([NodeSide::new(now), NodeSide::new(now)]),
            multicast,
            routes: MemberRoutes::default(),
            reader: ReaderRoom::UNLIMITED,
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
        sides.chain(self.multicast.deadlines()).chain([self.alone_by])
    }

    /// Begins a session with the service, which has assigned an id.
    pub(super) fn handle_welcome(&mut self, id: Option<MemberId>, has_presence: bool) {
        self.drive_multicast();
        self.multicast.handle_welcome(id, has_presence);
    }

    pub(super) fn has_question(&self) -> bool {
        self.multicast.has_question()
    }

    /// Returns a question about who is present, if delivery depends on one.
    pub(super) fn poll_question(&mut self) -> Option<PresenceRequest> {
        self.multicast.poll_question()
    }

    pub(super) fn handle_answer(&mut self, reply: Option<PresenceReply>) {
        self.drive_multicast();
        self.multicast.handle_answer(reply);
    }

    /// Ages all messages by a time in which the system was suspended.
    pub(super) fn handle_suspend(&mut self, time: Duration) {
        self.multicast.handle_suspend(time);
    }

    /// Records what the service knows about the chain beyond a side.
    pub(super) fn set_beyond(&mut self, part: Part, beyond: Beyond) {
        self.multicast.handle_link_update();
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

    pub(super) fn handle_link_opened(&mut self, part: Part) {
        self.sides[part].link = SideLink::Connecting;
    }

    pub(super) fn handle_link_up(
        &mut self,
        part: Part,
        neighbour: Option<MemberId>,
        is_encrypted: bool,
    ) {
        let side = &mut self.sides[part];
        (side.link, side.neighbour_id) = (SideLink::Up { is_encrypted }, neighbour);
        side.outgoing.restart();
    }

    pub(super) fn handle_link_lost(&mut self, part: Part, last_ack: Option<u32>) {
        let side = &mut self.sides[part];
        last_ack.into_iter().for_each(|count| _ = side.outgoing.acknowledge(count, self.now));
        side.handle_link_lost(self.now);
    }

    pub(super) fn set_reader(&mut self, room: ReaderRoom) {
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

    /// Accepts a message for end-to-end delivery to one member, or to all.
    pub(super) fn multicast(&mut self, to: Option<MemberId>, bytes: Vec<u8>) {
        self.multicast.send(to, bytes, self.now);
    }

    /// Returns whether the application may send one more message end to end.
    pub(super) fn has_multicast_capacity(&self) -> bool {
        self.multicast.has_capacity()
    }

    /// Returns the number of end-to-end messages accepted so far, which marks a flush.
    pub(super) fn multicast_mark(&self) -> u64 {
        self.multicast.accepted()
    }

    /// Returns whether the fate of the end-to-end messages before a mark is known.
    pub(super) fn try_flush_multicast(&mut self, mark: u64) -> bool {
        self.multicast.try_flush(mark)
    }

    /// Returns the losses of end-to-end messages since the last call.
    pub(super) fn take_losses(&mut self) -> LossTally {
        self.multicast.take_losses()
    }

    /// Reads what has arrived on all links, and delivers what is complete.
    pub(super) fn receive(&mut self, links: &mut impl LinkChannels) {
        for part in Part::BOTH {
            links.read_acks(part.into(), &mut self.sides[part].outgoing);
            self.receive_unreliable(part, links);
        }
        // A link that has just come up must have its lane before its first frame is read.
        self.drive_multicast();
        self.receive_multicast(links);
        Part::BOTH.into_iter().for_each(|part| self.accept_messages(part, links));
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
        self.receive_unreliable(part, links);
        if !has_left {
            self.accept_messages(part, links);
        }
    }

    /// Hands the links as much as they take.
    pub(super) fn send(&mut self, links: &mut impl LinkChannels) {
        self.send_multicast(links);
        for part in Part::BOTH {
            let queue = &mut self.sides[part].outgoing;
            links.send_messages(part.into(), queue);
            if queue.is_stalled(self.now) {
                self.events.push_back(MessagingEvent::Stalled { part });
            }
        }
    }

    /// Gives up what has waited too long, now that it is known which links have ended.
    pub(super) fn settle(&mut self) {
        for side in self.sides.iter_mut().filter(|side| !side.is_up()) {
            side.outgoing.expire(self.now);
        }
        self.drive_multicast();
        self.report_dropped();
        while let Some(Unreached { to, messages, is_final }) = self.multicast.poll_unreached() {
            tracing::debug!(%to, messages, is_final, "messages have not met their addressee");
            if self.options.is_watching {
                self.deliver(NodeEvent::Unreached { to, messages, is_final });
            }
        }
    }

    /// Starts to drain the queues, because the node is closing.
    pub(super) fn close(&mut self) {
        self.alone_by.get_or_insert(self.now + ALONE_LINGER);
    }

    /// Returns whether the node is closing, and no message is worth waiting for any more.
    pub(super) fn try_drain(&mut self) -> bool {
        let Some(alone_by) = self.alone_by else { return false };
        self.multicast.try_flush(self.multicast.accepted()) && self.are_queues_drained(alone_by)
    }

    fn is_closing(&self) -> bool {
        self.alone_by.is_some()
    }

    fn deliver(&mut self, event: NodeEvent) {
        if self.options.is_receiving || !matches!(event, NodeEvent::Message { .. }) {
            self.events.push_back(MessagingEvent::Deliver(event));
        }
    }

    /// Delivers a message that a neighbour has sent to this node alone.
    fn deliver_from_neighbour(&mut self, part: Part, bytes: Vec<u8>) {
        let from = self.sides[part].neighbour_id;
        self.deliver(NodeEvent::Message {
            from,
            key: None,
            bytes,
            is_broadcast: false,
            part: Some(part),
        });
    }
}
