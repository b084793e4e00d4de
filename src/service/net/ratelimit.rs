//! Rate limiting per source address in a fixed amount of memory, by the generic cell rate algorithm
//! (GCRA), which is equivalent to a token bucket.
//!
//! Each key has a virtual clock: the time at which it would get its next token if it kept to its
//! rate. An IPv6 source is charged on its own clock and on that of its /48, which has sixteen times
//! the rate. Both must allow a request, so the 65,536 sources of a /48 get sixteen sources' worth.
//!
//! The clocks are in a set-associative table with a keyed hash. A full set evicts the clock that
//! lags most, and a new key starts with a full burst, so no key waits for another's tokens.
//! Eviction loses little, because that clock has usually run out. In a flood from forged sources,
//! which take one token each, the clock of a source that has exhausted its tokens is ahead of
//! theirs and stays. For datagrams, the global limit bounds what such a flood gets.
//!
//! Local addresses have a higher rate, because one of them often stands for many clients, such as a
//! proxy or a container network. They are still limited: otherwise one forged datagram could start
//! an endless exchange with another service that answers every datagram.

use std::{
    hash::{BuildHasher, Hash, RandomState},
    net::IpAddr,
    time::{Duration, Instant},
};

use crate::base::{
    ids::{QuotaKey, Source},
    limits::{LOCAL_RATE_FACTOR, NETWORK_SOURCES},
};

/// Sets, and slots in each: 1 MiB for 65,536 keys that are ahead of their rate at one time.
const SETS: usize = 1 << 13;
const SLOTS: usize = 8;

/// A time in nanoseconds since the limiter was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Clock(u64);

impl Clock {
    fn between(began: Instant, now: Instant) -> Self {
        let since = now.saturating_duration_since(began);
        Self(u64::try_from(since.as_nanos()).unwrap_or(u64::MAX / 2))
    }
}

/// The virtual clock of one key.
#[derive(Clone, Copy, Debug, Default)]
struct ClockSlot {
    /// The hash of the key; collisions are negligible.
    key: u64,
    clock: Clock,
}

/// A token rate and a burst size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    /// The time between two tokens.
    interval_ns: u64,
    /// How far a key may run ahead of its rate.
    tolerance_ns: u64,
}

impl Rate {
    /// `tokens` per second, with bursts of up to `burst`.
    pub(crate) fn per_second(tokens: u32, burst: u32) -> Self {
        Self::every(Duration::from_secs(1) / tokens.max(1), burst)
    }

    /// One token per `interval`, with bursts of up to `burst`.
    pub(crate) fn every(interval: Duration, burst: u32) -> Self {
        let interval_ns = u64::try_from(interval.as_nanos()).unwrap_or(u64::MAX / 2).max(1);
        Self { interval_ns, tolerance_ns: interval_ns * u64::from(burst.saturating_sub(1)) }
    }

    /// Multiplies both the rate and the burst.
    fn times(self, factor: u32) -> Self {
        let factor = u64::from(factor);
        let burst = self.tolerance_ns / self.interval_ns + 1;
        let interval_ns = (self.interval_ns / factor).max(1);
        Self { interval_ns, tolerance_ns: interval_ns * (burst * factor - 1) }
    }

    /// The rate for an operator's proxy, which forwards requests of many sources.
    pub(crate) fn of_proxy(self) -> Self {
        self.times(LOCAL_RATE_FACTOR)
    }

    /// Scales the rate of one public source to a key.
    fn of(self, quota_key: QuotaKey) -> Self {
        let rate = if quota_key.is_local() { self.times(LOCAL_RATE_FACTOR) } else { self };
        match quota_key {
            QuotaKey::Source(_) => rate,
            QuotaKey::Network(_) => rate.times(NETWORK_SOURCES),
        }
    }

    fn wait(self, clock: Clock, now: Clock) -> Duration {
        Duration::from_nanos(clock.0.saturating_sub(now.0 + self.tolerance_ns))
    }

    fn charge(self, clock: &mut Clock, now: Clock) {
        clock.0 = clock.0.max(now.0) + self.interval_ns;
    }
}

/// A single rate limit. The caller passes the rate, so that each session need not store it.
#[derive(Debug)]
pub(crate) struct TokenBucket {
    began: Instant,
    clock: Clock,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub(crate) fn new(began: Instant) -> Self {
        Self { began, clock: Clock::default() }
    }

    /// Returns the time until the next token is available.
    pub(crate) fn wait(&self, rate: Rate, now: Instant) -> Duration {
        rate.wait(self.clock, Clock::between(self.began, now))
    }

    /// Takes a token, even if none is available yet.
    pub(crate) fn charge(&mut self, rate: Rate, now: Instant) {
        rate.charge(&mut self.clock, Clock::between(self.began, now));
    }

    /// Takes a token if one is available, at one per interval and with this burst.
    pub(crate) fn take(&mut self, (interval, burst): (Duration, u32), now: Instant) -> bool {
        let rate = Rate::every(interval, burst);
        let is_available = self.wait(rate, now).is_zero();
        if is_available {
            self.charge(rate, now);
        }
        is_available
    }

    /// Returns whether it has all its tokens, like a new one.
    pub(crate) fn is_full(&self, now: Instant) -> bool {
        self.clock.0 <= Clock::between(self.began, now).0
    }
}

/// The virtual clocks of all sources and /48s. `what` distinguishes several limits on one source,
/// and `rate` is always that of one public source.
#[derive(Debug)]
pub(crate) struct Clocks {
    began: Instant,
    keys: RandomState,
    sets: Box<[[ClockSlot; SLOTS]]>,
}

impl Clocks {
    pub(crate) fn new(began: Instant) -> Self {
        Self { began, keys: RandomState::new(), sets: vec![Default::default(); SETS].into() }
    }

    /// Returns the slot of a key or, if it has none, the slot to evict.
    fn slot(&mut self, key: u64) -> &mut ClockSlot {
        let set = &mut self.sets[key as usize % SETS];
        let place = set.iter().position(|slot| slot.key == key);
        let lagging = || (0..SLOTS).min_by_key(|at| set[*at].clock).unwrap_or_default();
        let place = place.unwrap_or_else(lagging);
        &mut set[place]
    }

    /// Returns how long a source must wait for its next token.
    pub(crate) fn wait(
        &mut self,
        source: Source,
        what: &impl Hash,
        rate: Rate,
        now: Instant,
    ) -> Duration {
        let now = Clock::between(self.began, now);
        let wait = |quota_key: QuotaKey| {
            let key = self.keys.hash_one((quota_key, what));
            let slot = *self.slot(key);
            let clock = if slot.key == key { slot.clock } else { Clock::default() };
            rate.of(quota_key).wait(clock, now)
        };
        source.holders().map(wait).max().unwrap_or_default()
    }

    /// Takes a token.
    pub(crate) fn charge(&mut self, source: Source, what: &impl Hash, rate: Rate, now: Instant) {
        let now = Clock::between(self.began, now);
        for quota_key in source.holders() {
            let key = self.keys.hash_one((quota_key, what));
            let slot = self.slot(key);
            if slot.key != key {
                *slot = ClockSlot { key, clock: Clock::default() };
            }
            rate.of(quota_key).charge(&mut slot.clock, now);
        }
    }

    /// Returns a token that was taken.
    pub(crate) fn refund(&mut self, source: Source, what: &impl Hash, rate: Rate) {
        for quota_key in source.holders() {
            let key = self.keys.hash_one((quota_key, what));
            let slot = self.slot(key);
            if slot.key == key {
                slot.clock.0 = slot.clock.0.saturating_sub(rate.of(quota_key).interval_ns);
            }
        }
    }
}

/// Decides which datagrams may be answered.
#[derive(Debug)]
pub(crate) struct RateLimit {
    per_source: Rate,
    in_all: Rate,
    clocks: Clocks,
    all: TokenBucket,
}

impl RateLimit {
    /// Creates a limiter with all tokens available.
    pub(crate) fn new(per_source: Rate, in_all: u32, began: Instant) -> Self {
        Self {
            per_source,
            in_all: Rate::per_second(in_all, in_all / 10),
            clocks: Clocks::new(began),
            all: TokenBucket::new(began),
        }
    }

    /// Returns whether a datagram from `source` may be answered now; if so, it is charged for.
    pub(crate) fn allow(&mut self, source: IpAddr, now: Instant) -> bool {
        let source = Source::of(source);
        let waits = !self.all.wait(self.in_all, now).is_zero()
            || !self.clocks.wait(source, &(), self.per_source, now).is_zero();
        if !waits {
            self.clocks.charge(source, &(), self.per_source, now);
            self.all.charge(self.in_all, now);
        }
        !waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    fn limit(in_all: u32) -> (RateLimit, Instant) {
        let now = clock::now();
        (RateLimit::new(Rate::per_second(10, 50), in_all, now), now)
    }

    fn allowed(limit: &mut RateLimit, source: &str, now: Instant, tries: usize) -> usize {
        let source = source.parse().unwrap();
        (0..tries).filter(|_| limit.allow(source, now)).count()
    }

    #[test]
    fn a_source_has_a_burst_and_then_its_rate() {
        let (mut limit, now) = limit(20_000);
        assert_eq!(allowed(&mut limit, "203.0.113.1", now, 100), 50);
        assert_eq!(allowed(&mut limit, "203.0.113.1", now + Duration::from_secs(1), 100), 10);
        assert_eq!(allowed(&mut limit, "203.0.113.1", now + Duration::from_secs(60), 100), 50);
    }

    #[test]
    fn one_ipv6_customer_is_one_source() {
        let (mut limit, now) = limit(20_000);
        assert_eq!(allowed(&mut limit, "2001:db8::1", now, 100), 50);
        assert_eq!(allowed(&mut limit, "2001:db8::2", now, 100), 0);
    }

    /// A service nearby that answers every datagram would keep us busy for ever otherwise.
    #[test]
    fn a_local_source_has_a_higher_rate_limit() {
        for source in ["127.0.0.1", "10.0.0.1", "fd00::1"] {
            let (mut limit, now) = limit(20_000);
            assert_eq!(allowed(&mut limit, source, now, 1500), 1000);
            assert_eq!(allowed(&mut limit, source, now + Duration::from_secs(1), 1500), 200);
        }
    }

    #[test]
    fn all_sources_together_have_a_limit_too() {
        let (mut limit, now) = limit(100);
        let total: usize =
            (1..=100).map(|i| allowed(&mut limit, &format!("203.0.113.{i}"), now, 1)).sum();
        assert_eq!(total, 10);
        assert_eq!(allowed(&mut limit, "127.0.0.1", now, 1), 0);
    }

    #[test]
    fn an_ipv6_site_gets_the_rate_of_sixteen_sources() {
        let (mut limit, now) = limit(20_000);
        let mut of_site = |now| {
            let one = |n| format!("2001:db8:7:{n:x}::1");
            (0..1000).map(|n| allowed(&mut limit, &one(n), now, 100)).sum::<usize>()
        };
        assert_eq!(of_site(now), 16 * 50);
        let later = now + Duration::from_secs(1);
        assert_eq!(of_site(later), 16 * 10);
        assert_eq!(allowed(&mut limit, "2001:db8:8::1", later, 100), 50, "another site");
    }

    /// Exhausts the tokens of `count` sources.
    fn used_up(count: u32) -> (Clocks, impl FnMut(&mut Clocks, u32) -> bool) {
        let (mut clocks, now) = (Clocks::new(clock::now()), clock::now());
        let rate = Rate::every(Duration::from_secs(3600), 5);
        let of = |n: u32| Source::of(IpAddr::from((0xcb00_0000 + n).to_be_bytes()));
        for n in (0..count).flat_map(|n| [n; 5]) {
            clocks.charge(of(n), &(), rate, now);
        }
        (clocks, move |clocks, n| !clocks.wait(of(n), &(), rate, now).is_zero())
    }

    #[test]
    fn exhausted_sources_do_not_delay_a_new_source() {
        let (mut clocks, mut waits) = used_up(100_000);
        assert!((100_000..101_000).all(|n| !waits(&mut clocks, n)));
    }

    #[test]
    fn most_of_thirty_thousand_exhausted_sources_stay_limited() {
        let (mut clocks, mut waits) = used_up(30_000);
        let known = (0..30_000).filter(|n| waits(&mut clocks, *n)).count();
        assert!(known > 29_000, "{known}");
    }

    /// A flood of sources with a turn or two each does not give a guesser its own turns back.
    #[test]
    fn an_exhausted_source_stays_limited_during_a_flood_of_new_sources() {
        let (mut clocks, now) = (Clocks::new(clock::now()), clock::now());
        let rate = Rate::every(Duration::from_secs(10), 5);
        let of = |n: u32| Source::of(IpAddr::from((0xcb00_0000 + n).to_be_bytes()));
        for _ in 0..5 {
            clocks.charge(of(0), &(), rate, now);
        }
        for n in 1..100_000 {
            clocks.charge(of(n), &(), rate, now);
        }
        assert!(!clocks.wait(of(0), &(), rate, now).is_zero());
    }
}
