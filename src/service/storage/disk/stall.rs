//! Detects stalled disk operations: records how long the current operation has been pending and how
//! long slow operations take. A hung disk returns no error, so this is the only symptom.
//!
//! A thread marks the start and end of each operation. The lock is held for a few instructions and
//! never across an operation, so readers do not block. Pending client requests are monitored the
//! same way.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::base::{clock, mutex};

/// The length of a measurement window. `StallMonitor::slowest` covers the current window and the
/// previous window.
const WINDOW: Duration = Duration::from_secs(10);

/// How long a slow operation counts as recent.
const RECENT: Duration = Duration::from_secs(3);

/// An operation that takes longer than this is stuck, unless the disk is consistently slow.
const STUCK_AFTER: Duration = Duration::from_millis(1250);

/// The cap on the measured duration of slow operations, which other timeouts scale with.
const SLOWEST_MAX: Duration = Duration::from_secs(4);

/// Tracks pending operations and their latency. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct StallMonitor(Arc<Mutex<Operations>>);

#[derive(Debug, Default)]
struct Operations {
    /// The number and the start time of each pending operation.
    under_way: Vec<(u64, Instant)>,
    next: u64,
    /// The start of the current window. The next two fields hold the highest latency in this window
    /// and in the previous window.
    window: Option<Instant>,
    slowest: Duration,
    slowest_before: Duration,
    /// The duration and the end of the slowest recent operation.
    recent: Option<(Duration, Instant)>,
}

/// Marks an operation as pending until the guard is dropped.
#[derive(Debug)]
pub struct StallGuard {
    pulse: StallMonitor,
    number: u64,
    began: Instant,
}

impl StallMonitor {
    /// Marks the beginning of an operation.
    pub fn begin(&self) -> StallGuard {
        let began = clock::now();
        let mut state = self.state();
        let number = state.next;
        state.next += 1;
        state.under_way.push((number, began));
        StallGuard { pulse: self.clone(), number, began }
    }

    /// Records the latency of an operation, for [`Self::slowest`].
    pub fn took(&self, time: Duration) {
        let now = clock::now();
        let mut state = self.state();
        if state.window.is_none_or(|began| now - began >= WINDOW) {
            state.slowest_before = state.slowest;
            state.slowest = Duration::ZERO;
            state.window = Some(now);
        }
        state.slowest = state.slowest.max(time);
        if state.recent.is_none_or(|(slowest, at)| time >= slowest || now - at > RECENT) {
            state.recent = Some((time, now));
        }
    }

    /// Returns the highest latency of the last few seconds, a shorter period than [`Self::slowest`]
    /// covers. A latency older than `RECENT` stays until the next measurement replaces it.
    pub(crate) fn recent(&self) -> Duration {
        self.state().recent.map_or_default(|(time, _)| time)
    }

    /// Returns the highest latency in the last two measurement windows (`WINDOW`). The value does
    /// not expire while the thread is idle, because idleness does not show that the disk has become
    /// faster.
    pub fn slowest(&self) -> Duration {
        let state = self.state();
        state.slowest.max(state.slowest_before)
    }

    /// Returns the age of the oldest pending operation, or `None` if no operation is pending.
    pub fn pending(&self) -> Option<Duration> {
        let now = clock::now();
        let oldest = self.state().under_way.iter().map(|(_, began)| *began).min();
        oldest.map(|began| now.saturating_duration_since(began))
    }

    /// Returns the age of the oldest pending operation, if it exceeds both `STUCK_AFTER` and twice
    /// the highest recent latency (capped at `SLOWEST_MAX`). So a consistently slow disk is not
    /// stuck.
    pub fn stuck(&self) -> Option<Duration> {
        let threshold = STUCK_AFTER.max(2 * self.slowest().min(SLOWEST_MAX));
        self.pending().filter(|pending| *pending > threshold)
    }

    fn state(&self) -> MutexGuard<'_, Operations> {
        mutex::lock(&self.0)
    }
}

impl StallGuard {
    /// Returns how long the operation has been pending.
    pub fn elapsed(&self) -> Duration {
        clock::now().saturating_duration_since(self.began)
    }
}

impl Drop for StallGuard {
    fn drop(&mut self) {
        self.pulse.state().under_way.retain(|(number, _)| *number != self.number);
    }
}

/// The stall monitors of the log, the image and the snapshots.
#[derive(Clone, Debug, Default)]
pub struct StallMonitors {
    /// The raft log and the vote. Without them this instance acknowledges nothing.
    pub log: StallMonitor,
    /// The registry's image.
    pub image: StallMonitor,
    /// Snapshots, built and received.
    pub snapshot: StallMonitor,
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_stall_threshold_adapts_to_a_consistently_slow_disk() {
        let pulse = StallMonitor::default();
        assert_eq!((pulse.pending(), pulse.stuck()), (None, None));
        let operation = pulse.begin();
        advance(Duration::from_millis(1200)).await;
        assert_eq!(pulse.stuck(), None);
        advance(Duration::from_millis(100)).await;
        assert_eq!(pulse.stuck(), Some(Duration::from_millis(1300)));
        pulse.took(operation.elapsed());
        drop(operation);
        assert_eq!((pulse.pending(), pulse.stuck()), (None, None));
        for _ in 0..100 {
            let operation = pulse.begin();
            advance(Duration::from_millis(1500)).await;
            assert_eq!(pulse.stuck(), None, "all of them are slow");
            pulse.took(operation.elapsed());
        }
        let _operation = pulse.begin();
        advance(Duration::from_millis(3100)).await;
        assert!(pulse.stuck().is_some(), "longer than all others");
    }

    #[tokio::test(start_paused = true)]
    async fn the_highest_latency_expires_only_after_newer_measurements() {
        let pulse = StallMonitor::default();
        pulse.took(Duration::from_millis(900));
        advance(Duration::from_secs(3600)).await;
        assert_eq!(pulse.slowest(), Duration::from_millis(900), "nothing was faster since");
        pulse.took(Duration::from_millis(5));
        assert_eq!(pulse.slowest(), Duration::from_millis(900));
        advance(WINDOW).await;
        pulse.took(Duration::from_millis(6));
        assert_eq!(pulse.slowest(), Duration::from_millis(6));
    }

    #[test]
    fn the_oldest_of_several_operations_counts() {
        let pulse = StallMonitor::default();
        let first = pulse.begin();
        let second = pulse.begin();
        drop(first);
        assert!(pulse.pending().is_some());
        drop(second);
        assert_eq!(pulse.pending(), None);
    }
}
