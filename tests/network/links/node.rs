//! An `EMNetChain node --json` process, and what it has reported.

use std::{
    process::Command,
    sync::atomic::{AtomicU32, Ordering},
    time::{Duration, Instant},
};

use emnetchain_common::base::{clock, limits::PARCEL_CHARACTERS_MAX};
use serde_json::Value;

use super::{Sites, can_be_direct, poll};
use crate::{
    hosted::Hosted,
    manual::ROOT,
    program,
    soak_oracle::Life,
    support::{
        net::{Host, SERVICE_NAME},
        python::wheel_python,
    },
    terminal::Terminal,
};

/// The path of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Relayed,
}

/// Returns a word that this process has not used before.
pub(crate) fn unique(prefix: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{prefix}{:05}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns a text that is too long for a parcel, so that only a link can carry it.
pub(crate) fn needing_a_link() -> String {
    "x".repeat(PARCEL_CHARACTERS_MAX)
}

/// Returns the URL of a new chain.
pub(crate) fn new_chain() -> String {
    format!("emnet://{SERVICE_NAME}/{}", unique("chain"))
}

/// A node with a unique name. It is killed when dropped.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) terminal: Terminal,
    events: Vec<(Instant, Value)>,
    bytes_read: usize,
}

impl Node {
    /// Starts a node. The arguments begin with the URL.
    pub(crate) fn start(host: &Host, arguments: &[&str]) -> Self {
        Self::start_as(|name| {
            let mut command = host.command(program());
            command.arg("node").args(arguments).args(["--json", "--stdin", "--name", name]);
            command
        })
    }

    /// Starts a node on the Python wheel, which watches the members.
    pub(crate) fn start_python(host: &Host, url: &str, flags: &[&str]) -> Self {
        Self::start_as(|name| {
            let mut command = host.command(wheel_python());
            command.args(["-I", &format!("{ROOT}/tests/network/links/member.py"), url, name]);
            command.args(flags);
            command
        })
    }

    pub(crate) fn into_life(
        mut self,
        sent: Vec<(Instant, String)>,
        ended_at: Option<Instant>,
    ) -> Life {
        Life { events: self.events().to_vec(), name: self.name, sent, ended_at }
    }

    /// Starts a program that behaves like `node --json --stdin`. `command` gets the node's name.
    pub(crate) fn start_as(command: impl FnOnce(&str) -> Command) -> Self {
        let name = unique("node");
        let terminal = Terminal::start(command(&name));
        Self { name, terminal, events: Vec::new(), bytes_read: 0 }
    }

    /// Returns its events so far, with their times.
    pub(crate) fn events(&mut self) -> &[(Instant, Value)] {
        let lines = self.terminal.lines_after(&mut self.bytes_read).into_iter();
        self.events.extend(lines.filter_map(|(at, line)| Some((at, line.parse().ok()?))));
        &self.events
    }

    /// Waits for an event, and returns its time.
    pub(crate) fn wait_for(&mut self, matches: impl Fn(&Value) -> bool) -> Option<Instant> {
        poll(|| self.events().iter().find(|(_, event)| matches(event)).map(|(at, _)| *at))
    }

    pub(crate) fn wait_joined(&mut self) -> Option<Instant> {
        self.wait_for(|event| event["event"] == "service" && event["id"].is_string())
    }

    /// Returns the latest event of one of these kinds. `part` restricts it to the head or the tail.
    fn last(&mut self, kinds: &[&str], part: Option<&str>) -> Option<&(Instant, Value)> {
        self.events().iter().rfind(|(_, event)| {
            kinds.iter().any(|kind| event["event"] == *kind)
                && part.is_none_or(|part| event["part"] == part)
        })
    }

    /// Returns the name of the neighbour on one side and the time of linking, if the link is up.
    pub(crate) fn neighbour(&mut self, part: &str) -> Option<(String, Instant)> {
        let (at, event) = self.last(&["up", "down"], Some(part))?;
        Some((event["name"].as_str()?.to_owned(), *at))
    }

    /// Returns the route of the link that changed last, or `None` if that link is down.
    pub(crate) fn route(&mut self) -> Option<Route> {
        let (_, event) = self.last(&["link", "down"], None)?;
        match (event["path"].as_str()?, event["encrypted"].as_bool()?) {
            ("direct", true) => Some(Route::Direct),
            ("relayed", true) => Some(Route::Relayed),
            _ => panic!("unknown path, or not encrypted: {event}"),
        }
    }

    pub(crate) fn links_lost(&mut self) -> usize {
        self.events().iter().filter(|(_, event)| event["event"] == "down").count()
    }

    /// Broadcasts a unique line that ends with `text`, and returns it as the recipients print it.
    pub(crate) fn say(&mut self, text: &str) -> String {
        let line = format!("{}{text}", unique("line"));
        // Ignore errors: if the node has exited, the test fails later because nobody gets the line.
        let _ = self.terminal.try_type_line(&line);
        format!("{}: {line}", self.name)
    }

    /// Waits for a line, and returns its time.
    pub(crate) fn hear(&mut self, line: &str) -> Option<Instant> {
        self.wait_for(|event| event["text"] == line)
    }
}

/// Has each node broadcast one line, and returns the time at which the last delivery happened.
#[track_caller]
pub(super) fn converse(nodes: &mut [Node], text: &str) -> Instant {
    let mut last = clock::now();
    let lines: Vec<_> = nodes.iter_mut().map(|node| node.say(text)).collect();
    for (index, node) in nodes.iter_mut().enumerate() {
        for (_, line) in lines.iter().enumerate().filter(|(sender, _)| *sender != index) {
            let Some(at) = node.hear(line) else { panic!("{} misses {line:.30}", node.name) };
            last = last.max(at);
        }
    }
    last
}

/// The two nodes of a chain.
pub(super) struct Pair {
    pub(super) sites: Sites,
    pub(super) nodes: [Node; 2],
    /// When the second process started.
    pub(super) started: Instant,
    /// The time from `started` until the first node received a message, or `None` on a timeout.
    pub(super) first_message: Option<Duration>,
}

impl Pair {
    /// Starts a node, waits until it has joined, and starts a second node that sends a line.
    pub(super) fn start(hosted: &Hosted, sites: Sites, arguments: &[&str]) -> Self {
        let mut first = Node::start(hosted.net.host(sites.numbers[0]), arguments);
        let has_joined = first.wait_joined().is_some();
        let started = clock::now();
        let mut second = Node::start(hosted.net.host(sites.numbers[1]), arguments);
        let line = second.say("");
        let first_message = has_joined.then(|| first.hear(&line)).flatten().map(|at| at - started);
        Self { sites, nodes: [first, second], started, first_message }
    }

    /// Starts a pair on a new chain, and waits until it has the best route for its networks.
    pub(super) fn link(hosted: &Hosted, sites: Sites) -> Self {
        let mut pair = Self::start(hosted, sites, &[&new_chain()]);
        pair.expect_best_route();
        pair
    }

    /// Returns the route, if both nodes report the same.
    pub(super) fn route(&mut self) -> Option<Route> {
        let [first, second] = self.nodes.each_mut().map(Node::route);
        first.filter(|_| first == second)
    }

    pub(super) fn wait_for_route(&mut self, route: Route) -> bool {
        poll(|| (self.route() == Some(route)).then_some(())).is_some()
    }

    #[track_caller]
    pub(super) fn expect_best_route(&mut self) {
        let kinds = self.sites.kinds;
        let best = if can_be_direct(kinds) { Route::Direct } else { Route::Relayed };
        assert!(self.first_message.is_some(), "{kinds:?} do not link");
        assert!(self.wait_for_route(best), "{kinds:?} are not {best:?}");
    }

    pub(super) fn links_lost(&mut self) -> usize {
        self.nodes.iter_mut().map(Node::links_lost).max().unwrap()
    }
}
