//! Full disks, and data directories that are in use, foreign or missing. The process must name the
//! file and the problem in one line and exit with the right code. It must not have sent any
//! response that it could not store.

use std::{
    fs,
    path::Path,
    process::{Command, ExitStatus},
    thread,
    time::Duration,
};

use emnetchain_common::base::{
    clock,
    ids::{ClusterId, InstanceId},
};
use emnetchain_service::storage::DataDir;
use tempfile::TempDir;

use super::{
    crowd::{Crowd, UNHURRIED, assert_all_is_as_told},
    damage::check,
    history::History,
    site::Site,
};
use crate::support::{Service, TestRng, eventually};

/// The time limit from the first failed write to the exit, which takes a second on an idle machine.
pub(crate) const LEAVING: Duration = Duration::from_secs(5);

/// A shell script that simulates a full disk by limiting files to `$0` blocks of 512 bytes. It
/// ignores SIGXFSZ, so that a write fails with an error instead of killing the process.
const SHORT_FILES: &str = r#"trap "" XFSZ; ulimit -f "$0"; exec "$@""#;

#[test]
#[ignore = "slow"]
fn a_full_disk_stops_the_service_and_loses_no_acknowledged_data() {
    let mut chance = TestRng::new();
    for kib in [32, 100, 250] {
        let dir = TempDir::new().unwrap();
        let blocks = (2 * kib).to_string();
        let full = ["sh", "-c", SHORT_FILES, &blocks];
        let limited = start_through(&full, dir.path()).expect("an empty directory fits");
        serve_until_it_fails(limited, dir.path(), &mut chance, |service| {
            // While the disk is still full, a restart fails at once and damages nothing.
            let (status, log) = start_through(&full, dir.path()).expect_err("it cannot write");
            assert_disk_failed(status, &log, dir.path());
            service.start_again()
        });
    }
}

/// Serves clients until the disk fails, and continues with the service that `renew` starts. Checks
/// that every earlier response still holds.
pub(crate) fn serve_until_it_fails(
    mut service: Service,
    dir: &Path,
    chance: &mut TestRng,
    renew: impl FnOnce(&Service) -> Service,
) {
    let (site, history) = (Site::of(&service), History::default());
    let crowd = Crowd::new(&site, &history);
    let mut renewed = None;
    let (_, _tip) = crowd.work_while(chance, || {
        site.may_fail();
        // Limit the number of responses, not the time, which depends on the machine's speed.
        let has_failed = || service.log().contains(" ERROR ");
        while !has_failed() {
            let next = history.count() + 100;
            assert!(next < 50_000, "the disk never failed");
            let has_progressed = || has_failed() || history.count() >= next;
            eventually("clients are answered or the disk fails", || has_progressed().then_some(()));
        }
        let began = clock::now();
        let status = service.wait();
        let took = clock::now() - began;
        assert!(took < LEAVING, "it took {took:?} to leave");
        let log = service.log();
        assert_disk_failed(status, &log, dir);
        let told = history.count();
        eprintln!("failed after {told} answers: {}", log.lines().last().unwrap_or_default());
        assert!(told >= 20, "too few answers before the disk failed: {told}");
        let service = renew(&service);
        site.mark_up(&service);
        let enough = history.count() + 50;
        eventually("clients are served again", || (history.count() >= enough).then_some(()));
        renewed = Some(service);
    });
    assert_all_is_as_told(&renewed.expect("it was started"), &site, &history);
}

/// Asserts exit code 74 and a line that says what failed on which file.
pub(crate) fn assert_disk_failed(status: ExitStatus, log: &str, dir: &Path) {
    assert_eq!(status.code(), Some(74), "{status}\n{log}");
    let line = log.lines().find(|line| line.contains(" ERROR ")).expect("it says why");
    assert!(line.contains(&dir.display().to_string()), "{line}");
    let reasons = ["File too large", "No space left on device", "Input/output error"];
    assert!(reasons.iter().any(|reason| line.contains(reason)), "{line}");
    assert!(!log.contains("panicked"), "{log}");
}

pub(crate) fn start_through(wrapper: &[&str], dir: &Path) -> Result<Service, (ExitStatus, String)> {
    let arguments = UNHURRIED.map(str::to_owned).to_vec();
    Service::try_start_through(wrapper, dir, arguments)
}

#[test]
fn a_directory_in_use_is_refused() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (status, log) = Service::try_start(dir.path(), Vec::new()).expect_err("it is taken");
    assert_eq!(status.code(), Some(78), "{log}");
    assert_one_line(&log, dir.path(), "another process holds this data directory");
    let (code, said) = check(dir.path());
    assert_eq!(code, 78);
    assert_one_line(&said, dir.path(), "another process holds this data directory");
    service.wait_ready(); // the first process is unaffected
}

/// A child process shares its parent's descriptors, and so their locks, until it calls `exec`.
#[test]
fn a_data_directory_can_be_relocked_while_processes_are_spawned() {
    let dir = TempDir::new().unwrap();
    thread::scope(|scope| {
        let spawner = scope.spawn(|| {
            (0..50).for_each(|_| {
                assert!(Command::new("/bin/sh").args(["-c", ":"]).status().unwrap().success())
            });
        });
        while !spawner.is_finished() {
            DataDir::open(dir.path(), InstanceId(1), Some(ClusterId(7))).unwrap();
        }
    });
}

#[test]
fn another_instances_directory_is_refused() {
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(dir.path(), &[]);
    service.stop();
    let arguments = ["--node-id", "2"].map(str::to_owned).to_vec();
    let (status, log) = Service::try_start(dir.path(), arguments).expect_err("it is node 1's");
    assert_eq!(status.code(), Some(78), "{log}");
    assert_one_line(&log, dir.path(), "belongs to node 1, not to node 2");
    service.start_again().wait_ready();
}

#[test]
#[ignore = "needs Linux"]
fn a_data_directory_that_cannot_be_created_is_reported() {
    let temp = TempDir::new().unwrap();
    let file = temp.path().join("file");
    fs::write(&file, "a person's letters").unwrap();
    for path in [&file, &file.join("below"), Path::new("/proc/emnetchain-data")] {
        let (status, log) = Service::try_start(path, Vec::new()).expect_err("no place for data");
        assert_eq!(status.code(), Some(74), "{log}");
        assert_one_line(&log, path, "create the data directory ");
    }
    assert_eq!(fs::read_to_string(&file).unwrap(), "a person's letters");
}

#[test]
fn check_reports_a_missing_data_directory_and_creates_nothing() {
    let temp = TempDir::new().unwrap();
    for path in [temp.path(), &temp.path().join("nothing")] {
        let (code, said) = check(path);
        assert_eq!(code, 78, "{said}");
        assert_one_line(&said, path, "no identity.json: this is no data directory");
    }
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
}

fn assert_one_line(log: &str, path: &Path, what: &str) {
    assert_eq!(log.lines().count(), 1, "{log}");
    assert!(log.contains(&path.display().to_string()) && log.contains(what), "{log}");
    assert_eq!(log.matches("os error").count() / 2, 0, "told twice: {log}");
}
