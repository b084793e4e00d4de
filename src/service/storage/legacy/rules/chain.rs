//! Replays how clients joined, resumed and were removed from the chain in version 0.2.0.

use std::{collections::BTreeSet, net::IpAddr};

use super::{PARTS, Replay, index::Held};
use crate::{
    base::ids::{ChainName, Part, SessionId, Socket},
    registry::Serial,
    storage::legacy::types::{Client, LinkedBy, Meta, PendingRef, Record, Side},
};

impl Replay {
    pub(super) fn connect(
        &mut self,
        session: SessionId,
        source: IpAddr,
        head: Socket,
        tail: Socket,
    ) {
        let held = [&head, &tail].map(|socket| self.index.sockets.get(&socket.endpoint()).copied());
        let holders: BTreeSet<Serial> = held.iter().flatten().map(|(serial, _)| *serial).collect();
        if holders.iter().any(|it| self.client(*it).is_some_and(|client| client.source != source)) {
            return;
        }
        if let [Some((known, Part::Head)), Some((same, Part::Tail))] = held
            && known == same
        {
            return self.resume(known, session);
        }
        let Meta { now, policy, .. } = *self.meta();
        // Earlier clients with either socket are removed below, so they do not count against the
        // limits.
        let bound = |max: u64| max.saturating_add(holders.len() as u64);
        if self.index.sockets.len() as u64 / 2 >= bound(policy.clients_max)
            || self.index.holds(source, Held::Client, bound(policy.clients_per_source_max))
        {
            return;
        }
        let is_first = self.index.members.is_empty();
        holders.into_iter().for_each(|holder| self.forget(holder));
        let mut ask = || Side::Asking(self.new_ask(session, None));
        let tail_side = if is_first { Side::Open } else { ask() };
        let head_side = ask();
        self.insert(Record::Client(Client {
            chain: ChainName::default(),
            head,
            tail,
            source,
            joined: now,
            refreshed: now,
            session,
            is_out: false,
            head_side,
            tail_side,
        }));
    }

    fn resume(&mut self, serial: Serial, session: SessionId) {
        PARTS.into_iter().for_each(|part| self.conclude_offer(PendingRef::Side(serial, part)));
        let serial = self.back_in_path(serial);
        self.hear_from(serial, session);
        for part in PARTS {
            let is_open = self.client(serial).is_some_and(|it| *it.side(part) == Side::Open);
            if is_open && (part == Part::Head || self.index.neighbour(serial, part).is_some()) {
                let ask = self.new_ask(session, None);
                self.set_side(serial, part, Side::Asking(ask));
            }
        }
        for at in PARTS.map(|part| PendingRef::Side(serial, part)) {
            if self.ask(at).is_some() {
                self.take_over(at, session, None);
            }
        }
    }

    /// If the client was removed from the chain, appends it at the tip under a new serial.
    pub(super) fn back_in_path(&mut self, serial: Serial) -> Serial {
        let Some(out) = self.client(serial).filter(|it| it.is_out).cloned() else { return serial };
        self.put(serial, None);
        let now = self.meta().now;
        self.insert(Record::Client(Client { is_out: false, joined: now, refreshed: now, ..out }))
    }

    pub(super) fn hear_from(&mut self, serial: Serial, session: SessionId) {
        let now = self.meta().now;
        self.edit_client(serial, |client| (client.refreshed, client.session) = (now, session));
    }

    /// Returns the neighbour that a socket is linked with.
    pub(super) fn linked_with(&self, serial: Serial, part: Part) -> Option<Serial> {
        self.client(serial).filter(|client| client.side(part).is_linked())?;
        self.index.neighbour(serial, part)
    }

    pub(super) fn take_out(&mut self, serial: Serial) {
        for at in PARTS.map(|part| PendingRef::Side(serial, part)) {
            if let Some(offered) = self.index.offers.get(&at) {
                self.conclude(*offered, at, LinkedBy::Repair);
            }
        }
        for part in PARTS {
            if let Some(neighbour) = self.linked_with(serial, part) {
                self.set_side(neighbour, part.opposite(), Side::Open);
            }
        }
        let now = self.meta().now;
        self.edit_client(serial, |client| {
            (client.tail_side, client.head_side) = (Side::Open, Side::Open);
            (client.is_out, client.refreshed) = (true, now);
        });
    }

    /// Removes a record of any kind.
    pub(super) fn forget(&mut self, serial: Serial) {
        if self.index.members.contains(&serial) {
            self.take_out(serial);
        }
        self.put(serial, None);
    }

    pub(super) fn settle_place(&mut self, place: Serial) {
        // The first client has no older neighbour, so end the pending CONNECT of its tail.
        if let Some(first) = self.index.members.first().copied().filter(|first| place <= *first) {
            let at = PendingRef::Side(first, Part::Tail);
            if !self.is_engaged(at) && self.ask(at).is_some_and(|ask| ask.id.is_none()) {
                self.set_side(first, Part::Tail, Side::Open);
            }
        }
        if let Some((left, Part::Head)) = self.index.asks.range(..(place, Part::Tail)).next_back() {
            self.settle_head(*left);
        }
        self.settle_head(place);
    }

    /// If the head of `left` waits for a partner, and the next waiting socket is a tail, returns
    /// that tail's client.
    fn facing(&self, left: Serial) -> Option<Serial> {
        let mut asks = self.index.asks.range((left, Part::Head)..).copied();
        asks.next().filter(|first| *first == (left, Part::Head))?;
        asks.next().filter(|(_, part)| *part == Part::Tail).map(|(right, _)| right)
    }

    /// Links the head of `left` with the next waiting tail. If unresponsive clients lie between
    /// them, instead starts the gather timer, which removes those clients when it expires.
    fn settle_head(&mut self, left: Serial) {
        self.index.gather_at(left, None);
        let Some(right) = self.facing(left) else { return };
        let (a, b) = (PendingRef::Side(left, Part::Head), PendingRef::Side(right, Part::Tail));
        if self.index.neighbour(left, Part::Head) == Some(right) {
            self.engage(a, b, LinkedBy::Join);
        } else if !self.is_engaged(a) && !self.is_engaged(b) {
            let since = [a, b].iter().filter_map(|at| Some(self.ask(*at)?.since)).max();
            let deadline = since.map(|since| since.plus_ms(self.meta().policy.gather_ms));
            self.index.gather_at(left, deadline);
        }
    }

    /// Removes the unresponsive clients after `left`, and links the clients on both sides of the
    /// gap.
    pub(super) fn gather(&mut self, left: Serial) {
        self.index.gather_at(left, None);
        let Some(right) = self.facing(left) else { return };
        let silent: Vec<Serial> = self.index.members.range(left..right).skip(1).copied().collect();
        silent.into_iter().for_each(|serial| self.take_out(serial));
        let (a, b) = (PendingRef::Side(left, Part::Head), PendingRef::Side(right, Part::Tail));
        self.engage(a, b, LinkedBy::Gather);
    }
}
