//! Nodes pause or lose their network, alone and in adjacent groups, while the service is healthy.

use std::{
    collections::BTreeMap,
    ops::Range,
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use crate::{
    checks_speed,
    fleet::{Fault, Fleet},
    hosted::Hosted,
    is_soak,
    support::{TestRng, eventually, net::Net},
};

/// The longest time from a fault until the awake nodes form one chain again.
const HEAL_TIME_MAX: Duration = Duration::from_secs(8);

/// The longest time from the end of a node's fault until the node is in the chain again.
const RETURN_TIME_MAX: Duration = Duration::from_secs(3);

/// Replaces the two bounds above in the short form, which may run on a busy machine.
const BUSY_TIME_MAX: Duration = Duration::from_secs(15);

/// Long enough for about 110 faults. With fewer than 100, the p99 would equal the maximum, which
/// has no bound: each overlapping fault or returning node extends the time to heal.
const SOAK_SECONDS: u64 = 840;

const ROUND_TRIP_MS: u64 = 100;
const GROUP_MAX: usize = 4;

/// Most faults last longer than the time to the next one.
const FAULT_MS: [u64; 2] = [1000, 20_000];
const BETWEEN_FAULTS_MS: [u64; 2] = [5000, 10_000];

/// A node gets no new fault for this long after waking, so that its return can be measured.
const SPARED_FOR: Duration = Duration::from_secs(5);

/// Long enough for the neighbours to report a link that a fault has broken unnoticed.
const SETTLE_TIME: Duration = Duration::from_secs(3);

enum Step {
    Begin,
    End(Fault, Vec<usize>),
}

/// The times at which faults began, and at which each node woke.
#[derive(Default)]
struct FaultHistory {
    faults: Vec<(Instant, String)>,
    wakings: Vec<(Instant, usize, String)>,
}

fn sleep_until(at: Instant) {
    thread::sleep(at.saturating_duration_since(clock::now()));
}

fn draw(chance: &mut TestRng, [least, most]: [u64; 2]) -> Duration {
    Duration::from_millis(chance.between(least, most))
}

/// Picks adjacent nodes that have not just woken. Waits until such a group exists.
fn pick_group(fleet: &mut Fleet, history: &FaultHistory, chance: &mut TestRng) -> Vec<usize> {
    let (size, place) = (1 + chance.below(GROUP_MAX), chance.next() as usize);
    let groups = eventually("some nodes can fail", || {
        let recent = history.wakings.iter().filter(|(at, ..)| clock::now() < *at + SPARED_FOR);
        let spared: Vec<_> = recent.map(|(_, node, _)| *node).collect();
        let segments = fleet.topology().segments();
        let groups = segments.iter().filter(|it| it.len() > 1).flat_map(|it| it.windows(size));
        let groups = groups.filter(|group| !group.iter().any(|node| spared.contains(node)));
        Some(groups.map(<[usize]>::to_vec).collect::<Vec<_>>()).filter(|it| !it.is_empty())
    });
    groups[place % groups.len()].clone()
}

/// Starts random faults for `duration`, and returns when the last fault has ended.
fn inject(fleet: &mut Fleet, net: &Net, duration: Duration, chance: &mut TestRng) -> FaultHistory {
    let (start, mut history) = (clock::now(), FaultHistory::default());
    let mut schedule = BTreeMap::from([((start, 0), Step::Begin)]);
    while let Some(((due, _), step)) = schedule.pop_first() {
        sleep_until(due);
        let elapsed = clock::now() - start;
        match step {
            Step::Begin => {
                let group = pick_group(fleet, &history, chance);
                let fault = chance.pick(&[Fault::Pause, Fault::Outage]);
                let began = fleet.begin(fault, &group, net);
                history.faults.push((began, format!("{fault:?} of {group:?} at {elapsed:.0?}")));
                let together = if chance.percent(50) { group.len() } else { 1 };
                for nodes in group.chunks(together) {
                    let key = (began + draw(chance, FAULT_MS), 1 + nodes[0]);
                    schedule.insert(key, Step::End(fault, nodes.to_vec()));
                }
                let next = began + draw(chance, BETWEEN_FAULTS_MS);
                if next < start + duration {
                    schedule.insert((next, 0), Step::Begin);
                }
            }
            Step::End(fault, nodes) => {
                let woken = fleet.end(fault, &nodes, net);
                let label = |node| format!("node {node} after its {fault:?}, at {elapsed:.0?}");
                history.wakings.extend(nodes.iter().map(|node| (woken, *node, label(node))));
            }
        }
    }
    history
}

/// Prints the distribution and the slowest cases, and returns one percentile by nearest rank.
fn report(what: &str, mut times: Vec<(Duration, String)>, percent: usize) -> Duration {
    times.sort();
    let percentile = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1].0;
    let [p50, p95, p99, max] = [50, 95, 99, 100].map(percentile);
    let count = times.len();
    eprintln!("{what}, of {count}: p50 {p50:.2?}, p95 {p95:.2?}, p99 {p99:.2?}, max {max:.2?}");
    times.iter().rev().take(5).for_each(|(time, label)| eprintln!("  {time:.2?}: {label}"));
    percentile(percent)
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_chain_heals_and_nodes_return_under_random_pauses_and_outages() {
    let (nodes, seconds) = if is_soak() { (50, SOAK_SECONDS) } else { (16, 15) };
    let (mut hosted, mut chance) = (Hosted::new(ROUND_TRIP_MS), TestRng::new());
    let mut fleet = Fleet::start(&mut hosted, 100..100 + nodes);
    let history = inject(&mut fleet, &hosted.net, Duration::from_secs(seconds), &mut chance);
    thread::sleep(SETTLE_TIME);
    assert_eq!(fleet.wait_for_one_chain().len(), usize::from(nodes));

    let timeline = fleet.timeline();
    let gaps = history.faults.iter().cloned().map(|(at, label)| {
        (timeline.time_to_close_gap(at).unwrap_or_else(|| panic!("never closed: {label}")), label)
    });
    let gap = report("no gap after a fault, apart from returning nodes", gaps.collect(), 100);
    let heals = history.faults.into_iter().map(|(at, label)| {
        (timeline.time_to_heal(at).unwrap_or_else(|| panic!("never healed: {label}")), label)
    });
    let heal = report("one chain after a fault", heals.collect(), 99);
    let returns = history.wakings.into_iter().map(|(at, node, label)| {
        (timeline.time_to_return(node, at).unwrap_or_else(|| panic!("never back: {label}")), label)
    });
    let back = report("back after waking", returns.collect(), 95);
    if checks_speed() {
        assert!(gap <= HEAL_TIME_MAX, "a gap lasted for {gap:?}");
        assert!(heal <= HEAL_TIME_MAX && back <= RETURN_TIME_MAX, "p99 {heal:?}, p95 {back:?}");
    }
}

#[test]
fn the_p99_of_110_faults_tolerates_one_slow_fault_but_not_two() {
    let is_kept = |slow_faults, percent| {
        let time = |fault| if fault < slow_faults { 2 * HEAL_TIME_MAX } else { HEAL_TIME_MAX };
        let times = (0..110).map(|fault| (time(fault), String::new()));
        report("faults", times.collect(), percent) <= HEAL_TIME_MAX
    };
    assert_eq!([is_kept(1, 99), is_kept(2, 99), is_kept(1, 100)], [true, false, false]);
}

/// Runs a scenario on a chain of nodes at these sites, and checks the time that it returns.
fn assert_links_in_time(
    sites: Range<u8>,
    idle_max: Duration,
    scenario: impl FnOnce(&mut Fleet, &Net) -> Duration,
) {
    let mut hosted = Hosted::new(ROUND_TRIP_MS);
    let mut fleet = Fleet::start(&mut hosted, sites);
    let time = scenario(&mut fleet, &hosted.net);
    eprintln!("linked after {time:.2?}");
    assert!(time <= if checks_speed() { idle_max } else { BUSY_TIME_MAX });
}

/// If the second pause triggered a hold-down, the two nodes would stay unlinked for 30 s.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_that_pauses_twice_is_linked_again_promptly() {
    assert_links_in_time(10..12, RETURN_TIME_MAX, |fleet, net| {
        let node = fleet.wait_for_one_chain()[1];
        let times = [25, 0].map(|seconds_to_next| {
            fleet.begin(Fault::Pause, &[node], net);
            thread::sleep(Duration::from_secs(3));
            let woken = fleet.end(Fault::Pause, &[node], net);
            thread::sleep(SETTLE_TIME);
            let time = eventually("it is back", || fleet.timeline().time_to_return(node, woken));
            sleep_until(woken + Duration::from_secs(seconds_to_next));
            time
        });
        times[0].max(times[1])
    });
}

/// Unless the service probes the paused nodes, their sessions split the chain for over a minute.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn two_adjacent_paused_nodes_are_bypassed() {
    assert_links_in_time(20..24, HEAL_TIME_MAX, |fleet, net| {
        let [a, b, c, d] = fleet.wait_for_one_chain()[..] else { panic!("there are four") };
        let began = fleet.begin(Fault::Pause, &[b, c], net);
        assert_eq!(fleet.wait_for_one_chain(), [a, d]);
        let time = fleet.timeline().time_to_heal(began).expect("they are one chain");
        fleet.end(Fault::Pause, &[b, c], net);
        assert_eq!(fleet.wait_for_one_chain().len(), 4);
        time
    });
}
