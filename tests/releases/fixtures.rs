//! The binary opens and serves what each release stored. `src/service/storage/tests/fixtures.rs`
//! and `tests/service/backup.rs` check the contents record by record; `legacy.rs` has the data
//! directories of 0.2.0.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use crate::{
    Version::{self, Current, Released},
    support::{
        Client, Finish as _, Member, Service, copy_dir, eventually, identity::identified,
        operator::read_status, process::Terminal, reconnect, repaired, told,
    },
};

/// The fixtures of the releases after 0.2.0.
const RELEASES: [&str; 8] =
    ["rules-2", "3048b80", "10899cb2", "3bbe2eea", "7979b5a4", "e9024417", "f93c3b4c", "v0.8.0"];

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.finish();
    assert!(output.status.success(), "{output:?}");
}

/// Restores a backup into a new folder, and serves it with these flags.
fn restore(version: Version, backup: &Path, flags: &[&str]) -> (Service, TempDir) {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let node = ["--node-id", "9"];
    succeed(version.command().arg("restore").arg(backup).arg("--data-dir").arg(&data).args(node));
    let service =
        version.serve(&data, node.iter().chain(flags).map(|it| (*it).to_owned()).collect());
    service.wait_ready();
    (service, dir)
}

fn restored_clients(version: Version, backup: &Path) -> f64 {
    let (service, _dir) = restore(version, backup, &[]);
    service.metric("emnetchain_clients")
}

#[test]
#[ignore = "needs the git history"]
fn the_backups_of_all_releases_are_restored() {
    for release in ["v0.2.0"].into_iter().chain(RELEASES) {
        let backup = fixture(release).join("chain.backup");
        let clients = restored_clients(Current, &backup);
        assert!(clients > 0.0, "{backup:?}");
        assert_eq!(clients, restored_clients(Released, &backup), "{backup:?}");
        if is_baseline(release) {
            break; // it cannot read what later releases wrote
        }
    }
}

/// The stored clients never return, and newcomers to their room wait this long for them.
const SHORT_GRACE: [&str; 2] = ["--resume-grace", "1s"];

/// Asserts that two plain JSON clients are linked in the default room, and that a node's message
/// reaches another node.
fn assert_serves(service: &Service) {
    let (first, second) = (Member(700), Member(701));
    let mut waiting = Client::say(service.chain(), first.connect());
    let explain = format!("/api/v1/chain?at={}", first.head());
    eventually("it has joined", || (service.get(&explain).0 == 200).then_some(()));
    let mut newcomer = Client::say(service.chain(), second.connect());
    assert_eq!(newcomer.object(), told("tail", &first.head()));
    assert!(waiting.rest().ends_with(&told("head", &second.tail())));

    let url = format!("emnet://{}/fresh", service.chain());
    let [ada, bob] =
        ["ada", "bob"].map(|name| Terminal::named(name, &mut Current.chat(&url, name)));
    for node in [&ada, &bob] {
        node.expect("link: direct, encrypted");
    }
    ada.type_line("hello");
    bob.expect("ada: hello");
}

fn is_baseline(fixture: &str) -> bool {
    fixture.starts_with("f93c3b4c")
}

/// Only the data of the baseline keeps its rules, so that an operator may still roll back.
fn rules_for(fixture: &str) -> u32 {
    if is_baseline(fixture) { Released } else { Current }.rules()
}

#[test]
fn the_backups_of_all_releases_serve_under_the_newest_rules() {
    for release in ["v0.2.0"].into_iter().chain(RELEASES) {
        let (service, _dir) =
            restore(Current, &fixture(release).join("chain.backup"), &SHORT_GRACE);
        assert_eq!(read_status(&service, "/status")["rules"], Current.rules(), "{release}");
        assert_serves(&service);
    }
}

#[test]
fn the_data_directories_of_all_releases_serve() {
    let directories = RELEASES.map(|release| format!("{release}/data"));
    for stored in ["v0.2.0/terminated/1".to_owned()].into_iter().chain(directories) {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        copy_dir(&fixture(&stored), &data);
        let service = Current.serve(&data, SHORT_GRACE.map(str::to_owned).into());
        service.wait_ready();
        assert_eq!(read_status(&service, "/status")["rules"], rules_for(&stored), "{stored}");
        assert_serves(&service);
    }
}

/// Returns a folder whose `data` is a copy of a release's data directory.
fn copy_of(release: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    succeed(Command::new("cp").arg("-r").arg(fixture(release).join("data")).arg(dir.path()));
    dir
}

#[test]
fn the_released_data_directories_pass_the_check_and_give_the_same_backup() {
    for release in RELEASES {
        let dir = copy_of(release);
        let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
        succeed(Current.command().args(["check", "--data-dir"]).arg(&data));
        succeed(Current.command().arg("backup").arg(&backup).arg("--data-dir").arg(&data));
        let [now, then] = [backup, fixture(release).join("chain.backup")].map(std::fs::read);
        assert!(now.unwrap() == then.unwrap(), "its backup differs from the one {release} made");
    }
}

/// `tests/fixtures/make` describes the fixture's contents.
#[test]
fn the_data_directory_of_3048b80_keeps_its_rooms_and_links() {
    let dir = copy_of("3048b80");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    let status = read_status(&service, "/status");
    for (figure, count) in [("count", 3), ("clients", 8), ("links", 4), ("cut_off", 1)] {
        assert_eq!(status["chains"][figure], count, "{figure}");
    }
}

/// Connects to the room `game`. Its host has the secret 1.
fn connect(service: &Service, secret: u8) -> Client {
    let connect = serde_json::json!({
        "msg": "CONNECT", "head": format!("127.0.0.{secret}:3000"),
        "tail": format!("127.0.0.{secret}:3001"), "v": 2, "seq": 2,
        "secret": format!("{secret:022}"), "chain": "game", "caps": ["members"],
    });
    Client::say(service.chain(), identified(&connect))
}

#[test]
fn the_data_directory_of_7979b5a4_keeps_a_grace_a_replaced_node_and_a_receipt() {
    assert_keeps_a_grace_a_replaced_node_and_a_receipt("7979b5a4");
}

#[test]
fn the_data_directory_of_e9024417_keeps_a_grace_a_replaced_node_and_a_receipt() {
    assert_keeps_a_grace_a_replaced_node_and_a_receipt("e9024417");
}

#[test]
fn the_data_directory_of_f93c3b4c_keeps_a_grace_a_replaced_node_and_a_receipt() {
    assert_keeps_a_grace_a_replaced_node_and_a_receipt("f93c3b4c");
}

#[test]
fn the_data_directory_of_0_8_0_keeps_a_grace_a_replaced_node_and_a_receipt() {
    assert_keeps_a_grace_a_replaced_node_and_a_receipt("v0.8.0");
}

#[test]
fn the_data_directory_of_0_8_0_keeps_a_lasting_state_and_a_ban() {
    let dir = copy_of("v0.8.0");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    assert_eq!(read_status(&service, "/api/v1/room/state?chain=lasting")["data"], "dGhlIHNjb3Jl");
    assert_eq!(read_status(&service, "/api/v1/room?chain=lasting")["bans"][0]["user"], "mallory");
}

/// The fixture has a full game of two seats, and a game with a free seat.
#[test]
fn the_data_directory_of_f93c3b4c_keeps_its_matches_and_a_grant_to_write() {
    let dir = copy_of("f93c3b4c");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    let url = format!("emnet://{}/duel", service.chain());
    let player =
        Terminal::named("ned", Current.chat(&url, "ned").args(["--seats", "2", "--quick-match"]));
    player.expect("* max is here");
    let room = read_status(&service, "/api/v1/room?chain=notes").to_string();
    assert!(room.contains(r#""write":true"#), "{room}");
}

/// The fixture's log has a policy change, and a finished repair in a room that was dropped later.
#[test]
fn the_data_directory_of_e9024417_keeps_a_changed_policy_and_a_finished_repair() {
    let dir = copy_of("e9024417");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    let policies = read_status(&service, "/api/v1/chains")["terms"].clone();
    assert_eq!(policies[0]["max"], 8, "{policies}");
    let retry = Client::say(service.repair(), reconnect("left", "127.0.0.1:1322")).rest();
    assert_eq!(retry, repaired("127.0.0.1:1327"));
}

fn assert_keeps_a_grace_a_replaced_node_and_a_receipt(release: &str) {
    let dir = copy_of(release);
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    service.expect_metric("emnetchain_members_away", 1.0);
    service.expect_metric("emnetchain_replaced_nodes", 1.0);
    let mut host = connect(&service, 1);
    let mut ask = |request: &str, answer: &str| {
        host.send(request);
        std::iter::repeat_with(|| host.object()).find(|it| it.contains(answer)).unwrap()
    };
    ask("", "WELCOME");
    let members: serde_json::Value =
        serde_json::from_str(&ask(r#"{"msg":"MEMBERS"}"#, "epoch")).unwrap();
    // Retry the host's last call. Without the stored receipt, its version would conflict.
    let retry = serde_json::json!({
        "msg": "SET_STATE", "id": 4, "epoch": members["epoch"], "version": 0, "data": "aGk=",
    });
    let done = ask(&retry.to_string(), "DONE");
    assert!(done.contains(r#""id":4,"version""#) && !done.contains("why"), "{done}");
}

#[test]
fn a_stored_room_stays_closed_and_keeps_its_user_data_state_and_ban() {
    let dir = copy_of("10899cb2");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    assert!(connect(&service, 2).rest().contains("ROOM_CLOSED"));
    let (mut host, mut heard) = (connect(&service, 1), String::new());
    while !heard.contains(r#""msg":"REMOVED""#) {
        heard += &host.object();
    }
    host.send(r#"{"msg":"MEMBERS","current":true,"state":true}"#);
    while !heard.contains("epoch") {
        heard += &host.object();
    }
    for kept in [r#""user":"fay""#, r#""data":"ready""#, r#""data":"aGk=""#] {
        assert!(heard.contains(kept), "{kept}: {heard}");
    }
}
