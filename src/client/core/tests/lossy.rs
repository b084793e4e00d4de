//! Sets up and inspects chains on a [`Testbed`] that loses, duplicates and reorders datagrams.
//!
//! A datagram takes up to 40 ms. The service has no latency and no relay, and the nodes have no
//! firewalls.

use std::sync::mpsc::{Receiver, channel};

use super::{
    histories::internet::{Arrival, public_address},
    instance::SERVICE,
    testbed::{AccessLine, Testbed, head, machine, tail},
    *,
};

/// How often a waiting test checks its condition.
pub(super) const TICK: Duration = Duration::from_millis(5);

/// A datagram between two nodes.
#[derive(Clone)]
pub(super) struct Packet {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

/// Returns a linked chain of five nodes.
pub(super) fn five(seed: u64, fault_rate: u64) -> Testbed {
    let mut area = Testbed::lossy(seed, fault_rate);
    for _ in 0..5 {
        area.add_node(|_| {});
        area.pass(Duration::from_millis(100));
    }
    area.wait_for_chain();
    area
}

/// Nodes and time.
impl Testbed {
    /// Returns a network that loses `fault_rate` % of the datagrams, and duplicates as many.
    pub(super) fn lossy(seed: u64, fault_rate: u64) -> Self {
        let mut area = Self::new(true, "a.test");
        area.internet.seed = seed;
        area.internet.service = Instance::without_relay();
        area.internet.alternatives = Alternatives::None;
        area.internet.paths.fault_rate = fault_rate;
        area
    }

    /// Starts a node that announces a key of its own, and does not wait for it to join.
    pub(super) fn add_node(&mut self, adjust: impl FnOnce(&mut NodeSettings)) {
        let node = self.nodes.len();
        self.start_node(AccessLine::new(0, true), |settings| {
            settings.join.credentials.key = format!("{node:043}");
            settings.join.seq = 1000 * node as u64;
            adjust(settings);
        });
        let line = self.internet.line_of(node);
        (line.jitter, line.has_firewall) = (20, false);
    }

    /// Lets nodes join in order. Each node first needs up to 40 ms to learn its address by STUN.
    pub(super) fn add_nodes(&mut self, count: usize) {
        for _ in 0..count {
            self.add_node(|_| {});
            self.pass(Duration::from_millis(40) + TICK);
        }
    }

    /// Ends a node as `kill -9` does, so its connections close.
    pub(super) fn kill(&mut self, node: usize) {
        self.stopped.push(node);
        self.internet.close_sockets(node);
    }

    /// Lets one tick pass, and also serves the deadlines that a flush has set between two inputs.
    pub(super) fn tick(&mut self) {
        self.pass(TICK);
        for node in self.living() {
            if self.nodes[node].poll_timeout() <= self.now {
                self.give(node, Input::Timeout);
            }
        }
    }

    /// Returns how long it took until a condition held; panics after a minute.
    #[track_caller]
    pub(super) fn wait_until(
        &mut self,
        what: &str,
        mut is_so: impl FnMut(&mut Self) -> bool,
    ) -> Duration {
        let began = self.now;
        while !is_so(self) {
            assert!(self.now < began + Duration::from_secs(60), "it never came true that {what}");
            self.tick();
        }
        self.now - began
    }

    #[track_caller]
    pub(super) fn wait_for_chain(&mut self) -> Duration {
        self.wait_until("the living nodes are one chain", |area| area.is_whole())
    }
}

/// What the nodes report.
impl Testbed {
    fn living(&self) -> Vec<usize> {
        let is_alive =
            |node: &usize| !self.stopped.contains(node) && !self.nodes[*node].is_closed();
        (0..self.nodes.len()).filter(is_alive).collect()
    }

    /// Returns whether the living nodes are one chain, in the order in which they joined.
    pub(super) fn is_whole(&self) -> bool {
        self.is_chain(&self.living())
    }

    pub(super) fn is_chain(&self, nodes: &[usize]) -> bool {
        let is_up = |side, at| matches!(side, Neighbour::Up { peer, .. } if peer.socket == at);
        nodes.windows(2).all(|pair| {
            is_up(self.nodes[pair[0]].status().head, tail(pair[1]))
                && is_up(self.nodes[pair[1]].status().tail, head(pair[0]))
        })
    }

    pub(super) fn events_of(&self, node: usize) -> impl Iterator<Item = &NodeEvent> {
        self.events.iter().filter(move |(_, at, _)| *at == node).map(|(.., event)| event)
    }

    /// Returns the messages that a node has received.
    pub(super) fn heard(&self, node: usize) -> Vec<Vec<u8>> {
        let messages = self.events_of(node).filter_map(|event| {
            if let NodeEvent::Message { bytes, .. } = event { Some(bytes.clone()) } else { None }
        });
        messages.collect()
    }

    pub(super) fn broadcast(&mut self, node: usize, bytes: &[u8]) {
        self.give(node, reliable(None, bytes.into(), self.now));
    }

    pub(super) fn send_to_neighbour(&mut self, node: usize, part: Part, bytes: &[u8]) {
        self.give(node, Input::ToNeighbour { part, bytes: bytes.into() });
    }

    /// Counts the links that a node has lost.
    pub(super) fn downs_of(&self, node: usize) -> usize {
        self.events_of(node).filter(|event| matches!(event, NodeEvent::Down { .. })).count()
    }

    /// Counts the links that the living nodes have lost.
    pub(super) fn losses(&self) -> usize {
        self.living().into_iter().map(|node| self.downs_of(node)).sum()
    }
}

/// What an attacker on the path between the nodes can do.
impl Testbed {
    /// Replaces the middlebox by a function that decides whether a datagram between nodes passes.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other actions send no datagram")]
    pub(super) fn filter(&mut self, mut passes: impl FnMut(Instant, Packet) -> bool + 'static) {
        self.middlebox = Box::new(move |now, node, action| {
            let (part, to, size, bytes) = match action {
                Action::Transmit { socket, to, bytes } if to.ip() != SERVICE => {
                    (*socket, *to, bytes.len(), bytes)
                }
                Action::TransmitBatch { socket, to, bytes, segment_size } => {
                    (*socket, *to, *segment_size, bytes)
                }
                _ => return true,
            };
            let from = public_address(machine(node), node, part);
            let kept = bytes
                .chunks(size)
                .filter(|it| passes(now, Packet { from, to, bytes: it.to_vec() }));
            *bytes = kept.collect::<Vec<_>>().concat();
            !bytes.is_empty()
        });
    }

    /// Copies all datagrams from now on, and lets them pass.
    pub(super) fn eavesdrop(&mut self) -> Receiver<Packet> {
        let (sender, copies) = channel();
        self.filter(move |_, packet| sender.send(packet).is_ok());
        copies
    }

    /// Takes the datagrams on these routes, each a source and a destination, out of the network
    /// until the receiver is dropped.
    pub(super) fn intercept(&mut self, routes: &[(SocketAddr, SocketAddr)]) -> Receiver<Packet> {
        let ((sender, taken), routes) = (channel(), routes.to_vec());
        self.filter(move |_, it| !routes.contains(&(it.from, it.to)) || sender.send(it).is_err());
        taken
    }

    /// Intercepts the datagrams on one route for some time, and returns them.
    pub(super) fn hold(&mut self, time: Duration, from: SocketAddr, to: SocketAddr) -> Vec<Packet> {
        let taken = self.intercept(&[(from, to)]);
        self.pass(time);
        taken.try_iter().collect()
    }

    /// Lets a datagram arrive after this many milliseconds.
    pub(super) fn inject(&mut self, delay: u64, Packet { from, to, bytes }: Packet) {
        let index = usize::from(to.port() - tail(0).port());
        let arrival = Arrival::Datagram { socket: Part::BOTH[index % 2], from, bytes };
        self.internet.deliver(self.internet.now + delay, index / 2, arrival);
    }
}
