//! The times that the manual promises, with the newest rules, encrypted links and 2 % loss.

use super::{
    joining::{HELLO, Newcomer, WELCOME},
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

impl World {
    fn fail(&mut self, nodes: &[usize], failure: Failure) {
        for &node in nodes {
            match failure {
                Failure::Crash => self.kill(node),
                Failure::Freeze => self.nodes[node] = None,
            }
        }
    }

    fn is_host(&self, node: usize) -> bool {
        self.service.host() == Some(socket(node, Part::Head).port())
    }
}

/// Returns a chain, each of whose nodes was linked in time.
fn chain(nodes: usize, seed: u64) -> World {
    let mut world = World::new(Box::new(Instance::newest_on_loopback()), seed, 2);
    world.legacy_node = None;
    for _ in 0..nodes {
        world.join();
        let time = world.until("the newcomer is linked", World::is_whole);
        assert!(time <= JOIN_TIME, "seed {seed}: {time:?}");
    }
    world.pass(Duration::from_secs(1));
    assert!(world.is_host(0));
    world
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
            let mut world = chain(gone.len() + 2, seed);
            world.fail(gone, failure);
            let time = world.until("the gap is closed", World::is_whole);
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
            let mut world = chain(gone.len() + 1, seed);
            world.fail(gone, failure);
            let time = world.until("the survivor is the host", |world| world.is_host(gone.len()));
            assert!(time <= limit, "{failure:?} of {gone:?}: {time:?}");
        }
    }
}

#[test]
fn a_node_that_died_in_an_outage_is_bypassed_when_the_grace_ends() {
    for seed in SEEDS {
        let mut world = chain(3, seed);
        world.kill_service();
        world.kill(1);
        world.pass(Duration::from_secs(6));
        world.is_down = false;
        let time = world.until("the gap is closed", World::is_whole);
        assert!((GRACE..GRACE + JOIN_TIME).contains(&time), "seed {seed}: {time:?}");
        assert!(world.is_host(0));
    }
}

/// Acknowledgements wait in the socket during the pause, and then look like a long round trip.
#[test]
fn a_node_that_wakes_finds_a_dead_link_within_three_seconds() {
    let mut world = chain(2, 0);
    world.give(0, Input::Send { part: Part::Head, bytes: b"last", reliable: true });
    let (sleeper, mut unread) = (world.nodes[0].take(), Vec::new());
    for _ in 0..40 {
        unread.extend(world.flying.extract_if(.., |it| it.1 == socket(0, Part::Head)));
        world.step();
    }
    world.fail(&[1], Failure::Freeze);
    world.now += Duration::from_secs(20);
    (world.nodes[0], world.flying) = (sleeper, unread);
    let is_down = |world: &World| world.nodes[0].as_ref().unwrap().links()[Part::Head].is_none();
    let time = world.until("the link has ended", is_down);
    assert!(time <= Duration::from_secs(3), "{time:?}");
}
