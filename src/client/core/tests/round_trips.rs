//! The round-trip time that a program reads in its link statistics.

use super::{
    super::channel::LinkChannels as _,
    grace::{room, testbed},
    testbed::Testbed,
    *,
};
use crate::client::GRACE_MAX;

const STEP: Duration = Duration::from_millis(50);

/// Returns a room with a round trip of 40 ms between any two nodes.
fn room_of(size: usize, has_direct_path: bool, grace: Duration) -> Testbed {
    room(testbed(has_direct_path), size, |_, join| join.grace = grace)
}

/// Returns the milliseconds that node 0 has for its link to a node.
fn reading(area: &mut Testbed, peer: usize) -> u128 {
    let id = if peer == 1 { Part::Head.into() } else { LinkId::Member(area.id(peer)) };
    area.nodes[0].links.measure(id).unwrap().0.as_millis()
}

/// Changes the line, and lets time pass while `peer` sends node 0 an unreliable message every
/// `period` steps. Checks that node 0 has the new round trip after `seconds`.
#[track_caller]
fn assert_follows(mut area: Testbed, peer: usize, period: Option<u32>, seconds: u32) {
    let to = Some(area.id(0));
    for millis in [300, 40] {
        area.internet.line_of(0).one_way = millis / 2 - 10;
        for step in 0..seconds * 20 {
            if period.is_some_and(|period| step % period == 0) {
                area.give(peer, Input::Unreliable { to, bytes: &[0; 100] });
            }
            area.pass(STEP);
        }
        let read = reading(&mut area, peer);
        assert!(
            read.abs_diff(millis.into()) <= 2,
            "{read} for {millis} ms, {period:?}, {seconds} s"
        );
    }
    assert_eq!(area.links_lost, 0);
}

#[test]
fn a_neighbour_that_is_idle_or_only_receives_follows_the_line() {
    for (has_direct_path, grace, period, seconds) in [
        (true, Duration::ZERO, None, 3),
        (false, Duration::ZERO, Some(2), 12),
        (true, GRACE_MAX, None, 8),
        (false, GRACE_MAX, None, 8),
        (true, GRACE_MAX, Some(10), 7),
    ] {
        assert_follows(room_of(2, has_direct_path, grace), 1, period, seconds);
    }
}

#[test]
#[ignore = "slow"]
fn another_member_that_is_idle_or_only_receives_follows_the_line() {
    for (grace, period, seconds) in [
        (Duration::ZERO, None, 45),
        (Duration::ZERO, Some(2), 7),
        (GRACE_MAX, None, 45),
        (GRACE_MAX, Some(2), 7),
        (GRACE_MAX, Some(20), 7),
    ] {
        assert_follows(room_of(3, true, grace), 2, period, seconds);
    }
}

#[test]
fn a_pause_does_not_count_as_a_round_trip() {
    for (grace, peer) in [(Duration::ZERO, 1), (Duration::ZERO, 2), (GRACE_MAX, 1), (GRACE_MAX, 2)]
    {
        let mut area = room_of(3, true, grace);
        let to = Some(area.id(peer));
        area.give(0, reliable(to, vec![0; 20], area.now));
        // What node 0 sends in these 700 ms arrives at their end, as if the peer had not read it.
        for step in 0..100_u64 {
            area.internet.line_of(0).standing_queue = 700_u64.saturating_sub(step * 50);
            if step < 14 {
                area.give(0, reliable(to, vec![0; 20], area.now));
            }
            area.pass(STEP);
            let read = reading(&mut area, peer);
            assert!(read <= 45, "{read} ms at step {step}, node {peer}, grace {grace:?}");
        }
    }
}
