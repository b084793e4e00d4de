//! Nodes of both versions keep their grace, and see each other go away and come back.

use crate::{
    Version::{self, Current, Released},
    support::process::Terminal,
};

pub(crate) fn freeze_both_ends(server: Version, old: Version) {
    let (service, _dir) = server.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let mut nodes = Vec::new();
    // Each end has a neighbour of the other version.
    for (index, version) in [old, Current, old, Current].into_iter().enumerate() {
        let name = format!("node{index}");
        let mut command = version.chat(&url, &name);
        let node = Terminal::named(&name, command.args(["--members", "--grace", "30s"]));
        node.expect(if index == 0 { "is the host" } else { "tail link: direct, encrypted" });
        nodes.push(node);
    }
    let (ends, watchers) = ([&nodes[0], &nodes[3]], &nodes[1..3]);
    for (node, version) in watchers.iter().zip([Current, old]) {
        node.expect(&version.member_line(&node.name, "node3"));
    }

    ends.iter().for_each(|node| node.signal("STOP"));
    watchers.iter().for_each(|node| node.type_line("while you were away"));
    watchers.iter().for_each(|node| _ = node.expect_times("is away", 2));
    ends.iter().for_each(|node| node.signal("CONT"));
    watchers.iter().for_each(|node| _ = node.expect_times("is back", 2));

    ends.iter().for_each(|node| _ = node.expect_times("while you were away", 2));
    for node in &nodes {
        let output = node.output();
        assert!(!output.contains("has left") && !output.contains(" left (n"), "{output}");
        assert_eq!(output.matches("is the host").count(), 1, "{output}");
    }
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_frozen_node_keeps_its_role_and_its_messages_at_the_current_service() {
    freeze_both_ends(Current, Released);
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_frozen_node_keeps_its_role_and_its_messages_at_the_released_service() {
    freeze_both_ends(Released, Released);
}
