//! Node processes of one chain, each at a site of its own, and the faults that they suffer.

use std::{fmt::Write as _, fs, ops::Range, path::Path, thread, time::Instant};

use emnetchain::client::Part;
use emnetchain_common::base::clock;
use serde_json::Value;

use crate::{
    hosted::Hosted,
    program,
    support::{
        eventually,
        net::{Access, Net, SERVICE_NAME},
    },
    terminal::Terminal,
    timeline::{Change, Timeline, Topology},
};

/// The kinds of NAT that the nodes get in rotation. Any two of them allow a direct link.
const NATS: [Access; 4] = [Access::Home, Access::OpenWrt, Access::Carrier, Access::Cone];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// SIGSTOP: the kernel still acknowledges and buffers what arrives.
    Pause,
    /// The process runs, and its site's packets are dropped.
    Outage,
}

struct FleetNode {
    site: u8,
    terminal: Terminal,
    bytes_read: usize,
}

/// The nodes, named by their index. Their log is written to a file when they are dropped.
pub(crate) struct Fleet {
    chain: String,
    nodes: Vec<FleetNode>,
    timeline: Timeline,
    log: Vec<(Instant, usize, String)>,
}

impl Fleet {
    /// Starts a node at each of these new sites, and waits until all are one chain.
    pub(crate) fn start(hosted: &mut Hosted, sites: Range<u8>) -> Self {
        let chain = format!("sites{}-{}", sites.start, sites.end - 1);
        let url = format!("emnet://{SERVICE_NAME}/{chain}");
        let timeline = Timeline::new(sites.len());
        let mut fleet = Self { chain, nodes: Vec::new(), timeline, log: Vec::new() };
        for (index, site) in sites.enumerate() {
            hosted.add_client(site, NATS[index % NATS.len()]);
            let mut command = hosted.net.host(site).command(program());
            command.args(["node", &url, "--json", "--name", &index.to_string()]);
            fleet.nodes.push(FleetNode { site, terminal: Terminal::start(command), bytes_read: 0 });
        }
        fleet.wait_for_one_chain();
        fleet
    }

    /// Reads the nodes' new output, and returns the updated timeline.
    pub(crate) fn timeline(&mut self) -> &mut Timeline {
        for (index, node) in self.nodes.iter_mut().enumerate() {
            for (at, line) in node.terminal.lines_after(&mut node.bytes_read) {
                if let Some(change) = parse_change(&line) {
                    self.timeline.record(at, index, change);
                }
                self.log.push((at, index, line));
            }
        }
        &mut self.timeline
    }

    pub(crate) fn topology(&mut self) -> Topology {
        self.timeline().latest()
    }

    /// Waits until the awake nodes are one chain, and returns them in its order.
    pub(crate) fn wait_for_one_chain(&mut self) -> Vec<usize> {
        eventually("the awake nodes are one chain", || {
            let topology = self.topology();
            topology.is_one_chain().then(|| topology.segments().remove(0))
        })
    }

    /// Begins a fault of these nodes, and returns its start time.
    pub(crate) fn begin(&mut self, fault: Fault, nodes: &[usize], net: &Net) -> Instant {
        self.change(Change::Asleep, fault, nodes, |node| match fault {
            Fault::Pause => node.terminal.signal("STOP"),
            Fault::Outage => net.unplug(node.site),
        })
    }

    /// Ends a fault of these nodes, and returns its end time.
    pub(crate) fn end(&mut self, fault: Fault, nodes: &[usize], net: &Net) -> Instant {
        self.change(Change::Awake, fault, nodes, |node| match fault {
            Fault::Pause => node.terminal.signal("CONT"),
            Fault::Outage => net.plug_in(node.site),
        })
    }

    /// Reads the clock before calling `apply`, so its duration counts towards the recovery time.
    fn change(
        &mut self,
        change: Change,
        fault: Fault,
        nodes: &[usize],
        apply: impl Fn(&FleetNode),
    ) -> Instant {
        let at = clock::now();
        for node in nodes {
            apply(&self.nodes[*node]);
            self.timeline.record(at, *node, change);
            self.log.push((at, *node, format!("{change:?}: {fault:?} of {nodes:?}")));
        }
        at
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        let segments = self.topology().segments();
        self.log.sort_by_key(|(at, ..)| *at);
        let mut text = String::new();
        for (at, node, line) in &self.log {
            let _ = writeln!(text, "{:8.3} {node:2} {line}", (*at - self.log[0].0).as_secs_f64());
        }
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.log", self.chain));
        if fs::write(&path, text).is_ok() && thread::panicking() {
            eprintln!("the segments are {segments:?}; all events are in {}", path.display());
        }
    }
}

fn parse_change(line: &str) -> Option<Change> {
    let event: Value = serde_json::from_str(line).ok()?;
    let part = if event["part"] == "head" { Part::Head } else { Part::Tail };
    match event["event"].as_str()? {
        "up" => Some(Change::Link(part, event["name"].as_str()?.parse().ok())),
        "down" => Some(Change::Link(part, None)),
        _ => None,
    }
}
