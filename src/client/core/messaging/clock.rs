//! This process's clock, and conversions from the clocks of peers and of the service.
//!
//! The clocks are not synchronised, so a converted date is only a bound. Every conversion errs
//! towards a later date. A process silently skips messages dated before its start, so a date that
//! was too early could lose a message; a late date at worst delivers a message too many.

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

/// Converts between [`LocalTime`] and the caller's monotonic clock, which stands still while the
/// system is suspended.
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

/// Relates the clock of a link's peer to this node's clock. The peer sends its uptime repeatedly,
/// and the reading that arrived with the least delay gives the best estimate. So a frame that has
/// waited in a queue, for example while this process was paused, is still dated correctly.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkClock {
    /// The latest local time at which the peer's process can have started. It is computed from the
    /// best reading, which arrived at `read_at`.
    pub(super) started_by: LocalTime,
    read_at: LocalTime,
    first_read_at: LocalTime,
}

impl LinkClock {
    /// Takes an uptime in milliseconds that the peer has sent, and returns the latest local time at
    /// which the peer can have sent it.
    pub(super) fn read(clock: &mut Option<Self>, uptime: u64, now: LocalTime) -> LocalTime {
        let new = Self { started_by: now.minus_millis(uptime), read_at: now, first_read_at: now };
        let best = clock.get_or_insert(new);
        // Allow the two clocks to drift apart by 0.1 % of the time since the best reading.
        let drift = now.millis_since(best.read_at) / 1000;
        let written_by = best.started_by + Duration::from_millis(uptime + drift);
        if now <= written_by {
            *best = Self { first_read_at: best.first_read_at, ..new };
        }
        written_by.min(now)
    }

    /// Returns whether the estimate may be far too late, because this process has just resumed from
    /// a pause and had no reading before it. Every reading may then have waited in the socket
    /// during the pause, which would make old messages look new.
    pub(super) fn may_lag(self, resumed_at: LocalTime, now: LocalTime) -> bool {
        resumed_at <= self.first_read_at && now < resumed_at + TRANSIT_TIME
    }
}

/// An estimate of the service's clock, its *log time*. Signatures and envelopes carry timestamps on
/// this clock, by which a receiver recognises replays of messages from before its start.
#[derive(Debug, Default)]
pub(super) struct ServiceClock {
    /// An upper bound on the service's time when this process started, from the latest certificate.
    started_by: i64,
    /// A lower bound on the service's time when this process started. `None` without a certificate.
    started_after: Option<i64>,
    /// The lowest timestamp that this node may still sign. The service's clock stops during an
    /// outage, so a new certificate can lower the estimate, but timestamps must never go back.
    floor: u64,
}

impl ServiceClock {
    /// Calibrates the estimate with a certificate. The service issued it at `issued_at` on its own
    /// clock, which was between the local times `requested_at` and `now`.
    pub(super) fn set(&mut self, issued_at: u64, requested_at: LocalTime, now: LocalTime) {
        let issued_at = i64::try_from(issued_at).unwrap_or(0);
        let after = issued_at - at_fastest(now + SIGNED_TIME_MARGIN);
        self.floor = self.started_after.map_or(0, |_| self.latest(now));
        self.started_by = issued_at - at_fastest(requested_at);
        self.started_after = Some(self.started_after.map_or(after, |known| known.min(after)));
    }

    /// Returns an upper bound on the service's current time, to be used as a signed timestamp.
    pub(super) fn latest(&self, now: LocalTime) -> u64 {
        u64::try_from(self.started_by.saturating_add(at_fastest(now))).unwrap_or(0).max(self.floor)
    }

    /// Converts a signed timestamp into the latest local date that it can stand for. Returns `None`
    /// unless that date is before this process started.
    pub(super) fn date_before_start(&self, time: u64) -> Option<LocalTime> {
        let date = i64::try_from(time).ok()?.saturating_sub(self.started_after.unwrap_or(i64::MAX));
        (date < 0).then_some(LocalTime(date))
    }
}

/// Returns the most milliseconds that the service's clock can have advanced since this process
/// started, assuming that it runs at most 0.02 % faster than the local clock.
fn at_fastest(LocalTime(millis): LocalTime) -> i64 {
    millis + millis / 5000
}
