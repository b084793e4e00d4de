//! Replays how version 0.2.0 tracked pending requests and linked two of them.

use std::net::IpAddr;

use super::Replay;
use crate::{
    base::ids::{Part, RepairId, SessionId, Socket},
    registry::Serial,
    storage::legacy::types::{
        Client, ConnectionState, LinkedBy, PendingRef, PendingRequest, Record, Side,
    },
};

impl Replay {
    /// Returns a pending request with its socket and the source that owns it.
    pub(super) fn party(&self, at: PendingRef) -> Option<(&PendingRequest, &Socket, IpAddr)> {
        match at {
            PendingRef::Side(serial, part) => {
                let client = self.client(serial)?;
                Some((client.side(part).ask()?, client.socket(part), client.source))
            }
            PendingRef::Caller(serial) => {
                let Record::Caller { socket, source, ask } = self.image.records.get(&serial)?
                else {
                    return None;
                };
                Some((ask, socket, *source))
            }
        }
    }

    pub(super) fn ask(&self, at: PendingRef) -> Option<&PendingRequest> {
        self.party(at).map(|(ask, ..)| ask)
    }

    pub(super) fn edit_ask(&mut self, at: PendingRef, change: impl FnOnce(&mut PendingRequest)) {
        let Some((ask, socket, source)) = self.party(at) else { return };
        let (mut ask, socket) = (ask.clone(), socket.clone());
        change(&mut ask);
        match at {
            PendingRef::Side(serial, part) => {
                self.set_side(serial, part, Side::Asking(Box::new(ask)))
            }
            PendingRef::Caller(serial) => {
                self.put(serial, Some(Record::Caller { socket, source, ask }))
            }
        }
    }

    pub(super) fn new_ask(
        &mut self,
        session: SessionId,
        id: Option<RepairId>,
    ) -> Box<PendingRequest> {
        let (number, since) = (self.next_serial(), self.meta().now);
        let until = since.plus_ms(self.meta().policy.ask_ms_max);
        Box::new(PendingRequest { session, number, since, until, id, line: ConnectionState::Open })
    }

    /// Moves a pending request to a new connection. If a partner was already offered, the match is
    /// completed, because the client may have read the offer.
    pub(super) fn take_over(&mut self, at: PendingRef, session: SessionId, id: Option<RepairId>) {
        let offered = self.offered(at);
        let until = self.meta().now.plus_ms(self.meta().policy.ask_ms_max);
        self.edit_ask(at, |ask| {
            (ask.session, ask.id, ask.line, ask.until) =
                (session, id, ConnectionState::Open, until);
        });
        self.index.unsettled_asks.insert(at);
        if let Some(partner) = offered {
            self.conclude(at, partner, LinkedBy::Repair);
        }
    }

    /// Returns the partner whose address is being sent to the half-closed request `to`.
    fn offered(&self, to: PendingRef) -> Option<PendingRef> {
        if let ConnectionState::Offered(partner) = self.ask(to)?.line {
            Some(partner)
        } else {
            None
        }
    }

    pub(super) fn conclude_offer(&mut self, to: PendingRef) {
        if let Some(partner) = self.offered(to) {
            self.conclude(to, partner, LinkedBy::Repair);
        }
    }

    pub(super) fn is_engaged(&self, at: PendingRef) -> bool {
        self.index.offers.contains_key(&at) || self.ask(at).is_none() || self.offered(at).is_some()
    }

    /// Makes two pending requests partners. If either connection is half-closed, it is first
    /// offered the other request's address, and the match completes later.
    pub(super) fn engage(&mut self, a: PendingRef, b: PendingRef, by: LinkedBy) {
        if self.is_engaged(a) || self.is_engaged(b) {
            return;
        }
        let is_half_closed =
            |at| self.ask(at).is_some_and(|ask| ask.line == ConnectionState::HalfClosed);
        match [(a, b), (b, a)].into_iter().find(|(to, _)| is_half_closed(*to)) {
            Some((to, partner)) => {
                self.edit_ask(to, |ask| ask.line = ConnectionState::Offered(partner))
            }
            None => self.conclude(a, b, by),
        }
    }

    /// Makes two pending requests partners: linked if they are neighbours, else paired.
    pub(super) fn conclude(&mut self, a: PendingRef, b: PendingRef, by: LinkedBy) {
        let party =
            |at| self.party(at).map(|(ask, at, source)| (ask.id.clone(), at.clone(), source));
        let (Some(of_a), Some(of_b)) = (party(a), party(b)) else { return };
        let are_neighbours = matches!((a, b), (PendingRef::Side(a, of_a), PendingRef::Side(b, of_b))
            if of_a != of_b && self.index.neighbour(a, of_a) == Some(b));
        let by = match (by, &of_a.0, &of_b.0) {
            (LinkedBy::Gather, ..) => by,
            (_, None, None) => LinkedBy::Join,
            _ => LinkedBy::Repair,
        };
        let since = self.meta().now;
        for (at, (id, socket, source), (_, partner, _)) in [(a, &of_a, &of_b), (b, &of_b, &of_a)] {
            match at {
                PendingRef::Side(serial, part) => self.edit_client(serial, |client| {
                    client.refreshed = since;
                    *client.side_mut(part) = match are_neighbours {
                        true => Side::Linked { since, by },
                        false => Side::Paired { partner: partner.clone(), since },
                    };
                }),
                PendingRef::Caller(serial) => self.put(serial, None),
            }
            if let Some(id) = id {
                self.keep_answer(id.clone(), socket.endpoint(), *source, partner.clone());
            }
        }
    }

    /// Ends a pending request whose client has not disconnected. An offered match is completed,
    /// because the client may have read the offer.
    pub(super) fn give_up(&mut self, at: PendingRef) {
        match self.offered(at) {
            Some(partner) => self.conclude(at, partner, LinkedBy::Repair),
            None => self.withdraw(at),
        }
    }

    /// Cancels a pending request. If its address was offered to a partner, completes that match
    /// instead.
    pub(super) fn withdraw(&mut self, at: PendingRef) {
        if let Some(offered) = self.index.offers.get(&at) {
            return self.conclude(*offered, at, LinkedBy::Repair);
        }
        match at {
            PendingRef::Side(serial, part) => {
                self.set_side(serial, part, Side::Open);
                let is_idle =
                    |it: &Client| it.head_side == Side::Open && it.tail_side == Side::Open;
                if self.client(serial).is_some_and(|client| !client.is_out && is_idle(client)) {
                    self.put(serial, None);
                }
            }
            PendingRef::Caller(serial) => self.put(serial, None),
        }
    }

    pub(super) fn set_side(&mut self, serial: Serial, part: Part, side: Side) {
        self.edit_client(serial, |client| *client.side_mut(part) = side);
    }
}
