//! The delivery simulator: whole nodes play a script in virtual time against the real sessions,
//! registry and relay, and an oracle judges what their programs have seen.
//!
//! | variable | makes `random_histories` |
//! |---|---|
//! | `EMNETCHAIN_HISTORY_SEEDS` | play this many seeds, or a range such as `70..80` |
//! | `EMNETCHAIN_HISTORY_SHRINK` | shorten this many failures of each kind, instead of one |
//! | `EMNETCHAIN_HISTORY` | tell the history of this script or seed; `RUST_LOG` adds the logs |
//!
//! The seeds also apply to the random tests in [`buffers`], `calls` and [`forger`].

#![expect(clippy::print_stderr, reason = "a long search reports as it goes")]

#[cfg(feature = "extra-tests")]
mod aged;
#[cfg(feature = "extra-tests")]
mod backlog;
mod buffers;
#[cfg(feature = "extra-tests")]
mod calls;
mod coincidences;
mod direct;
mod farewells;
mod forger;
pub(super) mod internet;
mod ordinary;
mod program;
mod queues;
#[cfg(feature = "extra-tests")]
mod scripted;
mod shrink;
mod simulation;
#[cfg(feature = "extra-tests")]
mod spoilt;
mod stepwise;
mod verdicts;
mod wiretap;

use std::{collections::BTreeMap, env, ops::Range, panic};

use self::{
    guarantees::{
        Breach, Oracle, Violation,
        alarms::AlarmCounts,
        excuses::{Excuse, ExcuseCounts},
        script::Script,
    },
    shrink::shrink,
    simulation::{History, play},
};
use super::instance::Instance;
use crate::fuzz::TestRng;
use emnetchain_fuzz::guarantees;

/// Returns the first violation of each kind, and counts the excuses and alarms if asked to.
fn violations(script: &Script, counts: Option<&mut (ExcuseCounts, AlarmCounts)>) -> Vec<Violation> {
    let Ok(record) = panic::catch_unwind(|| play(script, Instance::newest()).record) else {
        return vec![Violation { breach: Breach::Ended, text: "a panic".to_owned() }];
    };
    let oracle = Oracle::new(&record);
    if let Some((excuses, alarms)) = counts {
        excuses.add_history(oracle.needed_excuses());
        alarms.add_history(&oracle);
    }
    let mut found = oracle.judge();
    found.dedup_by_key(|it| it.breach);
    found
}

/// Plays a script, and tells the whole history if it breaks a guarantee.
#[track_caller]
fn expect_kept(script: &Script) -> History {
    let history = play(script, Instance::newest());
    let History { record, hold_downs, .. } = &history;
    let found = Vec::from_iter(Oracle::new(record).judge().iter().map(Violation::to_string));
    assert!(found.is_empty(), "{script}\n{record}hold-downs: {hold_downs:?}\n{}", found.join("\n"));
    history
}

fn seeds(default_count: u64) -> Range<u64> {
    let Ok(seeds) = env::var("EMNETCHAIN_HISTORY_SEEDS") else { return 0..default_count };
    let (first, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    first.parse().unwrap()..end.parse().unwrap()
}

fn search(seeds: Range<u64>) {
    let examples = env::var("EMNETCHAIN_HISTORY_SHRINK").map_or(1, |it| it.parse().unwrap());
    let (mut failures, mut kinds) = (0, BTreeMap::<Breach, usize>::new());
    let mut counts = Default::default();
    for seed in seeds.clone() {
        let found = violations(&Script::random_with_greetings(seed), Some(&mut counts));
        failures += usize::from(!found.is_empty());
        for violation @ Violation { breach, .. } in &found {
            eprintln!("seed {seed}: {violation}");
            let count = kinds.entry(*breach).or_default();
            *count += 1;
            if *count <= examples {
                let find =
                    |it: &Script| violations(it, None).into_iter().find(|it| it.breach == *breach);
                let short =
                    shrink(Script::random_with_greetings(seed), |script| find(script).is_some());
                eprintln!("  EMNETCHAIN_HISTORY='{short}'\n  {}", find(&short).unwrap());
            }
        }
    }
    eprint!("{}{}", counts.0, counts.1);
    assert!(failures == 0, "{failures} of the seeds {seeds:?} fail: {kinds:?}");
}

#[test]
#[ignore = "long"]
fn random_histories_keep_the_guarantees() {
    if let Ok(text) = env::var("EMNETCHAIN_HISTORY") {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let logs = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer();
        let _logs =
            tracing::subscriber::set_default(logs.without_time().with_target(false).finish());
        let script =
            text.parse().map_or_else(|_| Script::parse(&text), Script::random_with_greetings);
        let record = expect_kept(&script).record;
        return eprintln!("{record}excuses: {:?}", Oracle::new(&record).needed_excuses());
    }
    search(seeds(300));
}

/// The first list has the seeds that failed in a young room, before [`Script::random_old`] ages it.
#[test]
#[ignore = "slow"]
fn the_seeds_that_once_failed_pass() {
    const YOUNG: &[u64] = &[
        652, 842, 8172, 8624, 11_202, 12_779, 22_731, 22_957, 23_322, 24_153, 30_094, 30_153,
        30_579, 32_086, 33_491, 34_899, 41_995, 42_048, 42_977, 43_407, 44_116, 900_599,
        31_102_169, 31_303_014, 31_402_735, 31_452_329, 31_452_649, 31_500_815,
    ];
    #[rustfmt::skip] // a long seed would put each seed on its own line
    const OLD: &[u64] = &[
        224, 338, 356, 493, 597, 804, 969, 1317, 1444, 1481, 1991, 2135, 2158, 2307, 2314, 2654,
        3579, 10_445, 22_206, 22_446, 22_836, 7_001_625, 7_002_046, 7_002_123, 7_002_712,
        7_003_124, 8_000_039, 8_000_745, 8_001_393, 50_001_360, 60_000_227, 60_000_709,
        60_000_900, 25_985_169_346_004,
    ];
    let young = YOUNG.iter().map(|seed| (seed, Script::random_with_backlog(*seed)));
    let all = young.chain(OLD.iter().map(|seed| (seed, Script::random_old(*seed))));
    let found = all.map(|(seed, script)| (seed, violations(&script, None)));
    let failures = Vec::from_iter(found.filter(|(_, violations)| !violations.is_empty()));
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
#[ignore = "slow"]
fn random_histories_detect_a_planted_false_hold_down() {
    let stalls = |script: &Script| {
        let History { record, hold_downs, .. } = play(script, Instance::with_false_hold_downs());
        !hold_downs.is_empty()
            && Oracle::new(&record).judge().iter().any(|it| it.breach == Breach::Stall)
    };
    let script = (0..100).map(Script::random).find(stalls).expect("no history finds the bug");
    // Without the bug, the same history passes.
    expect_kept(&script);
}

#[test]
#[ignore = "slow"]
fn a_printed_script_plays_the_same_history() {
    let script = Script::random(3);
    let tell = |script: &Script| play(script, Instance::newest()).record.to_string();
    assert_eq!(tell(&Script::parse(&script.to_string())), tell(&script));
}

#[test]
fn every_excuse_quotes_the_manual() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto-docs/reference/delivery.md");
    let manual = std::fs::read_to_string(path).unwrap();
    let manual = Vec::from_iter(manual.split_whitespace()).join(" ");
    for (excuse, sentence) in Excuse::ALL {
        assert!(manual.contains(sentence), "the manual no longer allows {excuse:?}: {sentence}");
    }
}
