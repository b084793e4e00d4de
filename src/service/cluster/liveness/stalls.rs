//! Measures how far replication is behind, and whether it still moves. Heartbeats cannot show that:
//! they are small, and their responses wait for no disk.
//!
//! The *delay* is the age of the oldest entry that is still missing. The *stall* is the part of
//! that time in which nothing has arrived, not even a part of an entry. A thin line causes a delay
//! without a stall: clients must wait, but neither end has failed.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Mutex,
    time::{Duration, Instant},
};

use openraft::{RaftMetrics, ServerState};

use super::transfers::Transfers;
use crate::{
    base::{clock, ids::InstanceId, mutex},
    cluster::liveness::{
        connectivity::{LARGE_PROBE_BYTES, time_of_fastest_quorum},
        lease::LOST_AFTER,
    },
    storage::raft_types::{LogId, TypeConfig, Vote},
};

/// A longer time between two samples means that this process was paused, and could see no progress.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(500);

/// The most goals that a lagging index remembers. At ten samples a second, they cover far more
/// than any timeout that depends on a delay.
const GOALS_MAX: usize = 600;

/// The delays and stalls that this instance sees under its current vote.
#[derive(Debug, Default)]
pub(in crate::cluster) struct ReplicationStalls(Mutex<Samples>);

#[derive(Debug, Default)]
struct Samples {
    last: Option<(Vote, Instant)>,
    commit: LaggingIndex,
    /// The part of a commit's delay that slow disks explain.
    disk_time: Duration,
    /// `None` unless this instance leads.
    quorum: Option<QuorumProgress>,
    receiving: LaggingIndex,
    is_catching_up: bool,
    followers: BTreeMap<InstanceId, Follower>,
}

#[derive(Debug, Default)]
struct Follower {
    matched: LaggingIndex,
    /// When the follower last came closer to the leader's log without reaching the commit index.
    advanced_at: Option<Instant>,
}

/// How far something is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::cluster) struct Lag {
    /// The age of the oldest missing entry.
    pub(in crate::cluster) delay: Duration,
    /// For how long there has been no progress. It is at most `delay`.
    pub(in crate::cluster) stall: Duration,
}

/// How a leader's uncommitted entries move to a quorum.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct QuorumProgress {
    pub(in crate::cluster) lag: Lag,
    /// The time that the lines to the fastest quorum take for as many bytes as a large probe has.
    /// It is zero unless entries are waiting for those lines.
    pub(in crate::cluster) line_time: Duration,
}

/// A log index that follows a rising goal.
#[derive(Debug, Default)]
struct LaggingIndex {
    index: Option<u64>,
    /// The goals that the index has not reached, each with the time at which it was set.
    goals: VecDeque<(Option<u64>, Instant)>,
    lag: Lag,
}

impl LaggingIndex {
    fn sample(&mut self, index: Option<u64>, goal: Option<u64>, elapsed: Duration, now: Instant) {
        while self.goals.pop_front_if(|(goal, _)| *goal <= index).is_some() {}
        let is_full = self.goals.len() == GOALS_MAX;
        match self.goals.back_mut() {
            Some((last, _)) if is_full || *last >= goal => *last = goal,
            Some(_) | None if index < goal => self.goals.push_back((goal, now - elapsed)),
            Some(_) | None => {}
        }
        let delay = self.goals.front().map_or_default(|(_, since)| now - *since);
        let stall = if index == self.index { self.lag.stall + elapsed } else { Duration::ZERO };
        (self.index, self.lag) = (index, Lag { delay, stall: stall.min(delay) });
    }

    /// Shortens the stall to the time since a part of an entry or of a snapshot has arrived.
    fn record_progress(&mut self, at: Option<Instant>, now: Instant) {
        self.lag.stall = self.lag.stall.min(at.map_or(Duration::MAX, |at| now - at));
    }
}

impl ReplicationStalls {
    /// Samples Raft's state; to be called at each tick. `commit_time` is the sync time of this
    /// instance's fastest quorum.
    pub(in crate::cluster) fn sample(
        &self,
        raft: &RaftMetrics<TypeConfig>,
        transfers: &Transfers,
        commit_time: Duration,
        is_quorum: impl Fn(&BTreeSet<InstanceId>) -> bool,
    ) {
        let (mut samples, now) = (mutex::lock(&self.0), clock::now());
        let last =
            samples.last.filter(|(vote, at)| *vote == raft.vote && now - *at <= SAMPLE_GAP_MAX);
        if last.is_none() {
            *samples = Samples::default();
        }
        samples.last = Some((raft.vote, now));
        let elapsed = last.map_or_default(|(_, at)| now - at);
        let index = |id: Option<LogId>| id.map(|id| id.index);
        let committed = index(raft.cluster_committed);
        if raft.state != ServerState::Leader {
            samples.quorum = None;
            samples.receiving.sample(raft.last_log_index, committed, elapsed, now);
            let me = InstanceId(raft.id);
            samples.receiving.record_progress(transfers.last_arrival(me), now);
            let is_behind = samples.receiving.lag.delay > LOST_AFTER;
            samples.is_catching_up = is_behind && transfers.line_rate(me).is_some()
                || transfers.snapshots().contains_key(&me);
            return;
        }
        samples.commit.sample(committed, raft.last_log_index, elapsed, now);
        // An entry may wait for a sync in progress before its own sync begins.
        samples.disk_time = 2 * commit_time;
        let (mut stalls, mut line_times) = (Vec::new(), Vec::new());
        for (id, matched) in raft.replication.iter().flatten() {
            let (id, matched) = (InstanceId(*id), index(*matched));
            let follower = samples.followers.entry(id).or_default();
            let before = follower.matched.index;
            follower.matched.sample(matched, committed, elapsed, now);
            let is_catching_up = before.is_some() && before < matched && matched < committed;
            follower.advanced_at = (follower.advanced_at.max(transfers.last_arrival(id)))
                .max(is_catching_up.then_some(now));
            follower.matched.record_progress(follower.advanced_at, now);
            let idle = follower.advanced_at.map_or(Duration::MAX, |at| now - at);
            stalls.push((if matched > committed { Duration::ZERO } else { idle }, id));
            line_times.push((transfers.line_rate(id).map_or_default(line_time), id));
        }
        // Progress at a learner, or at too few voters, brings no commit closer.
        let idle = time_of_fastest_quorum(stalls, &is_quorum).unwrap_or(Duration::MAX);
        let lag = Lag { stall: samples.commit.lag.stall.min(idle), ..samples.commit.lag };
        let line_time = time_of_fastest_quorum(line_times, &is_quorum).unwrap_or_default();
        samples.quorum = Some(QuorumProgress { lag, line_time });
    }

    /// Returns for how long this leader's clients have had to wait in vain: it has committed
    /// nothing, or only entries that are older than its disks explain.
    pub(in crate::cluster) fn of_commit(&self) -> Duration {
        let samples = mutex::lock(&self.0);
        let Lag { delay, stall } = samples.commit.lag;
        stall.max(delay.saturating_sub(samples.disk_time))
    }

    /// Returns how this leader's uncommitted entries move to a quorum; `None` unless it leads. A
    /// quorum that waits for a follower to catch up has not stalled, because it would wait under
    /// any leader.
    pub(in crate::cluster) fn of_quorum(&self) -> Option<QuorumProgress> {
        mutex::lock(&self.0).quorum
    }

    /// Returns how far a follower of this leader is behind the entries that a quorum has
    /// acknowledged. So followers that are equally slow do not lag.
    pub(in crate::cluster) fn of_follower(&self, id: InstanceId) -> Lag {
        mutex::lock(&self.0).followers.get(&id).map_or_default(|it| it.matched.lag)
    }

    /// Returns how far this follower is behind the entries that its leader's heartbeats report as
    /// committed.
    pub(in crate::cluster) fn of_receiving(&self) -> Lag {
        mutex::lock(&self.0).receiving.lag
    }

    /// Returns whether this follower is too far behind to serve, and waits for its line. Its other
    /// traffic then gives way: digests and large probes would take a quarter of 256 kbit/s.
    pub(in crate::cluster) fn is_catching_up(&self) -> bool {
        mutex::lock(&self.0).is_catching_up
    }
}

fn line_time(bytes_per_second: u64) -> Duration {
    Duration::from_secs_f64(LARGE_PROBE_BYTES as f64 / bytes_per_second.max(1) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(100);

    #[test]
    fn an_index_is_delayed_while_it_is_behind_and_stalls_only_while_it_stands_still() {
        let (mut lagging, mut now) = (LaggingIndex::default(), clock::now());
        for (index, goal, delay, stall) in [
            (5, 5, 0, 0),
            (5, 5, 0, 0),
            (5, 7, 1, 1),
            (5, 9, 2, 2),
            (6, 9, 3, 0),
            (6, 9, 4, 1),
            (7, 9, 4, 0),
            (9, 9, 0, 0),
        ] {
            now += TICK;
            lagging.sample(Some(index), Some(goal), TICK, now);
            assert_eq!(lagging.lag, Lag { delay: delay * TICK, stall: stall * TICK }, "{index}");
        }
    }

    #[test]
    fn a_follower_that_is_down_for_long_takes_bounded_memory() {
        let (mut lagging, mut now) = (LaggingIndex::default(), clock::now());
        for goal in 1..=10_000 {
            now += TICK;
            lagging.sample(Some(0), Some(goal), TICK, now);
        }
        assert_eq!((lagging.goals.len(), lagging.lag.delay), (GOALS_MAX, 10_000 * TICK));
        lagging.sample(Some(10_000), Some(10_000), TICK, now + TICK);
        assert_eq!(lagging.lag, Lag::default());
    }
}
