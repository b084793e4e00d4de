//! Calls between members. A request and its answer are addressed messages with a [`CallTag`], so
//! they have the order, the encryption and the single delivery of those. Nothing is sent again.
//!
//! # Invariants
//!
//! Every call ends once, by its deadline at the latest. Only the member that was asked can end it
//! with an answer. An error says that the request was not handled only if that is certain.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use super::{
    BudgetShare, Messaging, MessagingEvent, SubmittedMessage, clock::LocalTime,
    receiving::ArrivedMessage, timing::TRANSIT_TIME,
};
use crate::{
    base::{
        clock::Instant,
        ids::MemberId,
        limits::{REQUEST_TIMEOUT_MAX, REQUESTS_PENDING_MAX},
    },
    client::{
        core::channel::LinkChannels,
        node_event::NodeEvent,
        request::{RequestError, RequestErrorKind as Kind, RequestId, RequestResult},
    },
    wire::{
        call::{CallRole, CallTag},
        delivery::MessageLogId,
    },
};

/// The unanswered requests of all members together.
const INCOMING_MAX: usize = 16 * REQUESTS_PENDING_MAX;

#[derive(Debug)]
struct OutgoingCall {
    to: MemberId,
    since: LocalTime,
    deadline: Instant,
    /// The recipient's latest process that was known when the call began.
    process: Option<MessageLogId>,
    /// Whether the request has found room in the send buffer.
    is_sent: bool,
}

/// The calls that are under way, in both directions.
#[derive(Debug, Default)]
pub(super) struct CallTable {
    outgoing: BTreeMap<u64, OutgoingCall>,
    ended: Vec<(u64, RequestResult)>,
    /// The requests that the application may answer, and until when.
    incoming: BTreeMap<RequestId, Instant>,
    /// Each queued refusal holds a clone. The send budget does not cover them.
    refusals: Arc<()>,
}

impl BudgetShare for Arc<()> {
    fn is_queue_full(&self) -> bool {
        false
    }
}

impl CallTable {
    /// The service is asked once a second about a recipient without a link.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        self.outgoing.values().map(|call| call.deadline).min().map(|at| at.min(now + TRANSIT_TIME))
    }

    fn has_room(&mut self, from: MemberId, now: Instant) -> bool {
        if self.incoming.len() < REQUESTS_PENDING_MAX {
            return true;
        }
        self.incoming.retain(|_, deadline| now < *deadline);
        let of_member = self.incoming.keys().filter(|id| id.from == from).count();
        of_member < REQUESTS_PENDING_MAX && self.incoming.len() < INCOMING_MAX
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert!(self.outgoing.len() <= REQUESTS_PENDING_MAX && self.incoming.len() <= INCOMING_MAX);
        assert!(self.ended.iter().all(|(number, _)| !self.outgoing.contains_key(number)));
    }
}

impl Messaging {
    /// Starts a call's timeout. Its request follows when the send buffer has room.
    pub(in crate::client::core) fn begin_call(&mut self, to: MemberId, tag: CallTag) {
        let transport = &self.reliable.transport;
        let refusal = if !self.options.is_receiving {
            Kind::NotReceiving
        } else if self.calls.outgoing.len() >= REQUESTS_PENDING_MAX {
            Kind::Busy
        } else if self.newcomers.is_absent(to) && Some(to) != transport.logs.id() {
            Kind::Gone
        } else if transport.peers.links_to(to).any(|link| !transport.peers.takes_calls(&link)) {
            Kind::NoHandler
        } else {
            let call = OutgoingCall {
                to,
                since: self.reliable.clock.local(self.now),
                deadline: self.now + Duration::from_millis(tag.timeout_ms.into()),
                process: transport.keyring.certificate_of(to).map(|it| it.log),
                is_sent: false,
            };
            self.calls.outgoing.insert(tag.number, call);
            return;
        };
        self.calls.ended.push((tag.number, Err(RequestError::new(refusal, false))));
    }

    pub(in crate::client::core) fn cancel_call(&mut self, number: u64) {
        self.calls.outgoing.remove(&number);
    }

    pub(in crate::client::core) fn take_ended_calls(&mut self) -> Vec<(u64, RequestResult)> {
        std::mem::take(&mut self.calls.ended)
    }

    /// Converts between a call's number here and on the wire. Each process counts from zero, and
    /// must not get the answers to the member's previous process.
    fn masked(&self, number: u64) -> u64 {
        number ^ self.reliable.transport.logs.own_log().0
    }

    /// Sends a reliable message, unless it belongs to a call that is over.
    pub(super) fn accept(&mut self, mut message: SubmittedMessage, links: &mut impl LinkChannels) {
        if let Some((tag, from)) = message.call.as_mut().zip(message.to) {
            let number = tag.number;
            if tag.role == CallRole::Request {
                let Some(call) = self.calls.outgoing.get_mut(&number) else { return };
                call.is_sent = true;
                tag.number = self.masked(number);
            } else if self.calls.incoming.remove(&RequestId { from, number }) < Some(self.now) {
                return;
            }
        }
        self.reliable.accept(message, links);
    }

    /// Takes a request, or the end of one of this node's calls.
    pub(super) fn handle_call(&mut self, message: ArrivedMessage, links: &mut impl LinkChannels) {
        let ArrivedMessage { from, key, mut bytes, .. } = message;
        let is_removed = self.reliable.transport.keyring.is_removed(from);
        let Some(tag) = CallTag::take(&mut bytes).filter(|_| !is_removed) else { return };
        let result = match tag.role {
            CallRole::Answer => Ok(bytes),
            CallRole::Rejection => Err(RequestError::rejected(&bytes)),
            CallRole::NoHandler => Err(RequestError::new(Kind::NoHandler, false)),
            CallRole::Busy => Err(RequestError::new(Kind::Busy, false)),
            CallRole::Request if !self.options.takes_requests => {
                return self.refuse(from, CallTag { role: CallRole::NoHandler, ..tag }, links);
            }
            CallRole::Request if !self.calls.has_room(from, self.now) => {
                return self.refuse(from, CallTag { role: CallRole::Busy, ..tag }, links);
            }
            CallRole::Request => {
                let id = RequestId { from, number: tag.number };
                let timeout = Duration::from_millis(tag.timeout_ms.into());
                self.calls.incoming.insert(id, self.now + timeout.min(REQUEST_TIMEOUT_MAX));
                self.reader.take(bytes.len());
                // As for a message: it is acknowledged, and a gap that is held must precede it.
                self.newcomers.end_wait(from);
                self.deliver_released();
                let event = NodeEvent::Request { id, from, key, bytes };
                return self.events.push_back(MessagingEvent::Deliver(event));
            }
        };
        let number = self.masked(tag.number);
        if self.calls.outgoing.get(&number).is_some_and(|call| call.to == from && call.is_sent) {
            self.calls.outgoing.remove(&number);
            self.calls.ended.push((number, result));
        }
    }

    /// If callers do not even read their refusals, further calls run into their timeouts.
    fn refuse(&mut self, to: MemberId, tag: CallTag, links: &mut impl LinkChannels) {
        if Arc::strong_count(&self.calls.refusals) <= INCOMING_MAX {
            let (to, call, permit) = (Some(to), Some(tag), Box::new(self.calls.refusals.clone()));
            let message =
                SubmittedMessage { to, bytes: Vec::new(), call, called_at: self.now, permit };
            self.reliable.accept(message, links);
        }
    }

    /// Ends the calls that cannot get an answer any more.
    pub(super) fn review_calls(&mut self, links: &mut impl LinkChannels) {
        let mut outgoing = std::mem::take(&mut self.calls.outgoing);
        outgoing.retain(|number, call| {
            let Some(error) = self.find_failure(call, links) else { return true };
            self.calls.ended.push((*number, Err(error)));
            false
        });
        self.calls.outgoing = outgoing;
    }

    fn find_failure(
        &mut self,
        call: &OutgoingCall,
        links: &mut impl LinkChannels,
    ) -> Option<RequestError> {
        let failure = |kind| Some(RequestError::new(kind, call.is_sent));
        let transport = &mut self.reliable.transport;
        if call.deadline <= self.now {
            return failure(Kind::Timeout);
        } else if Some(call.to) == transport.logs.id() {
            return None;
        } else if self.newcomers.has_left_since(call.to, call.since) {
            return failure(Kind::Gone);
        }
        let mut is_linked = false;
        for link in transport.peers.links_to(call.to) {
            is_linked = true;
            let peer = transport.peers.get(link.id)?;
            let (started_by, process) = (peer.clock?.started_by, peer.certificate.as_ref()?.log);
            // The estimate of a start is late by the delay of the link.
            if call.process != Some(process)
                && call.since + links.frames(link.id)?.round_trip() < started_by
            {
                return failure(Kind::Gone);
            } else if !peer.takes_calls {
                let may_have_restarted = call.is_sent && call.since < started_by;
                return Some(RequestError::new(Kind::NoHandler, may_have_restarted));
            }
        }
        // A new link shows a restart, and the service knows of a departure.
        if !is_linked {
            links.want(call.to);
        }
        if !is_linked && transport.is_gone(call.to) { failure(Kind::Gone) } else { None }
    }
}
