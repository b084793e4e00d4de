//! Nodes and plain JSON clients in the same room, each kind in a chain of its own (rule 45 of
//! `proto-docs/protocol/chains.md`).

use std::process::Command;

use emnetchain::client::{Node, NodeEvent, Part};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::support::{
    Client, Finish as _, Member, PATIENCE, Service, chain, reconnect, repaired, told,
};

/// The default room, which a node, a plain JSON client, a node and a plain JSON client have joined
/// in this order.
struct SharedRoom {
    host: Node,
    guest: Node,
    /// The session of `Member(1)`, which waits for a later neighbour.
    tip: Client,
    service: Service,
    _dir: TempDir,
}

impl SharedRoom {
    async fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let service = Service::start(dir.path(), &["--metrics-chain-names=on"]);
        let mut host = join(&service, "host").await;
        let first = chain(&service, &[Member(0)]);
        let mut guest = join(&service, "guest").await;
        let tip = join_behind(&service, (Member(0), first), Member(1));
        assert_eq!(next_link(&mut host).await, (Part::Head, "guest".to_owned()));
        assert_eq!(next_link(&mut guest).await, (Part::Tail, "host".to_owned()));
        Self { host, guest, tip, service, _dir: dir }
    }
}

async fn join(service: &Service, name: &str) -> Node {
    let node = Node::builder(&service.chain().to_string()).name(name).join().await.unwrap();
    timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
    node
}

/// Joins a plain JSON client, expects it to be linked with `tip`, and returns its session.
fn join_behind(service: &Service, (tip, mut waiting): (Member, Client), member: Member) -> Client {
    let mut client = Client::say(service.chain(), member.connect());
    assert_eq!(client.object(), told("tail", &tip.head()));
    assert_eq!(waiting.rest(), told("head", &member.tail()));
    client
}

/// Returns the side of a node's next link, and the neighbour's name.
async fn next_link(node: &mut Node) -> (Part, String) {
    loop {
        if let NodeEvent::Up { part, peer } = timeout(PATIENCE, node.next()).await.unwrap().unwrap()
        {
            return (part, peer.name.clone());
        }
    }
}

/// Runs `EMNetChain WORDS` against this instance, expects success, and returns the output.
#[track_caller]
fn operate(service: &Service, words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(words).env_clear();
    let output = command.arg("--http-addr").arg(service.address("HTTP").to_string()).finish();
    assert_eq!(output.status.code(), Some(0), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn get(service: &Service, path: &str) -> Value {
    let (status, body) = service.get(path);
    assert_eq!(status, 200, "{path}: {body}");
    serde_json::from_str(&body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_closes_the_default_room_does_not_silence_plain_clients() {
    let SharedRoom { host, guest: _guest, tip, service, _dir } = SharedRoom::new().await;
    host.set_closed(true).await.unwrap();
    let _tip = join_behind(&service, (Member(1), tip), Member(2));

    let mut left = Client::say(service.repair(), reconnect("left", &Member(0).head()));
    let mut right = Client::say(service.repair(), reconnect("right", &Member(2).tail()));
    assert_eq!(left.rest(), repaired(&Member(2).tail()));
    assert_eq!(right.rest(), repaired(&Member(0).head()));

    assert_eq!(host.members().await.unwrap().len(), 2);
    assert_eq!(get(&service, "/api/v1/chain")["room"]["closed"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_sees_both_kinds_under_one_name() {
    let room = SharedRoom::new().await;
    let service = &room.service;
    let totals = json!([{
        "name": "", "members": 2, "plain_clients": 2, "clients": 4, "cut_off": 0, "asks": 2,
        "links": 2, "broken_links": 0,
    }]);
    for query in ["order=size", "order=name", "order=name&prefix=def"] {
        let list = get(service, &format!("/api/v1/chains?{query}"));
        assert_eq!((&list["chains"], &list["total"]), (&totals, &json!(1)), "{query}");
    }
    service.expect_metric("emnetchain_chains", 1.0);
    service.expect_metric("emnetchain_chain_clients{chain=\"default\"}", 4.0);

    let page = operate(service, &["room", "show", "default"]);
    let summary = "room default: 2 members and 2 plain JSON clients, 2 links, 0 broken;";
    assert!(page.starts_with(summary), "{page}");
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with('n')));
    let expected = ["host", "guest", &Member(0).head(), &Member(1).head()];
    assert!(
        rows.len() == 4 && rows.iter().zip(expected).all(|(row, it)| row.contains(it)),
        "{page}"
    );
    assert_eq!(page.matches("none (the newest)").count(), 2, "{page}");
    let explained = operate(service, &["explain", &Member(1).head()]);
    assert!(explained.contains("is the head of a client in room \"default\""), "{explained}");

    // Pages of one client lead from the nodes to the plain JSON clients, and back.
    let all = get(service, "/api/v1/chain")["window"].as_array().unwrap().clone();
    for two in all.windows(2) {
        let [earlier, later] = [&two[0]["serial"], &two[1]["serial"]];
        let next = get(service, &format!("/api/v1/chain?limit=1&after={earlier}"));
        assert_eq!((&next["window"][0]["serial"], &next["earlier"]), (later, &json!(true)));
        let previous = get(service, &format!("/api/v1/chain?limit=1&before={later}"));
        assert_eq!((&previous["window"][0]["serial"], &previous["later"]), (earlier, &json!(true)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_closes_and_drops_both_kinds() {
    let SharedRoom { mut host, mut guest, mut tip, service, _dir } = SharedRoom::new().await;
    operate(&service, &["room", "close", "default"]);
    let _barred = Client::say(service.chain(), Member(2).connect());
    service.expect_metric("emnetchain_rejected_total{reason=\"bad_token\"}", 1.0);
    service.expect_metric("emnetchain_clients", 4.0);

    operate(&service, &["room", "drop", "default"]);
    tip.expect_end();
    for node in [&mut host, &mut guest] {
        while timeout(PATIENCE, node.next()).await.unwrap().is_some() {}
    }
    service.expect_metric("emnetchain_clients", 0.0);
}
