//! Released and current nodes, in Rust and Python, are neighbours in one chain.

use crate::{
    Version::{self, Current, Released},
    support::{privileged::require, process::Terminal, python::python},
};

#[derive(Clone, Copy, Debug)]
enum Program {
    Rust(Version),
    /// The first version's `chat.py`, running on the second version's `emnetchain.py`.
    Python(Version, Version),
}

use Program::{Python, Rust};

impl Program {
    /// Starts the program as the node with this number.
    fn start(self, url: &str, number: usize) -> Terminal {
        let name = format!("node{number}");
        match self {
            Rust(version) => Terminal::named(&name, &mut version.chat(url, &name)),
            Python(release, client) => {
                let mut command = python();
                command.env("PYTHONPATH", client.python_dir()).arg(release.example("chat.py"));
                Terminal::named(&name, command.args([url, &name]))
            }
        }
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

pub(crate) fn chat_through(server: Version, old: Version) {
    require(&["python3"]);
    let (service, _dir) = server.serve_alone();
    let url = format!("emnet://{}", service.chain());
    // In this order, released and current clients of both languages are neighbours.
    let chain = [Rust(old), Rust(Current), Python(old, old), Python(old, Current), Rust(old)];
    let mut nodes = Vec::new();
    for (index, program) in chain.into_iter().enumerate() {
        let node = program.start(&url, index);
        node.expect(if index == 0 { "knows this node" } else { "tail" });
        nodes.push(node);
    }
    assert_all_reach_all(&nodes, "hello");

    // Kill two adjacent nodes, so a released node and a current node must repair the gap.
    nodes.drain(1..3);
    nodes[0].expect("head linked with node3");
    assert_all_reach_all(&nodes, "repaired");
}

/// Current nodes encrypt every link that they can, and fall back for the other neighbours.
pub(crate) fn link_with_every_kind_of_neighbour(old: Version) {
    const ENCRYPTED: &str = "direct, encrypted";
    const PLAIN: &str = "direct, not encrypted";
    require(&["python3"]);
    let (service, _dir) = Current.serve_alone();
    let url = format!("emnet://{}", service.chain());
    let legacy_url = format!("emnet+seed://{}?dis={}", service.chain(), service.repair());
    let mut nodes = vec![Rust(Current).start(&url, 0)];
    nodes[0].expect("knows this node");
    let neighbours = [
        (Rust(Current), &url, ENCRYPTED),
        (Rust(old), &url, if old.rules() == 2 { PLAIN } else { ENCRYPTED }),
        (Python(old, Current), &url, PLAIN),
        (Rust(old), &legacy_url, PLAIN),
    ];
    for (program, its_url, link) in neighbours {
        let index = nodes.len();
        nodes.push(program.start(its_url, index));
        nodes[index - 1].expect(&format!("head link: {link}"));
        nodes.push(Rust(Current).start(&url, index + 1));
        nodes[index + 1].expect(&format!("tail link: {link}"));
    }
    assert_all_reach_all(&nodes, "hello");
}

#[test]
#[ignore = "needs python3 and the released binary: tests/releases/run"]
fn mixed_nodes_chat_through_the_current_service() {
    chat_through(Current, Released);
}

#[test]
#[ignore = "needs python3 and the released binary: tests/releases/run"]
fn mixed_nodes_chat_through_the_released_service() {
    chat_through(Released, Released);
}

#[test]
#[ignore = "needs python3 and the released binary: tests/releases/run"]
fn current_nodes_link_with_every_kind_of_neighbour_in_one_chain() {
    link_with_every_kind_of_neighbour(Released);
}

/// Every pair of versions is linked, and each version forwards between two nodes of the other.
#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn mixed_versions_encrypt_send_long_messages_and_list_members() {
    keep_encryption_long_messages_and_members(Released);
}

pub(crate) fn keep_encryption_long_messages_and_members(old: Version) {
    for server in [old, Current] {
        let (service, _dir) = server.serve_alone();
        let url = format!("emnet://{}", service.chain());
        let mut nodes = Vec::new();
        let versions = [old, old, Current, old, Current, Current];
        for (index, version) in versions.into_iter().enumerate() {
            let name = format!("node{index}");
            let mut command = version.chat(&url, &name);
            let node = Terminal::named(&name, command.args(["--members", "--require-encryption"]));
            node.expect(if index == 0 { "is the host" } else { "tail link: direct, encrypted" });
            nodes.push(node);
        }
        for (node, version) in nodes.iter().zip(versions) {
            for member in &nodes {
                node.expect(&version.member_line(&node.name, &member.name));
            }
            node.expect("is the host");
        }
        // Only end-to-end delivery carries more than 1,200 bytes.
        assert_all_reach_all(&nodes, &"long".repeat(1000));

        nodes.remove(3);
        nodes[2].expect("head linked with node4");
        let remaining = versions[..3].iter().chain(&versions[4..]);
        nodes
            .iter()
            .zip(remaining)
            .for_each(|(node, it)| _ = node.expect(&it.departure_line("node3")));
        assert_all_reach_all(&nodes, &"repaired".repeat(500));
    }
}
