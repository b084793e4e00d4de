//! Finds out quickly whether a neighbour is dead, after the service has seen its session close.
//!
//! That is already evidence of a crash, so a few round trips without an answer confirm it. Like
//! [`super::liveness`], this counts steps instead of time, so that a pause of this process does not
//! use up the neighbour's chance to answer.

use std::time::Duration;

use super::timing::on_path;
use crate::base::clock::Instant;

/// The neighbour has this many round trips to answer, and at least this time.
const ROUND_TRIPS: u32 = 3;
const WAIT_MIN: Duration = Duration::from_millis(150);

/// The pings in that time. The first four have a round trip to spare, so losing some does no harm.
const PINGS: u32 = 6;

/// What is due in an inquest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InquestStep {
    Ping,
    Dead,
}

/// The wait for a sign of life from a neighbour whose session has closed.
#[derive(Debug)]
pub(super) struct Inquest {
    /// A packet that arrives earlier may have left the neighbour before its session closed.
    fresh_from: Instant,
    interval: Duration,
    pings: u32,
    due_at: Instant,
}

impl Inquest {
    pub(super) fn new(round_trip: Duration, now: Instant) -> Self {
        let interval = on_path(round_trip, ROUND_TRIPS, WAIT_MIN) / PINGS;
        Self { fresh_from: now + round_trip * 3 / 4, interval, pings: 0, due_at: now }
    }

    /// Returns whether a sign of life now shows that the neighbour has outlived its session.
    pub(super) fn is_answered_at(&self, now: Instant) -> bool {
        self.fresh_from <= now
    }

    pub(super) fn poll(&mut self, now: Instant) -> Option<InquestStep> {
        (self.due_at <= now).then(|| {
            self.due_at = now + self.interval;
            self.pings += 1;
            if self.pings > PINGS { InquestStep::Dead } else { InquestStep::Ping }
        })
    }

    pub(super) fn poll_timeout(&self) -> Instant {
        self.due_at
    }
}
