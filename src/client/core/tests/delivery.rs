//! Each accepted message is delivered or reported.

use super::{
    lossy::{SERVICES, five},
    testbed::Testbed,
    *,
};
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

impl Testbed {
    /// Has each of these nodes broadcast the numbers, as fast as it may.
    fn pipe(&mut self, nodes: &[usize], numbers: std::ops::Range<u16>) {
        for number in numbers {
            for &node in nodes {
                self.wait_until("there is room", |area| area.nodes[node].has_capacity());
                self.give(node, Input::HopByHop(&number.to_be_bytes()));
            }
        }
    }

    fn flush(&mut self, node: usize) -> [u64; 2] {
        let mark = self.nodes[node].flush_mark();
        let time = self.wait_until("the flush ends", |area| area.nodes[node].try_flush(mark));
        assert!(time <= 2 * LINK_DELIVERY_TIMEOUT, "{time:?}");
        self.nodes[node].take_undelivered()
    }
}

#[test]
fn a_sender_waits_while_it_joins() {
    for service in SERVICES {
        let mut area = five(service, 1, 2);
        area.add_node(|_| {});
        area.pipe(&[5], 0..400);
        assert_eq!(area.flush(5), [0, 0]);
        assert_eq!(area.heard(4), (0..400).map(u16::to_be_bytes).collect::<Vec<_>>());
    }
}

#[test]
fn without_a_service_all_is_reported_after_one_timeout() {
    let mut area = Testbed::lossy(Service::WithoutIce, 1, 0);
    area.internet.kill_service(u64::MAX);
    area.add_node(|_| {});
    let start = area.now;
    area.pipe(&[0], 0..1000);
    assert_eq!((area.flush(0), area.flush(0)), ([1000, 1000], [0, 0]));
    assert_eq!(area.now - start, LINK_DELIVERY_TIMEOUT);
    assert_eq!(format!("{:?}", area.events).matches("UNDELIVERED").count(), 2, "once a side");
}

#[test]
fn a_node_that_is_alone_never_blocks_and_reports_what_reached_nobody() {
    let mut area = Testbed::lossy(Service::WithoutIce, 1, 0);
    area.add_nodes(1);
    let start = area.now;
    area.give(0, Input::Send { part: Part::Head, bytes: b"for one", reliable: true });
    area.pipe(&[0], 0..1000);
    assert_eq!(area.now, start);
    assert_eq!((area.flush(0), area.flush(0)), ([0, 1001], [0, 0]));

    area.pipe(&[0], 0..10);
    area.add_node(|_| {});
    assert_eq!((area.flush(0), area.heard(1).len()), ([0, 0], 10), "a newcomer came in time");
    area.give(1, close(CloseMode::Leave));
    area.pass(Duration::from_secs(5));
    area.pipe(&[0], 0..1000);
    assert_eq!(area.flush(0), [0, 1000], "it is alone again");
}

#[test]
#[ignore = "slow"]
fn forwarders_that_close_under_load_lose_nothing() {
    for (closing, mode) in
        [(&[1][..], CloseMode::Leave), (&[1, 2], CloseMode::Leave), (&[1], CloseMode::Detach)]
    {
        let mut area = five(Service::WithoutIce, 2, 1);
        area.pipe(&[0, 4], 0..300);
        closing.iter().for_each(|node| area.give(*node, close(mode)));
        area.pipe(&[0, 4], 300..800);
        area.wait_until("all arrive", |area| [0, 4].map(|node| area.heard(node).len()) == [800; 2]);
        assert!(closing.iter().all(|node| area.nodes[*node].is_closed()));
    }
}

#[test]
fn a_crashed_first_node_does_not_fail_every_later_flush() {
    let mut area = five(Service::WithoutIce, 1, 0);
    area.kill(0);
    area.pass(Duration::from_secs(20));
    area.pipe(&[1], 0..200);
    assert_eq!((area.flush(1), area.heard(2).len()), ([0, 0], 200));
}
