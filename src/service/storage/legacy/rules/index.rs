//! The indexes that the replay of a 0.2.0 log needs, derived from the records.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Bound::{Excluded, Unbounded},
};

use crate::{
    base::ids::{Endpoint, Part, PeerId, RepairId, SessionId, Timestamp, is_local},
    registry::Serial,
    storage::legacy::types::{
        ConnectionState, Dataset, PendingRef, PendingRequest, Policy, Record,
    },
};

/// The first [`PendingRef`] in order.
const LOWEST: PendingRef = PendingRef::Side(Serial(0), Part::Tail);

/// An index entry that is derived from a record.
#[derive(PartialEq)]
enum Key {
    Socket(Endpoint, Part),
    Member,
    Ask(Part),
    /// A member whose head is not linked. The key is never looked up, but adding or removing it
    /// makes `settle` check the client again.
    Loose,
    Session(SessionId, PendingRef),
    Waiting(RepairId, PendingRef),
    Holding(IpAddr, Held),
    Answer(RepairId, Endpoint, IpAddr),
    Offer(PendingRef, PendingRef),
    Peer(PeerId),
    Timer(Timestamp, Timer),
}

/// The kinds of record that count against the quota of a source address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Held {
    Client,
    Caller,
}

/// Timers with the same deadline fire in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Timer {
    Ask(PendingRef),
    Forget(Serial),
    Gather(Serial),
}

#[derive(Default)]
pub(super) struct Index {
    pub(super) sockets: BTreeMap<Endpoint, (Serial, Part)>,
    /// The clients in the chain, oldest first.
    pub(super) members: BTreeSet<Serial>,
    /// The client sockets that wait for a partner, in chain order.
    pub(super) asks: BTreeSet<(Serial, Part)>,
    pub(super) waiting: BTreeSet<(RepairId, PendingRef)>,
    pub(super) answers: BTreeMap<(RepairId, Endpoint, IpAddr), Serial>,
    pub(super) answers_by_age: BTreeSet<Serial>,
    /// Maps each pending request whose address is being sent to a half-closed partner to that
    /// partner.
    pub(super) offers: BTreeMap<PendingRef, PendingRef>,
    pub(super) peers: BTreeMap<PeerId, Serial>,
    pub(super) unsettled_places: BTreeSet<Serial>,
    pub(super) unsettled_asks: BTreeSet<PendingRef>,
    pub(super) unsettled_ids: BTreeSet<RepairId>,
    sessions: BTreeSet<(SessionId, PendingRef)>,
    holdings: BTreeMap<(IpAddr, Held), u64>,
    gathers: BTreeMap<Serial, Timestamp>,
    timers: BTreeSet<(Timestamp, Timer)>,
}

impl Index {
    /// Builds the index from the records. Gather timers, which remove unresponsive clients, are not
    /// stored, so clients with a waiting head are marked as unsettled, and `settle` recreates their
    /// timers.
    pub(super) fn build(dataset: &Dataset) -> Self {
        let mut index = Self::default();
        for (serial, record) in &dataset.records {
            for key in keys(*serial, record, &dataset.meta.policy) {
                index.set(*serial, &key, true);
            }
        }
        let heads = index.asks.iter().filter(|(_, part)| *part == Part::Head);
        index.unsettled_places = heads.map(|(serial, _)| *serial).collect();
        index.unsettled_ids.clear();
        index
    }

    pub(super) fn update(
        &mut self,
        serial: Serial,
        old: Option<&Record>,
        new: Option<&Record>,
        policy: &Policy,
    ) {
        let [old, new] = [old, new].map(|it| it.map_or_default(|it| keys(serial, it, policy)));
        old.iter().filter(|key| !new.contains(key)).for_each(|key| self.set(serial, key, false));
        new.iter().filter(|key| !old.contains(key)).for_each(|key| self.set(serial, key, true));
    }

    /// Adds or removes a key, and marks the affected clients, requests and repair ids for `settle`.
    fn set(&mut self, serial: Serial, key: &Key, on: bool) {
        if matches!(key, Key::Member | Key::Ask(_) | Key::Loose) {
            self.unsettled_places.insert(serial);
        }
        match key {
            Key::Socket(socket, part) => set_value(&mut self.sockets, *socket, (serial, *part), on),
            Key::Member => set_item(&mut self.members, serial, on),
            Key::Ask(part) => set_item(&mut self.asks, (serial, *part), on),
            Key::Loose => {}
            Key::Session(session, at) => set_item(&mut self.sessions, (*session, *at), on),
            Key::Waiting(id, at) => {
                set_item(&mut self.waiting, (id.clone(), *at), on);
                self.unsettled_ids.insert(id.clone());
            }
            Key::Holding(source, held) => {
                let count = self.holdings.entry((*source, *held)).or_default();
                *count = if on { *count + 1 } else { *count - 1 };
            }
            Key::Answer(id, socket, source) => {
                set_value(&mut self.answers, (id.clone(), *socket, *source), serial, on);
                set_item(&mut self.answers_by_age, serial, on);
            }
            Key::Offer(to, from) => {
                set_value(&mut self.offers, *to, *from, on);
                self.unsettled_asks.extend([*to, *from]);
            }
            Key::Peer(id) => set_value(&mut self.peers, *id, serial, on),
            Key::Timer(at, timer) => set_item(&mut self.timers, (*at, *timer), on),
        }
    }

    /// Sets or clears the time at which the silent clients after `left` are presumed dead.
    pub(super) fn gather_at(&mut self, left: Serial, deadline: Option<Timestamp>) {
        if let Some(at) = self.gathers.remove(&left) {
            self.timers.remove(&(at, Timer::Gather(left)));
        }
        if let Some(at) = deadline {
            self.gathers.insert(left, at);
            self.timers.insert((at, Timer::Gather(left)));
        }
    }

    /// Takes the first timer, if it is due.
    pub(super) fn pop_timer(&mut self, now: Timestamp) -> Option<(Timestamp, Timer)> {
        self.timers.first().filter(|(deadline, _)| *deadline <= now)?;
        self.timers.pop_first()
    }

    pub(super) fn asks_of(&self, session: SessionId) -> Vec<PendingRef> {
        let from = self.sessions.range((session, LOWEST)..);
        from.take_while(|(of, _)| *of == session).map(|(_, at)| *at).collect()
    }

    pub(super) fn asks_between(&self, first: SessionId, end: SessionId) -> Vec<PendingRef> {
        self.sessions.range((first, LOWEST)..(end, LOWEST)).map(|(_, at)| *at).collect()
    }

    pub(super) fn asks_with(&self, id: &RepairId) -> Vec<PendingRef> {
        let from = self.waiting.range((id.clone(), LOWEST)..);
        from.take_while(|(of, _)| of == id).map(|(_, at)| *at).collect()
    }

    /// Returns whether a source has reached its quota `max`. Local addresses have no quota.
    pub(super) fn holds(&self, source: IpAddr, held: Held, max: u64) -> bool {
        !is_local(source) && self.holdings.get(&(source, held)).copied().unwrap_or(0) >= max
    }

    /// Returns the member that a client's socket faces.
    pub(super) fn neighbour(&self, serial: Serial, part: Part) -> Option<Serial> {
        match part {
            Part::Tail => self.members.range(..serial).next_back().copied(),
            Part::Head => self.members.range((Excluded(serial), Unbounded)).next().copied(),
        }
    }
}

fn set_item<T: Ord>(set: &mut BTreeSet<T>, item: T, on: bool) {
    let _ = if on { set.insert(item) } else { set.remove(&item) };
}

fn set_value<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, on: bool) {
    let _ = if on { map.insert(key, value) } else { map.remove(&key) };
}

fn keys(serial: Serial, record: &Record, policy: &Policy) -> Vec<Key> {
    let forget = |at| Key::Timer(at, Timer::Forget(serial));
    let client = match record {
        Record::Client(client) => client,
        Record::Caller { source, ask, .. } => {
            let holding = Key::Holding(*source, Held::Caller);
            return ask_keys(PendingRef::Caller(serial), ask).chain([holding]).collect();
        }
        Record::Answer { id, socket, source, until, .. } => {
            return vec![Key::Answer(id.clone(), *socket, *source), forget(*until)];
        }
        Record::Peer { id, until, .. } => return vec![Key::Peer(*id), forget(*until)],
    };
    let mut keys = vec![Key::Holding(client.source, Held::Client)];
    let mut retention = Some(policy.retention_ms);
    if !client.is_out {
        keys.push(Key::Member);
        keys.extend((!client.head_side.is_linked()).then_some(Key::Loose));
        retention = Some(policy.client_retention_ms).filter(|ms| *ms > 0);
    }
    for part in [Part::Tail, Part::Head] {
        keys.push(Key::Socket(client.socket(part).endpoint(), part));
        if let Some(ask) = client.side(part).ask() {
            keys.extend(ask_keys(PendingRef::Side(serial, part), ask).chain([Key::Ask(part)]));
            retention = None;
        }
    }
    keys.extend(retention.map(|ms| forget(client.refreshed.plus_ms(ms))));
    keys
}

fn ask_keys(at: PendingRef, ask: &PendingRequest) -> impl Iterator<Item = Key> {
    let waiting = ask.id.clone().map(|id| Key::Waiting(id, at));
    let offer =
        if let ConnectionState::Offered(to) = ask.line { Some(Key::Offer(to, at)) } else { None };
    let always = [Key::Session(ask.session, at), Key::Timer(ask.until, Timer::Ask(at))];
    always.into_iter().chain(waiting).chain(offer)
}
