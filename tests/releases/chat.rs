//! Released and current nodes share one room.

use std::cmp::Ordering;

use emnetchain::client::{Node, RequestErrorKind};

use crate::{
    Version::{Current, Released},
    support::process::Terminal,
};

/// Returns a part of the line in which the chat `own` lists `member`. Names sort in the order of
/// joining.
fn member_line(own: &str, member: &str) -> String {
    match member.cmp(own) {
        Ordering::Less => format!("* {member} is here"),
        Ordering::Equal => format!("* you joined as {member}"),
        Ordering::Greater => format!("* {member} joined"),
    }
}

fn assert_all_reach_all(nodes: &[Terminal], text: &str) {
    for sender in nodes {
        sender.type_line(text);
        for receiver in nodes.iter().filter(|node| node.name != sender.name) {
            receiver.expect(&format!("{}: {text}", sender.name));
        }
    }
}

/// Every pair of versions is linked, and each version forwards between two nodes of the other.
#[test]
#[ignore = "needs the git history"]
fn mixed_versions_encrypt_send_long_messages_and_list_members() {
    for server in [Released, Current] {
        let (service, _dir) = server.serve_alone();
        let url = format!("emnet://{}", service.chain());
        let mut nodes = Vec::new();
        let versions = [Released, Released, Current, Released, Current, Current];
        for (index, version) in versions.into_iter().enumerate() {
            let name = format!("node{index}");
            let mut command = version.chat(&url, &name);
            let node = Terminal::named(&name, command.args(["--members", "--require-encryption"]));
            node.expect(if index == 0 { "is the host" } else { "tail link: direct, encrypted" });
            nodes.push(node);
        }
        for node in &nodes {
            for member in &nodes {
                node.expect(&member_line(&node.name, &member.name));
            }
            node.expect("is the host");
        }
        // Only end-to-end delivery carries more than 1,200 bytes.
        assert_all_reach_all(&nodes, &"long".repeat(1000));

        nodes.remove(3);
        nodes[2].expect("head linked with node4");
        nodes.iter().for_each(|node| _ = node.expect("* node3 left"));
        assert_all_reach_all(&nodes, &"repaired".repeat(500));
    }
}

#[test]
#[ignore = "needs the git history"]
fn a_call_to_a_released_node_fails_at_once_and_is_no_message_to_it() {
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let old = Terminal::named("old", &mut Released.chat(&url, "old"));
    old.expect("knows this node");
    let node = Node::builder(&url).join_blocking().unwrap();
    // The first request may leave before the link is up, and the second finds that link.
    for _ in 0..2 {
        let call = node.sender().request(node.host().unwrap().id, "a request");
        let error = node.block_on(call).unwrap_err();
        assert_eq!((error.kind, error.may_be_handled), (RequestErrorKind::NoHandler, false));
    }
    node.broadcast("a message").unwrap();
    old.expect("a message");
    assert!(!old.output().contains("a request"), "{}", old.output());
    node.leave().unwrap();
}
