//! A chain of `EMNetChain node --members` processes, and what they have reported.

use std::{ops::RangeFrom, time::Duration};

use emnetchain::clock;
use serde_json::Value;

use crate::{
    hosted::Hosted,
    program,
    support::{eventually, net::Access},
    terminal::Terminal,
};

/// The sites that no instance has.
pub(super) const SITES: RangeFrom<u8> = 10..;

const RESEND_INTERVAL: Duration = Duration::from_secs(1);

/// The events that show a change of the chain.
const KINDS: [&str; 3] = ["up", "host", "left"];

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

    /// Returns its id, while it has a session and no link fails.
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
    /// How many events of the [`KINDS`] each node had reported at the mark.
    marks: Vec<[usize; 3]>,
}

impl Room {
    /// Joins one node for each kind of network, in order. The arguments begin with the URL.
    pub(super) fn start(
        hosted: &mut Hosted,
        sites: &mut RangeFrom<u8>,
        kinds: &[Access],
        arguments: &[&str],
    ) -> Self {
        let mut room = Self { nodes: Vec::new(), lines_sent: 0, marks: Vec::new() };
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
                self.nodes[0].terminal.type_line(&format!("line {}.", self.lines_sent));
            }
            let heard = self.nodes.last()?.terminal.output();
            (first_line..=self.lines_sent).find(|line| heard.contains(&format!("line {line}.")))
        });
    }

    /// Takes the present neighbours and host as those that must stay. On a busy machine, a node
    /// may have been bypassed while the chain formed.
    pub(super) fn mark(&mut self) {
        self.marks = self.nodes.iter().map(|node| KINDS.map(|it| node.events(it).len())).collect();
    }

    /// Asserts that since the mark no node has had another neighbour.
    #[track_caller]
    pub(super) fn assert_same_neighbours(&self, after: &str) {
        assert_eq!(self.marks.len(), self.nodes.len(), "there is no mark");
        for (node, &[ups_before, ..]) in self.nodes.iter().zip(&self.marks) {
            let (context, ups) = (node.context(after), node.events("up"));
            for event in &ups[ups_before..] {
                let earlier = ups[..ups_before].iter().rfind(|it| it["part"] == event["part"]);
                assert_eq!(earlier.map(|it| &it["name"]), Some(&event["name"]), "{context}");
            }
        }
    }

    /// Asserts that too, and that no node has seen another host or epoch, or a member leave.
    #[track_caller]
    pub(super) fn assert_unchanged(&self, after: &str) {
        self.assert_same_neighbours(after);
        for (node, &[_, hosts_before, left_before]) in self.nodes.iter().zip(&self.marks) {
            let (context, hosts) = (node.context(after), node.events("host"));
            let host = &hosts[hosts_before - 1];
            assert!(hosts[hosts_before..].iter().all(|event| event == host), "{context}");
            assert_eq!(node.events("left").len(), left_before, "{context}");
        }
    }
}
