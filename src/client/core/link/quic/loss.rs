//! Turns a connection's packet counters into a recent loss rate.

use crate::base::clock::Instant;

/// The time in seconds after which a packet's weight has fallen to 1/e.
const DECAY_SECONDS: f64 = 5.0;

/// Exponentially decaying counts of sent and lost packets. Weighting packets instead of samples
/// keeps one loss in a quiet moment from showing as 100 %.
#[derive(Debug, Default)]
pub(super) struct LossMeter {
    totals: [u64; 2],
    recent: [f64; 2],
    sampled_at: Option<Instant>,
}

impl LossMeter {
    /// Takes the connection's totals, and returns the recent share of lost packets.
    pub(super) fn sample(&mut self, sent: u64, lost: u64, now: Instant) -> f64 {
        let elapsed = now.saturating_duration_since(self.sampled_at.replace(now).unwrap_or(now));
        let weight = (-elapsed.as_secs_f64() / DECAY_SECONDS).exp();
        let before = std::mem::replace(&mut self.totals, [sent, lost]);
        for ((recent, total), before) in self.recent.iter_mut().zip(self.totals).zip(before) {
            *recent = *recent * weight + total.saturating_sub(before) as f64;
        }
        let [sent, lost] = self.recent;
        (lost / sent.max(1.0)).min(1.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::clock;

    #[test]
    fn the_rate_follows_the_recent_packets() {
        let (mut meter, start) = (LossMeter::default(), clock::now());
        // A tenth of the packets is lost for a minute, and then none.
        let rates = Vec::from_iter((0..=80).map(|second| {
            meter.sample(100 * second, 10 * second.min(60), start + Duration::from_secs(second))
        }));
        assert!(rates[0] < 0.001 && (rates[60] - 0.1).abs() < 0.001 && rates[80] < 0.005);
    }
}
