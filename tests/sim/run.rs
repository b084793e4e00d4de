//! One run of the simulator, which its seed determines completely. A scenario first injects faults
//! while clients use the cluster. Then all faults are healed, and the cluster must recover.

use std::{future::Future, time::Duration};

use emnetchain::{
    ids::{ClusterId, InstanceId},
    raft::Member,
    registry::{Policy, Rules},
    runtime,
};

use crate::{
    begin_time,
    chance::Chance,
    instance::Shared,
    late,
    lost_disks::{self, Case},
    mixed,
    network::Network,
    now, now_ms,
    oracle::{Figures, Oracle},
    outages,
    planted::Planted,
    plays,
    post::Post,
    restore, rooms,
    world::World,
};

/// How long the recovery may take (I7). It includes detecting a dead instance, the resume grace of
/// its clients, and the wait for silent clients in a gap.
const PEACE_MAX: Duration = Duration::from_secs(90);

/// The interval between two checks of whether the cluster has recovered.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// What happens to the cluster in a run. `plays.rs` describes most scenarios in detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Play {
    /// Random faults of every kind, for 15 to 40 s.
    Wild,
    /// The leader repeatedly crashes, and restarts before the followers notice.
    LeaderComesBack,
    /// Every sync is slow, and the leader crashes repeatedly.
    SlowDisks,
    /// The latency between instances is high, and the leader crashes repeatedly.
    FarApart,
    /// An instance restarts from an older copy of its disk.
    OlderCopy,
    /// An instance restarts with a member list that names a foreign instance.
    Stranger,
    /// One instance's registry is corrupted in memory.
    Damaged,
    /// The leader of five instances reaches only one follower.
    LeaderCutOff,
    /// A member comes back at another address.
    Moves,
    /// All instances are paused, as when their machine sleeps.
    AllSleep,
    /// A follower's proposals reach the leader, but the answers are lost.
    AnswersLost,
    /// Two followers are presumed dead, one after the other, and return.
    GivenUp,
    /// The leader's disk hangs.
    LeaderHangs,
    /// The leadership is handed over while a voter is down.
    HandsOver,
    /// An instance restarts from an older copy of its disk, while no running member can detect
    /// that.
    Forgotten,
    /// A legacy request waits at a paused follower while its client moves on.
    LateRequest,
    /// Disks are lost around bootstrap: one random case of `lost_disks.rs`.
    LostDisks,
    /// Instances of two releases run side by side under random faults, and the rules version is
    /// raised.
    Mixed,
    /// One, two or all instances are killed under a chain whose nodes stay alive.
    Outages,
    /// Hosts write their room's state, while hosts are paused and leaders die.
    Rooms,
    /// All instances are lost, and a backup is restored.
    Restore,
}

impl Play {
    /// Returns the number of initial instances that the scenario needs, or `None` if any will do.
    fn instances(self) -> Option<u64> {
        match self {
            Self::Wild | Self::LeaderComesBack | Self::SlowDisks | Self::FarApart | Self::Mixed => {
                None
            }
            Self::LeaderCutOff => Some(5),
            _ => Some(3),
        }
    }

    /// Creates the world in which the scenario starts.
    fn begin(self, chance: Chance, shared: Shared) -> World {
        match self {
            Self::Wild | Self::LeaderComesBack | Self::Mixed => World::new(chance, shared),
            Self::LostDisks => World::quiet(chance, shared),
            _ => World::calm(chance, shared),
        }
    }
}

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) failure: Option<String>,
    /// The last lines of the trace.
    pub(crate) trace: String,
    /// The digest of the whole trace.
    pub(crate) digest: u64,
    pub(crate) figures: Figures,
}

/// Runs a scenario with a seed, and with a planted bug unless that is [`Planted::Nothing`].
pub(crate) fn run(seed: u64, play: Play, planted: Planted) -> Outcome {
    on_a_runtime(seed, simulate(Chance::from_seed(seed), play, planted))
}

fn on_a_runtime(seed: u64, playing: impl Future<Output = Outcome>) -> Outcome {
    runtime::follow_seed(seed);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(playing)
}

async fn simulate(chance: Chance, play: Play, planted: Planted) -> Outcome {
    begin_time();
    let mut world = build(chance, play, planted);
    match play {
        Play::Wild => {
            let wild = Duration::from_secs(world.chance.between(15, 40));
            world.pass(wild).await;
        }
        Play::LeaderComesBack => plays::leader_comes_back(&mut world).await,
        Play::SlowDisks => plays::slow_disks(&mut world).await,
        Play::FarApart => plays::far_apart(&mut world).await,
        Play::OlderCopy => plays::older_copy(&mut world).await,
        Play::Stranger => plays::stranger(&mut world).await,
        Play::Damaged => plays::damaged(&mut world).await,
        Play::LeaderCutOff => plays::leader_cut_off(&mut world).await,
        Play::Moves => plays::moves(&mut world).await,
        Play::AllSleep => plays::all_sleep(&mut world).await,
        Play::AnswersLost => plays::answers_lost(&mut world).await,
        Play::GivenUp => plays::given_up(&mut world).await,
        Play::LeaderHangs => plays::leader_hangs(&mut world).await,
        Play::HandsOver => plays::hands_over(&mut world).await,
        Play::Forgotten => plays::forgotten(&mut world).await,
        Play::LateRequest => late::play(&mut world).await,
        Play::LostDisks => {
            let case = Case::drawn(&mut world.chance);
            lost_disks::play(&mut world, &case).await;
        }
        Play::Mixed => mixed::play(&mut world).await,
        Play::Outages => outages::play(&mut world).await,
        Play::Rooms => rooms::play(&mut world).await,
        Play::Restore => restore::play(&mut world).await,
    }
    finish(world, !matches!(play, Play::LostDisks | Play::Restore)).await
}

/// Runs one case of lost disks.
pub(crate) fn run_case(number: u64, case: &Case) -> Outcome {
    let playing = async {
        begin_time();
        let chance = Chance::from_seed(number);
        let mut world = build(chance, Play::LostDisks, Planted::Nothing);
        lost_disks::play(&mut world, case).await;
        finish(world, false).await
    };
    on_a_runtime(number, playing)
}

/// Ends a run. With `checks_recovery`, it first heals all faults and checks that the cluster
/// recovers.
async fn finish(mut world: World, in_peace: bool) -> Outcome {
    let oracle = world.oracle.clone();
    if oracle.failure().is_none() && in_peace && world.comes_right() {
        make_peace(&mut world).await;
    }
    let (trace, digest) = oracle.trace();
    let figures = oracle.count(|figures| figures.virtual_ms = now_ms());
    Outcome { failure: oracle.failure(), trace, digest, figures }
}

/// Creates the world and the cluster for a scenario.
fn build(mut chance: Chance, play: Play, planted: Planted) -> World {
    let any = chance.pick(&[3, 3, 3, 4, 5]);
    let count = play.instances().unwrap_or(any);
    let member = |id| (InstanceId(id), Member::at(format!("instance-{id}:1")));
    let post = Post::default();
    let shared = Shared {
        cluster: ClusterId(0x51),
        network: Network::new(chance.fork(), planted),
        oracle: Oracle::new(post.clone()),
        post,
        members: (1..=count).map(member).collect(),
        policy: Policy { retention_ms: 30_000, ..Policy::default() },
        planted,
        newest: match planted {
            Planted::NobodyExcused => Some(Rules::V5),
            Planted::StaleRequestsCount => Some(Rules::FIRST),
            _ => (play == Play::Mixed).then_some(Rules::FIRST),
        },
    };
    if planted == Planted::EventsOmitted {
        shared.oracle.omit_events();
    }
    play.begin(chance, shared)
}

/// Heals all faults, and fails the run unless the cluster recovers in time (I7).
async fn make_peace(world: &mut World) {
    world.oracle.note("peace".to_owned());
    world.heal_all();
    let deadline = now() + PEACE_MAX;
    loop {
        world.go_on_until(now() + LOOK_EVERY).await;
        if world.oracle.failure().is_some() {
            return;
        }
        let Err(complaint) = world.complaint() else { return };
        if now() >= deadline {
            return world.oracle.fail(format!("I7: everything comes right: {complaint}"));
        }
    }
}
