//! Records when each instance started, and when the leader changed, for the operator.
//!
//! The records are only in memory, and a restarted instance would lack the very change that its
//! crash has caused. So each handshake carries the sender's records. They are sent as ages, because
//! the wall clocks of two instances may differ.

use std::{collections::BTreeMap, sync::Mutex, time::Instant};

use serde::{Deserialize, Serialize};

use crate::base::{clock, ids::InstanceId, mutex};

/// The most changes of leader that are kept. All of them must fit into a handshake.
const CHANGES_MAX: usize = 5;

/// A term and its leader. Later leaderships compare as greater.
pub(crate) type LeaderTerm = (u64, InstanceId);

/// What an instance tells a peer in a handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TimelineReport {
    /// Milliseconds since the sender started.
    pub(crate) started_ms: u64,
    /// The latest leaderships, newest first, each with the milliseconds since it began.
    pub(crate) changes: Vec<(LeaderTerm, u64)>,
}

/// A time that may precede the start of this host, which not every system's `Instant` can express.
#[derive(Clone, Copy, Debug)]
struct PastTime {
    learnt_at: Instant,
    age_then_ms: u64,
}

impl PastTime {
    fn ago(ms: u64) -> Self {
        Self { learnt_at: clock::now(), age_then_ms: ms }
    }

    fn age_ms(self) -> u64 {
        self.age_then_ms.saturating_add((clock::now() - self.learnt_at).as_millis() as u64)
    }
}

/// The starts and the changes of leader that this instance knows of.
#[derive(Debug)]
pub(crate) struct ClusterTimeline {
    me: InstanceId,
    /// The vote that was on disk at the start. Raft reports its leader as if it were new.
    stored: LeaderTerm,
    starts: Mutex<BTreeMap<InstanceId, PastTime>>,
    changes: Mutex<BTreeMap<LeaderTerm, PastTime>>,
}

impl ClusterTimeline {
    /// Creates the timeline of the instance `me`, which starts now with the vote `stored`.
    pub(in crate::cluster) fn new(me: InstanceId, stored: LeaderTerm) -> Self {
        let starts = Mutex::new([(me, PastTime::ago(0))].into());
        Self { me, stored, starts, changes: Mutex::default() }
    }

    /// Records the leadership that Raft reports now.
    pub(in crate::cluster) fn observe(&self, leadership: LeaderTerm) {
        if leadership != self.stored {
            self.record_change(leadership, 0);
        }
    }

    /// Keeps the earliest time, because an instance may hear of a leader long after its election.
    fn record_change(&self, leadership: LeaderTerm, age_ms: u64) {
        let mut changes = mutex::lock(&self.changes);
        if changes.get(&leadership).is_none_or(|known| known.age_ms() < age_ms) {
            changes.insert(leadership, PastTime::ago(age_ms));
        }
        if changes.len() > CHANGES_MAX {
            changes.pop_first();
        }
    }

    /// Adds what a peer has sent in a handshake. A peer of release 0.7.0 sends no report.
    pub(in crate::cluster) fn learn(&self, peer: InstanceId, report: Option<TimelineReport>) {
        let Some(TimelineReport { started_ms, changes }) = report else {
            mutex::lock(&self.starts).remove(&peer);
            return;
        };
        mutex::lock(&self.starts).insert(peer, PastTime::ago(started_ms));
        for (leadership, age_ms) in changes {
            self.record_change(leadership, age_ms);
        }
    }

    /// Returns what to send in a handshake.
    pub(in crate::cluster) fn report(&self) -> TimelineReport {
        let started_ms = self.started_ms(self.me).unwrap_or_default();
        TimelineReport { started_ms, changes: self.changes() }
    }

    /// Returns the milliseconds since an instance started, if that is known.
    pub(crate) fn started_ms(&self, instance: InstanceId) -> Option<u64> {
        mutex::lock(&self.starts).get(&instance).map(|start| start.age_ms())
    }

    /// Returns the latest leaderships, newest first, each with the milliseconds since it began.
    pub(crate) fn changes(&self) -> Vec<(LeaderTerm, u64)> {
        let changes = mutex::lock(&self.changes);
        changes.iter().rev().map(|(leadership, at)| (*leadership, at.age_ms())).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    const ONE: InstanceId = InstanceId(1);
    const TWO: InstanceId = InstanceId(2);

    #[tokio::test(start_paused = true)]
    async fn a_restarted_instance_learns_the_changes_that_it_has_missed() {
        let survivor = ClusterTimeline::new(TWO, (0, InstanceId(0)));
        survivor.observe((1, ONE));
        advance(Duration::from_secs(60)).await;
        survivor.observe((2, TWO));
        advance(Duration::from_secs(2)).await;

        let restarted = ClusterTimeline::new(ONE, (1, ONE));
        restarted.observe((1, ONE));
        assert_eq!(restarted.changes(), [], "a stored vote is no change");
        restarted.observe((2, TWO));
        survivor.learn(ONE, Some(restarted.report()));
        restarted.learn(TWO, Some(survivor.report()));
        advance(Duration::from_secs(1)).await;
        for timeline in [&survivor, &restarted] {
            timeline.observe((2, TWO));
            assert_eq!(timeline.changes(), [((2, TWO), 3000), ((1, ONE), 63_000)]);
            assert_eq!([ONE, TWO].map(|id| timeline.started_ms(id)), [Some(1000), Some(63_000)]);
        }

        survivor.learn(ONE, None);
        assert_eq!(survivor.started_ms(ONE), None);
    }

    #[test]
    fn only_the_latest_changes_are_kept() {
        let timeline = ClusterTimeline::new(ONE, (0, InstanceId(0)));
        let changes = (1..=20).map(|term| ((term, TWO), u64::MAX)).rev().collect();
        timeline.learn(TWO, Some(TimelineReport { started_ms: u64::MAX, changes }));
        let terms: Vec<u64> = timeline.changes().iter().map(|((term, _), _)| *term).collect();
        assert_eq!(terms, [20, 19, 18, 17, 16]);
    }
}
