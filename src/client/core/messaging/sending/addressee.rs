//! The messages for one member. They take a link to it while there is one, and otherwise the log,
//! which then decides their fate. So a link that fails costs time, and nothing else.

use std::collections::VecDeque;

use super::{
    super::{
        clock::LocalTime,
        logs::{ChainLogs, WaitingMessage},
        timing::{ABSENCE_MAX, DETOUR_WAIT},
        transport::{Keying, MessageTransport},
        trust::SealPurpose,
    },
    OutgoingMessages,
};
use crate::{
    base::ids::MemberId,
    client::core::channel::{FrameLinks, LinkId, OpenLink, OutStream},
    wire::{
        direct::{
            DirectAck, DirectFrame, LogLength, MessageNumber, MessageOrder, encode_withdrawal,
            split_envelope,
        },
        multicast::{CHUNK_BYTES, MessageKind},
    },
};

/// While a link is on its way, this much takes the chain. The rest waits for it.
const IMPATIENT_BYTES: usize = 16 * 1024;

/// Released log filters name this path.
const LOG_TARGET: &str = "emnetchain::client::core::delivery::addressee";

/// An addressed message that is not settled, and not in the log.
#[derive(Debug)]
pub(super) struct AddressedMessage {
    pub(super) message: WaitingMessage,
    pub(super) number: MessageNumber,
    /// The length of the log, and the size of all broadcasts, after the last one before it.
    pub(super) follows: LogLength,
    pub(super) broadcast_bytes: u64,
}

/// The state of sending to one member.
#[derive(Debug, Default)]
pub(super) struct AddresseeQueue {
    pub(super) messages: VecDeque<AddressedMessage>,
    pub(super) bytes: usize,
    /// The length of the log after the last message for this member.
    pub(super) after: LogLength,
    /// The last message that a barrier has named.
    pub(super) named: Option<MessageNumber>,
    /// Whether the messages may have to travel unsealed.
    pub(super) may_go_plain: bool,
    pub(super) wake_at: Option<LocalTime>,
    /// The link in use, which has had `sent` messages and `offset` bytes of the next.
    link: Option<OpenLink>,
    pub(super) sent: usize,
    offset: usize,
    progress_at: LocalTime,
    /// The serial of a link that has stalled.
    stalled: Option<u64>,
    /// What has taken the chain since there last was a link.
    chain_bytes: usize,
}

impl AddresseeQueue {
    fn order_of(&self, queued: &AddressedMessage, logs: &ChainLogs) -> MessageOrder {
        let after = queued.follows.max(self.after);
        let after_age = logs.age_of(logs.sent_at(after));
        let AddressedMessage { number, follows, .. } = *queued;
        let precedes = if Some(number) <= self.named { follows } else { logs.accepted() };
        MessageOrder { number, follows, precedes, after, after_age }
    }

    /// Appends the next frame for the link, and returns whether there was one.
    fn write_next(&mut self, logs: &ChainLogs, out: &mut Vec<u8>) -> bool {
        let Some(queued) = self.messages.get_mut(self.sent) else { return false };
        // This process may get it, so no later one must.
        queued.message.is_for_newcomer = false;
        let queued = &self.messages[self.sent];
        let bytes = &queued.message.bytes;
        let end = bytes.len().min(self.offset + CHUNK_BYTES);
        let start = (self.offset == 0).then(|| (self.order_of(queued, logs), bytes.len()));
        DirectFrame { start, bytes: &bytes[self.offset..end] }.encode(out);
        if end == bytes.len() {
            self.sent += 1;
            self.offset = 0;
        } else {
            self.offset = end;
        }
        self.progress_at = logs.now();
        true
    }
}

impl OutgoingMessages {
    pub(crate) fn route_all(
        &mut self,
        transport: &mut MessageTransport,
        links: &mut impl FrameLinks,
    ) {
        for member in Vec::from_iter(self.active.iter().copied()) {
            self.route(transport, member, links);
        }
    }

    /// Chooses the link for a member's messages, or moves them to the log as far as it has room.
    pub(super) fn route(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        links: &mut impl FrameLinks,
    ) {
        let link = self.choose_link(transport, member);
        let keying = if link.is_some() { Keying::Sealed } else { transport.keying(member) };
        let is_neighbour = link.is_some_and(|link| link.id != LinkId::Member(member));
        let may_link = matches!(keying, Keying::Sealed | Keying::Unknown(_)) && !is_neighbour;
        let is_linking = may_link && links.want(member);
        let now = transport.now();
        while let Some(queue) = self.addressees.get_mut(&member) {
            queue.may_go_plain = matches!(keying, Keying::Plain | Keying::Unknown(_))
                && !transport.keyring.is_strict;
            queue.wake_at = None;
            let Some(AddressedMessage { message, .. }) = queue.messages.front() else { return };
            let patient_until = message.since + DETOUR_WAIT;
            let is_large = queue.chain_bytes + message.bytes.len() > IMPATIENT_BYTES;
            if let Keying::Unknown(until) = keying {
                queue.wake_at = Some(until);
            } else if link.is_none() && is_linking && is_large && now < patient_until {
                queue.wake_at = Some(patient_until);
            }
            if link.is_some() || queue.wake_at.is_some() || !transport.logs.has_capacity() {
                return;
            }
            queue.chain_bytes = queue.chain_bytes.saturating_add(message.bytes.len());
            self.send_oldest_by_chain(transport, member, keying);
        }
    }

    /// Keeps a link for as long as it has messages in flight, because two would reorder them.
    fn choose_link(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
    ) -> Option<OpenLink> {
        let now = transport.now();
        let resumed_at = transport.logs.resumed_at();
        let queue = self.addressees.get_mut(&member)?;
        let current =
            queue.link.filter(|_| (queue.sent, queue.offset) != (0, 0)).map(|it| it.serial);
        if current.is_some() && queue.progress_at.max(resumed_at) + ABSENCE_MAX <= now {
            tracing::info!(target: LOG_TARGET, %member, "its link has stalled");
            queue.stalled = current;
        }
        let usable =
            || transport.peers.links_to(member).filter(|it| Some(it.serial) != queue.stalled);
        let kept = usable().find(|link| Some(link.serial) == current);
        // What may predate the process at the other end takes the log, where its date decides.
        let oldest = queue.messages.front().map(|it| it.message.since);
        let started_by = |link: &OpenLink| Some(transport.peers.get(link.id)?.clock?.started_by);
        queue.link = kept.or_else(|| usable().find(|link| started_by(link) <= oldest));
        if kept.is_none() {
            queue.sent = 0;
            queue.offset = 0;
            queue.progress_at = now;
        }
        if queue.link.is_some() {
            queue.chain_bytes = 0;
        }
        queue.link
    }

    fn send_oldest_by_chain(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        keying: Keying,
    ) {
        let queue = &self.addressees[&member];
        let now = transport.now();
        let order = queue.order_of(&queue.messages[0], &transport.logs);
        let is_named = Some(order.number) <= queue.named;
        let Some(AddressedMessage { message, .. }) = self.take_oldest(member) else { return };
        let notice = WaitingMessage { to: None, bytes: Vec::new(), is_auxiliary: true, ..message };
        if message.to == transport.logs.id() {
            return transport.logs.send(message);
        }
        // Without an envelope the addressee does not learn the number, which it may be waiting for.
        let is_withdrawn = match keying {
            Keying::Plain if transport.keyring.is_strict => {
                tracing::warn!(
                    target: LOG_TARGET,
                    %member, "dropped a message, because its addressee has no key"
                );
                transport.logs.losses().lost += 1;
                true
            }
            Keying::Plain => {
                transport.logs.send(message);
                is_named
            }
            Keying::Sealed | Keying::Gone | Keying::Unknown(_) => {
                let sealed = transport.keyring.seal(
                    member,
                    SealPurpose::Reliable,
                    order,
                    &message.bytes,
                    now,
                );
                let is_empty = sealed.is_none();
                // An empty envelope finds out what has become of a member, and shows nothing.
                let kind = MessageKind::Sealed;
                let mut bytes = sealed.unwrap_or_default();
                if let Some(bytes) = split_envelope(&mut bytes) {
                    transport.logs.send(WaitingMessage {
                        kind,
                        bytes,
                        is_auxiliary: true,
                        ..message
                    });
                }
                transport.logs.send(WaitingMessage { kind, bytes, ..message });
                is_named && is_empty
            }
        };
        if is_withdrawn {
            let kind = MessageKind::Barrier;
            let bytes = encode_withdrawal(member, order.number);
            transport.logs.send(WaitingMessage { kind, bytes, ..notice });
        }
        let count = self.note_logged(transport, order.number);
        self.addressees.entry(member).and_modify(|queue| queue.after = count);
    }

    fn take_oldest(&mut self, member: MemberId) -> Option<AddressedMessage> {
        let queue = self.addressees.get_mut(&member)?;
        let oldest = queue.messages.pop_front()?;
        queue.bytes -= oldest.message.cost();
        queue.sent = queue.sent.saturating_sub(1);
        self.addressed_bytes -= oldest.message.cost();
        if queue.messages.is_empty() {
            queue.messages.shrink_to(4);
            self.active.remove(&member);
        }
        Some(oldest)
    }

    /// Hands each addressee's link as much as it takes.
    pub(crate) fn send_addressed(
        &mut self,
        transport: &mut MessageTransport,
        links: &mut impl FrameLinks,
    ) {
        for member in &self.active {
            if let Some(queue) = self.addressees.get_mut(member)
                && let Some(channel) = queue.link.and_then(|link| links.frames(link.id))
            {
                channel.send(OutStream::Direct, &mut |out| queue.write_next(&transport.logs, out));
            }
        }
    }

    pub(crate) fn handle_ack(
        &mut self,
        transport: &mut MessageTransport,
        id: LinkId,
        ack: DirectAck,
    ) {
        let Some(peer) = transport.peers.get(id) else { return };
        let (Some(member), serial, now) = (peer.member(), peer.link.serial, transport.now()) else {
            return;
        };
        let Some(queue) = self.addressees.get_mut(&member) else { return };
        if queue.link.is_none_or(|link| link.serial != serial) {
            return;
        }
        queue.progress_at = now;
        let settled =
            queue.messages.range(..queue.sent).take_while(|it| it.number < ack.next).count();
        for _ in 0..settled {
            self.take_oldest(member);
        }
        transport.logs.losses().lost += ack.lost.min(settled as u64);
    }
}
