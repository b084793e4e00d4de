//! Replays RECONNECT as version 0.2.0 handled it, including the responses cached for retries.

use std::net::IpAddr;

use super::{Replay, index::Held};
use crate::{
    base::ids::{Endpoint, Part, RepairId, SessionId, Socket},
    registry::Serial,
    storage::legacy::types::{LinkedBy, Meta, PendingRef, Record, Side},
};

impl Replay {
    pub(super) fn reconnect(
        &mut self,
        session: SessionId,
        source: IpAddr,
        id: RepairId,
        orphan: Socket,
    ) {
        let socket = orphan.endpoint();
        let held = self.index.sockets.get(&socket).copied();
        let owned = held.filter(|(it, _)| self.client(*it).is_some_and(|it| it.source == source));
        let caller = self.caller(&id, socket);
        if let Some((serial, _)) = owned {
            self.hear_from(serial, session);
            // The socket may still have a pending request from before it joined the chain.
            if let Some((before, _)) = caller.filter(|(_, owner)| *owner == source) {
                self.give_up(before);
            }
        }
        if let Some(answer) = self.index.answers.get(&(id.clone(), socket, source)).copied() {
            let holds = |(serial, part)| {
                matches!(self.image.records.get(&answer), Some(Record::Answer { partner, .. })
                    if self.partner(serial, part) == Some(partner.endpoint()))
            };
            if owned.is_none_or(holds) {
                return; // a retry, which got the same answer
            }
            self.put(answer, None);
        }
        let policy = self.meta().policy;
        match (owned, caller) {
            (Some((serial, part)), _) => self.repair(serial, part, session, id),
            (None, Some((at, owner))) if owner == source => self.take_over(at, session, Some(id)),
            (None, None)
                if (self.index.waiting.len() as u64) < policy.repairs_max
                    && !self.index.holds(source, Held::Caller, policy.repairs_per_source_max) =>
            {
                let ask = *self.new_ask(session, Some(id));
                self.insert(Record::Caller { socket: orphan, source, ask });
            }
            (None, _) => {} // refused
        }
    }

    /// Returns the pending request with this repair id from a socket outside the chain, and its
    /// source.
    fn caller(&self, id: &RepairId, socket: Endpoint) -> Option<(PendingRef, IpAddr)> {
        self.index.asks_with(id).into_iter().find_map(|at| {
            let (_, own, source) = self.party(at)?;
            (matches!(at, PendingRef::Caller(_)) && own.endpoint() == socket)
                .then_some((at, source))
        })
    }

    fn partner(&self, serial: Serial, part: Part) -> Option<Endpoint> {
        if let Side::Paired { partner, .. } = self.client(serial)?.side(part) {
            return Some(partner.endpoint());
        }
        Some(self.client(self.linked_with(serial, part)?)?.socket(part.opposite()).endpoint())
    }

    /// Removes the lost neighbour from the chain, and makes the socket wait for a new partner.
    fn repair(&mut self, serial: Serial, part: Part, session: SessionId, id: RepairId) {
        let serial = self.back_in_path(serial);
        if let Some(lost) = self.linked_with(serial, part) {
            self.take_out(lost);
        }
        if self.ask(PendingRef::Side(serial, part)).is_some() {
            return self.take_over(PendingRef::Side(serial, part), session, Some(id));
        }
        let ask = self.new_ask(session, Some(id));
        self.set_side(serial, part, Side::Asking(ask));
    }

    pub(super) fn keep_answer(
        &mut self,
        id: RepairId,
        socket: Endpoint,
        source: IpAddr,
        partner: Socket,
    ) {
        let Meta { now, policy, .. } = *self.meta();
        if let Some(old) = self.index.answers.get(&(id.clone(), socket, source)) {
            self.put(*old, None);
        }
        let until = now.plus_ms(policy.retention_ms);
        self.insert(Record::Answer { id, socket, source, partner, until });
        while self.index.answers.len() as u64 > policy.repairs_max
            && let Some(oldest) = self.index.answers_by_age.first()
        {
            self.put(*oldest, None);
        }
    }

    /// Pairs the sockets that wait with the same repair id.
    pub(super) fn settle_id(&mut self, id: &RepairId) {
        let mut waiting = self.index.asks_with(id);
        waiting.retain(|at| !self.is_engaged(*at));
        for (position, a) in waiting.iter().enumerate() {
            for b in &waiting[position + 1..] {
                if !self.is_same_party(*a, *b) {
                    self.engage(*a, *b, LinkedBy::Repair);
                }
            }
        }
    }

    /// Returns whether two pending requests come from the same socket or client. `a` must sort
    /// before `b`, and clients sort before callers (sockets outside the chain).
    fn is_same_party(&self, a: PendingRef, b: PendingRef) -> bool {
        let PendingRef::Side(client, part) = a else { return false };
        if let PendingRef::Side(other, _) = b {
            return client == other;
        }
        let (Some(owner), Some((_, socket, source))) = (self.client(client), self.party(b)) else {
            return false;
        };
        let holder = self.index.sockets.get(&socket.endpoint());
        holder.is_some_and(|held| held.0 == client && (held.1 == part || owner.source == source))
    }
}
