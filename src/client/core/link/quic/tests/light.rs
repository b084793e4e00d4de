//! A game's small reliable and unreliable messages on long, lossy and narrow lines.

use super::*;

const FRAME_MILLIS: u32 = 33;

/// A member that sends one message of each kind in every frame, on links that share its uplink.
struct Player {
    links: Vec<TransportPair>,
    millis: u32,
}

/// The sorted one-way delays of the messages that arrived, in milliseconds.
#[derive(Default)]
struct Outcome {
    sent: usize,
    reliable: Vec<u32>,
    unreliable: Vec<u32>,
}

impl Outcome {
    fn unreliable_percent(&self) -> f64 {
        100.0 * self.unreliable.len() as f64 / self.sent as f64
    }
}

fn percentile(delays: &[u32], percent: usize) -> u32 {
    delays[(delays.len() - 1) * percent / 100]
}

impl Player {
    fn new(count: usize, shape: LineShape) -> Self {
        let link = |_| TransportPair::established(shape, TransportOptions::default());
        let mut links = Vec::from_iter((0..count).map(link));
        let start = links.iter().map(|link| link.now).max().unwrap();
        links.iter_mut().for_each(|link| link.now = start);
        Self { links, millis: 0 }
    }

    /// Sends, in each frame, reliable messages of these sizes and an unreliable one of 150 bytes.
    /// Then waits until the reliable messages have arrived.
    fn play(&mut self, seconds: u32, sizes: &[usize]) -> Outcome {
        let mut outcome = Outcome::default();
        let mut accepted = 0;
        for _ in 0..seconds * 1000 / FRAME_MILLIS {
            let stamped = message(self.millis);
            for link in &mut self.links {
                link.ends[CLIENT].send_unreliable(&stamped[..150], link.now);
                outcome.sent += 1;
                for size in sizes {
                    accepted += usize::from(link.ends[CLIENT].send_message(&stamped[..*size]));
                }
            }
            (0..FRAME_MILLIS).for_each(|_| self.tick(&mut outcome));
        }
        let deadline = self.millis + 60_000;
        while outcome.reliable.len() < accepted {
            assert!(self.millis < deadline, "{} of {accepted}", outcome.reliable.len());
            self.tick(&mut outcome);
        }
        outcome.reliable.sort_unstable();
        outcome.unreliable.sort_unstable();
        outcome
    }

    fn tick(&mut self, outcome: &mut Outcome) {
        self.millis += 1;
        let age = |bytes: &[u8]| self.millis - u32::from_be_bytes(*bytes.first_chunk().unwrap());
        let mut uplink = self.links.last().unwrap().busy_until[CLIENT];
        for link in &mut self.links {
            link.busy_until[CLIENT] = uplink;
            link.tick();
            uplink = link.busy_until[CLIENT];
            while let Some(bytes) = link.ends[SERVER].poll_unreliable() {
                outcome.unreliable.push(age(&bytes));
            }
            while let Some(message) = link.ends[SERVER].take_payload() {
                outcome.reliable.push(age(&message));
            }
        }
    }
}

#[test]
fn a_long_round_trip_neither_drops_nor_delays_a_game() {
    for (delay, size) in [(200, 300), (200, 600), (300, 300), (75, 1200)] {
        let shape = LineShape { delay: ms(delay.into()), ..CLEAN };
        let outcome = Player::new(1, shape).play(25, &[size]);
        let arrived = outcome.unreliable_percent();
        let late = percentile(&outcome.reliable, 99) - delay;
        assert!(arrived >= 99.0 && late < 20, "{delay} ms, {size}: {arrived} %, {late} ms late");
    }
}

#[test]
fn unreliable_messages_pass_a_transfer_on_a_long_round_trip() {
    let shape = LineShape { megabits: 2, delay: ms(200), queue: ms(2000), loss_percent: 0 };
    let mut player = Player::new(1, shape);
    // Until the transfer has found its rate, too little is acknowledged.
    player.play(5, &[1200; 7]);
    let arrived = player.play(25, &[1200; 7]).unreliable_percent();
    assert!(arrived >= 99.0, "{arrived} %");
}

/// The game takes 680 kbit/s with its headers, and the overload in between 2.4 Mbit/s.
#[test]
fn seven_links_share_a_narrow_uplink_without_delay_also_after_an_overload() {
    let shape = LineShape { megabits: 1, delay: ms(20), queue: ms(1000), loss_percent: 0 };
    let mut player = Player::new(7, shape);
    let fresh = player.play(11, &[160]);
    player.play(3, &[1200]);
    for outcome in [fresh, player.play(11, &[160])] {
        let arrived = outcome.unreliable_percent();
        let p99 = percentile(&outcome.reliable, 99);
        assert!(arrived >= 99.0 && p99 < 100, "{arrived} %, {p99} ms");
    }
}
