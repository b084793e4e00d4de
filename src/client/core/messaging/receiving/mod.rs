//! The receiving half of reliable delivery. It takes messages from the logs and from the links,
//! checks their senders, opens envelopes, and merges both paths into each sender's order.
//!
//! # Invariants
//!
//! The application gets the messages of one sending process in the order of sending, and each at
//! most once, even if an addressed message arrives both on a link and through the log. There is no
//! order between different senders. Every wait for an earlier message is bounded, and ends in a gap
//! if that message does not come. A message that arrives after that is not delivered.

mod inbound;
mod order;

use std::sync::Arc;

pub(super) use self::order::{ArrivedMessage, IncomingMessages, ReaderEvent};
use self::order::{Parked, SenderOrder};
use super::{
    clock::LocalTime,
    logs::{Delivery, LogMessage, LogPlace, ReaderState, SenderFilter},
    sending::OVERTAKING_SHARED_BYTES,
    timing::{self, ABSENCE_MAX, DETOUR_WAIT, HISTORY_TIME, TRANSFER_TIME_MAX, TRANSIT_TIME},
    transport::{InboundMessage, MessageTransport},
    trust::{BatchProof, OpenedEnvelope, SealPurpose},
};
use crate::{
    base::{limits::LINK_DELIVERY_TIMEOUT, log},
    client::core::channel::FrameLinks,
    wire::{
        call::tag_bytes,
        certificate::MemberCertificate,
        delivery::{MessageKind, MessageLogId},
        direct::{
            LogLength, MessageNumber, MessageOrder, is_call_envelope, is_envelope_start,
            is_withdrawal, number_in_barrier,
        },
    },
};

/// The most bytes of messages that are held back behind barriers. Above it, a sender's barriers are
/// given up and become gaps. It is twice what the senders share, because barriers count too.
const PARKED_BYTES_MAX: usize = 2 * OVERTAKING_SHARED_BYTES;

/// What has become of an addressed message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Settlement {
    Delivered,
    Lost,
    /// The message predates this process, so the member's previous process may have had it.
    Skipped,
}

impl IncomingMessages {
    /// Prepares this turn's calls of [`Self::poll_arrival`]: marks all links as unread, and gives
    /// up the barriers that have waited too long.
    pub(super) fn begin_arrivals(&mut self, transport: &mut MessageTransport, reader: ReaderState) {
        self.unread_links = transport.peers.ids().into();
        let held_at = if reader == ReaderState::Ready { self.resumed_at } else { transport.now() };
        self.resumed_at = held_at.max(transport.logs.resumed_at());
        self.expire_barriers(transport);
    }

    /// Returns the next message or gap.
    pub(super) fn poll_arrival(
        &mut self,
        transport: &mut MessageTransport,
        reader: ReaderState,
        admits: SenderFilter<'_>,
        links: &mut impl FrameLinks,
    ) -> Option<ReaderEvent> {
        // A new gap waits until the logs are read, so that consecutive holes become one event.
        let mut is_gap_due = true;
        loop {
            if reader == ReaderState::Ready {
                if let Some(arrival) = self.ready.pop_front() {
                    return Some(arrival);
                }
                if is_gap_due && let Some((_, (from, messages))) = self.gaps.pop_first() {
                    return Some(ReaderEvent::Gap { from, messages });
                }
            }
            let delivery = transport.logs.poll_delivery(reader, admits);
            let was_gap_due = std::mem::replace(&mut is_gap_due, delivery.is_none());
            match delivery {
                Some((at, Delivery::Message(it))) if it.kind == MessageKind::Sealed => {
                    self.handle_sealed(transport, at, it, reader)
                }
                Some((at, Delivery::Message(message))) => {
                    self.handle_logged(transport, at, message)
                }
                Some(((log, count), Delivery::Gap { from, messages, hole_end })) => {
                    let sender = self.sender_order(transport, log);
                    if sender.hole_end < hole_end {
                        sender.hole_end = hole_end;
                        sender.expected_until = transport.now() + DETOUR_WAIT;
                    }
                    self.pass(log, count, Parked::Event(ReaderEvent::Gap { from, messages }));
                }
                None if !was_gap_due => {}
                None => {
                    let id = self.unread_links.pop_front()?;
                    // The messages that wait on a link are lost with it. If its peer may have
                    // crashed, they must not wait for that peer's admission any longer.
                    let is_silent = links.is_silent(id);
                    let admits = &mut |sender, log, date| admits(sender, log, date) || is_silent;
                    let Some(channel) = links.frames(id) else { continue };
                    if self.settle_next(transport, id, reader, admits, channel).is_some() {
                        self.unread_links.push_back(id);
                    }
                }
            }
        }
    }

    /// Returns whether the proof of an owed message rules out a replay from before this process
    /// started. The log is read in order, so after one such message all later messages are fresh
    /// too, however slow their sender's clock is.
    fn is_fresh(
        &mut self,
        transport: &mut MessageTransport,
        log: MessageLogId,
        proof: &BatchProof,
    ) -> bool {
        let sender = self.sender_order(transport, log);
        sender.is_fresh |= !proof.may_be_replayed();
        sender.is_fresh
    }

    /// Returns whether this node may have delivered a message before it forgot the message's log.
    fn may_be_repeated(&self, transport: &MessageTransport, log: MessageLogId, time: u64) -> bool {
        transport.keyring.may_be_forgotten(time)
            && !self.senders.get(&log).is_some_and(|sender| sender.is_fresh)
    }

    /// Takes an unsealed message from a log: a barrier, a withdrawal, a broadcast, or a message
    /// from this node to itself. Any other message is refused, as is one without a fresh proof.
    fn handle_logged(
        &mut self,
        transport: &mut MessageTransport,
        (log, count): LogPlace,
        mut it: LogMessage,
    ) {
        let proof = it.proof.take();
        if proof.as_ref().is_some_and(|it| self.may_be_repeated(transport, log, it.batch.time)) {
            return transport.logs.refuse(log, count);
        }
        let proof = proof.filter(|proof| self.is_fresh(transport, log, proof));
        let LogMessage { kind, bytes, is_broadcast, is_call, part, may_be_older, .. } = it;
        let is_own = log == transport.logs.own_log();
        let signer = match proof {
            _ if is_own => transport.keyring.own().cloned(),
            Some(proof) if is_broadcast => Some(Arc::clone(&proof.signer)),
            Some(_) | None => None,
        };
        let Some(signer) = signer else { return transport.logs.refuse(log, count) };
        let id = transport.logs.id();
        let since = transport.now();
        let sender = self.sender_order(transport, log);
        sender.member = Some(signer.member);
        if kind != MessageKind::Plain {
            let number = id.and_then(|id| number_in_barrier(&bytes, id));
            let Some(number) = number.filter(|number| sender.next <= *number) else { return };
            if is_withdrawal(&bytes) {
                self.withdraw(log, number);
            } else {
                self.pass(log, count, Parked::Barrier { number, signer, since, may_be_older });
            }
        } else if count > sender.overtaken || is_own {
            let (from, key) = (signer.member, signer.keys.signing);
            let message = ArrivedMessage { from, key, bytes, is_broadcast, is_call, part };
            self.pass(log, count, Parked::Event(ReaderEvent::Message(message)));
        } else {
            // A later message from a link has been delivered, with a gap in place of this message.
            // It is too late to deliver it, so only its sender is told.
            transport.logs.report_lost(log, count);
        }
        if self.parked_bytes > PARKED_BYTES_MAX {
            self.release(log, LogLength::MAX);
        }
    }

    /// Opens an envelope from a log, and delivers its message or reports it as missed.
    fn handle_sealed(
        &mut self,
        transport: &mut MessageTransport,
        at: LogPlace,
        it: LogMessage,
        reader: ReaderState,
    ) {
        let (log, count) = at;
        let time = it.proof.as_ref().map(|proof| proof.batch.time);
        if it.is_owed && time.is_some_and(|time| self.may_be_repeated(transport, log, time)) {
            self.release(log, count);
            return transport.logs.refuse(log, count);
        }
        let is_fresh = it.proof.as_ref().is_some_and(|proof| match it.is_owed {
            true => self.is_fresh(transport, log, proof),
            false => !proof.may_be_replayed(),
        });
        let LogMessage { mut bytes, part, is_owed, .. } = it;
        self.sender_order(transport, log).expected_until = transport.now() + ABSENCE_MAX;
        if is_envelope_start(&bytes) {
            self.sender_order(transport, log).envelope = Some((LogLength(count.0 + 1), bytes));
            return;
        }
        let start = self.senders.get_mut(&log).and_then(|sender| sender.envelope.take());
        if let Some((_, start)) = start.filter(|(rest, _)| *rest == count) {
            bytes.splice(..0, start);
        }
        // The sender has dropped its messages up to a number. Its later messages may still come, so
        // the barriers that name them must keep waiting.
        if is_fresh
            && is_withdrawal(&bytes)
            && let Some(number) = transport.logs.id().and_then(|id| number_in_barrier(&bytes, id))
        {
            if !is_owed {
                return self.skip_addressed(transport, log, number);
            }
            self.sender_order(transport, log).member = it.from;
            self.withdraw(log, number);
            return transport.logs.report_lost(log, count);
        }
        let is_call = is_call_envelope(&bytes);
        let opened = transport.keyring.open(SealPurpose::of_reliable(is_call), bytes);
        let Some(OpenedEnvelope { sender, header, bytes }) =
            opened.filter(|it| it.sender.log == log)
        else {
            if is_owed {
                self.release(log, count);
                transport.logs.refuse(log, count);
            }
            return;
        };
        if !is_owed {
            return self.skip_addressed(transport, log, header.order.number);
        }
        // The envelope has a timestamp, and so has the signature of its log entry. The message is
        // verified if either is recent enough to rule out a replay. An envelope that waited for a
        // neighbour may have been sealed before this process started, but signed afterwards.
        let is_recent = !transport.keyring.predates_start(header.time)
            && !self.may_be_repeated(transport, log, header.time);
        let order = self.sender_order(transport, log);
        order.signed_at = order.signed_at.max(Some(header.time));
        let is_taken = (is_fresh || is_recent)
            && reader == ReaderState::Ready
            && bytes.len() <= transport.logs.limits.message + tag_bytes(is_call);
        let message = ArrivedMessage::addressed(&sender, bytes, is_call, part);
        match self.settle_addressed(transport, &sender, header.order, is_taken.then_some(message)) {
            Settlement::Delivered => {}
            Settlement::Lost => transport.logs.report_lost(log, count),
            Settlement::Skipped => transport.logs.withhold_receipt(log, count),
        }
    }

    /// Skips the addressed messages up to a number without a gap, because they were meant for this
    /// member's previous process. That releases the barriers that wait for them.
    fn skip_addressed(
        &mut self,
        transport: &mut MessageTransport,
        log: MessageLogId,
        number: MessageNumber,
    ) {
        let state = self.sender_order(transport, log);
        state.next = state.next.max(number.next());
        self.release(log, LogLength::ZERO);
    }

    /// Returns whether a message from a link may be delivered now. It may once this node has
    /// processed the part of the sender's log that precedes it, or has given that part up as a gap.
    fn try_overtake(
        &mut self,
        transport: &mut MessageTransport,
        &MemberCertificate { log, member: from, .. }: &MemberCertificate,
        message: &InboundMessage,
    ) -> bool {
        let now = transport.now();
        let MessageOrder { number, follows, after, after_age, .. } = message.order;
        let sent_at = message.begun_at.minus_millis(after_age);
        let active_at = transport.logs.appended_at(log).max(self.resumed_at);
        let is_awaited = now < sent_at + HISTORY_TIME
            || now < active_at.max(message.active_at) + LINK_DELIVERY_TIMEOUT;
        let passed = transport.logs.passed(log);
        let sender = self.sender_order(transport, log);
        let passed = passed.max(sender.overtaken);
        if after <= passed {
            return true;
        } else if sent_at < transport.logs.owed_since() {
            // The preceding log entries predate this process, so it is not owed them and may never
            // be sent them. The message goes ahead without a gap.
            sender.overtaken = after;
            transport.logs.mark_unowed(log, after);
            return true;
        } else if is_awaited {
            return false;
        }
        log::debug!(%from, ?after, "the log before an addressed message has not arrived");
        sender.overtaken = after;
        self.release(log, follows);
        self.add_gap(log, Some(from), after.0 - passed.0);
        let sender = self.sender_order(transport, log);
        if sender.next < number {
            sender.lose_until(number);
        }
        true
    }

    /// Delivers an addressed message, or reports it as missed if it is `None` or too late. The
    /// caller ensures that the sender's earlier messages have arrived or have been given up.
    fn settle_addressed(
        &mut self,
        transport: &mut MessageTransport,
        sender: &MemberCertificate,
        order: MessageOrder,
        message: Option<ArrivedMessage>,
    ) -> Settlement {
        let log = sender.log;
        let from = Some(sender.member);
        let is_receiving = transport.logs.is_receiving;
        self.release(log, order.follows);
        let state = self.sender_order(transport, log);
        state.member = from;
        // This number is already settled, so the earlier outcome is repeated. A sender resends a
        // message through the log if its link failed before the acknowledgement came back.
        if order.number < state.next {
            let is_lost = state.lost.contains(&order.number);
            return if is_lost { Settlement::Lost } else { Settlement::Delivered };
        }
        let settlement = match message.filter(|_| is_receiving && !state.has_passed(order)) {
            Some(message) => {
                self.emit_addressed(log, order, message);
                Settlement::Delivered
            }
            None => {
                log::debug!(?from, ?order, "an addressed message is late, or is not taken");
                state.lose_until(order.number.next());
                let is_skipped = state.has_skipped(order);
                if is_receiving && !is_skipped {
                    self.add_gap(log, from, 1);
                }
                if is_skipped { Settlement::Skipped } else { Settlement::Lost }
            }
        };
        self.release(log, LogLength::ZERO);
        settlement
    }

    /// Gives up the barriers whose awaited message will not come, because it was in a hole, or its
    /// sender has ended or has been silent too long. Otherwise a sender that crashed in the middle
    /// of an addressed message would hold back its later broadcasts for ever.
    fn expire_barriers(&mut self, transport: &mut MessageTransport) {
        let now = transport.now();
        for log in Vec::from_iter(self.parking.iter().copied()) {
            while let sender = &self.senders[&log]
                && let Some(&(count, Parked::Barrier { since, ref signer, may_be_older, .. })) =
                    sender.parked.front()
            {
                // The member's previous process may have had the message, which then never comes.
                // The wait outlasts the detection of a failed link, which could be holding it up.
                // The gap may be a false alarm, but without it a real loss would be silent.
                let sign_at = since.max(sender.heard_at).max(self.resumed_at);
                if may_be_older
                    && sign_at + 2 * DETOUR_WAIT <= now
                    && transport.logs.has_all_of(log)
                {
                    self.release(log, count);
                    continue;
                }
                // A sender with a backlog logs a probe every second. A node that is catching up has
                // missed no probe until it has reached entries of that date, or the log is quiet.
                let is_quiet = transport.logs.appended_at(log) + DETOUR_WAIT <= now;
                let reached = if is_quiet { now } else { transport.logs.newest_date(log) };
                if count <= sender.hole_end
                    && sender.expected_until <= reached
                    && self.resumed_at + DETOUR_WAIT <= now
                {
                    self.release(log, count);
                    continue;
                }
                // Each new entry in the sender's log restarts the barrier's 30 s timeout, for up to
                // ten minutes, because the awaited message may still come through the log.
                let appended_at =
                    transport.logs.appended_at(log).clamp(since, since + TRANSFER_TIME_MAX);
                let heard_at = appended_at.max(sender.heard_at).max(self.resumed_at);
                // Silence is measured from the date of the sender's last entry, not from its
                // arrival. A member that returns may get a barrier long after its sender has
                // crashed.
                let is_absent =
                    transport.logs.newest_date(log).max(sender.alive_at) + ABSENCE_MAX <= now;
                let has_ended =
                    heard_at + TRANSIT_TIME <= now && (is_absent || transport.has_ended(signer));
                // Even if the sender has ended or is silent, another member may still hold the
                // awaited message, and the silence may be due to this node's own absence. So while
                // the history lasts, a barrier is given up only if this node has every entry of the
                // sender's log that any present member has.
                let is_over = has_ended || heard_at + ABSENCE_MAX <= now;
                if now < heard_at + HISTORY_TIME && !(is_over && transport.logs.has_all_of(log)) {
                    break;
                }
                log::debug!(?log, has_ended, "gave up the message before a barrier");
                // If the whole log is from around this process's start, the message may not have
                // been owed, since dates err towards later. Its gap could be a false alarm, so it
                // is reported only if a later message of the sender ever arrives.
                let may_be_unowed = sender.parked.len() == 1
                    && !self.gaps.contains_key(&log)
                    && transport.logs.newest_date(log) < LocalTime::START + TRANSIT_TIME;
                self.release(log, count);
                if may_be_unowed {
                    self.defer_gap(log);
                }
            }
        }
    }

    /// Returns whether a message waits behind a barrier or on a link, so that timeouts are running.
    pub(super) fn is_ordering(&self, transport: &MessageTransport) -> bool {
        !self.parking.is_empty()
            || transport.peers.iter().any(|peer| peer.inbound.message.is_some())
    }

    /// Returns the state of a sender, which is created if it is unknown. It is kept for as long as
    /// the store keeps the sender's log.
    fn sender_order(
        &mut self,
        transport: &mut MessageTransport,
        log: MessageLogId,
    ) -> &mut SenderOrder {
        let now = transport.now();
        let sender = self.senders.entry(log).or_default();
        if sender.next_touch_at <= now {
            sender.next_touch_at = now + TRANSIT_TIME;
            transport.logs.touch(log);
        }
        sender
    }

    /// Drops the state of a sender whose log was forgotten, after releasing its parked messages.
    /// Returns the latest timestamp in its envelopes.
    pub(super) fn forget(&mut self, log: MessageLogId) -> Option<u64> {
        self.release(log, LogLength::MAX);
        self.senders.remove(&log)?.signed_at
    }
}
