//! Handles the legacy RECONNECT: a socket has lost its partner and asks for a new partner (rules 7,
//! 13 and 14).
//!
//! The service cannot tell whether its response arrived, so a retry with the same repair id gets
//! the cached response and reports nobody. A request affects a chain only if its source owns the
//! socket. Any other request becomes a *caller*, which can only be paired by its id.

use std::sync::Arc;

use crate::{
    base::ids::{Endpoint, Part, RepairId, SessionId, Socket, Source},
    registry::{
        AfterSend, Caller, Client, Ended, EventKind, Message, Past, PendingRef, Player, Record,
        RefusalCause, Registry, RegistryEvent, Request, Serial, Side,
    },
};

impl Registry {
    pub(in crate::registry) fn reconnect(
        &mut self,
        session: SessionId,
        source: Source,
        id: &RepairId,
        orphan: &Socket,
    ) {
        // As an unknown socket, a node's socket could be paired with a plain JSON client (rule 45).
        let is_kept_by_node = |(it, _)| self.is_node(it) && !self.yields_sockets_to(it, source);
        if self.rules().separates_kinds()
            && self.find(orphan.endpoint()).is_some_and(is_kept_by_node)
        {
            return self.refuse_repair(session, source, orphan);
        }
        let owned = self.find_owned(source, orphan);
        if let Some((serial, _)) = owned {
            self.mark_active(serial, session);
            // The socket may have begun to wait as a caller before its client joined. This request
            // replaces that earlier request (rule 13).
            if let Some((before, _)) = self.caller(id, orphan).filter(|(_, of)| *of == source) {
                self.end_request_and_release(before, Ended::Superseded);
            }
        }
        if owned.is_some_and(|socket| self.is_superseded_id(source, id, orphan, socket)) {
            return self.ignore_superseded(session, orphan, owned);
        }
        if let Some(partner) = self.replay_response(source, id, orphan, owned) {
            return self.tell(session, Message::Repair { ip: partner }, AfterSend::Close);
        }
        self.note(RegistryEvent {
            about: [Some(orphan.endpoint()), None],
            session: Some(session),
            what: EventKind::Asked(id.clone()),
        });
        match owned {
            Some((serial, part)) => self.repair(serial, part, session, id),
            None => self.wait_as_caller(session, source, id, orphan),
        }
    }

    /// Returns the client that has this socket, and whether it is the head or the tail. Returns
    /// `None` unless `source` owns that client.
    pub(in crate::registry) fn find_owned(
        &self,
        source: Source,
        socket: &Socket,
    ) -> Option<(Serial, Part)> {
        self.find(socket.endpoint()).filter(|(serial, _)| self.owns(source, *serial))
    }

    /// Returns whether legacy requests from `source` may act for a client (rule 1). They never may
    /// for a protocol 2 client, which belongs to the holder of its secret.
    pub(in crate::registry) fn owns(&self, source: Source, client: Serial) -> bool {
        let is_its = self.client(client).is_some_and(|client| client.source == source);
        is_its && self.account_of(client).is_none()
    }

    /// Returns the caller that waits with this repair id and socket, and the source that owns it.
    pub(in crate::registry) fn caller(
        &self,
        id: &RepairId,
        orphan: &Socket,
    ) -> Option<(PendingRef, Source)> {
        self.index.requests_with(id).find_map(|at| match at {
            PendingRef::Caller(serial) => {
                let caller = self.dataset.records.get(serial)?.caller()?;
                let is_its = caller.socket.endpoint() == orphan.endpoint();
                is_its.then_some((at, caller.source))
            }
            PendingRef::Side(..) => None,
        })
    }

    /// Rule 14: returns the cached partner for a retried RECONNECT. If the socket's partner has
    /// changed or become suspect since, the cached response is deleted and the request counts as
    /// new.
    fn replay_response(
        &mut self,
        source: Source,
        id: &RepairId,
        orphan: &Socket,
        owned: Option<(Serial, Part)>,
    ) -> Option<Socket> {
        let serial = *self.index.answers.get(&(orphan.endpoint(), source, id.clone()))?;
        let Record::Answer(answer) = self.dataset.records.get(serial)? else { return None };
        let partner = answer.partner.clone();
        let holds = owned.is_none_or(|(serial, part)| {
            let is_same = |now: &Socket| now.endpoint() == partner.endpoint();
            self.partner(serial, part).is_some_and(is_same)
                && !self.is_partner_suspect(serial, part)
        });
        if holds {
            return Some(partner);
        }
        self.remove(serial);
        None
    }

    /// Returns whether the partner of a client's socket was reported by its other neighbour, or was
    /// cut off, since the two became partners.
    pub(in crate::registry) fn is_partner_suspect(&self, serial: Serial, part: Part) -> bool {
        let Some(
            Side::Linked { since: partners_since, .. } | Side::Paired { since: partners_since, .. },
        ) = self.client(serial).map(|client| client.side(part))
        else {
            return false;
        };
        let owner = self.partner(serial, part).and_then(|socket| self.find(socket.endpoint()));
        let Some((owner, _)) = owner else { return false };
        let is_reported = |part| {
            let side = self.client(owner).map(|client| client.side(part));
            let reported = side.and_then(Side::reported_at);
            reported.is_some_and(|since| since >= *partners_since)
        };
        let is_cut = self.cut_of(owner).is_some_and(|cut| cut.since >= *partners_since);
        is_cut || is_reported(Part::Tail) || is_reported(Part::Head)
    }

    /// Returns the partner of a client's socket, if it has one.
    pub fn partner(&self, serial: Serial, part: Part) -> Option<&Socket> {
        match self.client(serial)?.side(part) {
            Side::Linked { .. } => {
                let neighbour = self.neighbour(serial, part)?;
                Some(self.client(neighbour)?.socket(part.opposite()))
            }
            Side::Paired { partner, .. } => Some(partner),
            Side::Open(_) | Side::Asking(_) => None,
        }
    }

    /// A socket has lost its partner: ends the link on both sides, and starts a pending request.
    fn repair(&mut self, serial: Serial, part: Part, session: SessionId, id: &RepairId) {
        let at = PendingRef::Side(serial, part);
        let request = Request::Reconnect(id.clone());
        if self.pending_request(at).is_some() {
            return self.move_request(at, session, request);
        }
        self.end_partnership(serial, part, true, Some(session));
        self.begin_request(serial, part, session, request);
    }

    fn refuse_repair(&mut self, session: SessionId, source: Source, orphan: &Socket) {
        let player = Player { sockets: [Some(orphan.endpoint()), None], ..Player::at(source) };
        self.refuse(session, player, RefusalCause::NotOwner);
    }

    /// Rule 13: an unknown socket waits for another socket with the same repair id, as in the
    /// original implementation.
    fn wait_as_caller(
        &mut self,
        session: SessionId,
        source: Source,
        id: &RepairId,
        orphan: &Socket,
    ) {
        match self.caller(id, orphan) {
            Some((at, owner)) if owner == source => {
                return self.move_request(at, session, Request::Reconnect(id.clone()));
            }
            Some(_) => return self.refuse_repair(session, source, orphan),
            None => {}
        }
        self.admit_caller(source);
        let ask = self.new_request(session, Request::Reconnect(id.clone()), Past::Lost);
        self.insert(Record::Caller(Caller { socket: orphan.clone(), source, ask }));
    }

    /// Returns the partner that a socket got by a repair id before its client joined. Returns
    /// `None` if that partner belongs to a client and is no longer paired with this socket.
    pub(in crate::registry) fn partner_by_id(
        &self,
        socket: &Socket,
        source: Source,
    ) -> Option<Socket> {
        let socket = socket.endpoint();
        let newest = self.answers_for(socket, source).max()?;
        let Record::Answer(answer) = self.dataset.records.get(newest)? else { return None };
        let has_it = |(serial, part)| match self.client(serial).map(|client| client.side(part)) {
            Some(Side::Paired { partner, .. }) => partner.endpoint() == socket,
            Some(Side::Open(_) | Side::Asking(_) | Side::Linked { .. }) | None => false,
        };
        let holds = self.find(answer.partner.endpoint()).is_none_or(has_it);
        holds.then(|| answer.partner.clone())
    }

    /// Returns the records of the responses that are cached for a socket and a source.
    fn answers_for(&self, socket: Endpoint, source: Source) -> impl Iterator<Item = Serial> + '_ {
        let answers = self.index.answers.range((socket, source, RepairId(Arc::from("")))..);
        let answers = answers.take_while(move |((of, by, _), _)| (*of, *by) == (socket, source));
        answers.map(|(_, serial)| *serial)
    }

    /// Rule 14: deletes the cached responses for a removed client's sockets, and the responses that
    /// name these sockets. Otherwise a client that joins later with the same socket would inherit a
    /// partner that is gone.
    pub(in crate::registry) fn forget_answers_of(&mut self, removed: &Client) {
        if !self.rules().forgets_answers_of_removed() {
            return;
        }
        for socket in removed.sockets().into_iter().flatten() {
            for answer in Vec::from_iter(self.answers_for(socket, removed.source)) {
                self.remove(answer);
            }
            self.forget_answers_naming(socket);
        }
    }

    /// Deletes the cached responses whose partner is `socket`. A client keeps its responses, by
    /// which rule 25 recognises a delayed copy of its request.
    pub(super) fn forget_answers_naming(&mut self, socket: Endpoint) {
        let naming = self.index.answers_by_partner.from((socket, Serial(0)));
        let naming = naming.take_while(|(named, _)| *named == socket).map(|(_, serial)| serial);
        for answer in Vec::from_iter(naming.filter(|answer| !self.is_answer_for_client(*answer))) {
            self.remove(answer);
        }
    }

    fn is_answer_for_client(&self, answer: Serial) -> bool {
        let Some(Record::Answer(answer)) = self.dataset.records.get(answer) else { return false };
        self.find(answer.socket).is_some_and(|(client, _)| self.owns(answer.source, client))
    }

    /// Ends a pending request like [`Self::end_request`], and closes its session if that has no
    /// other request. If an offer is concluded instead, sending the response closes the session.
    pub(in crate::registry) fn end_request_and_release(&mut self, at: PendingRef, why: Ended) {
        let Some(session) = self.pending_request(at).map(|ask| ask.session) else { return };
        let unanswered = why == Ended::HungUp || !self.is_engaged(at);
        self.end_request(at, why);
        if unanswered && !self.index.has_requests(session) {
            self.release(session, why.into());
        }
    }
}
