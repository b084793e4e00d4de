//! Only the two ends of a link can get its shared relay grant, which needs no quorum.

use serde_json::{Value, json};

use super::{
    client::{Asker, Wire, address, link, signers},
    exchange, start, write_secret,
};
use crate::support::{
    Client, Service, cluster::Cluster, eventually, identity::identified, operator::run,
};

const TOKEN: &str = "a-long-enough-token";

/// Returns the CONNECT of node `number`, with these fields changed.
fn connect(number: u16, changes: &Value) -> String {
    let mut connect = json!({
        "msg": "CONNECT", "v": 2, "seq": 5, "secret": format!("{number:022}"),
        "chain": "red", "token": TOKEN,
        "head": format!("127.0.0.2:{number}"), "tail": format!("127.0.0.3:{number}"),
    });
    connect.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    identified(&connect)
}

/// Joins nodes 1 and 2 with this token. Returns them, and the number of their link.
fn pair(services: [&Service; 2], token: &str) -> ([Asker; 2], u64) {
    let mut nodes = [1, 2].map(|number| {
        let at = services[usize::from(number) - 1].chain();
        let mut node = Asker(Client::say(at, connect(number, &json!({"token": token}))));
        node.next("WELCOME");
        node
    });
    let [link, _] = nodes.each_mut().map(|node| node.next("CONNECT")["link"].as_u64().unwrap());
    (nodes, link)
}

fn ask(node: &mut Asker, part: &str, link: u64) -> Value {
    node.0
        .send(format!("{}\n", json!({"msg": "RELAY", "part": part, "link": link, "shared": true})));
    node.next("RELAY")
}

/// Checks that each end can use its own half of a grant to reach the other.
fn expect_shared(grants: &[Value; 2]) {
    assert!(grants[0]["id"].is_u64() && grants[0]["id"] == grants[1]["id"], "{grants:?}");
    assert!(
        grants[0]["addr"].is_string() && grants[0]["addr"] == grants[1]["peeraddr"],
        "{grants:?}"
    );
    let wires = grants.each_ref().map(|grant| Wire::udp(address(grant, "udp")));
    exchange(&mut link(wires, grants.each_ref().map(|grant| signers(grant)[0].clone())));
}

#[test]
fn only_the_ends_of_a_link_get_its_shared_grant() {
    let (service, _dir) = start(&[]);
    let ([mut first, mut second], link) = pair([&service; 2], "");
    expect_shared(&[ask(&mut first, "head", link), ask(&mut second, "tail", link)]);
    let mut stranger = Asker::join(&service);
    for grant in [ask(&mut stranger, "tail", link), ask(&mut second, "head", link)] {
        assert!(grant["user"].is_string() && grant["id"].is_null(), "{grant}");
    }
}

#[test]
fn instances_sharing_an_external_relay_agree_on_grant_ids() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    write_secret(&secret, "shared with coturn\n");
    let flags = ["--relay", "external", "--relay-addresses", "127.0.0.9", "--relay-secret-file"];
    let cluster = Cluster::start(&[&flags[..], &[secret.to_str().unwrap()]].concat());
    let ([mut first, mut second], link) = pair([cluster.at(1), cluster.at(2)], "");
    let [head, tail] = [ask(&mut first, "head", link), ask(&mut second, "tail", link)];
    assert!(head["id"].is_u64() && head["id"] == tail["id"] && head["peeraddr"].is_null());
    assert_ne!(head["user"], tail["user"]);
}

#[test]
#[ignore = "slow"]
fn without_a_quorum_a_known_node_gets_a_grant_and_a_stranger_none() {
    let (mut cluster, dir) = (Cluster::start(&[]), tempfile::tempdir().unwrap());
    let token = dir.path().join("token");
    write_secret(&token, TOKEN);
    let create = ["chain", "create", "red", "--token-file", token.to_str().unwrap()];
    assert_eq!(run(cluster.at(1), &create).0, 0);
    let (_nodes, link) = pair([cluster.at(3); 2], TOKEN);
    cluster.kill(1);
    cluster.kill(2);
    let resume = |number, mut changes: Value| {
        changes["relay"] = json!(["head", "tail"]);
        changes["seq"] = changes["seq"].as_u64().unwrap_or(6).into();
        let text = Client::say(cluster.at(3).chain(), connect(number, &changes)).rest();
        assert!(text.contains("NOT_READY") && !text.contains("WELCOME"), "{text}");
        let messages = text.lines().map(|line| line.parse::<Value>().unwrap());
        Vec::from_iter(messages.filter(|it| it["msg"] == "RELAY"))
    };
    // The first request waits for a leader, and the later ones are turned away at once.
    let grants = [1, 2].map(|number| <[Value; 1]>::try_from(resume(number, json!({}))).unwrap());
    let grants = grants.map(|[grant]| grant);
    let ends = grants.each_ref().map(|grant| json!([grant["part"], grant["link"]]));
    assert_eq!(ends, [json!(["head", link]), json!(["tail", link])]);
    expect_shared(&grants);

    eventually("the quorum is lost", || (!cluster.is_ready(3)).then_some(()));
    for changes in [
        json!({"secret": "x".repeat(22)}),
        json!({"chain": "blue"}),
        json!({"token": "another-long-token"}),
        json!({"seq": 5}),
    ] {
        assert_eq!(resume(1, changes.clone()), [Value::Null; 0], "{changes}");
    }
}
