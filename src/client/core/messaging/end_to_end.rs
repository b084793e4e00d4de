//! Connects end-to-end delivery to the links on both sides, and to the application.

use super::{
    Messaging,
    hop_by_hop::is_new,
    side::{NodeSide, SideLink},
};
use crate::{
    base::{clock::Instant, ids::Part, limits::LINK_MESSAGE_BYTES_MAX},
    client::{
        core::{
            channel::LinkChannels,
            delivery::{ArrivedMessage, ReaderEvent},
            multicast::LaneMode,
            queue::ReliableMessage,
        },
        node_event::NodeEvent,
    },
    wire::{link::BroadcastId, v2::client::Beyond},
};

impl Messaging {
    /// Delivers the messages that are complete and in order.
    pub(super) fn deliver_arrivals(&mut self, links: &mut impl LinkChannels) {
        self.courier.begin_arrivals(self.reader.state());
        while let Some(arrival) = self.courier.poll_arrival(self.reader.state(), links) {
            match self.unless_overtaken(arrival) {
                Some(ReaderEvent::Message(ArrivedMessage {
                    from,
                    key,
                    bytes,
                    is_broadcast,
                    part,
                    ..
                })) => {
                    self.reader.take(bytes.len());
                    self.deliver(NodeEvent::Message { from, key, bytes, is_broadcast, part });
                }
                Some(ReaderEvent::Gap { from, messages }) => {
                    self.deliver(NodeEvent::Gap { from, messages })
                }
                None => {}
            }
        }
    }

    /// A small broadcast may have come hop by hop before, past an older node that has since left.
    /// Other messages that it has overtaken cannot be delivered in order any more.
    fn unless_overtaken(&mut self, arrival: ReaderEvent) -> Option<ReaderEvent> {
        let ReaderEvent::Message(message @ ArrivedMessage { place: Some((log, count)), .. }) =
            &arrival
        else {
            return Some(arrival);
        };
        if self.courier.keyring.is_strict {
            return Some(arrival);
        }
        let id = BroadcastId { origin: log.0, count: *count };
        let seen = self.seen.iter().find(|it| it.origin == id.origin).map_or(0, |it| it.count);
        if !message.is_broadcast || message.bytes.len() > LINK_MESSAGE_BYTES_MAX {
            return Some(if seen > id.count {
                ReaderEvent::Gap { from: message.from, messages: 1 }
            } else {
                arrival
            });
        }
        // A hop-by-hop copy of one that has taken a shortcut must still be forwarded.
        let is_first = if message.is_early { seen < id.count } else { is_new(&mut self.seen, id) };
        is_first.then_some(arrival)
    }

    /// Tells end-to-end delivery the time, and the state of both sides.
    pub(super) fn drive_multicast(&mut self) {
        let modes = self.sides.map(|side| lane_mode(side, self.now));
        self.courier.drive(modes, self.now);
    }

    /// Hands the links as many entries and acknowledgements as they take.
    pub(super) fn send_multicast(&mut self, links: &mut impl LinkChannels) {
        let (now, is_closing) = (self.now, self.is_closing());
        // Bridging acknowledges, which may open the window again.
        for _ in 0..2 {
            self.courier.admit(links);
            Part::BOTH.into_iter().for_each(|part| self.bridge(part, now));
        }
        self.courier.send(links, is_closing);
    }

    /// Feeds a side that has an older neighbour, or none in reach.
    fn bridge(&mut self, part: Part, now: Instant) {
        while matches!(self.courier.multicast.mode(part), LaneMode::Bridged(_) | LaneMode::Broken)
            && self.sides[part].has_capacity(now)
            && let Some((broadcast, bytes)) = self.courier.multicast.poll_bridged(part)
        {
            self.sides[part].enqueue(ReliableMessage { broadcast, bytes }, None, now);
        }
    }
}

fn lane_mode(side: &NodeSide, now: Instant) -> LaneMode {
    match side.link {
        SideLink::Up { is_encrypted: true } => LaneMode::Linked(side.neighbour_id),
        SideLink::Up { is_encrypted: false } => LaneMode::Bridged(side.neighbour_id),
        _ if side.awaits_neighbour(now) => LaneMode::Waiting,
        _ if side.beyond == Beyond::End || side.may_be_end() => LaneMode::End,
        SideLink::Missing | SideLink::Connecting => LaneMode::Broken,
    }
}
