//! Truncates, zeroes, corrupts, deletes and swaps data files. At the next start, the service must
//! either give every client its earlier responses, or exit with code 78 and one line that names the
//! file, the problem and a remedy. It must never serve incomplete data or fail silently.

use std::{
    assert_matches,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

use emnetchain_common::base::{clock, limits::SNAPSHOT_AFTER_ENTRIES};
use tempfile::TempDir;

use super::{
    crowd::{Crowd, EMNET, UNHURRIED, assert_totals, lengthen_log},
    history::History,
    site::Site,
};
use crate::support::{Finish as _, Service, TestRng, eventually};

/// The time within which a service with damaged data must either serve or exit.
const DECISION: Duration = Duration::from_secs(20);

/// How many clients repeat their request after a start with damaged data.
const SAMPLE: usize = 12;

/// The data directory of a killed service, and the responses that its clients received.
struct Base {
    dir: TempDir,
    history: History,
}

/// How a file is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Harm {
    CutByte,
    CutTail,
    CutHalf,
    FlipBit,
    ZeroPage,
    Delete,
    /// The file is replaced by the file of the same name from another cluster.
    Swap,
}

const HARMS: [Harm; 7] = [
    Harm::CutByte,
    Harm::CutTail,
    Harm::CutHalf,
    Harm::FlipBit,
    Harm::ZeroPage,
    Harm::Delete,
    Harm::Swap,
];

/// How the service reacted to the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The service runs, and logged no damage.
    Unseen,
    /// The service runs, and logged the damage that it repaired.
    Healed,
    /// The service exited, and logged the reason.
    Refused,
}

#[test]
#[ignore = "long"]
fn damage_is_healed_or_refused_but_never_served() {
    let mut chance = TestRng::new();
    let base = populated(&mut chance, true);
    let other = populated(&mut chance, false);
    kill_around_a_snapshot(&base, &mut chance);
    let purged = with_snapshot(&base);

    let mut outcomes = BTreeMap::new();
    for file in files_below(purged.path()) {
        for harm in HARMS {
            let copy = copy_of(purged.path());
            if !damage(copy.path(), &file, harm, &mut chance, other.dir.path()) {
                continue;
            }
            let what = format!("{harm:?} of {}", file.display());
            let outcome = judge(copy.path(), &base.history, &mut chance, &what);
            eprintln!("{what}: {outcome:?}");
            *outcomes.entry(outcome).or_insert(0) += 1;
        }
    }
    // Delete or swap whole directories, including the image and the snapshot together.
    for several in [&["registry", "snapshot"][..], &["raft"], &["registry"], &["snapshot"]] {
        for swap in [false, true] {
            let copy = copy_of(purged.path());
            for part in several {
                fs::remove_dir_all(copy.path().join(part)).unwrap();
                if swap && other.dir.path().join(part).exists() {
                    copy_dir(&other.dir.path().join(part), &copy.path().join(part));
                }
            }
            let what = format!("{} of {several:?}", if swap { "swap" } else { "loss" });
            let outcome = judge(copy.path(), &base.history, &mut chance, &what);
            eprintln!("{what}: {outcome:?}");
            *outcomes.entry(outcome).or_insert(0) += 1;
        }
    }
    eprintln!("{outcomes:?}");
    for outcome in [Outcome::Healed, Outcome::Refused] {
        assert!(outcomes.get(&outcome) >= Some(&5), "too weak a test: {outcomes:?}");
    }
}

/// Builds a chain and kills the idle service. With `long`, the log is long enough for a snapshot.
fn populated(chance: &mut TestRng, long: bool) -> Base {
    let base = Base { dir: TempDir::new().unwrap(), history: History::default() };
    let mut service = start(base.dir.path());
    let site = Site::of(&service);
    let crowd = Crowd::new(&site, &base.history);
    let _tip = crowd.work_while(chance, || {
        if long {
            // The clients add entries too, so recompute the missing count in each round.
            let missing = || {
                let applied = service.metric("emnetchain_raft_applied_index") as u64;
                SNAPSHOT_AFTER_ENTRIES.saturating_sub(applied) as usize
            };
            while let lacking @ 1.. = missing() {
                lengthen_log(&service, lacking);
            }
        }
        eventually("a few clients are told", || (base.history.count() > 400).then_some(()));
    });
    service.kill();
    base
}

/// Kills the service while it writes a snapshot or purges the log afterwards.
fn kill_around_a_snapshot(base: &Base, chance: &mut TestRng) {
    for round in 0..4 {
        let copy = copy_of(base.dir.path());
        fs::remove_dir_all(copy.path().join("snapshot")).unwrap();
        fs::create_dir(copy.path().join("snapshot")).unwrap();
        let mut service = start(copy.path());
        await_change(&copy.path().join("snapshot"));
        thread::sleep(Duration::from_micros(chance.next() % 4000));
        service.kill();
        let outcome = judge(copy.path(), &base.history, chance, &format!("kill {round}"));
        assert_ne!(outcome, Outcome::Refused);
    }
}

/// Returns a copy of the directory in which a snapshot has replaced the start of the log.
fn with_snapshot(base: &Base) -> TempDir {
    let copy = copy_of(base.dir.path());
    let mut service = start(copy.path());
    let snapshots = copy.path().join("snapshot");
    eventually("there is a snapshot", || {
        files_below(&snapshots).iter().any(|file| ends_with(file, ".snap")).then_some(())
    });
    // Add log entries that the snapshot does not cover.
    lengthen_log(&service, 100);
    service.kill();
    copy
}

/// Waits until the list of files in a directory changes.
fn await_change(dir: &Path) {
    let before = files_below(dir);
    let deadline = clock::now() + crate::support::PATIENCE;
    while files_below(dir) == before {
        assert!(clock::now() < deadline, "nothing happens in {}", dir.display());
        thread::sleep(Duration::from_micros(200));
    }
}

/// Runs `check` and then the service on a damaged directory, and verifies the output of both.
fn judge(dir: &Path, history: &History, chance: &mut TestRng, what: &str) -> Outcome {
    let before = contents(dir);
    let (check, report) = check(dir);
    assert_eq!(contents(dir), before, "{what}: the check changed something");
    assert_matches!(check, 0 | 78, "{what}: the check ended with {check}:\n{report}");

    let began = clock::now();
    let started = Service::try_start(dir, arguments());
    let took = clock::now() - began;
    assert!(took < DECISION, "{what}: it took {took:?} to decide");
    match started {
        Ok(mut service) => {
            assert_told_again(&service, history, chance, what);
            service.kill();
            let log = service.log();
            assert!(!log.contains("panicked at") && !log.contains("ERROR"), "{what}:\n{log}");
            let healed = ["is damaged", "is missing", "stale"];
            let healed = healed.iter().any(|sign| log.contains(sign));
            assert!(check == 0 || healed, "{what}: only the check saw it:\n{report}\n{log}");
            if healed { Outcome::Healed } else { Outcome::Unseen }
        }
        Err((status, log)) => {
            assert_eq!(status.code(), Some(78), "{what}: {status}\n{log}");
            assert_refusal(&log, dir, what);
            assert_eq!(check, 78, "{what}: the check saw nothing:\n{report}\n{log}");
            let names = report.contains(&dir.display().to_string());
            assert!(names || report.contains("nothing connects"), "{what}: {report}");
            assert_eq!(truth_of(&contents(dir)), truth_of(&before), "{what}: it was changed");
            Outcome::Refused
        }
    }
}

/// Asserts that the log is a single line that names a file and a remedy, and is not a panic.
fn assert_refusal(log: &str, dir: &Path, what: &str) {
    let lines: Vec<&str> = log.lines().collect();
    let [line] = lines[..] else { panic!("{what}: one line was expected:\n{log}") };
    let names = line.contains(" ERROR ") && line.contains(&dir.display().to_string());
    let way_out = ["put it back", "put the right one back", "restore a backup", "start again"];
    let way_out = way_out.iter().any(|words| line.contains(words));
    assert!(names && way_out && !line.contains("panicked at"), "{what}: {line}");
}

fn assert_told_again(service: &Service, history: &History, chance: &mut TestRng, what: &str) {
    assert_totals(service, history, what);
    let site = Site::of(service);
    let crowd = Crowd::new(&site, history);
    for _ in 0..SAMPLE {
        let member = history.take_any(chance).expect("no other asks");
        crowd.come_back(member);
        history.release(&[member]);
    }
    if let Some(repair) = history.take_repair(chance) {
        crowd.ask_about(&repair);
        history.release(&repair.members);
    }
}

/// Damages a file, and returns whether it changed.
fn damage(dir: &Path, file: &Path, harm: Harm, chance: &mut TestRng, other: &Path) -> bool {
    let path = dir.join(file);
    let before = fs::read(&path).unwrap();
    let length = before.len();
    if length == 0 && harm != Harm::Delete {
        return false;
    }
    let mut bytes = before.clone();
    match harm {
        Harm::CutByte => bytes.truncate(length - 1),
        Harm::CutTail => bytes.truncate(length.saturating_sub(1000)),
        Harm::CutHalf => bytes.truncate(length / 2),
        Harm::FlipBit => bytes[chance.below(length)] ^= 1 << chance.below(8),
        Harm::ZeroPage => {
            let page = chance.below(length) / 4096 * 4096;
            bytes[page..length.min(page + 4096)].fill(0);
        }
        Harm::Delete => {
            fs::remove_file(path).unwrap();
            return true;
        }
        Harm::Swap => match fs::read(other.join(file)) {
            Ok(theirs) => bytes = theirs,
            Err(_) => return false,
        },
    }
    fs::write(&path, &bytes).unwrap();
    bytes != before
}

/// Runs `EMNetChain check`, and returns its exit code and all its output.
pub(crate) fn check(dir: &Path) -> (i32, String) {
    let mut check = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = check.args(["check", "--data-dir"]).arg(dir).env_clear().finish();
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8(said).expect("it speaks text");
    assert!(!said.trim().is_empty(), "the check says something");
    (output.status.code().expect("it ends by itself"), said)
}

fn start(dir: &Path) -> Service {
    let arguments = arguments();
    Service::start(dir, &arguments.iter().map(String::as_str).collect::<Vec<_>>())
}

fn arguments() -> Vec<String> {
    UNHURRIED.iter().chain(&EMNET).map(|text| (*text).to_owned()).collect()
}

/// Every file below a directory, by its path from there, sorted.
fn files_below(dir: &Path) -> Vec<PathBuf> {
    contents(dir).into_keys().collect()
}

/// Returns the contents of every file below a directory. Skips files that are deleted meanwhile.
pub(crate) fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![dir.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if let Ok(bytes) = fs::read(&path) {
                found.insert(path.strip_prefix(dir).unwrap().to_owned(), bytes);
            }
        }
    }
    found
}

/// Returns the files that a refused start must not change. That excludes the lock file, and the
/// image, which is only a cache and which sled modifies even when it is only read.
fn truth_of(contents: &BTreeMap<PathBuf, Vec<u8>>) -> BTreeMap<&PathBuf, &Vec<u8>> {
    let is_truth = |path: &Path| !path.ends_with("LOCK") && !path.starts_with("registry");
    contents.iter().filter(|(path, _)| is_truth(path)).collect()
}

fn ends_with(path: &Path, ending: &str) -> bool {
    path.to_string_lossy().ends_with(ending)
}

fn copy_of(dir: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    copy_dir(dir, copy.path());
    copy
}

/// Copies a directory recursively, including empty subdirectories.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_dir(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}
