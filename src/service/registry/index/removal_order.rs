//! Maintains the expiry and eviction orders of records. A log entry changes most records several
//! times and rarely reads these orders, so they are updated lazily: before a read, and at the end
//! of the entry.

use std::collections::BTreeMap;

use super::{Index, quotas::Quotas, timers::Timer};
use crate::{
    base::ids::{Part, Source, Timestamp},
    registry::{
        Answer, Caller, Meta, Peer, PendingRef, Record, Registry, Serial, Table,
        record::EvictionRank,
    },
};

/// The records that have changed since some moment.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) struct ChangedRecords {
    /// The changed records that already existed at that moment, with their values at that moment.
    before: BTreeMap<Serial, Box<Record>>,
    /// Records from this serial on are new.
    new: Serial,
}

impl ChangedRecords {
    /// Starts tracking. `next` is the serial that the next new record will get.
    pub(in crate::registry) fn since(next: Serial) -> Self {
        Self { before: BTreeMap::new(), new: next }
    }

    /// Keeps a record as it was before its first change.
    fn keep(&mut self, serial: Serial, before: &Record) {
        if serial < self.new {
            self.before.entry(serial).or_insert_with(|| Box::new(before.clone()));
        }
    }

    /// Returns each changed record with its earlier value, or with `None` if the record is new.
    pub(in crate::registry) fn all(
        self,
        records: &Table<Record>,
    ) -> impl Iterator<Item = (Serial, Option<Box<Record>>)> {
        let before = self.before.into_iter().map(|(serial, before)| (serial, Some(before)));
        before.chain(records.from(self.new).map(|(serial, _)| (serial, None)))
    }
}

impl Registry {
    /// Notes that a record has changed. `before` is its previous value, or `None` if it is new.
    pub(in crate::registry) fn touch(&mut self, serial: Serial, before: Option<&Record>) {
        let record = self.dataset.records.get(serial);
        let deadline = record.and_then(|record| deadline_of(serial, record, &self.dataset.meta));
        self.earliest_touched_deadline = deadline
            .map_or(self.earliest_touched_deadline, |(at, _)| {
                self.earliest_touched_deadline.min(at)
            });
        if let Some(before) = before {
            self.touched.keep(serial, before);
        }
    }

    /// Brings the expiry and eviction orders up to date with all touched records.
    pub(in crate::registry) fn update_removal_orders(&mut self) {
        let records = &self.dataset.records;
        let next = ChangedRecords::since(self.dataset.meta.next_serial);
        for (serial, before) in std::mem::replace(&mut self.touched, next).all(records) {
            let now = records.get(serial);
            self.index.update_removal_orders(serial, before.as_deref(), now, &self.dataset.meta);
            if let Some(before) = before {
                self.changed.keep(serial, &before);
            }
        }
        self.earliest_touched_deadline = Timestamp(u64::MAX);
    }

    /// Returns the earliest deadline, if it is due at `now`.
    pub(in crate::registry) fn next_due(&mut self, now: Timestamp) -> Option<(Timestamp, Timer)> {
        let is_due = |first: Option<(Timestamp, _)>| first.is_some_and(|(at, _)| at <= now);
        if self.earliest_touched_deadline <= now || is_due(self.index.timers.first()) {
            // A touched record may have gained or lost a deadline that is due.
            self.update_removal_orders();
        }
        self.index.timers.first().filter(|(at, _)| *at <= now)
    }

    /// Returns an upper bound for the number of entries that the quotas have not counted yet.
    pub(in crate::registry) fn uncounted_entries_max(&self) -> u64 {
        let new = self.dataset.meta.next_serial.0 - self.touched.new.0;
        new + self.touched.before.len() as u64
    }
}

impl Index {
    /// Updates the deadline and the quota entries of one record. `old` is `None` for an insertion,
    /// and `new` for a removal.
    pub(in crate::registry) fn update_removal_orders(
        &mut self,
        serial: Serial,
        old: Option<&Record>,
        new: Option<&Record>,
        meta: &Meta,
    ) {
        let [was, is] = [old, new].map(|record| deadline_of(serial, record?, meta));
        if was != is {
            was.inspect(|(at, timer)| self.timers.remove(*at, *timer));
            is.inspect(|(at, timer)| self.timers.insert(*at, *timer));
        }
        let quotas = match old.or(new) {
            Some(Record::Client(_)) => {
                follow(&mut self.abandoned_quotas, serial, [old, new], abandoned_quota_entry_of);
                &mut self.client_quotas
            }
            Some(Record::Caller(_)) => &mut self.caller_quotas,
            Some(Record::Answer(_)) => &mut self.answer_quotas,
            Some(Record::Peer(_)) => &mut self.peer_quotas,
            Some(
                Record::Account(_)
                | Record::Attributes(_)
                | Record::Farewells(_)
                | Record::Replaced(_)
                | Record::Room(_)
                | Record::Section(_)
                | Record::Terms(_),
            )
            | None => return,
        };
        follow(quotas, serial, [old, new], quota_entry_of);
    }
}

/// Moves a record within `quotas`, given its old and its new value.
fn follow(
    quotas: &mut Quotas,
    serial: Serial,
    states: [Option<&Record>; 2],
    quota_entry_of: impl Fn(&Record) -> Option<(Source, EvictionRank)>,
) {
    let [was, is] = states.map(|record| quota_entry_of(record?));
    if was != is {
        was.inspect(|(source, rank)| quotas.change(*source, serial, Some(*rank), None));
        is.inspect(|(source, rank)| quotas.change(*source, serial, None, Some(*rank)));
    }
}

fn abandoned_quota_entry_of(record: &Record) -> Option<(Source, EvictionRank)> {
    record.client().filter(|client| client.is_abandoned).map(|it| (it.source, EvictionRank::Aging))
}

/// Returns a record's single deadline. For a client it is the earliest timeout of its pending
/// requests, or else its expiry.
fn deadline_of(serial: Serial, record: &Record, meta: &Meta) -> Option<(Timestamp, Timer)> {
    match record {
        Record::Client(client) => {
            let asks = [&client.tail_side, &client.head_side].map(|side| side.ask());
            match asks.into_iter().flatten().map(|ask| ask.until).min() {
                Some(until) => Some((until, Timer::Ask(PendingRef::Side(serial, Part::Tail)))),
                None => {
                    let ends = [client.forgotten_at(&meta.policy), client.abandoned_until(meta)];
                    Some((ends.into_iter().flatten().min()?, Timer::Forget(serial)))
                }
            }
        }
        Record::Caller(caller) => Some((caller.ask.until, Timer::Ask(PendingRef::Caller(serial)))),
        Record::Answer(answer) => Some((answer.until, Timer::Forget(serial))),
        Record::Peer(peer) => Some((peer.until, Timer::Forget(serial))),
        Record::Account(account) => {
            // A membership lasts at least as long as an excuse.
            let until = account.grace.until().or_else(|| account.membership?.until)?;
            Some((until, Timer::Forget(serial)))
        }
        Record::Replaced(node) => Some((node.until, Timer::Forget(serial))),
        Record::Room(room) => Some((room.deadline()?, Timer::Forget(serial))),
        Record::Attributes(_) | Record::Farewells(_) | Record::Section(_) | Record::Terms(_) => {
            None
        }
    }
}

/// Returns the source whose quota a record counts towards, and the record's eviction rank.
fn quota_entry_of(record: &Record) -> Option<(Source, EvictionRank)> {
    match record {
        Record::Client(client) => Some((client.source, client.eviction_rank())),
        Record::Caller(Caller { source, .. })
        | Record::Answer(Answer { source, .. })
        | Record::Peer(Peer { source, .. }) => Some((*source, EvictionRank::Aging)),
        Record::Account(_)
        | Record::Attributes(_)
        | Record::Farewells(_)
        | Record::Replaced(_)
        | Record::Room(_)
        | Record::Section(_)
        | Record::Terms(_) => None,
    }
}
