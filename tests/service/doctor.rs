//! `EMNetChain doctor` against healthy and misconfigured instances.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener, UdpSocket},
    path::Path,
    process::Command,
};

use serde_json::Value;
use socket2::{Domain, Socket, Type};
use tempfile::TempDir;

use crate::support::{
    Client, Finish as _, Service, eventually,
    identity::identified,
    operator::{is_ready, run},
    proofs::{make_certificate, write_token},
};

/// Returns the exit code and standard output.
fn doctor_text(words: &[&str]) -> (i32, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_EMNetChain"))
        .arg("doctor")
        .args(words)
        .env_clear()
        .finish();
    (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
}

struct Report(Value);

impl Report {
    #[track_caller]
    fn of(words: &[&str], code: i32) -> Self {
        let (exit, text) = doctor_text(&[words, &["--json"]].concat());
        assert_eq!(exit, code, "{text}");
        let report: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(report["ok"], code == 0);
        for finding in report["findings"].as_array().unwrap() {
            assert_eq!(finding["advice"].is_null(), finding["status"] == "ok", "{finding}");
        }
        Self(report)
    }

    /// Asserts that a finding has these words in its detail or advice.
    #[track_caller]
    fn has(&self, check: &str, status: &str, words: &str) -> &Self {
        let mut findings = self.0["findings"].as_array().unwrap().iter();
        let is_it = |it: &Value| it["check"] == check && it["status"] == status;
        assert!(findings.any(|it| is_it(it) && it.to_string().contains(words)), "{:#}", self.0);
        self
    }
}

fn start(dir: &Path, flags: &[&str]) -> Service {
    let flags = [&["--udp-addr", "127.0.0.1:0"], flags].concat();
    let service = Service::start(&dir.join("data"), &flags);
    eventually("the instance is ready", || is_ready(&service));
    service
}

/// Returns a URL in which `{}` is replaced by the chain port.
fn url(service: &Service, pattern: &str) -> String {
    let base = pattern.replace("{}", &service.chain().port().to_string());
    format!("{base}?udp={}", service.address("EMUDP"))
}

#[test]
fn a_healthy_service_passes_and_its_members_notice_nothing() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &[]);
    let join = serde_json::json!({
        "msg": "CONNECT", "head": "127.0.0.1:1", "tail": "127.0.0.1:2", "v": 2, "seq": 1,
        "secret": "s".repeat(22),
    });
    let mut member = Client::say(service.chain(), identified(&join));
    (0..4).for_each(|_| drop(member.object())); // HELLO, WELCOME and both sockets
    member.hear_for(crate::support::SILENCE);

    let url = url(&service, "127.0.0.1:{}");
    Report::of(&[&url], 0)
        .has("instance", "ok", "protocol 2, round trip")
        .has("join", "ok", "ready")
        .has("stun", "ok", "sees this host as 127.0.0.1:")
        .has("nat", "ok", "no NAT")
        .has("relay", "ok", "UDP at")
        .has("relay", "ok", "TCP at");
    member.expect_silence();
    assert!(!run(&service, &["chain", "list"]).1.contains("doctor"));

    let (code, text) = doctor_text(&[&url]);
    assert!(
        code == 0 && text.ends_with("\n6 ok, 1 skipped, 0 with a warning, 0 failed\n"),
        "{text}"
    );
}

#[test]
fn a_wrong_port_fails_with_advice_to_use_the_chain_port() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &[]);
    // Bound but not listening, so it refuses connections.
    let closed = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    closed.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let closed = closed.local_addr().unwrap().as_socket().unwrap();
    for at in [closed, service.address("HTTP")] {
        let url = url(&service, &at.to_string());
        Report::of(&[&url], 69).has("instance", "fail", "the port of --chain-addr");
    }
}

#[test]
fn without_stun_the_relay_works_over_tcp() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &["--udp-addr", "off"]);
    eventually("the instance is ready", || is_ready(&service));
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    Report::of(&[&format!("{}?udp={}", service.chain(), silent.local_addr().unwrap())], 0)
        .has("stun", "warn", "--udp-addr")
        .has("nat", "skip", "needs STUN")
        .has("relay", "warn", "not offered over UDP")
        .has("relay", "ok", "TCP at");
}

#[test]
fn a_relay_that_is_off_gets_a_warning() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &["--relay", "off"]);
    Report::of(&[&url(&service, "127.0.0.1:{}")], 0).has("relay", "warn", "remove --relay off");
}

#[test]
fn with_listed_chains_the_relay_is_checked_only_on_request() {
    let dir = TempDir::new().unwrap();
    let service = start(dir.path(), &["--chains", "listed"]);
    let token = dir.path().join("token");
    write_token(&token, "a-long-enough-token");
    let token = token.to_str().unwrap();
    assert_eq!(run(&service, &["chain", "create", "red", "--token-file", token]).0, 0);
    let url = url(&service, "127.0.0.1:{}/red");
    Report::of(&[&url, "--token-file", token], 0)
        .has("join", "skip", "only listed rooms")
        .has("join", "skip", "the token was not checked")
        .has("relay", "skip", "--join");
    Report::of(&[&url, "--join"], 69).has("join", "fail", "--token-file");
    Report::of(&[&url, "--join", "--token-file", token], 0).has("relay", "ok", "UDP at");
}

#[test]
fn a_certificate_must_be_trusted_and_match_the_url() {
    let (dir, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let [cert, key] = make_certificate(dir.path()).map(|path| path.display().to_string());
    let [foreign, _] = make_certificate(other.path()).map(|path| path.display().to_string());
    let service = start(dir.path(), &["--client-tls-cert", &cert, "--client-tls-key", &key]);
    service.expect_log(&format!("join at emnets://NAME:{}, ", service.chain().port()));
    let named = url(&service, "emnets://localhost:{}");
    Report::of(&[&named, "--ca", &cert], 0)
        .has("dns", "ok", "127.0.0.1")
        .has("tls", "ok", "valid for localhost, expires in")
        .has("relay", "ok", "TLS at");
    Report::of(&[&named, "--ca", &foreign], 69).has("tls", "fail", "with --ca");
    let bare = url(&service, "emnets://127.0.0.1:{}");
    Report::of(&[&bare, "--ca", &cert], 69).has("tls", "fail", "reissue it for this name");

    let plain = start(other.path(), &[]);
    let url = url(&plain, "emnets://localhost:{}");
    Report::of(&[&url, "--ca", &cert], 69).has("tls", "fail", "--client-tls-key");
}

#[test]
fn the_doctor_the_log_and_the_alerts_metric_warn_in_the_last_sixth_of_a_certificates_lifetime() {
    const HOUR: u64 = 3600;
    // certbot renews when a third of the lifetime is left, which must not trigger the warning.
    for (days, hours_left, is_late) in [
        (90, 30 * 24 - 12, false),
        (90, 15 * 24 - 1, true),
        (45, 15 * 24 - 30, false),
        (6, 36, false),
        (6, 23, true),
        (3650, 3 * 24 + 1, true),
    ] {
        let dir = TempDir::new().unwrap();
        let [cert, key] = make_certificate(dir.path()).map(|path| path.display().to_string());
        let pair = rcgen::KeyPair::from_pem(&fs::read_to_string(&key).unwrap()).unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        let now = emnetchain_common::base::clock::unix_seconds();
        let until = now + hours_left * HOUR;
        [params.not_before, params.not_after] = [until - days * 24 * HOUR, until]
            .map(|time| rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(time));
        fs::write(&cert, params.self_signed(&pair).unwrap().pem()).unwrap();
        let service = start(dir.path(), &["--client-tls-cert", &cert, "--client-tls-key", &key]);
        let url = url(&service, "emnets://localhost:{}");
        let verdict = if is_late { "warn" } else { "ok" };
        let detail = format!("expires in {} days", hours_left / 24);
        Report::of(&[&url, "--ca", &cert], 0).has("tls", verdict, &detail);
        let warning = service.metric("emnetchain_client_certificate_warning_timestamp_seconds");
        assert_eq!(warning < now as f64, is_late, "{days} days");
        // The instance checks its certificate before it serves.
        service.expect_log(if is_late { "certificates for clients expire" } else { "ready" });
        assert_eq!(service.log().contains("certificates for clients expire"), is_late);
    }
}

#[test]
fn an_unknown_name_fails_and_a_bad_url_is_a_usage_error() {
    // A label of more than 63 bytes cannot be put in a query, so no DNS server is asked.
    Report::of(&[&format!("{}.invalid", "a".repeat(64))], 69).has("dns", "fail", "spelling");
    assert_eq!(doctor_text(&["http://chain.invalid"]), (2, String::new()));
}

#[test]
fn a_servers_text_cannot_control_the_terminal() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = listener.local_addr().unwrap();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        BufReader::new(&stream).read_line(&mut String::new()).unwrap();
        let text = format!(r"\u001b[2J\nok \u202e{}", "x".repeat(2000));
        writeln!(stream, r#"{{"msg":"ERROR","code":"\u0007","retry":false,"text":"{text}"}}"#)
            .unwrap();
    });
    let (code, text) = doctor_text(&[&format!("{at}?udp={at}")]);
    server.join().unwrap();
    assert!(code == 69 && text.contains("[2J") && text.len() < 600, "{text}");
    assert!(text.lines().all(|line| !line.starts_with("ok") && line.is_ascii()), "{text}");
    assert!(!text.contains(['\x1b', '\x07']), "{text:?}");
}
