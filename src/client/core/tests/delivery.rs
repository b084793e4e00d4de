//! Each accepted message is delivered or reported.

use super::*;
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

impl World {
    /// Has each of these nodes broadcast the numbers, as fast as it may.
    fn pipe(&mut self, nodes: &[usize], numbers: std::ops::Range<u16>) {
        for number in numbers {
            for &node in nodes {
                self.until("there is room", |world| {
                    world.nodes[node].as_ref().unwrap().has_capacity()
                });
                self.give(node, Input::HopByHop(&number.to_be_bytes()));
            }
        }
    }

    fn flush(&mut self, node: usize) -> [u64; 2] {
        let (mark, deadline) = (self.core(node).flush_mark(), self.now + 2 * LINK_DELIVERY_TIMEOUT);
        while !self.core(node).try_flush(mark) {
            assert!(self.now < deadline, "the flush does not end");
            self.step();
        }
        self.core(node).take_undelivered()
    }
}

#[test]
fn a_sender_waits_while_it_joins() {
    for service in SERVICES {
        let mut world = five(service, 1, 2);
        world.join();
        world.pipe(&[5], 0..400);
        assert_eq!(world.flush(5), [0, 0]);
        assert_eq!(world.heard(4), (0..400).map(u16::to_be_bytes).collect::<Vec<_>>());
    }
}

#[test]
fn without_a_service_all_is_reported_after_one_timeout() {
    let mut world = World::new(SERVICES[1](), 1, 0);
    world.kill_service();
    world.join();
    let start = world.now;
    world.pipe(&[0], 0..1000);
    assert_eq!((world.flush(0), world.flush(0)), ([1000, 1000], [0, 0]));
    assert_eq!(world.now - start, LINK_DELIVERY_TIMEOUT);
    assert_eq!(format!("{:?}", world.events).matches("UNDELIVERED").count(), 2, "once a side");
}

#[test]
fn a_node_that_is_alone_never_blocks_and_reports_what_reached_nobody() {
    let mut world = World::new(SERVICES[1](), 1, 0);
    world.join();
    let start = world.now;
    world.give(0, Input::Send { part: Part::Head, bytes: b"for one", reliable: true });
    world.pipe(&[0], 0..1000);
    assert_eq!(world.now, start);
    assert_eq!((world.flush(0), world.flush(0)), ([0, 1001], [0, 0]));

    world.pipe(&[0], 0..10);
    world.join();
    assert_eq!((world.flush(0), world.heard(1).len()), ([0, 0], 10), "a newcomer came in time");
    world.give(1, close(CloseMode::Leave));
    world.pass(Duration::from_secs(5));
    world.pipe(&[0], 0..1000);
    assert_eq!(world.flush(0), [0, 1000], "it is alone again");
}

#[test]
#[ignore = "slow"]
fn forwarders_that_close_under_load_lose_nothing() {
    for (closing, mode) in
        [(&[1][..], CloseMode::Leave), (&[1, 2], CloseMode::Leave), (&[1], CloseMode::Detach)]
    {
        let mut world = five(SERVICES[1], 2, 1);
        world.pipe(&[0, 4], 0..300);
        closing.iter().for_each(|node| world.give(*node, close(mode)));
        world.pipe(&[0, 4], 300..800);
        world.until("all arrive", |world| [0, 4].map(|node| world.heard(node).len()) == [800; 2]);
        assert!(closing.iter().all(|node| world.nodes[*node].is_none()));
    }
}

#[test]
fn a_crashed_first_node_does_not_fail_every_later_flush() {
    let mut world = five(SERVICES[1], 1, 0);
    world.kill(0);
    world.pass(Duration::from_secs(20));
    world.pipe(&[1], 0..200);
    assert_eq!((world.flush(1), world.heard(2).len()), ([0, 0], 200));
}
