//! Decides who gets a slot when an instance, or a source's quota, is full.
//!
//! A connection needs a slot while it is not silent. There are two kinds:
//!
//! - A *session*, of protocol 2 or TURN, lasts as long as its client runs, and closing it harms a
//!   working program. A newcomer is turned away instead, and tries another instance. Only a source
//!   above its fair share loses sessions, so that it cannot lock others out. It loses the newest,
//!   because the oldest sessions are those of hosts.
//! - A legacy or EMNet *request* waits for an answer, perhaps for days after its client has gone.
//!   Its protocol cannot send a client elsewhere, and a new request may be the partner that the
//!   other requests wait for. So a new request displaces the oldest, whose client retries.

use super::Caps;
use crate::{
    base::ids::{QuotaKey, Source},
    net::eviction::{Arrival, EvictionQueue, load_of},
};

/// A source with up to this many slots is never above its fair share, so that a household or an
/// office keeps its sessions on an instance that is full of single users. On a very small instance,
/// the bound is half of the slots.
const FAIR_SHARE_MIN: usize = 16;

/// What a connection needs a slot for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server) enum Applicant {
    /// A legacy or EMNet request.
    Request,
    /// The session of a client that is not a member. It must leave `reserved` slots free for the
    /// members that are returning after an outage.
    Newcomer { reserved: usize },
    /// The session of a member. The quota of its source does not apply: the
    /// member was admitted before, perhaps when slots were not scarce.
    Member,
    /// Another connection of a member that has its session here: to the relay, or for a session
    /// that replaces that one. Sending it on would not help, because a node uses the relay of its
    /// own instance. So it may borrow three quarters of the connections reserved for handshakes.
    Resident,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum OccupiedSlot {
    Request(Arrival),
    Session(Arrival),
}

/// The answer to an [`Applicant`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Vacancy {
    Free,
    InPlaceOf(OccupiedSlot),
    None,
}

/// The connections that have a slot.
#[derive(Debug)]
pub(super) struct SlotTable<T> {
    requests: EvictionQueue<T>,
    sessions: EvictionQueue<T>,
}

impl<T> Default for SlotTable<T> {
    fn default() -> Self {
        Self { requests: EvictionQueue::default(), sessions: EvictionQueue::default() }
    }
}

impl<T> SlotTable<T> {
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.sessions.len()
    }

    pub(super) fn len_of(&self, key: QuotaKey) -> usize {
        self.requests.len_of(key) + self.sessions.len_of(key)
    }

    pub(super) fn has(&self, slot: OccupiedSlot) -> bool {
        match slot {
            OccupiedSlot::Request(arrival) => self.requests.has(arrival),
            OccupiedSlot::Session(arrival) => self.sessions.has(arrival),
        }
    }

    pub(super) fn enter(&mut self, source: Source, applicant: Applicant, value: T) -> OccupiedSlot {
        match applicant == Applicant::Request {
            true => OccupiedSlot::Request(self.requests.enter(source, value)),
            false => OccupiedSlot::Session(self.sessions.enter(source, value)),
        }
    }

    pub(super) fn leave(&mut self, slot: OccupiedSlot) -> Option<(Source, T)> {
        match slot {
            OccupiedSlot::Request(arrival) => self.requests.leave(arrival),
            OccupiedSlot::Session(arrival) => self.sessions.leave(arrival),
        }
    }

    /// Returns whether an applicant gets a slot, and at whose cost.
    pub(super) fn vacancy(&self, source: Source, applicant: Applicant, caps: &Caps) -> Vacancy {
        let slots = caps.slots(caps.all);
        let (has_quota, limit) = match applicant {
            Applicant::Request => (true, slots),
            Applicant::Newcomer { reserved } => (true, slots.saturating_sub(reserved)),
            Applicant::Member => (false, slots),
            Applicant::Resident => (false, slots + caps.silent_of(caps.all) * 3 / 4),
        };
        let is_exhausted = |key: &QuotaKey| self.len_of(*key) >= caps.slots(caps.of(*key));
        let quota = source.holders().find(|key| has_quota && is_exhausted(key));
        if quota.is_none() && self.len() < limit {
            return Vacancy::Free;
        }
        let is_only_reserved = quota.is_none() && self.len() < slots;
        if is_only_reserved {
            return Vacancy::None;
        }
        let oldest_request = match quota {
            Some(key) => self.requests.oldest(key),
            None if applicant == Applicant::Request => self.requests.oldest_of_largest(),
            None => None,
        };
        let displaced = self.above_fair_share(source, quota, slots);
        let displaced = displaced.or(oldest_request.map(OccupiedSlot::Request));
        displaced.map_or(Vacancy::None, Vacancy::InPlaceOf)
    }

    /// Returns a slot of the largest source or /48, if that would still have at least as many as
    /// the applicant's after the exchange. Two sources therefore never displace each other in
    /// turns. If a `quota` is exhausted, only the sources that share it are considered.
    fn above_fair_share(
        &self,
        applicant: Source,
        quota: Option<QuotaKey>,
        slots: usize,
    ) -> Option<OccupiedSlot> {
        let own = match quota {
            Some(QuotaKey::Source(_)) => return None,
            Some(QuotaKey::Network(_)) => QuotaKey::Source(applicant),
            None => applicant.holders().last()?,
        };
        let is_rival = |key: &QuotaKey| match key {
            _ if quota.is_none() => true,
            QuotaKey::Source(source) => quota == source.site().map(QuotaKey::Network),
            QuotaKey::Network(_) => false,
        };
        let share = FAIR_SHARE_MIN.min(slots / 2);
        let largest = [&self.requests, &self.sessions].into_iter().filter_map(|queue| {
            queue.largest_first().take_while(|key| self.len_of(*key) > share).find(is_rival)
        });
        let load_after_loss = |key: &QuotaKey| load_of(*key, self.len_of(*key) - 1);
        let key = largest.max_by_key(load_after_loss)?;
        let is_fair = load_after_loss(&key) >= load_of(own, self.len_of(own) + 1);
        self.first_to_go_of(key).filter(|_| is_fair)
    }

    /// Returns the slot to give up when there are more connections than descriptors for them.
    pub(super) fn first_to_go(&self) -> Option<OccupiedSlot> {
        let mut keys = self.requests.largest_first().chain(self.sessions.largest_first());
        self.first_to_go_of(keys.next()?)
    }

    fn first_to_go_of(&self, key: QuotaKey) -> Option<OccupiedSlot> {
        let request = self.requests.oldest(key).map(OccupiedSlot::Request);
        request.or_else(|| self.sessions.newest(key).map(OccupiedSlot::Session))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEWCOMER: Applicant = Applicant::Newcomer { reserved: 0 };
    const SCHOOL: &str = "203.0.113.7";

    /// 875 slots, of which an address may have 224 and a /48 may have 350.
    const CAPS: Caps = Caps { all: 1000, silent: 4096, source: 256, network: 400 };

    fn source(address: &str) -> Source {
        Source::of(address.parse().unwrap())
    }

    /// Returns `total` sessions, numbered from 0. The first `shared` have this address, and each of
    /// the rest has its own.
    fn table(address: &str, shared: u32, total: u32) -> SlotTable<u32> {
        let mut table = SlotTable::default();
        for number in 0..total {
            let own = Source::of((0xc612_0000 + number).to_be_bytes().into());
            table.enter(if number < shared { source(address) } else { own }, NEWCOMER, number);
        }
        table
    }

    /// Returns `None` if the applicant is turned away, or else the session that it displaces.
    fn apply(table: &mut SlotTable<u32>, from: &str, applicant: Applicant) -> Option<Option<u32>> {
        let displaced = match table.vacancy(source(from), applicant, &CAPS) {
            Vacancy::Free => None,
            Vacancy::InPlaceOf(slot) => Some(table.leave(slot).unwrap().1),
            Vacancy::None => return None,
        };
        table.enter(source(from), applicant, u32::MAX);
        Some(displaced)
    }

    #[test]
    fn a_full_instance_turns_clients_away_and_spares_an_office() {
        let mut table = table(SCHOOL, 16, 874);
        assert_eq!(apply(&mut table, "192.0.2.1", NEWCOMER), Some(None));
        for applicant in [NEWCOMER, Applicant::Member, Applicant::Request] {
            assert_eq!(apply(&mut table, "192.0.2.2", applicant), None);
        }
        let residents = (0..200).map_while(|_| apply(&mut table, SCHOOL, Applicant::Resident));
        assert_eq!(residents.count(), 93, "three quarters of the reserve");
    }

    #[test]
    fn a_source_above_its_share_loses_its_newest_sessions_until_two_are_level() {
        let mut table = table(SCHOOL, 100, 875);
        let displaced = std::iter::from_fn(|| apply(&mut table, "192.0.2.1", NEWCOMER)).flatten();
        assert!(displaced.eq((50..100).rev()));
        assert_eq!(apply(&mut table, SCHOOL, Applicant::Member), None);
    }

    #[test]
    fn the_quota_of_an_address_stops_newcomers_and_lets_members_return() {
        let mut table = table(SCHOOL, 224, 600);
        assert_eq!(apply(&mut table, SCHOOL, NEWCOMER), None);
        assert_eq!(apply(&mut table, SCHOOL, Applicant::Request), None);
        assert_eq!(apply(&mut table, SCHOOL, Applicant::Member), Some(None));
    }

    #[test]
    fn one_source_does_not_lock_out_the_rest_of_its_site() {
        let mut table = table("2001:db8:7:1::1", 400, 600);
        assert_eq!(apply(&mut table, "2001:db8:7:2::1", NEWCOMER), Some(Some(399)));
    }

    #[test]
    fn newcomers_leave_the_slots_of_awaited_members_free() {
        let mut table = table(SCHOOL, 100, 799);
        let newcomer = Applicant::Newcomer { reserved: 75 };
        assert_eq!(apply(&mut table, "192.0.2.1", newcomer), Some(None));
        assert_eq!(apply(&mut table, "192.0.2.2", newcomer), None);
        assert_eq!(apply(&mut table, "192.0.2.2", Applicant::Member), Some(None));
    }
}
