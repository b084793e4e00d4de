//! The deterministic simulator (`proto-docs/internals/simulation.md`). It runs a whole cluster in
//! one thread, from a seed: three to five instances with the real registry, openraft, cluster and
//! session code, on a simulated network and simulated disks. Clients use all instances while faults
//! are injected. An oracle checks every applied entry and every answer, and after the last fault
//! the cluster must recover by itself.
//!
//! - `EMNETCHAIN_TEST_SEED=7 cargo harness --test sim seeds -- --ignored` runs one seed. With
//!   `EMNETCHAIN_SIM_SECONDS=60`, it continues with the next seeds for that long, and with
//!   `EMNETCHAIN_SIM_SEEDS=1000` until it has run that many.
//! - `EMNETCHAIN_SIM_SECONDS=3600 cargo test --profile sim --features extra-tests --test sim seeds
//!   -- --ignored` runs seeds for an hour. With `--nocapture`, it prints statistics.
//!
//! To read the code, start with `run.rs` (one run), `world.rs` (the event loop) and `oracle.rs`
//! (the safety checks).
//!
//! A seed always gives the same run with the same build, because tasks, timers, randomness and
//! blocking work all belong to one thread. Another version of tokio or openraft may give another
//! run. A `select!` in our code must be `biased`, or tokio picks its branch at random. Likewise,
//! only one task may wait on each of tokio's watch channels (`replay.rs`).

#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    clippy::wildcard_enum_match_arm,
    reason = "a test fails by panicking, and says why"
)]

mod aftermath;
#[path = "../model/answer_checks/mod.rs"]
mod answer_checks;
mod bootstrap;
mod client_stream;
mod clients;
mod delayed_requests;
mod disk;
mod faults;
mod health;
mod instance;
mod leaders;
mod line;
mod log_store;
mod lost_disks;
mod mailbox;
mod manual;
mod matches;
mod members;
#[path = "../model/mirror.rs"]
mod mirror;
mod mixed;
mod network;
mod oracle;
mod outages;
mod partial;
mod pipe;
mod planted;
mod protocol_2;
mod recovery;
mod replay;
mod restore;
mod rooms;
mod run;
mod scenarios;
mod sim_client;
mod sim_disk;
mod strangers;
mod trace;
mod transfers;
mod watcher;
mod witness;
mod world;

use std::{
    cell::Cell,
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use emnetchain_test_support::links;
use tokio::time::Instant;

use emnetchain_fuzz::TestRng;
use oracle::Stats;
use planted::Planted;
use run::{Outcome, STATES_EVERY, Scenario, run};

/// How many seeds `seeds` runs by default. A long run has at least `SEEDS_LONG`.
const SEEDS_QUICK: u64 = 3;
const SEEDS_LONG: u64 = 24;

/// The fewest crashes and links that the runs must average per seed. Usual runs are well above.
const CRASHES_PER_SEED: u64 = 1;
const LINKS_PER_SEED: u64 = 8;

thread_local! {
    static BEGINNING: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the current virtual time.
fn now() -> Instant {
    Instant::from_std(emnetchain_common::base::clock::now())
}

/// Marks the start of a run, from which [`now_ms`] counts.
fn begin_time() {
    BEGINNING.set(Some(now()));
}

/// Virtual milliseconds since the run began.
fn now_ms() -> u64 {
    let beginning = BEGINNING.get().expect("the run has begun");
    u64::try_from((now() - beginning).as_millis()).expect("runs are short")
}

/// Returns the time budget in `EMNETCHAIN_SIM_SECONDS`, if that is set.
fn given_budget() -> Option<Duration> {
    let seconds = std::env::var("EMNETCHAIN_SIM_SECONDS").ok()?;
    Some(Duration::from_secs(seconds.parse().expect("a number of seconds")))
}

/// Returns the number of seeds in `EMNETCHAIN_SIM_SEEDS`, if that is set.
fn given_count() -> Option<u64> {
    Some(std::env::var("EMNETCHAIN_SIM_SEEDS").ok()?.parse().expect("a number of seeds"))
}

fn assert_passes(seed: u64, outcome: &Outcome) {
    if let Some(failure) = &outcome.failure {
        panic!(
            "{}\nseed {seed} fails: {failure}\nrepeat with\n  EMNETCHAIN_TEST_SEED={seed} cargo \
             harness --test sim seeds -- --ignored",
            outcome.trace
        );
    }
}

/// Runs the random scenario. By default the seeds are fixed, so that the asserted numbers of
/// crashes and links are the same on every machine.
#[test]
#[ignore = "slow"]
fn seeds() {
    match (TestRng::given_seed(), given_count(), given_budget()) {
        (Some(seed), None, None) => drop(run_seeds(seed, 1, Duration::ZERO)),
        (None, None, None) => explore(Some(1), SEEDS_QUICK, Duration::ZERO),
        (seed, count, budget) => {
            explore(seed, count.unwrap_or(SEEDS_LONG), budget.unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "slow"]
fn the_seeds_that_once_failed_pass() {
    const SEEDS: &[u64] = &[
        200_911,
        1_000_541_389_496_278_612,
        7_458_591_612_617_877_125,
        7_837_173_826_466_493_779,
        15_938_409_725_768_537_884,
        17_522_180_454_686_415_239,
    ];
    for &seed in SEEDS {
        assert_passes(seed, &run(seed, Scenario::Wild, Planted::Nothing));
    }
}

#[test]
#[ignore = "long"]
fn the_cluster_survives_random_faults() {
    explore(TestRng::given_seed(), SEEDS_LONG, Duration::ZERO);
}

fn explore(first: Option<u64>, count: u64, budget: Duration) {
    let first = first.unwrap_or_else(TestRng::seed);
    assert_coverage(&run_seeds(first, count, budget), count);
}

/// Fails if the runs had so few crashes, links or other events that passing proves nothing.
fn assert_coverage(all: &[Stats], seeds: u64) {
    assert!(all.len() as u64 >= seeds, "only {} seeds", all.len());
    let crashes: u64 = all.iter().map(|it| it.crashes).sum();
    let links: u64 = all.iter().map(|it| it.links).sum();
    assert!(crashes >= seeds * CRASHES_PER_SEED, "only {crashes} crashes");
    assert!(links >= seeds * LINKS_PER_SEED, "only {links} links");
    let states: u64 = all.iter().map(|it| it.states_amid_faults).sum();
    assert!(states >= seeds / STATES_EVERY, "only {states} large states");
    aftermath::assert_coverage(all);
}

/// Runs `count` seeds from `first` on, however long that takes and even if some fail. It then runs
/// more seeds while the budget lasts and none has failed.
fn run_seeds(first: u64, count: u64, budget: Duration) -> Vec<Stats> {
    let begun = emnetchain_common::base::clock::now();
    let next = AtomicU64::new(0);
    let failed = Mutex::new(BTreeMap::new());
    let work = || {
        let mut all = Vec::new();
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            let is_over = emnetchain_common::base::clock::now() - begun >= budget;
            if number >= count && (is_over || !failed.lock().unwrap().is_empty()) {
                break;
            }
            let seed = first.wrapping_add(number);
            let outcome = run(seed, Scenario::Wild, Planted::Nothing);
            // The digest identifies the run, so a pure refactoring must not change this output.
            eprintln!("seed {seed}: digest of all events {:016x}", outcome.digest);
            all.push(outcome.stats);
            if let Some(failure) = &outcome.failure {
                eprintln!("seed {seed} fails: {failure}");
                failed.lock().unwrap().insert(seed, outcome);
            }
        }
        all
    };
    let workers = thread::available_parallelism().map_or(1, usize::from);
    let all: Vec<Stats> = thread::scope(|scope| {
        let workers: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        let finished = workers.into_iter().map(|worker| worker.join());
        finished
            .flat_map(|stats| stats.unwrap_or_else(|why| std::panic::resume_unwind(why)))
            .collect()
    });
    print_statistics(first, &all);
    let failed = failed.into_inner().unwrap();
    if let Some((seed, outcome)) = failed.first_key_value() {
        eprintln!("these seeds fail: {:?}", Vec::from_iter(failed.keys()));
        assert_passes(*seed, outcome);
    }
    all
}

fn print_statistics(first: u64, all: &[Stats]) {
    let sum = |of: fn(&Stats) -> u64| all.iter().map(of).sum::<u64>();
    eprintln!(
        "{} seeds from {first}, {} virtual seconds, {} crashes, {} pauses, {} partitions, \
         {} partial failures, {} disk faults, {} elections, {} snapshots, {} entries, {} links, \
         {} messages, {} checks of all instances",
        all.len(),
        sum(|f| f.virtual_ms) / 1000,
        sum(|f| f.crashes),
        sum(|f| f.pauses),
        sum(|f| f.partitions),
        sum(|f| f.partial_failures),
        sum(|f| f.disk_faults),
        sum(|f| f.elections),
        sum(|f| f.snapshots),
        sum(|f| f.entries),
        sum(|f| f.links),
        sum(|f| f.told),
        sum(|f| f.hub_checks),
    );
    eprintln!(
        "{} large states amid faults; over thin lines {} backlogs, {} forwarded bursts and {} \
         snapshots, which took {} s and met {} outages; {} twins, {} clones",
        sum(|f| f.states_amid_faults),
        sum(|f| f.thin_backlogs),
        sum(|f| f.thin_proposals),
        sum(|f| f.slow_snapshots),
        sum(|f| f.slow_snapshot_seconds),
        sum(|f| f.interrupted_snapshots),
        sum(|f| f.twins),
        sum(|f| f.clones),
    );
}

/// openraft would let a restarted leader continue its old term. Followers may have entries that the
/// leader's disk has lost, and its next entries would reuse their log ids.
#[test]
#[ignore = "long"]
fn a_restarted_leader_does_not_continue_its_term() {
    assert_scenario_passes(Scenario::LeaderComesBack, 0..2);
}

/// Runs a scenario with each of these seeds, and asserts that it passes.
fn assert_scenario_passes(scenario: Scenario, seeds: std::ops::Range<u64>) {
    for seed in seeds {
        let outcome = run(seed, scenario, Planted::Nothing);
        assert!(outcome.failure.is_none(), "seed {seed}: {}\n{:?}", outcome.trace, outcome.failure);
        eprintln!("{scenario:?}, seed {seed}: {:?}", outcome.stats);
    }
}

/// An election needs several syncs, so slow disks must not make every vote time out.
#[test]
#[ignore = "long"]
fn slow_disks_elect() {
    assert_scenario_passes(Scenario::SlowDisks, 0..6);
}

#[test]
#[ignore = "long"]
fn elects_a_stable_leader_after_a_crash_with_300_ms_round_trips() {
    assert_scenario_passes(Scenario::FarApart, 0..2);
}

#[test]
#[ignore = "long"]
fn an_instance_with_a_rolled_back_disk_exits_before_it_votes() {
    assert_scenario_passes(Scenario::OlderCopy, 0..4);
}

#[test]
fn a_member_list_with_a_foreign_instance_is_refused() {
    assert_scenario_passes(Scenario::Stranger, 0..2);
}

#[test]
#[ignore = "long"]
fn a_diverged_replica_stops_serving() {
    assert_scenario_passes(Scenario::Damaged, 0..3);
}

#[test]
#[ignore = "long"]
fn a_leader_that_cannot_reach_a_quorum_is_replaced() {
    assert_scenario_passes(Scenario::LeaderCutOff, 0..3);
}

#[test]
#[ignore = "long"]
fn a_leader_with_a_bare_quorum_gives_way_to_the_best_connected_voter() {
    for followers_connected in [true, false] {
        assert_scenario_passes(Scenario::BareQuorum { followers_connected }, 0..3);
    }
}

#[test]
#[ignore = "long"]
fn a_leader_whose_disk_hangs_is_replaced_and_exits() {
    assert_scenario_passes(Scenario::LeaderHangs, 0..2);
}

#[test]
fn leadership_is_transferred_only_to_a_live_voter() {
    assert_scenario_passes(Scenario::HandsOver, 0..3);
}

/// A rolled-back disk is detected only by a running member that knows the disk's later state. No
/// such member runs here, so the logs diverge, and the former leader must notice on its return.
#[test]
fn an_instance_exits_if_its_applied_entries_were_replaced() {
    assert_scenario_passes(Scenario::Forgotten, 0..4);
}

#[test]
#[ignore = "long"]
fn followers_that_were_presumed_dead_serve_again() {
    assert_scenario_passes(Scenario::GivenUp, 0..2);
}

#[test]
fn a_follower_is_reached_at_its_new_address() {
    assert_scenario_passes(Scenario::Moves, 0..3);
}

#[test]
#[ignore = "long"]
fn a_request_delayed_at_a_paused_instance_does_not_end_a_newer_link() {
    assert_scenario_passes(Scenario::LateRequest, 0..6);
}

#[test]
fn an_outage_preserves_the_chain_order_the_host_and_the_members() {
    let seed = TestRng::given_seed().unwrap_or_default();
    assert_scenario_passes(Scenario::Outages, seed..seed + 1);
}

#[test]
#[ignore = "long"]
fn outages_preserve_order_host_and_members_with_many_seeds() {
    assert_scenario_passes(Scenario::Outages, 1..12);
}

#[test]
#[ignore = "slow"]
fn room_state_survives_changes_of_leader_and_host() {
    let seed = TestRng::given_seed().unwrap_or_default();
    assert_scenario_passes(Scenario::Rooms, seed..seed + 1);
}

#[test]
#[ignore = "long"]
fn room_state_survives_changes_of_leader_and_host_with_many_seeds() {
    assert_scenario_passes(Scenario::Rooms, 1..12);
}

#[test]
#[ignore = "slow"]
fn quick_match_neither_overfills_nor_wastes_a_room() {
    let seed = TestRng::given_seed().unwrap_or_default();
    assert_scenario_passes(Scenario::Matches, seed..seed + given_count().unwrap_or(1));
}

#[test]
#[ignore = "long"]
fn quick_match_neither_overfills_nor_wastes_a_room_with_many_seeds() {
    assert_scenario_passes(Scenario::Matches, 1..12);
}

#[test]
#[ignore = "slow"]
fn live_players_keep_their_games_through_a_restore() {
    let seed = TestRng::given_seed().unwrap_or_default();
    assert_scenario_passes(Scenario::RestoredMatches, seed..seed + given_count().unwrap_or(1));
}

#[test]
#[ignore = "long"]
fn a_watcher_is_told_of_a_restore_and_rebuilds_the_new_registry() {
    assert_scenario_passes(Scenario::Restore, 0..1);
}

#[test]
#[ignore = "long"]
fn two_releases_run_side_by_side_and_the_rules_are_raised() {
    assert_scenario_passes(Scenario::Mixed, 0..3);
}
