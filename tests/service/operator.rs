//! The warnings and errors for changes that would lock out clients or cluster members: unusable
//! certificates, and join policies that exclude connected clients.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::json;
use tempfile::TempDir;

use crate::support::{
    Client, Finish as _, Member, Service,
    cluster::tls_flags,
    eventually,
    identity::identified,
    operator::run,
    proofs::{make_certificate, write_token},
};

const EXPIRY: &str = "emnetchain_client_certificate_expiry_timestamp_seconds";

/// The validity periods of an expired and of a future certificate, each with its error message.
const OUT_OF_DATE: [([i32; 2], &str); 2] =
    [([2000, 2001], "it has expired"), ([2300, 2301], "it is not valid yet")];

/// A certificate file and its key.
struct Files([PathBuf; 2]);

impl Files {
    fn new(dir: &Path) -> Self {
        Self(make_certificate(dir))
    }

    fn flags(&self) -> [&str; 4] {
        let [certificate, key] = self.0.each_ref().map(|path| path.to_str().unwrap());
        ["--client-tls-cert", certificate, "--client-tls-key", key]
    }

    /// Writes a certificate chain with these validity periods. Returns its last entry's expiry.
    fn issue(&self, chain: &[[i32; 2]]) -> f64 {
        let key = rcgen::KeyPair::from_pem(&fs::read_to_string(&self.0[1]).unwrap()).unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let mut text = String::new();
        for years in chain {
            [params.not_before, params.not_after] = years.map(|it| rcgen::date_time_ymd(it, 1, 1));
            text += &params.self_signed(&key).unwrap().pem();
        }
        fs::write(&self.0[0], text).unwrap();
        params.not_after.unix_timestamp() as f64
    }

    /// Returns the exit code and the errors of `config check`.
    fn check(&self) -> (Option<i32>, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        command.args("config check --chain-addr 127.0.0.1:0 --dis-addr 127.0.0.1:0".split(' '));
        let output = command.args(self.flags()).env_clear().finish();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    }
}

fn expect_log(service: &Service, parts: &[&str]) {
    let has_all = |line: &str| parts.iter().all(|part| line.contains(part));
    eventually(&format!("it logs {parts:?}"), || service.log().lines().any(has_all).then_some(()));
}

#[test]
fn config_check_names_a_client_port_certificate_that_is_out_of_date() {
    let dir = TempDir::new().unwrap();
    let files = Files::new(dir.path());
    assert_eq!(files.check(), (Some(0), String::new()));
    for (years, why) in OUT_OF_DATE {
        for (chain, which) in [(&[years][..], ""), (&[[2000, 2400], years], "certificate 2")] {
            files.issue(chain);
            let (code, said) = files.check();
            let parts = ["--client-tls-cert", "cert.pem", which, why];
            assert!(code == Some(2) && parts.iter().all(|it| said.contains(it)), "{said}");
        }
    }
}

#[test]
fn only_a_valid_client_port_certificate_is_reloaded_and_sets_the_gauge() {
    let dir = TempDir::new().unwrap();
    let files = Files::new(dir.path());
    let first = files.issue(&[[2000, 2400]]);
    let service = Service::start(&dir.path().join("data"), &files.flags());
    for (years, why) in OUT_OF_DATE {
        files.issue(&[years]);
        service.signal("HUP");
        expect_log(&service, &["was not reloaded", "cert.pem", why]);
        service.expect_metric(EXPIRY, first);
    }
    let renewed = files.issue(&[[2000, 2500]]);
    service.signal("HUP");
    expect_log(&service, &["was reloaded", "client_tls_cert"]);
    service.expect_metric(EXPIRY, renewed);
}

#[test]
fn an_out_of_date_client_port_certificate_blocks_neither_start_nor_reload() {
    for (years, why) in OUT_OF_DATE {
        let dir = TempDir::new().unwrap();
        let (files, config) = (Files::new(dir.path()), dir.path().join("config.toml"));
        files.issue(&[years]);
        fs::write(&config, "").unwrap();
        let flags = [&files.flags()[..], &["--config", config.to_str().unwrap()]].concat();
        let service = Service::start(&dir.path().join("data"), &flags);
        expect_log(&service, &["ERROR", "cert.pem", why]);
        fs::write(&config, "gather = '7s'").unwrap();
        service.signal("HUP");
        expect_log(&service, &["was reloaded", "gather"]);
    }
}

#[test]
fn a_client_retention_below_its_minimum_gets_a_warning_and_is_accepted() {
    const WARNING: &str = "longer than a fifth of --gather";
    for (retention, gather, is_short) in
        [("1s", "5s", true), ("1001ms", "5s", false), ("0", "5s", false), ("2s", "10s", true)]
    {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        command.args("config check --chain-addr 127.0.0.1:0 --dis-addr 127.0.0.1:0".split(' '));
        command.args(["--client-retention", retention, "--gather", gather]).env_clear();
        let output = command.finish();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8(output.stderr).unwrap().contains(WARNING), is_short);
    }
    let dir = TempDir::new().unwrap();
    let config = dir.path().join("config.toml");
    fs::write(&config, "client_retention = '1s'").unwrap();
    let service = Service::start(&dir.path().join("data"), &["--config", config.to_str().unwrap()]);
    expect_log(&service, &["WARN", "is 1000 ms", WARNING]);
    fs::write(&config, "client_retention = '2s'\ngather = '10s'").unwrap();
    service.signal("HUP");
    expect_log(&service, &["WARN", "is 2000 ms", WARNING]);
}

#[test]
fn a_policy_that_would_refuse_connected_clients_prints_a_warning() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let token = dir.path().join("token");
    write_token(&token, "open-sesame");
    let token = token.to_str().unwrap();
    let connect = |number: u16, seq: u16| {
        let connect = json!({
            "msg": "CONNECT", "head": Member(number).head(), "tail": Member(number).tail(),
            "v": 2, "secret": format!("{number:022}"), "seq": seq, "chain": "red",
        });
        let mut client = Client::say(service.chain(), identified(&connect));
        let [_hello, reply] = [(); 2].map(|()| client.object());
        (client, reply)
    };
    let _clients = [connect(1, 1), connect(2, 1)];
    for (words, expected) in [
        (["create", "red", "--max", "3"], None),
        (["change", "red", "--token-file", "none"], None),
        (["change", "red", "--max", "1"], Some("CHAIN_FULL")),
        (["change", "red", "--max", "2"], None),
        (["change", "red", "--require-encryption", "true"], None),
        (["change", "red", "--strict", "yes"], None),
        (["create", "empty", "--token-file", token], None),
    ] {
        let (code, said) = run(&service, &[&["chain"], &words[..]].concat());
        let warning = said.lines().find(|line| line.starts_with("WARNING"));
        assert!(code == 0 && warning.is_some() == expected.is_some(), "{words:?}: {said}");
        let mut both = warning.into_iter().zip(expected);
        assert!(both.all(|(line, code)| line.contains("(2)") && line.contains(code)), "{said}");
    }
    assert_eq!(run(&service, &["chain", "change", "red", "--max", "1"]).0, 0);
    assert!(connect(3, 1).1.contains("CHAIN_FULL"), "the limit holds");
}

#[test]
fn certificates_of_another_cluster_are_refused_with_the_command_for_new_ones() {
    let dir = TempDir::new().unwrap();
    let (certs, cluster) = (dir.path().join("certs"), "7".repeat(32));
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["cluster", "certs", "--initial-cluster", "1=127.0.0.1:7"]).arg(&certs);
    assert!(command.env_clear().finish().status.success());
    let own = ["--raft-addr", "127.0.0.1:0", "--cluster-id", &cluster].map(str::to_owned);
    let flags = [own.to_vec(), tls_flags(&certs, 1)].concat();
    let (status, log) = Service::try_start(&dir.path().join("data"), flags).unwrap_err();
    let remedy = format!("cluster certs DIR --cluster-id {cluster}");
    assert!(status.code() == Some(2) && log.contains(&remedy), "{log}");
}
