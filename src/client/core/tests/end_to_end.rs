//! End-to-end delivery through whole nodes: QUIC links, and repairs by the real registry.

use super::{testbed::Testbed, *};

const SEND_INTERVAL: Duration = Duration::from_millis(10);

/// A chain in which some nodes broadcast consecutive numbers.
struct Traffic {
    area: Testbed,
    seed: u64,
    senders: Vec<usize>,
    /// When each number was sent.
    sent_at: Vec<Instant>,
    /// The longest time that a flush of the first sender would have taken.
    longest_flush: Duration,
    flushed: usize,
}

impl Traffic {
    fn new(nodes: usize, senders: &[usize], seed: u64, loss: u64) -> Self {
        let mut area = Testbed::lossy(seed, loss);
        area.add_nodes(nodes);
        area.wait_for_chain();
        let (senders, sent_at) = (senders.to_vec(), Vec::new());
        Self { area, seed, senders, sent_at, longest_flush: Duration::ZERO, flushed: 0 }
    }

    fn send_for(&mut self, time: Duration) {
        let end = self.area.now + time;
        while self.area.now < end {
            let bytes = self.sent_at.len().to_be_bytes().to_vec();
            self.sent_at.push(self.area.now);
            for &node in &self.senders {
                self.area.give(node, reliable(None, bytes.clone(), self.area.now));
            }
            self.area.pass(SEND_INTERVAL);
            self.time_flushes();
        }
    }

    fn time_flushes(&mut self) {
        while let Some(&sent_at) = self.sent_at.get(self.flushed) {
            self.longest_flush = self.longest_flush.max(self.area.now - sent_at);
            if !self.area.nodes[self.senders[0]].try_flush_end_to_end(self.flushed as u64 + 1) {
                break;
            }
            self.flushed += 1;
        }
    }

    /// Flushes all senders, and verifies that each receiver has every number once and in order.
    fn assert_delivered(&mut self, receivers: &[usize]) {
        let (count, seed) = (self.sent_at.len(), self.seed);
        for sender in self.senders.clone() {
            let deadline = self.area.now + Duration::from_secs(60);
            while !self.area.nodes[sender].try_flush_end_to_end(count as u64) {
                assert!(self.area.now < deadline, "seed {seed}: node {sender} never flushes");
                self.area.tick();
                self.time_flushes();
            }
            let core = &mut self.area.nodes[sender];
            assert_eq!(core.take_losses(), LossTally::default(), "seed {seed}, node {sender}");
            let id = core.status().id.and_then(|id| id.parse().ok());
            for &receiver in receivers.iter().filter(|it| **it != sender) {
                let numbers = self.numbers(receiver, id);
                assert!(
                    numbers.iter().copied().eq(0..count),
                    "seed {seed}, {sender} to {receiver}: {numbers:?}"
                );
            }
        }
    }

    fn numbers(&self, receiver: usize, sender: Option<MemberId>) -> Vec<usize> {
        let deliveries = self
            .area
            .events_of(receiver)
            .filter(|it| matches!(it, NodeEvent::Gap { .. } | NodeEvent::Message { .. }));
        let numbers = deliveries.filter_map(|delivery| {
            let NodeEvent::Message { from, bytes, .. } = delivery else {
                panic!("seed {}, node {receiver}: {delivery:?}", self.seed)
            };
            (*from == sender).then(|| usize::from_be_bytes(bytes[..].try_into().unwrap()))
        });
        numbers.collect()
    }
}

/// Node 2 goes on sending, and node 1, which has not heard of its removal yet, passes that on.
#[test]
fn nothing_more_is_delivered_from_a_removed_member() {
    let mut traffic = Traffic::new(3, &[1, 2], 1, 0);
    traffic.send_for(10 * SEND_INTERVAL);
    traffic.assert_delivered(&[0, 1, 2]);
    let [honest, removed] =
        [1, 2].map(|node| traffic.area.nodes[node].status().id.unwrap().parse().unwrap());
    let open = (0, traffic.area.nodes[0].service.connection().unwrap());
    traffic.area.give(0, received(open, &crate::wire::room::removed_lines(&[removed])).1);
    traffic.send_for(10 * SEND_INTERVAL);
    traffic.area.pass(Duration::from_secs(2));
    let counts = [(0, removed), (1, removed), (0, honest)]
        .map(|(receiver, sender)| traffic.numbers(receiver, Some(sender)).len());
    assert_eq!(counts, [10, 20, 20]);
}

#[test]
#[ignore = "slow"]
fn a_node_that_leaves_delays_no_flush_by_a_second() {
    for (leaver, staying) in [(0, [1, 2, 3]), (2, [0, 1, 3]), (3, [0, 1, 2])] {
        let mut traffic = Traffic::new(4, &[1], 1, 0);
        traffic.send_for(Duration::from_secs(1));
        traffic.area.give(leaver, close(CloseMode::Leave));
        traffic.send_for(Duration::from_secs(2));
        traffic.assert_delivered(&staying);
        let longest = traffic.longest_flush;
        assert!(traffic.area.nodes[leaver].is_closed());
        assert!(longest < Duration::from_secs(1), "node {leaver} leaves: {longest:?}");
    }
}

#[test]
#[ignore = "slow"]
fn survivors_miss_nothing_while_others_crash_leave_and_join() {
    let seeds = std::env::var("EMNETCHAIN_CHURN_SEEDS").map_or(2, |it| it.parse().unwrap());
    for seed in 0..seeds {
        let survivors = [1, 3, 5];
        let mut traffic = Traffic::new(7, &[1, 5], seed, 2);
        let (mut others, mut chance) = ([0, 2, 4, 6], Seeded::from_seed(seed));
        for _ in 0..6 {
            let area = &mut traffic.area;
            let at = chance.below(others.len());
            let node = std::mem::replace(&mut others[at], area.nodes.len());
            match chance.percent(50) {
                true => area.kill(node),
                false => area.give(node, close(CloseMode::Leave)),
            }
            area.add_node(|_| {});
            let time = Duration::from_millis(chance.between(10, 1500));
            traffic.send_for(time);
        }
        traffic.assert_delivered(&survivors);
    }
}

#[test]
#[ignore = "slow"]
fn a_crash_at_an_end_delays_a_flush_only_until_the_membership_ends() {
    for (nodes, crashed, staying) in [(2, 0, &[1][..]), (4, 0, &[1, 2, 3]), (4, 3, &[0, 1, 2])] {
        let mut traffic = Traffic::new(nodes, &[1], 1, 0);
        traffic.area.kill(crashed);
        traffic.send_for(Duration::from_secs(5));
        traffic.assert_delivered(staying);
        let longest = traffic.longest_flush;
        assert!(longest < Duration::from_millis(3500), "{crashed} of {nodes}: {longest:?}");
    }
}

#[test]
fn a_flush_asks_at_once_about_an_absent_addressee() {
    let mut area = Traffic::new(2, &[], 1, 0).area;
    let to = area.nodes[1].status().id.and_then(|id| id.parse().ok());
    area.kill(1);
    area.pass(Duration::from_secs(8));
    area.give(0, reliable(to, Vec::new(), area.now));
    area.pass(Duration::from_millis(500));
    let now = area.now;
    assert!(!area.nodes[0].try_flush_end_to_end(1));
    assert!(area.nodes[0].poll_timeout() <= now);
    area.give(0, Input::Timeout);
    area.pass(Duration::from_millis(1)); // for the question and its answer
    assert!(area.nodes[0].try_flush_end_to_end(1));
    assert_eq!(area.nodes[0].take_losses().not_confirmed, 1);
}
