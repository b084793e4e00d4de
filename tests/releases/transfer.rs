//! File transfers between `send` and `receive` of different versions, through either service.

use std::fs;

use crate::{
    Version::{self, Current, Released},
    support::{TestRng, process::Terminal},
};

/// The first receiver gets the file through the second, which is of the other version.
pub(crate) fn transfer(server: Version, sender: Version, receivers: [Version; 2]) {
    let (service, dir) = server.serve_alone();
    let url = format!("emnet://{}/files", service.chain());
    let start = |name, version: Version, arguments: &[&str]| {
        Terminal::named(name, version.command().current_dir(&dir).args(arguments))
    };
    let mut chance = TestRng::new();
    // Several blocks, of which the last is short.
    let bytes: Vec<u8> = (0..300_000).map(|_| chance.next() as u8).collect();
    fs::write(dir.path().join("file"), &bytes).unwrap();

    let receivers = [("far", receivers[0]), ("near", receivers[1])].map(|(name, version)| {
        let receiver = start(name, version, &["receive", &url, name, "--once"]);
        receiver.expect("waiting for files");
        receiver
    });
    let mut sender = start("sender", sender, &["send", &url, "file", "--receivers", "2"]);
    assert!(sender.wait().success());
    for mut receiver in receivers {
        assert!(receiver.wait().success());
        assert!(fs::read(dir.path().join(&receiver.name).join("file")).unwrap() == bytes);
    }
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_released_sender_reaches_both_versions() {
    for server in [Released, Current] {
        transfer(server, Released, [Released, Current]);
    }
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_current_sender_reaches_both_versions() {
    for server in [Released, Current] {
        transfer(server, Current, [Current, Released]);
    }
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_released_receiver_takes_an_odd_name_and_a_folder() {
    send_an_odd_name_and_a_folder(Released);
}

/// A receiver from before rules 7 saves the file under an escaped name, and refuses the folder.
pub(crate) fn send_an_odd_name_and_a_folder(old: Version) {
    let (service, dir) = Current.serve_alone();
    let url = format!("emnet://{}/files", service.chain());
    let start = |name, version: Version, arguments: &[&str]| {
        Terminal::named(name, version.command().current_dir(&dir).args(arguments))
    };
    fs::create_dir(dir.path().join("folder")).unwrap();
    fs::write(dir.path().join("folder/14:00"), "x").unwrap();
    let receiver = start("receiver", old, &["receive", &url, "in"]);
    receiver.expect("waiting for files");
    assert!(start("file", Current, &["send", &url, "folder/14:00"]).wait().success());
    let mut sender = start("folder", Current, &["send", &url, "folder"]);
    if old.rules() >= 7 {
        sender.expect_exit(0);
        for file in ["in/14:00", "in/folder/14:00"] {
            assert_eq!(fs::read(dir.path().join(file)).unwrap(), b"x");
        }
    } else {
        sender.expect("its version takes single files only");
        assert_eq!(sender.wait().code(), Some(69));
        assert_eq!(fs::read(dir.path().join("in/14%3A00")).unwrap(), b"x");
        assert_eq!(fs::read_dir(dir.path().join("in")).unwrap().count(), 1);
    }
}
