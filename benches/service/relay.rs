//! Compares the relay with coturn in packets per second of CPU time. See `benches/README.md`.

#![expect(clippy::print_stdout, reason = "progress is printed as it is made")]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

#[path = "../../tests/service/relay/client.rs"]
mod client;
#[path = "../../tests/service/relay/messages.rs"]
mod messages;
#[path = "../support/report.rs"]
#[expect(dead_code, reason = "other benchmarks use the rest")]
mod report;

use std::{
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use clap::Parser;
use client::{Asker, End, Wire, address, link, signers};
use emnetchain_common::base::clock;
use emnetchain_test_support as support;
use messages::{Ask, channel_data};
use report::{Table, median, ratio, whole};
use support::{Service, cpu_time, eventually, free_address};

const SECRET: &str = "benchmark-secret";

/// Measures the relay. `EMNETCHAIN_BENCH_SERVER` names another binary of the service.
#[derive(Debug, Parser)]
#[command(name = "relay")]
struct Options {
    /// Links that send in turn.
    #[arg(long, default_value_t = 16)]
    links: usize,
    /// Payload bytes of a packet.
    #[arg(long, default_value_t = 1200)]
    bytes: usize,
    /// How often the servers take turns.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long one figure is measured, in seconds.
    #[arg(long, default_value_t = 1.5)]
    seconds: f64,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// Each job's transport, and the number of packets that each link has in flight.
const JOBS: [(&str, usize); 3] = [("udp", 1), ("udp", 4), ("tcp", 4)];

fn main() {
    let options = Options::parse();
    let dir = tempfile::tempdir().unwrap();
    let lifted = ["--relay-link-rate-max", "100Gbit", "--relay-rate-max", "100Gbit"];
    let service = start(&dir.path().join("built-in"), &lifted);
    let coturn = Coturn::start(dir.path());
    let issuer = coturn.issuer(dir.path());
    let servers = [(&service, service.pid()), (&issuer, coturn.0.id())];
    let mut table =
        Table::new(&["transport", "burst", "service, per CPU s", "coturn", "service ÷ coturn"]);
    for (transport, burst) in JOBS {
        // Keep the sessions open, because a relay allocation ends with its client's session.
        let mut askers = Vec::new();
        let mut links = servers.map(|(issuer, _)| {
            (0..options.links).map(|_| open(issuer, transport, &mut askers)).collect::<Vec<_>>()
        });
        let mut rounds = Vec::new();
        for round in 1..=options.rounds {
            let rates = [0, 1].map(|it| measure(&options, burst, &mut links[it], servers[it].1));
            println!("{transport}, burst {burst}, round {round}: {:?}", rates.map(whole));
            rounds.push(rates);
        }
        let rate = |server: usize| whole(median(rounds.iter().map(|it| it[server]).collect()));
        let ratios: Vec<f64> = rounds.iter().map(|[ours, theirs]| ours / theirs).collect();
        table.row(vec![transport.to_owned(), burst.to_string(), rate(0), rate(1), ratio(&ratios)]);
        // Release the allocations, because a later job may get the same client ports.
        links.iter_mut().flatten().flatten().for_each(|end| drop(end.ask(Ask::Refresh(0))));
    }
    table.print();
}

fn start(data_dir: &Path, flags: &[&str]) -> Service {
    let own = || PathBuf::from(env!("CARGO_BIN_EXE_EMNetChain"));
    let program = std::env::var_os("EMNETCHAIN_BENCH_SERVER").map_or_else(own, PathBuf::from);
    let mut command = Command::new(program);
    for flag in ["--chain-addr", "--dis-addr", "--udp-addr", "--http-addr"] {
        command.args([flag, "127.0.0.1:0"]);
    }
    command.arg("--data-dir").arg(data_dir).args(flags).env_clear();
    Service::try_start_as(command, data_dir, Vec::new()).unwrap()
}

fn open(issuer: &Service, transport: &str, askers: &mut Vec<Asker>) -> [End; 2] {
    let mut asker = Asker::join(issuer);
    let grant = asker.ask();
    askers.push(asker);
    let wire = if transport == "udp" { Wire::udp } else { Wire::tcp };
    link([(); 2].map(|()| wire(address(&grant, transport))), signers(&grant))
}

/// Returns the packets relayed per second of the server's CPU time. Every packet must be intact.
fn measure(options: &Options, burst: usize, links: &mut [[End; 2]], process: u32) -> f64 {
    let payload = vec![7; options.bytes];
    let packet = channel_data(&payload);
    let (began, busy, mut packets) = (clock::now(), cpu_time(process), 0);
    while clock::now() - began < Duration::from_secs_f64(options.seconds) {
        for [sender, _] in links.iter_mut() {
            (0..burst).for_each(|_| sender.wire.send(&packet));
        }
        for ends in links.iter_mut() {
            (0..burst).for_each(|_| assert_eq!(ends[1].receive(), payload));
            ends.reverse();
        }
        packets += burst * links.len();
    }
    packets as f64 / (cpu_time(process) - busy).as_secs_f64()
}

struct Coturn(support::process::ChildGuard, SocketAddr);

impl Coturn {
    /// Starts coturn on loopback, with one relay thread like the service.
    fn start(dir: &Path) -> Self {
        let at = free_address();
        let mut command = Command::new("turnserver");
        command.args(["-n", "--no-tls", "--no-dtls", "--no-cli", "--relay-threads", "1"]);
        command.args(["--listening-ip", "127.0.0.1", "--listening-port", &at.port().to_string()]);
        command.args(["--relay-ip", "127.0.0.1", "--allow-loopback-peers", "--realm", "bench"]);
        command.args(["--use-auth-secret", "--static-auth-secret", SECRET]);
        command.args(["--log-file", "stdout", "--pidfile"]).arg(dir.join("pid"));
        command.arg("--userdb").arg(dir.join("users")).stdout(Stdio::null()).stderr(Stdio::null());
        let coturn = Self(
            support::process::ChildGuard(command.spawn().expect("turnserver is installed")),
            at,
        );
        eventually("coturn listens", || TcpStream::connect(at).ok());
        coturn
    }

    /// Starts an instance of the service that issues credentials for this coturn.
    fn issuer(&self, dir: &Path) -> Service {
        // The secret's file must be private, and a temporary file is readable only by its owner.
        let secret = tempfile::NamedTempFile::new_in(dir).unwrap();
        std::fs::write(&secret, SECRET).unwrap();
        let addresses = format!("udp://{0},tcp://{0}", self.1);
        let flags = ["--relay", "external", "--relay-addresses", &addresses, "--relay-secret-file"];
        start(&dir.join("external"), &[&flags[..], &[secret.path().to_str().unwrap()]].concat())
    }
}
