//! What the users of version 0.2.0 rely on: its data directories, flags and metric labels. The
//! migration of a cluster is a scenario of the runbook.

use std::{fs, path::Path, process::Output};

use tempfile::TempDir;

use crate::{
    Version::Current,
    support::{
        Finish as _, Service, eventually,
        legacy::{FLAGS, assert_answers, copy, fixture},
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

#[test]
fn the_offline_commands_accept_every_old_flag_and_list_only_their_own() {
    let home = TempDir::new().unwrap();
    copy("killed/1", &home.path().join("old"));
    let flags = fs::read_to_string(fixture("flags.txt")).unwrap();
    let commands: [(&[&str], &[&str]); 3] = [
        (&["check", "--data-dir=old"], &[]),
        (&["backup", "file", "--data-dir=old"], &["--http-addr", "--admin-token-file"]),
        (&["restore", "file", "--data-dir=new"], &["--node-id"]),
    ];
    for (command, own) in commands {
        let others = flags.lines().filter(|flag| *flag != "--data-dir");
        let given: Vec<String> = others.clone().map(|flag| format!("{flag}=1")).collect();
        succeed(
            home.path(),
            &[command, &given.iter().map(|it| &**it).collect::<Vec<_>>()].concat(),
        );
        let help = succeed(home.path(), &[command[0], "--help"]);
        for flag in others {
            assert_eq!(help.contains(&format!("  {flag}")), own.contains(&flag), "{flag}: {help}");
        }
    }
}

#[test]
fn the_upgrade_notes_map_each_removed_label_to_existing_metrics() {
    let home = TempDir::new().unwrap();
    let metrics = serve(home.path(), &[]).get("/metrics").1;
    let notes = include_str!("../../proto-docs/older-versions.md");
    for reason in ["clients_full", "repairs_full", "source_full"] {
        let row = notes.lines().find(|line| line.starts_with(&format!("| `{reason}`"))).unwrap();
        let successors: Vec<_> =
            row.split('`').filter(|it| it.starts_with("emnetchain_")).collect();
        assert!(
            !successors.is_empty() && successors.iter().all(|it| metrics.contains(it)),
            "{row}"
        );
        assert!(!metrics.contains(reason));
    }
}
