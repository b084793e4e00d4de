//! This process's clock, and conversions from the clocks of peers and of the service.
//!
//! The clocks are not synchronised, and each may run up to 5 % fast or slow. So a converted date is
//! only a bound, and every conversion errs towards a later date. A process silently skips messages
//! dated before its start, so a date that was too early could lose a message; a late date at worst
//! delivers a message too many.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

use super::timing::{ABSENCE_MAX, REFRESH_INTERVAL, SIGNED_TIME_MARGIN, TRANSIT_TIME};
use crate::base::clock::Instant;

/// A clock that is 5 % fast gains less than a ninth on a clock that is 5 % slow.
const DRIFT_DIVISOR: u64 = 9;

/// Returns by how much two clocks can drift apart while either counts this many milliseconds.
fn drift(millis: u64) -> u64 {
    millis / DRIFT_DIVISOR
}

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

    /// Returns the earliest date that an event at this time can seem to have at `now`, if a faster
    /// clock has measured its age.
    pub(crate) fn minus_drift(self, now: Self) -> Self {
        self.minus_millis(drift(now.millis_since(self)))
    }

    /// Like [`Self::minus_drift`], but by at most 30 s. Otherwise a node that has run for days
    /// would report gaps for the visitors of the hours before its start.
    pub(crate) fn minus_bounded_drift(self, now: Self) -> Self {
        self.minus_drift(now).max(self - ABSENCE_MAX)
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

/// Relates the clock of a link's peer to this node's clock. The peer sends its uptime while the
/// link is set up, before entries, and every few seconds. A reading that arrived promptly dates the
/// readings around it. So a frame that has waited in a queue, for example while this process was
/// paused, is still dated correctly.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkClock {
    /// When the peer's process started at the latest, if the two clocks run at the same speed.
    pub(super) started_by: LocalTime,
    /// The uptime in the last prompt reading, and when that reading arrived.
    prompt: (u64, LocalTime),
}

impl LinkClock {
    /// Takes an uptime in milliseconds that the peer has sent, and returns the latest local time at
    /// which the peer can have sent it.
    pub(super) fn read(clock: &mut Option<Self>, uptime: u64, arrived_at: LocalTime) -> LocalTime {
        let started_by = arrived_at.minus_millis(uptime);
        let clock = clock.get_or_insert(Self { started_by, prompt: (uptime, arrived_at) });
        let (known, known_at) = clock.prompt;
        let distance = uptime.abs_diff(known);
        let written_by = match uptime >= known {
            true => known_at + Duration::from_millis(distance + drift(distance)),
            false => known_at.minus_millis(distance - drift(distance)),
        };
        if arrived_at <= written_by {
            clock.prompt = (uptime, arrived_at);
        }
        clock.started_by = clock.started_by.min(started_by);
        written_by.min(arrived_at)
    }
}

/// The service's time, as its reply to a request has given it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServiceReading {
    pub(crate) time: u64,
    pub(crate) requested_at: LocalTime,
    pub(crate) replied_at: LocalTime,
}

/// How much drift the margin of the receivers absorbs, in milliseconds.
const ABSORBED_DRIFT: u64 = SIGNED_TIME_MARGIN.as_millis() as u64 * 4 / 5;

/// How much faster than this node's clock the service's clock is always assumed to run, in
/// millionths. That covers a clock with an ordinary quartz.
const GAIN_MIN: u64 = 200;

/// An outage sets the service's clock back by at most 30 s, so a longer step shows a restore.
const RESTORE_STEP_MILLIS: u64 = 2 * ABSENCE_MAX.as_millis() as u64;

/// An estimate of the service's clock, its *log time*. Signatures and envelopes carry timestamps on
/// this clock, by which a receiver recognises replays of messages from before its start.
///
/// A timestamp that is too low makes a newcomer distrust the message, and a timestamp that is too
/// high lets a forwarder replay it for longer. So each WELCOME and each PONG corrects the estimate,
/// and the distance between two of them gives the speed of this node's clock.
#[derive(Debug, Default)]
pub(super) struct ServiceClock {
    last: ServiceReading,
    /// The reading of this session from which the speed is measured next.
    baseline: ServiceReading,
    /// How much faster the service's clock runs at most, in millionths. `None` until it is
    /// measured.
    gain: Option<u64>,
    /// A lower bound on the service's time when this process started. `None` without a certificate.
    started_after: Option<u64>,
    /// The lowest timestamp that this node may still sign. The service's clock stops during an
    /// outage, so a reading can lower the estimate. But a receiver that has forgotten this node
    /// trusts only later timestamps than it has seen.
    floor: u64,
    /// The service's time at the last reading that has lowered the estimate by an outage.
    fell_back_at: u64,
}

impl ServiceClock {
    /// Takes the time in the certificate of a new session. Returns whether the service has been
    /// restored from a backup, so that its earlier times lie in its future.
    pub(super) fn handle_welcome(&mut self, reading: ServiceReading) -> bool {
        // After a restore, newcomers have signed lower times since some moment after the last
        // reading.
        let unseen = reading.replied_at.millis_since(self.last.requested_at);
        let unseen = if self.started_after.is_some() { unseen } else { unseen + drift(unseen) };
        let after = reading.time.saturating_sub(unseen + SIGNED_TIME_MARGIN.as_millis() as u64);
        let is_restored = reading.time.saturating_add(RESTORE_STEP_MILLIS) < self.last.time;
        self.set(reading);
        if is_restored || self.started_after.is_none() {
            self.floor = 0;
        }
        self.started_after = Some(self.started_after.map_or(after, |known| known.min(after)));
        self.baseline = reading;
        is_restored
    }

    /// Takes the time in a PONG.
    pub(super) fn handle_pong(&mut self, reading: ServiceReading) {
        self.set(reading);
        let elapsed = reading.requested_at.millis_since(self.baseline.replied_at);
        if elapsed >= REFRESH_INTERVAL.as_millis() as u64 {
            let gained = reading.time.saturating_sub(self.baseline.time).saturating_sub(elapsed);
            self.gain = Some(gained.min(drift(elapsed)) * 1_000_000 / elapsed);
            self.baseline = reading;
        }
    }

    fn set(&mut self, reading: ServiceReading) {
        let expected = self.estimate(reading.requested_at);
        if reading.time.saturating_add(REFRESH_INTERVAL.as_millis() as u64) < expected {
            self.fell_back_at = reading.time;
        }
        self.floor = self.latest(reading.replied_at);
        self.last = reading;
    }

    /// Returns an upper bound on the service's time, up to the receivers' margin. A time before the
    /// last reading is converted too.
    pub(super) fn estimate(&self, time: LocalTime) -> u64 {
        let elapsed = time.millis_since(self.last.requested_at);
        let gained = elapsed.saturating_mul(self.gain.unwrap_or(0).max(GAIN_MIN)) / 1_000_000;
        let unknown = self.gain.map_or(drift(elapsed).saturating_sub(ABSORBED_DRIFT), |_| 0);
        let then = self.last.time.saturating_sub(self.last.requested_at.millis_since(time));
        then.saturating_add(elapsed + gained.max(unknown))
    }

    /// Returns about the service's time when a message left it that arrives now. Unlike
    /// [`Self::estimate`], it does not include the wait for the last reading, so that the times of
    /// two nodes can be compared. A wait of over a second was probably a pause after the reply.
    pub(super) fn likely(&self, now: LocalTime) -> u64 {
        let wait = self.last.replied_at.millis_since(self.last.requested_at);
        self.estimate(now).saturating_sub(wait.min(TRANSIT_TIME.as_millis() as u64))
    }

    /// Returns the timestamp for a signature of this node.
    pub(super) fn latest(&self, now: LocalTime) -> u64 {
        self.estimate(now).max(self.floor)
    }

    /// Returns about the timestamp of a process whose first certificate has this time. A process
    /// that has lived through the same outage as this node is ahead of the service too.
    pub(super) fn latest_of(&self, issued_at: u64, now: LocalTime) -> u64 {
        if issued_at < self.fell_back_at { self.latest(now) } else { self.estimate(now) }
    }

    /// Returns whether a signed timestamp is from before this process started.
    pub(super) fn predates_start(&self, time: u64) -> bool {
        self.started_after.is_none_or(|after| time < after)
    }
}
