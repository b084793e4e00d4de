//! This process's clock, and what it can prove about those of a link's peer and of the service.
//! Every conversion errs towards a later date, so that no message that is owed looks too old.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

use super::timing::{SIGNED_TIME_MARGIN, TRANSIT_TIME};
use crate::base::clock::Instant;

/// Milliseconds since this process started, suspends included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LocalTime(i64);

impl LocalTime {
    pub(crate) const START: Self = Self(0);
    pub(crate) const BEFORE_START: Self = Self(-1);
    pub(crate) const MIN: Self = Self(i64::MIN);
    pub(crate) const MAX: Self = Self(i64::MAX);

    pub(crate) fn millis_since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }

    pub(crate) fn minus_millis(self, millis: impl Into<u64>) -> Self {
        Self(self.0.saturating_sub_unsigned(millis.into()))
    }
}

impl Add<Duration> for LocalTime {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0.saturating_add_unsigned(time.as_millis() as u64))
    }
}

impl Sub<Duration> for LocalTime {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        self.minus_millis(time.as_millis() as u64)
    }
}

/// Converts from and to the caller's clock, which stands still during a suspend.
#[derive(Debug)]
pub(super) struct NodeClock {
    pub(super) started_at: Instant,
    pub(super) suspended: Duration,
}

impl NodeClock {
    pub(super) fn local(&self, time: Instant) -> LocalTime {
        LocalTime::START + (time.saturating_duration_since(self.started_at) + self.suspended)
    }

    pub(super) fn instant(&self, time: LocalTime) -> Instant {
        let uptime = Duration::from_millis(time.millis_since(LocalTime::START));
        self.started_at + uptime.saturating_sub(self.suspended)
    }
}

/// The clock of a link's peer. The reading that has arrived soonest relates it to this node's.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkClock {
    /// The peer had started by then, according to the reading that arrived at `read_at`.
    pub(super) started_by: LocalTime,
    read_at: LocalTime,
    first_read_at: LocalTime,
}

impl LinkClock {
    /// Takes the peer's uptime, and returns the latest time at which it can have written that.
    pub(super) fn read(clock: &mut Option<Self>, uptime: u64, now: LocalTime) -> LocalTime {
        let new = Self { started_by: now.minus_millis(uptime), read_at: now, first_read_at: now };
        let best = clock.get_or_insert(new);
        let drift = now.millis_since(best.read_at) / 1000;
        let written_by = best.started_by + Duration::from_millis(uptime + drift);
        if now <= written_by {
            *best = Self { first_read_at: best.first_read_at, ..new };
        }
        written_by.min(now)
    }

    /// Returns whether all of its readings may have waited in a socket until a pause ended.
    pub(super) fn may_lag(self, resumed_at: LocalTime, now: LocalTime) -> bool {
        resumed_at <= self.first_read_at && now < resumed_at + TRANSIT_TIME
    }
}

/// Bounds on the service's log time, which signatures and seals carry.
#[derive(Debug, Default)]
pub(super) struct ServiceClock {
    /// The log time at this node's start: at most, by the latest certificate, and at least.
    started_by: i64,
    started_after: Option<i64>,
    /// Signed times never go back, although the service's clock loses time in an outage.
    floor: u64,
}

impl ServiceClock {
    /// Takes the time of a certificate that was issued between two local times.
    pub(super) fn set(&mut self, issued_at: u64, requested_at: LocalTime, now: LocalTime) {
        let issued_at = i64::try_from(issued_at).unwrap_or(0);
        let after = issued_at - at_fastest(now + SIGNED_TIME_MARGIN);
        self.floor = self.started_after.map_or(0, |_| self.latest(now));
        self.started_by = issued_at - at_fastest(requested_at);
        self.started_after = Some(self.started_after.map_or(after, |known| known.min(after)));
    }

    /// Returns a time that the log time has not passed.
    pub(super) fn latest(&self, now: LocalTime) -> u64 {
        u64::try_from(self.started_by.saturating_add(at_fastest(now))).unwrap_or(0).max(self.floor)
    }

    /// Returns the latest date of what was signed at `time`, if that predates this process.
    pub(super) fn date_before_start(&self, time: u64) -> Option<LocalTime> {
        let date = i64::try_from(time).ok()?.saturating_sub(self.started_after.unwrap_or(i64::MAX));
        (date < 0).then_some(LocalTime(date))
    }
}

/// Returns how far the service's clock can have advanced, if it gains one part in 5,000.
fn at_fastest(LocalTime(millis): LocalTime) -> i64 {
    millis + millis / 5000
}
