//! Counts the CPU instructions for each step of a request with valgrind. Unlike timings, the counts
//! do not depend on the machine's load, so they reveal even a small regression.
//!
//! Each step runs in its own process, and only the work inside [`measured`] is counted. The run
//! fails if a count exceeds its baseline in `benches/instructions.txt` by more than [`TOLERANCE`].
//! The baselines hold for the build of `make performance STAGES=instructions`. Set
//! `UPDATE_GOLDENFILES=1` to rewrite them.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "the table is what the benchmark is for"
)]

#[path = "support/entries.rs"]
mod entries;
#[path = "support/protocol.rs"]
#[expect(dead_code, reason = "the other benchmark uses the rest")]
mod protocol;
#[path = "support/report.rs"]
#[expect(dead_code, reason = "the other benchmark uses all of it")]
mod report;

use std::{
    env, fs,
    hint::black_box,
    io,
    process::{Command as Program, ExitCode},
};

use emnetchain_common::{
    base::{
        codec,
        ids::{Endpoint, Part},
    },
    wire::{
        chain::{self, ConnectRequest},
        reflector,
    },
};
use emnetchain_service::registry::{Proposal, Registry};
use entries::{ENTRY, entry, understood};
use report::{Table, whole};

/// The file with the baseline counts.
const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/instructions.txt");

/// The share by which a count may exceed its baseline, because compilers and C libraries differ.
const TOLERANCE: f64 = 0.1;

/// The number of Raft log entries that each step processes.
const ENTRIES: usize = 50;

const STEPS: [(&str, fn()); 6] = [
    ("read CONNECT", read),
    ("encode for the log", encode),
    ("decode from the log", decode),
    ("join and link", join),
    ("write an answer", write),
    ("answer by STUN", reflect),
];

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let Some((_, step)) = STEPS.iter().find(|(name, _)| arguments == [*name]) {
        step();
        return ExitCode::SUCCESS;
    }
    match compare() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Prints all counts, and returns whether every count is within the tolerance of its baseline.
fn compare() -> io::Result<bool> {
    let known = fs::read_to_string(FILE).unwrap_or_default();
    let known = |name: &str| {
        let figure = known.lines().find_map(|line| line.strip_prefix(name))?;
        figure.trim().parse::<f64>().ok()
    };
    let mut table = Table::new(&["step", "", "instructions", "before", "change"]);
    let (mut is_good, mut page) = (true, String::new());
    for (name, _) in STEPS {
        let each = count(name)? / (ENTRIES * ENTRY) as f64;
        page += &format!("{name:<24}{each:>8.0}\n");
        let before = known(name);
        let change = before.map(|before| each / before - 1.0);
        is_good &= change.is_some_and(|change| change <= TOLERANCE);
        table.row(vec![
            name.to_owned(),
            String::new(),
            whole(each),
            before.map_or_else(|| "none".to_owned(), whole),
            change.map_or_default(|change| format!("{:+.1} %", 100.0 * change)),
        ]);
    }
    table.print();
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(FILE, page)?;
        return Ok(true);
    }
    let allowed = 100.0 * TOLERANCE;
    println!(
        "{}",
        match is_good {
            true => format!("no step costs over {allowed} % more than before"),
            false => format!("A STEP COSTS OVER {allowed} % MORE THAN BEFORE, or is new"),
        }
    );
    Ok(is_good)
}

/// Runs a step in a child process under valgrind, and returns its instruction count.
fn count(name: &str) -> io::Result<f64> {
    let mut valgrind = Program::new("valgrind");
    let counting = ["--tool=callgrind", "--callgrind-out-file=/dev/null"];
    valgrind.args(counting).arg("--toggle-collect=*measured*").arg(env::current_exe()?);
    let missing = |error| format!("valgrind counts them, and cannot be started: {error}");
    let done = valgrind.arg(name).output().map_err(|error| io::Error::other(missing(error)))?;
    let said = String::from_utf8_lossy(&done.stderr);
    let figure = said.lines().find_map(|line| line.split_once("Collected : "));
    let figure = figure.and_then(|(_, figure)| figure.trim().parse().ok());
    let figure = figure.filter(|count| *count > 0.0);
    figure.ok_or_else(|| io::Error::other(format!("valgrind counts nothing:\n{said}")))
}

/// Runs the counted part of a step. Valgrind finds this function by name, so it is never inlined.
#[inline(never)]
fn measured(work: &mut dyn FnMut()) {
    work();
}

fn read() {
    let texts: Vec<_> = clients().map(protocol::connect).collect();
    measured(&mut || texts.iter().for_each(|text| drop(black_box(understood(text)))));
}

fn encode() {
    let entries: Vec<_> = (0..ENTRIES).map(entry).collect();
    measured(&mut || entries.iter().for_each(|entry| drop(black_box(codec::encode(entry)))));
}

fn decode() {
    let entries: Vec<_> = (0..ENTRIES).map(|number| codec::encode(&entry(number))).collect();
    measured(&mut || {
        for bytes in &entries {
            assert!(black_box(codec::decode::<Proposal>(bytes)).is_ok());
        }
    });
}

/// Applies the joins of clients to one chain, which links each client to the previous client.
fn join() {
    let mut registry = Registry::default();
    registry.apply(&entries::start());
    let entries: Vec<_> = (0..ENTRIES).map(entry).collect();
    measured(&mut || {
        for entry in &entries {
            let applied = registry.apply(entry);
            assert!(applied.effects.len() >= ENTRY);
            drop(black_box(registry.take_changed()));
        }
    });
}

fn write() {
    let requests: Vec<_> = clients().map(|it| understood(&protocol::connect(it))).collect();
    measured(&mut || {
        for ConnectRequest { head, .. } in &requests {
            black_box(chain::reply(Part::Tail, &head.0));
        }
    });
}

fn reflect() {
    let question = [&[0, 1, 0, 0, 0x21, 0x12, 0xa4, 0x42][..], &[7; 12]].concat();
    measured(&mut || {
        for number in clients() {
            let from = Endpoint { ip: [203, 0, 113, 5].into(), port: 1024 + number as u16 };
            assert!(black_box(reflector::answer(&question, from)).is_ok());
        }
    });
}

fn clients() -> std::ops::Range<usize> {
    0..ENTRIES * ENTRY
}
