//! Measures the service over TCP: the throughput and latency of joins and repairs, and the cost of
//! idle clients. A *null server*, which only speaks the plain JSON protocol, shows the best
//! possible result. `benches/README.md` explains how to read the figures.
//!
//! The single-threaded load generator, the null server (this same executable) and the service are
//! separate processes on one machine. The servers alternate, so that the machine's load affects
//! them alike. Every measurement gets a new server process and an empty data directory.

#![expect(clippy::print_stdout, reason = "progress is printed as it is made")]
#![expect(clippy::print_stderr, reason = "what went wrong belongs to standard error")]

mod fill;
mod hold;
mod large;
mod ledger;
mod load;
mod nodes;
mod null;
mod peers;
mod process;
#[path = "../../support/protocol.rs"]
mod protocol;
mod rates;
#[path = "../../support/report.rs"]
mod report;
mod signalling;
mod socket;
mod tokens;

use std::{io, path::PathBuf, process::ExitCode, time::Duration};

use clap::{Parser, ValueEnum};
use emnetchain_test_support::identity;
use fill::fill;
use hold::{Held, hold, sessions};
use large::{CASES, large};
use ledger::Wrongs;
use load::{Extent, Outcome, Plan};
use null::Defect;
use process::Program;
use report::{Table, median, milliseconds, ratio, whole};
use tokio::task::LocalSet;

/// The file descriptors that a server needs in addition to its clients' connections.
const FILES_SPARE: usize = 500;

/// The shortest warm-up. A new cluster of three instances needs about a second to elect a leader.
const WARM_UP_MIN: Duration = Duration::from_millis(1500);

/// The fewest operations that a measurement at a fixed rate needs for meaningful percentiles.
const SAMPLES_MIN: f64 = 100.0;

/// Measures the service against a null server.
#[derive(Debug, Parser)]
#[command(name = "service")]
struct Options {
    /// What to measure.
    #[arg(value_enum, default_values = ["links", "nodes", "repairs", "sessions", "hold"])]
    jobs: Vec<Job>,
    /// Links, nodes or repairs under way at once; one figure for each.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1024], value_parser = count)]
    clients: Vec<usize>,
    /// Links or repairs begun in a second, whether earlier ones are done or not. Then p50 and p99
    /// count from when each was due, and `--clients` is the most under way at once.
    #[arg(long, value_name = "PER_SECOND")]
    rate: Option<f64>,
    /// Adds Redis and etcd to `links`, and `peerjs` and `matchbox_server` to `pages`, if installed.
    #[arg(long)]
    peers: bool,
    /// How often null server and service take turns.
    #[arg(long, default_value_t = 3, value_parser = count)]
    rounds: usize,
    /// How long one figure is measured, in seconds, after a warm-up of a third of that or 1.5 s.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    seconds: f64,
    /// How many clients the jobs `hold` and `sessions` keep connected.
    #[arg(long, value_name = "CLIENTS", default_value_t = 10_000, value_parser = count)]
    hold: usize,
    /// How long they are watched, in seconds.
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    idle_seconds: f64,
    /// How many links the jobs `fill` and `large` begin with.
    #[arg(long, value_name = "LINKS", default_value_t = 1_000_000, value_parser = count)]
    fill: usize,
    /// How long a standstill lasts before a run is given up, in seconds.
    #[arg(long, default_value_t = 15.0, value_parser = seconds)]
    patience_seconds: f64,
    /// The server's executable, or `null` to measure the null server against itself.
    #[arg(long, default_value = env!("CARGO_BIN_EXE_EMNetChain"))]
    server: PathBuf,
    /// Another executable, such as the last release, which takes turns with the server.
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
    /// A further argument for the server; may be given more than once.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    server_argument: Vec<String>,
    /// Measures three instances as well, with clients on all of them in turn.
    #[arg(long)]
    three: bool,
    /// Gives the null server a bug, to see that it is found.
    #[arg(long, hide = true)]
    null_fault: Option<Defect>,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Job {
    /// A full registry, killed and started again (not by default: it takes minutes).
    Fill,
    /// Legacy clients that wait.
    Hold,
    /// Links of a full registry, also beside scrapes and snapshots (not by default either).
    Large,
    /// Legacy newcomers to one chain.
    Links,
    /// Rooms of two nodes that join, signal, report their path and leave.
    Nodes,
    /// The same with an access token signed with `EdDSA`.
    NodesEddsa,
    /// The same with an access token signed with HS256.
    NodesHs256,
    /// The same with TLS, for clients and between instances.
    NodesTls,
    /// The same over WebSocket.
    Pages,
    /// The same over WebSocket with TLS, for clients and between instances.
    PagesTls,
    /// Pairs of orphans with a common id.
    Repairs,
    /// Nodes that stay connected.
    Sessions,
    /// The same over TLS.
    SessionsTls,
    /// The same over WebSocket.
    SessionsWeb,
}

impl Job {
    fn name(self) -> String {
        self.to_possible_value().map_or_default(|it| it.get_name().to_owned())
    }

    fn is_of_nodes(self) -> bool {
        !matches!(self, Self::Fill | Self::Hold | Self::Large | Self::Links | Self::Repairs)
    }
}

fn count(text: &str) -> Result<usize, &'static str> {
    text.parse().ok().filter(|count| *count > 0).ok_or("give a whole number above 0")
}

fn seconds(text: &str) -> Result<f64, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.01..=86_400.0).contains(seconds));
    seconds.ok_or("give 0.01 to 86400 seconds")
}

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    if arguments.next().as_deref() == Some(process::NULL_SERVER) {
        let defect = arguments.next().and_then(|name| Defect::from_str(&name, false).ok());
        return exit_code(null::main(defect).map(|()| true));
    }
    exit_code(measure(&Options::parse()))
}

/// Returns 0 if all responses were correct, 1 if any was wrong, and 2 if the benchmark failed.
fn exit_code(all_right: io::Result<bool>) -> ExitCode {
    match all_right {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Runs the selected jobs, and returns whether every response was correct.
fn measure(options: &Options) -> io::Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut bench = Bench { options, runtime, wrongs: Wrongs::default() };
    let is_measure = |rate: &f64| (SAMPLES_MIN..1e9).contains(&(rate * options.seconds));
    if let Some(rate) = options.rate.filter(|rate| !is_measure(rate)) {
        let (seconds, least) = (options.seconds, SAMPLES_MIN);
        let why = format!("--rate {rate} for {seconds} s is not {least} or more in all");
        return Err(io::Error::other(why));
    }
    let wanted = |jobs: &[Job]| -> Vec<Job> {
        jobs.iter().copied().filter(|job| options.jobs.contains(job)).collect()
    };
    let timed = wanted(&[
        Job::Links,
        Job::Nodes,
        Job::NodesTls,
        Job::NodesHs256,
        Job::NodesEddsa,
        Job::Pages,
        Job::PagesTls,
        Job::Repairs,
    ]);
    if !timed.is_empty() {
        bench.rates(&timed)?.print();
    }
    let held = wanted(&[Job::Sessions, Job::SessionsTls, Job::SessionsWeb, Job::Hold]);
    if !held.is_empty() {
        bench.held(&held)?.print();
    }
    if options.jobs.contains(&Job::Fill) {
        bench.filled()?.print();
    }
    if options.jobs.contains(&Job::Large) {
        bench.large()?.print();
    }
    let all_right = bench.wrongs.total() == 0;
    println!("{}", if all_right { "all answers were right" } else { "SOME ANSWERS WERE WRONG" });
    Ok(all_right)
}

struct Bench<'a> {
    options: &'a Options,
    runtime: tokio::runtime::Runtime,
    wrongs: Wrongs,
}

impl Bench<'_> {
    /// Returns the servers to compare, with their names. The null server comes first.
    fn programs(&self) -> Vec<(&'static str, Program)> {
        let options = self.options;
        let null = Program::Null(options.null_fault);
        if options.server.as_os_str() == "null" {
            return vec![("null", null.clone()), ("null again", null)];
        }
        let (path, arguments) = (options.server.clone(), options.server_argument.clone());
        let service = Program::Service { path: path.clone(), arguments: arguments.clone() };
        let mut programs = vec![("null", null), ("service", service)];
        if options.three {
            programs.push(("three", Program::Cluster { path, arguments, has_raft_tls: false }));
        }
        if let Some(path) = &options.baseline {
            let (path, arguments) = (path.clone(), options.server_argument.clone());
            let service = Program::Service { path: path.clone(), arguments: arguments.clone() };
            programs.push(("baseline service", service));
            if options.three {
                programs.push((
                    "baseline three",
                    Program::Cluster { path, arguments, has_raft_tls: false },
                ));
            }
        }
        programs
    }

    /// Returns the servers that can run a job. The null server does not speak protocol 2.
    fn programs_for(&self, job: Job) -> Vec<(&'static str, Program)> {
        let mut programs = self.programs();
        programs.retain(|(_, it)| !(job.is_of_nodes() && matches!(it, Program::Null(_))));
        programs
    }

    fn patience(&self) -> Duration {
        Duration::from_secs_f64(self.options.patience_seconds)
    }

    /// Prints a server's protocol violations, and adds them to the total.
    fn note(&mut self, name: &str, wrongs: &Wrongs) {
        if wrongs.total() > 0 {
            eprintln!("  {name} was wrong: {wrongs}");
            self.wrongs.merge(wrongs);
        }
    }

    /// Returns the plan for one timed measurement at this concurrency.
    fn plan(&self, clients: usize) -> Plan {
        let measured = Duration::from_secs_f64(self.options.seconds);
        let extent = Extent::Time { warm_up: WARM_UP_MIN.max(measured / 3), measured };
        Plan { clients, rate: self.options.rate, extent, patience: self.patience() }
    }

    fn held(&mut self, jobs: &[Job]) -> io::Result<Table> {
        let options = self.options;
        // An instance lets idle clients use 70 % of its file descriptors, and evicts the excess.
        check_files(options.hold * 10 / 7)?;
        let idle = Duration::from_secs_f64(options.idle_seconds);
        let mut table = Table::new(&[
            "job",
            "server",
            "clients",
            "MB before",
            "bytes each",
            "CPU idle",
            "wrong",
        ]);
        let of_job = |job: &Job| self.programs_for(*job).into_iter().map(|it| (*job, it)).collect();
        let cases: Vec<Vec<_>> = jobs.iter().map(of_job).collect();
        for (job, (name, program)) in cases.concat() {
            let mut rounds = Vec::new();
            for _ in 0..options.rounds {
                let directory = process::fresh_directory()?;
                let (server, entrance) = rates::start(job, &program, directory.path())?;
                let (count, patience) = (options.hold, self.patience());
                let held = self.runtime.block_on(async {
                    match job.is_of_nodes() {
                        true => sessions(&server, &entrance, count, idle, patience).await,
                        false => hold(&server, count, idle, patience).await,
                    }
                })?;
                self.note(name, &held.wrongs);
                rounds.push(held);
            }
            let middle = |of: fn(&Held) -> f64| median(rounds.iter().map(of).collect::<Vec<_>>());
            table.row(vec![
                job.name(),
                name.to_owned(),
                whole(options.hold as f64),
                format!("{:.1}", middle(|held| held.bytes_before) / 1e6),
                whole(middle(|held| held.bytes_each)),
                format!("{:.1}", middle(|held| held.idle_percent)),
                rounds.iter().map(|held| held.wrongs.total()).sum::<u64>().to_string(),
            ]);
        }
        Ok(table)
    }

    /// Runs the job `large` on a cluster if `--three` is given, and otherwise on one instance.
    fn large(&mut self) -> io::Result<Table> {
        let Options { clients, fill, rounds, .. } = self.options;
        let (name, program) = self
            .programs()
            .into_iter()
            .take(2 + usize::from(self.options.three))
            .next_back()
            .expect("there are some");
        if matches!(program, Program::Null(_)) {
            return Err(io::Error::other("a null server keeps nothing: `large` needs the service"));
        }
        let headings =
            ["registry", "server", "clients", "per s", "p99 ms", "rate/large", "p99/large"];
        let mut table = Table::new(&headings);
        for clients in clients {
            check_files(2 * clients)?;
            let plan = self.plan(*clients);
            let measuring = large(&program, *fill, &plan, *rounds);
            let rounds = LocalSet::new().block_on(&self.runtime, measuring)?;
            rounds.iter().flatten().for_each(|outcome| self.note(name, &outcome.wrongs));
            for (place, case) in CASES.into_iter().enumerate() {
                let all = |of: fn(&Outcome, &Outcome) -> f64| -> Vec<f64> {
                    rounds.iter().map(|round| of(&round[place], &round[0])).collect()
                };
                table.row(vec![
                    case.to_owned(),
                    name.to_owned(),
                    clients.to_string(),
                    whole(median(all(|it, _| it.per_second))),
                    milliseconds(median(all(|it, _| it.p99_ms))),
                    ratio(&all(|it, large| it.per_second / large.per_second)),
                    ratio(&all(|it, large| it.p99_ms / large.p99_ms)),
                ]);
            }
        }
        Ok(table)
    }

    /// Runs the job `fill` on the service only, because the null server stores nothing.
    fn filled(&mut self) -> io::Result<Table> {
        let (name, program) = self.programs().swap_remove(1);
        if matches!(program, Program::Null(_)) {
            return Err(io::Error::other("a null server keeps nothing: `fill` needs the service"));
        }
        let filled = self.runtime.block_on(fill(&program, self.options.fill, self.patience()))?;
        self.note(name, &filled.wrongs);
        let mut table = Table::new(&[
            "job",
            "server",
            "links",
            "per s",
            "RSS MB",
            "disk MB",
            "ms to listen",
            "ms to answer",
            "RSS MB again",
            "wrong",
        ]);
        table.row(vec![
            "fill".to_owned(),
            name.to_owned(),
            whole(self.options.fill as f64),
            whole(filled.per_second),
            whole(filled.resident_bytes as f64 / 1e6),
            whole(filled.disk_bytes as f64 / 1e6),
            whole(filled.until_listening.as_secs_f64() * 1000.0),
            whole(filled.until_answer.as_secs_f64() * 1000.0),
            whole(filled.resident_bytes_again as f64 / 1e6),
            filled.wrongs.total().to_string(),
        ]);
        Ok(table)
    }
}

/// Fails early if this many connections would exceed the limit on open files.
fn check_files(connections: usize) -> io::Result<()> {
    let (needed, allowed) = (connections + FILES_SPARE, process::files_max()?);
    if needed <= allowed {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{connections} connections need {needed} files but only {allowed} may be open: \
         raise the limit (ulimit -n {needed}) or ask for less"
    )))
}
