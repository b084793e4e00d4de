//! Reads the addressed messages that arrive on a link. A link is read one message at a time. While
//! a message waits for the application or for its sender's log, nothing more is read, so the link's
//! flow control slows the sender and this node buffers at most one message for each link.

use super::{
    InboundMessage, MessageTransport, ReaderState, SenderFilter, Settlement,
    order::{ArrivedMessage, IncomingMessages},
    timing::{ABSENCE_MAX, HISTORY_TIME, REFRESH_INTERVAL, TRANSIT_TIME},
};
use crate::{
    base::limits::RELIABLE_BYTES_MAX,
    client::core::channel::{FrameChannel, LinkId},
    wire::{call::tag_bytes, direct::DirectFrame},
};

/// A message of more bytes than this is read only once buffer space is reserved for all of it.
const LARGE_BYTES_MIN: usize = 256 * 1024;
/// The buffer space, in bytes, that the large messages on all links share.
const LARGE_BYTES_MAX: usize = 2 * RELIABLE_BYTES_MAX;

impl IncomingMessages {
    /// Reads a link's next message. If it is complete and in order, delivers it or reports it as
    /// missed, acknowledges it, and returns `Some`.
    pub(super) fn settle_next(
        &mut self,
        transport: &mut MessageTransport,
        id: LinkId,
        reader: ReaderState,
        admits: SenderFilter<'_>,
        channel: &mut dyn FrameChannel,
    ) -> Option<()> {
        let sender = transport.peers.get(id)?.certificate.clone()?;
        let is_complete = self.read_message(transport, id, channel)?;
        let now = transport.now();
        let peer = transport.peers.get_mut(id)?;
        // While a message is pending, the last acknowledgement is repeated as a keep-alive.
        // Otherwise the sender would take the link for stalled.
        if peer.inbound.acked_at + REFRESH_INTERVAL <= now {
            peer.acknowledge(0, now);
        }
        // Barriers time out when their sender is silent. An incomplete message shows activity only
        // when a piece arrives. A complete message is waiting for this node, so its sender does not
        // count as silent.
        let active_at = peer.inbound.message.as_ref()?.active_at;
        let heard_at = if is_complete { now } else { active_at };
        let message = peer.inbound.message.take_if(|_| is_complete);
        // A piece that is read just after a pause may have waited in the socket all that time.
        let is_prompt = transport.logs.resumed_at() + TRANSIT_TIME <= active_at;
        let order = self.sender_order(transport, sender.log);
        if is_prompt {
            order.alive_at = order.alive_at.max(active_at);
        }
        if order.heard_at < heard_at {
            order.heard_at = heard_at;
            order.expected_until = heard_at + ABSENCE_MAX;
        }
        let mut message = message?;
        let next = order.next;
        if transport.logs.is_receiving
            && next <= message.order.number
            && (reader.must_wait(|| admits(sender.member, sender.log, now))
                || !self.try_overtake(transport, &sender, &message))
        {
            transport.peers.get_mut(id)?.inbound.message = Some(message);
            return None;
        }
        let part = Some(transport.logs.side_of_link(id, sender.member));
        let bytes = message.bytes.take().filter(|_| reader == ReaderState::Ready);
        let arrived =
            bytes.map(|bytes| ArrivedMessage::addressed(&sender, bytes, message.is_call, part));
        let settlement = self.settle_addressed(transport, &sender, message.order, arrived);
        let peer = transport.peers.get_mut(id)?;
        peer.inbound.next = message.order.number.next();
        peer.acknowledge((settlement != Settlement::Delivered).into(), now);
        Some(())
    }

    /// Reads a link up to the end of the current message. Returns whether the message is complete,
    /// or `None` if no message has begun.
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
                (Some((order, length, is_call)), _) => {
                    let limit = limit + tag_bytes(is_call);
                    let message = slot.insert(InboundMessage {
                        order,
                        length,
                        is_call,
                        ..Default::default()
                    });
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

    /// Tries to reserve buffer space for a link's large message, and returns whether it succeeded.
    /// Incomplete messages whose senders have long been silent are discarded to free their space.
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
            taken += message.bytes.as_ref().map_or_default(|_| message.length);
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
