//! Tells whether a link's path is congested, for the node's decision on how many copies of a
//! broadcast to send. The congestion controller cannot tell: it only slows its own link down.

use std::time::Duration;

use crate::{base::clock::Instant, client::core::channel::LinkLoad};

/// A round trip that exceeds the baseline by this much shows a queue. It is well above the 25 ms
/// for which a peer may delay an acknowledgement.
const QUEUE_DELAY: Duration = Duration::from_millis(50);

/// More than one lost packet in this many shows a line that drops instead of queueing. The share is
/// averaged over [`LOSS_PACKETS`].
const LOSS_ONE_IN: f32 = 8.0;
const LOSS_PACKETS: f32 = 32.0;

/// How long every packet must show congestion. A burst, or a pause of either process, ends sooner.
const PERSISTENCE: Duration = Duration::from_millis(150);

/// The baseline is the lowest round trip of the last one or two periods of this length, so that a
/// longer route does not count as a queue for ever.
const BASELINE_PERIOD: Duration = Duration::from_secs(15);

/// An acknowledgement or a loss that is older says nothing about the present.
const RECENT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct StrainMeter {
    /// The lowest round trips of the current and of the previous period.
    baseline: [Duration; 2],
    period_start: Instant,
    loss_share: f32,
    lost_at: Instant,
    /// When a packet was last acknowledged, and since when all packets have shown congestion.
    acked_at: Option<Instant>,
    strained_since: Option<Instant>,
    delivered: u64,
}

impl StrainMeter {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            baseline: [Duration::MAX; 2],
            period_start: now,
            loss_share: 0.0,
            lost_at: now,
            acked_at: None,
            strained_since: None,
            delivered: 0,
        }
    }

    pub(super) fn handle_lost(&mut self, now: Instant) {
        self.lost_at = now;
        self.loss_share += (1.0 - self.loss_share) / LOSS_PACKETS;
    }

    pub(super) fn handle_acknowledged(&mut self, bytes: u64, round_trip: Duration, now: Instant) {
        if self.period_start + BASELINE_PERIOD <= now {
            self.baseline = [round_trip, self.baseline[0]];
            self.period_start = now;
        }
        self.baseline[0] = self.baseline[0].min(round_trip);
        self.loss_share -= self.loss_share / LOSS_PACKETS;
        let is_strained = round_trip > self.baseline[0].min(self.baseline[1]) + QUEUE_DELAY
            || (self.loss_share * LOSS_ONE_IN > 1.0 && now < self.lost_at + RECENT);
        let since =
            self.strained_since.filter(|_| self.acked_at.is_some_and(|at| now < at + RECENT));
        self.strained_since = is_strained.then(|| since.unwrap_or(now));
        self.acked_at = Some(now);
        self.delivered += bytes;
    }

    /// Returns the link's load since the last call, unless it has been idle.
    pub(super) fn take_load(&mut self, now: Instant) -> Option<LinkLoad> {
        let delivered = std::mem::take(&mut self.delivered);
        let acked_at = self.acked_at.filter(|at| now < *at + RECENT)?;
        let is_congested = self.strained_since.is_some_and(|at| at + PERSISTENCE <= acked_at);
        Some(LinkLoad { delivered, is_congested })
    }
}
