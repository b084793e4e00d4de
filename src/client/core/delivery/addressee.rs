//! The messages for one member. They take a link to it while there is one, and otherwise the log,
//! which then decides their fate. So a link that fails costs time, and nothing else.

use std::{collections::VecDeque, time::Duration};

use super::{Courier, lookup::Keying};
use crate::{
    base::ids::MemberId,
    client::core::{
        channel::{FrameLinks, LinkId, OpenLink, OutStream},
        multicast::{LossTally, Multicast, WaitingMessage, to_millis},
        trust::SealPurpose,
    },
    wire::{
        direct::{DirectAck, DirectFrame, MessageOrder, encode_withdrawal, split_envelope},
        multicast::{CHUNK_BYTES, MessageKind},
    },
};

/// While a link is on its way, this much takes the chain. The rest waits for it, up to this long.
const IMPATIENT_BYTES: usize = 16 * 1024;
const LINK_WAIT: Duration = Duration::from_secs(2);

/// A link that is up, and takes or acknowledges nothing for this long, is no longer used.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// An addressed message that is not settled, and not in the log.
#[derive(Debug)]
pub(super) struct AddressedMessage {
    pub(super) message: WaitingMessage,
    pub(super) number: u64,
    /// The length of the log, and the size of all broadcasts, after the last one before it.
    pub(super) follows: u64,
    pub(super) broadcast_bytes: u64,
}

/// The state of sending to one member.
#[derive(Debug, Default)]
pub(super) struct AddresseeQueue {
    pub(super) messages: VecDeque<AddressedMessage>,
    pub(super) bytes: usize,
    /// The length of the log after the last message for this member.
    pub(super) after: u64,
    /// The last message that a barrier has named.
    pub(super) named: Option<u64>,
    /// Whether the messages may have to travel unsealed.
    pub(super) may_go_plain: bool,
    pub(super) wake_at: Option<i64>,
    /// The link in use, which has had `sent` messages and `offset` bytes of the next.
    link: Option<OpenLink>,
    sent: usize,
    offset: usize,
    progress_at: i64,
    /// The serial of a link that has stalled.
    stalled: Option<u64>,
    /// What has taken the chain since there last was a link.
    chain_bytes: usize,
}

impl AddresseeQueue {
    /// Returns how many of the messages the member may have got.
    pub(super) fn in_flight(&self) -> usize {
        self.sent
    }

    fn order_of(&self, queued: &AddressedMessage, multicast: &Multicast) -> MessageOrder {
        let after = queued.follows.max(self.after);
        let after_age = multicast.age_of(multicast.sent_at(after));
        let AddressedMessage { number, follows, .. } = *queued;
        let precedes = if Some(number) <= self.named { follows } else { multicast.accepted() };
        MessageOrder { number, follows, precedes, after, after_age }
    }

    /// Appends the next frame for the link, and returns whether there was one.
    fn write_next(&mut self, multicast: &Multicast, out: &mut Vec<u8>) -> bool {
        let Some(queued) = self.messages.get(self.sent) else { return false };
        let bytes = &queued.message.bytes;
        let end = bytes.len().min(self.offset + CHUNK_BYTES);
        let start = (self.offset == 0).then(|| (self.order_of(queued, multicast), bytes.len()));
        DirectFrame { start, bytes: &bytes[self.offset..end] }.encode(out);
        (self.sent, self.offset) =
            if end == bytes.len() { (self.sent + 1, 0) } else { (self.sent, end) };
        self.progress_at = multicast.millis();
        true
    }
}

impl Courier {
    pub(super) fn route_all(&mut self, links: &mut impl FrameLinks) {
        for member in Vec::from_iter(self.dispatcher.active.iter().copied()) {
            self.route(member, links);
        }
    }

    /// Chooses the link for a member's messages, or moves them to the log as far as it has room.
    pub(super) fn route(&mut self, member: MemberId, links: &mut impl FrameLinks) {
        let link = self.choose_link(member);
        let keying = if link.is_some() { Keying::Sealed } else { self.keying(member) };
        let is_neighbour = link.is_some_and(|link| link.id != LinkId::Member(member));
        let may_link = matches!(keying, Keying::Sealed | Keying::Unknown(_)) && !is_neighbour;
        let (is_linking, now) = (may_link && links.want(member), self.now());
        while let Some(queue) = self.dispatcher.addressees.get_mut(&member) {
            queue.may_go_plain =
                matches!(keying, Keying::Plain | Keying::Unknown(_)) && !self.keyring.is_strict;
            queue.wake_at = None;
            let Some(AddressedMessage { message, .. }) = queue.messages.front() else { return };
            let patient_until = message.since + to_millis(LINK_WAIT);
            let is_large = queue.chain_bytes + message.bytes.len() > IMPATIENT_BYTES;
            if let Keying::Unknown(until) = keying {
                queue.wake_at = Some(until);
            } else if link.is_none() && is_linking && is_large && now < patient_until {
                queue.wake_at = Some(patient_until);
            }
            if link.is_some() || queue.wake_at.is_some() || !self.multicast.has_capacity() {
                return;
            }
            queue.chain_bytes = queue.chain_bytes.saturating_add(message.bytes.len());
            self.send_oldest_by_chain(member, keying);
        }
    }

    /// Keeps a link for as long as it has messages in flight, because two would reorder them.
    fn choose_link(&mut self, member: MemberId) -> Option<OpenLink> {
        let (now, resumed_at) = (self.now(), self.dispatcher.resumed_at);
        let queue = self.dispatcher.addressees.get_mut(&member)?;
        let current =
            queue.link.filter(|_| (queue.sent, queue.offset) != (0, 0)).map(|it| it.serial);
        if current.is_some() && queue.progress_at.max(resumed_at) + to_millis(STALL_TIMEOUT) <= now
        {
            tracing::info!(%member, "its link has stalled");
            queue.stalled = current;
        }
        let usable = || self.peers.links_to(member).filter(|it| Some(it.serial) != queue.stalled);
        let kept = usable().find(|link| Some(link.serial) == current);
        queue.link = kept.or_else(|| usable().next());
        if kept.is_none() {
            (queue.sent, queue.offset, queue.progress_at) = (0, 0, now);
        }
        if queue.link.is_some() {
            queue.chain_bytes = 0;
        }
        queue.link
    }

    fn send_oldest_by_chain(&mut self, member: MemberId, keying: Keying) {
        let (queue, now) = (&self.dispatcher.addressees[&member], self.now());
        let order = queue.order_of(&queue.messages[0], &self.multicast);
        let is_named = Some(order.number) <= queue.named;
        let Some(AddressedMessage { message, .. }) = self.take_oldest(member) else { return };
        // It was accepted before this node knew its id.
        if message.to == self.multicast.id() {
            return self.multicast.send(message);
        }
        // Without an envelope the addressee does not learn the number, which it may be waiting for.
        let is_withdrawn = match keying {
            Keying::Plain if self.keyring.is_strict => {
                tracing::warn!(%member, "dropped a message, because its addressee has no key");
                self.multicast.add_losses(LossTally { lost: 1, ..LossTally::default() });
                true
            }
            Keying::Plain => {
                self.multicast.send(message);
                is_named
            }
            Keying::Sealed | Keying::Gone | Keying::Unknown(_) => {
                let sealed =
                    self.keyring.seal(member, SealPurpose::Reliable, order, &message.bytes, now);
                let is_empty = sealed.is_none();
                // An empty envelope finds out what has become of a member, and shows nothing.
                self.send_envelope(sealed.unwrap_or_default(), message);
                is_named && is_empty
            }
        };
        if is_withdrawn {
            self.multicast.send(WaitingMessage {
                to: None,
                kind: MessageKind::Barrier,
                bytes: encode_withdrawal(member, order.number),
                since: now,
                is_for_newcomer: false,
                is_auxiliary: true,
            });
        }
        let count = self.note_logged(order.number);
        if let Some(queue) = self.dispatcher.addressees.get_mut(&member) {
            queue.after = count;
        }
    }

    fn send_envelope(&mut self, mut bytes: Vec<u8>, message: WaitingMessage) {
        let kind = MessageKind::Sealed;
        if let Some(bytes) = split_envelope(&mut bytes) {
            self.multicast.send(WaitingMessage { kind, bytes, is_auxiliary: true, ..message });
        }
        self.multicast.send(WaitingMessage { kind, bytes, ..message });
    }

    fn take_oldest(&mut self, member: MemberId) -> Option<AddressedMessage> {
        let queue = self.dispatcher.addressees.get_mut(&member)?;
        let oldest = queue.messages.pop_front()?;
        queue.bytes -= oldest.message.cost();
        queue.sent = queue.sent.saturating_sub(1);
        self.dispatcher.addressed_bytes -= oldest.message.cost();
        if queue.messages.is_empty() {
            queue.messages.shrink_to(4);
            self.dispatcher.active.remove(&member);
        }
        Some(oldest)
    }

    /// Hands each addressee's link as much as it takes.
    pub(super) fn send_addressed(&mut self, links: &mut impl FrameLinks) {
        for member in &self.dispatcher.active {
            if let Some(queue) = self.dispatcher.addressees.get_mut(member)
                && let Some(channel) = queue.link.and_then(|link| links.frames(link.id))
            {
                channel.send(OutStream::Direct, &mut |out| queue.write_next(&self.multicast, out));
            }
        }
    }

    pub(super) fn handle_ack(&mut self, id: LinkId, DirectAck { next, lost }: DirectAck) {
        let Some(peer) = self.peers.get(id) else { return };
        let (Some(member), serial, now) = (peer.member(), peer.link.serial, self.now()) else {
            return;
        };
        let Some(queue) = self.dispatcher.addressees.get_mut(&member) else { return };
        if queue.link.is_none_or(|link| link.serial != serial) {
            return;
        }
        queue.progress_at = now;
        let settled = queue.messages.range(..queue.sent).take_while(|it| it.number < next).count();
        (0..settled).for_each(|_| _ = self.take_oldest(member));
        let lost = lost.min(settled as u64);
        self.multicast.add_losses(LossTally { lost, ..LossTally::default() });
    }
}
