//! Links over slow lines, direct paths that open late, and excluded networks.

use super::{
    testbed::{AccessLine, Testbed, machine},
    *,
};
use crate::client::LinkPath::{Direct, Relayed};

const SECOND: Duration = Duration::from_secs(1);

fn relayed(lines: [AccessLine; 2]) -> Testbed {
    let mut area = Testbed::start(lines, false, "a.test/chain");
    area.until(|area| area.path() == Some(Relayed));
    area
}

#[test]
#[ignore = "slow"]
fn slow_lines_link_at_the_first_attempt_and_stay_linked() {
    for (lines, has_direct_path, url) in [
        ([(650, false), (20, true)], false, "emnet://a.test"),
        ([(20, true), (650, false)], false, "emnets://a.test"),
        ([(1000, true), (1000, true)], true, "emnet://a.test"),
        ([(1000, true), (20, true)], false, "emnet://a.test"),
        ([(20, true), (1000, true)], true, "emnet://a.test"),
        ([(1500, false), (1500, false)], false, "emnets://a.test"),
    ] {
        let round_trip = Duration::from_millis(lines[0].0 + lines[1].0);
        let access = lines.map(|(millis, has_udp)| AccessLine::new(millis, has_udp));
        let mut area = Testbed::start(access, has_direct_path, url);
        let time = area.until(|area| area.path().is_some());
        assert!(time <= 16 * round_trip, "{lines:?}: {time:?}");
        area.pass(30 * SECOND);
        let path = if has_direct_path { Direct } else { Relayed };
        assert_eq!(
            (area.path(), area.links_lost, area.connections),
            (Some(path), 0, 2),
            "{lines:?}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn a_node_behind_a_full_uplink_queue_joins_and_stays_linked() {
    for queue in [3000, 3900] {
        for (slow, has_udp, path) in
            [(1, true, Direct), (0, true, Direct), (1, true, Relayed), (1, false, Relayed)]
        {
            let mut area = Testbed::new(path == Direct, "emnet://a.test/chain");
            let line = area.internet.line(machine(slow));
            line.standing_queue = queue;
            line.jitter = 30;
            (0..2).for_each(|_| area.join(AccessLine::new(40, has_udp), |_| {}));
            let case = format!("{queue} ms at node {slow}, {path:?}, UDP {has_udp}");
            let time = area.until(|area| area.path().is_some());
            assert!(time <= 16 * Duration::from_millis(queue), "{case}: {time:?}");
            area.pass(30 * SECOND);
            assert_eq!(
                (area.path(), area.links_lost, area.connections),
                (Some(path), 0, 2),
                "{case}"
            );
        }
    }
}

#[test]
fn an_unanswered_dial_blames_the_network_and_not_the_port() {
    let mut area = Testbed::new(true, "emnet://a.test/chain");
    area.internet.line(machine(0)).offline_until = 60_000;
    area.join(AccessLine::new(40, true), |_| {});
    area.until(|area| area.nodes[0].status().trouble.is_some());
    let text = &area.nodes[0].status().trouble.unwrap().text;
    assert!(text.contains("congested") && !text.contains("port"), "{text}");
}

#[test]
#[ignore = "slow"]
fn direct_checks_are_repeated_with_backoff_until_a_path_opens() {
    let mut area = relayed([AccessLine::new(20, true), AccessLine::new(20, true)]);
    let began = area.now;
    area.pass(260 * SECOND);
    let pauses = area.direct_sends.windows(2).filter(|pair| pair[1].0 - pair[0].0 > 2 * SECOND);
    let rounds = Vec::from_iter(pauses.map(|pair| (pair[1].0 - began).as_secs_f32().round()));
    assert_eq!(rounds, [8.0, 24.0, 56.0, 120.0, 248.0]);
    area.internet.paths.are_all_blocked = false;
    assert!(area.until(|area| area.path() == Some(Direct)) <= 128 * SECOND);
    area.pass(10 * SECOND);
    assert_eq!((area.path(), area.links_lost), (Some(Direct), 0));
}

#[test]
fn direct_checks_are_repeated_when_either_node_has_another_network() {
    for node in 0..2 {
        let mut area = relayed([AccessLine::new(20, true), AccessLine::new(20, true)]);
        area.pass(65 * SECOND);
        area.internet.paths.are_all_blocked = false;
        area.internet.line_of(node).tunnel = Some([192, 168, 7, 2].into());
        // A node lists its interfaces every 15 to 20 s.
        assert!(area.until(|area| area.path() == Some(Direct)) <= 21 * SECOND, "node {node}");
        assert_eq!(area.links_lost, 0);
    }
}

#[test]
fn a_link_stays_out_of_a_network_that_either_end_excludes() {
    for (excludes, expected) in
        [([false, false], Direct), ([true, false], Relayed), ([false, true], Relayed)]
    {
        let lines = [0, 1].map(|node| AccessLine {
            tunnel: Some([198, 51, 100, 1 + node as u8].into()),
            excluded: Vec::from_iter(excludes[node].then(|| "198.51.100.0/24".parse().unwrap())),
            ..AccessLine::new(20, true)
        });
        let mut area = relayed(lines);
        area.pass(10 * SECOND);
        assert_eq!(area.path(), Some(expected), "{excludes:?}");
    }
}
