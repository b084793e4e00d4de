//! Rate-limits failed EMNet lookups (ASK_IP) per source, so that peer ids cannot be enumerated.

use std::{
    convert::Infallible,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::sync::oneshot;

use crate::{
    base::{
        clock,
        ids::{QuotaKey, Source},
        limits::{
            LOCAL_RATE_FACTOR, NETWORK_SOURCES, PEER_GUESS_INTERVAL, PEER_GUESSES_BURST,
            PEER_GUESSES_WAITING_MAX,
        },
        mutex,
    },
    net::{
        eviction::{Arrival, EvictionQueue},
        ratelimit::{Clocks, Rate},
    },
    telemetry::metrics::Metrics,
};

/// Schedules lookups. An unknown id costs its source and its IPv6 /48 a token; a known id is free.
///
/// Repeated misses are delayed, because a guessed id yields another client's entry. Clients behind
/// one address cannot be told apart before the registry answers, so a valid lookup from a guesser's
/// address is delayed too, but not failed. Tokens are granted in request order, one per connection
/// at a time, and each source has a short queue. A full queue evicts its oldest connection, so many
/// guessers delay a legitimate client by about half a minute at most. The tokens of closed
/// connections are refunded.
#[derive(Debug)]
pub(super) struct LookupLimiter {
    state: Mutex<State>,
    rate: Rate,
    metrics: Metrics,
}

#[derive(Debug)]
struct State {
    clocks: Clocks,
    /// The waiting lookups. Dropping a sender evicts its lookup.
    waiting: EvictionQueue<oneshot::Sender<Infallible>>,
}

/// Returns the most lookups that may wait for a token at one time.
fn waiting_max(key: QuotaKey) -> usize {
    let local = if key.is_local() { LOCAL_RATE_FACTOR as usize } else { 1 };
    match key {
        QuotaKey::Source(_) => PEER_GUESSES_WAITING_MAX * local,
        QuotaKey::Network(_) => PEER_GUESSES_WAITING_MAX * local * NETWORK_SOURCES as usize,
    }
}

/// A reserved token. It is refunded on drop unless it was spent.
pub(super) struct LookupToken<'a> {
    limiter: &'a LookupLimiter,
    source: Source,
    pub(super) wait: Option<Wait>,
    is_spent: bool,
}

/// The delay until a reserved token is due.
pub(super) struct Wait {
    pub(super) time: Duration,
    arrival: Arrival,
    /// Completes when the lookup is evicted from the queue.
    pub(super) evicted: oneshot::Receiver<Infallible>,
}

impl LookupLimiter {
    pub(super) fn new(metrics: Metrics) -> Self {
        let rate = Rate::every(PEER_GUESS_INTERVAL, PEER_GUESSES_BURST);
        let state = State { clocks: Clocks::new(clock::now()), waiting: EvictionQueue::default() };
        Self { state: Mutex::new(state), rate, metrics }
    }

    /// Reserves the next token of a source.
    pub(super) fn reserve(&self, source: Source) -> LookupToken<'_> {
        let (now, mut state) = (clock::now(), self.state());
        let State { clocks, waiting } = &mut *state;
        let mut wait = None;
        if !clocks.wait(source, &(), self.rate, now).is_zero() {
            self.count("limited");
            for key in source.holders() {
                while waiting.len_of(key) >= waiting_max(key)
                    && let Some((source, _)) = waiting.oldest(key).and_then(|it| waiting.leave(it))
                {
                    clocks.refund(source, &(), self.rate);
                }
            }
            let (sender, evicted) = oneshot::channel();
            let arrival = waiting.enter(source, sender);
            wait = Some(Wait { time: clocks.wait(source, &(), self.rate, now), arrival, evicted });
        }
        clocks.charge(source, &(), self.rate, now);
        LookupToken { limiter: self, source, wait, is_spent: false }
    }

    fn count(&self, outcome: &str) {
        self.metrics.emnet_asks.with_label_values(&[outcome]).inc();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        mutex::lock(&self.state)
    }
}

impl LookupToken<'_> {
    /// Spends the rate limit's token, on the assumption that the lookup will miss. Returns false if
    /// the lookup was evicted from the queue while it waited.
    pub(super) fn spend(&mut self) -> bool {
        self.is_spent = true;
        let wait = self.wait.take();
        wait.is_none_or(|wait| self.limiter.state().waiting.leave(wait.arrival).is_some())
    }

    /// Records the registry's answer. A hit refunds the token.
    pub(super) fn record(&mut self, was_found: bool) {
        self.is_spent = !was_found;
        self.limiter.count(if was_found { "found" } else { "missed" });
    }
}

impl Drop for LookupToken<'_> {
    fn drop(&mut self) {
        if self.is_spent {
            return;
        }
        let mut state = self.limiter.state();
        // The token of an evicted lookup was refunded at eviction.
        let is_lost = |wait: &Wait| state.waiting.leave(wait.arrival).is_none();
        if !self.wait.as_ref().is_some_and(is_lost) {
            state.clocks.refund(self.source, &(), self.limiter.rate);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the /64 with this number within a fixed /48.
    fn of_site(number: usize) -> Source {
        Source::of(format!("2001:db8:7:{number:x}::1").parse().unwrap())
    }

    /// Looks up a wrong id unless the source is rate-limited. Returns whether the lookup was
    /// allowed.
    fn guess(limiter: &LookupLimiter, source: Source) -> bool {
        let mut token = limiter.reserve(source);
        let is_at_once = token.wait.is_none();
        if is_at_once {
            assert!(token.spend());
            token.record(false);
        }
        is_at_once
    }

    /// One customer has a /48, and so 65,536 sources.
    #[test]
    fn one_ipv6_site_guesses_as_sixteen_sources_do() {
        let (limiter, began) = (LookupLimiter::new(Metrics::new()), clock::now());
        let at_once = (0..10_000).filter(|n| guess(&limiter, of_site(*n))).count() as u64;
        let more = 16 * (clock::now() - began).as_secs() / PEER_GUESS_INTERVAL.as_secs() + 9;
        assert!((320..320 + more).contains(&at_once), "{at_once}");
        assert!(guess(&limiter, Source::of("2001:db8:8::1".parse().unwrap())), "another site");
    }

    /// However many lookups wait at an address, a new lookup is still queued, with a bounded delay.
    #[test]
    fn lookup_delay_is_bounded_and_cancelled_lookups_are_refunded() {
        let (limiter, source) = (LookupLimiter::new(Metrics::new()), of_site(1));
        while guess(&limiter, source) {}
        let mut waiting: Vec<_> = (0..100).map(|_| limiter.reserve(source)).collect();
        let assert_wait_intervals = |turns: u32| {
            let wait = limiter.reserve(source).wait.as_ref().map_or_default(|it| it.time);
            let most = turns * PEER_GUESS_INTERVAL;
            assert!(
                wait <= most && wait >= most.saturating_sub(Duration::from_secs(20)),
                "{turns}: {wait:?}"
            );
        };
        assert!(!waiting[83].spend(), "its turn went to a later one");
        let is_evicted = |token: &mut LookupToken<'_>| token.wait.as_mut().is_some_and(has_ended);
        assert_eq!(waiting.iter_mut().filter_map(|it| is_evicted(it).then_some(())).count(), 83);
        assert_wait_intervals(16);
        assert_wait_intervals(16);
        assert!(waiting[99].spend(), "the latest has its turn");
        waiting[99].record(true);
        drop(waiting);
        assert_wait_intervals(1);
    }

    fn has_ended(wait: &mut Wait) -> bool {
        wait.evicted.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    }

    /// A successful lookup gets its token back, but a lookup without an answer does not.
    #[test]
    fn successful_lookups_cost_no_tokens() {
        let (limiter, source) = (LookupLimiter::new(Metrics::new()), of_site(1));
        let asked = |is_known: bool| {
            let mut token = limiter.reserve(source);
            let is_at_once = token.wait.is_none();
            assert!(token.spend());
            if is_known {
                token.record(true);
            }
            is_at_once
        };
        assert!((0..1000).all(|_| asked(true)));
        assert!((0..PEER_GUESSES_BURST).all(|_| asked(false)));
        assert!(!asked(true));
    }
}
