//! Files and folders far beyond a limit are refused within a second of CPU time, and under a cap on
//! memory. The files are sparse.

use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

use tempfile::TempDir;

use crate::support::{Finish as _, Service};

const HUGE: u64 = 5_000_000_000;

/// Runs the program in `dir`, and expects its exit code and a part of its output. The kernel kills
/// it after a second of CPU time, and refuses it more than 256 MiB of data.
#[track_caller]
fn expect_within_limits(dir: &Path, line: &str, code: i32, expected: &str) {
    let mut shell = Command::new("/bin/sh");
    let script = format!("ulimit -c 0; ulimit -t 1; ulimit -d 262144; exec \"$0\" {line}");
    shell.args(["-c", &script]).arg(env!("CARGO_BIN_EXE_EMNetChain"));
    let output = shell.env_clear().env("TMPDIR", dir).current_dir(dir).finish();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line:.80}: {}: {said:.2000}", output.status);
    assert!(said.contains(expected) && said.len() < 8000, "{line:.80}: {said:.2000}");
}

fn resize(path: &Path, bytes: u64) {
    let file = File::options().create(true).append(true).open(path).unwrap();
    file.set_len(bytes).unwrap();
}

/// Returns a folder that holds `data`, the directory of a stopped instance.
fn stopped_instance() -> TempDir {
    let dir = TempDir::new().unwrap();
    let mut service = Service::start(&dir.path().join("data"), &[]);
    service.wait_ready();
    assert!(service.stop().success());
    dir
}

#[test]
fn a_huge_file_of_a_data_directory_is_refused_by_check_backup_and_start() {
    let start = "--chain-addr 127.0.0.1:0 --dis-addr 127.0.0.1:0 --http-addr 127.0.0.1:0";
    for (file, expected) in [
        ("raft/00000000000000000000.wal", "a crash leaves less than 256 MiB"),
        ("identity.json", "larger than 64 KiB"),
        ("REFUSED", "REFUSED"),
    ] {
        let dir = stopped_instance();
        resize(&dir.path().join("data").join(file), HUGE);
        let backup_code = if file == "REFUSED" { 0 } else { 78 };
        for (line, code) in [("check", 78), ("backup it.backup", backup_code), (start, 78)] {
            let expected = if code == 0 { "it.backup" } else { expected };
            expect_within_limits(dir.path(), &format!("{line} --data-dir data"), code, expected);
        }
    }
}

#[test]
fn zeros_at_the_end_of_the_log_are_no_damage() {
    let dir = stopped_instance();
    resize(&dir.path().join("data/raft/00000000000000000000.wal"), 3 << 20);
    expect_within_limits(dir.path(), "check --data-dir data", 0, "raft log: whole");
}

#[test]
fn a_huge_file_of_the_image_is_neither_copied_nor_read() {
    for file in ["conf", "snap.00000000FFFFFFFF", "blobs/1"] {
        let dir = stopped_instance();
        resize(&dir.path().join("data/registry").join(file), HUGE);
        let expected = "more than sled writes; nothing is lost";
        expect_within_limits(dir.path(), "check --data-dir data", 0, expected);
        expect_within_limits(dir.path(), "backup it.backup --data-dir data", 0, "it.backup");
        Service::start(&dir.path().join("data"), &[]).expect_log("more than sled writes");
    }
}

#[test]
fn a_huge_backup_or_snapshot_is_read_only_up_to_its_damage() {
    let dir = stopped_instance();
    expect_within_limits(dir.path(), "backup it.backup --data-dir data", 0, "it.backup");
    resize(&dir.path().join("it.backup"), HUGE);
    let expected = "something follows its end";
    expect_within_limits(dir.path(), "restore it.backup --data-dir new", 78, expected);
    expect_within_limits(dir.path(), "restore /dev/zero --data-dir new", 78, "does not begin");
    fs::rename(dir.path().join("it.backup"), dir.path().join("data/snapshot/1.snap")).unwrap();
    expect_within_limits(dir.path(), "check --data-dir data", 78, expected);
}

/// Expects that `send` refuses its arguments without hashing the file `huge`, which comes first.
#[track_caller]
fn expect_unsent(dir: &TempDir, arguments: &str, expected: &str) {
    resize(&dir.path().join("huge"), HUGE);
    // The command must fail before it connects, so this listener never has to answer.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("send emnet://{}/files huge {arguments}", listener.local_addr().unwrap());
    expect_within_limits(dir.path(), &line, 2, expected);
}

#[test]
fn send_refuses_a_long_name_or_a_deep_folder_before_it_hashes() {
    let dir = TempDir::new().unwrap();
    expect_unsent(&dir, &format!("--save-as {}", "x".repeat(1025)), "longer than 1024 bytes");
    fs::create_dir_all(dir.path().join("d/".repeat(34))).unwrap();
    expect_unsent(&dir, "d", "nested more than 32 deep");
}

#[test]
#[ignore = "slow"]
fn send_refuses_too_many_files_or_too_long_a_list_before_it_hashes() {
    for (files, name_bytes, expected) in
        [(100_001, 6, "more than 100,000 files"), (58_000, 255, "list of files is larger")]
    {
        let dir = TempDir::new().unwrap();
        fs::create_dir(dir.path().join("many")).unwrap();
        let path = |number: u32| dir.path().join(format!("many/{number:x<name_bytes$}"));
        for number in 0..files {
            // A hard link is much quicker to make than a file.
            match number % 1000 {
                0 => drop(File::create(path(number)).unwrap()),
                rest => fs::hard_link(path(number - rest), path(number)).unwrap(),
            }
        }
        expect_unsent(&dir, "many", expected);
    }
}
