//! Measures for how long replication has made no progress although it has work. Heartbeats cannot
//! show that: they are small, and their responses wait for no disk.

use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};

use openraft::{RaftMetrics, ServerState};

use crate::{
    base::{clock, ids::InstanceId, mutex},
    storage::raft_types::{LogId, TypeConfig, Vote},
};

/// A longer time between two samples means that this process was paused, and could see no progress.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(500);

/// The stalls that this instance sees under its current vote.
#[derive(Debug, Default)]
pub(in crate::cluster) struct ReplicationStalls(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    last: Option<(Vote, Instant)>,
    commit: IndexStall,
    receiving: IndexStall,
    /// When a follower that lacks committed entries last acknowledged an entry.
    catching_up: Option<Instant>,
    followers: BTreeMap<InstanceId, IndexStall>,
}

/// For how long a log index has stayed the same while it was below its goal.
#[derive(Clone, Copy, Debug, Default)]
struct IndexStall {
    index: Option<u64>,
    time: Duration,
}

impl IndexStall {
    fn sample(&mut self, index: Option<u64>, goal: Option<u64>, elapsed: Duration) {
        let is_stalled = index == self.index && index < goal;
        *self = Self { index, time: if is_stalled { self.time + elapsed } else { Duration::ZERO } };
    }
}

impl ReplicationStalls {
    /// Samples Raft's state; to be called at each tick.
    pub(in crate::cluster) fn sample(&self, raft: &RaftMetrics<TypeConfig>) {
        let (mut samples, now) = (mutex::lock(&self.0), clock::now());
        let last =
            samples.last.filter(|(vote, at)| *vote == raft.vote && now - *at <= SAMPLE_GAP_MAX);
        if last.is_none() {
            *samples = Samples::default();
        }
        samples.last = Some((raft.vote, now));
        let elapsed = last.map_or(Duration::ZERO, |(_, at)| now - at);
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let committed = index(raft.cluster_committed);
        if raft.state != ServerState::Leader {
            return samples.receiving.sample(raft.last_log_index, committed, elapsed);
        }
        samples.commit.sample(committed, raft.last_log_index, elapsed);
        for (id, matched) in raft.replication.iter().flatten() {
            let follower = samples.followers.entry(InstanceId(*id)).or_default();
            let (before, matched) = (follower.index, index(*matched));
            follower.sample(matched, committed, elapsed);
            if before.is_some() && before < matched && matched < committed {
                samples.catching_up = Some(now);
            }
        }
    }

    /// Returns for how long this leader has committed none of its pending entries.
    pub(in crate::cluster) fn of_commit(&self) -> Duration {
        mutex::lock(&self.0).commit.time
    }

    /// Returns for how long this leader has neither committed a pending entry ([`Self::of_commit`])
    /// nor seen a lagging follower make progress. The quorum may be waiting for that follower to
    /// catch up, as it would under any leader.
    pub(in crate::cluster) fn of_all_replication(&self) -> Duration {
        let samples = mutex::lock(&self.0);
        samples.commit.time.min(samples.catching_up.map_or(Duration::MAX, |at| clock::now() - at))
    }

    /// Returns for how long a follower of this leader has acknowledged no entry, although it lacks
    /// entries that a quorum has acknowledged. So followers that are equally slow do not stall.
    pub(in crate::cluster) fn of_follower(&self, id: InstanceId) -> Duration {
        mutex::lock(&self.0).followers.get(&id).map(|it| it.time).unwrap_or_default()
    }

    /// Returns for how long this follower has received no entry, although its leader's heartbeats
    /// say that more entries are committed.
    pub(in crate::cluster) fn of_receiving(&self) -> Duration {
        mutex::lock(&self.0).receiving.time
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_stalls_only_while_it_stands_still_below_its_goal() {
        let (mut stall, tick) = (IndexStall::default(), Duration::from_millis(100));
        for (index, goal, ticks) in
            [(5, 5, 0), (5, 5, 0), (5, 6, 1), (5, 9, 2), (6, 9, 0), (6, 9, 1)]
        {
            stall.sample(Some(index), Some(goal), tick);
            assert_eq!(stall.time, ticks * tick, "{index} of {goal}");
        }
    }
}
