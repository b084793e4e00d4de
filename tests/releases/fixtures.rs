//! The binary opens what each release stored. `src/storage/tests/fixtures.rs` and
//! `tests/service/backup.rs` check the contents record by record; `legacy.rs` has the data
//! directories of 0.2.0.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use crate::{
    Version::{self, Current, Released},
    support::{Client, Finish as _, operator::read_status},
};

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

#[track_caller]
fn succeed(command: &mut Command) {
    let output = command.finish();
    assert!(output.status.success(), "{output:?}");
}

/// Restores a backup, serves it, and returns its number of clients.
fn restored_clients(version: Version, backup: &Path) -> f64 {
    let dir = TempDir::new().unwrap();
    let data = dir.path().join("data");
    let node = ["--node-id", "9"];
    succeed(version.command().arg("restore").arg(backup).arg("--data-dir").arg(&data).args(node));
    let service = version.serve(&data, node.map(str::to_owned).into());
    service.wait_ready();
    service.metric("emnetchain_clients")
}

#[test]
#[ignore = "needs the released binary: make compat"]
fn the_backups_of_all_releases_are_served() {
    for backup in ["v0.2.0", "rules-2", "3048b80", "10899cb2", "3bbe2eea"]
        .map(|it| fixture(it).join("chain.backup"))
    {
        let clients = restored_clients(Current, &backup);
        assert!(clients > 0.0, "{backup:?}");
        assert_eq!(clients, restored_clients(Released, &backup), "{backup:?}");
    }
}

/// Returns a folder whose `data` is a copy of a release's data directory.
fn copy_of(release: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    succeed(Command::new("cp").arg("-r").arg(fixture(release).join("data")).arg(dir.path()));
    dir
}

#[test]
fn the_released_data_directories_open_whole() {
    for release in ["rules-2", "3048b80", "10899cb2", "3bbe2eea"] {
        let dir = copy_of(release);
        let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
        succeed(Current.command().args(["check", "--data-dir"]).arg(&data));
        succeed(Current.command().arg("backup").arg(&backup).arg("--data-dir").arg(&data));
        let [now, then] = [backup, fixture(release).join("chain.backup")].map(std::fs::read);
        assert!(now.unwrap() == then.unwrap(), "its backup differs from the one {release} made");
    }
}

/// `tests/fixtures/make` says what it holds.
#[test]
fn the_data_directory_of_3048b80_is_served_under_its_own_rules() {
    let dir = copy_of("3048b80");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    service.wait_ready();
    let status = read_status(&service, "/status");
    assert_eq!(status["rules"], 5, "an operator may still roll back");
    for (figure, count) in [("count", 3), ("clients", 8), ("links", 4), ("cut_off", 1)] {
        assert_eq!(status["chains"][figure], count, "{figure}");
    }
}

#[test]
fn a_stored_room_keeps_its_closing_user_data_state_and_ban() {
    let dir = copy_of("10899cb2");
    let service = Current.serve(&dir.path().join("data"), Vec::new());
    let connect = |secret: u8| {
        let connect = serde_json::json!({
            "msg": "CONNECT", "head": format!("127.0.0.{secret}:3000"),
            "tail": format!("127.0.0.{secret}:3001"), "v": 2, "seq": 2,
            "secret": format!("{secret:022}"), "chain": "game", "caps": ["members", "room"],
        });
        Client::say(service.chain(), format!("{connect}\n"))
    };
    service.wait_ready();
    assert!(connect(2).rest().contains("ROOM_CLOSED"));
    let (mut host, mut heard) = (connect(1), String::new());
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
