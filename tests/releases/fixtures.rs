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
    support::{Finish as _, eventually, operator::is_ready},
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
    eventually("the service is ready", || is_ready(&service));
    service.metric("emnetchain_clients")
}

#[test]
#[ignore = "needs the released binary: make compat"]
fn the_backups_of_both_releases_are_served() {
    for backup in ["v0.2.0/chain.backup", "rules-2/chain.backup"].map(fixture) {
        let clients = restored_clients(Current, &backup);
        assert!(clients > 0.0, "{backup:?}");
        assert_eq!(clients, restored_clients(Released, &backup), "{backup:?}");
    }
}

#[test]
fn the_released_data_directory_opens_whole() {
    let dir = TempDir::new().unwrap();
    let (data, backup) = (dir.path().join("data"), dir.path().join("backup"));
    succeed(Command::new("cp").arg("-r").arg(fixture("rules-2/data")).arg(&data));
    succeed(Current.command().args(["check", "--data-dir"]).arg(&data));
    succeed(Current.command().arg("backup").arg(&backup).arg("--data-dir").arg(&data));
    let [now, then] = [backup, fixture("rules-2/chain.backup")].map(std::fs::read);
    assert!(now.unwrap() == then.unwrap(), "its backup differs from the one the release made");
}
