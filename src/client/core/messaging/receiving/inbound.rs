//! Addressed messages that arrive on a link. The link is read one message at a time, so one that
//! has to wait holds its sender back.

use super::{
    InboundMessage, MessageTransport, ReaderState,
    order::{ArrivedMessage, IncomingMessages},
    timing::{HISTORY_TIME, REFRESH_INTERVAL},
};
use crate::{
    base::limits::RELIABLE_BYTES_MAX,
    client::core::channel::{FrameChannel, LinkId},
    wire::direct::DirectFrame,
};

/// Messages above the first size take turns, so that those in progress stay within the second.
const LARGE_BYTES_MIN: usize = 256 * 1024;
const LARGE_BYTES_MAX: usize = 2 * RELIABLE_BYTES_MAX;

impl IncomingMessages {
    /// Reads a link, and settles its next message if that is complete and in order.
    pub(super) fn settle_next(
        &mut self,
        transport: &mut MessageTransport,
        id: LinkId,
        reader: ReaderState,
        channel: &mut dyn FrameChannel,
    ) -> Option<()> {
        let sender = transport.peers.get(id)?.certificate.clone()?;
        let is_complete = self.read_message(transport, id, channel)?;
        let now = transport.now();
        let peer = transport.peers.get_mut(id)?;
        if peer.inbound.acked_at + REFRESH_INTERVAL <= now {
            peer.acknowledge(0, now);
        }
        // The rest of a message is its sender's to bring; a complete one waits for this node.
        let heard_at = if is_complete { now } else { peer.inbound.message.as_ref()?.active_at };
        let message = peer.inbound.message.take_if(|_| is_complete);
        let order = self.sender_order(transport, sender.log);
        order.heard_at = order.heard_at.max(heard_at);
        let mut message = message?;
        let next = order.next;
        if transport.logs.is_receiving
            && next <= message.order.number
            && (reader == ReaderState::Full || !self.try_overtake(transport, &sender, &message))
        {
            transport.peers.get_mut(id)?.inbound.message = Some(message);
            return None;
        }
        let part = Some(transport.logs.side_of_link(id, sender.member));
        let from = Some(sender.member);
        let key = Some(sender.keys.signing);
        let bytes = message.bytes.take().filter(|_| reader == ReaderState::Ready);
        let arrived =
            bytes.map(|bytes| ArrivedMessage { from, key, bytes, part, ..Default::default() });
        let is_delivered = self.settle_addressed(transport, &sender, message.order, arrived);
        let peer = transport.peers.get_mut(id)?;
        peer.inbound.next = message.order.number.next();
        peer.acknowledge((!is_delivered).into(), now);
        Some(())
    }

    /// Reads up to the end of a message. Returns whether that is complete, if one has begun.
    fn read_message(
        &mut self,
        transport: &mut MessageTransport,
        id: LinkId,
        channel: &mut dyn FrameChannel,
    ) -> Option<bool> {
        let now = transport.now();
        let limit = transport.logs.limits.message;
        loop {
            if transport.peers.get(id)?.inbound.message.as_ref().is_some_and(|it| !it.has_turn)
                && !self.try_take_turn(transport, id)?
            {
                return Some(false);
            }
            let slot = &mut transport.peers.get_mut(id)?.inbound.message;
            if slot.as_ref().is_some_and(|message| message.received >= message.length) {
                return Some(true);
            }
            let Some(DirectFrame { start, bytes }) = channel.poll_direct() else {
                return slot.as_ref().map(|_| false);
            };
            match (start, slot.as_mut()) {
                (Some((order, length)), _) => {
                    let message =
                        slot.insert(InboundMessage { order, length, ..Default::default() });
                    message.received = bytes.len();
                    message.begun_at = now;
                    message.active_at = now;
                    message.has_turn = length <= LARGE_BYTES_MIN || length > limit;
                    message.bytes = (length <= limit).then_some(bytes);
                }
                (None, Some(message)) => {
                    message.received += bytes.len();
                    message.active_at = now;
                    if let Some(kept) = &mut message.bytes {
                        kept.extend_from_slice(&bytes);
                    }
                }
                (None, None) => {}
            }
        }
    }

    fn try_take_turn(&mut self, transport: &mut MessageTransport, id: LinkId) -> Option<bool> {
        let now = transport.now();
        let mut taken = 0;
        let stale = now - HISTORY_TIME;
        for other in transport.peers.ids() {
            let message = transport.peers.get_mut(other)?.inbound.message.as_mut();
            let Some(message) = message.filter(|it| it.has_turn && it.length > LARGE_BYTES_MIN)
            else {
                continue;
            };
            if message.received < message.length && message.active_at.max(self.resumed_at) <= stale
            {
                message.bytes = None;
            }
            taken += message.bytes.as_ref().map_or(0, |_| message.length);
        }
        let message = transport.peers.get_mut(id)?.inbound.message.as_mut()?;
        message.has_turn = taken + message.length <= LARGE_BYTES_MAX;
        message.active_at = now;
        if let Some(bytes) = message.bytes.as_mut().filter(|_| message.has_turn) {
            bytes.reserve_exact(message.length - bytes.len());
        }
        Some(message.has_turn)
    }
}
