//! The queue of addressed messages for one recipient, and the choice of their path.
//!
//! They use a link to the recipient while there is one. Otherwise they are sealed and appended to
//! the log, which then decides their outcome. A message stays queued until the recipient
//! acknowledges it, so a link that fails only delays it. Only one link carries a queue at a time.
//! Large amounts enter the log only by the rules of [`super::backlog`].

use std::{collections::VecDeque, time::Duration};

use super::{
    super::{
        clock::LocalTime,
        logs::{ChainLogs, WaitingMessage},
        timing::{ABSENCE_MAX, DETOUR_WAIT},
        transport::{Keying, MessageTransport},
        trust::SealPurpose,
    },
    OutgoingMessages, QueuePermit,
    probe::{BacklogState, BacklogStep, auxiliary},
    transfer::TransferWait,
};
use crate::{
    base::{ids::MemberId, log},
    client::core::channel::{FrameLinks, LinkId, OpenLink, OutStream},
    wire::{
        delivery::{CHUNK_BYTES, MessageKind, MessageLogId},
        direct::{
            DirectAck, DirectFrame, LogLength, MessageNumber, MessageOrder, encode_withdrawal,
            split_envelope,
        },
    },
};

/// While a link to the recipient is being set up, messages up to this total size are sent along the
/// chain without waiting. Further messages wait up to [`DETOUR_WAIT`] for the link, so that the
/// other members need not forward them.
const IMPATIENT_BYTES: usize = 16 * 1024;

/// After this many links have ended during one message, it takes the chain. Each new link starts
/// the message again, so links that keep failing would never complete a long message.
const INTERRUPTIONS_MAX: u8 = 2;

/// How far an envelope is backdated so that a restarted recipient certainly skips it.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);

/// An addressed message that its recipient has not acknowledged, and that is not in the log.
#[derive(Debug)]
pub(super) struct AddressedMessage {
    pub(super) message: WaitingMessage,
    pub(super) number: MessageNumber,
    /// The length of this node's log up to the last broadcast that was sent before this message.
    pub(super) follows: LogLength,
    /// The total cost of all broadcasts that were sent before this message.
    pub(super) broadcast_bytes: u64,
    /// The recipient's latest process that this node knew of at the message's date.
    pub(super) process: Option<MessageLogId>,
    /// When the acknowledgement is due, if the whole message has been written to a link.
    pub(super) ack_due_at: Option<LocalTime>,
    /// Whether a barrier named the message when its acknowledgement was overdue. The recipient may
    /// have acknowledged the message and restarted before that barrier's date.
    pub(super) is_named_late: bool,
    pub(super) permit: QueuePermit,
}

/// The state of sending to one member.
#[derive(Debug, Default)]
pub(super) struct RecipientQueue {
    pub(super) messages: VecDeque<AddressedMessage>,
    pub(super) bytes: usize,
    /// The length of this node's log up to the last message for this recipient that went into the
    /// log. The recipient must process that much before it delivers a later message from a link.
    pub(super) after: LogLength,
    /// Like `after`, for the last [number-only envelope](log_number). No flush of this recipient
    /// waits for such an envelope, because it holds no message.
    number_logged: LogLength,
    /// The number of the latest message to this recipient that a barrier has told it to wait for.
    pub(super) named: Option<MessageNumber>,
    pub(super) wake_at: Option<LocalTime>,
    /// The link that carries the messages. The first `sent` messages have been written to it, and
    /// `offset` bytes of the next message.
    link: Option<OpenLink>,
    pub(super) sent: usize,
    offset: usize,
    progress_at: LocalTime,
    /// The serial number of a link that made no progress for too long, and is not used again.
    stalled: Option<u64>,
    /// How many links have ended while they carried the oldest message.
    interruptions: u8,
    /// The bytes sent to this recipient through the log since it last had a link.
    chain_bytes: usize,
    /// The messages below this number have been written to some link, and may have arrived.
    pub(super) written_until: MessageNumber,
    /// Which of the recipient's processes has last sent an acknowledgement, and when.
    pub(super) heard: Option<(MessageLogId, LocalTime)>,
    pub(super) transfer: TransferWait,
    pub(super) backlog: BacklogState,
}

impl RecipientQueue {
    pub(super) fn has_before(&self, end: MessageNumber) -> bool {
        self.messages.front().is_some_and(|it| it.number < end)
    }

    pub(super) fn order_of(&self, queued: &AddressedMessage, logs: &ChainLogs) -> MessageOrder {
        let after = queued.follows.max(self.after).max(self.number_logged);
        let after_age = logs.age_of(logs.sent_at(after));
        let AddressedMessage { number, follows, .. } = *queued;
        let precedes = if Some(number) <= self.named { follows } else { logs.accepted() };
        MessageOrder { number, follows, precedes, after, after_age }
    }

    /// Appends the next frame for the link, and returns whether there was one.
    fn write_next(&mut self, logs: &ChainLogs, round_trip: Duration, out: &mut Vec<u8>) -> bool {
        let Some(queued) = self.messages.get_mut(self.sent) else { return false };
        // The recipient's current process may now get the message. So the message must keep its
        // date if it later enters the log, or a restarted recipient would get it a second time.
        queued.message.is_for_newcomer = false;
        let queued = &self.messages[self.sent];
        let bytes = &queued.message.bytes;
        let end = bytes.len().min(self.offset + CHUNK_BYTES);
        let start = (self.offset == 0)
            .then(|| (self.order_of(queued, logs), bytes.len(), queued.message.is_call));
        DirectFrame { start, bytes: &bytes[self.offset..end] }.encode(out);
        if end == bytes.len() {
            self.written_until = self.written_until.max(queued.number.next());
            self.messages[self.sent].ack_due_at = Some(logs.now() + round_trip);
            self.sent += 1;
            self.offset = 0;
        } else {
            self.offset = end;
        }
        self.progress_at = logs.now();
        true
    }
}

/// Logs an envelope that holds only the number of a message to the recipient's earlier process. A
/// new process skips the envelope without a gap, and stops waiting at barriers up to that number.
/// Returns `false` if the envelope cannot be sealed.
pub(super) fn log_number(
    MessageTransport { logs, keyring, .. }: &mut MessageTransport,
    member: MemberId,
    order: MessageOrder,
    date: LocalTime,
) -> bool {
    let envelope = keyring.seal(member, SealPurpose::Reliable, order, &[], logs.now());
    envelope.map(|it| logs.send(auxiliary(Some(member), it, date - BACKDATING))).is_some()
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

    /// Chooses a link for a recipient's messages. If there is none, it requests one, and moves the
    /// messages to the log unless they should wait for the link or for the recipient's key.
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
        while let Some(queue) = self.recipients.get_mut(&member) {
            queue.wake_at = None;
            let Some(AddressedMessage { message, .. }) = queue.messages.front() else { return };
            if link.is_none() {
                let until = queue.transfer.handle_no_link(message.since);
                self.awaited_until = self.awaited_until.max(until);
            }
            let patient_until = message.since + DETOUR_WAIT;
            let is_large = queue.chain_bytes + message.bytes.len() > IMPATIENT_BYTES;
            if let Keying::Unknown(until) = keying {
                queue.wake_at = Some(until);
            } else if link.is_none() && is_linking && is_large && now < patient_until {
                queue.wake_at = Some(patient_until);
            }
            if link.is_some()
                || queue.wake_at.is_some()
                || !transport.logs.has_capacity(Some(member))
            {
                return;
            }
            match self.advance_backlog(transport, member, keying, links) {
                BacklogStep::Send => self.send_oldest_by_chain(transport, member, keying),
                BacklogStep::Wait => return,
                BacklogStep::Reroute => return self.route(transport, member, links),
            }
        }
    }

    /// Returns the link to use for a recipient. The current link is kept while it has
    /// unacknowledged messages, even if a better link appears, because two links could reorder
    /// them.
    fn choose_link(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
    ) -> Option<OpenLink> {
        let now = transport.now();
        let resumed_at = transport.logs.resumed_at();
        let queue = self.recipients.get_mut(&member)?;
        let current =
            queue.link.filter(|_| (queue.sent, queue.offset) != (0, 0)).map(|it| it.serial);
        if current.is_some() && queue.progress_at.max(resumed_at) + ABSENCE_MAX <= now {
            log::info!(%member, "its link has stalled");
            queue.stalled = current;
        }
        let usable =
            || transport.peers.links_to(member).filter(|it| Some(it.serial) != queue.stalled);
        let kept = usable().find(|link| Some(link.serial) == current);
        // A link is not used for a message that may be older than the process at its other end, as
        // after a restart of the recipient. Such a message goes through the log, where the
        // recipient sees its date and skips it if it is not owed.
        let oldest = queue.messages.front().map(|it| it.message.since);
        let started_by = |link: &OpenLink| Some(transport.peers.get(link.id)?.clock?.started_by);
        queue.interruptions += u8::from(current.is_some() && kept.is_none());
        let may_restart = queue.interruptions < INTERRUPTIONS_MAX;
        // A peer that reads no calls would skip the frames. From the log, it reports a loss.
        let is_call = queue.messages.front().is_some_and(|it| it.message.is_call);
        let fits = |link: &OpenLink| !is_call || transport.peers.takes_calls(link);
        queue.link = kept.or_else(|| {
            usable().find(|link| may_restart && started_by(link) <= oldest && fits(link))
        });
        if kept.is_none() {
            queue.sent = 0;
            queue.offset = 0;
            queue.progress_at = now;
        }
        if queue.link.is_some() {
            queue.chain_bytes = 0;
            queue.backlog.handle_link();
        }
        queue.link
    }

    fn send_oldest_by_chain(
        &mut self,
        transport: &mut MessageTransport,
        member: MemberId,
        keying: Keying,
    ) {
        let Some(queue) = self.recipients.get_mut(&member) else { return };
        let oldest = &queue.messages[0].message;
        queue.chain_bytes = queue.chain_bytes.saturating_add(oldest.bytes.len());
        queue.backlog.charge(oldest.cost(), &transport.logs);
        let now = transport.now();
        let order = queue.order_of(&queue.messages[0], &transport.logs);
        let is_named = Some(order.number) <= queue.named;
        let Some(AddressedMessage { message, .. }) = self.take_oldest(member) else { return };
        let notice = WaitingMessage { to: None, bytes: Vec::new(), is_auxiliary: true, ..message };
        if message.to == transport.logs.id() {
            return transport.logs.send(message);
        }
        // The recipient learns a message's number from its envelope. If the message is dropped, a
        // withdrawal must follow. Otherwise the recipient would hold back all later broadcasts
        // behind the barrier that waits for this number.
        let is_withdrawn = match keying {
            Keying::Keyless => {
                log::warn!(%member, "dropped a message, because its addressee has no key");
                transport.logs.outcomes().count_lost(member, (!message.is_call).into());
                // Unlike a broadcast, an addressed withdrawal keeps its date. So it is no gap for
                // a process that has started since.
                let withdrawal = encode_withdrawal(member, order.number);
                transport.logs.send(auxiliary(Some(member), withdrawal, message.since));
                is_named
            }
            Keying::Sealed | Keying::Gone | Keying::Unknown(_) => {
                let sealed = transport.keyring.seal(
                    member,
                    SealPurpose::of_reliable(message.is_call),
                    order,
                    &message.bytes,
                    now,
                );
                let is_empty = sealed.is_none();
                // If the message cannot be sealed, as when the recipient has left, an empty
                // envelope is sent instead. It reveals no content, and gets an outcome like any
                // message.
                let kind = MessageKind::Sealed;
                let mut bytes = sealed.unwrap_or_default();
                // Sealing can make the largest messages too long for the log. The start of such an
                // envelope is then sent as a separate message.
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
        self.recipients.entry(member).and_modify(|queue| queue.after = count);
    }

    pub(super) fn take_oldest(&mut self, member: MemberId) -> Option<AddressedMessage> {
        let queue = self.recipients.get_mut(&member)?;
        let oldest = queue.messages.pop_front()?;
        queue.bytes -= oldest.message.cost();
        queue.sent = queue.sent.saturating_sub(1);
        queue.interruptions = 0;
        if queue.messages.is_empty() {
            queue.messages.shrink_to(4);
            queue.backlog.handle_empty();
            self.active.remove(&member);
        }
        Some(oldest)
    }

    /// Writes each recipient's queued messages to its link, as far as the link has room.
    pub(crate) fn send_addressed(
        &mut self,
        transport: &mut MessageTransport,
        links: &mut impl FrameLinks,
    ) {
        for member in &self.active {
            if let Some(queue) = self.recipients.get_mut(member)
                && let Some(channel) = queue.link.and_then(|link| links.frames(link.id))
            {
                let round_trip = channel.round_trip();
                let takes_calls = queue.link.is_some_and(|link| transport.peers.takes_calls(&link));
                channel.send(OutStream::Direct, &mut |out| {
                    queue
                        .messages
                        .get(queue.sent)
                        .is_some_and(|it| takes_calls || !it.message.is_call)
                        && queue.write_next(&transport.logs, round_trip, out)
                });
            }
        }
    }

    /// Removes the messages that a recipient has acknowledged, and counts those that it reports as
    /// lost. An acknowledgement is ignored unless it comes on the link that the queue is using.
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
        let Some(queue) = self.recipients.get_mut(&member) else { return };
        if queue.link.is_none_or(|link| link.serial != serial) {
            return;
        }
        queue.progress_at = now;
        queue.heard = peer.certificate.as_ref().map(|it| (it.log, now));
        queue.transfer = TransferWait::after_ack(queue.heard.filter(|_| peer.link.has_grace));
        let settled =
            queue.messages.range(..queue.sent).take_while(|it| it.number < ack.next).count();
        // A sender that wakes from a pause may broadcast before it reads the acknowledgement of a
        // process that has ended meanwhile. The next process would wait at the barrier in vain.
        if let Some(named) = queue.messages.range(..settled).rfind(|it| it.is_named_late)
            && let (order, date) = (queue.order_of(named, &transport.logs), named.message.since)
            && log_number(transport, member, order, date)
        {
            queue.number_logged = transport.logs.accepted();
            self.note_logged(transport, order.number);
        }
        let taken = (0..settled).filter_map(|_| self.take_oldest(member));
        let counted = taken.filter(|it| !it.message.is_call).count();
        transport.logs.outcomes().count_lost(member, ack.lost.min(counted as u64));
    }
}
