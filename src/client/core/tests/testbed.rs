//! Runs bare cores behind firewalls on the simulated [`Internet`], for tests of links. Unlike a
//! history, such a test reaches into the nodes, and inspects what they send.

use std::net::IpAddr;

use super::{
    histories::internet::{Internet, public_address},
    instance::SERVICE,
    *,
};
use crate::{base::network::IpNetwork, client::LinkPath};

/// The IPv4 and UDP headers of a datagram.
const UDP_OVERHEAD: usize = 28;

/// The headers of a TCP segment with timestamps, and of a separate acknowledgement.
const TCP_OVERHEAD: usize = 2 * 52;

/// How a node is connected.
#[derive(Clone, Debug)]
pub(super) struct AccessLine {
    /// The round trip to the service.
    pub(super) round_trip: Duration,
    pub(super) has_udp: bool,
    /// A further address of the host, which the other node can reach from its own.
    pub(super) tunnel: Option<IpAddr>,
    pub(super) excluded: Vec<IpNetwork>,
}

impl AccessLine {
    pub(super) fn new(millis: u64, has_udp: bool) -> Self {
        let round_trip = Duration::from_millis(millis);
        Self { round_trip, has_udp, tunnel: None, excluded: Vec::new() }
    }
}

/// Sees each action with its time and node, may change it, and returns whether it takes effect.
type Middlebox = Box<dyn FnMut(Instant, usize, &mut Action) -> bool>;

pub(super) struct Testbed {
    pub(super) now: Instant,
    origin: Instant,
    pub(super) internet: Internet,
    /// The lines as they were when the nodes joined.
    lines: Vec<AccessLine>,
    /// The nodes that take no input.
    pub(super) stopped: Vec<usize>,
    /// Requests that contain this text never reach the service.
    pub(super) ignored: Option<&'static str>,
    pub(super) middlebox: Middlebox,
    /// When a node has sent a datagram to another, and whereto.
    pub(super) direct_sends: Vec<(Instant, SocketAddr)>,
    /// All requests to the service, with their times and nodes.
    pub(super) requests: Vec<(Instant, usize, String)>,
    /// All events of the programs, with their times and nodes.
    pub(super) events: Vec<(Instant, usize, NodeEvent)>,
    /// The bytes that each node has sent, with headers.
    pub(super) uploads: Vec<usize>,
    pub(super) connections: usize,
    pub(super) links_lost: usize,
    /// The bytes that each node has sent and received, with headers.
    pub(super) traffic: BTreeMap<usize, usize>,
    /// The browsers of the nodes that are pages.
    #[cfg(feature = "webrtc")]
    pub(super) browsers: BTreeMap<usize, browser::Browser>,
    url: String,
    pub(super) nodes: Vec<Core>,
    timeouts: Vec<Instant>,
}

pub(super) fn machine(node: usize) -> char {
    char::from(1 + node as u8)
}

/// Returns the public address of a node's head.
pub(super) fn head(node: usize) -> SocketAddr {
    public_address(machine(node), node, Part::Head)
}

/// Returns the public address of a node's tail.
pub(super) fn tail(node: usize) -> SocketAddr {
    public_address(machine(node), node, Part::Tail)
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other actions carry no data")]
fn bytes_sent(action: &Action) -> usize {
    match action {
        Action::Connect { request, .. } | Action::Write { request, .. } => {
            request.len() + TCP_OVERHEAD
        }
        Action::Transmit { bytes, .. } | Action::WriteRelay { bytes, .. } => {
            bytes.len() + UDP_OVERHEAD
        }
        Action::TransmitBatch { bytes, segment_size, .. } => {
            bytes.len() + bytes.len().div_ceil(*segment_size) * UDP_OVERHEAD
        }
        _ => 0,
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other inputs are not from the network")]
fn bytes_received(input: &Input<'_>) -> usize {
    match input {
        // The message is already decoded, and its debug form is a little longer than its JSON.
        Input::Received { decoded, .. } => format!("{decoded:?}").len() + TCP_OVERHEAD,
        Input::Datagram { bytes, .. } | Input::RelayReceived { bytes, .. } => {
            bytes.len() + UDP_OVERHEAD
        }
        _ => 0,
    }
}

impl Testbed {
    /// Starts the second node once the first has joined.
    pub(super) fn start(lines: [AccessLine; 2], has_direct_path: bool, url: &str) -> Self {
        let mut area = Self::new(has_direct_path, url);
        lines.into_iter().for_each(|line| area.join(line, |_| {}));
        area
    }

    pub(super) fn new(has_direct_path: bool, url: &str) -> Self {
        let now = clock::now();
        let mut internet = Internet::new(0, Instance::newest());
        internet.paths.are_all_blocked = !has_direct_path;
        // With other instances to try, the timeouts are at their shortest.
        internet.alternatives = Alternatives::Untried;
        Self {
            now,
            origin: now,
            internet,
            lines: Vec::new(),
            stopped: Vec::new(),
            ignored: None,
            middlebox: Box::new(|_, _, _| true),
            direct_sends: Vec::new(),
            requests: Vec::new(),
            events: Vec::new(),
            uploads: Vec::new(),
            connections: 0,
            links_lost: 0,
            traffic: BTreeMap::new(),
            #[cfg(feature = "webrtc")]
            browsers: BTreeMap::new(),
            url: url.to_owned(),
            nodes: Vec::new(),
            timeouts: Vec::new(),
        }
    }

    /// Starts a node once the others have joined.
    pub(super) fn join(&mut self, line: AccessLine, adjust: impl FnOnce(&mut NodeSettings)) {
        self.until(|area| area.nodes.last().is_none_or(|it| it.status().id.is_some()));
        self.start_node(line, adjust);
    }

    /// Starts a node at once.
    pub(super) fn start_node(&mut self, line: AccessLine, adjust: impl FnOnce(&mut NodeSettings)) {
        let node = self.nodes.len();
        self.internet.attach(machine(node));
        let access = self.internet.line_of(node);
        access.one_way = line.round_trip.as_millis() as u64 / 2;
        access.has_udp = line.has_udp;
        access.has_firewall = true;
        access.tunnel = line.tunnel;
        self.lines.push(line);
        self.nodes.push(self.new_core(node, node as u64, adjust));
        self.timeouts.push(self.now);
        self.uploads.push(0);
        self.give(node, Input::Timeout);
    }

    /// Replaces a node's process by another with the same secret, keys and ports.
    pub(super) fn restart(&mut self, node: usize) {
        self.restart_with(node, |_| {});
    }

    pub(super) fn restart_with(&mut self, node: usize, adjust: impl FnOnce(&mut NodeSettings)) {
        let seq = self.internet.now;
        self.nodes[node] = self.new_core(node, seq, |settings| {
            settings.join.seq = seq;
            adjust(settings);
        });
        let connection = ConnectionId(1);
        self.internet.service.handle_disconnect((node, connection));
        self.give(node, Input::Timeout);
    }

    fn new_core(&self, node: usize, seed: u64, adjust: impl FnOnce(&mut NodeSettings)) -> Core {
        let ports = Part::BOTH.map(|part| socket(node, part).port());
        let mut settings = settings(&self.url, ports, &format!("{node:022}"));
        settings.transport.congestion = crate::client::Congestion::Cubic;
        settings.excluded = self.lines[node].excluded.clone().into();
        adjust(&mut settings);
        Core::new(settings, self.now, seeded(Seeded::from_seed(seed ^ self.internet.seed << 48)))
    }

    /// Lets a node's messaging, or a test in its place, use the links in a turn.
    pub(super) fn with_links<T>(&mut self, node: usize, act: impl FnOnce(&mut Links) -> T) -> T {
        self.nodes[node].set_time(self.now);
        let result = act(&mut self.nodes[node].links);
        self.give(node, Input::Timeout);
        result
    }

    /// Returns the kind of path, if both ends are up and agree.
    pub(super) fn path(&self) -> Option<LinkPath> {
        let path = |node: usize, part| Some(self.nodes[node].links()[part]?.path);
        path(0, Part::Head).filter(|it| Some(*it) == path(1, Part::Tail))
    }

    pub(super) fn pass(&mut self, time: Duration) {
        self.pass_until(self.now + time, |_| false);
    }

    /// Advances the nodes' clocks, while the network and the service stand still.
    pub(super) fn skip(&mut self, time: Duration) {
        self.origin += time;
        self.now += time;
    }

    /// Lets time pass until `end`, or until something is so.
    pub(super) fn pass_until(&mut self, end: Instant, is_so: impl Fn(&Self) -> bool) {
        while self.now < end && !is_so(self) {
            self.step(end);
        }
    }

    /// Returns how long it took until something was so; panics after three minutes.
    #[track_caller]
    pub(super) fn until(&mut self, is_so: impl Fn(&Self) -> bool) -> Duration {
        let began = self.now;
        let end = began + Duration::from_secs(180);
        while !is_so(self) {
            assert!(self.now < end, "never, with {:?}", self.lines);
            self.step(end);
        }
        self.now - began
    }

    /// Advances to the next timeout or arrival, but not beyond `end`.
    fn step(&mut self, end: Instant) {
        let timeout = self.timeouts.iter().copied().fold(end, Instant::min);
        let timeout = (timeout - self.origin).as_nanos().div_ceil(1_000_000) as u64;
        self.internet.now = self.internet.run_to_next_event(timeout).max(self.internet.now);
        self.now = self.origin + Duration::from_millis(self.internet.now);
        for node in 0..self.nodes.len() {
            if self.timeouts[node] <= self.now {
                self.give(node, Input::Timeout);
            }
        }
        // The tunnel runs through the link itself.
        self.internet.paths.is_tunnel_up =
            self.nodes.iter().all(|it| it.links().iter().any(Option::is_some));
        if let Some((node, arrival)) = self.internet.poll_arrival() {
            arrival.hand_to(|input| self.give(node, input));
        }
    }

    pub(super) fn give(&mut self, node: usize, input: Input<'_>) {
        #[cfg(feature = "webrtc")]
        if self.browsers.contains_key(&node) {
            self.give_page(node, input);
            self.timeouts[node] = self.timeouts[node].min(self.now + browser::TICK);
            return;
        }
        self.give_core(node, input);
    }

    pub(super) fn give_core(&mut self, node: usize, input: Input<'_>) {
        if self.stopped.contains(&node) || self.nodes[node].is_closed() {
            self.timeouts[node] = self.now + IDLE_TIMEOUT;
            return;
        }
        if matches!(input, Input::Discovered(_)) {
            let tunnel = self.internet.line_of(node).tunnel;
            self.give(node, Input::Interfaces(tunnel.into_iter().collect()));
        }
        *self.traffic.entry(node).or_default() += bytes_received(&input);
        for action in self.nodes[node].handle_input(input, self.now) {
            *self.traffic.entry(node).or_default() += bytes_sent(&action);
            self.execute(node, action);
        }
        self.timeouts[node] = self.nodes[node].poll_timeout();
    }

    /// Records an action for the test, and passes it to the network.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no test inspects the other actions")]
    fn execute(&mut self, node: usize, mut action: Action) {
        self.uploads[node] += bytes_sent(&action);
        if !(self.middlebox)(self.now, node, &mut action) {
            return;
        }
        match &mut action {
            Action::Connect { request, .. } => {
                self.connections += 1;
                self.requests.push((self.now, node, request.clone()));
                self.drop_ignored(request);
            }
            Action::Write { request, .. } => {
                self.requests.push((self.now, node, request.clone()));
                self.drop_ignored(request);
                if request.is_empty() {
                    return;
                }
            }
            Action::Transmit { to, .. } if to.ip() != SERVICE => {
                self.direct_sends.push((self.now, *to))
            }
            Action::TransmitBatch { to, bytes, segment_size, .. } => {
                self.direct_sends.extend(bytes.chunks(*segment_size).map(|_| (self.now, *to)));
            }
            Action::Emit(event) => {
                self.links_lost += usize::from(matches!(event, NodeEvent::Down { .. }));
                self.events.push((self.now, node, event.clone()));
                return;
            }
            Action::AnswerQuery { .. } => return,
            _ => {}
        }
        #[cfg(feature = "webrtc")]
        if self.browsers.get_mut(&node).is_some_and(|browser| browser.perform(&action)) {
            return;
        }
        self.internet.execute(node, action);
    }

    /// Drops the first ignored line of a request, and the lines that depend on it.
    fn drop_ignored(&self, request: &mut String) {
        if let Some(at) = self.ignored.and_then(|text| request.find(text)) {
            request.truncate(request[..at].rfind('\n').map_or(0, |end| end + 1));
        }
    }
}
