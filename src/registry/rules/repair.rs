//! Handles RECONNECT: a socket has lost its neighbour and asks for a new one.

use std::sync::Arc;

use crate::{
    base::ids::{Part, RepairId, SessionId, Socket, Source},
    registry::{
        AfterSend, Caller, Ended, EventKind, Message, Past, PendingRef, Record, Refusal, Registry,
        RegistryEvent, Request, Serial, Side,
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
        let owned = self.find_owned(source, orphan);
        if let Some((serial, _)) = owned {
            self.mark_active(serial, session);
            // It may have begun to wait before it joined its chain.
            if let Some((before, _)) = self.caller(id, orphan).filter(|(_, of)| *of == source) {
                self.give_up(before, Ended::Superseded);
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
            None => self.call(session, source, id, orphan),
        }
    }

    /// Returns the client and the side of a socket, if legacy requests from `source` may speak for
    /// it.
    pub(in crate::registry) fn find_owned(
        &self,
        source: Source,
        socket: &Socket,
    ) -> Option<(Serial, Part)> {
        self.find(socket.endpoint()).filter(|(serial, _)| self.owns(source, *serial))
    }

    /// Returns whether a legacy request from this source may speak for a client (rule 1).
    pub(in crate::registry) fn owns(&self, source: Source, client: Serial) -> bool {
        let is_its = self.client(client).is_some_and(|client| client.source == source);
        is_its && self.account_of(client).is_none()
    }

    /// Returns the wait of a socket that no chain knows under this id, and its owner.
    pub(in crate::registry) fn caller(
        &self,
        id: &RepairId,
        orphan: &Socket,
    ) -> Option<(PendingRef, Source)> {
        self.index.requests_with(id).find_map(|at| match at {
            PendingRef::Caller(serial) => {
                let caller = self.image.records.get(serial)?.caller()?;
                let is_its = caller.socket.endpoint() == orphan.endpoint();
                is_its.then_some((at, caller.source))
            }
            PendingRef::Side(..) => None,
        })
    }

    /// Returns the earlier answer to this caller under this id, if it still holds.
    fn replay_response(
        &mut self,
        source: Source,
        id: &RepairId,
        orphan: &Socket,
        owned: Option<(Serial, Part)>,
    ) -> Option<Socket> {
        let serial = *self.index.answers.get(&(orphan.endpoint(), source, id.clone()))?;
        let Record::Answer(answer) = self.image.records.get(serial)? else { return None };
        let partner = answer.partner.clone();
        let holds = owned.is_none_or(|(serial, part)| {
            let is_same = |now: &Socket| now.endpoint() == partner.endpoint();
            self.partner(serial, part).is_some_and(is_same) && !self.is_doubted(serial, part)
        });
        if holds {
            return Some(partner);
        }
        self.remove(serial);
        None
    }

    /// Returns whether the partner of a client's socket was reported by its other neighbour, or cut
    /// off, since the two are partners.
    pub(in crate::registry) fn is_doubted(&self, serial: Serial, part: Part) -> bool {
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
        if self.ask(at).is_some() {
            return self.take_over(at, session, request);
        }
        self.part(serial, part, true, Some(session));
        self.begin_request(serial, part, session, request);
    }

    /// A socket that no chain knows waits for the other one with the same id, as in the seed.
    fn call(&mut self, session: SessionId, source: Source, id: &RepairId, orphan: &Socket) {
        match self.caller(id, orphan) {
            Some((at, owner)) if owner == source => {
                return self.take_over(at, session, Request::Reconnect(id.clone()));
            }
            Some(_) => return self.refuse(session, Refusal::NotOwner, [Some(orphan), None]),
            None => {}
        }
        self.admit_caller(source);
        let ask = self.new_request(session, Request::Reconnect(id.clone()), Past::Lost);
        self.insert(Record::Caller(Caller { socket: orphan.clone(), source, ask }));
    }

    /// Returns the partner that an id gave to a socket that no chain knew, if it still has it.
    pub(in crate::registry) fn partner_by_id(
        &self,
        socket: &Socket,
        source: Source,
    ) -> Option<Socket> {
        let (socket, first) = (socket.endpoint(), RepairId(Arc::from("")));
        let answers = self.index.answers.range((socket, source, first)..);
        let answers = answers.take_while(|((of, by, _), _)| (*of, *by) == (socket, source));
        let newest = answers.map(|(_, serial)| *serial).max()?;
        let Record::Answer(answer) = self.image.records.get(newest)? else { return None };
        let has_it = |(serial, part)| match self.client(serial).map(|client| client.side(part)) {
            Some(Side::Paired { partner, .. }) => partner.endpoint() == socket,
            Some(Side::Open(_) | Side::Asking(_) | Side::Linked { .. }) | None => false,
        };
        let holds = self.find(answer.partner.endpoint()).is_none_or(has_it);
        holds.then(|| answer.partner.clone())
    }

    /// Ends a pending request without a partner, unless an offer stands.
    pub(in crate::registry) fn give_up(&mut self, at: PendingRef, why: Ended) {
        let Some(session) = self.ask(at).map(|ask| ask.session) else { return };
        let unanswered = why == Ended::HungUp || !self.is_engaged(at);
        self.withdraw(at, why);
        if unanswered && !self.index.has_requests(session) {
            self.release(session, why.into());
        }
    }
}
