//! The rules of version 0.2.0, reduced to their changes to the records. They produce no responses
//! or events, and support one chain. The current rules would link different sockets for the same
//! entries, and so contradict responses that clients have received.
//!
//! Do not change this code, not even the order of its steps. The order decides the serials, and
//! which pending requests (*asks*) are paired.

mod asks;
mod chain;
mod index;
mod repair;

use self::index::{Index, Timer};
use super::types::{Client, Command, ConnectionState, Dataset, Meta, PendingRef, Proposal, Record};
use crate::{
    base::ids::{Incarnation, InstanceId, Part, PeerId, SessionId, Timestamp},
    registry::Serial,
};

/// The number of EMNet ids.
const PEER_IDS: u32 = 1_000_000;

/// A client's sockets in chain order, from the oldest end to the tip.
const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// A registry that entries are applied to.
pub(super) struct Replay {
    pub(super) image: Dataset,
    index: Index,
}

impl Replay {
    pub(super) fn new(image: Dataset) -> Self {
        let mut replay = Self { index: Index::build(&image), image };
        replay.settle();
        replay
    }

    pub(super) fn apply(&mut self, proposal: Proposal) {
        self.advance(proposal.at);
        if let Some((instance, incarnation, number)) = proposal.batch {
            let known = self.image.meta.instances.entry(instance).or_default();
            if known.0 != incarnation || known.1.checked_add(1) != Some(number) {
                return; // the batch is stale, repeated or out of order
            }
            known.1 = number;
        }
        for command in proposal.commands {
            self.advance(proposal.at);
            self.execute(command);
            self.settle();
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::AddPeer { address, candidate, .. } => self.add_peer(address, candidate),
            Command::AskIp { id, .. } => {
                if let Some(serial) = self.index.peers.get(&id) {
                    self.put(*serial, None);
                }
            }
            Command::Connect { session, source, head, tail, .. } => {
                self.connect(session, source, head, tail);
            }
            Command::Delivered(session) => {
                self.index.asks_of(session).into_iter().for_each(|at| self.conclude_offer(at));
            }
            Command::Disconnect(session) => {
                self.index.asks_of(session).into_iter().for_each(|at| self.withdraw(at));
            }
            Command::HalfClose(session) => {
                for at in self.index.asks_of(session) {
                    if self.ask(at).is_some_and(|ask| ask.line == ConnectionState::Open) {
                        self.edit_ask(at, |ask| ask.line = ConnectionState::HalfClosed);
                    }
                }
            }
            Command::Reconnect { session, source, id, orphan } => {
                self.reconnect(session, source, id, orphan);
            }
            Command::SetPolicy(policy) if policy != self.meta().policy => {
                self.image.meta.policy = policy;
                self.index = Index::build(&self.image);
            }
            Command::Start(instance, incarnation) => self.start(instance, incarnation),
            Command::SetPolicy(_) | Command::Tick => {}
        }
    }

    /// Advances log time, and fires the due timers in deadline order.
    fn advance(&mut self, at: Timestamp) {
        let now = self.meta().now.max(at);
        while let Some((deadline, timer)) = self.index.pop_timer(now) {
            self.image.meta.now = self.meta().now.max(deadline);
            match timer {
                Timer::Ask(ask) => self.give_up(ask),
                Timer::Forget(serial) => self.forget(serial),
                Timer::Gather(left) => self.gather(left),
            }
            self.settle();
        }
        self.image.meta.now = now;
    }

    /// Starts a new incarnation. Pending requests of earlier incarnations expire after the resume
    /// grace at the latest.
    fn start(&mut self, instance: InstanceId, incarnation: Incarnation) {
        let known = self.image.meta.instances.entry(instance).or_default();
        if incarnation <= known.0 {
            return;
        }
        *known = (incarnation, 0);
        let grace_ends = self.meta().now.plus_ms(self.meta().policy.resume_grace_ms);
        let first = |incarnation| SessionId { instance, incarnation, connection: 0 };
        for at in self.index.asks_between(first(Incarnation(0)), first(incarnation)) {
            self.edit_ask(at, |ask| {
                ask.until = ask.until.min(grace_ends);
                if !matches!(ask.line, ConnectionState::Offered(_)) {
                    ask.line = ConnectionState::Detached;
                }
            });
        }
    }

    fn add_peer(&mut self, address: String, candidate: PeerId) {
        let Meta { now, policy, .. } = *self.meta();
        let ids = (candidate.0 % PEER_IDS..PEER_IDS).chain(0..PEER_IDS).map(PeerId);
        if (self.index.peers.len() as u64) < policy.peers_max
            && let Some(id) = ids.into_iter().find(|id| !self.index.peers.contains_key(id))
        {
            self.insert(Record::Peer { id, address, until: now.plus_ms(policy.retention_ms) });
        }
    }

    /// Links or pairs the pending requests that the last change has made eligible.
    fn settle(&mut self) {
        loop {
            if let Some(at) = self.index.unsettled_asks.pop_first() {
                self.index.unsettled_ids.extend(self.ask(at).and_then(|ask| ask.id.clone()));
                if let PendingRef::Side(serial, _) = at
                    && self.client(serial).is_some()
                {
                    self.index.unsettled_places.insert(serial);
                }
            } else if let Some(id) = self.index.unsettled_ids.pop_first() {
                self.settle_id(&id);
            } else if let Some(place) = self.index.unsettled_places.pop_first() {
                self.settle_place(place);
            } else {
                return;
            }
        }
    }

    fn meta(&self) -> &Meta {
        &self.image.meta
    }

    fn client(&self, serial: Serial) -> Option<&Client> {
        if let Record::Client(client) = self.image.records.get(&serial)? {
            Some(client)
        } else {
            None
        }
    }

    fn next_serial(&mut self) -> Serial {
        let serial = self.meta().next_serial;
        self.image.meta.next_serial.0 = serial.0.saturating_add(1);
        serial
    }

    fn insert(&mut self, record: Record) -> Serial {
        let serial = self.next_serial();
        self.put(serial, Some(record));
        serial
    }

    /// Replaces or removes a record; every change goes through here, so that the index follows.
    fn put(&mut self, serial: Serial, new: Option<Record>) {
        let old = self.image.records.remove(&serial);
        self.index.update(serial, old.as_ref(), new.as_ref(), &self.image.meta.policy);
        self.image.records.extend(new.map(|new| (serial, new)));
    }

    fn edit_client(&mut self, serial: Serial, change: impl FnOnce(&mut Client)) {
        if let Some(mut client) = self.client(serial).cloned() {
            change(&mut client);
            self.put(serial, Some(Record::Client(client)));
        }
    }
}
