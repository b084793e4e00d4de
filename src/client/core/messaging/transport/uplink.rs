//! The policy that decides how many copies of a broadcast this node sends itself. The members that
//! get no copy from this node get the broadcast from other members.
//!
//! Each link has its own congestion control, but all links share the node's uplink, and none of
//! them can make the node send less in total. So the node keeps one *budget* for all copies. It
//! cuts the budget when most of its links are congested at once, which points to its own uplink
//! and not to a peer's. It raises the budget in small steps, so that a wrong guess builds only a
//! short queue, and waits twice as long after each wrong guess.

use std::time::Duration;

use super::super::clock::LocalTime;
use crate::base::backoff::Backoff;

/// The budget in bytes per second: of a new node, the lowest, and the highest. The first carries
/// 500 bytes at 60 Hz to 15 members. Above the last, a stream is a transfer, for which the chain's
/// single upload matters more than latency.
const BUDGET_INITIAL: u64 = 512 * 1024;
const BUDGET_MIN: u64 = 16 * 1024;
const BUDGET_MAX: u64 = 4096 * 1024;

/// About the bytes that a copy has beside its payload, with the headers of QUIC, UDP and IP.
const COPY_OVERHEAD: usize = 128;

/// The time over which rates are averaged, in milliseconds.
const AVERAGING_MILLIS: u64 = 250;

/// How often the links are sampled, and for how long after the last broadcast.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const SAMPLING_LASTS: Duration = Duration::from_secs(1);

/// The time for a queue to drain after a cut, before congestion causes another cut.
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// The time between two steps up. Congestion from a step shows well within this time.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest and the longest wait between a cut and the next step up.
const PROBE_WAIT: Backoff = Backoff::from_millis(4000, 64_000);

/// After this time without congestion, the node assumes that its line has changed.
const FORGET_AFTER: Duration = Duration::from_secs(120);

/// The state of the node's links at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UplinkSample {
    /// The links that have recently carried data, and how many of them are congested.
    pub(super) active: usize,
    pub(super) congested: usize,
    /// Whether any link has more reliable data than it can send.
    pub(super) has_backlog: bool,
    /// The bytes that all peers have acknowledged since the previous sample.
    pub(super) delivered: u64,
}

/// A moving average of bytes per second.
#[derive(Debug, Default)]
struct ByteRate {
    rate: u64,
    updated_at: LocalTime,
}

impl ByteRate {
    fn add(&mut self, bytes: u64, now: LocalTime) {
        let kept = AVERAGING_MILLIS.saturating_sub(now.millis_since(self.updated_at));
        self.rate = (self.rate * kept + bytes * 1000) / AVERAGING_MILLIS;
        self.updated_at = now;
    }
}

/// What this node knows about the capacity of its uplink.
#[derive(Debug)]
pub(crate) struct UplinkBudget {
    /// In bytes per second.
    budget: u64,
    /// The rate of a single copy of every broadcast that this node sends or forwards.
    demand: ByteRate,
    delivered: ByteRate,
    cut_at: LocalTime,
    step_at: LocalTime,
    probe_wait: Duration,
    /// Whether the budget has denied a copy since the last step.
    is_limiting: bool,
    /// Whether the budget has been raised since the last cut.
    is_probing: bool,
}

impl Default for UplinkBudget {
    fn default() -> Self {
        Self {
            budget: BUDGET_INITIAL,
            demand: ByteRate::default(),
            delivered: ByteRate::default(),
            cut_at: LocalTime::START - FORGET_AFTER,
            step_at: LocalTime::START,
            probe_wait: PROBE_WAIT.first,
            is_limiting: false,
            is_probing: false,
        }
    }
}

impl UplinkBudget {
    /// Records a broadcast that this node is about to send or forward.
    pub(crate) fn offer(&mut self, payload_bytes: usize, now: LocalTime) {
        self.demand.add((payload_bytes + COPY_OVERHEAD) as u64, now);
        if self.cut_at + FORGET_AFTER <= now {
            self.budget = self.budget.max(BUDGET_INITIAL);
            self.probe_wait = PROBE_WAIT.first;
            self.is_probing = false;
        }
    }

    /// Returns how many of the `wanted` copies of the last offered broadcast the uplink can carry.
    pub(super) fn allow(&mut self, wanted: usize) -> usize {
        let copies = (self.budget / self.demand.rate.max(1)) as usize;
        self.is_limiting |= copies < wanted;
        copies.min(wanted)
    }

    pub(super) fn is_sample_due(&self, now: LocalTime) -> bool {
        self.delivered.updated_at + SAMPLE_INTERVAL <= now
            && now < self.demand.updated_at + SAMPLING_LASTS
    }

    /// Cuts or raises the budget.
    pub(super) fn handle_sample(&mut self, sample: UplinkSample, now: LocalTime) {
        // The first sample after a silence has the bytes of the whole silence.
        let is_recent = now < self.delivered.updated_at + SAMPLING_LASTS;
        self.delivered.add(if is_recent { sample.delivered } else { 0 }, now);
        // A single congested link says nothing about which of its ends is narrow.
        let is_congested = sample.congested >= 2 && 2 * sample.congested > sample.active;
        if is_congested && is_recent && sample.delivered > 0 && self.cut_at + DRAIN_TIME <= now {
            // A congested uplink delivers all that it can. The rest is left for the queue to drain.
            self.budget = (self.budget.min(self.delivered.rate) * 7 / 10).max(BUDGET_MIN);
            if std::mem::take(&mut self.is_probing) {
                self.probe_wait = PROBE_WAIT.next(self.probe_wait);
            }
            self.cut_at = now;
            self.step_at = now + self.probe_wait;
        } else if self.step_at <= now
            && !is_congested
            && !sample.has_backlog
            && std::mem::take(&mut self.is_limiting)
        {
            self.budget = (self.budget * 5 / 4).min(BUDGET_MAX);
            self.is_probing = true;
            self.step_at = now + STEP_INTERVAL;
        }
    }
}
