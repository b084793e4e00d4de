//! Measures an instance's availability: clients keep joining, and each WELCOME is recorded.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use crate::support::identity::identified;
use emnetchain_common::base::clock;
use serde_json::json;

/// The timeout for each response. It is longer than a join takes on the slowest disks.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The time between the starts of two clients. A measured gap can be too long by this much.
const INTERVAL: Duration = Duration::from_millis(400);

/// After this many clients, the rate drops to a third, which saves CPU time in the long form.
const DENSE_CLIENTS: u32 = 150;

/// The clients of one instance. They stop when this is dropped.
pub(crate) struct Joins {
    welcomes: Arc<Mutex<Vec<Instant>>>,
    _stop: mpsc::Sender<()>,
}

impl Joins {
    /// Starts clients at a fixed rate. They overlap, so a stuck client does not delay the next.
    pub(crate) fn start(server: SocketAddr) -> Self {
        let welcomes = Arc::<Mutex<Vec<Instant>>>::default();
        let (_stop, stopped) = mpsc::channel();
        let shared = Arc::clone(&welcomes);
        thread::spawn(move || {
            let ticks = (0..)
                .take_while(|_| stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout));
            for _ in ticks.filter(|tick: &u32| *tick < DENSE_CLIENTS || tick.is_multiple_of(3)) {
                let welcomes = Arc::clone(&shared);
                thread::spawn(move || {
                    visit(server, || welcomes.lock().unwrap().push(clock::now()))
                });
            }
        });
        Self { welcomes, _stop }
    }

    pub(crate) fn has_served_since(&self, since: Instant) -> bool {
        self.welcomes.lock().unwrap().iter().any(|at| *at > since)
    }

    /// Returns the longest time without a WELCOME between `since` and now.
    pub(crate) fn gap(&self, since: Instant) -> Duration {
        quorum_gap(&[self.welcomes()], since, clock::now())
    }

    pub(super) fn welcomes(&self) -> Vec<Instant> {
        self.welcomes.lock().unwrap().clone()
    }
}

/// Returns the longest time in which a majority of the instances all sent no WELCOME. `welcomes`
/// has the times of each instance's WELCOMEs.
pub(super) fn quorum_gap(welcomes: &[Vec<Instant>], from: Instant, until: Instant) -> Duration {
    let wait_at = |now: Instant| {
        let last = |times: &Vec<Instant>| times.iter().copied().filter(|at| *at < now).max();
        let last = welcomes.iter().map(|times| last(times).map_or(from, |at| at.max(from)));
        let mut waits = Vec::from_iter(last.map(|at| now.saturating_duration_since(at)));
        waits.sort();
        waits[waits.len() / 2]
    };
    welcomes.iter().flatten().copied().map(wait_at).fold(wait_at(until), Duration::max)
}

/// Joins as a new client of protocol 2, calls `welcomed`, and leaves. Returns `None` on a failure.
pub(super) fn visit(server: SocketAddr, welcomed: impl FnOnce()) -> Option<()> {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let socket = |port| format!("{}:{port}", std::net::Ipv4Addr::from_bits(127 << 24 | number));
    let connect = json!({
        "msg": "CONNECT", "v": 2, "head": socket(1), "tail": socket(2), "chain": "visitors",
        "secret": format!("{number:022}"), "seq": 1,
    });
    let stream = TcpStream::connect_timeout(&server, ANSWER_TIMEOUT).ok()?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
    let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let mut exchange = |request: String, answer: &str| {
        (&stream).write_all((request + "\n").as_bytes()).ok()?;
        lines.find(|line| line.contains(answer)).map(drop)
    };
    exchange(identified(&connect), r#""msg":"WELCOME""#)?;
    welcomed();
    exchange(json!({"msg": "LEAVE"}).to_string(), r#""msg":"BYE""#)
}

#[test]
fn a_quorum_has_a_gap_only_while_the_gaps_of_most_instances_overlap() {
    let start = clock::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let gap = |silences: [std::ops::Range<u64>; 3]| {
        let welcomes =
            silences.map(|it| Vec::from_iter((1..30).filter(|at| !it.contains(at)).map(at)));
        quorum_gap(&welcomes, start, at(30)).as_secs()
    };
    assert_eq!(gap([0..0, 1..10, 11..20]), 1);
    assert_eq!(gap([0..0, 1..10, 4..20]), 7);
    assert_eq!(gap([0..0, 1..10, 1..20]), 10, "from the start");
    assert_eq!(gap([0..0, 24..30, 21..30]), 7, "until the end");
}
