//! Addressed messages that arrive on a link. The link is read one message at a time, so one that
//! has to wait holds its sender back.

use std::time::Duration;

use super::{
    Courier,
    order::DirectVerdict,
    peers::{InboundMessage, PeerState},
};
use crate::{
    base::limits::RELIABLE_BYTES_MAX,
    client::core::{
        channel::{FrameChannel, FrameLinks, LinkId},
        multicast::{ReaderState, to_millis},
    },
    wire::direct::{DirectAck, DirectFrame},
};

/// Messages above the first size take turns, so that those in progress stay within the second.
const LARGE_BYTES_MIN: usize = 256 * 1024;
const LARGE_BYTES_MAX: usize = 2 * RELIABLE_BYTES_MAX;

/// A large message loses its turn after this long without a piece. Its sender has given the link
/// up.
const PIECE_TIMEOUT: Duration = Duration::from_secs(40);

/// How often a sender is told that its message waits here.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);

impl PeerState {
    fn acknowledge(&mut self, lost: u64, now: i64) {
        let lost = lost + self.ack.map_or(0, |ack| ack.lost);
        (self.ack, self.inbound.acked_at) =
            (Some(DirectAck { next: self.inbound.next, lost }), now);
    }

    pub(super) fn has_inbound(&self) -> bool {
        self.inbound.message.is_some()
    }
}

impl Courier {
    /// Reads the links until one has a message that can be settled. Returns whether one had.
    pub(super) fn settle_inbound(
        &mut self,
        reader: ReaderState,
        links: &mut impl FrameLinks,
    ) -> bool {
        while let Some(id) = self.orders.unread_links.pop_front() {
            if links
                .frames(id)
                .is_some_and(|channel| self.settle_next(id, reader, channel).is_some())
            {
                self.orders.unread_links.push_back(id);
                return true;
            }
        }
        false
    }

    fn settle_next(
        &mut self,
        id: LinkId,
        reader: ReaderState,
        channel: &mut dyn FrameChannel,
    ) -> Option<()> {
        let sender = self.peers.get(id)?.certificate.clone()?;
        let (is_complete, now) = (self.read_message(id, channel)?, self.now());
        let peer = self.peers.get_mut(id)?;
        if peer.inbound.acked_at + to_millis(BUSY_INTERVAL) <= now {
            peer.acknowledge(0, now);
        }
        let mut message = peer.inbound.message.take_if(|_| is_complete);
        let verdict = self.handle_direct(id, &sender, message.as_mut(), reader);
        let (peer, message) = (self.peers.get_mut(id)?, message?);
        if verdict == DirectVerdict::Waiting {
            peer.inbound.message = Some(message);
            return None;
        }
        peer.inbound.next = message.order.number + 1;
        peer.acknowledge((verdict == DirectVerdict::Lost).into(), now);
        Some(())
    }

    /// Reads up to the end of a message. Returns whether that is complete, if one has begun.
    fn read_message(&mut self, id: LinkId, channel: &mut dyn FrameChannel) -> Option<bool> {
        let (now, limit) = (self.now(), self.multicast.limits.message);
        loop {
            if self.peers.get(id)?.inbound.message.as_ref().is_some_and(|it| !it.has_turn)
                && !self.try_take_turn(id)?
            {
                return Some(false);
            }
            let slot = &mut self.peers.get_mut(id)?.inbound.message;
            if slot.as_ref().is_some_and(|message| message.received >= message.length) {
                return Some(true);
            }
            let Some(DirectFrame { start, bytes }) = channel.poll_direct() else {
                return slot.as_ref().map(|_| false);
            };
            match (start, slot.as_mut()) {
                (Some((order, length)), _) => {
                    let (received, is_kept) = (bytes.len(), length <= limit);
                    let (bytes, has_turn) =
                        (is_kept.then_some(bytes), length <= LARGE_BYTES_MIN || !is_kept);
                    *slot = Some(InboundMessage {
                        order,
                        length,
                        received,
                        bytes,
                        has_turn,
                        begun_at: now,
                        active_at: now,
                    });
                }
                (None, Some(message)) => {
                    (message.received, message.active_at) = (message.received + bytes.len(), now);
                    message.bytes.iter_mut().for_each(|kept| kept.extend_from_slice(&bytes));
                }
                (None, None) => {}
            }
        }
    }

    fn try_take_turn(&mut self, id: LinkId) -> Option<bool> {
        let (now, mut taken) = (self.now(), 0);
        let stale = now - to_millis(PIECE_TIMEOUT);
        for other in self.peers.ids() {
            let message = self.peers.get_mut(other)?.inbound.message.as_mut();
            let Some(message) = message.filter(|it| it.has_turn && it.length > LARGE_BYTES_MIN)
            else {
                continue;
            };
            if message.received < message.length
                && message.active_at.max(self.orders.resumed_at) <= stale
            {
                message.bytes = None;
            }
            taken += message.bytes.as_ref().map_or(0, |_| message.length);
        }
        let message = self.peers.get_mut(id)?.inbound.message.as_mut()?;
        (message.has_turn, message.active_at) = (taken + message.length <= LARGE_BYTES_MAX, now);
        if let Some(bytes) = message.bytes.as_mut().filter(|_| message.has_turn) {
            bytes.reserve_exact(message.length - bytes.len());
        }
        Some(message.has_turn)
    }
}
