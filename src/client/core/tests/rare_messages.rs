//! Devices with a grace that send a message now and then: their traffic, and how quickly they
//! notice a failure.

use super::{
    grace::{latency, room, testbed, with_grace},
    member_links::SECOND,
    testbed::Testbed,
    *,
};
use crate::client::{GRACE_MAX, LinkPath};

const MILLI: Duration = Duration::from_millis(1);

/// Has each device send 20 bytes every `period` seconds, to all or to the host. Returns the median
/// device's traffic in megabytes a day, after a first round that opens the links.
fn daily_megabytes(area: &mut Testbed, period: u64, is_for_host: bool) -> f64 {
    let (size, to) = (area.nodes.len(), is_for_host.then(|| area.id(0)));
    let senders = usize::from(is_for_host)..size;
    let rounds = (60 / period).max(1);
    for round in 0..=rounds {
        if round == 1 {
            area.traffic.clear();
            area.events.clear();
        }
        // Each device keeps its phase.
        let mut random = Seeded::from_seed(1);
        let mut sends =
            Vec::from_iter(senders.clone().map(|it| (random.next() % (period * 1000), it)));
        sends.sort_unstable();
        let began = area.now;
        for (millis, node) in sends {
            area.pass_until(began + Duration::from_millis(millis), |_| false);
            area.give(node, reliable(to, vec![0; 20], area.now));
        }
        area.pass_until(began + Duration::from_secs(period), |_| false);
    }
    let mut traffic = Vec::from_iter(area.traffic.values().copied());
    traffic.sort_unstable();
    let read =
        area.events.iter().filter(|it| it.1 == 0 && matches!(it.2, NodeEvent::Message { .. }));
    assert_eq!((read.count() as u64, area.links_lost), (rounds * (size as u64 - 1), 0));
    traffic[size / 2] as f64 * 86_400.0 / (rounds * period) as f64 / 1e6
}

#[track_caller]
fn assert_uses(area: Testbed, size: usize, period: u64, is_for_host: bool, megabytes: f64) {
    let used = daily_megabytes(&mut room(area, size, with_grace), period, is_for_host);
    assert!(used < megabytes, "{used} MB a day");
}

#[test]
#[ignore = "slow"]
fn eight_devices_that_broadcast_once_a_minute_use_little_data() {
    assert_uses(testbed(true), 8, 60, false, 26.0);
}

#[test]
#[ignore = "slow"]
fn eight_devices_that_broadcast_every_ten_seconds_use_little_data() {
    assert_uses(testbed(true), 8, 10, false, 110.0);
}

#[test]
#[ignore = "slow"]
fn eight_devices_that_report_to_the_host_use_little_data() {
    assert_uses(testbed(true), 8, 60, true, 13.0);
}

/// Returns a chain of five without member links.
fn chain(grace: Duration) -> Testbed {
    room(testbed(true), 5, |_, join| {
        join.grace = grace;
        join.has_direct_links = false;
    })
}

#[test]
#[ignore = "slow"]
fn a_failure_soon_after_a_message_delays_the_next_no_longer_than_without_a_grace() {
    let [usual, dormant] = [Duration::ZERO, GRACE_MAX].map(|grace| {
        let times = [0, 30, 300, 700, 900, 1500].map(|millis| {
            let mut area = chain(grace);
            latency(&mut area, 0, None, 4);
            area.pass(millis * MILLI);
            area.stopped.push(2);
            latency(&mut area, 0, None, 4)
        });
        times.into_iter().max().unwrap()
    });
    assert!(dormant <= usual + 50 * MILLI, "{dormant:?}, and {usual:?} without a grace");
}

#[test]
fn a_neighbour_that_fails_just_after_it_has_taken_a_message_is_reported_in_two_seconds() {
    let mut area = chain(GRACE_MAX);
    latency(&mut area, 0, None, 4);
    area.pass(200 * MILLI);
    area.stopped.push(2);
    let time = area.until(|area| area.links_lost == 2);
    assert!(time <= 2 * SECOND, "{time:?}");
}

#[test]
#[ignore = "slow"]
fn a_dormant_node_with_a_new_address_is_soon_back_whenever_its_last_heartbeat_was() {
    for phase in 0..6 {
        let mut area = room(testbed(true), 2, with_grace);
        area.pass(phase * 500 * MILLI);
        area.internet.change_address(0, 'a');
        let time = latency(&mut area, 1, None, 0);
        assert!(time < 5500 * MILLI, "{time:?} in phase {phase}");
    }
}

#[test]
fn a_member_link_that_a_message_finds_dead_ends_after_a_second() {
    let mut area = room(testbed(true), 3, with_grace);
    area.internet.paths.blocked.push([0, 2]);
    let to = area.id(2);
    let time = latency(&mut area, 0, Some(to), 2);
    assert!(time <= 1100 * MILLI, "{time:?}");
}

#[test]
#[ignore = "slow"]
fn links_in_steady_use_outlast_a_stall_of_a_second() {
    for (interval, phase) in [(50, 0), (400, 0), (1000, 0), (1000, 900), (3000, 2900)] {
        let mut area = room(testbed(true), 3, with_grace);
        let serial = area.link(0, area.id(2)).unwrap().serial;
        let stall_at = area.now + (9000 + phase) * MILLI;
        for step in 0..240 {
            if step * 50 % interval == 0 {
                area.give(0, reliable(None, vec![0; 20], area.now));
            }
            let is_stalled = (stall_at..stall_at + 1100 * MILLI).contains(&area.now);
            area.stopped = Vec::from_iter(is_stalled.then_some(2));
            area.pass(50 * MILLI);
        }
        let link = area.link(0, area.id(2)).map(|it| it.serial);
        assert_eq!((area.links_lost, link), (0, Some(serial)), "every {interval} ms");
    }
}

#[test]
fn only_a_busy_link_resumes_its_checks() {
    for (interval, is_busy) in [(1000, false), (30, true)] {
        let mut area = room(testbed(true), 2, with_grace);
        for _ in 0..50 {
            area.give(0, reliable(None, vec![0; 20], area.now));
            area.pass(interval * MILLI);
        }
        assert!(area.nodes.iter().all(|it| it.links.is_dormant() != is_busy), "{interval} ms");
        area.pass(5 * SECOND);
        assert!(area.nodes.iter().all(|it| it.links.is_dormant()));
    }
}

#[test]
fn a_relayed_link_in_light_use_finds_a_direct_path() {
    let mut area = room(testbed(false), 2, with_grace);
    area.internet.paths.are_all_blocked = false;
    for _ in 0..150 {
        area.give(0, reliable(None, vec![0; 20], area.now));
        area.pass(SECOND);
    }
    assert_eq!((area.path(), area.links_lost), (Some(LinkPath::Direct), 0));
}

#[test]
#[ignore = "slow"]
fn an_unused_member_link_between_nodes_with_a_grace_closes_after_twenty_minutes() {
    let mut area = testbed(true);
    area.ignored = Some("\"PEERS\"");
    let mut area = room(area, 3, with_grace);
    area.want_until([0, 2], |area| area.path_between(0, 2).is_some());
    area.pass(1190 * SECOND);
    assert!(area.path_between(0, 2).is_some());
    area.pass(20 * SECOND);
    assert_eq!([0, 2].map(|node| area.nodes[node].links.count_member_links()), [0, 0]);
}
