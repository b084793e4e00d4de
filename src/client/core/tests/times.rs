//! The times that the manual promises, with the newest rules, encrypted links and 2 % loss.

use super::{
    joining::{HELLO, Newcomer, WELCOME},
    lossy::Packet,
    testbed::{Testbed, head, tail},
    *,
};

const JOIN_TIME: Duration = Duration::from_secs(3);
const REPAIR_TIME: Duration = Duration::from_secs(8);

/// "A host that crashes is replaced after three seconds, and one that freezes after four to seven."
const CRASHED_HOST_TIME: Duration = Duration::from_secs(3);
const FROZEN_HOST_TIME: Duration = Duration::from_secs(7);

/// The grace after an outage (rule 29).
const GRACE: Duration = Duration::from_secs(12);

const SEEDS: std::ops::Range<u64> = 0..2;

#[derive(Clone, Copy, Debug)]
enum Failure {
    Crash,
    /// Its connection stays open.
    Freeze,
}

impl Testbed {
    fn fail(&mut self, nodes: &[usize], failure: Failure) {
        for &node in nodes {
            match failure {
                Failure::Crash => self.kill(node),
                Failure::Freeze => self.stopped.push(node),
            }
        }
    }

    fn is_host(&self, node: usize) -> bool {
        self.internet.service.host() == Some(head(node).port())
    }
}

/// Returns a chain, each of whose nodes was linked in time.
fn chain(nodes: usize, seed: u64) -> Testbed {
    let mut area = Testbed::lossy(seed, 2);
    area.add_nodes(1);
    for _ in 1..nodes {
        area.add_node(|_| {});
        let time = area.wait_for_chain();
        assert!(time <= JOIN_TIME, "seed {seed}: {time:?}");
    }
    area.pass(Duration::from_secs(1));
    assert!(area.is_host(0));
    area
}

#[test]
fn a_node_joins_within_three_seconds_past_a_frozen_and_a_cut_off_instance() {
    let mut node = Newcomer::new();
    let began = node.core.now;
    for (number, replies) in [(1, &[][..]), (2, &[HELLO])] {
        node.accept(number, Alternatives::Untried, replies);
        assert!((0..1000).any(|_| node.wait(10) > usize::from(number)), "it stays at {number}");
    }
    node.accept(3, Alternatives::Tried, &[HELLO, WELCOME]);
    assert!(node.core.service.is_established());
    assert!(node.core.now - began <= JOIN_TIME, "{:?}", node.core.now - began);
}

#[test]
fn a_gap_closes_within_eight_seconds() {
    for failure in [Failure::Crash, Failure::Freeze] {
        for (seed, gone) in (0..).zip([&[1][..], &[1, 2], &[1, 2, 3]]) {
            let mut area = chain(gone.len() + 2, seed);
            area.fail(gone, failure);
            let time = area.wait_for_chain();
            assert!(time <= REPAIR_TIME, "{failure:?} of {gone:?}: {time:?}");
        }
    }
}

#[test]
fn a_failed_host_is_replaced_in_time_also_along_with_its_neighbours() {
    for (failure, limit) in
        [(Failure::Crash, CRASHED_HOST_TIME), (Failure::Freeze, FROZEN_HOST_TIME)]
    {
        for (seed, gone) in (0..).zip([&[0][..], &[0, 1], &[0, 1, 2, 3]]) {
            let mut area = chain(gone.len() + 1, seed);
            area.fail(gone, failure);
            let time = area.wait_until("the survivor is the host", |area| area.is_host(gone.len()));
            assert!(time <= limit, "{failure:?} of {gone:?}: {time:?}");
        }
    }
}

#[test]
fn a_node_that_died_in_an_outage_is_bypassed_when_the_grace_ends() {
    for seed in SEEDS {
        let mut area = chain(3, seed);
        area.internet.kill_service(u64::MAX);
        area.kill(1);
        area.pass(Duration::from_secs(6));
        area.internet.restart_service();
        let time = area.wait_for_chain();
        assert!((GRACE..GRACE + JOIN_TIME).contains(&time), "seed {seed}: {time:?}");
        assert!(area.is_host(0));
    }
}

/// Acknowledgements wait in the socket during the pause, and then look like a long round trip.
#[test]
fn a_node_that_wakes_finds_a_dead_link_within_three_seconds() {
    let mut area = chain(2, 0);
    area.send_to_neighbour(0, Part::Head, b"last");
    area.stopped = vec![0];
    let unread = area.hold(Duration::from_millis(200), tail(1), head(0));
    assert!(!unread.is_empty());
    area.stopped = vec![1];
    area.skip(Duration::from_secs(20));
    for Packet { from, bytes, .. } in unread {
        area.give(0, Input::Datagram { socket: Part::Head, from, bytes: &bytes });
    }
    let is_down = |area: &mut Testbed| area.nodes[0].links()[Part::Head].is_none();
    let time = area.wait_until("the link has ended", is_down);
    assert!(time <= Duration::from_secs(3), "{time:?}");
}
