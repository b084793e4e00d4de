//! Turns what the logs and the links bring into the application's messages: it checks who has sent
//! each, opens envelopes, and decides how long a message waits for those before it.

use std::{sync::Arc, time::Duration};

use super::{
    Courier,
    dispatch::OVERTAKING_BYTES_MAX,
    order::{ArrivedMessage, DirectVerdict, Parked, ReaderEvent, SenderOrder},
    peers::{InboundMessage, PeerState},
};
use crate::{
    base::{
        ids::{MemberId, Part},
        keys::MemberKey,
        limits::LINK_DELIVERY_TIMEOUT,
    },
    client::core::{
        channel::{FrameLinks, LinkId},
        multicast::{Delivery, HISTORY_TIME, LogMessage, PlantedFault, ReaderState, to_millis},
        trust::{OpenedEnvelope, SealPurpose},
    },
    wire::{
        certificate::MemberCertificate,
        direct::{MessageOrder, is_envelope_start, is_withdrawal, number_in_barrier},
        multicast::{MessageKind, MessageLogId},
    },
};

const SENDERS_MAX: usize = 4096;

/// Beyond this, barriers give way. It holds what 32 senders may have in flight.
const PARKED_BYTES_MAX: usize = 32 * OVERTAKING_BYTES_MAX as usize;

/// The longest that a barrier waits while its sender's log goes on.
const BARRIER_WAIT_MAX: Duration = Duration::from_secs(600);

impl Courier {
    /// Begins a round of [`Self::poll_arrival`].
    pub(crate) fn begin_arrivals(&mut self, reader: ReaderState) {
        self.orders.unread_links = self.peers.ids().into();
        if reader != ReaderState::Ready {
            self.orders.resumed_at = self.now();
        }
        self.expire_barriers();
    }

    /// Returns the next message or gap.
    pub(crate) fn poll_arrival(
        &mut self,
        reader: ReaderState,
        links: &mut impl FrameLinks,
    ) -> Option<ReaderEvent> {
        loop {
            if reader == ReaderState::Ready {
                if let Some(arrival) = self.orders.ready.pop_front() {
                    return Some(arrival);
                }
                if let Some((_, (from, messages))) = self.orders.gaps.pop_first() {
                    return Some(ReaderEvent::Gap { from, messages });
                }
            }
            match self.multicast.poll_delivery(reader) {
                Some((log, count, Delivery::Message(message))) => {
                    self.handle_logged(log, count, message)
                }
                Some((log, count, Delivery::Gap { from, messages })) => {
                    // The gap may have held a barrier.
                    self.sender_order(log);
                    self.orders.pass(
                        log,
                        count,
                        Parked::Event(ReaderEvent::Gap { from, messages }),
                    );
                }
                None if self.settle_inbound(reader, links) => {}
                None => return None,
            }
        }
    }

    /// Notes that a log's first `count` messages have come hop by hop, or not at all.
    pub(crate) fn handle_hop_by_hop(&mut self, log: MessageLogId, count: u64) {
        let sender = self.sender_order(log);
        sender.bridged = sender.bridged.max(count);
    }

    fn handle_logged(&mut self, log: MessageLogId, count: u64, message: LogMessage) {
        let LogMessage { from, kind, bytes, is_broadcast, part, proof, is_early } = message;
        let is_unowed =
            proof.as_ref().is_some_and(|it| self.keyring.is_just_too_old(it.batch.time));
        let proof = proof.filter(|proof| self.keyring.is_fresh(proof.batch.time));
        let key = proof.map(|proof| proof.signer.keys.signing);
        let is_own = log == self.multicast.own_log();
        let key = if is_own { Some(self.keyring.own_key()) } else { key };
        let is_refused = self.keyring.is_strict && !is_own && (key.is_none() || !is_broadcast);
        match kind {
            MessageKind::Sealed => self.handle_sealed(log, count, bytes, part),
            _ if is_refused && is_unowed && is_broadcast => {}
            _ if is_refused => self.multicast.refuse(log, count),
            MessageKind::Barrier | MessageKind::Signed => {
                let Some(number) = self.multicast.id().and_then(|id| number_in_barrier(&bytes, id))
                else {
                    return;
                };
                let (is_verified, since) = (key.is_some(), self.now());
                let sender = self.sender_order(log);
                sender.member = sender.member.or(from);
                if sender.next <= number && !is_withdrawal(&bytes) {
                    self.orders.pass(log, count, Parked::Barrier { number, is_verified, since });
                } else if sender.next <= number && is_verified {
                    self.orders.withdraw(log, number);
                }
            }
            MessageKind::Plain => {
                match self.orders.senders.get(&log).filter(|sender| count <= sender.overtaken) {
                    Some(sender) if count > sender.unowed => self.multicast.report_lost(log, count),
                    Some(_) => {}
                    None => {
                        let place = Some((log, count));
                        let message = ArrivedMessage {
                            from,
                            key,
                            bytes,
                            is_broadcast,
                            part,
                            place,
                            is_early,
                        };
                        self.orders.pass(log, count, Parked::Event(ReaderEvent::Message(message)));
                    }
                }
            }
        }
        while self.orders.parked_bytes > PARKED_BYTES_MAX && self.orders.parking.contains(&log) {
            self.orders.release(log, u64::MAX);
        }
    }

    fn handle_sealed(
        &mut self,
        log: MessageLogId,
        count: u64,
        mut bytes: Vec<u8>,
        part: Option<Part>,
    ) {
        if is_envelope_start(&bytes) {
            self.sender_order(log).envelope = Some((count + 1, bytes));
            return;
        }
        let start = self.orders.senders.get_mut(&log).and_then(|sender| sender.envelope.take());
        if let Some((_, start)) = start.filter(|(rest, _)| *rest == count) {
            bytes.splice(..0, start);
        }
        let opened =
            self.keyring.open(SealPurpose::Reliable, bytes).filter(|it| it.sender.log == log);
        let Some(OpenedEnvelope { sender, header, bytes }) = opened else {
            return self.multicast.refuse(log, count);
        };
        let key = self.keyring.is_fresh(header.time).then_some(sender.keys.signing);
        let order = self.sender_order(log);
        order.signed_at = order.signed_at.max(Some(header.time));
        let is_refused = key.is_none() && self.keyring.is_strict;
        let bytes = (!is_refused && bytes.len() <= self.multicast.limits.message).then_some(bytes);
        if self.settle_addressed(&sender, header.order, key, bytes, part) == DirectVerdict::Lost {
            self.multicast.report_lost(log, count);
        }
    }

    /// Notes that a link is bringing a message, and settles it if it is complete and in order.
    pub(super) fn handle_direct(
        &mut self,
        id: LinkId,
        sender: &Arc<MemberCertificate>,
        message: Option<&mut InboundMessage>,
        reader: ReaderState,
    ) -> DirectVerdict {
        let log = sender.log;
        self.multicast.note_sender(log, sender.member);
        let Some(message) = message else { return DirectVerdict::Waiting };
        if self.multicast.is_receiving
            && self.sender_order(log).next <= message.order.number
            && (reader == ReaderState::Full || !self.try_overtake(log, sender.member, message))
        {
            return DirectVerdict::Waiting;
        }
        let part = match id {
            LinkId::Neighbour(part) => part,
            LinkId::Member(member) => self.multicast.likely_side_of(member),
        };
        let bytes = message.bytes.take().filter(|_| reader == ReaderState::Ready);
        self.settle_addressed(sender, message.order, Some(sender.keys.signing), bytes, Some(part))
    }

    /// Returns whether the part of the log before a message has arrived, or is now given up.
    fn try_overtake(
        &mut self,
        log: MessageLogId,
        from: MemberId,
        message: &InboundMessage,
    ) -> bool {
        let (now, MessageOrder { number, follows, after, after_age, .. }) =
            (self.now(), message.order);
        let sent_at = message.begun_at - i64::from(after_age);
        let active_at = self.multicast.appended_at(log).unwrap_or(0).max(self.orders.resumed_at);
        let is_awaited = now < sent_at + to_millis(HISTORY_TIME)
            || now < active_at.max(message.active_at) + to_millis(LINK_DELIVERY_TIMEOUT);
        let is_planted = self.multicast.is_planted(PlantedFault::NoWaitForLog);
        let (passed, sender) = (self.multicast.passed(log), self.sender_order(log));
        let passed = passed.max(sender.bridged).max(sender.overtaken);
        if after <= passed || is_planted {
            return true;
        } else if sent_at < 0 {
            // A log that has had nothing for this node may never reach it.
            (sender.overtaken, sender.unowed) = (after, after);
            return true;
        } else if is_awaited {
            return false;
        }
        sender.overtaken = after;
        self.orders.release(log, follows);
        self.orders.add_gap(log, Some(from), after - passed);
        let sender = self.sender_order(log);
        if sender.next < number {
            sender.lose(number - 1);
        }
        true
    }

    /// Delivers an addressed message, or reports it as missed if it has no `bytes`. All that its
    /// sender has sent before has arrived by now, or never will.
    fn settle_addressed(
        &mut self,
        sender: &MemberCertificate,
        order: MessageOrder,
        key: Option<MemberKey>,
        bytes: Option<Vec<u8>>,
        part: Option<Part>,
    ) -> DirectVerdict {
        let (log, from, is_receiving) =
            (sender.log, Some(sender.member), self.multicast.is_receiving);
        self.orders.release(log, order.follows);
        let state = self.sender_order(log);
        state.member = from;
        if order.number < state.next {
            let was_lost = state.lost.contains(&order.number);
            return if was_lost { DirectVerdict::Lost } else { DirectVerdict::Delivered };
        }
        let verdict = if let Some(bytes) =
            bytes.filter(|_| is_receiving && !state.has_passed(order))
        {
            state.next = order.number + 1;
            let (is_broadcast, place, is_early) = (false, None, false);
            let message = ArrivedMessage { from, key, bytes, is_broadcast, part, place, is_early };
            self.orders.emit(log, ReaderEvent::Message(message));
            DirectVerdict::Delivered
        } else {
            state.lose(order.number);
            if is_receiving {
                self.orders.add_gap(log, from, 1);
            }
            DirectVerdict::Lost
        };
        self.orders.release(log, 0);
        verdict
    }

    /// Gives up the addressed messages of senders that have gone quiet, and may have crashed.
    fn expire_barriers(&mut self) {
        let now = self.now();
        for log in Vec::from_iter(self.orders.parking.iter().copied()) {
            let sender = &self.orders.senders[&log];
            let Some(&(count, Parked::Barrier { since, .. })) = sender.parked.front() else {
                continue;
            };
            let appended_at = self.multicast.appended_at(log).filter(|_| !sender.has_gap);
            let appended_at = appended_at.unwrap_or(0).min(since + to_millis(BARRIER_WAIT_MAX));
            let heard_at = self.multicast.heard_at(log).unwrap_or(0).max(self.orders.resumed_at);
            if since.max(appended_at).max(heard_at) + to_millis(HISTORY_TIME) <= now {
                self.orders.release(log, count);
            }
        }
    }

    pub(super) fn is_ordering(&self) -> bool {
        !self.orders.parking.is_empty() || self.peers.iter().any(PeerState::has_inbound)
    }

    /// Returns the state of a sender, which is created if it is unknown.
    fn sender_order(&mut self, log: MessageLogId) -> &mut SenderOrder {
        let (now, orders) = (self.now(), &mut self.orders);
        if orders.senders.len() >= SENDERS_MAX
            && !orders.senders.contains_key(&log)
            && let Some((&idlest, _)) = orders.senders.iter().min_by_key(|(_, it)| it.active_at)
        {
            orders.release(idlest, u64::MAX);
            orders.gaps.remove(&idlest);
            let signed_at = orders.senders.remove(&idlest).and_then(|sender| sender.signed_at);
            signed_at.into_iter().for_each(|time| self.keyring.forget_until(time, now));
        }
        let sender = orders.senders.entry(log).or_default();
        sender.active_at = now;
        sender
    }
}
