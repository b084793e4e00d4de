//! `EMNetChain send` and `receive` on loopback: outcomes, errors, and a peer that breaks the rules.

mod durability;
mod privacy;
mod waits;

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::{ffi::OsStrExt as _, fs::symlink},
    path::PathBuf,
    process::Command,
    time::UNIX_EPOCH,
};

use emnetchain::client::{BlockingNode, MemberId, Node, NodeEvent};
use ring::digest::{SHA256, digest};
use tempfile::TempDir;

use crate::support::{PATIENCE, Service, mount::Mount, privileged::require, process::Terminal};

const PROGRAM: &str = env!("CARGO_BIN_EXE_EMNetChain");

/// The SHA-256 digest of `abc`, from FIPS 180.
const ABC_DIGEST: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

const BLOCK: usize = 1 << 16;

/// An instance, and a directory in which the commands run.
struct Scene {
    service: Service,
    dir: TempDir,
    room: &'static str,
}

impl Scene {
    fn new() -> Self {
        let dir = TempDir::new().unwrap();
        fs::write(dir.path().join("abc"), "abc").unwrap();
        let room = "files.secret-0123456789abcdef0123456789abcdef";
        Self { service: Service::start(&dir.path().join("data"), &[]), dir, room }
    }

    fn url(&self) -> String {
        format!("emnet://{}/{}", self.service.chain(), self.room)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.path(name)).unwrap()
    }

    fn names(&self, dir: &str) -> Vec<String> {
        let entries = fs::read_dir(self.path(dir)).unwrap();
        let mut names =
            Vec::from_iter(entries.map(|it| it.unwrap().file_name().into_string().unwrap()));
        names.sort();
        names
    }

    /// Starts a command line. The URL is put after its first word.
    fn start(&self, line: &str) -> Terminal {
        self.start_with(Command::new(PROGRAM), line)
    }

    fn start_with(&self, mut command: Command, line: &str) -> Terminal {
        let (verb, rest) = line.split_once(' ').unwrap();
        command.args([verb, &self.url()]).args(rest.split(' ')).current_dir(&self.dir);
        Terminal::spawn(&mut command)
    }

    /// Starts a command line through a shell script, which receives the command as `"$@"`.
    fn start_in_shell(&self, script: &str, line: &str) -> Terminal {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", script, "sh", PROGRAM]);
        self.start_with(shell, line)
    }

    fn start_on(&self, disk: &Mount, line: &str) -> Terminal {
        let wrapper = disk.wrapper(&[PROGRAM]);
        let mut command = Command::new(wrapper[0]);
        command.args(&wrapper[1..]);
        self.start_with(command, line)
    }

    /// Writes a file, and sends its first blocks from a peer. Returns once the receiver has them.
    fn send_part(&self, receiver: &Terminal, name: &str, blocks: u8, of: usize) -> BlockingNode {
        let (peer, bytes) = (self.peer(), vec![name.as_bytes()[0]; of * BLOCK]);
        fs::write(self.path(name), &bytes).unwrap();
        peer.broadcast(true_offer(0, name, &bytes)).unwrap();
        (0..blocks).for_each(|index| peer.broadcast(block(0, index, &bytes[..BLOCK])).unwrap());
        peer.broadcast(offer(1, &format!("/after {name}"), 1)).unwrap();
        receiver.expect(&format!("refused /after {name}"));
        peer
    }

    fn receiver(&self, arguments: &str) -> Terminal {
        let receiver = self.start(&format!("receive {arguments}"));
        receiver.expect("waiting for files");
        receiver
    }

    /// Joins with a node from which a test sends raw messages of `src/cli/transfer/protocol.md`.
    fn peer(&self) -> BlockingNode {
        let node = Node::builder(&self.url()).join_blocking().unwrap();
        assert!(node.linked(PATIENCE));
        node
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

fn true_offer(transfer: u8, name: &str, bytes: &[u8]) -> Vec<u8> {
    let offer = offer(transfer, name, bytes.len() as u64);
    [&offer[..offer.len() - 32], digest(&SHA256, bytes).as_ref()].concat()
}

fn block(transfer: u8, index: u8, bytes: &[u8]) -> Vec<u8> {
    message(transfer, &[&[1, index], bytes].concat())
}

/// Returns the sender of the next transfer message, its bytes before the kind, and the rest.
fn next_message(node: &mut BlockingNode) -> (MemberId, Vec<u8>, Vec<u8>) {
    loop {
        if let NodeEvent::Message { from, mut bytes, .. } = node.next_timeout(PATIENCE).unwrap() {
            let body = bytes.split_off(6 + bytes[5..].iter().position(|it| *it < 0x80).unwrap());
            return (from.unwrap(), bytes, body);
        }
    }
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
    receiver.signal("TERM");
    receiver.exits(0, &["saved empty", "already have large", "refused abc"]);
    assert_eq!(scene.names("in"), ["abc", "empty", "large"]);
    for name in scene.names("in") {
        let [sent, saved] = ["", "in"].map(|dir| fs::read(scene.path(dir).join(&name)).unwrap());
        assert!(sent == saved, "{name}");
    }
}

#[test]
fn one_receivers_refusal_fails_the_sender_but_no_other_receiver() {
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
    assert!(scene.names("busy").is_empty());
    peer.broadcast(message(0, b"\x02")).unwrap();
    sender.exits(0, &["3 of 3 receivers confirmed"]);
    busy.signal("TERM");
    busy.exits(0, &["discarded the incomplete f0", "discarded the incomplete f3"]);
    assert_eq!(scene.names("busy"), ["abc"]);
}

#[test]
fn mistakes_are_reported_with_their_exit_codes() {
    let scene = Scene::new();
    fs::create_dir_all(scene.path(&"d/".repeat(34))).unwrap();
    for (line, code, text) in [
        ("send missing", 74, "cannot read \"missing\""),
        ("send abc missing", 74, "cannot read \"missing\""),
        ("send abc ./abc", 2, "an earlier argument has the same name"),
        ("send abc data --save-as x", 2, "several are given"),
        ("send d", 2, "nested more than 32 deep"),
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
fn invalid_offers_create_no_file_at_the_receiver() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("outer/in"), scene.peer());
    symlink("../target", scene.path("outer/in/link")).unwrap();
    let (absolute, long) = (scene.path("outer/absolute").display().to_string(), "x".repeat(256));
    let names = ["../up", &absolute, "..", "a\\b", "\x1b[2J\r", ".profile", "NUL", &long, "link"];
    let offers = names.iter().map(|name| (*name, 1)).chain([("huge", u64::MAX), ("wrong", 1)]);
    for (transfer, (name, size)) in (0..).zip(offers) {
        peer.broadcast(offer(transfer, name, size)).unwrap();
        peer.broadcast(message(transfer, b"\x01\0x")).unwrap();
    }
    receiver.expect_times("refused", names.len() + 2);
    receiver.signal("TERM");
    receiver.exits(0, &["too little free space", "does not match its digest"]);
    assert_eq!([scene.names("outer"), scene.names("outer/in")], [["in"], ["link"]]);
}

#[test]
fn a_symbolic_link_that_appears_during_a_transfer_is_not_followed() {
    let scene = Scene::new();
    let (receiver, sender) = (scene.receiver("a --once"), scene.start("send abc --receivers 2"));
    receiver.expect("receiving abc");
    symlink("../target", scene.path("a/abc")).unwrap();
    let _second = scene.receiver("b");
    sender.exits(69, &["a different file has that name", "1 of 2 receivers"]);
    receiver.exits(69, &["refused abc"]);
    assert!(scene.path("a/abc").is_symlink() && !scene.path("target").exists());
    assert_eq!(scene.names("a"), ["abc"]);
}

#[test]
fn a_dead_sender_leaves_only_a_partial_file() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("in --once --timeout 3s"), scene.peer());
    peer.broadcast(offer(0, "half", 2 << 16)).unwrap();
    peer.broadcast(message(0, &[&[1, 0][..], &[7; 1 << 16]].concat())).unwrap();
    receiver.expect("receiving half");
    drop(peer);
    receiver.exits(69, &["kept the incomplete half", "is gone"]);
    assert_eq!(scene.names("in"), [format!(".emnetchain-{}.part", "0".repeat(32))]);
}

#[test]
fn an_interrupted_sender_tells_its_receivers() {
    let scene = Scene::new();
    let receiver = scene.receiver("in --once --timeout 5min");
    let sender = scene.start("send abc --receivers 2");
    receiver.expect("receiving abc");
    sender.signal("TERM");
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
    let full = scene.start_on(&disk, &format!("receive {} --once", disk.data().display()));
    let sender = scene.start("send large --receivers 2");
    full.expect("receiving large");
    disk.run("head -c 900000 /dev/zero > \"$0/filler\"");
    let other = scene.receiver("in --once");
    sender.exits(69, &["No space left", "1 of 2 receivers"]);
    full.exits(74, &["No space left"]);
    other.exits(0, &["saved large"]);
    disk.run("rmdir \"$0/data\"");
}

#[test]
fn a_receiver_that_answers_after_all_others_have_confirmed_is_served() {
    let (scene, [offer, block, end]) = (Scene::new(), [0, 1, 2]);
    let sender = scene.start("send abc");
    let (mut early, late) = (scene.peer(), scene.peer());
    let (id, start, _) = next_message(&mut early);
    let report = |state: &[u8]| [&start[..], b"\x03\x01r", state].concat();
    // Let five offers pass, so that the sender sees a long transfer.
    early.send_to(id, report(b"\0\0\0\0")).unwrap();
    (0..5).for_each(|_| assert_eq!(next_message(&mut early).2[0], offer));
    early.send_to(id, report(b"\x01")).unwrap();
    assert_eq!(next_message(&mut early).2[0], offer);
    late.send_to(id, report(b"\0\0\0\x01\0\x01")).unwrap();
    let mut bodies = std::iter::repeat_with(|| next_message(&mut early).2);
    assert_eq!(bodies.find(|it| it[0] != offer).unwrap(), [block, 0, b'a', b'b', b'c']);
    late.send_to(id, report(b"\x01")).unwrap();
    assert_eq!(bodies.find(|it| it[0] != offer).unwrap(), [end]);
    sender.exits(0, &["2 of 2 receivers confirmed"]);
}

/// The first sender waits for a second receiver until it is killed.
fn kill_and_send_again(bytes: &str) {
    let scene = Scene::new();
    let receiver = scene.receiver("in --once --timeout 5min");
    let killed = scene.start("send abc --receivers 2");
    receiver.expect("receiving abc");
    drop(killed);
    fs::write(scene.path("abc"), bytes).unwrap();
    scene.start("send abc").exits(0, &["1 of 1 receiver confirmed"]);
    receiver.exits(0, &["saved abc"]);
    assert_eq!((scene.read("in/abc"), scene.names("in")), (bytes.into(), vec!["abc".into()]));
}

#[test]
fn a_sender_that_was_killed_can_be_run_again() {
    kill_and_send_again("abc");
}

#[test]
fn a_sender_that_was_killed_can_be_run_again_with_a_changed_file() {
    kill_and_send_again("changed");
}

#[test]
#[ignore = "long"]
fn a_receiver_that_was_killed_and_runs_again_counts_once() {
    let scene = Scene::new();
    let killed = scene.receiver("in --once");
    let sender = scene.start("send abc --receivers 2 --timeout 5min");
    killed.expect("receiving abc");
    // After two more offers, the receiver has certainly reported to the sender.
    let mut witness = scene.peer();
    (0..2).for_each(|_| _ = next_message(&mut witness));
    drop(killed);
    let again = scene.receiver("in --once");
    again.expect("receiving abc");
    let other = scene.receiver("other --once");
    sender.exits(0, &["2 of 2 receivers confirmed"]);
    [again, other].into_iter().for_each(|receiver| receiver.exits(0, &["saved abc"]));
}

#[test]
fn a_resumed_transfer_skips_the_blocks_that_have_arrived() {
    let scene = Scene::new();
    let receiver = scene.receiver("in --timeout 5min");
    // The sender is interrupted.
    let peer = scene.send_part(&receiver, "first", 3, 4);
    peer.broadcast(message(0, b"\x02")).unwrap();
    receiver.expect("the incomplete first");
    peer.leave().unwrap();
    scene.start("send first").exits(0, &["uploaded 64.00 KiB"]);
    // The receiver is killed.
    scene.send_part(&receiver, "second", 2, 4).leave().unwrap();
    drop(receiver);
    let stale = File::create(scene.path("in/.emnetchain-0123456789abcdef.part")).unwrap();
    stale.set_modified(UNIX_EPOCH).unwrap();
    let _receiver = scene.receiver("in");
    scene.start("send second").exits(0, &["uploaded 128.00 KiB"]);
    assert_eq!(scene.names("in"), ["first", "second"]);
    assert!(["first", "second"].iter().all(|it| scene.read(it) == scene.read(&format!("in/{it}"))));
}

#[test]
#[ignore = "needs root, unshare, nsenter"]
fn a_partial_file_on_a_small_disk_is_resumed_or_deleted_to_free_space() {
    require(&["unshare", "nsenter"]);
    let (scene, disk) = (Scene::new(), Mount::new("mount -t tmpfs -o size=1m tmpfs \"$0\""));
    let receiver = scene.start_on(&disk, &format!("receive {}", disk.data().display()));
    receiver.expect("waiting for files");
    fs::write(scene.path("other"), vec![7; 12 * BLOCK]).unwrap();
    for (part, sent, uploaded) in [("same", "same", "128.00 KiB"), ("lost", "other", "768.00 KiB")]
    {
        let peer = scene.send_part(&receiver, part, 10, 12);
        peer.broadcast(message(0, b"\x02")).unwrap();
        receiver.expect(&format!("kept the incomplete {part}"));
        peer.leave().unwrap();
        scene.start(&format!("send {sent}")).exits(0, &[uploaded]);
        disk.run(&format!("test \"$(ls -A \"$0/data\")\" = {sent}; rm \"$0/data/{sent}\""));
    }
}

#[test]
#[ignore = "needs root, unshare, nsenter"]
fn a_file_arrives_on_a_file_system_that_reports_no_size() {
    require(&["unshare", "nsenter"]);
    let (scene, disk) = (Scene::new(), Mount::new("mount -t ramfs ramfs \"$0\""));
    let receiver = scene.start_on(&disk, &format!("receive {} --once", disk.data().display()));
    scene.start("send abc").exits(0, &[]);
    receiver.exits(0, &[]);
    disk.run("test \"$(cat \"$0/data/abc\")\" = abc");
}

#[test]
fn a_symlink_or_hard_link_at_the_path_of_a_partial_file_is_not_written_through() {
    let scene = Scene::new();
    let _receivers = ["soft", "hard"].map(|dir| scene.receiver(dir));
    let draft = |dir| scene.path(&format!("{dir}/.emnetchain-{}.part", &ABC_DIGEST[..32]));
    fs::write(scene.path("target"), "x").unwrap();
    symlink("../target", draft("soft")).unwrap();
    fs::hard_link(scene.path("target"), draft("hard")).unwrap();
    scene.start("send abc --receivers 2").exits(0, &["2 of 2 receivers"]);
    assert_eq!(
        ["soft/abc", "hard/abc", "target"].map(|it| scene.read(it)),
        [&b"abc"[..], b"abc", b"x"]
    );
}

#[test]
#[ignore = "needs Linux"]
fn files_arrive_whatever_their_names() {
    let names = [
        (&b".env"[..], "%2Eenv"),
        (b"GIT~1", "GIT%7E1"),
        (b"Why?.mp3", "Why?.mp3"),
        (b"aux.c", "aux.c"),
        (b"backup-2026-01-31T14:00:00.tar", "backup-2026-01-31T14:00:00.tar"),
        (b"caf\xe8", "caf%E8"),
        (b"caf\xe9", "caf%E9"),
        (b"\x1b[2J", "%1B[2J"),
    ];
    let scene = Scene::new();
    let receiver = scene.receiver("in");
    fs::create_dir(scene.path("all")).unwrap();
    for (name, _) in names {
        fs::write(scene.path("all").join(OsStr::from_bytes(name)), name).unwrap();
    }
    // Send single files and then the directory, because the two use different kinds of offer.
    let script = r#"for it in all/.env all/W* all/caf*; do "$@" "$it" || exit; done; "$@" all"#;
    scene.start_in_shell(script, "send --name=sender").exits(0, &[]);
    for (name, saved) in names {
        assert_eq!(scene.read(&format!("in/all/{saved}")), name);
    }
    assert_eq!(scene.names("in"), ["%2Eenv", "Why?.mp3", "all", "caf%E8", "caf%E9"]);
    receiver.signal("TERM");
    receiver.exits(0, &["saved %2Eenv (", "), sent as .env\n", "saved all/caf%E9 ("]);
}

#[test]
#[ignore = "needs Linux"]
fn files_folders_and_streams_arrive_in_one_session() {
    let scene = Scene::new();
    let large = Vec::from_iter((0..40_000_u32).flat_map(u32::to_le_bytes));
    ["dir/inner", "dir/void"].iter().for_each(|it| fs::create_dir_all(scene.path(it)).unwrap());
    fs::write(scene.path("dir/inner/large"), &large).unwrap();
    fs::write(scene.path("dir/empty"), "").unwrap();
    symlink("../abc", scene.path("dir/link")).unwrap();
    let receivers = ["a --once", "b --once"].map(|it| scene.receiver(it));
    ["fifo", "dir/fifo"].iter().for_each(|it| crate::support::make_fifo(&scene.path(it)));
    let script = r#"echo named >fifo & echo piped | "$@""#;
    let line = "send abc dir/ - fifo /proc/version --receivers 2 --skip-special";
    let sender = scene.start_in_shell(script, line);
    sender.exits(0, &["offering 6 files", "skipped \"dir/link\"", "skipped \"dir/fifo\""]);
    for (receiver, dir) in receivers.into_iter().zip(["a", "b"]) {
        receiver.exits(0, &["saved dir/inner/large", "received 6 files"]);
        assert_eq!(scene.names(dir), ["abc", "dir", "fifo", "stdin", "version"]);
        assert_eq!(scene.names(&format!("{dir}/dir")), ["empty", "inner", "void"]);
        let read = |name| scene.read(&format!("{dir}/{name}"));
        assert_eq!(["abc", "stdin", "fifo"].map(read), [&b"abc"[..], b"piped\n", b"named\n"]);
        assert!(read("dir/inner/large") == large && read("dir/empty").is_empty());
        assert_eq!(read("version"), fs::read("/proc/version").unwrap());
    }
}

#[test]
fn a_symlink_or_a_name_conflict_fails_only_the_affected_files() {
    let scene = Scene::new();
    for dir in ["dir/linked", "in/dir", "outside"] {
        fs::create_dir_all(scene.path(dir)).unwrap();
    }
    for name in ["dir/linked/file", "dir/taken", "dir/wanted"] {
        fs::write(scene.path(name), "new").unwrap();
    }
    fs::write(scene.path("in/dir/taken"), "old").unwrap();
    symlink("../../outside", scene.path("in/dir/linked")).unwrap();
    let [receiver, small] = ["in --once", "small --once --max-size 8"].map(|it| scene.receiver(it));
    let texts = ["3 entries, first dir/linked: a file or a symbolic link", "limit of 8 B"];
    scene.start("send dir --receivers 2").exits(69, &texts);
    receiver.exits(69, &["refused dir/linked/file", "refused dir/taken", "saved dir/wanted"]);
    small.exits(69, &["refused 3 files"]);
    assert!(scene.names("outside").is_empty() && scene.names("small").is_empty());
    assert_eq!(scene.read("in/dir/taken"), b"old");
}

#[test]
fn an_invalid_file_list_writes_nothing_outside_the_target_directory() {
    let scene = Scene::new();
    let (receiver, peer) = (scene.receiver("outer/in"), scene.peer());
    let empty = |entry: &[u8]| [entry, b"\x01\0", digest(&SHA256, b"").as_ref()].concat();
    let upwards = [b"\0\x02..\0".to_vec(), empty(b"\x01\x04../a"), empty(b"\0\x08.profile")];
    let deep = Vec::from_iter((0..34).flat_map(|depth| [depth, 1, b'd', 0]));
    // The last list has more files than its offer declares.
    for (transfer, (list, files)) in
        (0..).zip([(upwards.concat(), 2), (deep, 0), (empty(b"\0\x01a"), 0)])
    {
        peer.broadcast([true_offer(transfer, "x/", &list), vec![1, files, 0]].concat()).unwrap();
        peer.broadcast(block(transfer, 0, &list)).unwrap();
    }
    peer.broadcast([offer(3, "x/", u64::MAX), vec![1, 0, 0]].concat()).unwrap();
    for text in ["received 2 files", "more than 32 deep", "is invalid", "larger than 16.00 MiB"] {
        receiver.expect(text);
    }
    assert_eq!(scene.names("outer"), ["in"]);
    assert_eq!(scene.names("outer/in"), ["%2E.", "%2Eprofile"]);
    assert_eq!(scene.names("outer/in/%2E."), ["%2E.%2Fa"]);
}

#[test]
fn a_receiver_can_keep_both_versions_of_a_file() {
    let scene = Scene::new();
    let receiver = scene.receiver("in --keep-both");
    fs::write(scene.path("in/notes.txt"), "old").unwrap();
    for uploaded in ["uploaded 3 B", "uploaded 0 B"] {
        scene.start("send abc --save-as notes.txt").exits(0, &[uploaded]);
    }
    receiver.expect("saved notes-ba7816bf.txt (");
    assert_eq!(scene.names("in"), ["notes-ba7816bf.txt", "notes.txt"]);
    assert_eq!(
        ["in/notes.txt", "in/notes-ba7816bf.txt"].map(|it| scene.read(it)),
        [b"old", b"abc"]
    );
}

#[test]
fn a_receiver_shows_the_key_of_its_sender_and_can_be_limited_to_it() {
    let scene = Scene::new();
    let open = scene.receiver("open --once");
    let first = scene.start("send abc --secret-file secret --name ada");
    first.expect("waiting for 1 receiver");
    let output = first.output();
    let key = output.lines().find_map(|it| it.strip_prefix("this sender's key is ")).unwrap();
    first.exits(0, &[]);
    open.exits(0, &["receiving abc from ada (n", &format!("), verified, with the key {key}\n")]);

    // A key may begin with a dash.
    let limited = scene.receiver(&format!("in --once --from -{} --from {key}", "A".repeat(42)));
    let stranger = scene.peer();
    for message in [true_offer(0, "xyz", b"xyz"), true_offer(0, "xyz", b"xyz"), block(0, 0, b"xyz")]
    {
        stranger.broadcast(message).unwrap();
    }
    stranger.flush().unwrap();
    limited.expect(&format!("verified, with the key {}", stranger.sender().key()));
    scene.start("send abc --secret-file secret").exits(0, &[key, "1 of 1 receiver confirmed"]);
    assert_eq!(limited.output().matches("--from excludes an offer").count(), 1);
    limited.exits(0, &["saved abc"]);
    assert_eq!(scene.names("in"), ["abc"]);
}

#[test]
fn a_receiver_limited_to_one_key_ignores_blocks_from_other_senders() {
    let scene = Scene::new();
    let trusted = Node::builder(&scene.url()).join_blocking().unwrap();
    let receiver = scene.receiver(&format!("in --from {}", trusted.sender().key()));
    let stranger = scene.peer();
    trusted.broadcast(true_offer(0, "abc", b"abc")).unwrap();
    receiver.expect("receiving abc");
    // Without `--from`, the same offer would make the stranger a second source of this file.
    for message in [true_offer(0, "abc", b"abc"), block(0, 0, b"xyz")] {
        stranger.broadcast(message).unwrap();
    }
    stranger.flush().unwrap();
    trusted.broadcast(block(0, 0, b"abc")).unwrap();
    receiver.expect("saved abc");
    assert_eq!(scene.read("in/abc"), b"abc");
}

#[test]
fn a_malformed_key_is_a_usage_error() {
    let scene = Scene::new();
    for key in ["n17".to_owned(), "A".repeat(42), "A".repeat(44), "+".repeat(43)] {
        let receiver = scene.start(&format!("receive in --from {key}"));
        receiver.exits(2, &["is not a key", "43 characters of base64url"]);
    }
    assert!(!scene.path("in").exists());
}
