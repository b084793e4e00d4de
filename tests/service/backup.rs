//! Moves a registry to another data directory with `backup` and `restore`, and reconnects clients.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};

use tempfile::TempDir;

use crate::support::{
    self, Client, Finish as _, Member, Service, chain, process::signal, reconnect, repaired, told,
};

/// The node id of the instance that is restored.
const NEW_NODE: [&str; 2] = ["--node-id", "9"];

/// Runs `EMNetChain WORD FILE --data-dir DIR`, followed by the arguments in `more`.
fn run(word: &str, file: &Path, dir: &Path, more: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.arg(word).arg(file).arg("--data-dir").arg(dir).args(more).env_clear();
    command.finish()
}

#[track_caller]
fn done(output: &Output) -> String {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// Asserts that a command exited with `code`, and printed one error line that contains all `words`.
#[track_caller]
fn refused(output: &Output, code: i32, words: &[&str]) {
    let line = std::str::from_utf8(&output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}");
    assert_eq!((line.lines().count(), output.stdout.len()), (1, 0), "{line}");
    for word in words {
        assert!(line.contains(word), "{word:?} in {line}");
    }
}

/// Every file below a directory, and its bytes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    found
}

/// Links four clients, stops the instance with `end`, and restores its backup into a new directory.
fn a_chain_moves(end: impl Fn(&mut Service)) {
    let room = TempDir::new().unwrap();
    let [old, new, file] = ["old", "new", "it.backup"].map(|name| room.path().join(name));
    let members: Vec<Member> = (0..4).map(Member).collect();
    let mut service = Service::start(&old, &[]);
    let waiting = chain(&service, &members);
    end(&mut service);
    drop(waiting);

    let before = contents(&old);
    let line = done(&run("backup", &file, &old, &[]));
    let start = format!("{}: entries through ", file.display());
    assert!(line.starts_with(&start) && line.lines().count() == 1, "{line}");
    let (_, held) = line.trim_end().split_once(": ").unwrap();
    assert!(held.contains(", 4 clients, 3 links, checksum "), "{line}");
    assert!(contents(&old) == before, "a backup changes nothing");

    let line = done(&run("restore", &file, &new, &NEW_NODE));
    assert!(line.starts_with(&format!("{}: cluster ", new.display())), "{line}");
    assert!(line.ends_with(&format!(", node 9, {held}\n")), "{line}");

    let service = Service::start(&new, &[&NEW_NODE[..], &["--resume-grace", "1h"]].concat());
    // A client that reconnects gets the same partners as before.
    let mut middle = Client::say(service.chain(), members[1].connect());
    assert_eq!(middle.rest(), told("tail", &members[0].head()) + &told("head", &members[2].tail()));
    // The tip reconnects, keeps waiting, and is linked with the next newcomer.
    let mut tip = Client::say(service.chain(), members[3].connect());
    assert_eq!(tip.object(), told("tail", &members[2].head()));
    let mut newcomer = Client::say(service.chain(), Member(4).connect());
    assert_eq!(newcomer.object(), told("tail", &members[3].head()));
    assert_eq!(tip.rest(), told("head", &Member(4).tail()));
    // The restored directory survives `kill -9` like any data directory.
    let service = service.kill_and_restart();
    let mut tip = Client::say(service.chain(), members[3].connect());
    assert_eq!(tip.rest(), told("tail", &members[2].head()) + &told("head", &Member(4).tail()));
}

#[test]
fn a_backup_taken_after_a_graceful_stop_restores_the_chain() {
    a_chain_moves(|service| assert!(service.stop().success()));
}

#[test]
fn a_backup_taken_after_kill_9_restores_the_chain() {
    a_chain_moves(Service::kill);
}

#[test]
fn invalid_backup_and_restore_commands_are_refused() {
    let room = TempDir::new().unwrap();
    let [old, new, file] = ["old", "new", "it.backup"].map(|name| room.path().join(name));
    let mut service = Service::start(&old, &[]);
    drop(chain(&service, &[Member(0), Member(1)]));
    refused(&run("backup", &file, &old, &[]), 78, &["old", "stop that one", "leave out --data"]);
    service.kill();
    refused(&run("backup", &file, &room.path().join("no"), &[]), 78, &["identity.json"]);
    refused(&run("backup", &room.path().join("no/it"), &old, &[]), 74, &["no/it: "]);
    done(&run("backup", &file, &old, &[]));
    refused(&run("backup", &file, &old, &[]), 2, &["it.backup", "nothing is overwritten"]);
    refused(&run("restore", &file, &old, &[]), 2, &["old", "nothing is overwritten"]);
    refused(&run("restore", &new, &new, &[]), 2, &["new", "no such file"]);
    refused(&run("restore", &file, &new, &["--node-id", "0"]), 2, &["--node-id"]);

    let whole = fs::read(&file).unwrap();
    for at in 0..8 {
        let at = at * (whole.len() - 1) / 7;
        let mut flipped = whole.clone();
        flipped[at] ^= 4;
        for bytes in [&flipped[..], &whole[..at]] {
            fs::write(&file, bytes).unwrap();
            refused(&run("restore", &file, &new, &[]), 78, &["it.backup"]);
            assert!(!new.exists());
        }
    }
    fs::write(&file, &whole).unwrap();
    done(&run("restore", &file, &new, &[]));
    // The restored directory refuses any node id but the default id that it was restored with.
    let other = Service::try_start(&new, NEW_NODE.map(str::to_owned).to_vec());
    assert_eq!(other.unwrap_err().0.code(), Some(78));
    drop(Service::start(&new, &[]));
}

#[test]
fn a_backup_is_restored_from_a_pipe() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    for backup in ["v0.2.0/chain.backup", "rules-2/chain.backup"].map(|it| fixtures.join(it)) {
        let room = TempDir::new().unwrap();
        let pipe = |source: &str| {
            let script = format!("{source} | \"$0\" restore /dev/stdin --data-dir new");
            let mut shell = Command::new("/bin/sh");
            shell.args(["-c", &script, env!("CARGO_BIN_EXE_EMNetChain")]).arg(&backup);
            shell.current_dir(&room).finish()
        };
        refused(&pipe("head -c 100 \"$1\""), 78, &["it is cut short"]);
        // The first read ends within the number of the format.
        let piped = done(&pipe("{ head -c 9 \"$1\"; sleep 0.2; tail -c +10 \"$1\"; }"));
        let direct = done(&run("restore", &backup, &room.path().join("direct"), &[]));
        assert_eq!(piped.split_once(", ").unwrap().1, direct.split_once(", ").unwrap().1);
        assert_eq!(done(&check(&room.path().join("new"))).matches("whole").count(), 2);
    }
}

fn check(dir: &Path) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["check", "--data-dir"]).arg(dir).env_clear().finish()
}

/// After a snapshot's installation, as after a restore, the image is written anew.
#[test]
fn an_image_that_a_kill_left_unfinished_passes_the_check() {
    let backup = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/rules-2/chain.backup");
    let room = TempDir::new().unwrap();
    let new = room.path().join("new");
    done(&run("restore", &backup, &new, &[]));
    drop(sled::open(new.join("registry")).unwrap());
    assert!(done(&check(&new)).contains("nothing is lost"));

    let snapshot = names(&new.join("snapshot")).remove(0);
    let whole = fs::read(&snapshot).unwrap();
    fs::remove_file(&snapshot).unwrap();
    let lost = check(&new);
    assert_eq!(lost.status.code(), Some(78), "{lost:?}");
    assert!(!String::from_utf8_lossy(&lost.stdout).contains("nothing is lost"), "{lost:?}");

    fs::write(&snapshot, whole).unwrap();
    Service::start(&new, &[]).wait_ready();
}

/// Starts a command that copies the image of a data directory into `scratch`. The copy blocks
/// forever, because one of the files is a FIFO without a writer.
fn hanging(words: &[&str], dir: &Path, scratch: &Path) -> Child {
    let pipe = dir.join("registry/pipe");
    if !pipe.exists() {
        support::make_fifo(&pipe);
    }
    let known = names(scratch);
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(words).arg("--data-dir").arg(dir).env_clear().env("TMPDIR", scratch);
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    support::eventually("it copies", || {
        let new = names(scratch).into_iter().find(|path| !known.contains(path))?;
        new.join("registry").exists().then_some(())
    });
    child
}

fn names(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn an_interrupted_command_leaves_no_copy_behind() {
    let room = TempDir::new().unwrap();
    let [one, other, scratch, file] =
        ["one", "other", "scratch", "it.backup"].map(|name| room.path().join(name));
    fs::create_dir(&scratch).unwrap();
    for dir in [&one, &other] {
        assert!(Service::start(dir, &[]).stop().success());
    }
    let whole = names(room.path()).len();
    let backup = ["backup", file.to_str().unwrap()];
    for (words, undone) in [(&["check"][..], "nothing was checked"), (&backup, "no backup")] {
        for by in ["TERM", "INT"] {
            let command = hanging(words, &one, &scratch);
            signal(&command, by);
            refused(&support::output_of(command), 69, &["interrupted", undone]);
            assert_eq!(names(&scratch), Vec::<PathBuf>::new(), "{words:?} {by}");
            assert_eq!(names(room.path()).len(), whole, "{words:?} {by}");
        }
    }
    // A killed command leaves its copy. The next command removes it, but no copy in use.
    let killed = hanging(&["check"], &one, &scratch);
    signal(&killed, "KILL");
    support::output_of(killed);
    let left = names(&scratch);
    let running = hanging(&["check"], &other, &scratch);
    let used = names(&scratch);
    assert!(left.len() == 1 && used.len() == 1 && left != used, "{left:?} {used:?}");
    fs::remove_file(one.join("registry/pipe")).unwrap();
    let mut check = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    check.args(["check", "--data-dir"]).arg(&one).env_clear().env("TMPDIR", &scratch);
    done(&check.finish());
    assert_eq!(names(&scratch), used);
    signal(&running, "TERM");
    support::output_of(running);
    assert_eq!(names(&scratch), Vec::<PathBuf>::new());
}

/// Version 0.2.0 made this backup of three instances. It holds five clients, a pending repair
/// request, a finished repair and an EMNet entry.
#[test]
fn a_backup_of_version_0_2_0_restores_its_links_and_repairs() {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v0.2.0");
    let room = TempDir::new().unwrap();
    let new = room.path().join("new");
    let said = done(&run("restore", &fixtures.join("chain.backup"), &new, &NEW_NODE));
    assert!(said.contains("entries through 20, 5 clients, 4 links, checksum 56fa2a95"), "{said}");
    let emnet = ["--emnet-addr", "127.0.0.1:0"];
    let mut service = Service::start(&new, &[NEW_NODE, emnet].concat());
    support::eventually("it serves", || (service.get("/readyz").0 == 200).then_some(()));

    // Check the pending repair first, because it expires after the resume grace.
    let mut waits = Client::say(service.repair(), reconnect("waits", "127.0.0.1:31002"));
    let mut second = Client::say(service.repair(), reconnect("waits", "127.0.0.1:31003"));
    assert_eq!(second.rest(), repaired("127.0.0.1:31002"));
    assert_eq!(waits.rest(), repaired("127.0.0.1:31003"));
    let mut answered = Client::say(service.repair(), reconnect("done", "127.0.0.1:31000"));
    assert_eq!(answered.rest(), repaired("127.0.0.1:31001"));
    let [head, tail] = [|n: u16| 20_000 + 2 * n, |n: u16| 20_001 + 2 * n];
    let at = |port: u16| format!("127.0.0.1:{port}");
    let connect = |n: u16| {
        format!(r#"{{"msg":"CONNECT","head":"{}","tail":"{}"}}"#, at(head(n)), at(tail(n)))
    };
    for n in 1..4 {
        let mut again = Client::say(service.chain(), connect(n));
        let partners = told("tail", &at(head(n - 1))) + &told("head", &at(tail(n + 1)));
        assert_eq!(again.rest(), partners);
    }
    // The tip is linked with the next newcomer.
    let mut tip = Client::say(service.chain(), connect(4));
    assert_eq!(tip.object(), told("tail", &at(head(3))));
    let mut next = Client::say(service.chain(), connect(5));
    assert_eq!(next.object(), told("tail", &at(head(4))));
    assert_eq!(tip.rest(), told("head", &at(tail(5))));
    let mut peer = Client::say(service.address("EMNet"), r#"{"msg":"ASK_IP","id":405652}"#);
    assert_eq!(peer.object(), r#"{"IP":"any text","msg":"SUCCESS"}"#);
    assert_eq!(service.stop().code(), Some(0));
}

#[test]
fn a_cluster_directory_of_version_0_2_0_is_refused_with_the_migration_command() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v0.2.0/cluster/1");
    let room = TempDir::new().unwrap();
    let old = room.path().join("old");
    support::copy_dir(&fixture, &old);
    let before = contents(&old);
    let (status, log) = Service::try_start(&old, Vec::new()).expect_err("it is refused");
    assert_eq!(status.code(), Some(78), "{log}");
    let way_out = "`EMNetChain migrate export FILE DIR...`";
    assert!(log.contains("a data directory of version 0.2.0"), "{log}");
    assert!(log.contains(way_out), "{log}");
    assert!(contents(&old) == before, "it is left as it was");
}
