//! A neighbour whose session closes: how soon the chain is repaired if it has crashed, and that it
//! stays a member if it has not. The round trip between any two sites is 40 ms.

use super::{
    grace::testbed,
    member_links::SECOND,
    testbed::{AccessLine, Testbed, head, tail},
    *,
};
use crate::client::Congestion;

const ROUND_TRIP: Duration = Duration::from_millis(40);
const MILLI: Duration = Duration::from_millis(1);

/// Returns three watching members, of which node 1 is in the middle. Their links are dormant.
fn three(has_direct_path: bool) -> Testbed {
    let mut area = testbed(has_direct_path);
    area.internet.paths.delay = Some(20);
    for _ in 0..3 {
        area.join(AccessLine::new(40, true), |settings| {
            settings.join.watches_members = true;
            settings.transport.congestion = Congestion::Bbr;
        });
    }
    area.pass(15 * SECOND);
    area.events.clear();
    area
}

/// Lets time pass while node 0 broadcasts, often enough to keep the links awake.
fn be_busy(area: &mut Testbed, time: Duration) {
    let end = area.now + time;
    while area.now < end {
        area.broadcast(0, b"busy");
        area.pass(50 * MILLI);
    }
}

fn has_departure(area: &Testbed) -> bool {
    area.events.iter().any(|(.., event)| matches!(event, NodeEvent::Left(_)))
}

/// Checks that nobody leaves, and that node 1 is reached again.
#[track_caller]
fn assert_stays(area: &mut Testbed, case: &str) {
    area.pass(7 * SECOND);
    area.broadcast(0, b"again");
    area.until(|area| area.heard(1).contains(&b"again".into()));
    assert!(!has_departure(area), "{case}");
}

#[test]
fn a_broadcast_crosses_the_gap_of_a_crashed_member_in_ten_round_trips() {
    for (has_direct_path, round_trips) in [(true, 10), (false, 18)] {
        let mut area = three(has_direct_path);
        let killed_at = area.now;
        area.kill(1);
        area.pass(50 * MILLI);
        area.broadcast(0, &[7; 20_000]);
        area.until(|area| !area.heard(2).is_empty());
        let time = area.now - killed_at;
        area.until(has_departure);
        let left = area.now - killed_at;
        assert!(time <= round_trips * ROUND_TRIP, "{time:?}");
        assert!((3 * SECOND..3 * SECOND + 300 * MILLI).contains(&left), "{left:?}");
    }
}

#[test]
fn a_member_that_loses_only_its_session_keeps_its_links_despite_lost_packets() {
    for lost in [0, 3] {
        let mut area = three(true);
        let mut left = [lost; 2];
        area.filter(move |_, packet| {
            let at = [tail(1), head(1)].iter().position(|it| *it == packet.to);
            at.is_none_or(|at| u32::checked_sub(left[at], 1).map(|it| left[at] = it).is_none())
        });
        area.internet.close_sockets(1);
        area.pass(SECOND);
        reset_session(&mut area);
        assert_stays(&mut area, "only the session");
        assert_eq!(area.links_lost, 0, "{lost} lost");
    }
}

#[test]
fn a_packet_that_was_under_way_at_the_crash_does_not_delay_the_repair() {
    let mut area = three(true);
    // The direct paths are slower than the way through the service.
    area.internet.paths.delay = Some(60);
    area.pass(10 * SECOND);
    area.broadcast(1, b"last");
    area.kill(1);
    let time = area.until(|area| area.losses() == 2);
    assert!(time < 500 * MILLI, "{time:?}");
}

fn reset_session(area: &mut Testbed) {
    let connection = area.nodes[1].service.connection().unwrap();
    area.give(1, Input::Disconnected { connection, why: None });
}

/// Runs a fault of node 1 in a busy room, in an idle room in several phases of its heartbeats, and
/// in an idle room that gets a message just then.
fn assert_survives(fault: impl Fn(&mut Testbed)) {
    for (is_busy, has_message, phase) in [
        (true, true, 0),
        (false, false, 0),
        (false, false, 500),
        (false, false, 1000),
        (false, true, 0),
        (false, true, 500),
        (false, true, 1000),
    ] {
        let mut area = three(true);
        area.pass(phase * MILLI);
        if is_busy {
            be_busy(&mut area, 3 * SECOND);
        }
        if has_message {
            area.broadcast(0, b"now");
            area.broadcast(2, b"now");
        }
        fault(&mut area);
        assert_stays(&mut area, &format!("busy {is_busy}, message {has_message}, phase {phase}"));
    }
}

#[test]
#[ignore = "slow"]
fn a_member_whose_network_changes_stays() {
    assert_survives(|area| area.internet.change_address(1, 'a'));
}

/// The NAT resets the service's end of the session at once, and the node's end when it next sends.
#[test]
#[ignore = "slow"]
fn a_member_whose_nat_loses_its_mappings_stays() {
    assert_survives(|area| {
        area.internet.close_sockets(1);
        area.internet.change_address(1, 'a');
        area.requests.clear();
        area.until(|area| area.requests.iter().any(|(_, node, _)| *node == 1));
        area.pass(ROUND_TRIP);
        reset_session(area);
    });
}

#[test]
fn the_members_of_an_instance_that_crashes_stay() {
    for has_direct_path in [true, false] {
        let mut area = three(has_direct_path);
        area.internet.kill_service(area.internet.now + 4000);
        area.pass(15 * SECOND);
        assert_stays(&mut area, &format!("direct {has_direct_path}"));
        assert!(!has_direct_path || area.links_lost == 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_frozen_member_is_reported_in_two_seconds_if_the_room_is_busy_and_else_in_three() {
    for (is_busy, phase) in [(true, 0), (false, 0), (false, 500), (false, 1000)] {
        let mut area = three(true);
        area.pass(phase * MILLI);
        if is_busy {
            be_busy(&mut area, 3 * SECOND);
        }
        area.stopped.push(1);
        let time = area.until(|area| area.losses() == 2);
        let limit = if is_busy { 2 * SECOND } else { 3 * SECOND };
        assert!((1500 * MILLI..=limit + ROUND_TRIP).contains(&time), "{time:?}, busy {is_busy}");
    }
}
