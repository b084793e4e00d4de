//! The goodput of a link between two nodes, on loopback beside plain quinn and on a shaped line,
//! and latency and traffic in longer chains. `benches/README.md` describes the method.

#![expect(clippy::print_stderr, reason = "progress is printed as it is made")]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

mod baseline;
mod chains;
mod crowd;
mod meter;
mod nodes;
#[path = "../support/report.rs"]
#[allow(dead_code, reason = "other benchmarks use the rest")]
mod report;
mod support;

use std::{net::Ipv4Addr, process::ExitCode, time::Duration};

use emnetchain::client::Congestion;
use meter::{Measurement, Timing, measure};
use nodes::{Load, NodePlan};
use report::{Table, median, ratio};
use support::{
    Server,
    net::{Access, Bottleneck, Net},
};

const USAGE: &str = "usage: links [loopback] [addressed] [clean] [lossy] [unreliable] \
    [chains] [idle] [first] [answer] [broadcast] [third] [behind] [crash] \
    [--warm-up SECONDS] [--seconds SECONDS] [--rounds COUNT] [--nodes COUNT] [--cubic]";

/// Each job with its default warm-up and duration in seconds.
const JOBS: [(&str, u64, u64); 5] = [
    ("loopback", 1, 3),
    ("addressed", 1, 3),
    ("clean", 5, 20),
    ("lossy", 120, 60),
    ("unreliable", 0, 20),
];

/// The arguments are parsed by hand, because clap is not part of the feature `client`.
#[derive(Debug, Default)]
struct Options {
    jobs: Vec<String>,
    warm_up: Option<u64>,
    seconds: Option<u64>,
    rounds: Option<u64>,
    nodes: Option<u8>,
    congestion: Congestion,
}

impl Options {
    fn parse() -> Option<Self> {
        let (mut options, mut words) = (Self::default(), std::env::args().skip(1));
        while let Some(word) = words.next() {
            let mut number = |min| words.next()?.parse().ok().filter(|number| *number >= min);
            match word.as_str() {
                "--bench" => {}
                "--cubic" => options.congestion = Congestion::Cubic,
                "--nodes" => {
                    let count = number(chains::NODES_MIN.into()).filter(|count| *count <= 250)?;
                    options.nodes = Some(count as u8);
                }
                "--rounds" => options.rounds = Some(number(1)?),
                "--seconds" => options.seconds = Some(number(1)?),
                "--warm-up" => options.warm_up = Some(number(0)?),
                _ if JOBS.iter().any(|(job, ..)| *job == word) => options.jobs.push(word),
                "chains" => options.jobs.extend(chains::JOBS.map(|(job, ..)| job.to_owned())),
                _ if chains::JOBS.iter().any(|(job, ..)| *job == word) => options.jobs.push(word),
                _ => return None,
            }
        }
        Some(options)
    }
}

fn main() -> ExitCode {
    let Some(options) = Options::parse() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let is_selected =
        |job: &str| options.jobs.is_empty() || options.jobs.iter().any(|it| it == job);
    let skips_network = !rustix::process::geteuid().is_root() && options.jobs.is_empty();
    let mut table = Table::new(&["job", "over", "Mbit/s", "CPU s/GB", "result"]);
    for (job, warm_up, seconds) in JOBS.into_iter().filter(|(job, ..)| is_selected(job)) {
        let timing = Timing {
            warm_up: Duration::from_secs(options.warm_up.unwrap_or(warm_up)),
            duration: Duration::from_secs(options.seconds.unwrap_or(seconds)),
        };
        eprintln!("{job}: {timing:?}");
        match job {
            "loopback" => loopback(job, Load::Transfer, &options, timing, &mut table),
            "addressed" => loopback(job, Load::Addressed, &options, timing, &mut table),
            _ if skips_network => {
                table.row([job, "link", "", "", "not run: needs root"].map(String::from).into());
            }
            _ => table.row(shaped(job, &options, timing)),
        }
    }
    if JOBS.iter().any(|(job, ..)| is_selected(job)) {
        table.print();
    }
    if skips_network {
        eprintln!("chains: not run: needs root");
    } else {
        chains::run(&options, is_selected);
    }
    ExitCode::SUCCESS
}

/// Alternates between plain quinn and two nodes, so that the machine's load affects both alike.
fn loopback(job: &str, load: Load, options: &Options, timing: Timing, table: &mut Table) {
    let (mut quinn, mut link, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..options.rounds.unwrap_or(5) {
        let (receiver, sender) = baseline::configs();
        let address = std::sync::OnceLock::new();
        let plain = measure(
            timing,
            [None, None],
            async |meter| baseline::send(sender, &address, meter).await,
            async |meter| baseline::receive(receiver, &address, meter).await,
        );
        let server = Server::start(None, Ipv4Addr::LOCALHOST.into());
        let plan = NodePlan { url: &server.url, congestion: options.congestion };
        let ours = plan.measure(load, timing, [None, None]);
        ratios.push(ours.megabits / plain.megabits);
        quinn.push(plain);
        link.push(ours);
    }
    table.row(row(job, "quinn", &quinn, String::new()));
    table.row(row(job, "link", &link, format!("{} of quinn", ratio(&ratios))));
}

/// Measures on a 100 Mbit/s line with a round-trip time of 50 ms and a queue of 50 ms.
fn shaped(job: &str, options: &Options, timing: Timing) -> Vec<String> {
    let mut net = Net::new();
    net.add(1, Access::Server);
    for site in [2, 3] {
        net.add(site, Access::Public);
        net.delay(site, Duration::from_micros(12_500));
        let (queue, loss) = (Duration::from_millis(50), if job == "clean" { 0.0 } else { 0.01 });
        net.throttle(site, Bottleneck { bits_per_second: 100_000_000, queue, loss });
    }
    let load = if job == "unreliable" { Load::Unreliable(20_000_000) } else { Load::Transfer };
    let round = |_| {
        let server = Server::start(Some(net.host(1)), net.ip(1));
        let plan = NodePlan { url: &server.url, congestion: options.congestion };
        plan.measure(load, timing, [Some(net.host(2)), Some(net.host(3))])
    };
    let rounds: Vec<_> = (0..options.rounds.unwrap_or(1)).map(round).collect();
    let result = match load {
        Load::Transfer | Load::Addressed => String::new(),
        Load::Unreliable(_) => {
            format!("{:.1} % delivered", median(rounds.iter().map(|it| it.percent).collect()))
        }
    };
    row(job, "link", &rounds, result)
}

fn row(job: &str, over: &str, rounds: &[Measurement], result: String) -> Vec<String> {
    let megabits = median(rounds.iter().map(|round| round.megabits).collect());
    let cpu = median(rounds.iter().map(|round| round.cpu_seconds_per_gigabyte).collect());
    vec![job.into(), over.into(), format!("{megabits:.1}"), format!("{cpu:.1}"), result]
}
