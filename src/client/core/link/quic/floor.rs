//! The sending rate that unreliable messages keep, whatever the congestion controller decides.
//!
//! A real-time source cannot slow down or wait, so a controller only drops its messages: when it
//! backs off at random loss, when it takes the source's average for the path's capacity, and when
//! BBR shrinks its window to measure the round trip. So the floor follows the rate that the
//! application offers, up to the higher of two limits:
//!
//! - The rate that it has stated. A circuit breaker (RFC 8084) suspends that when persistent loss
//!   shows that the path is overloaded.
//! - The [`SpareRate`], which yields at the first sign of congestion.

use std::time::Duration;

use crate::base::clock::Instant;

/// The time constant of the offered rate's moving average.
const AVERAGING: Duration = Duration::from_millis(100);

/// The floor as a multiple of the offered rate, so that a backlog drains. A burst then leaves
/// within 0.7 times `AVERAGING`, before its messages are too old.
const HEADROOM: f64 = 2.0;

/// The spare rate of a path without congestion, in bytes per second. It carries 64 full packets in
/// 80 ms.
const SPARE_RATE_MAX: f64 = 1_000_000.0;

/// How long the spare rate takes to grow back from nothing. It is slow, so that it builds little
/// queue before it notices the path's capacity.
const SPARE_RECOVERY: Duration = Duration::from_secs(10);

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

/// What became of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketFate {
    Prompt,
    /// It arrived, but has waited in a queue.
    Queued,
    Lost,
}

/// The lower bound on a connection's sending rate.
#[derive(Debug)]
pub(super) struct RateFloor {
    /// The application's limit in bits per second, excluding packet overhead.
    limit: u64,
    /// Moving averages of the offered load as of `updated`, in bytes per second.
    payload: f64,
    overhead: f64,
    updated: Instant,
    breaker: LossBreaker,
    spare: SpareRate,
}

impl RateFloor {
    pub(super) fn new(limit: u64, now: Instant) -> Self {
        let breaker = LossBreaker::new(now);
        let spare = SpareRate::new(now);
        Self { limit, payload: 0.0, overhead: 0.0, updated: now, breaker, spare }
    }

    /// Forgets what was learnt about the path.
    pub(super) fn restart(&mut self, now: Instant) {
        self.breaker = LossBreaker::new(now);
        self.spare = SpareRate::new(now);
    }

    /// Records what became of a packet of any kind.
    pub(super) fn record(&mut self, fate: PacketFate, now: Instant) {
        self.breaker.record(fate == PacketFate::Lost, now);
        if fate != PacketFate::Prompt {
            self.spare.halve(now);
        }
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
        if self.payload < 1.0 {
            return 0;
        }
        let stated = if self.breaker.is_tripped(now) { 0.0 } else { self.limit as f64 / 8.0 };
        let limit = (stated * (1.0 + self.overhead / self.payload)).max(self.spare.rate(now));
        ((self.payload + self.overhead) * HEADROOM).min(limit) as u64
    }

    /// Returns whether persistent loss has shown that the path is overloaded.
    pub(super) fn is_overloaded(&self, now: Instant) -> bool {
        self.breaker.is_tripped(now)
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

/// The rate that a path is presumed to have free. Every packet that is lost or queued halves it, so
/// it is gone within a round trip of an overload, or while a transfer fills the path.
#[derive(Debug)]
struct SpareRate {
    /// In bytes per second, as of `updated`.
    rate: f64,
    updated: Instant,
}

impl SpareRate {
    fn new(now: Instant) -> Self {
        Self { rate: SPARE_RATE_MAX, updated: now }
    }

    fn rate(&self, now: Instant) -> f64 {
        let regained = now.saturating_duration_since(self.updated).div_duration_f64(SPARE_RECOVERY);
        (self.rate + regained * SPARE_RATE_MAX).min(SPARE_RATE_MAX)
    }

    fn halve(&mut self, now: Instant) {
        *self = Self { rate: self.rate(now) / 2.0, updated: now };
    }
}

/// Detects persistent, heavy loss.
#[derive(Debug)]
struct LossBreaker {
    sample_start: Instant,
    packets: u64,
    lost: u64,
    bad_samples: u32,
    tripped_until: Instant,
}

impl LossBreaker {
    fn new(now: Instant) -> Self {
        Self { sample_start: now, packets: 0, lost: 0, bad_samples: 0, tripped_until: now }
    }

    fn record(&mut self, is_lost: bool, now: Instant) {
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
        self.sample_start = now;
        self.packets = 0;
        self.lost = 0;
    }

    fn is_tripped(&self, now: Instant) -> bool {
        now < self.tripped_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn congestion_takes_the_spare_rate_for_a_while_and_leaves_the_stated_one() {
        for (fate, stated) in [(PacketFate::Lost, 0), (PacketFate::Queued, 100_000)] {
            let start = clock::now();
            let mut floor = RateFloor::new(stated * 8, start);
            let rate_after = |floor: &mut RateFloor, seconds| {
                let now = start + Duration::from_secs(seconds);
                (0..100).for_each(|_| floor.offer(1200, now));
                floor.rate(now)
            };
            floor.record(PacketFate::Prompt, start);
            assert_eq!(rate_after(&mut floor, 0), 1_000_000);
            (0..10).for_each(|_| floor.record(fate, start));
            assert!((stated..stated + 5000).contains(&rate_after(&mut floor, 0)), "{fate:?}");
            assert!((500_000..505_000).contains(&rate_after(&mut floor, 5)), "{fate:?}");
            assert_eq!(rate_after(&mut floor, 60), 1_000_000);
        }
    }
}
