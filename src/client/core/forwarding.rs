//! Connects end-to-end delivery to the links on both sides, and to the application.

use std::time::Instant;

use super::{
    Action, Core, PARTS,
    link::is_new,
    multicast::{Delivery, LaneMode, ReaderState},
    side::NodeSide,
};
use crate::{
    base::{ids::Part, limits::LINK_MESSAGE_BYTES_MAX},
    wire::{link::BroadcastId, v2::client::Beyond},
};

/// How much more the application's event queue takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReaderRoom {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// While set, no hop-by-hop or unreliable messages are accepted from neighbours.
    pub(crate) is_behind: bool,
    /// It has taken nothing for so long that end-to-end messages pass it by.
    pub(crate) is_stalled: bool,
}

impl ReaderRoom {
    pub(crate) const UNLIMITED: Self =
        Self { events: usize::MAX, bytes: usize::MAX, is_behind: false, is_stalled: false };

    pub(crate) fn is_full(self) -> bool {
        self.events == 0 || self.bytes == 0
    }

    pub(super) fn take(&mut self, bytes: usize) {
        (self.events, self.bytes) =
            (self.events.saturating_sub(1), self.bytes.saturating_sub(bytes));
    }

    fn state(self) -> ReaderState {
        match (self.is_full(), self.is_stalled) {
            (false, _) => ReaderState::Ready,
            (true, false) => ReaderState::Full,
            (true, true) => ReaderState::Stalled,
        }
    }
}

impl Core {
    /// Takes the entries and acknowledgements that have arrived, and delivers what is complete.
    pub(super) fn receive_multicast(&mut self) {
        self.drive_multicast();
        for part in PARTS {
            let Some(transport) = self.sides[part].open_transport() else {
                continue;
            };
            while let Some(frame) = transport.poll_entry() {
                self.multicast.handle_entry(part, frame);
            }
            while let Some(frame) = transport.poll_control() {
                self.multicast.handle_control(part, frame);
            }
        }
        while let Some((log, count, delivery)) = self.multicast.poll_delivery(self.reader.state()) {
            let delivery = self.unless_overtaken(BroadcastId { origin: log.0, count }, delivery);
            if let Some(Delivery::Message { bytes, .. }) = &delivery {
                self.reader.take(bytes.len());
            }
            self.actions.extend(delivery.map(Action::Deliver));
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
    pub(super) fn send_multicast(&mut self) {
        let (now, is_closing) = (self.now, !self.is_running());
        // Bridging acknowledges, which may open the window again.
        for _ in 0..2 {
            self.multicast.admit();
            PARTS.into_iter().for_each(|part| self.bridge(part, now));
        }
        for part in PARTS {
            let Some(transport) = self.sides[part].open_transport() else {
                continue;
            };
            transport.send_controls(|| self.multicast.poll_control(part, is_closing));
            transport.send_entries(|| self.multicast.poll_entry(part));
        }
    }

    /// Feeds a side that has an older neighbour, or none in reach.
    fn bridge(&mut self, part: Part, now: Instant) {
        while matches!(self.multicast.mode(part), LaneMode::Bridged(_) | LaneMode::Broken)
            && self.sides[part].has_capacity(now)
            && let Some(message) = self.multicast.poll_bridged(part)
        {
            self.sides[part].enqueue(message, None, now);
        }
    }
}

fn lane_mode(side: &NodeSide, now: Instant) -> LaneMode {
    match side.link_info() {
        Some(info) if info.is_encrypted => LaneMode::Linked(side.neighbour_id),
        Some(_) => LaneMode::Bridged(side.neighbour_id),
        None if side.awaits_neighbour(now) => LaneMode::Waiting,
        None if side.beyond == Beyond::End || side.may_be_end() => LaneMode::End,
        None => LaneMode::Broken,
    }
}
