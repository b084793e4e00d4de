//! The tests that CI has no time for.

use std::{thread, time::Duration};

use emnetchain_common::base::{clock, limits::SNAPSHOT_AFTER_LOG_BYTES};

use super::{
    catch_up::{Compacted, by_entries, status},
    line::{Cost, Line, use_cubic, wait_until},
    states::{STATE_BYTES, StateWriter},
};
use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection},
    },
    partial::joins::Joins,
    support::eventually,
};

/// Sorted by their number of states, because one growing registry is used for all of these lines.
const LINES: [Line; 4] = [Line::KBIT_250, Line::MBIT_2, Line::LOSSY, Line::MBIT_20];

/// Declares the tests that run with and without TLS.
macro_rules! line_tests {
    ($module:ident, $protection:expr) => {
        mod $module {
            use super::*;

            #[test]
            #[ignore = "needs root, nft, dnsmasq"]
            fn a_follower_catches_up_by_entries() {
                LINES.into_iter().for_each(|line| by_entries(line, $protection));
            }

            #[test]
            #[ignore = "needs root, nft, dnsmasq"]
            fn a_learner_catches_up_by_snapshot() {
                let mut cluster = Compacted::start($protection);
                let name = format!("snapshot, {:?}", $protection);
                LINES.into_iter().for_each(|line| cluster.transfer(line, &name, |_, _| {}));
            }

            #[test]
            #[ignore = "needs root, nft, dnsmasq"]
            fn a_write_burst_on_lossy_lines_causes_no_election() {
                burst($protection);
            }
        }
    };
}

line_tests!(tls, Protection::Certificates);
line_tests!(plain, Protection::None);

/// A back end writes 100 states at once, first at the leader and then at a follower, while clients
/// keep joining at every instance.
fn burst(protection: Protection) {
    const STATES: usize = 100;
    let mut fleet = Fleet::start(3, protection, Disks::Plain, &[]);
    for id in fleet.ids() {
        use_cubic(&fleet, id);
        fleet.take(id).kill();
    }
    Line::LOSSY.put_between_all(&mut fleet);
    fleet.ids().into_iter().for_each(|id| fleet.start_one(id));
    fleet.wait_ready();
    let leader = eventually("there is a leader", || fleet.leader());
    let (follower, term) = (fleet.others(leader)[0], status(&fleet, leader, "term"));
    let joins = Vec::from_iter(fleet.running().map(|(_, it)| Joins::start(it.chain())));
    for (round, writer, role) in [(0, leader, "leader"), (1, follower, "follower")] {
        let plain = Cost::of_plain_tcp(&fleet, Line::LOSSY, leader, follower, STATES * STATE_BYTES);
        let (begun, deadline) = (clock::now(), plain.deadline());
        let mut writers = Vec::from_iter((0..STATES).map(|_| StateWriter::new(&fleet, writer)));
        (round * STATES..).zip(&mut writers).for_each(|(room, it)| it.begin(room, 0));
        let statuses = Vec::from_iter(writers.iter_mut().map(|it| it.finish().0));
        // After 12 s, the HTTP API reports a write's outcome as unknown. If the instance has not
        // sent the write by then, nothing has happened, so a retry must not conflict with it.
        for (room, mut status) in (round * STATES..).zip(statuses) {
            while status == 503 && clock::now() < deadline {
                thread::sleep(Duration::from_millis(200));
                let mut retry = StateWriter::new(&fleet, writer);
                retry.begin(room, 0);
                status = retry.finish().0;
            }
            assert!([200, 504].contains(&status), "room {room}: {status}");
        }
        let rooms = ((round + 1) * STATES) as f64;
        wait_until(deadline, "every instance has every state", || {
            fleet.running().all(|(_, it)| it.metric("emnetchain_rooms") >= rooms)
        });
        let now = clock::now();
        wait_until(deadline, "all serve", || joins.iter().all(|it| it.has_served_since(now)));
        let gap = joins.iter().map(|it| it.gap(begun)).max().unwrap();
        let handovers = fleet.running().map(|(_, it)| it.metric_total(HANDOVERS)).sum::<usize>();
        eprintln!(
            "=> burst at the {role}, {protection:?}: {handovers} handovers; longest gap {gap:.1?}, \
             {:.2} of plain TCP's {:.1?}",
            gap.div_duration_f64(plain.time),
            plain.time,
        );
        assert_eq!((handovers, status(&fleet, leader, "term")), (0, term));
    }
}

const HANDOVERS: &str = "emnetchain_raft_handovers_total";

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_snapshot_shows_its_progress_and_resumes_after_an_outage() {
    let mut cluster = Compacted::start(Protection::Certificates);
    let line = Line { states: 300, ..Line::MBIT_2 };
    cluster.transfer(line, "snapshot with an outage of 4 s", |fleet, id| {
        let receiving = "is receiving a snapshot: ";
        eventually("the learner says so", || {
            fleet.at(id).get("/readyz").1.contains(receiving).then_some(())
        });
        let (code, said) = fleet.operate(1, &["promote", &id.to_string()]);
        assert!(code != 0 && said.contains(receiving), "{said}");
        let said = fleet.operate(1, &["status"]).1;
        assert!(said.contains(receiving) && !said.contains("does not respond"), "{said}");
        let share = format!("emnetchain_snapshot_progress_ratio{{recipient=\"{id}\"}}");
        eventually("half has arrived", || (fleet.at(1).metric(&share) >= 0.5).then_some(()));
        fleet.net.separate(id, &[1]);
        thread::sleep(Duration::from_secs(4));
        [1, id].into_iter().for_each(|id| fleet.net.heal(id));
    });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn leader_and_learner_log_that_the_snapshot_does_not_fit() {
    let mut cluster = Compacted::start(Protection::None);
    let bytes = cluster.snapshot_of(900) as u64;
    let fleet = &mut cluster.fleet;
    let id = fleet.add_learner();
    let (host, data) = (fleet.net.host(id), fleet.disk(id).data());
    host.shell(&format!("mkdir {0}; mount -t tmpfs -o size=10m none {0}", data.display()));
    fleet.start_one(id);
    for id in [1, id] {
        fleet.at(id).expect_log("its disk cannot store it");
    }
    let cost = Cost::of(fleet, id, || thread::sleep(Duration::from_secs(12)));
    assert!(cost.bytes < bytes / 10, "{} bytes were sent in vain", cost.bytes);
    fleet.net.host(id).shell(&format!("mount -o remount,size=200m {}", data.display()));
    let deadline = clock::now() + Duration::from_secs(90);
    wait_until(deadline, "it is ready", || fleet.at(id).get("/readyz").0 == 200);
}

/// At two states per entry, the 10,000 entries that the log retains would exceed its size limit.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn rewritten_states_cause_one_snapshot_and_leave_the_log_within_its_bound() {
    let fleet = Fleet::start(1, Protection::None, Disks::Plain, &[]);
    let mut versions = [0; 50];
    for _ in 0..19_000 / versions.len() {
        let mut writers = versions.map(|_| StateWriter::new(&fleet, 1));
        writers.iter_mut().enumerate().for_each(|(room, it)| it.begin(room, versions[room]));
        for (writer, version) in writers.iter_mut().zip(&mut versions) {
            *version = writer.finish().1["version"].as_u64().expect("the state is written");
        }
    }
    let (server, _joins) = (fleet.at(1), Joins::start(fleet.at(1).chain()));
    thread::sleep(Duration::from_secs(10));
    assert_eq!(server.metric_total("emnetchain_snapshots_total"), 1);
    assert!(server.metric("emnetchain_raft_log_bytes") < SNAPSHOT_AFTER_LOG_BYTES as f64);
}
