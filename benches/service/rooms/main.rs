//! Measures many small rooms of protocol 2 clients: the memory per client, the cost of a join as
//! the rooms multiply, and the memory left after all clients expire. See `benches/README.md`.

#![expect(clippy::print_stdout, reason = "progress is printed as it is made")]

mod driver;
#[path = "../../support/protocol.rs"]
#[allow(dead_code, reason = "the other benchmark uses the rest")]
mod protocol;
#[path = "../../support/report.rs"]
#[allow(dead_code, reason = "the other benchmark uses the rest")]
mod report;
mod server;

use std::{
    path::PathBuf,
    process::{Command, ExitCode},
    time::Duration,
};

use clap::{Parser, ValueEnum};
use driver::{Driver, Payload};
use emnetchain_common::base::ids::Age;
use emnetchain_fuzz::memory;
use emnetchain_service::registry::Totals;
use emnetchain_test_support as support;
use report::{Table, whole};
use support::cpu_time;

/// How many of the last batches of joins before each size are compared. The fastest batch gives the
/// cost at that size, which filters out batches that the scheduler interrupted.
const BATCHES_TIMED: usize = 50;

/// Measures many small chains.
#[derive(Debug, Parser)]
#[command(name = "rooms")]
struct Options {
    /// What to measure.
    #[arg(value_enum, default_values_t = Job::value_variants().to_vec())]
    jobs: Vec<Job>,
    /// Numbers of clients at which `pairs` and `server` measure, rising.
    #[arg(long, value_delimiter = ',', default_values_t = [10_000, 100_000, 1_000_000])]
    #[arg(value_parser = clap::value_parser!(u64).range(2..=2_000_000))]
    sizes: Vec<u64>,
    /// Rooms in each round of `churn`.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(2..))]
    rooms: u64,
    /// Rounds of `churn`, all in one registry.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// In `pairs` and `churn`, clients use IPv6 and fill every field to its limit.
    #[arg(long)]
    largest: bool,
    /// The program that `server` measures.
    #[arg(long, default_value = env!("CARGO_BIN_EXE_EMNetChain"))]
    server: PathBuf,
    /// Runs only this job, in this process.
    #[arg(long, value_enum, hide = true)]
    only: Option<Job>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Job {
    /// The registry alone: two-client rooms whose clients disconnect without LEAVE.
    Pairs,
    /// The registry alone: rooms of 2 to 8 that come and go, half of them without LEAVE.
    Churn,
    /// The rooms of `pairs` at a real instance.
    Server,
}

#[global_allocator]
static ALLOCATOR: memory::CountingAllocator = memory::CountingAllocator;

fn main() -> ExitCode {
    let options = Options::parse();
    let payload = if options.largest { Payload::Largest } else { Payload::Plain };
    let is_right = match options.only {
        Some(Job::Pairs) => pairs(payload, &options.sizes),
        Some(Job::Churn) => churn(payload, options.rooms, options.rounds),
        Some(Job::Server) => server::measure(&options.server, &options.sizes),
        None => {
            let is_right = options.jobs.iter().filter(|job| !run_in_child(**job)).count() == 0;
            println!("{}", if is_right { "all counts were right" } else { "A JOB FAILED" });
            is_right
        }
    };
    ExitCode::from(u8::from(!is_right))
}

/// Runs a job in a new process, where memory freed by an earlier job cannot hide its growth.
fn run_in_child(job: Job) -> bool {
    let mut child = Command::new(std::env::current_exe().expect("this program has a path"));
    child.args(std::env::args_os().skip(1)).arg("--only").arg(format!("{job:?}").to_lowercase());
    child.status().expect("this program can be started").success()
}

fn pairs(payload: Payload, sizes: &[u64]) -> bool {
    let mut table = Table::new(&[
        "pairs",
        "clients",
        "heap each",
        "resident each",
        "ns per join",
        "ratio",
        "CPU ns per client",
    ]);
    let (mut driver, before) = (Driver::new(payload), Usage::now());
    let (mut is_right, mut rooms, mut first_cost) = (true, 0, None);
    for size in sizes {
        let (added, begun) = ((size / 2).saturating_sub(rooms), cpu_time(std::process::id()));
        let costs = driver.abandon(added, 2);
        let cpu = (cpu_time(std::process::id()) - begun).as_nanos() as f64 / (2 * added) as f64;
        rooms += added;
        let cost = costs.into_iter().rev().take(BATCHES_TIMED).fold(f64::NAN, f64::min);
        let totals = driver.registry.totals();
        is_right &= (totals.clients, totals.chains, totals.links) == (2 * rooms, rooms, rooms);
        let [heap, resident] = before.growth().map(|bytes| whole(bytes / totals.clients as f64));
        let ratio = format!("{:.2}", cost / *first_cost.get_or_insert(cost));
        let figures =
            [whole(totals.clients as f64), heap, resident, whole(cost), ratio, whole(cpu)];
        table.row(["abandoned".to_owned()].into_iter().chain(figures).collect());
    }
    table.print();
    let took = drain(&mut driver);
    let [heap, _] = before.growth().map(whole);
    println!("empty after {} of log time; {heap} bytes of heap are left", shown(took));
    is_right && took.is_some()
}

fn churn(payload: Payload, rooms: u64, rounds: usize) -> bool {
    let mut table = Table::new(&[
        "churn",
        "rooms",
        "ns per command",
        "abandoned",
        "heap each",
        "resident MiB",
        "empty after",
        "heap left",
    ]);
    let (mut driver, before) = (Driver::new(payload), Usage::now());
    let mut is_right = true;
    for round in 1..=rounds {
        (driver.commands, driver.busy) = (0, Duration::ZERO);
        driver.churn(rooms);
        let cost = driver.busy.as_nanos() as f64 / driver.commands as f64;
        let (clients, [heap, resident]) = (driver.registry.totals().clients, before.growth());
        let took = drain(&mut driver);
        is_right &= clients > 0 && took.is_some();
        table.row(vec![
            format!("round {round}"),
            whole(rooms as f64),
            whole(cost),
            whole(clients as f64),
            whole(heap / clients as f64),
            whole(resident / f64::from(1 << 20)),
            shown(took),
            whole(before.growth()[0]),
        ]);
    }
    table.print();
    is_right
}

/// Lets all records expire. Returns the elapsed log time, or `None` if anything remains.
fn drain(driver: &mut Driver) -> Option<Duration> {
    driver.drain().filter(|_| driver.registry.totals() == Totals::default())
}

fn shown(time: Option<Duration>) -> String {
    time.map_or_else(|| "NEVER".to_owned(), |time| Age(time.as_millis() as u64).to_string())
}

/// The bytes that this thread has allocated, and the resident bytes of the process.
struct Usage([f64; 2]);

impl Usage {
    fn now() -> Self {
        let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a size");
        let kib: f64 = line.trim_end_matches("kB").trim().parse().expect("a number");
        Self([memory::allocated() as f64, kib * 1024.0])
    }

    fn growth(&self) -> [f64; 2] {
        let now = Self::now();
        [0, 1].map(|kind| (now.0[kind] - self.0[kind]).max(0.0))
    }
}
