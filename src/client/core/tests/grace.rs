//! Nodes with a grace: stalls, idle traffic, and failures beside dormant links. All nodes are
//! behind firewalls that forget a peer after 30 s.

use super::{
    testbed::{AccessLine, Testbed},
    *,
};
use crate::client::GRACE_MAX;

const SECOND: Duration = Duration::from_secs(1);

pub(super) fn with_grace(_: usize, join: &mut JoinSettings) {
    join.grace = GRACE_MAX;
}

pub(super) fn testbed(has_direct_path: bool) -> Testbed {
    Testbed::new(has_direct_path, "emnet://a.test")
}

/// Returns a room of watching members that has been idle for ten seconds. Node 0 is the host.
pub(super) fn room(
    mut area: Testbed,
    size: usize,
    adjust: impl Fn(usize, &mut JoinSettings),
) -> Testbed {
    for node in 0..size {
        area.join(AccessLine::new(20, true), |settings| {
            settings.join.watches_members = true;
            settings.join.has_direct_links = true;
            adjust(node, &mut settings.join);
        });
    }
    area.pass(10 * SECOND);
    area.events.clear();
    area
}

fn id(area: &Testbed, node: usize) -> MemberId {
    area.nodes[node].status().id.unwrap().parse().unwrap()
}

/// Returns what a node has been told about the members.
fn news(area: &Testbed, node: usize) -> Vec<NodeEvent> {
    use NodeEvent::{Away, Back, Host, Joined, Left, Updated};
    let own = area.events.iter().filter(|it| it.1 == node).map(|it| it.2.clone());
    own.filter(|it| matches!(it, Away(_) | Back(_) | Host(_) | Joined(_) | Left(_) | Updated(_)))
        .collect()
}

/// Sends a message, and returns how long it takes to reach `reader`.
pub(super) fn latency(
    area: &mut Testbed,
    sender: usize,
    to: Option<MemberId>,
    reader: usize,
) -> Duration {
    let text = format!("{sender} at {}", area.internet.now).into_bytes();
    area.give(sender, reliable(to, text.clone(), area.now));
    let is_it = |it: &NodeEvent| matches!(it, NodeEvent::Message { bytes, .. } if *bytes == text);
    area.until(|area| area.events.iter().any(|it| it.1 == reader && is_it(&it.2)))
}

/// Lets time pass, and returns the traffic of the busiest node in megabytes a day.
fn daily_megabytes(area: &mut Testbed, time: Duration) -> f64 {
    area.traffic.clear();
    area.pass(time);
    *area.traffic.values().max().unwrap() as f64 * 86_400.0 / time.as_secs_f64() / 1e6
}

#[test]
#[ignore = "slow"]
fn a_host_that_stalls_stays_the_host_even_with_a_new_address() {
    for (is_busy, moves) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut area = room(testbed(true), 3, with_grace);
        for (seconds, machine) in [1, 3, 4, 10, 20, 29].into_iter().zip('a'..) {
            if moves {
                area.internet.change_address(0, machine);
            }
            area.internet.line_of(0).offline_until = area.internet.now + seconds * 1000;
            for _ in 0..seconds {
                if is_busy {
                    area.give(2, reliable(None, vec![0; 100], area.now));
                }
                area.pass(SECOND);
            }
            let wait = latency(&mut area, 2, None, 0);
            assert!(wait < 5 * SECOND, "{wait:?} after {seconds} s, {is_busy}, {moves}");
            area.pass(40 * SECOND);
            assert_eq!([0, 1, 2].map(|node| news(&area, node)), [[], [], []], "{seconds} s");
        }
    }
}

#[test]
fn only_a_program_that_asks_is_told_of_away_and_back() {
    let mut area = room(testbed(true), 3, |node, join| {
        join.grace = 10 * SECOND;
        join.watches_away = node == 1;
        join.watches_room = true;
    });
    let host = id(&area, 0);
    area.internet.line_of(0).offline_until = area.internet.now + 9000;
    area.pass(30 * SECOND);
    assert_eq!(news(&area, 1), [NodeEvent::Away(host), NodeEvent::Back(host)]);
    assert_eq!(news(&area, 2), []);

    area.events.clear();
    area.stopped.push(0);
    let time = area.until(|area| news(area, 1).len() > 1);
    assert!((10 * SECOND..18 * SECOND).contains(&time), "{time:?}");
    assert_eq!(news(&area, 1)[..2], [NodeEvent::Away(host), NodeEvent::Left(host)]);
}

#[test]
#[ignore = "slow"]
fn an_idle_room_uses_little_data_and_delivers_at_once_after_ten_minutes() {
    for (size, has_direct_path) in [(8, true), (2, true), (2, false), (8, false)] {
        let mut area = room(testbed(has_direct_path), size, with_grace);
        let early = daily_megabytes(&mut area, 60 * SECOND);
        let later = daily_megabytes(&mut area, 540 * SECOND);
        // Without direct paths, the first minute also has the failing attempts at shortcuts.
        assert!(early < 30.0 || (size, has_direct_path) == (8, false), "{size} members: {early}");
        assert!(later < 30.0, "{size} members, {has_direct_path}: {later}");
        let last = id(&area, size - 1);
        for (sender, to, reader) in [(0, Some(last), size - 1), (size - 1, None, 0)] {
            let time = latency(&mut area, sender, to, reader);
            assert!(time < SECOND, "{time:?}");
        }
        // A broadcast opens relayed links to the other members, which then become dormant too.
        area.pass(60 * SECOND);
        let minutes = [(); 9].map(|()| daily_megabytes(&mut area, 60 * SECOND));
        let again = minutes.iter().sum::<f64>() / 9.0;
        assert!(again < 30.0, "{size} members, {has_direct_path}: {minutes:?}");
        assert_eq!(area.links_lost, 0);
    }
}

/// With checks on every link, a member would use 169 MB a day.
#[test]
#[ignore = "slow"]
fn an_idle_room_without_a_grace_uses_little_data_and_keeps_its_mappings() {
    for (size, has_direct_path, megabytes) in [(8, true, 22.0), (3, true, 20.0), (3, false, 35.0)] {
        let mut area = room(testbed(has_direct_path), size, |_, _| {});
        area.pass(120 * SECOND);
        let used = daily_megabytes(&mut area, 256 * SECOND);
        assert!(used < megabytes, "{size} members, {has_direct_path}: {used}");
        assert!(latency(&mut area, 0, None, size - 1) < SECOND / 2);
        assert_eq!(area.links_lost, 0);
    }
}

#[test]
#[ignore = "slow"]
fn the_first_send_closes_the_chain_as_quickly_as_without_a_grace() {
    for (dead, has_direct_path) in
        [(&[1][..], true), (&[1], false), (&[1, 2], true), (&[1, 3], true)]
    {
        let [usual, dormant] = [Duration::ZERO, GRACE_MAX].map(|grace| {
            // The failure meets the checks and heartbeats in different phases.
            let times = (0..5).map(|phase| {
                let mut area = room(testbed(has_direct_path), 5, |_, join| {
                    join.grace = grace;
                    join.has_direct_links = false;
                });
                area.pass(phase * Duration::from_millis(600));
                area.stopped.extend(dead);
                latency(&mut area, 0, None, 4)
            });
            times.max().unwrap()
        });
        // Behind a second failure, the service's alert has to travel to the far side first.
        let alert = Duration::from_millis(if dead.len() > 1 { 50 } else { 0 });
        assert!(dormant <= usual + alert, "{dead:?}: {dormant:?}, and {usual:?} without a grace");
    }
}

#[test]
fn a_member_without_a_grace_does_not_get_that_of_its_neighbours() {
    let mut area = room(testbed(true), 3, |node, join| {
        if node != 1 {
            join.grace = GRACE_MAX;
        }
    });
    area.stopped.push(1);
    area.pass(Duration::from_millis(6700));
    assert_eq!(news(&area, 0), [NodeEvent::Left(id(&area, 1))]);
}
