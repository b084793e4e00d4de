//! One run of the simulator, which its seed determines completely. A scenario first injects faults
//! while clients use the cluster. Then all faults are healed, and the cluster must recover.

use std::{future::Future, time::Duration};

use emnetchain_common::base::{
    ids::{ClusterId, InstanceId},
    runtime,
};
use emnetchain_service::{registry::Policy, storage::raft_types::Member};

use crate::{
    TestRng,
    aftermath::Aftermath,
    begin_time, delayed_requests,
    instance::Shared,
    lost_disks::{self, Case},
    mailbox::Mailbox,
    matches, mixed,
    network::Network,
    now, now_ms,
    oracle::{Oracle, Stats},
    outages,
    partial::{self, PartialFailure},
    planted::Planted,
    replay, restore, rooms, scenarios,
    strangers::{self, Stranger},
    transfers::{self, Transfer},
    world::{Event, World},
};

/// How long the recovery may take (I7). It includes detecting a dead instance, the resume grace of
/// its clients, and the wait for silent clients in a gap.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);

/// The interval between two checks of whether the cluster has recovered.
const CHECK_EVERY: Duration = Duration::from_millis(500);

/// One in this many random runs has large entries amid its faults.
pub(crate) const STATES_EVERY: u64 = 4;

/// What happens to the cluster in a run. `scenarios.rs` describes most scenarios in detail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scenario {
    /// Random faults of every kind, for 15 to 40 s. A third of the runs end with lasting partial
    /// failures. After the recovery, half of the runs continue with an [`Aftermath`].
    Wild,
    /// One partial failure, which is not healed while the cluster is observed.
    Partial(PartialFailure),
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
    /// The leader of five instances reaches only two followers.
    BareQuorum { followers_connected: bool },
    /// A follower restarts at another address.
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
    /// An instance restarts from an older copy of its disk, and no running member can detect the
    /// rollback.
    Forgotten,
    /// A legacy request waits at a paused follower while its client moves on.
    LateRequest,
    /// Disks are lost around bootstrap: one random case of `lost_disks.rs`.
    LostDisks,
    /// Instances of two releases run side by side under random faults, and the rules version is
    /// raised.
    Mixed,
    /// One, two or all instances are killed, while the nodes of a chain stay alive.
    Outages,
    /// Hosts write their room's state, while hosts are paused and leaders die.
    Rooms,
    /// Players ask for quick matches, while they and the instances fail.
    Matches,
    /// A backup is restored under running games, while newcomers arrive.
    RestoredMatches,
    /// All instances are lost, and a backup is restored.
    Restore,
    /// One follower changes its address and another is drained. Each wakes several tasks.
    WakeTogether,
    /// A follower misses large entries, and returns on a thin line.
    ThinLine,
    /// A new instance gets a snapshot over a very thin line, which fails for a few seconds.
    SlowSnapshot,
    /// Another machine starts with a follower's id and an empty disk.
    Twin,
    /// Another machine starts with a copy of the leader's disk, while the log is idle.
    Clone,
}

impl Scenario {
    /// Returns how many initial instances the scenario needs, or `None` if any number will do.
    fn instances(self) -> Option<u64> {
        match self {
            Self::Wild | Self::LeaderComesBack | Self::SlowDisks | Self::FarApart | Self::Mixed => {
                None
            }
            Self::LeaderCutOff | Self::BareQuorum { .. } => Some(5),
            Self::Partial(failure) => Some(failure.instances()),
            _ => Some(3),
        }
    }

    /// Creates the world in which the scenario starts.
    fn begin(self, rng: TestRng, shared: Shared) -> World {
        match self {
            Self::Wild | Self::LeaderComesBack | Self::Mixed => World::new(rng, shared),
            Self::LostDisks => World::empty(rng, shared),
            _ => World::without_faults(rng, shared),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) failure: Option<String>,
    /// The last lines of the trace.
    pub(crate) trace: String,
    /// The digest of the whole trace.
    pub(crate) digest: u64,
    pub(crate) stats: Stats,
}

/// Runs a scenario with a seed, and with a planted bug unless that is [`Planted::Nothing`].
pub(crate) fn run(seed: u64, scenario: Scenario, planted: Planted) -> Outcome {
    on_a_runtime(seed, simulate(seed, scenario, planted))
}

fn on_a_runtime(seed: u64, playing: impl Future<Output = Outcome>) -> Outcome {
    runtime::follow_seed(seed);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(playing)
}

async fn simulate(seed: u64, scenario: Scenario, planted: Planted) -> Outcome {
    begin_time();
    let mut world = build(TestRng::from_seed(seed), scenario, planted);
    match scenario {
        Scenario::Wild => wild(&mut world, seed).await,
        Scenario::Partial(failure) => partial::play(&mut world, failure).await,
        Scenario::LeaderComesBack => scenarios::leader_comes_back(&mut world).await,
        Scenario::SlowDisks => scenarios::slow_disks(&mut world).await,
        Scenario::FarApart => scenarios::far_apart(&mut world).await,
        Scenario::OlderCopy => scenarios::older_copy(&mut world).await,
        Scenario::Stranger => scenarios::stranger(&mut world).await,
        Scenario::Damaged => scenarios::damaged(&mut world).await,
        Scenario::LeaderCutOff => scenarios::leader_cut_off(&mut world).await,
        Scenario::BareQuorum { followers_connected } => {
            scenarios::bare_quorum(&mut world, followers_connected).await;
        }
        Scenario::Moves => scenarios::moves(&mut world).await,
        Scenario::AllSleep => scenarios::all_sleep(&mut world).await,
        Scenario::AnswersLost => scenarios::answers_lost(&mut world).await,
        Scenario::GivenUp => scenarios::given_up(&mut world).await,
        Scenario::LeaderHangs => scenarios::leader_hangs(&mut world).await,
        Scenario::HandsOver => scenarios::hands_over(&mut world).await,
        Scenario::Forgotten => scenarios::forgotten(&mut world).await,
        Scenario::LateRequest => delayed_requests::play(&mut world).await,
        Scenario::LostDisks => {
            let case = Case::drawn(&mut world.rng);
            lost_disks::play(&mut world, &case).await;
        }
        Scenario::Mixed => mixed::play(&mut world).await,
        Scenario::Outages => outages::play(&mut world).await,
        Scenario::Rooms => rooms::play(&mut world).await,
        Scenario::Matches => matches::play(&mut world).await,
        Scenario::RestoredMatches => matches::play_through_a_restore(&mut world).await,
        Scenario::Restore => restore::play(&mut world).await,
        Scenario::WakeTogether => replay::play(&mut world).await,
        Scenario::ThinLine | Scenario::SlowSnapshot | Scenario::Twin | Scenario::Clone
            if !world.calm_down().await => {}
        Scenario::ThinLine => transfers::play(&mut world, Transfer::ENTRIES).await,
        Scenario::SlowSnapshot => transfers::play(&mut world, Transfer::SNAPSHOT).await,
        Scenario::Twin => strangers::play(&mut world, Stranger::Twin, false, false).await,
        Scenario::Clone => strangers::play(&mut world, Stranger::Clone, true, true).await,
    }
    let unchecked =
        [Scenario::LostDisks, Scenario::Restore, Scenario::RestoredMatches, Scenario::WakeTogether];
    finish(world, !unchecked.contains(&scenario)).await
}

/// Plays the random scenario.
async fn wild(world: &mut World, seed: u64) {
    if seed % STATES_EVERY == 2 {
        world.schedule(2_000, 5_000, Event::WriteStates);
    }
    let wild = Duration::from_secs(world.rng.between(15, 40));
    world.run_for(wild).await;
    if world.rng.percent(33) {
        partial::random_lasting_failures(world).await;
    }
    // Skip the aftermath with a planted bug, which must be caught during the random faults.
    let aftermath = Aftermath::of_seed(seed).filter(|_| world.shared.planted == Planted::Nothing);
    if let Some(aftermath) = aftermath.filter(|_| world.oracle.failure().is_none()) {
        heal_and_await_recovery(world).await;
        if world.oracle.failure().is_none() {
            aftermath.play(world).await;
        }
    }
}

/// Runs one case of lost disks.
pub(crate) fn run_case(number: u64, case: &Case) -> Outcome {
    let playing = async {
        begin_time();
        let rng = TestRng::from_seed(number);
        let mut world = build(rng, Scenario::LostDisks, Planted::Nothing);
        lost_disks::play(&mut world, case).await;
        finish(world, false).await
    };
    on_a_runtime(number, playing)
}

/// Ends a run. With `checks_recovery`, it first heals all faults and checks that the cluster
/// recovers.
async fn finish(mut world: World, checks_recovery: bool) -> Outcome {
    let oracle = world.oracle.clone();
    if oracle.failure().is_none() && checks_recovery && world.must_recover() {
        heal_and_await_recovery(&mut world).await;
    }
    let (trace, digest) = oracle.trace();
    let stats = oracle.count(|stats| stats.virtual_ms = now_ms());
    Outcome { failure: oracle.failure(), trace, digest, stats }
}

/// Creates the world and the cluster for a scenario.
fn build(mut rng: TestRng, scenario: Scenario, planted: Planted) -> World {
    let any = rng.pick(&[3, 3, 3, 4, 5]);
    let count = scenario.instances().unwrap_or(any);
    let member = |id| (InstanceId(id), Member::at(format!("instance-{id}:1")));
    let mailbox = Mailbox::default();
    let policy = Policy { retention_ms: 30_000, ..Policy::default() };
    let shared = Shared {
        cluster: ClusterId(0x51),
        network: Network::new(rng.fork(), planted),
        oracle: Oracle::new(mailbox.clone()),
        mailbox,
        members: (1..=count).map(member).collect(),
        policy: match planted {
            Planted::NobodyExcused => Policy { resume_grace_ms: 0, gather_ms: 0, ..policy },
            _ => policy,
        },
        planted,
        newest: (scenario == Scenario::Mixed).then_some(mixed::OLD_RELEASE),
    };
    if planted == Planted::EventsOmitted {
        shared.oracle.omit_events();
    }
    scenario.begin(rng, shared)
}

/// Heals all faults, and fails the run unless the cluster recovers in time (I7).
async fn heal_and_await_recovery(world: &mut World) {
    world.oracle.note("peace".to_owned());
    world.heal_all();
    let deadline = now() + RECOVERY_TIMEOUT;
    loop {
        world.run_until(now() + CHECK_EVERY).await;
        if world.oracle.failure().is_some() {
            return;
        }
        let Err(complaint) = world.check_recovered() else { return };
        if now() >= deadline {
            return world.oracle.fail(format!("I7: everything comes right: {complaint}"));
        }
    }
}
