//! The faults, each with its bounds. A *star* is a cluster in which only one instance reaches all
//! others.

use std::{thread, time::Duration};

use emnetchain_common::base::{clock, limits::PROPOSALS_IN_FLIGHT_MAX};

use super::rig::{Rig, Row, Serving, pause};
use crate::{
    faults::{fleet::RAFT_PORT, kinds::THIN},
    support::{Client, Service, eventually, net::Firewall, slow::FOR_EVER},
};

/// Three instances, of which a quorum must serve again within 6 s: the promise L3 of
/// `proto-docs/internals/simulation.md`.
const DEFAULT: Row = Row {
    instances: 3,
    flags: &[],
    begin: |_| {},
    repeat: |_| pause(250),
    check: |_| {},
    seconds: 15,
    serving: Serving::Quorum,
    gap_seconds_max: 6,
    elections_max: 2,
    losses_max: usize::MAX,
};

const SLOW_SYNC: Duration = Duration::from_millis(1500);
const STALL: Duration = Duration::from_secs(3);
const LAG_ENTRIES: u64 = 4000;

/// Heartbeats pass, but the leader's entries do not.
pub(super) fn large_packets_are_lost() -> Row {
    let begin = |rig: &mut Rig| {
        rig.lose_large_packets(true);
        rig.write_large_state(rig.leader);
    };
    Row { begin, ..DEFAULT }
}

/// The large write goes through a follower, which will retry it at the next leader.
pub(super) fn large_packets_from_the_leader_are_lost() -> Row {
    let begin = |rig: &mut Rig| {
        rig.lose_large_packets(false);
        rig.write_large_state(rig.followers[0]);
    };
    Row { begin, ..DEFAULT }
}

/// The leader's heartbeats arrive, but no follower can forward a request to it.
pub(super) fn leaders_port_drops() -> Row {
    let begin = |rig: &mut Rig| rig.fleet.net.close_port(rig.leader, RAFT_PORT, Firewall::Drop);
    Row { begin, check: transfer_between_followers, ..DEFAULT }
}

pub(super) fn leaders_port_rejects() -> Row {
    let begin = |rig: &mut Rig| rig.fleet.net.close_port(rig.leader, RAFT_PORT, Firewall::Reject);
    Row { begin, check: transfer_between_followers, ..DEFAULT }
}

/// The old leader never gets a heartbeat from its successor, and must still report the outcome.
pub(super) fn transfer_from_a_leader_with_a_closed_port() -> Row {
    let begin = |rig: &mut Rig| {
        rig.fleet.net.close_port(rig.leader, RAFT_PORT, Firewall::Drop);
        transfer_truthfully(rig, rig.leader, rig.followers[0]);
    };
    Row { begin, seconds: 8, ..DEFAULT }
}

/// No election may happen, because no other leader would be faster. A join takes a few syncs.
pub(super) fn all_disks_are_slow() -> Row {
    let begin = |rig: &mut Rig| rig.slow_down(&rig.fleet.ids(), SLOW_SYNC);
    Row {
        begin,
        seconds: 30,
        serving: Serving::All,
        gap_seconds_max: 8,
        elections_max: 0,
        ..DEFAULT
    }
}

pub(super) fn one_slow_follower() -> Row {
    let begin = |rig: &mut Rig| rig.slow_down(&rig.followers[..1], SLOW_SYNC);
    Row { begin, seconds: 25, losses_max: 1, ..DEFAULT }
}

/// The transfer fails, and only the old leader can win an election.
pub(super) fn transfer_target_stalls_in_a_star() -> Row {
    let begin = |rig: &mut Rig| {
        let target = rig.followers[0];
        form_star(rig, rig.leader);
        let end = clock::now() + STALL;
        rig.slow_down(&[target], FOR_EVER);
        // The target must lack an entry on its disk when the transfer reaches it.
        rig.wait_for(Serving::Quorum);
        thread::scope(|scope| {
            let disk = rig.fleet.disk(target);
            scope.spawn(move || {
                thread::sleep(end.saturating_duration_since(clock::now()));
                disk.take(Duration::ZERO);
            });
            transfer(rig, rig.leader, target);
        });
    };
    Row { instances: 5, begin, ..DEFAULT }
}

/// The leader's own stall may make it try a transfer, to a target that cannot win an election.
pub(super) fn all_disks_stall_in_a_star() -> Row {
    Row { instances: 5, begin: |rig| stall_star(rig, 0), ..DEFAULT }
}

/// The followers' disks stall just before the leader notices its own stall, so they look healthy.
pub(super) fn all_disks_stall_in_turn_in_a_star() -> Row {
    Row { instances: 5, begin: |rig| stall_star(rig, 800), ..DEFAULT }
}

/// The leader has lost its quorum. Its trickle of entries must not keep the lagging follower from
/// electing another leader with the remaining two instances.
pub(super) fn leader_reaches_only_a_lagging_follower() -> Row {
    let begin = |rig: &mut Rig| {
        let [lagging, down, one, other] = rig.followers[..] else { unreachable!("there are five") };
        rig.kill(down);
        rig.fleet.net.separate(lagging, &[rig.leader, one, other]);
        let last = rig.status(lagging, "last_log_index");
        while rig.status(rig.leader, "last_log_index") < last + LAG_ENTRIES {
            lengthen_log(rig.fleet.at(rig.leader));
        }
        let last = rig.status(lagging, "last_log_index");
        // Healing a site clears the throttles towards it, so throttle after healing the follower.
        [lagging, one, other].into_iter().for_each(|id| rig.fleet.net.heal(id));
        rig.fleet.net.throttle_path(rig.leader, lagging, THIN);
        rig.fleet.net.heal(rig.leader);
        eventually("it catches up", || {
            (rig.status(lagging, "last_log_index") > last).then_some(())
        });
        rig.measure_from_now();
        rig.fleet.net.separate(rig.leader, &[one, other]);
    };
    Row { instances: 5, flags: &["--emnet-addr=0.0.0.0:8082"], begin, seconds: 20, ..DEFAULT }
}

/// The third instance reaches both, so all three can serve if it leads.
pub(super) fn leader_and_follower_are_separated() -> Row {
    let begin = |rig: &mut Rig| rig.fleet.net.separate(rig.leader, &rig.followers[..1]);
    // All instances are ready, so only these warnings tell an operator not to stop the third.
    let check = |rig: &Rig| {
        let third = rig.followers[1];
        let warning = format!("Warning: instance {} cannot connect to instance", rig.leader);
        eventually("the status warns", || {
            rig.fleet.operate(third, &["status"]).1.contains(&warning).then_some(())
        });
        let metrics = rig.fleet.at(third).get("/metrics").1;
        assert!(metrics.contains("\nemnetchain_raft_failure_tolerance 0\n"), "{metrics}");
    };
    Row { begin, check, seconds: 20, serving: Serving::All, gap_seconds_max: 15, ..DEFAULT }
}

/// The third instance's connection to the follower has just failed too, so the leader waits longer
/// before it hands over. All three instances must still serve within the promised 15 s.
pub(super) fn leader_and_restarted_follower_are_separated() -> Row {
    let begin = |rig: &mut Rig| {
        let restarted = rig.followers[0];
        rig.restart(restarted, Duration::from_secs(3));
        assert_ne!(rig.leader, restarted, "the restart has moved the leadership");
        rig.fleet.net.separate(rig.leader, &[restarted]);
    };
    Row { begin, seconds: 20, serving: Serving::All, gap_seconds_max: 15, ..DEFAULT }
}

pub(super) fn syncs_take_half_a_second() -> Row {
    let begin = |rig: &mut Rig| rig.slow_down(&rig.fleet.ids(), Duration::from_millis(500));
    Row { begin, serving: Serving::All, elections_max: 0, ..DEFAULT }
}

/// The target has begun its campaign, but its requests for votes are lost.
pub(super) fn transfer_target_is_cut_off() -> Row {
    let begin = |rig: &mut Rig| {
        let (target, term) = (rig.followers[0], rig.term());
        // Add latency, so that the partition drops the vote requests while they are in flight.
        rig.fleet.net.delay(target, Duration::from_millis(150));
        let (fleet, leader) = (&rig.fleet, rig.leader);
        thread::scope(|scope| {
            scope.spawn(|| fleet.operate(leader, &["transfer-leader", &target.to_string()]));
            eventually("the target campaigns", || {
                (rig.status(target, "term") > term).then_some(())
            });
            fleet.net.separate(target, &fleet.others(target));
        });
    };
    Row { begin, ..DEFAULT }
}

/// The first outage deposes the leader, whose reconnections must not disturb its successor.
pub(super) fn leaders_network_flaps() -> Row {
    let repeat = |rig: &mut Rig| {
        rig.fleet.net.separate(rig.leader, &rig.followers);
        pause(2000);
        rig.heal_network();
        pause(2000);
    };
    Row { repeat, seconds: 20, elections_max: 1, ..DEFAULT }
}

pub(super) fn all_reach_only_one_follower() -> Row {
    Row { instances: 5, begin: |rig| form_star(rig, rig.followers[0]), ..DEFAULT }
}

/// While the leader still commits with one follower, the other follower may wait for over 6 s.
pub(super) fn leader_loses_packets() -> Row {
    let begin = |rig: &mut Rig| {
        rig.fleet.net.lose_from(30, &rig.followers, rig.leader);
        rig.followers.iter().for_each(|to| rig.fleet.net.lose_from(30, &[rig.leader], *to));
    };
    let check = |rig: &Rig| {
        let gaps = rig.gaps();
        assert!(rig.followers.iter().all(|id| gaps[id] <= Duration::from_secs(15)), "{gaps:?}");
    };
    Row { begin, check, seconds: 20, serving: Serving::ChangingQuorum, ..DEFAULT }
}

fn form_star(rig: &Rig, centre: u8) {
    let outer = rig.fleet.others(centre);
    for to in &outer {
        let from = Vec::from_iter(outer.iter().copied().filter(|from| from != to));
        rig.fleet.net.lose_from(100, &from, *to);
    }
}

/// Stalls the leader's disk, and after a delay all other disks too.
fn stall_star(rig: &mut Rig, delay_ms: u64) {
    form_star(rig, rig.leader);
    rig.slow_down(&[rig.leader], FOR_EVER);
    pause(delay_ms);
    rig.slow_down(&rig.followers, FOR_EVER);
    thread::sleep(STALL);
    rig.slow_down(&rig.fleet.ids(), Duration::ZERO);
    // Exclude the stall from the measurement: no cluster can serve while all its disks hang.
    rig.measure_from_now();
}

/// Adds some 200 entries to the log, each about as large as a join. Real joins would take
/// several times as much CPU time.
fn lengthen_log(leader: &Service) {
    let request = format!(r#"{{"msg":"ADD_PEER","IP_Peer":"{}"}}"#, "a".repeat(64));
    thread::scope(|scope| {
        // With more concurrent clients, the leader would batch several requests into one entry.
        for _ in 0..PROPOSALS_IN_FLIGHT_MAX {
            scope.spawn(|| {
                let mut client =
                    Client::connect((leader.chain().ip(), leader.address("EMNet").port()).into());
                for _ in 0..25 {
                    client.send(&request);
                    assert!(client.object().contains("id"));
                }
            });
        }
    });
}

/// Runs `cluster transfer-leader` at an instance, and returns whether it reports success.
fn transfer(rig: &Rig, at: u8, target: u8) -> bool {
    let (code, said) = rig.fleet.operate(at, &["transfer-leader", &target.to_string()]);
    eprintln!("transfer-leader {target} at instance {at}: exit code {code}: {}", said.trim_end());
    code == 0
}

/// As [`transfer`], and checks that the command succeeds if and only if the target then leads.
fn transfer_truthfully(rig: &Rig, at: u8, target: u8) -> bool {
    let has_succeeded = transfer(rig, at, target);
    assert_eq!(has_succeeded, rig.current_leader() == Some(target), "the exit code is untrue");
    has_succeeded
}

/// With the old leader's port closed, an operator can still move the leadership between the other
/// two instances.
fn transfer_between_followers(rig: &Rig) {
    let idle = rig.followers.iter().find(|id| Some(**id) != rig.current_leader()).unwrap();
    assert!(transfer_truthfully(rig, *idle, *idle), "the transfer has failed");
}
