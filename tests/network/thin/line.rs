//! The lines between the instances, and what plain TCP achieves on them.

use std::{
    io::{self, Write as _},
    net::{TcpListener, TcpStream},
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use crate::{faults::fleet::Fleet, support::net::Bottleneck};

/// A line, and how many room states keep it busy for over ten seconds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Line {
    pub(super) name: &'static str,
    pub(super) states: usize,
    pub(super) bottleneck: Bottleneck,
    pub(super) round_trip: Duration,
}

impl Line {
    pub(super) const KBIT_250: Self = Self::clean("0.25 Mbit/s", 250_000, 50);
    pub(super) const MBIT_2: Self = Self::clean("2 Mbit/s", 2_000_000, 160);
    pub(super) const MBIT_20: Self = Self::clean("20 Mbit/s", 20_000_000, 1600);
    pub(super) const LOSSY: Self = Self {
        name: "150 ms, 2 % loss",
        states: 200,
        bottleneck: Bottleneck {
            loss: 0.02,
            bits_per_second: 1_000_000_000,
            ..Self::MBIT_20.bottleneck
        },
        round_trip: Duration::from_millis(150),
    };

    const fn clean(name: &'static str, bits_per_second: u64, states: usize) -> Self {
        let bottleneck =
            Bottleneck { bits_per_second, queue: Duration::from_millis(200), loss: 0.0 };
        Self { name, states, bottleneck, round_trip: Duration::from_millis(10) }
    }

    /// Puts an instance behind this line.
    pub(super) fn put_before(self, fleet: &mut Fleet, id: u8) {
        fleet.net.throttle(id, self.bottleneck);
        fleet.net.throttle_uplink(id, self.bottleneck);
        fleet.net.delay(id, self.round_trip / 2);
    }

    /// Puts this line between each two instances.
    pub(super) fn put_between_all(self, fleet: &mut Fleet) {
        for id in fleet.ids() {
            fleet.net.throttle_uplink(id, self.bottleneck);
            fleet.net.delay(id, self.round_trip / 4);
        }
    }
}

/// Makes a host's new connections use Cubic, Linux's default. BBR would ignore random losses.
pub(super) fn use_cubic(fleet: &Fleet, id: u8) {
    fleet.net.host(id).shell("ip route change $(ip route show default) congctl cubic");
}

/// The duration and the traffic of a transfer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cost {
    pub(super) time: Duration,
    /// All the bytes that the recipient's host has received meanwhile, with their IP headers.
    pub(super) bytes: u64,
}

impl Cost {
    /// Measures the transfer to a host that `transfer` makes or waits for.
    pub(super) fn of(fleet: &Fleet, to: u8, transfer: impl FnOnce()) -> Self {
        let (begun, before) = (clock::now(), fleet.net.traffic(to).received);
        transfer();
        Self { time: clock::now() - begun, bytes: fleet.net.traffic(to).received - before }
    }

    /// Copies bytes from one host to another over one TCP connection. Random losses make that time
    /// vary threefold, so on a lossy line this is the median of several copies. They run at once,
    /// because only the losses limit each copy.
    pub(super) fn of_plain_tcp(fleet: &Fleet, line: Line, from: u8, to: u8, bytes: usize) -> Self {
        let (net, copies) = (&fleet.net, if line.bottleneck.loss > 0.0 { 7 } else { 1 });
        let mut times = Vec::new();
        let all = Self::of(fleet, to, || {
            let copying = Vec::from_iter((0..copies).map(|_| {
                let listener = net.host(to).within(|| TcpListener::bind((net.ip(to), 0)).unwrap());
                let (address, begun) = (listener.local_addr().unwrap(), clock::now());
                let mut sender = net.host(from).within(|| TcpStream::connect(address).unwrap());
                thread::spawn(move || sender.write_all(&vec![7; bytes]).unwrap());
                thread::spawn(move || {
                    let mut recipient = listener.accept().unwrap().0;
                    recipient.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                    assert_eq!(io::copy(&mut recipient, &mut io::sink()).unwrap(), bytes as u64);
                    clock::now() - begun
                })
            }));
            times.extend(copying.into_iter().map(|copy| copy.join().unwrap()));
        });
        times.sort();
        Self { time: times[times.len() / 2], bytes: all.bytes / copies }
    }

    /// Returns a generous deadline for a transfer that is expected to take `self.time`.
    pub(super) fn deadline(self) -> Instant {
        clock::now() + 3 * self.time + Duration::from_secs(30)
    }

    /// Prints the ratios to plain TCP, and asserts that few bytes were sent twice.
    pub(super) fn compare(self, plain: Self, name: &str) {
        let bytes = self.bytes as f64 / plain.bytes as f64;
        eprintln!(
            "=> {name}: {:.1?}, {:.2} of plain TCP's {:.1?}; {bytes:.2} of its bytes",
            self.time,
            self.time.div_duration_f64(plain.time),
            plain.time,
        );
        assert!(bytes <= 1.3, "{} bytes instead of {}", self.bytes, plain.bytes);
    }
}

#[track_caller]
pub(super) fn wait_until(deadline: Instant, what: &str, mut holds: impl FnMut() -> bool) {
    while !holds() {
        assert!(clock::now() < deadline, "never: {what}");
        thread::sleep(Duration::from_millis(100));
    }
}
