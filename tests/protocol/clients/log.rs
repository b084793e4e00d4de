//! `--log-level` shows why a link failed, or why a node cannot join.

use std::{
    fs::{self, File},
    net::{TcpStream, UdpSocket},
};

use super::*;
use crate::support::identity::identified;

#[test]
fn the_log_reports_failed_and_working_links_and_omits_the_secret() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let (url, log, secret) =
        (service.chain().to_string(), dir.path().join("log"), dir.path().join("secret"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", &url, "--log-level", "debug", "--secret-file"]).arg(&secret);
    command.stderr(File::create(&log).unwrap());
    let _node = Node::start(command);
    let logged = |parts: &[&str]| {
        eventually(&format!("the log has {parts:?}"), || {
            let text = fs::read_to_string(&log).unwrap();
            text.lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
        });
    };
    logged(&["INFO", "emnetchain::client", "joined"]);

    // A neighbour that offers ICE, and then does nothing.
    let sockets = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    let [head, tail] = sockets.each_ref().map(|it| it.local_addr().unwrap().to_string());
    let connect = serde_json::json!({
        "msg": "CONNECT", "v": 2, "head": head, "tail": tail,
        "seq": 1, "secret": "s".repeat(32),
    });
    let mut mute = TcpStream::connect(service.chain()).unwrap();
    mute.write_all(identified(&connect).as_bytes()).unwrap();
    logged(&["INFO", "head", "the ICE checks failed", "it has sent no candidates"]);
    writeln!(mute, r#"{{"msg":"LEAVE"}}"#).unwrap();

    let _other = Node::command(&url, &["--name", "bob"]);
    logged(&["INFO", "the link is up", "bob", "direct, encrypted"]);
    let secret = fs::read_to_string(secret).unwrap();
    assert!(!fs::read_to_string(&log).unwrap().contains(secret.trim()));
}

#[test]
fn a_node_logs_a_warning_when_the_service_stays_unreachable() {
    // Bound but not listening, so that connections are refused and no other test takes the port.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let dir = TempDir::new().unwrap();
    let log = dir.path().join("log");
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", &closed.local_addr().unwrap().to_string(), "--log-level", "warn"]);
    command.stderr(File::create(&log).unwrap());
    let started = emnetchain_common::base::clock::now();
    let _node = Node::start(command);
    eventually("the node warns", || {
        let text = fs::read_to_string(&log).unwrap();
        text.lines().any(|line| line.contains("WARN") && line.contains("refused")).then_some(())
    });
    assert!((emnetchain_common::base::clock::now() - started).as_secs() >= 5);
}
