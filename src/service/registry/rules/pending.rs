//! The life cycle of a pending request: it begins, may move to another session, and ends with a
//! partner, a disconnect or a timeout. The module `settle` decides which two requests match.
//!
//! A half-closed client may have exited, so its partner's address is first *offered* to it
//! (rule 15). The other request gets its response only when the offer is *concluded*. A request is
//! part of at most one offer. The registry cannot take back an address that the client may have
//! read, so most changes to either request conclude the offer first.

use std::sync::Arc;

use crate::{
    base::ids::{Part, SessionId, Socket, Source},
    registry::{
        AfterSend, Answer, Client, CloseReason, ConnectionState, DepartureCause, Ended, EventKind,
        LinkedBy, Message, Parting, Past, PendingRef, PendingRequest, Record, Registry,
        RegistryEvent, Request, Rules, Serial, Side,
        policy::{OFFER_AFTER_RESET_MS, OFFER_MS},
        record::LinkFailure,
    },
};

impl Registry {
    pub(in crate::registry) fn pending_request(&self, at: PendingRef) -> Option<&PendingRequest> {
        match at {
            PendingRef::Side(serial, part) => self.client(serial)?.side(part).ask(),
            PendingRef::Caller(serial) => Some(&self.dataset.records.get(serial)?.caller()?.ask),
        }
    }

    pub(in crate::registry) fn edit_request(
        &mut self,
        at: PendingRef,
        change: impl FnOnce(&mut PendingRequest),
    ) {
        let serial = match at {
            PendingRef::Side(serial, _) | PendingRef::Caller(serial) => serial,
        };
        self.edit(serial, |record| match (record, at) {
            (Record::Client(client), PendingRef::Side(_, part)) => {
                if let Side::Asking(ask) = client.side_mut(part) {
                    change(Arc::make_mut(ask));
                }
            }
            (Record::Caller(caller), PendingRef::Caller(_)) => change(&mut caller.ask),
            (
                Record::Client(_)
                | Record::Caller(_)
                | Record::Account(_)
                | Record::Answer(_)
                | Record::Peer(_)
                | Record::Section(_)
                | Record::Terms(_)
                | Record::Farewells(_)
                | Record::Replaced(_)
                | Record::Room(_)
                | Record::Attributes(_),
                _,
            ) => {}
        });
    }

    /// Creates a pending request on `session`. `past` says how the socket lost its last partner.
    pub(in crate::registry) fn new_request(
        &mut self,
        session: SessionId,
        request: Request,
        past: Past,
    ) -> PendingRequest {
        let since = self.now();
        PendingRequest {
            session,
            number: self.next_serial(),
            since,
            until: since.plus_ms(self.policy().ask_ms_max),
            request,
            line: ConnectionState::Open,
            past,
        }
    }

    /// Starts a pending request for an unlinked socket of a client.
    pub(in crate::registry) fn begin_request(
        &mut self,
        serial: Serial,
        part: Part,
        session: SessionId,
        request: Request,
    ) {
        let past = match self.client(serial).map(|client| client.side(part)) {
            Some(Side::Open(Past::Parted(parting))) if parting.is_reported => match request {
                // A protocol 2 client's request is made automatically, and the client has no link
                // left that it could report. So it inherits the reporter's hold-down (rule 21).
                Request::Connect
                    if parting.hold_down_ends().is_some() && self.account_of(serial).is_some() =>
                {
                    Past::Parted(Parting { is_reported: false, ..*parting })
                }
                // A client that sends a request is alive, even if its partner reported it.
                Request::Connect => Past::Lost,
                // A RECONNECT is a report in return, so this socket gets its own hold-down.
                Request::Reconnect(_) => Past::Parted(parting.at_time(self.now())),
            },
            Some(Side::Open(past)) => *past,
            Some(_) | None => Past::Lost,
        };
        let ask = self.new_request(session, request, past);
        self.edit_client(serial, |client| *client.side_mut(part) = Side::Asking(Arc::new(ask)));
    }

    /// Moves a pending request to the connection that has retried it.
    pub(in crate::registry) fn move_request(
        &mut self,
        at: PendingRef,
        session: SessionId,
        request: Request,
    ) {
        let Some(ask) = self.pending_request(at) else { return };
        let (previous, line) = (ask.session, ask.line.clone());
        let until = self.now().plus_ms(self.policy().ask_ms_max);
        self.edit_request(at, |ask| {
            ask.session = session;
            ask.request = request;
            ask.line = ConnectionState::Open;
            ask.until = until;
        });
        // Different rules apply to a tail that waits by CONNECT and by RECONNECT.
        self.unsettle(at);
        if previous != session && !self.index.has_requests(previous) {
            self.release(previous, CloseReason::Superseded);
        }
        // The offer may have been read, so it stands and is sent again.
        if let ConnectionState::Offered(partner) = line {
            self.make_partners(at, partner, None, LinkedBy::Repair);
        }
    }

    /// If the request `to` was offered a partner, makes the two partners. Call this before changing
    /// the request, because its client may have read the offer.
    pub(in crate::registry) fn conclude_offer_to(&mut self, to: PendingRef) {
        if let Some(ConnectionState::Offered(partner)) =
            self.pending_request(to).map(|ask| ask.line.clone())
        {
            self.make_partners(to, partner, Some(to), LinkedBy::Repair);
        }
    }

    /// Like [`Self::conclude_offer_to`], but `at` is the request whose address was offered. Returns
    /// whether there was such an offer.
    pub(in crate::registry) fn conclude_offer_of(&mut self, at: PendingRef) -> bool {
        let Some(offered) = self.index.offers.get(&at).copied() else { return false };
        self.make_partners(offered, at, Some(offered), LinkedBy::Repair);
        true
    }

    /// Makes two matching requests partners. If a connection is half-closed, it only gets an offer
    /// for now. Does nothing if either request is already part of an offer.
    pub(in crate::registry) fn link_or_offer(
        &mut self,
        a: PendingRef,
        b: PendingRef,
        by: LinkedBy,
    ) {
        if self.is_engaged(a) || self.is_engaged(b) {
            return;
        }
        // If both are half-closed, the first in request order gets the offer (rule 15).
        let half_closed = [a.min(b), a.max(b)].into_iter().find(|at| {
            self.pending_request(*at).is_some_and(|ask| ask.line == ConnectionState::HalfClosed)
        });
        match half_closed {
            Some(first) => self.offer(first, if first == a { b } else { a }),
            None => self.make_partners(a, b, None, by),
        }
    }

    /// Returns whether a request is unavailable for matching: it is on either side of an offer, or
    /// it does not exist.
    pub(in crate::registry) fn is_engaged(&self, at: PendingRef) -> bool {
        let offered = |ask: &PendingRequest| matches!(ask.line, ConnectionState::Offered(_));
        self.index.offers.contains_key(&at) || self.pending_request(at).is_none_or(offered)
    }

    fn offer(&mut self, to: PendingRef, partner: PendingRef) {
        let (Some(ask), Some(socket)) = (self.pending_request(to), self.socket(partner)) else {
            return;
        };
        let message = message_for(&ask.request, to, socket.clone());
        let session = ask.session;
        // Only the recipient's instance sees the acknowledgement, and its report may be late. So
        // from version 13 on the instance has the timeout, and reports it as a disconnect.
        let ends = (!self.rules().lets_instances_time_out_offers())
            .then(|| self.now().plus_ms(OFFER_MS.into()));
        self.edit_request(to, |ask| {
            ask.line = ConnectionState::Offered(partner);
            ask.until = ask.until.min(ends.unwrap_or(ask.until));
        });
        self.tell(session, message, AfterSend::Confirm);
    }

    /// Makes two requests partners, and sends their responses. They are linked if they face each
    /// other, and paired otherwise. `told` is the request that already has its response, as an
    /// offer.
    pub(in crate::registry) fn make_partners(
        &mut self,
        a: PendingRef,
        b: PendingRef,
        told: Option<PendingRef>,
        by: LinkedBy,
    ) {
        let (Some(of_a), Some(of_b)) = (self.party(a), self.party(b)) else { return };
        let linked = self.face_each_other(a, b);
        let waited_ms = self.now().ms_since(of_a.ask.since.min(of_b.ask.since));
        let is_new = [&of_a, &of_b].iter().any(|party| party.ask.past == Past::New);
        let both_repair = [&of_a, &of_b].iter().all(|party| party.ask.request != Request::Connect);
        // The order of responses is part of the protocol. The recipient of an offer comes first. Of
        // two RECONNECTs, or in a pair, the later request comes first. In any other link, the head
        // comes before the tail.
        let a_first = match told {
            Some(offered) => offered == a,
            None if both_repair || !linked => of_a.ask.number > of_b.ask.number,
            None => matches!(a, PendingRef::Side(_, Part::Head)),
        };
        let left = |party: &Party, other: PendingRef| match (party.ask.past, other) {
            (Past::Parted(parting), PendingRef::Side(serial, _)) => parting.from == serial,
            (Past::New | Past::Lost | Past::Parted(_), _) => false,
        };
        // If a client's absence explains the last failure, the new link is not a relink, so its own
        // failure causes no hold-down. Otherwise a member that returns while its neighbour is
        // briefly silent would be held down.
        let is_explained = self.rules() >= Rules::V11
            && [&of_a, &of_b]
                .iter()
                .any(|party| matches!(party.ask.past, Past::Parted(it) if it.is_explained()));
        let by = match by {
            _ if is_new => LinkedBy::Join,
            _ if !is_explained && (left(&of_a, b) || left(&of_b, a)) => LinkedBy::Again,
            LinkedBy::Gather => LinkedBy::Gather,
            LinkedBy::Join | LinkedBy::Repair | LinkedBy::Again => LinkedBy::Repair,
        };
        let ordered = if a_first {
            [(&of_a, &of_b), (&of_b, &of_a)]
        } else {
            [(&of_b, &of_a), (&of_a, &of_b)]
        };
        for (party, partner) in ordered {
            self.record_partner(party, &partner.socket, linked.then_some(by));
        }
        for (party, partner) in ordered {
            self.send_to_party(party, &partner.socket, told == Some(party.at));
        }
        let newer = if of_a.ask.number > of_b.ask.number { &of_a } else { &of_b };
        self.note(RegistryEvent {
            about: [&of_a, &of_b].map(|party| Some(party.socket.endpoint())),
            session: Some(newer.ask.session),
            what: match linked {
                true => EventKind::Linked { by, waited_ms },
                false => EventKind::Paired { waited_ms },
            },
        });
    }

    fn party(&self, at: PendingRef) -> Option<Party> {
        let source = match at {
            PendingRef::Side(serial, _) => self.client(serial)?.source,
            PendingRef::Caller(serial) => self.dataset.records.get(serial)?.caller()?.source,
        };
        Some(Party {
            at,
            ask: self.pending_request(at)?.clone(),
            socket: self.socket(at)?.clone(),
            source,
        })
    }

    /// Ends a request by storing the socket's new partner. The response to a RECONNECT is also
    /// cached for retries (rule 14). `linked` is `None` for a pair.
    fn record_partner(&mut self, party: &Party, partner: &Socket, linked: Option<LinkedBy>) {
        let now = self.now();
        match party.at {
            PendingRef::Side(serial, part) => self.edit_client(serial, |client| {
                client.refreshed = now;
                // A tail that is linked no longer counts as first (rule 12).
                client.is_marked &= part == Part::Head || linked.is_none();
                *client.side_mut(part) = match linked {
                    Some(by) => Side::Linked { since: now, by },
                    None => Side::Paired { partner: Box::new(partner.clone()), since: now },
                };
            }),
            PendingRef::Caller(serial) => {
                self.remove(serial);
            }
        }
        if let Request::Reconnect(id) = &party.ask.request {
            let socket = party.socket.endpoint();
            let same = (socket, party.source, id.clone());
            if let Some(old) = self.index.answers.get(&same).copied() {
                self.remove(old);
            }
            self.insert(Record::Answer(Answer {
                id: id.clone(),
                socket,
                source: party.source,
                partner: partner.clone(),
                until: now.plus_ms(self.policy().retention_ms),
            }));
            self.trim_answers();
        }
    }

    /// Sends a legacy client its new partner, unless it `already` got the address as an offer. The
    /// session closes with its last request.
    fn send_to_party(&mut self, party: &Party, partner: &Socket, already: bool) {
        if let PendingRef::Side(client, _) = party.at
            && self.account_of(client).is_some()
        {
            // A protocol 2 client gets its update from `publish_changes`, after settling.
            return;
        }
        let session = party.ask.session;
        let done = !self.index.has_requests(session);
        if !already {
            let then = if done { AfterSend::Close } else { AfterSend::Stay };
            self.tell(session, message_for(&party.ask.request, party.at, partner.clone()), then);
        } else if done {
            self.release(session, CloseReason::Answered);
        }
    }

    /// Ends a pending request for the reason `why`. If the request is part of an offer, the offer
    /// may have been read, so the two become partners after all. The exception is a recipient that
    /// has hung up without accepting the offer.
    pub(in crate::registry) fn end_request(&mut self, at: PendingRef, why: Ended) {
        if self.conclude_offer_of(at) {
            return;
        }
        if let Some(ConnectionState::Offered(partner)) =
            self.pending_request(at).map(|ask| ask.line.clone())
        {
            if why != Ended::HungUp {
                return self.make_partners(at, partner, Some(at), LinkedBy::Repair);
            }
            self.record_unaccepted_offer(partner, at);
        }
        self.note_request(at, EventKind::Ended(why));
        match at {
            PendingRef::Side(serial, part) => {
                // A member that is alone in its chain has never had a partner, but must survive an
                // outage of the service like any other member (rule 29).
                let is_detached = self
                    .pending_request(at)
                    .is_some_and(|ask| !self.is_current_incarnation(ask.session));
                let is_kept = self.rules() >= Rules::V6
                    && self.is_present(serial)
                    && (is_detached || self.is_excused(serial));
                if self.cancel_request(serial, part) && !is_kept {
                    self.remove_if_never_linked(serial);
                }
            }
            PendingRef::Caller(serial) => {
                self.remove(serial);
            }
        }
    }

    /// Rule 16: removes a client that has no request and no session, and has never had a partner. A
    /// client with keys or a user has an identity that other nodes may know, so it stays like any
    /// absent client.
    pub(in crate::registry) fn remove_if_never_linked(&mut self, serial: Serial) {
        let has_keys = self.account_of(serial).is_some_and(|account| account.keys.is_some());
        if self.rules().keeps_unlinked_identities() && (has_keys || self.user_of(serial).is_some())
        {
            return;
        }
        let leaves = |client: &Client| client.is_idle() && client.is_new();
        if self.client(serial).is_some_and(leaves) && self.session_of(serial).is_none() {
            self.remove_client(serial, DepartureCause::NeverLinked);
        }
    }

    /// Drops the pending request of a socket, without an event. The socket still remembers how it
    /// lost its last partner. Returns whether there was a request.
    pub(in crate::registry) fn cancel_request(&mut self, serial: Serial, part: Part) -> bool {
        let Some(past) = self.pending_request(PendingRef::Side(serial, part)).map(|ask| ask.past)
        else {
            return false;
        };
        self.edit_client(serial, |client| *client.side_mut(part) = Side::Open(past));
        true
    }

    /// Records that the neighbour `other` did not accept the offer of the request `at`. The first
    /// time, this has no effect on linking, because the neighbour may have retried elsewhere. If
    /// `at` had lost the same neighbour before, it counts as the report of a short link, which
    /// causes a hold-down (rules 7 and 15).
    fn record_unaccepted_offer(&mut self, at: PendingRef, other: PendingRef) {
        let PendingRef::Side(from, _) = other else { return };
        if !self.face_each_other(at, other) {
            return;
        }
        let since = self.now();
        self.edit_request(at, |ask| {
            let failure = match ask.past {
                Past::New => return,
                Past::Parted(before) if before.from == from => LinkFailure::After(OFFER_MS),
                Past::Lost | Past::Parted(_) => LinkFailure::Harmless,
            };
            let lasted_ms = failure.lasted_ms();
            ask.past = Past::Parted(Parting { from, since, lasted_ms, is_reported: false });
        });
    }

    /// Handles the end of a session (rule 16).
    pub(in crate::registry) fn disconnect(&mut self, session: SessionId) {
        self.disconnect_account(session);
        let ends = self.now().plus_ms(OFFER_AFTER_RESET_MS.into());
        for at in self.index.requests_of(session) {
            // A client that closed after reading its offer looks the same as a client that has
            // exited. So the offer stands a little longer, in case the client reconnects.
            if self
                .pending_request(at)
                .is_some_and(|ask| matches!(ask.line, ConnectionState::Offered(_)))
            {
                self.edit_request(at, |ask| ask.until = ask.until.min(ends));
            } else {
                self.end_request(at, Ended::HungUp);
            }
        }
    }

    pub(in crate::registry) fn half_close(&mut self, session: SessionId) {
        for at in self.index.requests_of(session) {
            if self.pending_request(at).is_some_and(|ask| ask.line == ConnectionState::Open) {
                self.edit_request(at, |ask| ask.line = ConnectionState::HalfClosed);
            }
        }
    }

    /// Handles the answer to a probe, or the acknowledgement of an offer.
    pub(in crate::registry) fn delivered(&mut self, session: SessionId) {
        if let Some(client) = self.index.accounts.at(session) {
            self.end_probe(client, session);
        }
        for at in self.index.requests_of(session) {
            self.conclude_offer_to(at);
        }
    }

    /// The instance that held the request is gone; its client has the resume grace to reconnect.
    pub(in crate::registry) fn detach(&mut self, at: PendingRef) {
        self.note_request(at, EventKind::Detached);
        let grace_ends = self.now().plus_ms(self.policy().resume_grace_ms);
        self.edit_request(at, |ask| {
            ask.until = ask.until.min(grace_ends);
            if !matches!(ask.line, ConnectionState::Offered(_)) {
                ask.line = ConnectionState::Detached;
            }
        });
    }

    fn note_request(&mut self, at: PendingRef, what: EventKind) {
        let about = [self.socket(at).map(Socket::endpoint), None];
        let session = self.pending_request(at).map(|ask| ask.session);
        self.note(RegistryEvent { about, session, what });
    }

    fn socket(&self, at: PendingRef) -> Option<&Socket> {
        match at {
            PendingRef::Side(serial, part) => Some(self.client(serial)?.socket(part)),
            PendingRef::Caller(serial) => Some(&self.dataset.records.get(serial)?.caller()?.socket),
        }
    }

    /// Returns whether two requests belong to the facing sockets of two neighbours.
    fn face_each_other(&self, a: PendingRef, b: PendingRef) -> bool {
        match (a, b) {
            (PendingRef::Side(left, Part::Head), PendingRef::Side(right, Part::Tail))
            | (PendingRef::Side(right, Part::Tail), PendingRef::Side(left, Part::Head)) => {
                self.neighbour(left, Part::Head) == Some(right)
            }
            (
                PendingRef::Side(..) | PendingRef::Caller(_),
                PendingRef::Side(..) | PendingRef::Caller(_),
            ) => false,
        }
    }
}

/// One of two sockets that become partners.
struct Party {
    at: PendingRef,
    ask: PendingRequest,
    socket: Socket,
    source: Source,
}

/// Returns the response that names a partner, in the format of the request's protocol.
fn message_for(request: &Request, at: PendingRef, ip: Socket) -> Message {
    match (request, at) {
        (Request::Connect, PendingRef::Side(_, part)) => Message::Link { part, ip },
        (Request::Reconnect(_), _) | (Request::Connect, PendingRef::Caller(_)) => {
            Message::Repair { ip }
        }
    }
}
