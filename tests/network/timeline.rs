//! Reconstructs a chain from what its nodes reported, and measures how long repairs took.
//!
//! A link counts only while both of its nodes are awake and report each other as up.

use std::time::{Duration, Instant};

use emnetchain::client::Part;

/// A repair counts once it has lasted this long, or until the next fault begins or ends. Otherwise
/// a link that a short fault is about to break would pass for a repair.
const STABLE_FOR: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The node reported this neighbour as up, or with `None` that the link is down.
    Link(Part, Option<usize>),
    /// It was paused, or lost its network.
    Asleep,
    Awake,
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeState {
    tail: Option<usize>,
    head: Option<usize>,
    is_asleep: bool,
    /// Set from a fault until the node's segment includes a node that is not away. Nodes that wake
    /// together and are linked only to each other are still away.
    is_away: bool,
}

/// All nodes at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Topology(Vec<NodeState>);

impl Topology {
    fn apply(&mut self, node: usize, change: Change) {
        let state = &mut self.0[node];
        match change {
            Change::Link(Part::Tail, peer) => state.tail = peer,
            Change::Link(Part::Head, peer) => state.head = peer,
            Change::Asleep => (state.is_asleep, state.is_away) = (true, true),
            Change::Awake => state.is_asleep = false,
        }
        if self.0.iter().any(|state| state.is_away && !state.is_asleep) {
            for segment in self.segments() {
                if segment.iter().any(|node| !self.0[*node].is_away) {
                    segment.iter().for_each(|node| self.0[*node].is_away = false);
                }
            }
        }
    }

    fn successor(&self, node: usize) -> Option<usize> {
        let is_mutual = |next: &usize| self.0[*next].tail == Some(node);
        let is_awake = |next: &usize| !self.0[node].is_asleep && !self.0[*next].is_asleep;
        self.0[node].head.filter(is_mutual).filter(is_awake)
    }

    fn awake(&self) -> impl Iterator<Item = usize> {
        (0..self.0.len()).filter(|node| !self.0[*node].is_asleep)
    }

    /// Returns each linked sequence of awake nodes, from first to last. Omits any ring.
    pub(crate) fn segments(&self) -> Vec<Vec<usize>> {
        let is_first = |node: &usize| {
            self.0[*node].tail.is_none_or(|before| self.successor(before) != Some(*node))
        };
        let follow = |first| std::iter::successors(Some(first), |node| self.successor(*node));
        self.awake().filter(is_first).map(|first| follow(first).collect()).collect()
    }

    pub(crate) fn is_one_chain(&self) -> bool {
        matches!(&self.segments()[..], [only] if only.len() == self.awake().count())
    }

    /// Like [`Self::is_one_chain`], but ignores nodes that have woken and are not back yet.
    fn has_no_gap(&self) -> bool {
        let count = |nodes: &[usize]| nodes.iter().filter(|node| !self.0[**node].is_away).count();
        let all = count(&self.awake().collect::<Vec<_>>());
        self.segments().iter().any(|segment| count(segment) == all)
    }

    fn is_back(&self, node: usize) -> bool {
        let is_linked = |segment: &Vec<usize>| segment.len() > 1 && segment.contains(&node);
        !self.0[node].is_away && self.segments().iter().any(is_linked)
    }
}

/// The changes of a run, in the order of time.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    nodes: usize,
    changes: Vec<(Instant, usize, Change)>,
    /// The topology after each change, as far as it has been computed.
    after: Vec<Topology>,
}

impl Timeline {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { nodes, ..Self::default() }
    }

    /// Inserts a change by its time. Changes arrive out of order, as the nodes are read in turn.
    pub(crate) fn record(&mut self, at: Instant, node: usize, change: Change) {
        let index = self.changes.partition_point(|(time, ..)| *time <= at);
        self.changes.insert(index, (at, node, change));
        self.after.truncate(index);
    }

    /// Returns the topology after all changes.
    pub(crate) fn latest(&mut self) -> Topology {
        let empty = || Topology(vec![NodeState::default(); self.nodes]);
        let mut topology = self.after.last().cloned().unwrap_or_else(empty);
        for (_, node, change) in &self.changes[self.after.len()..] {
            topology.apply(*node, *change);
            self.after.push(topology.clone());
        }
        topology
    }

    /// Returns the time from a fault until all awake nodes were one chain, including the nodes that
    /// woke meanwhile.
    pub(crate) fn time_to_heal(&mut self, fault: Instant) -> Option<Duration> {
        self.time_until(fault, Topology::is_one_chain)
    }

    /// Like [`Self::time_to_heal`], but does not wait for nodes that are still returning.
    pub(crate) fn time_to_close_gap(&mut self, fault: Instant) -> Option<Duration> {
        self.time_until(fault, Topology::has_no_gap)
    }

    /// Returns the time from waking until a node was linked into the chain again.
    pub(crate) fn time_to_return(&mut self, node: usize, woken: Instant) -> Option<Duration> {
        self.time_until(woken, |topology| topology.is_back(node))
    }

    fn time_until(&mut self, from: Instant, holds: impl Fn(&Topology) -> bool) -> Option<Duration> {
        self.latest();
        let first = self.changes.partition_point(|(at, ..)| *at <= from) - 1;
        let mut since = None;
        for ((at, _, change), topology) in self.changes.iter().zip(&self.after).skip(first) {
            let is_report = matches!(change, Change::Link(..));
            if since.is_some_and(|since| !is_report || *at >= since + STABLE_FOR) {
                break;
            }
            since = holds(topology).then(|| since.unwrap_or(*at));
        }
        since.map(|since| since.saturating_duration_since(from))
    }
}

#[test]
fn only_lasting_mutual_links_between_awake_nodes_count() {
    let (start, mut timeline) = (emnetchain_common::base::clock::now(), Timeline::new(4));
    let at = |millis| start + Duration::from_millis(millis);
    let link = |timeline: &mut Timeline, [one, other]: [u64; 2], first, second| {
        timeline.record(at(other), second, Change::Link(Part::Tail, Some(first)));
        timeline.record(at(one), first, Change::Link(Part::Head, Some(second)));
    };
    (0..3).for_each(|node| link(&mut timeline, [0, 0], node, node + 1));
    assert_eq!(timeline.latest().segments(), [[0, 1, 2, 3]]);

    [1, 2].into_iter().for_each(|node| timeline.record(at(1000), node, Change::Asleep));
    assert_eq!(timeline.time_to_heal(at(1000)), None);
    link(&mut timeline, [3000, 3500], 0, 3);
    assert_eq!(timeline.time_to_heal(at(1000)), Some(Duration::from_millis(2500)));

    [1, 2].into_iter().for_each(|node| timeline.record(at(9000), node, Change::Awake));
    assert_eq!(timeline.time_to_return(2, at(9000)), None, "it only has the other sleeper");
    assert_eq!(timeline.time_to_heal(at(9000)), None);
    assert_eq!(timeline.time_to_close_gap(at(9000)), Some(Duration::ZERO));
    link(&mut timeline, [9100, 9100], 3, 1);
    timeline.record(at(9200), 2, Change::Link(Part::Tail, None));
    link(&mut timeline, [9600, 9700], 1, 2);
    assert_eq!(timeline.time_to_return(2, at(9000)), Some(Duration::from_millis(700)));

    link(&mut timeline, [20_000, 20_000], 2, 0);
    assert!(!timeline.latest().is_one_chain(), "a ring");
}
