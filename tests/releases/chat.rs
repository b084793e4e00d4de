//! Released and current nodes, in Rust and Python, are neighbours in one chain.

use std::{
    fs,
    io::Write as _,
    process::{Child, Stdio},
};

use tempfile::{NamedTempFile, TempDir};

use crate::{
    Version::{self, Current, Released},
    support::{eventually, operator::is_ready, privileged::require, python::python},
};

#[derive(Clone, Copy, Debug)]
enum Program {
    Rust(Version),
    /// The released `chat.py`, on this version of `emnetchain.py`.
    Python(Version),
}

use Program::{Python, Rust};

/// In this order each released client has each current one as a neighbour.
const CHAIN: [Program; 5] =
    [Rust(Released), Rust(Current), Python(Released), Python(Current), Rust(Released)];

struct Node {
    name: String,
    child: Child,
    output: NamedTempFile,
}

impl Node {
    fn start(program: Program, url: &str, name: String) -> Self {
        let mut command;
        match program {
            Rust(version) => {
                command = version.command();
                command.args(["node", url, "--stdin", "--name", &name]);
            }
            Python(version) => {
                command = python();
                command.env("PYTHONPATH", version.python_dir());
                command.arg(Released.python_dir().join("examples/chat.py")).args([url, &name]);
            }
        }
        let output = NamedTempFile::new().unwrap();
        let child = command.stdin(Stdio::piped()).stdout(output.reopen().unwrap()).spawn().unwrap();
        Self { name, child, output }
    }

    fn wait_for(&self, text: &str) {
        eventually(&format!("{} prints {text:?}", self.name), || {
            fs::read_to_string(&self.output).unwrap().contains(text).then_some(())
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn assert_all_reach_all(nodes: &[Node], text: &str) {
    for sender in nodes {
        writeln!(sender.child.stdin.as_ref().unwrap(), "{text}").unwrap();
        for receiver in nodes.iter().filter(|node| node.name != sender.name) {
            receiver.wait_for(&format!("{}: {text}", sender.name));
        }
    }
}

fn chat_through(server: Version) {
    require(&["python3"]);
    let dir = TempDir::new().unwrap();
    let service = server.serve(dir.path(), Vec::new());
    eventually("the service is ready", || is_ready(&service));
    let url = format!("emnet://{}", service.chain());
    let mut nodes = Vec::new();
    for (index, program) in CHAIN.into_iter().enumerate() {
        let node = Node::start(program, &url, format!("node{index}"));
        node.wait_for(if index == 0 { "knows this node" } else { "tail" });
        nodes.push(node);
    }
    assert_all_reach_all(&nodes, "hello");

    // Two neighbours crash, so that a released node and a current one must repair the gap.
    nodes.drain(1..3);
    nodes[0].wait_for("head linked with node3");
    assert_all_reach_all(&nodes, "repaired");
}

#[test]
#[ignore = "needs python3 and the released binary: make compat"]
fn mixed_nodes_chat_through_the_current_service() {
    chat_through(Current);
}

#[test]
#[ignore = "needs python3 and the released binary: make compat"]
fn mixed_nodes_chat_through_the_released_service() {
    chat_through(Released);
}

/// Current nodes encrypt their link with each other, and fall back for every older neighbour.
#[test]
#[ignore = "needs python3 and the released binary: make compat"]
fn current_nodes_link_with_every_kind_of_neighbour_in_one_chain() {
    require(&["python3"]);
    let dir = TempDir::new().unwrap();
    let service = Current.serve(dir.path(), Vec::new());
    eventually("the service is ready", || is_ready(&service));
    let url = format!("emnet://{}", service.chain());
    let legacy_url = format!("emnet+seed://{}?dis={}", service.chain(), service.repair());
    let mut nodes = vec![Node::start(Rust(Current), &url, "node0".to_owned())];
    nodes[0].wait_for("knows this node");
    let neighbours = [
        (Rust(Current), &url, "direct, encrypted"),
        (Rust(Released), &url, "direct, not encrypted"),
        (Python(Current), &url, "direct, not encrypted"),
        (Rust(Released), &legacy_url, "direct, not encrypted"),
    ];
    for (program, its_url, link) in neighbours {
        let index = nodes.len();
        nodes.push(Node::start(program, its_url, format!("node{index}")));
        nodes[index - 1].wait_for(&format!("head link: {link}"));
        nodes.push(Node::start(Rust(Current), &url, format!("node{}", index + 1)));
        nodes[index + 1].wait_for(&format!("tail link: {link}"));
    }
    assert_all_reach_all(&nodes, "hello");
}
