//! Decides who gets a slot when an instance, or a source's quota, is full.
//!
//! A connection needs a slot while it is not silent. There are three kinds:
//!
//! - A *session*, of protocol 2 or TURN, lasts as long as its client runs, and closing it harms a
//!   working program. A newcomer is turned away instead, and tries another instance. Only a source
//!   above its fair share loses sessions, so that it cannot lock others out. It loses the newest,
//!   because the oldest sessions are those of hosts.
//! - A legacy or EMNet *request* waits for an answer, perhaps for days after its client has gone.
//!   Its protocol cannot send a client elsewhere, and a new request may be the partner that the
//!   other requests wait for. So a new request displaces the oldest, whose client retries.
//! - An *optional link* is the relay connection of a link between members that are not neighbours.
//!   A room of 16 may have 210 of them, and works without any. So they get only the slots that
//!   nobody else needs, and any other applicant displaces them.

use super::Caps;
use crate::{
    base::ids::{QuotaKey, Source},
    net::eviction::{Arrival, EvictionQueue, load_of},
    relay::GrantKind,
};

/// A source with up to this many slots is never above its fair share, so that a household or an
/// office keeps its sessions on an instance that is full of single users. On a very small instance,
/// the bound is half of the slots.
const FAIR_SHARE_MIN: usize = 16;

/// The purpose for which a connection needs a slot.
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
    /// An additional connection of a member whose session is on this instance: a relay connection
    /// for a neighbour's link, or a session that replaces the old session. Redirecting it would not
    /// help, because a node uses the relay of its own instance. So such connections may borrow
    /// three quarters of the capacity that is reserved for handshakes.
    Resident,
    /// The relay connection of a link between members that are not neighbours. It is admitted only
    /// while less than three quarters of each limit is in use, so that a new session seldom has to
    /// displace it.
    OptionalLink,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum OccupiedSlot {
    Request(Arrival),
    Session(Arrival),
    OptionalLink(Arrival),
}

/// Whether an [`Applicant`] gets a free slot, the slot of another connection, or no slot.
#[derive(Clone, Copy, Debug)]
pub(super) enum Vacancy {
    Free,
    InPlaceOf(OccupiedSlot),
    None,
}

/// The connections that have a slot: pending requests, sessions and relay connections.
#[derive(Debug)]
pub(super) struct SlotTable<T> {
    requests: EvictionQueue<T>,
    sessions: EvictionQueue<T>,
    optional_links: EvictionQueue<T>,
}

impl<T> Default for SlotTable<T> {
    fn default() -> Self {
        let (requests, sessions, optional_links) = Default::default();
        Self { requests, sessions, optional_links }
    }
}

impl<T> SlotTable<T> {
    pub(super) fn len(&self) -> usize {
        self.requests.len() + self.sessions.len() + self.optional_links.len()
    }

    pub(super) fn optional_links(&self) -> usize {
        self.optional_links.len()
    }

    pub(super) fn len_of(&self, key: QuotaKey) -> usize {
        self.requests.len_of(key) + self.sessions.len_of(key) + self.optional_links.len_of(key)
    }

    pub(super) fn has(&self, slot: OccupiedSlot) -> bool {
        match slot {
            OccupiedSlot::Request(arrival) => self.requests.has(arrival),
            OccupiedSlot::Session(arrival) => self.sessions.has(arrival),
            OccupiedSlot::OptionalLink(arrival) => self.optional_links.has(arrival),
        }
    }

    pub(super) fn enter(&mut self, source: Source, applicant: Applicant, value: T) -> OccupiedSlot {
        match applicant {
            Applicant::Request => OccupiedSlot::Request(self.requests.enter(source, value)),
            Applicant::Newcomer { .. } | Applicant::Member | Applicant::Resident => {
                OccupiedSlot::Session(self.sessions.enter(source, value))
            }
            Applicant::OptionalLink => {
                OccupiedSlot::OptionalLink(self.optional_links.enter(source, value))
            }
        }
    }

    pub(super) fn leave(&mut self, slot: OccupiedSlot) -> Option<(Source, T)> {
        match slot {
            OccupiedSlot::Request(arrival) => self.requests.leave(arrival),
            OccupiedSlot::Session(arrival) => self.sessions.leave(arrival),
            OccupiedSlot::OptionalLink(arrival) => self.optional_links.leave(arrival),
        }
    }

    /// Returns whether an applicant gets a slot, and which connection it displaces, if any.
    pub(super) fn vacancy(&self, source: Source, applicant: Applicant, caps: &Caps) -> Vacancy {
        let slots = caps.slots(caps.all);
        let (has_quota, limit) = match applicant {
            Applicant::Request => (true, slots),
            Applicant::Newcomer { reserved } => (true, slots.saturating_sub(reserved)),
            Applicant::Member => (false, slots),
            Applicant::Resident => (false, slots + caps.silent_of(caps.all) * 3 / 4),
            Applicant::OptionalLink => return self.vacancy_for_optional_link(source, caps),
        };
        // Relay connections between members that are not neighbours (optional links) count against
        // no limit here, because the applicant can displace them below.
        let needed = self.len() - self.optional_links.len();
        let needed_of = |key| self.len_of(key) - self.optional_links.len_of(key);
        let is_exhausted = |key: &QuotaKey| needed_of(*key) >= caps.slots(caps.of(*key));
        let quota = source.holders().find(|key| has_quota && is_exhausted(key));
        if quota.is_none() && needed < limit {
            let is_full = |key: &QuotaKey| self.len_of(*key) >= caps.slots(caps.of(*key));
            let own = source.holders().filter(is_full).find_map(|key| self.optional_link_of(key));
            let displaced = own.or_else(|| self.optional_link().filter(|_| self.len() >= slots));
            return displaced.map_or(Vacancy::Free, Vacancy::InPlaceOf);
        }
        let is_only_reserved = quota.is_none() && needed < slots;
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

    fn vacancy_for_optional_link(&self, source: Source, caps: &Caps) -> Vacancy {
        let has_room = |used, cap| used < GrantKind::Members.share_of(caps.slots(cap));
        let is_free = has_room(self.len(), caps.all)
            && source.holders().all(|key| has_room(self.len_of(key), caps.of(key)));
        if is_free { Vacancy::Free } else { Vacancy::None }
    }

    /// Returns the newest optional link of the source or /48 that has the most. An optional link is
    /// a relay connection between members that are not neighbours.
    fn optional_link(&self) -> Option<OccupiedSlot> {
        self.optional_link_of(self.optional_links.largest_first().next()?)
    }

    fn optional_link_of(&self, key: QuotaKey) -> Option<OccupiedSlot> {
        self.optional_links.newest(key).map(OccupiedSlot::OptionalLink)
    }

    /// Returns a slot to take from the source or /48 with the most slots. That holder must be above
    /// the minimum fair share, and must still have at least the load of the applicant's source or
    /// /48 after the exchange. Two sources therefore never displace each other in turns. If the
    /// `quota` of a /48 is exhausted, only its sources are considered. If the quota of the
    /// applicant's own source is exhausted, the result is `None`.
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
        self.optional_link().or_else(|| self.first_to_go_of(keys.next()?))
    }

    fn first_to_go_of(&self, key: QuotaKey) -> Option<OccupiedSlot> {
        self.optional_link_of(key)
            .or_else(|| self.requests.oldest(key).map(OccupiedSlot::Request))
            .or_else(|| self.sessions.newest(key).map(OccupiedSlot::Session))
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
    fn a_full_instance_refuses_clients_instead_of_displacing_a_small_source() {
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

    /// Adds optional links from distinct addresses until one is refused, and returns their number.
    fn fill_with_optional_links(table: &mut SlotTable<u32>) -> usize {
        let from = |number: usize| format!("198.19.{}.{}", number / 256, number % 256);
        (0..1000).map_while(|number| apply(table, &from(number), Applicant::OptionalLink)).count()
    }

    #[test]
    fn optional_links_take_three_quarters_at_most_and_yield_to_every_other_applicant() {
        for (applicant, admitted) in [
            (NEWCOMER, 775),
            (Applicant::Newcomer { reserved: 75 }, 700),
            (Applicant::Member, 775),
            (Applicant::Resident, 775 + 93),
        ] {
            let mut table = table(SCHOOL, 0, 100);
            assert_eq!(fill_with_optional_links(&mut table), 556);
            let from = |number: usize| format!("198.20.{}.{}", number / 256, number % 256);
            let answers = (0..1000).map_while(|it| apply(&mut table, &from(it), applicant));
            let answers = Vec::from_iter(answers);
            assert_eq!(answers.len(), admitted, "as many as without optional links");
            assert!(answers.iter().flatten().all(|it| *it == u32::MAX), "no session is displaced");
            assert_eq!(answers.iter().position(Option::is_some), Some(875 - 656));
            assert_eq!(table.len() - table.optional_links(), 100 + admitted);
            assert_eq!(fill_with_optional_links(&mut table), 0);
        }
    }

    #[test]
    fn optional_links_yield_within_the_quota_of_their_address() {
        let mut table = table(SCHOOL, 16, 500);
        let mut count = |it| (0..1000).map_while(|_| apply(&mut table, SCHOOL, it)).count();
        assert_eq!(count(Applicant::OptionalLink), 168 - 16);
        assert_eq!(count(NEWCOMER), 224 - 16);
        assert_eq!(table.optional_links(), 0);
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
