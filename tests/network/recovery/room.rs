//! A chain of `EMNetChain node --members` processes, and what they have reported.

use std::{ops::RangeFrom, time::Duration};

use emnetchain_common::base::clock;
use serde_json::Value;

use crate::{
    hosted::Hosted,
    links::node::needing_a_link,
    program,
    support::{eventually, net::Access},
    terminal::Terminal,
};

/// The sites that no instance has.
pub(super) const SITES: RangeFrom<u8> = 10..;

const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// A node at a site of its own. It is killed when dropped.
pub(super) struct Node {
    name: String,
    pub(super) terminal: Terminal,
}

impl Node {
    /// Returns its events of one kind so far.
    pub(super) fn events(&self, kind: &str) -> Vec<Value> {
        let output = self.terminal.output();
        let events = output.lines().filter_map(|line| line.parse::<Value>().ok());
        events.filter(|event| event["event"] == kind).collect()
    }

    /// Returns the node's id, or `None` unless the node has a session and reports no trouble.
    pub(super) fn id(&self) -> Option<Value> {
        let status = self.events("service").pop()?;
        (status["id"].is_string() && status["trouble"].is_null()).then(|| status["id"].clone())
    }

    /// Returns the id of the last host that it has seen.
    pub(super) fn host(&self) -> Option<Value> {
        self.events("host").pop().map(|event| event["id"].clone())
    }

    fn context(&self, after: &str) -> String {
        format!("{} after {after}:\n{}", self.name, self.terminal.output())
    }

    pub(super) fn is_relayed(&self) -> bool {
        self.events("link").last().is_some_and(|event| event["path"] == "relayed")
    }
}

/// The nodes of one chain, in the order in which they joined.
pub(super) struct Room {
    pub(super) nodes: Vec<Node>,
    lines_sent: u32,
}

impl Room {
    /// Joins one node for each kind of network, in order. The arguments begin with the URL.
    pub(super) fn start(
        hosted: &mut Hosted,
        sites: &mut RangeFrom<u8>,
        kinds: &[Access],
        arguments: &[&str],
    ) -> Self {
        let mut room = Self { nodes: Vec::new(), lines_sent: 0 };
        for (kind, site) in kinds.iter().zip(sites) {
            hosted.add_client(site, *kind);
            let name = format!("node{site}");
            let mut command = hosted.net.host(site).command(program());
            command.arg("node").args(arguments);
            command.args(["--json", "--stdin", "--members", "--name", &name]);
            let node = Node { name, terminal: Terminal::start(command) };
            eventually("the newcomer knows the host", || node.host());
            room.nodes.push(node);
        }
        room.wait_until_whole();
        room
    }

    /// Waits until every node has a session, and a new line passes from end to end.
    pub(super) fn wait_until_whole(&mut self) {
        for node in &self.nodes {
            eventually(&format!("{} has a session", node.name), || node.id());
        }
        let (first_line, mut send_at) = (self.lines_sent + 1, clock::now());
        eventually("a line passes along the chain", || {
            if send_at <= clock::now() {
                (self.lines_sent, send_at) = (self.lines_sent + 1, clock::now() + RESEND_INTERVAL);
                let line = format!("line {}.{}", self.lines_sent, needing_a_link());
                self.nodes[0].terminal.type_line(&line);
            }
            let heard = self.nodes.last()?.terminal.output();
            (first_line..=self.lines_sent).find(|line| heard.contains(&format!("line {line}.")))
        });
    }

    /// Asserts that each node has only ever linked with its neighbours in the join order.
    #[track_caller]
    pub(super) fn assert_same_neighbours(&self, after: &str) {
        for (index, node) in self.nodes.iter().enumerate() {
            for event in node.events("up") {
                let at = if event["part"] == "head" { index + 1 } else { index.wrapping_sub(1) };
                let expected = self.nodes.get(at).map(|neighbour| &neighbour.name[..]);
                assert_eq!(event["name"].as_str(), expected, "{}", node.context(after));
            }
        }
    }

    /// Asserts that no node has seen a different neighbour, a new host or epoch, or a departure.
    #[track_caller]
    pub(super) fn assert_unchanged(&self, after: &str) {
        self.assert_same_neighbours(after);
        let host = &self.nodes[0].events("host")[0];
        for node in &self.nodes {
            assert!(node.events("host").iter().all(|it| it == host), "{}", node.context(after));
            assert!(node.events("left").is_empty(), "{}", node.context(after));
        }
    }
}
