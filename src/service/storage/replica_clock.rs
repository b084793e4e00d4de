//! A replica's estimate of the log time: the timestamp of its last entry, plus the time since it
//! applied that entry. The estimate is too low by as much as the entry was late, which is seconds
//! on slow disks or at a follower that lags.

use std::time::{Duration, Instant};

use crate::base::ids::Timestamp;

/// An estimate is current while entries are at most this much later than the promptest entry.
/// Receivers tolerate an error of one second in the times that nodes sign.
const PROMPT_MAX: Duration = Duration::from_millis(250);

/// An instance that lags by more has lost its sessions. So log time has stood still instead.
const LATENESS_MAX: Duration = Duration::from_secs(10);

/// This instance's clock may gain one part in this many on the leader's without seeming late.
const DRIFT_DIVISOR: u32 = 1000;

#[derive(Debug)]
pub(super) struct ReplicaClock {
    term: Option<u64>,
    stamp: Timestamp,
    applied_at: Instant,
    /// How much later the last entry was applied than the promptest entry of its term.
    lateness: Duration,
}

impl ReplicaClock {
    pub(super) fn new(stamp: Timestamp, now: Instant) -> Self {
        Self { term: None, stamp, applied_at: now, lateness: Duration::ZERO }
    }

    /// Takes the registry's time after an entry of this term.
    pub(super) fn follow(&mut self, term: u64, stamp: Timestamp, now: Instant) {
        // Each term's clock starts at the last timestamp, so it has a lateness of its own.
        let is_same_term = self.term == Some(term);
        // A change of the membership has no timestamp.
        if is_same_term && stamp == self.stamp {
            return;
        }
        let elapsed = now.duration_since(self.applied_at);
        let advanced = Duration::from_millis(stamp.0.saturating_sub(self.stamp.0));
        let lateness = (self.lateness + elapsed).saturating_sub(advanced + elapsed / DRIFT_DIVISOR);
        let is_lag = is_same_term && lateness <= LATENESS_MAX;
        let lateness = if is_lag { lateness } else { Duration::ZERO };
        *self = Self { term: Some(term), stamp, applied_at: now, lateness };
    }

    pub(super) fn estimate(&self, now: Instant) -> Timestamp {
        let since = now.duration_since(self.applied_at).as_millis();
        self.stamp.plus_ms(u64::try_from(since).unwrap_or(u64::MAX))
    }

    /// Returns the estimate, unless it may be too low.
    pub(super) fn current(&self, now: Instant) -> Option<Timestamp> {
        (self.lateness <= PROMPT_MAX).then(|| self.estimate(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    /// Applies entries, each with its term, timestamp and local time in milliseconds. Returns the
    /// current time 100 ms after the last.
    fn current(entries: &[(u64, u64, u64)]) -> Option<u64> {
        let start = clock::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut clock = ReplicaClock::new(Timestamp(0), start);
        entries
            .iter()
            .for_each(|&(term, stamp, now)| clock.follow(term, Timestamp(stamp), at(now)));
        clock.current(at(entries[entries.len() - 1].2 + 100)).map(|it| it.0)
    }

    #[test]
    fn the_time_is_withheld_while_entries_come_late() {
        let entries = [(1, 0, 0), (1, 1000, 1200), (1, 2000, 5000), (1, 9000, 12_000)];
        assert_eq!(current(&entries[..2]), Some(1100));
        assert_eq!(current(&entries[..3]), None);
        assert_eq!(current(&entries), None);
        assert_eq!(current(&[&entries[..], &[(1, 13_000, 13_010)]].concat()), Some(13_100));
    }

    #[test]
    fn an_election_a_long_stall_and_ordinary_drift_are_no_lag() {
        assert_eq!(current(&[(1, 0, 0), (2, 0, 3000), (2, 500, 3500)]), Some(600));
        assert_eq!(current(&[(1, 0, 0), (1, 500, 20_000)]), Some(600));
        assert_eq!(current(&[(1, 0, 0), (1, 3_600_000, 3_601_000)]), Some(3_600_100));
    }

    #[test]
    fn an_entry_without_a_timestamp_does_not_set_the_time_back() {
        assert_eq!(current(&[(1, 500, 0), (1, 500, 20_000)]), Some(20_600));
    }
}
