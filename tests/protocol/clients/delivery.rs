//! Piped lines are delivered or reported as undelivered, and nodes leave or detach as requested.

use std::{assert_matches, io::Read as _, time::Duration};

use emnetchain::client::{self, CloseMode, DeliveryError, SendError};

use super::*;
use crate::support::{PATIENCE, identity::identified};

/// Starts a neighbour, because the service forgets a disconnected node that never had a neighbour.
fn first_node(service: &Service) -> Node {
    let node = Node::command(&service.chain().to_string(), &[]);
    node.hears("knows this node");
    node
}

/// Pipes text into a node, and returns its exit code and standard error.
fn pipe(url: &str, text: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", url, "--stdin", "--name", "seq"]).stdout(Stdio::null());
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let status = eventually("it exits", || child.try_wait().unwrap());
    let mut stderr = String::new();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    (status.code(), stderr)
}

#[test]
fn piped_lines_pass_a_forwarder_and_wait_for_a_slow_reader() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let url = service.chain().to_string();
    let reader = Node::command(&url, &[]);
    reader.hears("knows this node");
    let forwarder = Node::command(&url, &[]);
    forwarder.hears("tail linked");

    let lines: Vec<_> = (1..=3000).map(|number| format!("{number:0200}")).collect();
    thread::scope(|scope| {
        // The lock blocks the thread that drains the reader's stdout.
        let blocked = reader.lines.lock().unwrap();
        service.signal("STOP");
        let sender = scope.spawn(|| pipe(&url, &lines.join("\n")));
        thread::sleep(crate::support::SILENCE);
        service.signal("CONT");
        forwarder.hears(&lines[600]);
        thread::sleep(Duration::from_secs(3));
        drop(blocked);
        assert_eq!(sender.join().unwrap(), (Some(0), String::new()));
    });
    reader.hears(&lines[2999]);
    let output = reader.lines.lock().unwrap().clone();
    assert!(output.iter().filter_map(|line| line.strip_prefix("seq: ")).eq(&lines));

    let (code, stderr) = pipe(&url, &format!("short\n{}\n", "x".repeat(17 << 20)));
    assert!(code == Some(69) && stderr.contains("line 2 was not delivered"), "{stderr}");
    assert!(stderr.contains("exceeds 16777216 bytes"), "{stderr}");
}

#[test]
fn a_lone_node_fails_and_counts_undelivered_piped_lines() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (code, stderr) = pipe(&service.chain().to_string(), &"hi\n".repeat(1000));
    assert!(code == Some(69) && stderr.contains("1000 lines were not delivered"), "{stderr}");
}

#[test]
#[ignore = "long"]
fn a_node_without_a_service_fails_and_counts_undelivered_lines() {
    let (code, stderr) = pipe(&free_address().to_string(), &"hi\n".repeat(1000));
    assert_eq!(code, Some(69));
    assert!(stderr.contains("1000 lines were not delivered within 15 s"), "{stderr}");
}

#[tokio::test]
async fn flush_after_close_counts_every_unsent_message() {
    let mut node = client::Node::builder(&free_address().to_string()).join().await.unwrap();
    for _ in 0..140 {
        node.broadcast("hi").await.unwrap();
    }
    node.close(CloseMode::Leave, Duration::ZERO);
    let flushed = node.flush().await;
    assert_matches!(flushed, Err(DeliveryError::Lost { messages: 140, .. }));
    assert_eq!(node.broadcast("late").await, Err(SendError::Ended));
}

#[tokio::test]
async fn detach_keeps_the_identity_and_leave_forgets_it() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let _neighbour = first_node(&service);
    let join = async || {
        let builder = client::Node::builder(&service.chain().to_string());
        let node = builder.secret_file(dir.path().join("s")).join().await.unwrap();
        (tokio::time::timeout(PATIENCE, node.joined()).await.unwrap().unwrap(), node)
    };
    let (first, node) = join().await;
    node.detach().await.unwrap();
    let (second, node) = join().await;
    node.leave().await.unwrap();
    assert_eq!(first, second);
    assert_ne!(first, join().await.0);
}

#[test]
fn a_secret_file_keeps_the_identity_after_sigterm_and_a_backward_clock_jump() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(&dir.path().join("data"), &[]);
    let _neighbour = first_node(&service);
    let (file, secret) = (dir.path().join("secret").display().to_string(), "s".repeat(22));
    std::fs::write(&file, &secret).unwrap();
    let from_the_future = serde_json::json!({
        "msg": "CONNECT", "v": 2, "head": "127.0.0.1:1", "tail": "127.0.0.1:2",
        "secret": secret, "seq": 1_u64 << 50,
    });
    let mut earlier = crate::support::Client::say(service.chain(), identified(&from_the_future));
    assert!(earlier.object().contains("HELLO"));
    let welcome: Value = serde_json::from_str(&earlier.object()).unwrap();
    let start = || {
        let node = Node::command(&service.chain().to_string(), &["--secret-file", &file]);
        assert!(node.hears("knows this node").ends_with(welcome["node"].as_str().unwrap()));
        node
    };
    start().leave();
    let (mut older, mut newer) = (start(), start());
    let ended = eventually("the older one ends", || older.child.try_wait().unwrap());
    assert_eq!(ended.code(), Some(69));
    newer.leave();
}
