//! Passes end-to-end messages to the application, and bridges them to legacy neighbours.
//!
//! In a chain with a legacy node, one broadcast can arrive both through its log and hop by hop.
//! Both copies have the same id, by which the application is given only the first.

use super::{
    Messaging,
    hop_by_hop::is_new,
    logs::SideMode,
    receiving::{ArrivedMessage, ReaderEvent},
    reliable::ReliableDelivery,
    unreliable::UnreliableTurn,
};
use crate::{
    base::{
        clock::Instant,
        ids::{Part, PartExt as _},
        limits::LINK_MESSAGE_BYTES_MAX,
    },
    client::{
        core::{
            channel::{LinkChannels, LinkId},
            queue::ReliableMessage,
        },
        node_event::NodeEvent,
    },
    wire::link::BroadcastId,
};

impl Messaging {
    /// Delivers the messages that are complete and in order.
    pub(super) fn deliver_arrivals(&mut self, links: &mut impl LinkChannels) {
        self.reliable.receiving.begin_arrivals(&mut self.reliable.transport, self.reader.state());
        while let ReliableDelivery { receiving, transport, .. } = &mut self.reliable
            && let Some(arrival) = receiving.poll_arrival(
                transport,
                self.reader.state(),
                &mut |sender, log, date| {
                    self.newcomers.has_left_since(sender, date)
                        || self.newcomers.admits(sender, Some(log), self.now)
                },
                links,
            )
        {
            match self.unless_overtaken(arrival) {
                Some(ReaderEvent::Message(message)) => {
                    let ArrivedMessage { from, key, bytes, is_broadcast, part, .. } = message;
                    self.reader.take(bytes.len());
                    self.deliver(NodeEvent::Message {
                        from,
                        key,
                        bytes,
                        is_broadcast,
                        is_reliable: true,
                        part,
                    });
                }
                Some(ReaderEvent::Gap { from, messages }) => {
                    self.deliver(NodeEvent::Gap { from, messages })
                }
                None => {}
            }
        }
    }

    /// Reconciles a message from a log with the broadcasts that have come hop by hop.
    ///
    /// While a legacy node is between the sender and this node, only small broadcasts get through.
    /// When that node leaves, the log brings all messages again. The small broadcasts are then
    /// duplicates, and are dropped. Any other message becomes a gap if a later broadcast has been
    /// delivered, because it would be out of order.
    fn unless_overtaken(&mut self, arrival: ReaderEvent) -> Option<ReaderEvent> {
        let ReaderEvent::Message(message) = &arrival else { return Some(arrival) };
        let Some((log, count)) =
            message.place.filter(|_| !self.reliable.transport.keyring.is_strict)
        else {
            return Some(arrival);
        };
        let id = BroadcastId { origin: log.0, count: count.0 };
        let seen = self.seen.iter().find(|it| it.origin == id.origin).map_or(0, |it| it.count);
        if !message.is_broadcast || message.bytes.len() > LINK_MESSAGE_BYTES_MAX {
            let gap = ReaderEvent::Gap { from: message.from, messages: 1 };
            return Some(if seen > id.count { gap } else { arrival });
        }
        // A broadcast from a shortcut is not recorded as seen. Its hop-by-hop copy would then be
        // dropped as a duplicate, and not be forwarded to the nodes beyond this node.
        let is_first = if message.is_early { seen < id.count } else { is_new(&mut self.seen, id) };
        is_first.then_some(arrival)
    }

    /// Writes end-to-end messages and acknowledgements to the links, as far as the links have room.
    pub(super) fn send_multicast(&mut self, links: &mut impl LinkChannels) {
        let now = self.now;
        let is_closing = self.alone_by.is_some();
        // Handing an entry to a legacy neighbour counts as its acknowledgement, which may free the
        // flow-control window for more entries. So repeat until no more messages become stable.
        loop {
            self.reliable.admit(links);
            let stable = self.reliable.transport.logs.stable_count();
            Part::BOTH.into_iter().for_each(|part| self.bridge(part, now));
            if stable == self.reliable.transport.logs.stable_count() {
                break;
            }
        }
        self.reliable.send(links, is_closing);
    }

    /// Copies log entries into the hop-by-hop queue of a side with a legacy neighbour. On a broken
    /// side, the entries are only passed over and reported as in doubt.
    fn bridge(&mut self, part: Part, now: Instant) {
        while matches!(
            self.reliable.transport.logs.mode(part),
            SideMode::Bridged(_) | SideMode::Broken
        ) && self.sides[part].has_capacity(now)
            && let Some((broadcast, bytes)) = self.reliable.transport.logs.poll_bridged(part)
        {
            self.sides[part].enqueue(ReliableMessage { broadcast, bytes }, None, now);
        }
    }

    /// Runs `work`, which sends or forwards unreliable messages, and delivers the messages that it
    /// yields for this node. They need no room in the event queue, which drops the oldest instead.
    pub(super) fn unreliably<L, T>(
        &mut self,
        links: &mut L,
        work: impl FnOnce(&mut UnreliableTurn<'_, L>) -> T,
    ) -> T {
        let state = &mut self.unreliable;
        let transport = &mut self.reliable.transport;
        let now = self.now;
        let mut turn = UnreliableTurn { state, transport, links, now, arrived: Vec::new() };
        let result = work(&mut turn);
        turn.arrived.into_iter().for_each(|event| self.deliver(event));
        result
    }

    pub(super) fn receive_unreliable(&mut self, id: LinkId, links: &mut impl LinkChannels) {
        let bare = self.unreliably(links, |turn| turn.receive(id));
        let LinkId::Neighbour(part) = id else { return };
        bare.into_iter().for_each(|bytes| self.deliver_from_neighbour(part, bytes, false));
    }
}
