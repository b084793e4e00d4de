//! The sending rate that unreliable messages keep, whatever the congestion controller decides.
//!
//! A real-time source cannot slow down, so a controller that backs off at random loss only drops
//! its messages. The floor follows the rate that the application offers, up to its stated limit. A
//! circuit breaker (RFC 8084) suspends it when persistent loss shows that the path is overloaded.

use std::time::Duration;

use crate::base::clock::Instant;

/// The time constant of the offered rate's moving average.
const AVERAGING: Duration = Duration::from_millis(100);

/// The floor as a multiple of the offered rate, so that a backlog drains.
const HEADROOM: f64 = 1.5;

/// The bytes that QUIC adds to a message that has a packet to itself.
const PACKET_OVERHEAD: usize = 32;

/// The breaker trips when more than one packet in `LOSS_ONE_IN` is lost in `TRIP_SAMPLES`
/// consecutive samples. One is not enough, because a brief outage spoils it.
const LOSS_ONE_IN: u64 = 5;
const TRIP_SAMPLES: u32 = 2;

/// The minimum duration and size of a loss sample.
const SAMPLE_TIME: Duration = Duration::from_secs(1);
const SAMPLE_PACKETS: u64 = 20;

/// How long a tripped breaker suspends the floor.
const SUSPENSION: Duration = Duration::from_secs(15);

/// The lower bound on a connection's sending rate.
#[derive(Debug)]
pub(super) struct RateFloor {
    /// The application's limit in bits per second, excluding packet overhead.
    limit: u64,
    /// Moving averages of the offered load as of `updated`, in bytes per second.
    payload: f64,
    overhead: f64,
    updated: Instant,
    pub(super) breaker: LossBreaker,
}

impl RateFloor {
    pub(super) fn new(limit: u64, now: Instant) -> Self {
        Self { limit, payload: 0.0, overhead: 0.0, updated: now, breaker: LossBreaker::new(now) }
    }

    /// Records an unreliable message from the application.
    pub(super) fn offer(&mut self, bytes: usize, now: Instant) {
        self.decay(now);
        self.payload += bytes.max(1) as f64 / AVERAGING.as_secs_f64();
        self.overhead += PACKET_OVERHEAD as f64 / AVERAGING.as_secs_f64();
    }

    /// Returns the floor in bytes per second.
    pub(super) fn rate(&mut self, now: Instant) -> u64 {
        self.decay(now);
        if self.payload < 1.0 || self.breaker.is_tripped(now) {
            return 0;
        }
        let payload = (self.payload * HEADROOM).min(self.limit as f64 / 8.0);
        (payload * (1.0 + self.overhead / self.payload)) as u64
    }

    fn decay(&mut self, now: Instant) {
        if now > self.updated {
            let remaining = (-(now - self.updated).div_duration_f64(AVERAGING)).exp();
            self.payload *= remaining;
            self.overhead *= remaining;
            self.updated = now;
        }
    }
}

/// Detects persistent, heavy loss.
#[derive(Debug)]
pub(super) struct LossBreaker {
    sample_start: Instant,
    packets: u64,
    lost: u64,
    bad_samples: u32,
    tripped_until: Instant,
}

impl LossBreaker {
    pub(super) fn new(now: Instant) -> Self {
        Self { sample_start: now, packets: 0, lost: 0, bad_samples: 0, tripped_until: now }
    }

    /// Records the fate of a packet.
    pub(super) fn record(&mut self, is_lost: bool, now: Instant) {
        self.packets += 1;
        self.lost += u64::from(is_lost);
        if self.packets < SAMPLE_PACKETS || now < self.sample_start + SAMPLE_TIME {
            return;
        }
        let is_bad = self.lost * LOSS_ONE_IN > self.packets;
        self.bad_samples = if is_bad { self.bad_samples.saturating_add(1) } else { 0 };
        if self.bad_samples >= TRIP_SAMPLES {
            self.tripped_until = now + SUSPENSION;
        }
        (self.sample_start, self.packets, self.lost) = (now, 0, 0);
    }

    fn is_tripped(&self, now: Instant) -> bool {
        now < self.tripped_until
    }
}
