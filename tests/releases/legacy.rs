//! The data directories of version 0.2.0. The migration of a cluster is a scenario of the runbook.

use std::{fs, path::Path, process::Output};

use tempfile::TempDir;

use crate::{
    Version::Current,
    support::{
        Finish as _, Service, eventually,
        legacy::{FLAGS, assert_answers, copy},
        operator::is_ready,
    },
};

fn run(home: &Path, arguments: &[&str]) -> Output {
    Current.command().current_dir(home).args(arguments).finish()
}

#[track_caller]
fn succeed(home: &Path, arguments: &[&str]) -> String {
    let output = run(home, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn serve(dir: &Path, more: &[&str]) -> Service {
    let service = Service::start(dir, &[&FLAGS, more].concat());
    eventually("the service is ready", || is_ready(&service));
    service
}

#[test]
fn a_single_instance_starts_on_its_old_directory() {
    for name in ["terminated", "killed"] {
        let home = TempDir::new().unwrap();
        let dir = home.path().join("data");
        copy(&format!("{name}/1"), &dir);
        let checked = succeed(home.path(), &["check", "--data-dir", "data"]);
        assert!(checked.contains("0.2.0") && checked.contains("the next start migrates it"));
        serve(&dir, &[]).kill();
        let mut service = serve(&dir, &[]);
        assert_answers(name, &[&service]);
        assert!(service.stop().success());
        let checked = succeed(home.path(), &["check", "--data-dir", "data"]);
        assert!(!checked.contains("0.2.0") && !dir.join("registry.bad-1").exists(), "{checked}");
    }
}

/// This is how an operator recovers when a majority of the data directories is lost.
#[test]
fn one_old_instance_is_backed_up_and_restored() {
    let home = TempDir::new().unwrap();
    copy("cluster/3", &home.path().join("old"));
    let refused = run(home.path(), &["migrate", "export", "export", "old"]);
    assert_eq!(refused.status.code(), Some(78), "{refused:?}");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1, "no file is left");
    succeed(home.path(), &["backup", "backup", "--data-dir", "old"]);
    succeed(home.path(), &["restore", "backup", "--data-dir", "new", "--node-id", "9"]);
    assert_answers("cluster", &[&serve(&home.path().join("new"), &["--node-id", "9"])]);
}
