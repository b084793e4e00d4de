//! Evens out the sessions of the instances. After a rolling restart, the instance that was
//! restarted last has none, and would stay empty for as long as the clients keep running.
//!
//! The registry knows the instance of every session, so each instance decides by itself. While it
//! has more sessions than the mean, it asks some clients to move. A client picks its target at
//! random, so some land on an instance that is already full enough, which passes others on. The
//! instances below the mean only gain, so the counts converge.
//!
//! Some instances cannot gain: they are drained or full, or clients cannot reach them. Moves would
//! then go on for ever. So an instance that gains nothing is left out of the mean for a while.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::time::sleep;

use crate::{
    base::ids::{Incarnation, InstanceId},
    cluster::{Cluster, liveness::lease::LOST_AFTER},
    server::Outbox,
    telemetry::metrics::Metrics,
};

const TICK: Duration = Duration::from_secs(1);

/// An instance may exceed the mean by a twentieth, and always by 32 sessions, which cost nothing.
/// On a small instance, a twentieth of its capacity replaces the 32, or it could stay full.
const TOLERANCE_DIVISOR: u64 = 20;
const TOLERANCE_MIN: u64 = 32;

/// A tick moves a hundredth of the instance's sessions, but no more than costs the targets a
/// quarter of a core with RSA certificates.
const MOVES_DIVISOR: u64 = 100;
const MOVES_MAX: u64 = 200;

/// The moves for each other instance, and the ticks, after which a target must have gained. A
/// reachable target gets less than a quarter of 24 moves about once in 100,000 trials.
const TRIAL_MOVES: u64 = 24;
const TRIAL_TICKS: u64 = 5;

/// For how many ticks a target that has not gained is left out, at first and at most. The time
/// doubles with each failed trial.
const PAUSE_TICKS: [u64; 2] = [30, 3600];

/// A restarted instance counts as another target, because a restart ends a drain.
type TargetId = (InstanceId, Incarnation);

/// Runs as long as the instance does.
pub(super) async fn run(cluster: Cluster, outbox: Arc<Outbox>, metrics: Metrics) -> String {
    let mut balancer = Balancer::default();
    let mut allowed = 0;
    loop {
        sleep(TICK).await;
        let moved = allowed - outbox.allow_moves(0);
        let capacity = metrics.sessions_max.get().unsigned_abs();
        allowed = match session_counts(&cluster) {
            Some((own, others)) => balancer.tick(own, capacity, &others, moved),
            None => 0,
        };
        outbox.allow_moves(allowed);
    }
}

/// Returns the sessions of this instance and of the other live instances. Returns `None` during an
/// outage or a recovery, when the counts are in flux and handshakes are needed for other clients.
fn session_counts(cluster: &Cluster) -> Option<(u64, BTreeMap<TargetId, u64>)> {
    let status = cluster.status();
    let live = status.members.iter().filter(|(id, member)| {
        **id != status.node && member.silence.is_some_and(|silence| silence < LOST_AFTER)
    });
    let is_ready = cluster.unready_reason().is_none();
    cluster.view().look(|replica| {
        let registry = replica.registry;
        let others =
            live.map(|(id, _)| ((*id, registry.incarnation(*id)), registry.session_count(*id)));
        (is_ready && !registry.is_recovering(replica.now))
            .then(|| (registry.session_count(status.node), others.collect()))
    })
}

/// Decides how many sessions to move. It reads no clock and does no IO.
#[derive(Debug, Default)]
struct Balancer {
    ticks: u64,
    trial: Option<MoveTrial>,
    paused: BTreeMap<TargetId, TargetPause>,
}

/// A series of moves, after which the targets are checked for a gain.
#[derive(Debug)]
struct MoveTrial {
    began: u64,
    moves: u64,
    /// The instances that were below the mean at its beginning, with their sessions.
    targets: BTreeMap<TargetId, u64>,
}

#[derive(Debug)]
struct TargetPause {
    ticks: u64,
    until: u64,
}

impl Balancer {
    /// Takes the current counts and the moves of the last tick. Returns the moves for the next.
    fn tick(
        &mut self,
        own: u64,
        capacity: u64,
        others: &BTreeMap<TargetId, u64>,
        moved: u64,
    ) -> u64 {
        self.ticks += 1;
        self.paused.retain(|id, _| others.contains_key(id));
        self.judge_trial(others, moved);

        let mut targets = others.clone();
        targets.retain(|id, _| self.paused.get(id).is_none_or(|pause| pause.until <= self.ticks));
        let mean = (own + targets.values().sum::<u64>()) / (1 + targets.len() as u64);
        let least = (capacity / TOLERANCE_DIVISOR).clamp(2, TOLERANCE_MIN);
        let excess = own.saturating_sub(mean + (mean / TOLERANCE_DIVISOR).max(least));
        if excess == 0 {
            self.trial = None;
            return 0;
        }
        targets.retain(|_, sessions| *sessions < mean);
        self.trial.get_or_insert(MoveTrial { began: self.ticks, moves: 0, targets });
        own.div_ceil(MOVES_DIVISOR).min(MOVES_MAX).min(excess)
    }

    /// Ends the trial if it is long enough, and pauses the targets that have not gained.
    fn judge_trial(&mut self, others: &BTreeMap<TargetId, u64>, moved: u64) {
        let Some(trial) = &mut self.trial else { return };
        trial.moves += moved;
        let expected_gain = trial.moves / others.len().max(1) as u64;
        if expected_gain < TRIAL_MOVES || self.ticks < trial.began + TRIAL_TICKS {
            return;
        }
        let [first, longest] = PAUSE_TICKS;
        for (id, before) in &trial.targets {
            let earlier = self.paused.remove(id);
            if others.get(id).is_some_and(|now| *now < before + expected_gain / 4) {
                let ticks = earlier.map_or(first, |pause| longest.min(2 * pause.ticks));
                self.paused.insert(*id, TargetPause { ticks, until: self.ticks + ticks });
            }
        }
        self.trial = None;
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};

    use super::*;

    /// Runs a cluster whose clients move to a random other instance among the first `reachable`,
    /// or else come back. Returns the number of moves.
    fn simulate(sessions: &mut [u64], reachable: usize, seconds: u32) -> u64 {
        let mut rng = SmallRng::seed_from_u64(1);
        let mut instances = Vec::from_iter(sessions.iter().map(|_| (Balancer::default(), 0)));
        let mut total = 0;
        for _ in 0..seconds {
            for (own, (balancer, moved)) in instances.iter_mut().enumerate() {
                let others = (0..sessions.len()).filter(|other| *other != own);
                let targets = Vec::from_iter(others.clone().filter(|other| *other < reachable));
                let counts =
                    others.map(|it| ((InstanceId(it as u64), Incarnation(1)), sessions[it]));
                *moved = balancer.tick(sessions[own], 95_904, &counts.collect(), *moved);
                assert!(*moved <= sessions[own].div_ceil(100), "moves are gradual");
                total += *moved;
                for _ in (0..*moved).filter(|_| !targets.is_empty()) {
                    sessions[own] -= 1;
                    sessions[targets[rng.next_u32() as usize % targets.len()]] += 1;
                }
            }
        }
        total
    }

    #[test]
    fn random_targets_even_out_within_five_minutes_and_then_nobody_moves() {
        for mut sessions in [
            vec![875, 805, 0],
            vec![14_000, 12_880, 0],
            vec![62_000, 38_000, 0],
            vec![9_000, 0, 0],
            vec![5_000, 4_000, 3_000, 2_000, 0],
        ] {
            let count = sessions.len();
            let mean = sessions.iter().sum::<u64>() / count as u64;
            simulate(&mut sessions, count, 270);
            assert!(sessions.iter().all(|it| *it * 10 <= mean * 11), "{sessions:?}");
            assert_eq!(simulate(&mut sessions, count, 600), 0);
        }
    }

    #[test]
    fn a_single_instance_and_a_handful_of_clients_are_left_alone() {
        assert_eq!(simulate(&mut [10_000], 1, 60), 0);
        assert_eq!(simulate(&mut [48, 0, 0], 3, 60), 0);
    }

    #[test]
    fn a_small_instance_does_not_stay_full_beside_an_empty_one() {
        let others = [(2, 22), (3, 0)].map(|(id, count)| ((InstanceId(id), Incarnation(1)), count));
        assert_eq!(Balancer::default().tick(28, 28, &others.into(), 0), 1);
    }

    #[test]
    fn an_instance_that_takes_no_clients_causes_few_moves() {
        for (mut sessions, reachable) in [([5_000, 5_000, 0], 2), ([10_000, 0, 0], 1)] {
            let moves = simulate(&mut sessions, reachable, 3600);
            assert!(moves < 5_000, "{moves} moves in an hour");
        }
    }
}
