//! The links that nodes open by themselves.

use super::{
    member_links::{SECOND, line, network},
    testbed::{AccessLine, Testbed, head},
    *,
};
use crate::client::LinkPath::Relayed;

impl Testbed {
    fn shortcuts(&self, node: usize) -> Vec<usize> {
        let is_shortcut = |peer: &usize| {
            self.nodes[*peer].status().id.is_some()
                && self.nodes[node].links.is_shortcut(LinkId::Member(self.id(*peer)))
        };
        (0..self.nodes.len()).filter(is_shortcut).collect()
    }

    /// Checks that exactly those pairs of a chain have shortcuts that are not neighbours.
    #[track_caller]
    fn assert_mesh(&self, chain: &[usize]) {
        for (at, node) in chain.iter().enumerate() {
            let others = chain.iter().enumerate().filter(|(other, _)| other.abs_diff(at) > 1);
            let expected = Vec::from_iter(others.map(|(_, peer)| *peer));
            assert_eq!(self.shortcuts(*node), expected, "node {node}");
        }
    }

    /// Returns the most hops that a flood from a node takes.
    fn hops(&self, graph: &[Vec<usize>], from: usize) -> usize {
        let (mut reached, mut hops) = (std::collections::BTreeSet::from([from]), 0);
        while reached.len() < self.nodes.len() {
            for node in reached.clone() {
                reached.extend(&graph[node]);
                reached.extend([node.saturating_sub(1), (node + 1).min(self.nodes.len() - 1)]);
            }
            hops += 1;
        }
        hops
    }
}

fn chain(nodes: usize) -> Testbed {
    let mut area = network();
    area.grow(nodes);
    area.pass(SECOND / 2);
    area
}

#[test]
fn a_chain_of_two_causes_no_signal_and_few_requests() {
    let began = clock::now();
    let mut area = chain(2);
    area.pass(120 * SECOND);
    assert!(area.member_requests("SIGNAL", began).is_empty());
    assert!(area.member_requests("PEERS", began).len() <= 3);
}

#[test]
fn the_ends_of_three_keep_a_shortcut_without_the_relay() {
    let began = clock::now();
    let mut area = chain(3);
    area.assert_mesh(&[0, 1, 2]);
    let serial = area.link(0, area.id(2)).unwrap().serial;
    area.want(0, 2);
    area.pass(10 * SECOND);
    let since = area.now;
    area.pass(80 * SECOND);
    area.assert_mesh(&[0, 1, 2]);
    // A check and an answer in 10 s: eight such links cost a fifth of the two neighbour links.
    let datagrams = area.direct_sends.iter().filter(|it| it.0 >= since && it.1 == head(2));
    assert_eq!(datagrams.count(), 16);
    assert_eq!(area.link(0, area.id(2)).unwrap().serial, serial);
    assert!(area.member_requests("RELAY", began).is_empty());
    assert_eq!(area.internet.early_arrivals, 0);
}

#[test]
fn a_newcomer_sets_up_its_neighbour_link_first() {
    let mut area = chain(2);
    area.internet.paths.blocked.push([1, 2]);
    area.join(AccessLine::new(200, true), |_| {});
    let began = area.now;
    area.until(|area| {
        area.nodes[2].links()[Part::Tail].is_some() || area.now >= began + 2 * SECOND
    });
    assert!(
        area.member_requests("PEERS", began)
            .iter()
            .all(|(at, node, _)| *node != 2 || *at == area.now)
    );
    area.until(|area| area.shortcuts(2) == [0]);
}

#[test]
fn a_link_that_was_wanted_first_becomes_a_shortcut() {
    let mut area = network();
    area.ignored = Some("\"PEERS\"");
    area.grow(3);
    area.want_until([0, 2], |area| area.path_between(0, 2).is_some());
    let serial = area.link(0, area.id(2)).unwrap().serial;
    area.pass(6 * SECOND);
    area.ignored = None;
    area.pass(15 * SECOND);
    area.assert_mesh(&[0, 1, 2]);
    assert_eq!(area.link(0, area.id(2)).unwrap().serial, serial);
}

#[test]
fn every_pair_of_eight_is_linked_also_after_a_departure_and_a_restart() {
    let mut area = chain(8);
    area.assert_mesh(&[0, 1, 2, 3, 4, 5, 6, 7]);
    area.give(3, close(CloseMode::Leave));
    area.pass(2 * SECOND);
    area.assert_mesh(&[0, 1, 2, 4, 5, 6, 7]);
    area.restart(5);
    area.pass(3 * SECOND);
    area.assert_mesh(&[0, 1, 2, 4, 5, 6, 7]);
}

#[test]
fn a_lost_shortcut_is_replaced() {
    let mut area = chain(3);
    area.pass(20 * SECOND);
    area.internet.paths.blocked.push([0, 2]);
    area.until(|area| area.link(0, area.id(2)).is_none() && area.link(2, area.id(0)).is_none());
    area.internet.paths.blocked.clear();
    area.pass(10 * SECOND);
    area.assert_mesh(&[0, 1, 2]);
}

#[test]
fn a_pair_without_a_direct_path_gives_up_and_is_relayed_only_when_wanted() {
    let mut area = network();
    let began = area.now;
    area.internet.paths.blocked.push([0, 2]);
    area.grow(3);
    area.pass(30 * SECOND);
    // Three attempts, each of at most four signals.
    assert!(area.member_requests("SIGNAL", began).len() <= 12);
    let since = area.now;
    area.pass(100 * SECOND);
    assert!(area.member_requests("SIGNAL", since).is_empty());
    assert!(area.member_requests("RELAY", began).is_empty());
    assert!(area.want(0, 2));
    area.until(|area| area.path_between(0, 2) == Some(Relayed));
    assert!(area.shortcuts(0).is_empty());
}

#[test]
#[ignore = "slow"]
fn a_shortcut_that_is_wanted_while_it_connects_takes_the_relay() {
    for [node, peer] in [[0, 2], [2, 0]] {
        let mut area = network();
        area.internet.paths.blocked.push([0, 2]);
        area.grow(3);
        area.pass(SECOND / 2);
        assert_eq!(area.nodes[node].links.count_member_links(), 1);
        let time = area.want_until([node, peer], |area| area.path_between(0, 2) == Some(Relayed));
        assert!(time <= 3 * SECOND / 2, "{time:?}");
        assert!(area.shortcuts(0).is_empty() && area.shortcuts(2).is_empty());
        area.pass(80 * SECOND);
        assert_eq!((area.path_between(0, 2), area.internet.relay_channels()), (None, 0));
    }
}

#[test]
#[ignore = "slow"]
fn thirty_members_have_at_most_eight_each_and_are_four_hops_apart() {
    let mut area = network();
    (0..30).for_each(|_| area.join(line(), |_| {}));
    area.pass(2 * SECOND);
    let graph = Vec::from_iter((0..30).map(|node| area.shortcuts(node)));
    for (node, peers) in graph.iter().enumerate() {
        assert!((3..=8).contains(&peers.len()), "node {node}: {peers:?}");
        assert!(peers.iter().all(|peer| graph[*peer].contains(&node) && peer.abs_diff(node) > 1));
        assert!(area.hops(&graph, node) <= 4, "node {node}");
    }
}
