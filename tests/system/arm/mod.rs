//! The builds for ARM Linux, under qemu-user, beside the x86-64 program. `tests/platforms/arm`
//! makes them. An emulator shows neither the speed of an ARM processor nor its memory ordering.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use tempfile::TempDir;

use self::Processor::{Aarch64, Armv7, X86};
use crate::support::{
    self, Finish as _, Member, Service, TestRng,
    backend::{Player, keys_file},
    cluster::{Cluster, chain_through},
    copy_dir, eventually,
    operator::done,
    process::Terminal,
};

const AARCH64_LIBRARIES: &str = "/usr/aarch64-linux-gnu";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Processor {
    X86,
    Aarch64,
    Armv7,
}

fn built(path: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("arm").join(path);
    assert!(path.exists(), "{} is missing: tests/platforms/arm makes it", path.display());
    path
}

fn emulate(processor: &str, libraries: impl AsRef<Path>, program: &Path) -> Command {
    let mut command = Command::new(format!("/usr/bin/qemu-{processor}-static"));
    command.env_clear().arg("-L").arg(libraries.as_ref()).arg(program);
    command
}

impl Processor {
    fn command(self) -> Command {
        match self {
            X86 => Command::new(env!("CARGO_BIN_EXE_EMNetChain")),
            Aarch64 => emulate("aarch64", AARCH64_LIBRARIES, &built("program/EMNetChain")),
            Armv7 => emulate("arm", "/usr/arm-linux-gnueabihf", &built("EMNetChain-armv7")),
        }
    }

    fn serve(self, data_dir: &Path, arguments: Vec<String>) -> Service {
        let mut command = self.command();
        command.args(support::command(&[], data_dir, &arguments).get_args());
        Service::try_start_as(command, data_dir, arguments)
            .unwrap_or_else(|(status, log)| panic!("{self:?} exited with {status}:\n{log}"))
    }

    fn start(self, dir: &TempDir, words: &str) -> Terminal {
        Terminal::named(words, self.command().current_dir(dir).args(words.split(' ')))
    }
}

/// Instance 3 runs on `processor`, and instance `leader` takes over from instance 1.
fn assert_serves_in_a_mixed_cluster(processor: Processor, leader: usize) {
    let dir = TempDir::new().unwrap();
    let mut cluster =
        Cluster::new(&["--access-keys-file", &keys_file(dir.path()), "--access-tokens=optional"]);
    cluster.make_certificates();
    cluster.start_these(&[1, 2]);
    cluster.put(3, processor.serve(&cluster.data_dir(3), cluster.arguments(3)));
    let lead = |cluster: &Cluster, id: usize| {
        done(cluster.at(cluster.leader()), &["transfer-leader", &id.to_string()]);
        eventually("it leads", || (cluster.leader() == id).then_some(()));
    };
    if cluster.leader() != 1 {
        lead(&cluster, 1);
    }
    // Plain JSON clients join at each instance in turn, and the leadership moves in their midst.
    let mut turns = 0..;
    let _tip = chain_through(&Vec::from_iter((1..=30).map(Member)), || {
        let turn = turns.next().unwrap();
        if turn == 15 {
            lead(&cluster, leader);
        }
        cluster.at(turn % 3 + 1)
    });
    let players = Vec::from_iter((0..6).map(|number| {
        let claims = json!({"chain": "duel~2~", "sub": number.to_string()});
        Player::join(cluster.at(number % 3 + 1).chain(), 1000 + number as u32, claims).unwrap()
    }));
    cluster.at(3).expect_metric("emnetchain_chains", 1.0 + players.len() as f64 / 2.0);
    cluster.assert_equal_registries();
    assert_eq!(cluster.leader(), leader);
}

#[test]
#[ignore = "needs tests/platforms/arm"]
fn an_aarch64_instance_leads_two_x86_instances_over_tls() {
    assert_serves_in_a_mixed_cluster(Aarch64, 3);
}

/// Unoptimised and emulated, this build is too slow to keep the leadership.
#[test]
#[ignore = "needs tests/platforms/arm"]
fn an_armv7_instance_follows_two_x86_instances_over_tls() {
    assert_serves_in_a_mixed_cluster(Armv7, 2);
}

#[test]
#[ignore = "needs tests/platforms/arm"]
fn data_directories_and_backups_open_on_another_processor() {
    for (writer, reader) in [(X86, Aarch64), (Aarch64, X86), (X86, Armv7), (Armv7, X86)] {
        let dir = TempDir::new().unwrap();
        let mut service = writer.serve(&dir.path().join("data"), Vec::new());
        drop(support::chain(&service, &Vec::from_iter((1..=20).map(Member))));
        assert!(service.stop().success());
        writer.start(&dir, "backup written --data-dir data").succeed();
        for words in [
            "check --data-dir data",
            "backup read --data-dir data",
            "restore written --data-dir restored",
        ] {
            reader.start(&dir, words).succeed();
        }
        let [written, read] = ["written", "read"].map(|it| fs::read(dir.path().join(it)).unwrap());
        assert!(written == read, "the backups of {writer:?} and {reader:?} differ");
        for data in ["data", "restored"] {
            let service = reader.serve(&dir.path().join(data), Vec::new());
            service.wait_ready();
            service.expect_metric("emnetchain_clients", 20.0);
        }
    }
}

#[test]
#[ignore = "needs tests/platforms/arm"]
fn the_fixtures_of_all_releases_open() {
    let fixtures = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures"));
    let fixtures = fixtures.unwrap().map(|entry| entry.unwrap().path());
    let releases = Vec::from_iter(fixtures.filter(|it| it.join("chain.backup").exists()));
    assert!(releases.len() >= 7, "{releases:?}");
    for (release, processor) in releases.iter().flat_map(|it| [(it, Aarch64), (it, Armv7)]) {
        let dir = TempDir::new().unwrap();
        fs::copy(release.join("chain.backup"), dir.path().join("then")).unwrap();
        processor.start(&dir, "restore then --data-dir restored --node-id 9").succeed();
        // A data directory of 0.2.0 must be migrated by its backup.
        if !release.ends_with("v0.2.0") {
            copy_dir(&release.join("data"), &dir.path().join("data"));
            processor.start(&dir, "backup now --data-dir data").succeed();
            let [then, now] = ["then", "now"].map(|it| fs::read(dir.path().join(it)).unwrap());
            assert!(then == now, "{processor:?} reads other data from {release:?}");
        }
    }
}

#[test]
#[ignore = "needs tests/platforms/arm"]
fn three_processors_exchange_signed_messages_and_files_in_a_strict_room() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let (status, text) =
        support::operator::run(&service, &["room", "create", "blue", "--strict", "yes"]);
    assert_eq!(status, 0, "{text}");
    let (url, all) = (format!("emnet://{}/blue", service.chain()), [X86, Aarch64, Armv7]);
    let chats = all.map(|processor| {
        let words = format!("node {url} --strict --stdin --details --name {processor:?}");
        let chat = processor.start(&dir, &words);
        chat.expect("you joined");
        chat
    });
    chats.iter().zip(all).for_each(|(chat, it)| chat.type_line(&format!("from {it:?}")));
    for chat in &chats {
        chat.expect_times("[verified ", 2);
    }
    chats.into_iter().for_each(Terminal::stop);

    let mut random = TestRng::new();
    let bytes = Vec::from_iter((0..3_000_000).map(|_| random.next() as u8));
    fs::write(dir.path().join("file"), &bytes).unwrap();
    let url = format!("{url}.secret-{:032}", 0);
    for sender in all {
        let receivers = Vec::from_iter(all.into_iter().filter(|it| *it != sender).map(|it| {
            let folder = format!("{sender:?}-to-{it:?}");
            let receiver = it.start(&dir, &format!("receive {url} {folder} --strict --once"));
            receiver.expect("waiting for files");
            (receiver, folder)
        }));
        sender.start(&dir, &format!("send {url} file --strict --receivers 2")).expect_exit(0);
        for (mut receiver, folder) in receivers {
            receiver.expect_exit(0);
            assert!(fs::read(dir.path().join(folder).join("file")).unwrap() == bytes);
        }
    }
}

#[test]
#[ignore = "needs tests/platforms/arm"]
fn the_wheel_and_the_c_library_talk_to_an_x86_node() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let url = format!("emnet://{}", service.chain());
    let chat = X86.start(&dir, &format!("node {url} --stdin --name ada"));

    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let root =
        cache.unwrap_or(env::home_dir().unwrap().join(".cache")).join("emnetchain/arm-python");
    let mut python = emulate("aarch64", &root, &root.join("usr/bin/python3.11"));
    python.env("PYTHONHOME", root.join("usr")).env("PYTHONPATH", built("wheel"));
    let greeter = Terminal::spawn(
        python.arg(format!("{}/examples/greet.py", support::python::PAGES)).arg(&url),
    );
    chat.expect("hello, you");
    chat.type_line("hello from x86");
    greeter.expect("hello from x86");

    let (library, game) = (built("c"), dir.path().join("game"));
    let mut compiler = Command::new("aarch64-linux-gnu-gcc");
    compiler.current_dir(&library).arg("share/doc/emnetchain/game.c").arg("-o").arg(&game);
    compiler.args(["-Iinclude", "-Llib", "-lemnetchain"]);
    let output = compiler.arg(format!("-Wl,-rpath,{}/lib", library.display())).finish();
    assert!(output.status.success(), "{output:?}");
    let game =
        Terminal::named("game", emulate("aarch64", AARCH64_LIBRARIES, &game).args([&url, "bob"]));
    game.expect("ada is n");
    greeter.expect("b'L\\x01'");
}
