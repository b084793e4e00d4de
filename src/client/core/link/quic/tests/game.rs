//! Unreliable messages with the default options: a game's steady updates, and bursts.

use super::*;

/// The largest message of a `Node`, with its header.
const BURST_MESSAGE_BYTES: usize = 1200;

/// Players in a chain, who forward each other's broadcasts.
struct Game {
    links: Vec<TransportPair>,
    millis: u32,
    /// The delay in milliseconds of each message at each player.
    delays: Vec<u32>,
    expected: usize,
    chance: TestRng,
}

impl Game {
    fn new(players: usize, shape: LineShape, congestion: Congestion) -> Self {
        let options = TransportOptions { congestion, ..TransportOptions::default() };
        let links = (1..players).map(|_| TransportPair::established(shape, options)).collect();
        Self { links, millis: 0, delays: Vec::new(), expected: 0, chance: TestRng::from_seed(1) }
    }

    /// Sends from one end of a link, if there is such a link.
    fn send(&mut self, link: usize, end: usize, bytes: &[u8]) {
        if let Some(pair) = self.links.get_mut(link) {
            pair.ends[end].send_unreliable(bytes, pair.now);
        }
    }

    fn broadcast(&mut self, player: usize, size: usize) {
        let bytes = &message(self.millis)[..size];
        self.send(player, CLIENT, bytes);
        self.send(player.wrapping_sub(1), SERVER, bytes);
        self.expected += self.links.len();
    }

    fn tick(&mut self) {
        self.links.iter_mut().for_each(TransportPair::tick);
        self.millis += 1;
        for link in 0..self.links.len() {
            for (end, next, onward) in
                [(SERVER, link + 1, CLIENT), (CLIENT, link.wrapping_sub(1), SERVER)]
            {
                while let Some(bytes) = self.links[link].ends[end].poll_unreliable() {
                    let sent = u32::from_be_bytes(*bytes.first_chunk().unwrap());
                    self.delays.push(self.millis - sent);
                    self.send(next, onward, &bytes);
                }
            }
        }
    }

    /// Lets each player broadcast 1 kB at a random time in each of 60 frames a second.
    fn play(&mut self, seconds: u32) {
        for frame in 0..seconds * 60 {
            let length = [17, 17, 16][frame as usize % 3];
            let times = Vec::from_iter((0..=self.links.len()).map(|_| self.chance.below(length)));
            for time in 0..length {
                for player in (0..times.len()).filter(|player| times[*player] == time) {
                    self.broadcast(player, 1000);
                }
                self.tick();
            }
        }
    }

    fn burst(&mut self) {
        (0..50).for_each(|_| self.broadcast(0, BURST_MESSAGE_BYTES));
    }

    /// Waits for the stragglers. Returns how many deliveries are missing since the last call, and
    /// how much longer than the lines' own delay the slowest one took, in milliseconds.
    fn finish(&mut self) -> (usize, u32) {
        let path = self.links.iter().map(|it| it.shape.delay.as_millis() as u32).sum();
        (0..path + 300).for_each(|_| self.tick());
        let delays = std::mem::take(&mut self.delays);
        let slowest = delays.iter().max().unwrap().saturating_sub(path);
        (std::mem::take(&mut self.expected) - delays.len(), slowest)
    }
}

/// BBR shrinks its window every five seconds, and learns no more than the game's average rate.
#[test]
fn a_game_loses_no_update_and_none_of_a_burst() {
    for (megabits, delay) in [(10, 25), (100, 50), (100, 150)] {
        let shape = LineShape { megabits, delay: ms(delay), ..CLEAN };
        let mut game = Game::new(4, shape, Congestion::Bbr);
        game.play(6);
        let (missing, late) = game.finish();
        assert!(missing == 0 && late < 50, "{shape:?}: {missing} missing, {late} ms late");
        game.play(1);
        game.burst();
        game.play(1);
        let (missing, late) = game.finish();
        assert!(missing == 0 && late < 100, "{shape:?}: {missing} missing, {late} ms late");
    }
}

#[test]
fn a_burst_passes_a_new_link_and_an_idle_one() {
    for congestion in [Congestion::Bbr, Congestion::Cubic] {
        for delay in [1, 25, 150] {
            let shape = LineShape { megabits: 10, delay: ms(delay), ..CLEAN };
            let mut game = Game::new(2, shape, congestion);
            for _ in 0..2 {
                game.burst();
                assert_eq!(game.finish().0, 0, "{congestion:?}, {shape:?}");
                game.links[0].run(10_000);
            }
        }
    }
}

/// Returns the packets of each end while both send 100 messages, half an interval apart.
fn packets_of_exchange(interval: u64, send: fn(&mut QuicTransport, Instant)) -> [usize; 2] {
    let mut pair = TransportPair::established(CLEAN, TransportOptions::default());
    pair.run(500);
    pair.capture = Some(Default::default());
    for end in [CLIENT, SERVER].repeat(100) {
        send(&mut pair.ends[end], pair.now);
        pair.run(interval / 2);
    }
    pair.capture.unwrap().map(|packets| packets.len())
}

#[test]
fn acknowledgements_share_the_packets_of_messages() {
    let sends: [fn(&mut QuicTransport, Instant); 2] =
        [|end, now| end.send_unreliable(&[0; 100], now), |end, _| end.send_ack(1)];
    for send in sends {
        for interval in [16, 34] {
            let packets = packets_of_exchange(interval, send);
            assert!(packets.iter().all(|it| (100..105).contains(it)), "{interval} ms: {packets:?}");
        }
    }
}

#[test]
fn full_packets_cause_no_extra_acknowledgements() {
    let packets = packets_of_exchange(16, |end, now| end.send_unreliable(&[0; 1200], now));
    assert!(packets.iter().all(|it| (100..155).contains(it)), "{packets:?}");
}
