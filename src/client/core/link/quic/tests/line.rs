//! Two transports on a simulated line, in virtual time that advances by the millisecond.

use std::collections::VecDeque;

use super::*;

pub(super) const CLIENT: usize = 0;
pub(super) const SERVER: usize = 1;

/// The IPv6 and UDP headers.
const HEADER_BYTES: usize = 48;
const PATH_MTU: usize = 1280;

/// The properties of each direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct LineShape {
    pub(super) megabits: u64,
    pub(super) delay: Duration,
    pub(super) queue: Duration,
    pub(super) loss_percent: u64,
}

pub(super) const CLEAN: LineShape =
    LineShape { megabits: 100, delay: ms(25), queue: ms(50), loss_percent: 0 };

pub(super) struct TransportPair {
    pub(super) ends: [QuicTransport; 2],
    pub(super) shape: LineShape,
    pub(super) now: Instant,
    /// The packets that each end has sent, if set.
    pub(super) capture: Option<[Vec<Vec<u8>>; 2]>,
    /// The packets on their way from each end, with their times of arrival.
    pub(super) in_transit: [VecDeque<(Instant, Vec<u8>)>; 2],
    pub(super) busy_until: [Instant; 2],
    /// The number of packets that found the queue full.
    pub(super) overflows: u32,
    /// The ends transmit only at this interval, as on a busy machine.
    pub(super) wake_interval: Duration,
    woken_at: Instant,
    chance: TestRng,
}

pub(super) fn key(number: u8) -> IdentityKey {
    IdentityKey::new([number; 32])
}

impl TransportPair {
    /// Creates a client that expects key 2, and a server that expects key 1.
    pub(super) fn new(own: [IdentityKey; 2], options: TransportOptions, seed: u8) -> Self {
        let now = clock::now();
        let ends = [
            QuicTransport::new(&own[CLIENT], key(2).public(), true, options, [seed; 32], now),
            QuicTransport::new(&own[SERVER], key(1).public(), false, options, [!seed; 32], now),
        ];
        let (in_transit, chance) = (Default::default(), TestRng::from_seed(seed.into()));
        let busy_until = [now; 2];
        Self {
            ends,
            shape: CLEAN,
            now,
            capture: None,
            in_transit,
            busy_until,
            overflows: 0,
            wake_interval: ms(0),
            woken_at: now,
            chance,
        }
    }

    pub(super) fn established(shape: LineShape, options: TransportOptions) -> Self {
        let mut pair = Self { shape, ..Self::new([key(1), key(2)], options, 1) };
        pair.establish();
        pair
    }

    pub(super) fn establish(&mut self) {
        self.run_until(|pair| pair.ends.iter().all(QuicTransport::is_established));
    }

    /// Returns how long it took for `is_done` to hold.
    pub(super) fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) -> Duration {
        let start = self.now;
        while !is_done(self) {
            assert!(self.now < start + ms(60_000), "{:?}", self.ends.each_ref().map(|it| it.end()));
            self.tick();
        }
        self.now - start
    }

    pub(super) fn run(&mut self, millis: u64) {
        (0..millis).for_each(|_| self.tick());
    }

    pub(super) fn tick(&mut self) {
        if self.now >= self.woken_at + self.wake_interval {
            self.woken_at = self.now;
            for from in [CLIENT, SERVER] {
                while let Some((batch, size)) = self.ends[from].poll_transmit(self.now, 48) {
                    batch.chunks(size).for_each(|packet| self.transmit(from, packet));
                }
            }
        }
        self.now += ms(1);
        let now = self.now;
        for (end, arriving) in self.ends.iter_mut().rev().zip(&mut self.in_transit) {
            while let Some((_, packet)) = arriving.pop_front_if(|(at, _)| *at <= now) {
                end.handle_packet(&packet, now);
            }
            if end.poll_timeout().is_some_and(|at| at <= now) {
                end.handle_timeout(now);
            }
        }
    }

    fn transmit(&mut self, from: usize, packet: &[u8]) {
        let size = packet.len() + HEADER_BYTES;
        assert!(size <= PATH_MTU, "{size} bytes");
        assert!(packet[0] & 0x40 != 0, "the fixed bit tells QUIC from STUN");
        if let Some(capture) = &mut self.capture {
            capture[from].push(packet.to_vec());
        }
        let start = self.busy_until[from].max(self.now);
        let is_full = start > self.now + self.shape.queue;
        self.overflows += u32::from(is_full);
        if is_full || self.chance.percent(self.shape.loss_percent) {
            return;
        }
        let end = start + Duration::from_nanos(size as u64 * 8000 / self.shape.megabits);
        self.busy_until[from] = end;
        self.in_transit[from].push_back((end + self.shape.delay, packet.to_vec()));
    }
}

/// A load from the client to the server, and what has arrived of it. Messages have 1,200 bytes.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) unreliable_per_second: u64,
    /// Whether reliable messages are sent as fast as the transport accepts them.
    pub(super) has_transfer: bool,
    pub(super) offered: u64,
    /// The one-way delay of each unreliable message that arrived, in milliseconds.
    pub(super) delays: Vec<u64>,
    pub(super) transferred: u32,
    pub(super) sent: u32,
    pub(super) millis: u64,
    pub(super) credit: u64,
}

impl Traffic {
    pub(super) fn run(&mut self, pair: &mut TransportPair, millis: u64) {
        for _ in 0..millis {
            self.credit += self.unreliable_per_second;
            while self.credit >= 1000 {
                pair.ends[CLIENT].send_unreliable(&message(self.millis as u32), pair.now);
                self.credit -= 1000;
                self.offered += 1;
            }
            while self.has_transfer && pair.ends[CLIENT].send_message(&message(self.sent)) {
                self.sent += 1;
            }
            pair.tick();
            self.millis += 1;
            let [client, server] = &mut pair.ends;
            while let Some(bytes) = server.poll_unreliable() {
                assert_eq!(bytes.len(), 1200);
                let sent = u32::from_be_bytes(*bytes.first_chunk().unwrap());
                self.delays.push(self.millis - u64::from(sent));
            }
            while let Some(received) = server.take_payload() {
                assert!(received == message(self.transferred));
                self.transferred += 1;
                server.send_ack(self.transferred);
            }
            assert!(client.poll_ack().is_none_or(|count| count <= self.transferred));
            assert_eq!((client.end(), server.end()), (None, None));
        }
    }

    /// Stops the load, waits for the stragglers, and returns the percentage that was delivered.
    pub(super) fn finish(&mut self, pair: &mut TransportPair) -> f64 {
        (self.unreliable_per_second, self.has_transfer) = (0, false);
        self.run(pair, 500);
        self.delays.sort_unstable();
        100.0 * self.delays.len() as f64 / self.offered as f64
    }

    pub(super) fn delay_percentile(&self, percent: usize) -> u64 {
        self.delays[(self.delays.len() - 1) * percent / 100]
    }
}

/// Returns a full-size message that starts with `number`.
pub(super) fn message(number: u32) -> Vec<u8> {
    let mut bytes = [0x55; 1200];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    bytes.into()
}
