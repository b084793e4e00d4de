//! Each message for a neighbour is delivered or reported.

use super::{lossy::five, testbed::Testbed, *};
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

fn numbered(numbers: std::ops::Range<u16>) -> Vec<Vec<u8>> {
    numbers.map(|number| number.to_be_bytes().into()).collect()
}

impl Testbed {
    /// Has a node send numbers to a neighbour, as fast as it may.
    fn pipe(&mut self, node: usize, part: Part, numbers: std::ops::Range<u16>) {
        for bytes in numbered(numbers) {
            self.wait_until("there is room", |area| area.nodes[node].has_capacity());
            self.send_to_neighbour(node, part, &bytes);
        }
    }

    /// Returns the number of lost messages.
    fn flush(&mut self, node: usize) -> u64 {
        let mark = self.nodes[node].flush_mark();
        let time = self.wait_until("the flush ends", |area| area.nodes[node].try_flush(mark));
        assert!(time <= 2 * LINK_DELIVERY_TIMEOUT, "{time:?}");
        self.nodes[node].take_losses().lost
    }
}

#[test]
fn a_sender_waits_while_it_joins() {
    let mut area = five(1, 2);
    area.add_node(|_| {});
    area.pipe(5, Part::Tail, 0..400);
    assert_eq!((area.flush(5), area.heard(4)), (0, numbered(0..400)));
}

/// The message and the certificate take different streams, so a lost packet can reorder them.
#[test]
fn the_first_message_on_a_lossy_link_is_verified() {
    for seed in 0..20 {
        let mut area = Testbed::lossy(seed, 15);
        area.add_nodes(2);
        area.pipe(1, Part::Tail, 0..1);
        area.send_to_neighbour(1, Part::Tail, &[0; 1200]);
        assert_eq!(area.flush(1), 0, "seed {seed}");
        let sender = (Some(area.id(1)), Some(keys::NodeKeys::of_number(2002).public.signing));
        let messages = area.events_of(0).filter(
            |it| matches!(it, NodeEvent::Message { from, key, .. } if (*from, *key) == sender),
        );
        assert!(messages.count() >= 2, "seed {seed}");
        assert!(!area.events_of(0).any(|it| matches!(it, NodeEvent::Gap { .. })), "seed {seed}");
    }
}

#[test]
fn without_a_service_all_is_reported_after_one_timeout() {
    let mut area = Testbed::lossy(1, 0);
    area.internet.kill_service(u64::MAX);
    area.add_node(|_| {});
    let start = area.now;
    area.pipe(0, Part::Tail, 0..1000);
    area.pipe(0, Part::Head, 0..500);
    assert_eq!((area.flush(0), area.flush(0)), (1500, 0));
    assert_eq!(area.now - start, LINK_DELIVERY_TIMEOUT);
    assert_eq!(format!("{:?}", area.events).matches("UNDELIVERED").count(), 2, "once a side");
}

#[test]
fn a_node_that_is_alone_never_blocks_and_reports_what_reached_nobody() {
    let mut area = Testbed::lossy(1, 0);
    area.add_nodes(1);
    let start = area.now;
    area.pipe(0, Part::Head, 0..1000);
    assert_eq!(area.now, start);
    assert_eq!((area.flush(0), area.flush(0)), (1000, 0));

    area.pipe(0, Part::Head, 0..10);
    area.add_node(|_| {});
    area.wait_for_chain();
    assert_eq!((area.flush(0), area.heard(1)), (0, numbered(0..10)), "a newcomer came in time");
    area.give(1, close(CloseMode::Leave));
    area.pass(Duration::from_secs(5));
    area.pipe(0, Part::Head, 0..1000);
    assert_eq!(area.flush(0), 1000, "it is alone again");
}

#[test]
fn the_next_neighbour_gets_exactly_what_a_leaver_has_not_taken() {
    let mut area = five(2, 0);
    // The leaver's goodbye, which has its last acknowledgement, arrives before the next neighbour.
    area.internet.paths.delay = Some(20);
    area.internet.line_of(0).one_way = 50;
    area.pipe(0, Part::Head, 0..300);
    area.give(1, close(CloseMode::Leave));
    area.pipe(0, Part::Head, 300..800);
    assert_eq!(area.flush(0), 0);
    assert_eq!([area.heard(1), area.heard(2)].concat(), numbered(0..800));
}
