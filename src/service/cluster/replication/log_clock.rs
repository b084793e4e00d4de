//! The logical clock with which the leader timestamps entries: the registry's time plus the
//! monotonic time that has elapsed on the leader since. A wall clock change cannot move a deadline,
//! and an outage extends every deadline once.
//!
//! Only time during which the process ran counts. A stopped or suspended process has received
//! nothing from clients, and expiring their deadlines would mistake them for unresponsive. So a
//! task samples the monotonic clock several times a second, and a longer interval between two
//! samples counts as `GAP_MAX`. Nor does time count while the leader is cut off from a quorum or
//! commits nothing: it keeps its term then, but serves no client.

use std::{
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::base::{clock, ids::Timestamp, mutex};

/// The interval between two samples counts as this much time at most. If a busy leader samples less
/// often, log time runs more slowly, which is harmless.
const GAP_MAX: Duration = Duration::from_millis(300);

/// The clock that gives a leader's entries their log time.
#[derive(Debug)]
pub struct LogClock(Mutex<State>);

#[derive(Debug)]
struct State {
    /// For how long this process has run as of the last sample, not counting pauses or the time in
    /// which it led but could not commit.
    run: Duration,
    sampled_at: Instant,
    term: u64,
    /// The registry's time when the term began here, and how long this process had run then.
    base: (Timestamp, Duration),
    /// The timestamp of the first entry since which log time has kept pace with real time.
    steady_since: Option<Timestamp>,
    /// Whether this instance leads, but has no quorum or its commits have stalled.
    is_cut_off: bool,
}

impl Default for LogClock {
    fn default() -> Self {
        let base = (Timestamp(0), Duration::ZERO);
        let (run, now) = (Duration::ZERO, clock::now());
        Self(Mutex::new(State {
            run,
            sampled_at: now,
            term: 0,
            base,
            steady_since: None,
            is_cut_off: false,
        }))
    }
}

impl LogClock {
    /// Returns the current log time in `term`. `applied` is called once per term, for the
    /// registry's time from which the term's clock starts.
    pub fn now(&self, term: u64, applied: impl FnOnce() -> Timestamp) -> Timestamp {
        let mut state = self.state();
        let run = state.run_until(clock::now());
        if state.term != term {
            state.term = term;
            state.base = (applied(), run);
            state.steady_since = None;
        }
        let (log_time, began) = state.base;
        let elapsed = (run - began).as_millis();
        log_time.plus_ms(u64::try_from(elapsed).unwrap_or(u64::MAX))
    }

    /// Samples the monotonic clock. Call this at each tick of the instance's
    /// `Ticker`.
    pub fn look(&self) {
        let now = clock::now();
        let mut state = self.state();
        if state.is_paused(now) {
            state.steady_since = None;
        }
        state.run = state.run_until(now);
        state.sampled_at = now;
    }

    /// Samples the monotonic clock, and stops or resumes log time. `is_cut_off` says that this
    /// instance leads, but has no quorum or its commits have stalled.
    pub(in crate::cluster) fn set_cut_off(&self, is_cut_off: bool) {
        self.look();
        self.state().is_cut_off = is_cut_off;
    }

    /// Returns the greatest age, in milliseconds, that a request in an entry stamped `at` may have.
    /// A longer real duration cannot be converted to log time, which stood still before that.
    ///
    /// A term's clock may start behind entries of earlier terms that were not applied yet. Until it
    /// `has_caught_up` with them all, the limit is 0. Otherwise a fresh request could seem older
    /// than the links that those entries made.
    pub(in crate::cluster) fn age_max_ms(
        &self,
        at: Timestamp,
        has_caught_up: impl FnOnce() -> bool,
    ) -> u64 {
        let mut state = self.state();
        if state.is_paused(clock::now()) {
            return 0;
        }
        state.steady_since = state.steady_since.or_else(|| has_caught_up().then_some(at));
        state.steady_since.map_or_default(|since| at.0.saturating_sub(since.0))
    }

    /// Locks the state. A poisoned lock is harmless, because a partial update still leaves a usable
    /// time.
    fn state(&self) -> MutexGuard<'_, State> {
        mutex::lock(&self.0)
    }
}

impl State {
    fn is_paused(&self, now: Instant) -> bool {
        self.is_cut_off || now.saturating_duration_since(self.sampled_at) > GAP_MAX
    }

    /// Returns for how long this process has run, not counting pauses or the time in which it led
    /// but could not commit. The result never decreases between two samples.
    fn run_until(&self, now: Instant) -> Duration {
        if self.is_cut_off {
            return self.run;
        }
        self.run + now.saturating_duration_since(self.sampled_at).min(GAP_MAX)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::cluster::liveness::ticker::LOOK_EVERY;

    /// Lets time pass while the process runs.
    async fn run_for(clock: &LogClock, time: Duration) {
        let end = clock::now() + time;
        while clock::now() < end {
            advance(LOOK_EVERY).await;
            clock.look();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_term_starts_at_the_registrys_time() {
        let clock = LogClock::default();
        run_for(&clock, Duration::from_secs(60)).await;
        assert_eq!(clock.now(1, || Timestamp(5_000)), Timestamp(5_000), "the term begins now");
        run_for(&clock, Duration::from_secs(40)).await;
        assert_eq!(clock.now(1, || unreachable!("asked once a term")), Timestamp(45_000));
        // A new term starts from the registry's time, even if another leader has left that time
        // behind this clock.
        assert_eq!(clock.now(2, || Timestamp(6_000)), Timestamp(6_000));
        run_for(&clock, Duration::from_secs(1)).await;
        assert_eq!(clock.now(2, || unreachable!("asked once a term")), Timestamp(7_000));
        assert_eq!(clock.now(9, || Timestamp(70_000)), Timestamp(70_000));
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_which_the_process_did_not_run_does_not_count() {
        let clock = LogClock::default();
        let first = clock.now(1, || Timestamp(0));
        advance(Duration::from_secs(9)).await;
        let asked_first = clock.now(1, || unreachable!("asked once a term"));
        clock.look();
        let woken = clock.now(1, || unreachable!("asked once a term"));
        assert_eq!(first, Timestamp(0));
        assert_eq!((asked_first, woken), (Timestamp(300), Timestamp(300)));
        run_for(&clock, Duration::from_secs(9)).await;
        let later = clock.now(1, || unreachable!("asked once a term"));
        assert_eq!(later, Timestamp(9_300), "and then it counts again");
    }

    #[tokio::test(start_paused = true)]
    async fn log_time_never_goes_back_within_a_term() {
        let clock = LogClock::default();
        let mut last = clock.now(1, || Timestamp(1));
        for pause in [0, 1, 99, 100, 299, 300, 301, 5000, 3, 0, 600_000] {
            advance(Duration::from_millis(pause)).await;
            let before = clock.now(1, || unreachable!("asked once a term"));
            if pause % 2 == 0 {
                clock.look();
            }
            let after = clock.now(1, || unreachable!("asked once a term"));
            assert!(last <= before && before <= after);
            last = after;
        }
    }

    /// A request that has waited through an election or a pause would otherwise seem older than
    /// the last link before it, and be ignored.
    #[tokio::test(start_paused = true)]
    async fn an_election_and_a_pause_limit_ages() {
        let (clock, step) = (LogClock::default(), LOOK_EVERY);
        let age_max = |term| clock.age_max_ms(clock.now(term, || Timestamp(0)), || true);
        assert_eq!(age_max(1), 0);
        run_for(&clock, 5 * step).await;
        assert_eq!(age_max(1), 500);
        advance(10 * step).await;
        assert_eq!(age_max(1), 0);
        clock.look();
        assert_eq!(age_max(1), 0);
        run_for(&clock, 2 * step).await;
        assert_eq!(age_max(1), 200);
        assert_eq!(age_max(2), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn no_age_reaches_back_to_entries_of_earlier_terms() {
        let clock = LogClock::default();
        let last_of_earlier_term = Timestamp(250);
        for age_max in [0, 0, 0, 0, 100, 200] {
            let at = clock.now(1, || Timestamp(0));
            assert_eq!(clock.age_max_ms(at, || at >= last_of_earlier_term), age_max);
            run_for(&clock, LOOK_EVERY).await;
        }
    }
}
