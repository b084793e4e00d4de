//! Each test runs a workload of legacy clients, while faults hit the cluster one after another.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::{
    crowd::{Crowd, assert_all_is_as_told},
    disk::Disks,
    fleet::{Fleet, Protection},
    history::History,
    kinds::Fault,
    name::Name,
};
use crate::support::{TestRng, eventually, privileged::require};

/// Timeouts that never expire during a run, so that only a repair can end a link.
const UNHURRIED: [&str; 8] =
    ["--gather", "1h", "--resume-grace", "1h", "--retention", "24h", "--shutdown-deadline", "2s"];

/// The fewest responses between two faults. A fault that hits an idle cluster proves nothing.
const ANSWERS_MIN: u64 = 20;

struct Plan {
    name: &'static str,
    instances: u8,
    protection: Protection,
    disks: Disks,
    faults: &'static [Fault],
    /// The minimum number of faults. `EMNETCHAIN_FAULTS` multiplies it if `work` is zero.
    rounds: usize,
    /// The minimum numbers of CONNECTs and repairs. `EMNETCHAIN_FAULTS` multiplies them.
    work: (usize, usize),
}

impl Plan {
    const fn new(name: &'static str, faults: &'static [Fault], rounds: usize) -> Self {
        let (protection, disks) = (Protection::None, Disks::Plain);
        Self { name, instances: 3, protection, disks, faults, rounds, work: (0, 0) }
    }
}

/// Returns `EMNETCHAIN_FAULTS`, the factor by which a run is longer than the default.
fn scale() -> usize {
    match std::env::var("EMNETCHAIN_FAULTS") {
        Ok(text) => text.parse().expect("a number"),
        Err(_) => 1,
    }
}

/// Statistics of a run. `before` and `during` count the responses before and during faults.
#[derive(Debug, Default)]
struct Tally {
    before: u64,
    during: u64,
    rounds_with_answers: usize,
    kills: usize,
    /// The longest time without any response while the cluster had a quorum.
    silence: Duration,
}

fn run(plan: &Plan) {
    let tools: &[&str] = match plan.disks {
        Disks::Plain => &[],
        Disks::Powered => &["unshare", "nsenter", "mkfs.ext4", "python3", "fsfreeze"],
        Disks::Slowed => &["cc"],
    };
    require(tools);
    let mut chance = TestRng::new();
    let mut fleet = Fleet::start(plan.instances, plan.protection, plan.disks, &UNHURRIED);
    let name = Name::new(fleet.net.dns(), chance.fork());
    let history = History::default();
    let crowd = Crowd::new(&name, &history);
    let mut choices = chance.fork();
    let began = clock::now();
    let (rounds, (connects_min, repairs_min)) = match plan.work {
        (0, 0) => (plan.rounds * scale(), (0, 0)),
        (connects, repairs) => (plan.rounds, (connects * scale(), repairs * scale())),
    };
    let mut tally = Tally::default();
    let mut round = 0;
    let (_, _tip) = crowd.work_while(&mut chance, || {
        while round < rounds || crowd.connects() < connects_min || history.repairs() < repairs_min {
            let earlier = history.count();
            let enough = earlier + ANSWERS_MIN + choices.next() % 100;
            eventually("clients are answered", || (history.count() >= enough).then_some(()));
            let fault = choices.pick(plan.faults);
            let (before, began) = (history.count(), clock::now());
            let deadline = fault.answers_within(fleet.ids().len());
            tally.before += before - earlier;
            eprintln!("{}: {fault:?}", plan.name);
            tally.kills += fault.happen(&mut fleet, &mut choices);
            let during = history.count() - before;
            tally.during += during;
            tally.rounds_with_answers += usize::from(during > 0 || deadline.is_none());
            let enough = history.count() + ANSWERS_MIN;
            eventually("clients are answered again", || (history.count() >= enough).then_some(()));
            if let Some(deadline) = deadline {
                let silence = history.longest_silence(began);
                tally.silence = tally.silence.max(silence);
                assert!(silence <= deadline, "{fault:?}: for {silence:?} no client was answered");
            }
            round += 1;
        }
    });
    let seconds = (clock::now() - began).as_secs_f64();
    eprintln!(
        "{}: {round} faults, {} kills in {seconds:.0} s; {} CONNECTs and {} repairs answered; \
         {} answers before faults, {} during faults, at most {:.1} s without one; \
         {} clients in the chain, {} left",
        plan.name,
        tally.kills,
        crowd.connects(),
        history.repairs(),
        tally.before,
        tally.during,
        tally.silence.as_secs_f64(),
        history.settled().len(),
        history.gone(),
    );
    assert!(
        2 * tally.rounds_with_answers >= round,
        "void: in only {} of {round} faults was a client answered",
        tally.rounds_with_answers,
    );
    assert_all_is_as_told(fleet.any(), &name, &history);
    fleet.assert_equal_registries();
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_kills_of_one_instance_at_a_time() {
    let plan = Plan { work: (1000, 200), ..Plan::new("kills_of_one", &[Fault::Kill], 40) };
    run(&plan);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_kills_of_all_instances() {
    run(&Plan::new("kills_of_all", &[Fault::KillAll], 20));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_frozen_instances() {
    run(&Plan::new("freezes", &[Fault::Freeze], 4));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_partitions() {
    let faults = &[Fault::Part, Fault::PartOneWay, Fault::PartTwo];
    let plan = Plan { protection: Protection::Certificates, ..Plan::new("partitions", faults, 6) };
    run(&plan);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_packet_loss() {
    run(&Plan::new("lost_packets", &[Fault::Lose], 3));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_lost_large_packets_closed_ports_and_throttled_paths() {
    let faults = &[Fault::LoseLarge, Fault::ClosePort, Fault::ThinPaths];
    run(&Plan::new("half_working_paths", faults, 6));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_rolling_restarts() {
    run(&Plan::new("rolling_restarts", &[Fault::RollingRestart], 2));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn five_instances_survive_kills_freezes_and_network_faults() {
    use Fault::{ClosePort, Freeze, Kill, Lose, LoseLarge, Part, PartOneWay, PartTwo, ThinPaths};
    let faults = &[Kill, Freeze, Part, PartOneWay, PartTwo, Lose, LoseLarge, ClosePort, ThinPaths];
    run(&Plan { instances: 5, ..Plan::new("everything_to_five", faults, 9) });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_power_cuts() {
    let faults = &[Fault::CutPowerOfAll, Fault::CutPowerOfAll, Fault::CutPower];
    run(&Plan { disks: Disks::Powered, ..Plan::new("power_cuts", faults, 8) });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_frozen_disks() {
    let faults = &[Fault::FrozenDisk, Fault::DeadDisk];
    run(&Plan { disks: Disks::Powered, ..Plan::new("frozen_disks", faults, 3) });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_slow_and_hanging_disks() {
    let faults = &[Fault::SlowDisk, Fault::SlowDisks, Fault::HangingDisk];
    run(&Plan { disks: Disks::Slowed, ..Plan::new("slow_disks", faults, 4) });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn five_instances_survive_slow_and_hanging_disks() {
    let faults = &[Fault::SlowDisk, Fault::SlowDisks, Fault::HangingDisk];
    run(&Plan { instances: 5, disks: Disks::Slowed, ..Plan::new("slow_disks_of_five", faults, 3) });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn survives_the_replacement_of_instances() {
    run(&Plan::new("replaced_instances", &[Fault::Replace], 3));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn refuses_swapped_disks_and_recovers() {
    run(&Plan::new("exchanged_disks", &[Fault::Exchange], 2));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn refuses_wiped_or_rolled_back_disks_and_recovers() {
    run(&Plan::new("lost_disks", &[Fault::Wipe, Fault::OlderCopy], 3));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn five_instances_survive_lost_disks_and_replacements() {
    let faults = &[Fault::Wipe, Fault::OlderCopy, Fault::Exchange, Fault::Replace];
    run(&Plan { instances: 5, ..Plan::new("lost_disks_of_five", faults, 4) });
}
