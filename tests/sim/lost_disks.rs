//! Enumerates how three members can lose their disks around bootstrap: at which moment, which
//! disks, which members stay down at first, and in which order they restart.
//!
//! The oracle checks that the cluster never has two histories, and that no quorum forgets
//! acknowledged data. This module checks the rest:
//!
//! - If fewer than two disks are lost, the cluster recovers.
//! - While it cannot recover, each running instance names the members that it waits for.
//! - An instance whose disk was lost exits as soon as another member detects the loss.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::Duration,
};

use emnetchain_common::base::ids::InstanceId;

use crate::{
    TestRng,
    bootstrap::Loss,
    given_budget,
    run::{Outcome, run_case},
    world::{Event, World},
};

/// How long instances may take to serve, to name missing members, or to exit.
const SERVES_MAX: Duration = Duration::from_secs(12);

/// How long instances without a quorum run before the check that none of them serves.
const NO_QUORUM_WAIT: Duration = Duration::from_secs(3);

/// The delay between the starts of two instances.
const START_INTERVAL: Duration = Duration::from_millis(300);

/// How many answers clients must get before the disks are lost.
const ANSWERS_MIN: u64 = 6;

/// How many cases are sampled if no time budget is given.
const CASES_SAMPLED: usize = 24;

/// The moment at which all instances crash and the disks are lost.
#[derive(Clone, Copy, Debug)]
enum Moment {
    /// Before bootstrap: at least one member has never started.
    BeforeBootstrap,
    /// During bootstrap: this many milliseconds after all members were started.
    DuringBootstrap(u64),
    /// After all members have bootstrapped the cluster and served clients.
    AfterBootstrap,
    /// This member crashed as soon as all members had the bootstrap entry. The other two members
    /// have served clients since.
    Behind(InstanceId),
}

/// One combination of moment, lost disks, late members and start order.
#[derive(Clone, Debug)]
pub(crate) struct Case {
    moment: Moment,
    lost: BTreeSet<InstanceId>,
    /// The members that are started only after the other members have been checked.
    down: BTreeSet<InstanceId>,
    order: [InstanceId; 3],
}

const IDS: [InstanceId; 3] = [InstanceId(1), InstanceId(2), InstanceId(3)];

impl Case {
    /// Returns all 3,840 cases.
    fn all() -> Vec<Self> {
        let during = [20, 60, 120, 250, 500].map(Moment::DuringBootstrap);
        let moments = [Moment::BeforeBootstrap, Moment::AfterBootstrap].into_iter();
        let moments = moments.chain(during).chain(IDS.map(Moment::Behind));
        let subset = |bits: usize| -> BTreeSet<InstanceId> {
            (0..3).filter(|n| bits & (1 << n) != 0).map(|n| IDS[n]).collect()
        };
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        let mut cases = Vec::new();
        for moment in moments {
            for (lost, down) in (0..64).map(|bits| (subset(bits / 8), subset(bits % 8))) {
                cases.extend(orders.map(|order| Self {
                    moment,
                    lost: lost.clone(),
                    down: down.clone(),
                    order: order.map(|n: usize| IDS[n]),
                }));
            }
        }
        cases
    }

    pub(crate) fn drawn(rng: &mut TestRng) -> Self {
        rng.pick(&Self::all())
    }
}

pub(crate) async fn play(world: &mut World, case: &Case) {
    world.oracle.note(format!("{case:?}"));
    IDS.into_iter().for_each(|id| world.create_instance(id));
    run_until_loss(world, case).await;
    for id in IDS {
        world.crash(id);
    }
    for id in &case.lost {
        world.instances[id].disk().wipe();
        world.oracle.on_disk_lost(*id, Loss::Lost);
    }
    let holders = world.oracle.holders();
    if !holders.is_empty() {
        for id in &case.lost {
            world.instances.get_mut(id).expect("it is there").expected_exit =
                Some("cannot be reused");
        }
    }
    for are_down in [false, true] {
        for id in case.order.into_iter().filter(|id| case.down.contains(id) == are_down) {
            world.start(id);
            world.run_for(START_INTERVAL).await;
        }
        check_running_instances(world, case, &holders).await;
        if world.oracle.failure().is_some() {
            return;
        }
    }
}

/// Runs the cluster up to the moment at which the disks are lost.
async fn run_until_loss(world: &mut World, case: &Case) {
    match case.moment {
        Moment::BeforeBootstrap => {
            let last = case.order[2];
            let first = case.order.into_iter().filter(|id| *id != last);
            for id in first.filter(|id| !case.down.contains(id)) {
                world.start(id);
            }
            world.run_for(Duration::from_secs(1)).await;
            return;
        }
        Moment::DuringBootstrap(after) => {
            case.order.into_iter().for_each(|id| world.start(id));
            return world.run_for(Duration::from_millis(after)).await;
        }
        Moment::AfterBootstrap => case.order.into_iter().for_each(|id| world.start(id)),
        Moment::Behind(behind) => {
            case.order.into_iter().for_each(|id| world.start(id));
            let all_hold = |world: &World| world.oracle.holders().len() == IDS.len();
            world.wait_for(SERVES_MAX, all_hold).await;
            world.crash(behind);
        }
    }
    IDS.into_iter().for_each(|id| world.schedule(1, 500, Event::Probe(id)));
    if !world.wait_for(SERVES_MAX, |world| world.answers_sent() >= ANSWERS_MIN).await {
        world.oracle.fail("I7: everything comes right: no client is answered".to_owned());
    }
    world.clear_schedule();
}

/// Checks that the running instances serve if they can, or else name the members that are missing.
async fn check_running_instances(world: &mut World, case: &Case, holders: &BTreeSet<InstanceId>) {
    let is_up = |id: &InstanceId| world.instances[id].is_running();
    // A crash may have lost the bootstrap entry. That shows only once the log has been reopened.
    let mut holders = holders.clone();
    holders.retain(|id| !(is_up(id) && world.oracle.was_empty(*id)));
    let up: Vec<InstanceId> = IDS.into_iter().filter(is_up).collect();
    let is_lost = |id: &InstanceId| !holders.is_empty() && case.lost.contains(id);
    let (lost, good): (Vec<_>, Vec<_>) = up.iter().copied().partition(|id| is_lost(id));
    let knows = good.iter().any(|id| holders.contains(id));
    let serve = if holders.is_empty() { good.len() == 3 } else { knows && good.len() > 1 };
    let have_ended = |world: &World| {
        !knows || lost.iter().all(|id| world.instances[id].exit_message().is_some())
    };
    let serves = |world: &World, id: &InstanceId| world.instances[id].is_serving();
    if serve {
        let back = |world: &World| good.iter().all(|id| serves(world, id));
        if !world.wait_for(SERVES_MAX, back).await {
            let says: Vec<_> = good.iter().map(|id| world.instances[id].status_text()).collect();
            return world.oracle.fail(format!("lost-disk: what was not lost comes back: {says:?}"));
        }
    } else {
        world.run_for(NO_QUORUM_WAIT).await;
        let named = |world: &World| IDS.iter().all(|id| names_missing_members(world, *id).is_ok());
        if up.iter().any(|id| serves(world, id)) {
            return world.oracle.fail(format!("lost-disk: without a majority none serves: {up:?}"));
        }
        if !world.wait_for(SERVES_MAX, named).await {
            let all: Result<(), String> =
                IDS.iter().try_for_each(|id| names_missing_members(world, *id));
            let why = all.err().unwrap_or_default();
            return world.oracle.fail(format!("lost-disk: what is waited for is named: {why}"));
        }
    }
    if !world.wait_for(SERVES_MAX, have_ended).await {
        world.oracle.fail(format!("lost-disk: an instance whose disk was lost ends: {lost:?}"));
    }
}

/// Checks that the status of a running instance names every member that is down.
fn names_missing_members(world: &World, id: InstanceId) -> Result<(), String> {
    let instance = &world.instances[&id];
    if !instance.is_running() {
        return Ok(());
    }
    let says = instance.status_text();
    let away = IDS.into_iter().filter(|other| !world.instances[other].is_running());
    for other in away {
        if !says.contains(&format!("{0} (instance-{0}:1)", other.0)) {
            return Err(format!("{id:?} does not name {other:?}: {says:?}"));
        }
    }
    Ok(())
}

fn assert_passes(number: usize, case: &Case, outcome: &Outcome) {
    if let Some(failure) = &outcome.failure {
        panic!("{}\ncase {number} fails: {failure}\n{case:?}", outcome.trace);
    }
}

/// Samples cases by `EMNETCHAIN_TEST_SEED`, or by a fixed seed. With `EMNETCHAIN_SIM_SECONDS`, it
/// runs all cases in order until that time is up. `EMNETCHAIN_SIM_CASE` selects a single case.
#[test]
#[ignore = "long"]
fn lost_disks() {
    let cases: Vec<(usize, Case)> = Case::all().into_iter().enumerate().collect();
    let (begun, budget) = (emnetchain_common::base::clock::now(), given_budget());
    let mut rng = TestRng::from_seed(TestRng::seed());
    let mut chosen = cases.clone();
    if let Ok(number) = std::env::var("EMNETCHAIN_SIM_CASE") {
        chosen = vec![cases[number.parse::<usize>().expect("the number of a case")].clone()];
    } else if budget.is_none() {
        rng.shuffle(&mut chosen);
        chosen.truncate(CASES_SAMPLED);
    }
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((number, case)) = chosen.get(next.fetch_add(1, Ordering::Relaxed)) {
            if budget.is_some_and(|budget| emnetchain_common::base::clock::now() - begun > budget) {
                return;
            }
            assert_passes(*number, case, &run_case(*number as u64, case));
        }
    };
    let workers = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        for worker in workers {
            worker.join().unwrap_or_else(|why| std::panic::resume_unwind(why));
        }
    });
    let tried = next.into_inner().min(chosen.len());
    eprintln!("{tried} of {} cases of lost disks", cases.len());
}
