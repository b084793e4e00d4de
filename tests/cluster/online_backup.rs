//! Backups of running instances: their contents, and the handling of failed or partial downloads.

#![allow(clippy::print_stderr, reason = "figures are for people")]

use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    thread,
};

use tempfile::TempDir;

use crate::support::{
    Client, Finish as _, Member, PATIENCE, Service, TestRng, chain,
    cluster::{Cluster, wait_for_clients},
    crowd::{Crowd, UNHURRIED},
    eventually,
    history::History,
    process::signal,
    site::Site,
    told,
};

/// The node id of a restored instance.
const NEW_NODE: [&str; 2] = ["--node-id", "11"];

/// Returns the command `EMNetChain backup FILE` for the instance at `at`, with `more` arguments.
fn backup(at: SocketAddr, file: &Path, more: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.arg("backup").arg(file).args(["--http-addr", &at.to_string()]).args(more);
    command.env_clear();
    command
}

/// Asserts that the command succeeded, and returns its output line without the file name.
#[track_caller]
fn done(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    let line = String::from_utf8(output.stdout.clone()).unwrap();
    line.trim_end().split_once(": ").expect("a name and what it holds").1.to_owned()
}

/// Asserts that the command exited with `code`, and printed one error line with all `words`.
#[track_caller]
fn refused(output: &Output, code: i32, words: &[&str]) {
    let line = std::str::from_utf8(&output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}");
    assert_eq!((line.lines().count(), output.stdout.len()), (1, 0), "{line}");
    for word in words {
        assert!(line.contains(word), "{word:?} in {line}");
    }
}

/// Restores a backup and starts it. Returns the instance and the summary that `restore` printed.
fn restore(file: &Path, dir: &Path) -> (Service, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.arg("restore").arg(file).arg("--data-dir").arg(dir).args(NEW_NODE).env_clear();
    let held = done(&command.finish());
    let (_, held) = held.split_once(", node 11, ").expect("whose it is");
    (Service::start(dir, &[&NEW_NODE[..], &UNHURRIED[..]].concat()), held.to_owned())
}

fn http(service: &Service) -> SocketAddr {
    service.address("HTTP")
}

const KEPT: &str = "emnetchain_backup_timestamp_seconds";

#[test]
#[ignore = "slow"]
fn a_backup_under_load_contains_all_earlier_answers() {
    let cluster = Cluster::start(&UNHURRIED);
    let room = TempDir::new().unwrap();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let (site, history) = (Site::of(cluster.at(leader)), History::default());
    let crowd = Crowd::new(&site, &history);
    let mut chance = TestRng::new();
    let mut made = Vec::new();
    // The timeout is for each answer, because their rate depends on the machine.
    let wait_for_answers = |more: u64| {
        let before = history.count();
        for count in before..before + more {
            eventually("clients are answered", || (history.count() > count).then_some(()));
        }
    };
    let (_, _tip) = crowd.work_while(&mut chance, || {
        // Let enough clients join that some keep their neighbours until the test ends.
        wait_for_answers(300);
        for (round, from) in [follower, leader, follower].into_iter().enumerate() {
            wait_for_answers(150);
            let told = history.settled_as_told();
            let file = room.path().join(format!("{round}.backup"));
            let count = history.count();
            let line = done(&backup(http(cluster.at(from)), &file, &[]).finish());
            let meanwhile = history.count() - count;
            eprintln!("{line}; {meanwhile} answers while it was made");
            made.push((file, line, told));
            assert!(cluster.at(from).metric(KEPT) > 1_600_000_000.0);
        }
        wait_for_answers(50);
    });
    cluster.assert_equal_registries();
    let lives = "emnetchain_lives_total";
    cluster.ids().for_each(|id| assert_eq!(cluster.at(id).metric(lives), 1.0, "nothing was hurt"));
    for (file, line, told) in made {
        let (restored, held) = restore(&file, &file.with_extension("dir"));
        assert_eq!(held, line, "restored is what was backed up");
        // Compare only the clients whose neighbours no repair has changed since.
        let same = told.iter().filter(|(member, told)| history.expected(*member) == *told);
        let same: Vec<_> = same.collect();
        assert!(same.len() >= 10, "{} of {} stayed", same.len(), told.len());
        for (member, told) in same {
            let mut again = Client::say(restored.chain(), member.connect());
            assert_eq!(again.rest(), *told, "client {}", member.0);
        }
    }
}

#[test]
fn a_backup_from_a_lagging_follower_is_up_to_date() {
    let cluster = Cluster::start(&UNHURRIED);
    let room = TempDir::new().unwrap();
    let (leader, follower) = (cluster.leader(), cluster.followers()[0]);
    let members: Vec<Member> = (0..40).map(Member).collect();
    let mut tip = chain(cluster.at(leader), &members[..2]);
    wait_for_clients(cluster.at(follower), 2);
    cluster.at(follower).signal("STOP");
    for pair in members[1..].windows(2) {
        let mut newcomer = Client::say(cluster.at(leader).chain(), pair[1].connect());
        assert_eq!(newcomer.object(), told("tail", &pair[0].head()));
        assert_eq!(tip.rest(), told("head", &pair[1].tail()));
        tip = newcomer;
    }
    // Send the request while the follower is frozen, so that it arrives before the catch-up.
    let mut asking = TcpStream::connect(http(cluster.at(follower))).unwrap();
    asking.set_read_timeout(Some(PATIENCE)).unwrap();
    let token = cluster.at(follower).admin_header();
    let request = format!("GET /api/v1/backup HTTP/1.1\r\nhost: localhost\r\n{token}\r\n");
    asking.write_all(request.as_bytes()).unwrap();
    cluster.at(follower).signal("CONT");
    let mut answer = Vec::new();
    asking.read_to_end(&mut answer).unwrap();
    let head = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
    assert!(answer.starts_with(b"HTTP/1.1 200 "), "{}", String::from_utf8_lossy(&answer[..head]));
    let file = room.path().join("it.backup");
    fs::write(&file, &answer[head..]).unwrap();
    let (restored, held) = restore(&file, &room.path().join("new"));
    assert!(held.contains(", 40 clients, 39 links, "), "{held}");
    for three in members.windows(3) {
        let mut again = Client::say(restored.chain(), three[1].connect());
        assert_eq!(again.rest(), told("tail", &three[0].head()) + &told("head", &three[2].tail()));
    }
}

/// A fault that the proxy injects into the body of a response.
#[derive(Clone, Copy)]
enum Way {
    /// The connection closes after this many bytes.
    Cut(usize),
    /// The connection stalls after this many bytes.
    Hung(usize),
    /// One bit is flipped in the byte at this offset.
    Flipped(usize),
}

/// Starts a proxy for one download, which injects `way` into the response. Returns its address.
fn spoil(to: SocketAddr, way: Way) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let mut request = [0; 4096];
        let (mut probe, _) = listener.accept().unwrap();
        assert!(probe.read(&mut request).unwrap() > 0);
        probe.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n").unwrap();
        let (mut near, _) = listener.accept().unwrap();
        let mut far = TcpStream::connect(to).unwrap();
        far.set_read_timeout(Some(PATIENCE)).unwrap();
        let count = near.read(&mut request).unwrap();
        far.write_all(&request[..count]).unwrap();
        let mut answer = Vec::new();
        far.read_to_end(&mut answer).unwrap();
        let head = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap() + 4;
        let whole = answer.len();
        let count = match way {
            Way::Cut(at) | Way::Hung(at) => head + at,
            Way::Flipped(at) => {
                answer[head + at] ^= 4;
                whole
            }
        };
        assert!(count <= whole, "the backup is as long as that");
        near.write_all(&answer[..count]).unwrap();
        if let Way::Hung(_) = way {
            // Keep the connection open until the client closes it.
            drop(near.read(&mut request));
        }
    });
    address
}

fn names(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn a_truncated_or_corrupt_backup_download_leaves_no_file() {
    let room = TempDir::new().unwrap();
    let [data, files] = ["data", "files"].map(|name| room.path().join(name));
    fs::create_dir(&files).unwrap();
    let file = files.join("it.backup");
    let service = Service::start(&data, &UNHURRIED);
    let _tip = chain(&service, &[Member(0), Member(1), Member(2)]);
    // The command finds the token by itself only for the instance's own address.
    let token = format!("--admin-token-file={}", data.join("admin.token").display());
    for at in [0, 1, 100] {
        let output = backup(spoil(http(&service), Way::Cut(at)), &file, &[&token]).finish();
        let taken = format!("failed after {at} of ");
        refused(&output, 69, &[&taken, "no backup was made"]);
        let output = backup(spoil(http(&service), Way::Flipped(at)), &file, &[&token]).finish();
        refused(&output, 78, &["it.backup", "was discarded; repeat", "no backup was made"]);
    }
    assert_eq!(names(&files), Vec::<PathBuf>::new());
    // An interrupted backup command deletes its temporary file.
    let way = Way::Hung(50);
    let mut waiting: Child = backup(spoil(http(&service), way), &file, &[&token])
        .stderr(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("the draft is there", || {
        let found = names(&files).pop()?;
        (fs::metadata(found).ok()?.len() == 50).then_some(())
    });
    assert!(!file.exists(), "it has its name only when it is whole");
    signal(&waiting, "TERM");
    eventually("it ends", || waiting.try_wait().unwrap());
    refused(
        &waiting.wait_with_output().unwrap(),
        69,
        &["interrupted by a signal", "no backup was made"],
    );
    assert_eq!(names(&files), Vec::<PathBuf>::new());
    assert_eq!(service.metric(KEPT), 0.0, "no operator has a backup");
    done(&backup(http(&service), &file, &[]).finish());
    assert_eq!(names(&files), [file]);
}

#[test]
fn a_failed_backup_reports_its_cause_and_remedy() {
    let room = TempDir::new().unwrap();
    let path = |name: &str| room.path().join(name);
    let file = path("it.backup");
    let secret = |name: &str, text: &str| {
        fs::write(path(name), text).unwrap();
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o600)).unwrap();
        path(name).to_str().unwrap().to_owned()
    };
    let (right, wrong) = (secret("right", "open sesame"), secret("wrong", "open barley"));
    let service = Service::start(&path("data"), &["--admin-token-file", &right]);
    let ask = |more: &[&str]| backup(http(&service), &file, more).finish();
    refused(
        &ask(&["--admin-token-file", &wrong]),
        69,
        &["invalid admin token; pass --admin-token-file FILE"],
    );
    assert!(!file.exists());
    done(&ask(&["--admin-token-file", &right]));
    let before = fs::read(&file).unwrap();
    refused(&ask(&[]), 2, &["it.backup", "nothing is overwritten"]);
    assert_eq!(fs::read(&file).unwrap(), before);

    let nowhere = path("no/such/dir");
    refused(&backup(http(&service), &nowhere, &[]).finish(), 74, &["no/such/dir"]);
    let nowhere = "127.0.0.1:1".parse().unwrap();
    let output = backup(nowhere, &path("other"), &[]).finish();
    refused(&output, 69, &["cannot connect to", "no backup was made"]);
    assert!(!path("other").exists());

    // Only the flag `--data-dir` selects an offline backup. The environment variable does not.
    let mut by_variable = backup(http(&service), &path("by variable"), &[]);
    by_variable.env("EMNETCHAIN_DATA_DIR", path("data"));
    by_variable.env("EMNETCHAIN_ADMIN_TOKEN_FILE", &right);
    done(&by_variable.finish());
}

#[test]
#[ignore = "slow"]
fn an_online_backup_is_refused_without_a_leader() {
    let mut cluster = Cluster::start(&[]);
    let room = TempDir::new().unwrap();
    let tip = chain(cluster.at(1), &[Member(0), Member(1)]);
    wait_for_clients(cluster.at(3), 2);
    drop(tip);
    [1, 2].into_iter().for_each(|id| cluster.kill(id));
    let file = room.path().join("it.backup");
    let output = backup(http(cluster.at(3)), &file, &[]).finish();
    refused(&output, 69, &["the cluster has no leader", "--data-dir", "no backup was made"]);
    assert!(!file.exists());
}
