//! Keeps each end of a link informed of the other end's clock, by which messaging dates the frames
//! that have waited in a socket while their reader was paused.
//!
//! The first reading is in the description, so it precedes any pause that could delay the link's
//! first frames. Neighbours then repeat their readings, because two clocks drift apart.

use std::time::Duration;

use crate::base::clock::Instant;

/// The interval between the readings that need a packet of their own. Two clocks drift apart by
/// less than a second in this time.
const INTERVAL: Duration = Duration::from_secs(8);

/// The least interval between the readings that take the place of a dormant link's heartbeat.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The readings that one end of a link has sent and received.
#[derive(Debug)]
pub(crate) struct ClockReadings {
    sent_at: Instant,
    /// The peer's uptime that has arrived most promptly since the last [`Self::take`], and when.
    received: Option<(u64, Instant)>,
}

impl ClockReadings {
    pub(super) fn new(now: Instant) -> Self {
        Self { sent_at: now, received: None }
    }

    /// Returns whether to send a reading now, and then counts it as sent.
    pub(super) fn poll_due(&mut self, is_heartbeat: bool, now: Instant) -> bool {
        let is_due = self.sent_at + if is_heartbeat { HEARTBEAT_INTERVAL } else { INTERVAL } <= now;
        if is_due {
            self.sent_at = now;
        }
        is_due
    }

    pub(crate) fn receive(&mut self, uptime: u64, now: Instant) {
        let is_later = |(known, at): (u64, Instant)| {
            at + Duration::from_millis(uptime.saturating_sub(known)) < now
        };
        if !self.received.is_some_and(is_later) {
            self.received = Some((uptime, now));
        }
    }

    pub(crate) fn take(&mut self) -> Option<(u64, Instant)> {
        self.received.take()
    }
}
