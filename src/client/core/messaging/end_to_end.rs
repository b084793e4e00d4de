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
            multicast::{Delivery, LaneMode},
            queue::ReliableMessage,
        },
        node_event::NodeEvent,
    },
    wire::{link::BroadcastId, v2::client::Beyond},
};

impl Messaging {
    /// Takes the entries and acknowledgements that have arrived, and delivers what is complete.
    pub(super) fn receive_multicast(&mut self, links: &mut impl LinkChannels) {
        for part in Part::BOTH {
            let Some(channel) = links.frames(part.into()) else {
                continue;
            };
            while let Some(frame) = channel.poll_entry() {
                self.multicast.handle_entry(part, frame);
            }
            while let Some(frame) = channel.poll_control() {
                self.multicast.handle_control(part, frame);
            }
        }
        while let Some((log, count, delivery)) = self.multicast.poll_delivery(self.reader.state()) {
            match self.unless_overtaken(BroadcastId { origin: log.0, count }, delivery) {
                Some(Delivery::Message { from, bytes, is_broadcast, part }) => {
                    self.reader.take(bytes.len());
                    self.deliver(NodeEvent::Message { from, key: None, bytes, is_broadcast, part });
                }
                Some(Delivery::Gap { from, messages }) => {
                    self.deliver(NodeEvent::Gap { from, messages });
                }
                None => {}
            }
        }
    }

    /// A small broadcast may have come hop by hop before, past an older node that has since left.
    /// Other messages that it has overtaken cannot be delivered in order any more.
    fn unless_overtaken(&mut self, id: BroadcastId, delivery: Delivery) -> Option<Delivery> {
        let Delivery::Message { from, bytes, is_broadcast, .. } = &delivery else {
            return Some(delivery);
        };
        if *is_broadcast && bytes.len() <= LINK_MESSAGE_BYTES_MAX {
            return is_new(&mut self.seen, id).then_some(delivery);
        }
        let is_overtaken = self.seen.iter().any(|it| it.origin == id.origin && it.count > id.count);
        Some(if is_overtaken { Delivery::Gap { from: *from, messages: 1 } } else { delivery })
    }

    /// Tells end-to-end delivery the time, and the state of both sides.
    pub(super) fn drive_multicast(&mut self) {
        let modes = self.sides.map(|side| lane_mode(side, self.now));
        self.multicast.drive(modes, self.now);
    }

    /// Hands both links as many entries and acknowledgements as they take.
    pub(super) fn send_multicast(&mut self, links: &mut impl LinkChannels) {
        let (now, is_closing) = (self.now, self.is_closing());
        // Bridging acknowledges, which may open the window again.
        for _ in 0..2 {
            self.multicast.admit();
            Part::BOTH.into_iter().for_each(|part| self.bridge(part, now));
        }
        for part in Part::BOTH {
            let Some(channel) = links.frames(part.into()) else {
                continue;
            };
            channel.send_controls(&mut || self.multicast.poll_control(part, is_closing));
            channel.send_entries(&mut || self.multicast.poll_entry(part));
        }
    }

    /// Feeds a side that has an older neighbour, or none in reach.
    fn bridge(&mut self, part: Part, now: Instant) {
        while matches!(self.multicast.mode(part), LaneMode::Bridged(_) | LaneMode::Broken)
            && self.sides[part].has_capacity(now)
            && let Some((broadcast, bytes)) = self.multicast.poll_bridged(part)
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
