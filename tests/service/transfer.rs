//! `EMNetChain send` and `receive` on loopback: outcomes, errors, and a peer that breaks the rules.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use emnetchain::client::{BlockingNode, Chain};
use tempfile::TempDir;

use crate::support::{PATIENCE, Service, eventually, mount::Mount, privileged::require};

const PROGRAM: &str = env!("CARGO_BIN_EXE_EMNetChain");

/// The SHA-256 digest of `abc`, from FIPS 180.
const ABC_DIGEST: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

/// An instance, and a directory in which the commands run.
struct Scene {
    service: Service,
    dir: TempDir,
}

/// A running command. It is killed when dropped.
struct Running {
    child: Child,
    output: tempfile::NamedTempFile,
}

impl Scene {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("abc"), "abc").unwrap();
        Self { service: Service::start(&dir.path().join("data"), &[]), dir }
    }

    fn url(&self) -> String {
        format!("emnet://{}/files", self.service.chain())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn names(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(dir)).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }

    /// Starts a command line. The URL is put after its first word.
    fn start(&self, line: &str) -> Running {
        self.start_with(Command::new(PROGRAM), line)
    }

    fn start_with(&self, mut command: Command, line: &str) -> Running {
        let (verb, rest) = line.split_once(' ').unwrap();
        let output = tempfile::NamedTempFile::new().unwrap();
        let file = File::options().append(true).open(&output).unwrap();
        command.args([verb, &self.url()]).args(rest.split(' ')).current_dir(&self.dir);
        command.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Running { child: command.spawn().unwrap(), output }
    }

    fn receiver(&self, arguments: &str) -> Running {
        let receiver = self.start(&format!("receive {arguments}"));
        receiver.expect("waiting for files");
        receiver
    }

    /// Joins with a node that sends the messages of `proto-docs/transfer.md` by itself.
    fn peer(&self) -> BlockingNode {
        let node = Chain::builder(&self.url()).join_blocking().unwrap();
        assert!(node.linked(PATIENCE));
        node
    }
}

impl Running {
    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn expect(&self, text: &str) {
        self.expect_times(text, 1);
    }

    fn expect_times(&self, text: &str, count: usize) {
        let has_printed = || (self.output().matches(text).count() >= count).then_some(());
        eventually(&format!("it prints {text:?} {count} times"), has_printed);
    }

    fn stop(&self) {
        assert!(Command::new("kill").arg(self.child.id().to_string()).status().unwrap().success());
    }

    #[track_caller]
    fn exits(mut self, code: i32, texts: &[&str]) {
        let status = eventually("it exits", || self.child.try_wait().unwrap());
        let output = self.output();
        assert_eq!(status.code(), Some(code));
        assert!(texts.iter().all(|text| output.contains(text)), "{texts:?}");
        assert!(!output.contains(|c: char| c.is_control() && c != '\n'), "{output:?}");
    }
}

impl Drop for Running {
    #[allow(clippy::print_stderr, reason = "a failed test says why")]
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("---\n{}", self.output());
        }
    }
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

fn message(transfer: u8, body: &[u8]) -> Vec<u8> {
    [b"EMFT\x01", &[transfer][..], body].concat()
}

/// Returns an offer whose digest is all zeros, from a sender whose name clears a terminal.
fn offer(transfer: u8, name: &str, size: u64) -> Vec<u8> {
    let name = [&varint(name.len() as u64), name.as_bytes()].concat();
    message(transfer, &[&b"\0\0\x04\x1b[2J"[..], &name, &varint(size), &[0; 32]].concat())
}

#[test]
fn a_sender_that_starts_first_waits_for_its_receivers() {
    let scene = Scene::new();
    let sender = scene.start("send abc --receivers 2");
    sender.expect("waiting for 2 receivers");
    let receivers = ["a --once", "b/c --once"].map(|arguments| scene.receiver(arguments));
    sender.exits(0, &[ABC_DIGEST, "uploaded 3 B", "2 of 2 receivers confirmed"]);
    for (receiver, dir) in receivers.into_iter().zip(["a", "b/c"]) {
        receiver.exits(0, &["saved abc", ABC_DIGEST]);
        assert_eq!(fs::read(scene.path(dir).join("abc")).unwrap(), b"abc");
        assert_eq!(scene.names(dir), ["abc"]);
    }
}

#[test]
fn a_receiver_takes_file_after_file_and_overwrites_none() {
    let scene = Scene::new();
    let large = Vec::from_iter((0..100_000_u32).flat_map(u32::to_le_bytes));
    for (name, bytes) in [("empty", &[][..]), ("large", &large), ("xyz", b"xyz")] {
        fs::write(scene.path(name), bytes).unwrap();
    }
    let receiver = scene.receiver("in --name bob");
    for name in ["abc", "empty", "large"] {
        scene.start(&format!("send {name}")).exits(0, &["1 of 1 receiver confirmed"]);
    }
    scene.start("send large").exits(0, &["uploaded 0 B", "bob (n"]);
    scene.start("send xyz --save-as abc").exits(69, &["a different file has that name", "0 of 1"]);
    receiver.stop();
    receiver.exits(0, &["saved empty", "already have large", "refused abc"]);
    assert_eq!(scene.names("in"), ["abc", "empty", "large"]);
    for name in scene.names("in") {
        let [sent, saved] = ["", "in"].map(|dir| fs::read(scene.path(dir).join(&name)).unwrap());
        assert!(sent == saved, "{name}");
    }
}

#[test]
fn a_refusal_fails_the_sender_but_not_the_other_receivers() {
    let scene = Scene::new();
    let [small, large] =
        ["a --once --max-size 2", "b --once --max-size 3"].map(|it| scene.receiver(it));
    scene.start("send abc --receivers 2").exits(69, &["limit of 2 B", "1 of 2 receivers"]);
    small.exits(69, &["refused abc"]);
    large.exits(0, &["saved abc"]);
    assert!(scene.names("a").is_empty());
}

#[test]
fn a_latecomer_gets_what_was_sent_before_it_joined() {
    let scene = Scene::new();
    // A receiver that is busy with four files keeps the sender in the chain.
    let (busy, peer) = (scene.receiver("busy --timeout 5min"), scene.peer());
    (0..4).for_each(|number| peer.broadcast(offer(number, &format!("f{number}"), 1)).unwrap());
    busy.expect_times("receiving f", 4);
    assert_eq!(peer.flush(), Ok(()));
    let (early, sender) = (scene.receiver("early"), scene.start("send abc --receivers 2"));
    early.expect("saved abc");
    let late = scene.receiver("late");
    late.expect("saved abc");
    assert_eq!(scene.names("busy").len(), 4);
    peer.broadcast(message(0, b"\x02")).unwrap();
    sender.exits(0, &["3 of 3 receivers confirmed"]);
    busy.stop();
    busy.exits(0, &["discarded the incomplete f0", "discarded the incomplete f3"]);
    assert_eq!(scene.names("busy"), ["abc"]);
}

#[test]
fn mistakes_are_reported_with_their_exit_codes() {
    let scene = Scene::new();
    for (line, code, text) in [
        ("send missing", 74, "cannot read \"missing\""),
        ("send data", 2, "is not a regular file"),
        ("send abc --save-as ../abc", 2, "choose another with --save-as"),
        ("send abc --receivers 0", 2, "--receivers"),
        ("send abc --timeout 1s", 2, "at least 3s"),
        ("send abc --wait 1s", 69, "0 of 1 receiver answered within 1s"),
        ("receive abc", 74, "cannot save files in \"abc\""),
        ("receive in --max-size 1G", 2, "is not a size"),
    ] {
        scene.start(line).exits(code, &[text]);
    }
}

#[test]
fn a_sender_that_breaks_the_rules_creates_nothing() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("outer/in"), scene.peer());
    std::os::unix::fs::symlink("../target", scene.path("outer/in/link")).unwrap();
    let (absolute, long) = (scene.path("outer/absolute").display().to_string(), "x".repeat(256));
    let names = ["../up", &absolute, "..", "a\\b", "\x1b[2J\r", ".profile", "NUL", &long, "link"];
    let offers = names.iter().map(|name| (*name, 1)).chain([("huge", u64::MAX), ("wrong", 1)]);
    for (transfer, (name, size)) in (0..).zip(offers) {
        peer.broadcast(offer(transfer, name, size)).unwrap();
        peer.broadcast(message(transfer, b"\x01\0x")).unwrap();
    }
    receiver.expect_times("refused", names.len() + 2);
    receiver.stop();
    receiver.exits(0, &["too little free space", "does not match its digest"]);
    assert_eq!([scene.names("outer"), scene.names("outer/in")], [["in"], ["link"]]);
}

#[test]
fn a_symbolic_link_that_appears_during_a_transfer_is_not_followed() {
    let scene = Scene::new();
    let (receiver, sender) = (scene.receiver("a --once"), scene.start("send abc --receivers 2"));
    receiver.expect("receiving abc");
    std::os::unix::fs::symlink("../target", scene.path("a/abc")).unwrap();
    let _second = scene.receiver("b");
    sender.exits(69, &["a different file has that name", "1 of 2 receivers"]);
    receiver.exits(69, &["refused abc"]);
    assert!(scene.path("a/abc").is_symlink() && !scene.path("target").exists());
    assert_eq!(scene.names("a"), ["abc"]);
}

#[test]
fn a_dead_sender_leaves_no_file() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("in --once --timeout 3s"), scene.peer());
    peer.broadcast(offer(0, "half", 2 << 16)).unwrap();
    peer.broadcast(message(0, &[&[1, 0][..], &[7; 1 << 16]].concat())).unwrap();
    receiver.expect("receiving half");
    drop(peer);
    receiver.exits(69, &["discarded the incomplete half", "is gone"]);
    assert!(scene.names("in").is_empty());
}

#[test]
fn an_interrupted_sender_tells_its_receivers() {
    let scene = Scene::new();
    let receiver = scene.receiver("in --once --timeout 5min");
    let sender = scene.start("send abc --receivers 2");
    receiver.expect("receiving abc");
    sender.stop();
    sender.exits(69, &["interrupted"]);
    receiver.exits(69, &["has stopped sending"]);
    assert!(scene.names("in").is_empty());
}

#[test]
#[ignore = "needs root, unshare, nsenter"]
fn a_disk_that_fills_during_a_transfer_is_reported_at_both_ends() {
    require(&["unshare", "nsenter"]);
    let (scene, disk) = (Scene::new(), Mount::new("mount -t tmpfs -o size=1m tmpfs \"$0\""));
    fs::write(scene.path("large"), vec![7; 500_000]).unwrap();
    let wrapper = disk.wrapper(&[PROGRAM]);
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]);
    let full = scene.start_with(command, &format!("receive {} --once", disk.data().display()));
    let sender = scene.start("send large --receivers 2");
    full.expect("receiving large");
    disk.run("head -c 900000 /dev/zero > \"$0/filler\"");
    let other = scene.receiver("in --once");
    sender.exits(69, &["No space left", "1 of 2 receivers"]);
    full.exits(74, &["No space left"]);
    other.exits(0, &["saved large"]);
    disk.run("rmdir \"$0/data\"");
}
