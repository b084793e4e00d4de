//! Compares the traffic, CPU time and latency of a game, a download and an idle device with a plain
//! UDP mesh and ENet. The members are Python programs, so this harness needs no optimised build.
//! See `benches/README.md`.

#![expect(clippy::print_stderr, reason = "progress is printed as it is made")]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

mod jobs;
#[path = "../support/report.rs"]
#[allow(dead_code, reason = "other benchmarks use the rest")]
mod report;
mod results;
mod room;
#[path = "../links/support.rs"]
mod support;

use std::{path::PathBuf, process::ExitCode};

use results::Library;
use results::Results;
use room::Contender;

const USAGE: &str = "usage: workloads --python PYTHON [--baseline PYTHON] \
    [game] [narrow] [game16] [download] [relayed] [idle] \
    [--seconds SECONDS] [--idle-seconds SECONDS]\n\
    Run it as root. Each PYTHON is the path of an interpreter that has a wheel installed.";

type Job = fn(&Options, &mut Results);

const JOBS: [(&str, Job); 6] = [
    ("game", |options, results| jobs::game(8, 30, options, results)),
    ("narrow", jobs::narrow),
    ("game16", |options, results| jobs::game(16, 10, options, results)),
    ("download", jobs::download),
    ("relayed", jobs::relayed),
    ("idle", jobs::idle),
];

#[derive(Debug, Default)]
struct Options {
    jobs: Vec<String>,
    python: PathBuf,
    baseline: Option<PathBuf>,
    seconds: u64,
    idle_seconds: u64,
}

impl Options {
    fn parse() -> Option<Self> {
        let mut options = Self { seconds: 6, idle_seconds: 60, ..Self::default() };
        let mut words = std::env::args().skip(1);
        let number = |word: String| word.parse().ok().filter(|number| *number > 0);
        let file = |word: String| std::path::absolute(word).ok().filter(|path| path.is_file());
        while let Some(word) = words.next() {
            match word.as_str() {
                "--bench" => {}
                "--python" => options.python = file(words.next()?)?,
                "--baseline" => options.baseline = Some(file(words.next()?)?),
                "--seconds" => options.seconds = number(words.next()?)?,
                "--idle-seconds" => options.idle_seconds = number(words.next()?)?,
                _ if JOBS.iter().any(|(job, _)| *job == word) => options.jobs.push(word),
                _ => return None,
            }
        }
        options.python.is_file().then_some(options)
    }

    /// Pairs each library with its interpreter, and leaves out a baseline that was not given.
    fn contenders(&self, libraries: &[Library]) -> Vec<Contender<'_>> {
        let contender = |&library| {
            let is_baseline = library == Library::Baseline;
            let python = if is_baseline { self.baseline.as_ref()? } else { &self.python };
            Some(Contender { library, python })
        };
        libraries.iter().filter_map(contender).collect()
    }
}

fn main() -> ExitCode {
    let Some(options) = Options::parse() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    for (name, job) in JOBS {
        if options.jobs.is_empty() || options.jobs.iter().any(|it| it == name) {
            eprintln!("{name}");
            let mut results = Results::default();
            job(&options, &mut results);
            results.print();
        }
    }
    ExitCode::SUCCESS
}
