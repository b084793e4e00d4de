//! Estimates the round trip to the service, which the timeouts of the session and of new links
//! follow.

use std::{collections::VecDeque, time::Duration};

use crate::base::clock::Instant;

/// A reply may take this many round trips: one of its own, one for TLS, and one to spare.
const ROUND_TRIPS_PER_REPLY: u32 = 3;

/// A longer sample counts as this. It is the longest round trip that the manual promises to bear.
const SAMPLE_MAX: Duration = Duration::from_secs(4);

/// Unanswered requests that are timed.
const REQUESTS_MAX: usize = 16;

/// The lesser of the last two samples, so that one retransmission or stall does not count.
#[derive(Debug, Default)]
pub(super) struct RoundTripEstimate {
    estimate: Duration,
    last_sample: Option<Duration>,
    requests: VecDeque<Instant>,
}

impl RoundTripEstimate {
    /// Starts over on a new connection, which has just sent CONNECT. A middlebox may have answered
    /// its TCP handshake, so HELLO replaces that sample.
    pub(super) fn restart(&mut self, handshake: Duration, now: Instant) {
        *self = Self { estimate: handshake.min(SAMPLE_MAX), ..Self::default() };
        self.handle_request(now);
    }

    /// Notes a request that the instance answers alone and in order, with HELLO or PONG.
    pub(super) fn handle_request(&mut self, now: Instant) {
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push_back(now);
        }
    }

    pub(super) fn handle_reply(&mut self, now: Instant) {
        let Some(sent_at) = self.requests.pop_front() else { return };
        let sample = now.saturating_duration_since(sent_at).min(SAMPLE_MAX);
        self.estimate = self.last_sample.replace(sample).map_or(sample, |last| last.min(sample));
    }

    pub(super) fn is_answered(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns when the oldest unanswered request was sent.
    pub(super) fn waiting_since(&self) -> Option<Instant> {
        self.requests.front().copied()
    }

    pub(super) fn get(&self) -> Duration {
        self.estimate
    }

    /// Returns how long to wait for a reply: at least `floor`.
    pub(super) fn timeout(&self, floor: Duration) -> Duration {
        floor.max(self.estimate * ROUND_TRIPS_PER_REPLY)
    }
}
