//! An instance's notifications to systemd, and its log. These tests need no systemd or Docker.

use std::{
    fs::{self, File},
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            fs::MetadataExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
};

use tempfile::TempDir;

use super::process::Terminal;
use crate::support::{
    self, Finish as _, PATIENCE, cluster::Cluster, eventually, process::ChildGuard,
};

#[test]
fn readiness_and_keep_alives_are_sent_to_an_abstract_socket_too() {
    let dir = TempDir::new().unwrap();
    let name = dir.path().file_name().unwrap().to_str().unwrap();
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).unwrap()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut command = support::command(&[], dir.path(), &[]);
    command.env("NOTIFY_SOCKET", format!("@{name}")).env("WATCHDOG_USEC", "600000");
    let _instance = Terminal::spawn(&mut command);
    let next = |key: &str| {
        eventually(&format!("{key} is sent"), || {
            let mut message = [0; 4096];
            let length = socket.recv(&mut message).unwrap();
            String::from_utf8(message[..length].to_vec()).ok().filter(|text| text.contains(key))
        })
    };
    assert_eq!(next("READY"), "READY=1\nSTATUS=serving\n");
    for _ in 0..3 {
        assert_eq!(next("WATCHDOG"), "WATCHDOG=1\n");
    }
}

#[test]
fn every_log_line_has_a_priority_only_if_the_journal_reads_it() {
    for is_journal in [true, false] {
        let dir = TempDir::new().unwrap();
        let [log, config, data] = ["log", "config", "data"].map(|name| dir.path().join(name));
        let stderr = File::create(&log).unwrap();
        fs::write(&config, "").unwrap();
        let journal = fs::metadata(if is_journal { &log } else { &config }).unwrap();
        let mut command = support::command(&[], &data, &[]);
        command.env("JOURNAL_STREAM", format!("{}:{}", journal.dev(), journal.ino()));
        command.arg("--config").arg(&config).stdout(std::process::Stdio::null()).stderr(stderr);
        let instance = ChildGuard(command.spawn().unwrap());
        let expect = |text: &str, prefix: &str| {
            let line = eventually(text, || {
                let log = fs::read_to_string(&log).unwrap();
                log.lines().find(|line| line.contains(text)).map(str::to_owned)
            });
            assert_eq!(line.starts_with(prefix), is_journal, "{line}");
        };
        expect("ready after", "<6>");
        // Two errors make one event of two lines.
        fs::write(&config, "colour = 1\nflavour = 2").unwrap();
        support::process::signal(&instance, "HUP");
        expect("colour", "<3>");
        expect("flavour", "<3>");
        fs::write(&config, "log_format = 'json'").unwrap();
        support::process::signal(&instance, "HUP");
        expect("need a restart", "<4>");
    }
}

#[test]
fn the_log_reports_the_end_of_an_outage() {
    let mut cluster = Cluster::start(&[]);
    cluster.kill(2);
    cluster.kill(3);
    cluster.at(1).expect_metric("emnetchain_ready", 0.0);
    cluster.start_these(&[2]);
    eventually("the last line on readiness gives the outage's duration", || {
        let log = cluster.at(1).log();
        let (_, rest) =
            log.rsplit_once("not ready")?.1.split_once("ready again after an outage of ")?;
        rest.split_once(" s")?.0.parse::<f64>().ok()
    });
}

#[test]
fn a_file_that_a_config_map_lacks_is_reported_with_its_remedy() {
    let dir = TempDir::new().unwrap();
    let mut command = support::command(&[], dir.path(), &[]);
    command.env("EMNETCHAIN_CONFIG", dir.path().join("4.toml"));
    let mut error = || String::from_utf8(command.finish().stderr).unwrap();
    assert!(!error().contains("ConfigMap"));
    fs::create_dir(dir.path().join("..data")).unwrap();
    assert!(error().contains("add the key 4.toml to the ConfigMap"));
}
