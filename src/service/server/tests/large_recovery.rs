//! Simulates the restart of one instance with more members than a test machine has descriptors for.
//!
//! The handshake queue and the registry are the real code, and the clients have the timers of the
//! client libraries. The instance is a clock that advances by a measured cost for each connection
//! and each resume, spread evenly over the cores that the pings leave free. The network has no
//! delay, commits take no time, and a dropped connection attempt is not retransmitted.

use std::{
    collections::{BTreeSet, VecDeque},
    net::Ipv4Addr,
    time::Duration,
};

use rand::{Rng as _, SeedableRng as _, rngs::SmallRng};

use crate::{
    base::{
        clock::{self, Instant},
        ids::{InstanceId, Source},
    },
    net::listen::SHORT_BACKLOG,
    registry::{Command, Rules, tests::recovery::RestartedCrowd},
    server::{
        handshakes::{BEHIND_AFTER, queue::HandshakeQueue},
        recovery::REPORT_INTERVAL,
    },
};

const DOWNTIME: Duration = Duration::from_secs(2);

/// The default bounds of the kernel's backlog and of the waiting handshakes.
const KERNEL_BACKLOG: usize = 4096;
const WAITING_MAX: usize = 2048;

/// The number of connections that the listener accepts for each client that resumes, when the pacer
/// admits its smallest batch of handshakes.
const ACCEPTS_PER_RESUME: usize = 32;

/// The CPU time to accept a connection and close it unserved.
const CONNECTION_COST: Duration = Duration::from_micros(80);

/// The share of a core that the pings of one watching member take.
const PING_CORES: f64 = 0.134 / 13_900.0;

#[derive(Default)]
struct SimulatedClient {
    /// The number of the connection that waits for HELLO, and the earliest time of the next dial.
    waiting: Option<(u64, Instant)>,
    dials: u32,
    timeouts: u32,
}

/// Both the backoff and the timeout for HELLO double up to ten seconds.
fn doubled(first_ms: u64, times: u32) -> Duration {
    Duration::from_millis((first_ms << times.min(8)).min(10_000))
}

struct SimulatedClients {
    clients: Vec<SimulatedClient>,
    /// Each timer has a deadline and a client. The last field is `None` for the end of a backoff,
    /// or the number of the connection that times out.
    timers: BTreeSet<(Instant, usize, Option<u64>)>,
    backlog: VecDeque<(usize, u64)>,
    backlog_max: usize,
    dials: u64,
    rng: SmallRng,
}

impl SimulatedClients {
    /// Each client dials within a second of the kill.
    fn new(count: usize, killed_at: Instant) -> Self {
        let dial_at = |client| killed_at + Duration::from_secs(1) * client as u32 / count as u32;
        Self {
            clients: (0..count).map(|_| SimulatedClient::default()).collect(),
            timers: (0..count).map(|client| (dial_at(client), client, None)).collect(),
            backlog: VecDeque::new(),
            backlog_max: KERNEL_BACKLOG,
            dials: 0,
            rng: SmallRng::seed_from_u64(1),
        }
    }

    fn is_waiting(&self, (client, dial): (usize, u64)) -> bool {
        self.clients[client].waiting.is_some_and(|(current, _)| current == dial)
    }

    fn close(&mut self, (client, dial): (usize, u64), now: Instant) {
        if let Some((_, next_dial)) = self.clients[client].waiting.take_if(|it| it.0 == dial) {
            self.timers.insert((next_dial.max(now), client, None));
        }
    }

    fn run_timers(&mut self, now: Instant, is_listening: bool) {
        while let Some(&(at, number, timed_out)) = self.timers.first().filter(|it| it.0 <= now) {
            self.timers.pop_first();
            if let Some(dial) = timed_out {
                let is_waiting = self.is_waiting((number, dial));
                self.clients[number].timeouts += u32::from(is_waiting);
                self.close((number, dial), at);
                continue;
            }
            self.dials += 1;
            let client = &mut self.clients[number];
            let jitter = f64::from(self.rng.next_u32()) / f64::from(u32::MAX);
            client.waiting = Some((self.dials, at + doubled(250, client.dials).mul_f64(jitter)));
            client.dials += 1;
            // A client that knows only a single instance waits at least two seconds for HELLO.
            let timeout = doubled(400, client.timeouts).max(Duration::from_secs(2));
            if !is_listening {
                self.close((number, self.dials), at);
                continue;
            }
            self.timers.insert((at + timeout, number, Some(self.dials)));
            if self.backlog.len() < self.backlog_max {
                self.backlog.push_back((number, self.dials));
            }
        }
    }
}

/// Returns the time from the restart until all members are back, and the number of departures.
/// `is_reported` says whether the instance tells the registry that it is behind.
fn recover(
    mut crowd: RestartedCrowd,
    members: usize,
    resume_cost: Duration,
    cores: f64,
    is_reported: bool,
) -> (Duration, usize) {
    let restarted_at = clock::now() + DOWNTIME;
    let mut clients = SimulatedClients::new(members, restarted_at - DOWNTIME);
    clients.run_timers(restarted_at, false);
    let mut queue = HandshakeQueue::default();
    let [mut elapsed, mut idle_at, mut reported_at] = [Duration::ZERO; 3];
    let mut awaited = members;
    while awaited > 0 {
        clients.run_timers(restarted_at + elapsed, true);
        let free_cores = cores - PING_CORES * (members - awaited) as f64;
        for _ in 0..ACCEPTS_PER_RESUME.min(WAITING_MAX - queue.len()) {
            let Some(connection) = clients.backlog.pop_front() else { break };
            let address = Ipv4Addr::from_bits(0x0b00_0000 + connection.0 as u32);
            queue.push_new(Source::of(address.into()), elapsed, connection);
            elapsed += CONNECTION_COST.div_f64(free_cores);
        }
        if queue.len() == WAITING_MAX {
            clients.backlog_max = SHORT_BACKLOG as usize;
        }
        match queue.pop_first() {
            Some(connection) if clients.is_waiting(connection) => {
                elapsed += (resume_cost - CONNECTION_COST).div_f64(free_cores);
                crowd.sign_in(elapsed.as_millis() as u64, connection.0 as u32);
                clients.clients[connection.0].waiting = None;
                awaited -= 1;
            }
            Some(_) => {}
            None => {
                elapsed = clients.timers.first().unwrap().0 - restarted_at;
                idle_at = elapsed;
                clients.backlog_max = KERNEL_BACKLOG;
            }
        }
        if is_reported
            && elapsed >= idle_at + BEHIND_AFTER
            && elapsed >= reported_at + REPORT_INTERVAL
        {
            reported_at = elapsed;
            crowd.apply(elapsed.as_millis() as u64, Command::Behind(InstanceId(1)));
        }
    }
    (elapsed, crowd.departures)
}

#[test]
fn a_slow_instance_keeps_its_members_only_if_the_recovery_is_extended() {
    let departures = |is_reported| {
        let crowd = RestartedCrowd::new(800, Rules::NEWEST);
        recover(crowd, 800, Duration::from_millis(50), 1.0, is_reported).1
    };
    assert!(departures(false) > 100);
    assert_eq!(departures(true), 0);
}

/// The costs are those of a resume on a slow processor: without TLS, with P-256, and with RSA. The
/// instance serves on two cores, because the pings of so many members saturate a core.
#[test]
#[ignore = "long"]
#[expect(clippy::print_stdout, reason = "the times help to size a large service")]
fn a_hundred_thousand_members_return() {
    let crowd = RestartedCrowd::new(100_000, Rules::NEWEST);
    for cost in [760, 1090, 2050].map(Duration::from_micros) {
        let (time, departures) = recover(crowd.clone(), 100_000, cost, 2.0, true);
        println!("at {cost:?} for a resume, all are back after {time:.0?} (simulated)");
        assert_eq!(departures, 0);
    }
}
