//! Measures how watchers affect join throughput, and their event latency. See `benches/README.md`.

#![expect(clippy::print_stdout, reason = "the figures are what the benchmark is for")]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

#[path = "../support/report.rs"]
mod report;

use std::{
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

use clap::Parser;
use emnetchain_common::base::clock;
use emnetchain_test_support as support;
use report::{Table, median, milliseconds, ratio, whole};
use serde_json::json;
use support::{
    Service,
    backend::{Player, keys_file, watch},
};
use tempfile::TempDir;

const OWN: &str = env!("CARGO_BIN_EXE_EMNetChain");

/// The number of rooms that each have a dedicated watcher.
const WATCHED: u32 = 100;

/// Measures the watch.
#[derive(Debug, Parser)]
#[command(name = "watch")]
struct Options {
    /// Another binary of the service, whose rate without watchers is compared.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Joins for one rate; a tenth as many measure the delay.
    #[arg(long, default_value_t = 20_000)]
    joins: u32,
    /// Clients that join and leave at the same time.
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Chains that they join in turn.
    #[arg(long, default_value_t = 1000)]
    chains: u32,
    /// How often the cases take turns.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() {
    let options = Options::parse();
    let mut cases = vec![("this", Path::new(OWN), false), ("this", Path::new(OWN), true)];
    cases.extend(options.baseline.as_deref().map(|program| ("baseline", program, false)));
    let round = |_| Vec::from_iter(cases.iter().map(|it| rate_and_memory(&options, it.1, it.2)));
    let rounds = Vec::from_iter((0..options.rounds).map(round));
    let mut table = Table::new(&["binary", "watchers", "joins/s", "of the first", "resident KiB"]);
    for (at, (name, _, is_watched)) in cases.iter().enumerate() {
        let [rate, memory] =
            [0, 1].map(|n| whole(median(rounds.iter().map(|it| it[at][n]).collect())));
        let ratios = Vec::from_iter(rounds.iter().map(|it| it[at][0] / it[0][0]));
        let watchers = if *is_watched { WATCHED + 2 } else { 0 };
        table.row(vec![(*name).into(), watchers.to_string(), rate, ratio(&ratios), memory]);
    }
    table.print();
    let delays = delays(options.joins.div_ceil(10));
    let [p50, p99] = [50, 99].map(|percent| milliseconds(delays[delays.len() * percent / 100]));
    println!("a watcher hears of a join after the joiner: p50 {p50} ms, p99 {p99} ms");
}

fn start(program: &Path) -> (Service, TempDir) {
    let (dir, mut command) = (TempDir::new().unwrap(), Command::new(program));
    for flag in ["--chain-addr", "--dis-addr", "--udp-addr", "--http-addr"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    let data = dir.path().join("data");
    command
        .arg("--data-dir")
        .arg(&data)
        .args(["--access-keys-file", &keys_file(dir.path())])
        .env_clear();
    let service = Service::try_start_as(command, &data, Vec::new()).unwrap();
    service.wait_ready();
    (service, dir)
}

/// Joins a room and leaves it again. Returns the time at which the WELCOME arrived.
fn visit(at: std::net::SocketAddr, number: u32, chain: u32) -> Instant {
    let claims = json!({"chain": chain.to_string(), "sub": number.to_string()});
    let (player, welcomed) = (Player::join(at, number + 1, claims).unwrap(), clock::now());
    player.leave().unwrap();
    welcomed
}

fn rate_and_memory(options: &Options, program: &Path, is_watched: bool) -> [f64; 2] {
    let (service, _dir) = start(program);
    let _never_read = is_watched.then(|| watch(&service, "*", ""));
    let scopes = (0..WATCHED).map(|chain| chain.to_string()).chain(["*".to_owned()]);
    let readers = Vec::from_iter(scopes.filter(|_| is_watched).map(|scope| {
        let stream = watch(&service, &scope, "");
        thread::spawn(move || stream.discard())
    }));
    let (at, began) = (service.chain(), clock::now());
    thread::scope(|scope| {
        for client in 0..options.clients {
            let numbers = (client..options.joins).step_by(options.clients as usize);
            scope.spawn(move || numbers.for_each(|n| _ = visit(at, n, n % options.chains)));
        }
    });
    let rate = f64::from(options.joins) / (clock::now() - began).as_secs_f64();
    assert!(!readers.iter().any(thread::JoinHandle::is_finished), "a watcher was cut off");
    [rate, service.resident_kib() as f64]
}

/// Returns the sorted delays, in milliseconds, from each WELCOME to the watcher's `joined` event.
fn delays(joins: u32) -> Vec<f64> {
    let (service, _dir) = start(Path::new(OWN));
    let mut stream = watch(&service, "*", "");
    let reader = thread::spawn(move || {
        let events = std::iter::from_fn(|| stream.event()).filter(|it| it.1["event"] == "joined");
        Vec::from_iter(events.take(joins as usize).map(|_| clock::now()))
    });
    let welcomes = Vec::from_iter((0..joins).map(|number| visit(service.chain(), number, 0)));
    let heard = reader.join().unwrap();
    assert_eq!(heard.len(), welcomes.len());
    let delays = heard.iter().zip(welcomes).map(|(it, at)| it.saturating_duration_since(at));
    let mut delays = Vec::from_iter(delays.map(|delay| delay.as_secs_f64() * 1000.0));
    delays.sort_by(f64::total_cmp);
    delays
}
