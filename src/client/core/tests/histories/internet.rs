//! All that lies between the processes: their lines, UDP and TCP, and the service with its relay.
//!
//! Every machine has a line to a backbone without delay, where the service is. The histories and
//! the tests of links (`testbed`) both run on this network. Processes are numbered in the order of
//! their starts, as the lives of a record are.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::{
    super::{
        Answer,
        instance::{Instance, SERVICE},
        socket,
    },
    TestRng,
    guarantees::{Millis, SECOND},
};
use crate::{
    base::{
        ids::{Endpoint, Part, PartExt as _},
        log,
    },
    client::core::{
        Input,
        action::{Action, ConnectionId, RelayTransport},
        service::{Alternatives, ServiceRoute},
    },
    wire::reflector,
};

/// TCP's first retransmission timeout, which then doubles.
const RETRANSMISSION: Millis = 250;

/// When a dial without an answer fails.
const DIAL_TIMEOUT: Millis = 2 * SECOND;

/// For how long a firewall admits replies.
const FIREWALL_TIMEOUT: Millis = 30 * SECOND;

/// Something for a process.
pub(crate) enum Arrival {
    Input(Input<'static>),
    Datagram { socket: Part, from: SocketAddr, bytes: Vec<u8> },
    Relayed { channel: u64, bytes: Vec<u8> },
}

impl Arrival {
    pub(crate) fn hand_to(self, handle: impl FnOnce(Input<'_>)) {
        match self {
            Self::Input(input) => handle(input),
            Self::Datagram { socket, from, ref bytes } => {
                handle(Input::Datagram { socket, from, bytes })
            }
            Self::Relayed { channel, ref bytes } => handle(Input::RelayReceived { channel, bytes }),
        }
    }
}

/// What happens to datagrams between two machines. By default they all pass.
#[derive(Default)]
pub(crate) struct DirectPaths {
    /// No datagram passes between public addresses.
    pub(crate) are_all_blocked: bool,
    /// The same for these pairs of processes, with the lower number first.
    pub(crate) blocked: Vec<[usize; 2]>,
    /// The one-way delay between any two machines, in place of the sum of their lines' delays.
    pub(crate) delay: Option<Millis>,
    /// Whether datagrams pass between the addresses in [`Line::tunnel`].
    pub(crate) is_tunnel_up: bool,
    /// This percentage of the datagrams is lost, and the same percentage arrives twice.
    pub(crate) fault_rate: u64,
}

/// How a machine is connected.
pub(crate) struct Line {
    pub(crate) one_way: Millis,
    pub(crate) kilobits: Option<u64>,
    /// The rate at which it receives datagrams from other machines.
    pub(crate) kilobits_down: Option<u64>,
    /// A slow line drops datagrams that would wait for longer.
    pub(crate) queue_max: Millis,
    /// How long every packet waits in the uplink behind the traffic of other machines.
    pub(crate) standing_queue: Millis,
    /// The most that a datagram is delayed at random, in either direction. This reorders datagrams.
    pub(crate) jitter: Millis,
    pub(crate) loss: u64,
    pub(crate) has_udp: bool,
    /// Whether a socket receives only from addresses that it has recently sent to.
    pub(crate) has_firewall: bool,
    /// A second address of the machine, in a private network such as a VPN.
    pub(crate) tunnel: Option<IpAddr>,
    pub(crate) offline_until: Millis,
    /// The service delays the signals that set up this machine's links until then.
    pub(crate) signals_held_until: Millis,
    /// When the uplink and the downlink will have sent their queues, in microseconds.
    free_at: u64,
    down_free_at: u64,
    chance: TestRng,
}

/// A process's TCP connection to the service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stream {
    Session(ConnectionId),
    Relay(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    Up,
    Down,
}

/// What is under way to a process, or from it to the service.
enum Transit {
    Arrival(Arrival),
    /// A datagram from another process, which has yet to pass the firewall.
    Direct {
        sender: usize,
        from: SocketAddr,
        to: SocketAddr,
        bytes: Vec<u8>,
    },
    Request(ConnectionId, String),
    Turn(u64, RelayTransport, Vec<u8>),
    Close(Stream),
}

pub(crate) struct Internet {
    pub(crate) seed: u64,
    pub(crate) now: Millis,
    lines: BTreeMap<char, Line>,
    /// The machine of each process.
    machines: Vec<char>,
    pub(crate) paths: DirectPaths,
    /// See [`Act::Signals`](super::guarantees::script::Act::Signals).
    pub(crate) signal_fault_rate: u64,
    /// When a socket behind a firewall last sent to an address.
    pinholes: BTreeMap<[SocketAddr; 2], Millis>,
    /// Counts the datagrams that have reached a firewall before it was ever opened for them.
    pub(crate) early_arrivals: usize,
    /// Whether a process that connects is told of further instances to try.
    pub(crate) alternatives: Alternatives,
    /// By the time of arrival, and then in the order of sending.
    transits: BTreeMap<(Millis, u64), (usize, Transit)>,
    count: u64,
    /// The connections that the service has open.
    streams: BTreeSet<(usize, Stream)>,
    /// When the last bytes of a connection arrive, which later ones cannot overtake.
    last_arrivals: BTreeMap<(usize, Stream, Way), Millis>,
    /// The connections from an address that their machine no longer has.
    severed: BTreeSet<(usize, Stream)>,
    /// When each connection is established.
    dials: BTreeMap<(usize, Stream), Millis>,
    channels: BTreeMap<(usize, u64), RelayTransport>,
    pub(crate) service: Instance,
    /// What the service has sent at `service_at`, before the network has reached that time.
    unsent: Vec<Answer>,
    /// The time up to which the service has run. It lies ahead during an outage.
    service_at: Millis,
}

/// Returns the public address of a process's socket.
pub(crate) fn public_address(machine: char, life: usize, part: Part) -> SocketAddr {
    ([203, 0, 113, machine as u8], socket(life, part).port()).into()
}

/// Returns how a process learns that a connection has ended, or why there is none.
fn ended(stream: Stream, why: Option<&str>) -> Transit {
    let why = why.map(str::to_owned);
    Transit::Arrival(Arrival::Input(match stream {
        Stream::Session(connection) => Input::Disconnected { connection, why },
        Stream::Relay(channel) => Input::RelayClosed { channel, why: why.unwrap_or_default() },
    }))
}

/// The processes' side.
impl Internet {
    pub(crate) fn new(seed: u64, service: Instance) -> Self {
        Self {
            seed,
            now: 0,
            lines: BTreeMap::new(),
            machines: Vec::new(),
            paths: DirectPaths::default(),
            signal_fault_rate: 0,
            pinholes: BTreeMap::new(),
            early_arrivals: 0,
            alternatives: Alternatives::None,
            transits: BTreeMap::new(),
            count: 0,
            streams: BTreeSet::new(),
            last_arrivals: BTreeMap::new(),
            severed: BTreeSet::new(),
            dials: BTreeMap::new(),
            channels: BTreeMap::new(),
            service,
            unsent: Vec::new(),
            service_at: 0,
        }
    }

    pub(crate) fn line(&mut self, member: char) -> &mut Line {
        self.lines.entry(member).or_insert_with(|| {
            let chance = TestRng::from_seed(self.seed ^ u64::from(member) << 32);
            Line {
                one_way: 20,
                kilobits: None,
                kilobits_down: None,
                queue_max: 200,
                standing_queue: 0,
                jitter: 0,
                loss: 0,
                has_udp: true,
                has_firewall: false,
                tunnel: None,
                offline_until: 0,
                signals_held_until: 0,
                free_at: 0,
                down_free_at: 0,
                chance,
            }
        })
    }

    /// Adds the next process.
    pub(crate) fn attach(&mut self, machine: char) {
        self.machines.push(machine);
    }

    /// Gives a process behind a firewall the address of a new machine. Its connections fall silent.
    pub(crate) fn change_address(&mut self, life: usize, machine: char) {
        let old = self.address(life, Part::Tail).ip();
        self.pinholes.retain(|[own, _], _| own.ip() != old);
        self.severed.extend(self.streams.iter().filter(|it| it.0 == life));
        let line = self.lines.remove(&std::mem::replace(&mut self.machines[life], machine));
        self.lines.extend(line.map(|line| (machine, line)));
    }

    pub(crate) fn line_of(&mut self, life: usize) -> &mut Line {
        self.line(self.machines[life])
    }

    fn address(&self, life: usize, part: Part) -> SocketAddr {
        public_address(self.machines[life], life, part)
    }

    fn offline_until(&mut self, life: usize) -> Option<Millis> {
        Some(self.line_of(life).offline_until).filter(|at| self.now < *at)
    }

    /// Counts the sockets and connections that processes have open to the relay.
    pub(crate) fn relay_channels(&self) -> usize {
        self.channels.len()
    }

    pub(crate) fn execute(&mut self, life: usize, action: Action) {
        match action {
            Action::Connect { connection, request, .. } => self.connect(life, connection, request),
            Action::Write { connection, request } => {
                let transit = Transit::Request(connection, request);
                self.write((life, Stream::Session(connection), Way::Up), transit, 0);
            }
            Action::Disconnect(connection) => self.close(life, Stream::Session(connection)),
            Action::Discover { .. } => {
                let local = self.address(life, Part::Tail).ip();
                let route = ServiceRoute { local, reflectors: vec![(SERVICE, 3478).into()] };
                self.deliver(self.now, life, Arrival::Input(Input::Discovered(Ok(route))));
            }
            Action::Transmit { socket, to, bytes } => _ = self.transmit(life, socket, to, bytes),
            Action::TransmitBatch { socket, to, bytes, segment_size } => {
                for bytes in bytes.chunks(segment_size) {
                    self.transmit(life, socket, to, bytes.to_vec());
                }
            }
            Action::OpenRelay { channel, transport, .. } => {
                let round_trips = if transport == RelayTransport::Tls { 2 } else { 1 };
                if transport == RelayTransport::Udp
                    || self.dial(life, Stream::Relay(channel), round_trips).is_some()
                {
                    self.channels.insert((life, channel), transport);
                }
            }
            Action::WriteRelay { channel, bytes } => {
                let Some(&transport) = self.channels.get(&(life, channel)) else { return };
                let (size, transit) = (bytes.len(), Transit::Turn(channel, transport, bytes));
                if transport != RelayTransport::Udp {
                    let wait = self.queue(life, size);
                    self.write((life, Stream::Relay(channel), Way::Up), transit, wait);
                } else if let Some(time) = self.uplink(life, size) {
                    self.schedule(self.now + time, life, transit);
                }
            }
            Action::CloseRelay(channel) => {
                self.channels.remove(&(life, channel));
                self.close(life, Stream::Relay(channel));
            }
            Action::OpenNat { socket, to } => {
                self.open_pinhole(life, self.address(life, socket), to)
            }
            Action::Rebind(_)
            | Action::Pipe(..)
            | Action::Emit(_)
            | Action::AnswerCall { .. }
            | Action::AnswerQuery { .. } => panic!("nothing calls for {action:?}"),
        }
    }

    fn connect(&mut self, life: usize, connection: ConnectionId, request: String) {
        let Some(time) = self.dial(life, Stream::Session(connection), 1) else { return };
        let (at, handshake) = ((SERVICE, 8081).into(), Duration::from_millis(time));
        let (name, alternatives) = (SERVICE.to_string(), self.alternatives);
        let input = Input::Connected { connection, at, name, alternatives, handshake };
        self.deliver(self.now + time, life, Arrival::Input(input));
        if !request.is_empty() {
            self.execute(life, Action::Write { connection, request });
        }
    }

    /// Does what the kernel does for a process that has ended.
    pub(crate) fn close_sockets(&mut self, life: usize) {
        for (_, stream) in self.streams.clone().into_iter().filter(|it| it.0 == life) {
            self.close(life, stream);
        }
    }

    /// Runs the service up to the next event, or `limit` at most, and returns that time. The caller
    /// must advance `now` at least as far. The service's timers show only by running it.
    pub(crate) fn run_to_next_event(&mut self, limit: Millis) -> Millis {
        let limit = self.transits.keys().next().map_or(limit, |(at, _)| limit.min(*at));
        if self.service_at < limit {
            let time = Duration::from_millis(limit - self.service_at);
            let (passed, answers) = self.service.run_for(time);
            self.service_at += passed.as_millis() as Millis;
            self.unsent.extend(answers);
        }
        limit.min(self.service_at)
    }

    fn schedule(&mut self, at: Millis, life: usize, transit: Transit) {
        self.count += 1;
        self.transits.insert((at, self.count), (life, transit));
    }

    pub(crate) fn deliver(&mut self, at: Millis, life: usize, arrival: Arrival) {
        self.schedule(at, life, Transit::Arrival(arrival));
    }
}

/// UDP and TCP.
impl Internet {
    /// Returns how long a packet waits for the uplink.
    fn queue(&mut self, life: usize, size: usize) -> Millis {
        let now = self.now;
        let line = self.line_of(life);
        let Some(kilobits) = line.kilobits else { return 0 };
        line.free_at = line.free_at.max(now * 1000) + size as u64 * 8000 / kilobits;
        line.free_at / 1000 - now
    }

    /// Returns how long a datagram takes from a process to the backbone, unless it is lost.
    fn uplink(&mut self, life: usize, size: usize) -> Option<Millis> {
        let time = self.downlink(life)?;
        let now = self.now;
        let line = self.line_of(life);
        let is_lost = line.chance.percent(line.loss) || line.free_at / 1000 > now + line.queue_max;
        let time = time + line.standing_queue;
        (!is_lost).then(|| time + self.queue(life, size))
    }

    /// The same for the other way.
    fn downlink(&mut self, life: usize) -> Option<Millis> {
        let is_online = self.offline_until(life).is_none();
        let line = self.line_of(life);
        let jitter = if line.jitter > 0 { line.chance.next() % (line.jitter + 1) } else { 0 };
        (line.has_udp && is_online).then_some(line.one_way + jitter)
    }

    /// Returns when a datagram that reaches a downlink at `at` has passed it, unless it is dropped.
    fn queue_down(&mut self, life: usize, at: Millis, size: usize) -> Option<Millis> {
        let line = self.line_of(life);
        let Some(kilobits) = line.kilobits_down else { return Some(at) };
        (line.down_free_at / 1000 <= at + line.queue_max).then(|| {
            line.down_free_at = line.down_free_at.max(at * 1000) + size as u64 * 8000 / kilobits;
            line.down_free_at / 1000
        })
    }

    fn transmit(
        &mut self,
        life: usize,
        socket: Part,
        to: SocketAddr,
        bytes: Vec<u8>,
    ) -> Option<()> {
        let mut from = self.address(life, socket);
        let up = self.uplink(life, bytes.len())?;
        if to.ip() == SERVICE {
            let down = self.downlink(life).filter(|_| self.is_up())?;
            let answer = reflector::answer(&bytes, Endpoint { ip: from.ip(), port: from.port() });
            let bytes = answer.unwrap().as_bytes().to_vec();
            self.deliver(self.now + up + down, life, Arrival::Datagram { socket, from: to, bytes });
            return Some(());
        }
        // Each process has two consecutive ports.
        let reader = usize::from(to.port().checked_sub(self.address(0, Part::Tail).port())?) / 2;
        self.machines.get(reader)?;
        if self.line_of(reader).tunnel == Some(to.ip())
            && let Some(own) = self.line_of(life).tunnel
        {
            from.set_ip(own);
        }
        self.open_pinhole(life, from, to);
        for bytes in std::iter::repeat_n(bytes, self.copies(life)) {
            let down = self.downlink(reader)?;
            let at = self.now + self.paths.delay.unwrap_or(up + down);
            let at = self.queue_down(reader, at, bytes.len())?;
            self.schedule(at, reader, Transit::Direct { sender: life, from, to, bytes });
        }
        Some(())
    }

    /// Returns how many copies of a datagram arrive. Without faults, it draws no random number.
    fn copies(&mut self, life: usize) -> usize {
        let rate = self.paths.fault_rate;
        if rate > 0 && self.line_of(life).chance.percent(2 * rate) {
            return self.line_of(life).chance.pick(&[0, 2]);
        }
        1
    }

    fn open_pinhole(&mut self, life: usize, from: SocketAddr, to: SocketAddr) {
        if self.line_of(life).has_firewall {
            self.pinholes.insert([from, to], self.now);
        }
    }

    /// Returns whether a datagram that arrives now reaches its socket.
    fn admits(&mut self, sender: usize, reader: usize, from: SocketAddr, to: SocketAddr) -> bool {
        if self.paths.is_tunnel_up && self.line_of(sender).tunnel == Some(from.ip()) {
            return true;
        }
        if self.line_of(reader).has_firewall {
            let opened_at = self.pinholes.get(&[to, from]);
            self.early_arrivals += usize::from(opened_at.is_none());
            if opened_at.is_none_or(|at| at + FIREWALL_TIMEOUT <= self.now) {
                return false;
            }
        }
        let pair = [sender.min(reader), sender.max(reader)];
        !self.paths.are_all_blocked && !self.paths.blocked.contains(&pair)
    }

    /// Opens a connection and returns how long that takes, or tells the process why not.
    fn dial(&mut self, life: usize, stream: Stream, round_trips: u64) -> Option<Millis> {
        let (now, one_way) = (self.now, self.line_of(life).one_way);
        // A lost SYN is repeated after a second.
        let wait =
            self.offline_until(life).map_or_default(|at| (at - now).next_multiple_of(SECOND));
        let up = one_way + self.line_of(life).standing_queue;
        let time = wait + round_trips * (up + one_way);
        if wait >= DIAL_TIMEOUT || !self.is_up() {
            self.schedule(now + time.min(DIAL_TIMEOUT), life, ended(stream, Some("no answer")));
            return None;
        }
        self.streams.insert((life, stream));
        self.dials.insert((life, stream), now + time);
        self.last_arrivals.insert((life, stream, Way::Up), now + time + up);
        self.last_arrivals.insert((life, stream, Way::Down), now + time);
        Some(time)
    }

    fn write(&mut self, way: (usize, Stream, Way), transit: Transit, wait: Millis) {
        let (life, now) = (way.0, self.now);
        if self.severed.contains(&(life, way.1)) {
            return;
        }
        // What is written during a dial leaves when that succeeds.
        let dialled_at = self.dials.get(&(life, way.1)).copied();
        let backoff =
            self.offline_until(life).filter(|at| dialled_at < Some(*at)).map_or_default(|at| {
                (((at - now).div_ceil(RETRANSMISSION) + 1).next_power_of_two() - 1) * RETRANSMISSION
            });
        let line = self.line_of(life);
        let queued = if way.2 == Way::Up { line.standing_queue } else { 0 };
        let at = now + wait + queued + backoff + line.one_way;
        let last = self.last_arrivals.entry(way).or_default();
        *last = at.max(*last);
        let at = *last;
        self.schedule(at, life, transit);
    }

    fn close(&mut self, life: usize, stream: Stream) {
        if self.dials.get(&(life, stream)).is_some_and(|at| self.now < *at) {
            self.streams.remove(&(life, stream));
        }
        self.write((life, stream, Way::Up), Transit::Close(stream), 0);
    }
}

/// The service's side.
impl Internet {
    fn is_up(&self) -> bool {
        self.service_at <= self.now
    }

    pub(crate) fn kill_service(&mut self, until: Millis) {
        for (life, stream) in std::mem::take(&mut self.streams) {
            self.write((life, stream, Way::Down), ended(stream, None), 0);
        }
        self.service.end();
        self.unsent.clear();
        self.service_at = until;
    }

    /// Ends an outage now.
    pub(crate) fn restart_service(&mut self) {
        self.service_at = self.now;
    }

    /// Lets the service work, and returns the next thing that has reached a process.
    pub(crate) fn poll_arrival(&mut self) -> Option<(usize, Arrival)> {
        if self.service_at < self.now {
            let passed = self.now - std::mem::replace(&mut self.service_at, self.now);
            self.unsent.extend(self.service.pass(Duration::from_millis(passed)));
        }
        let answers = std::mem::take(&mut self.unsent);
        self.answer(answers);
        loop {
            let first = self.transits.first_entry().filter(|it| it.key().0 <= self.now)?;
            match first.remove() {
                (life, Transit::Arrival(arrival)) => return Some((life, arrival)),
                (life, Transit::Direct { sender, from, to, bytes }) => {
                    if self.admits(sender, life, from, to) {
                        let socket = Part::BOTH[usize::from(to.port() % 2)];
                        return Some((life, Arrival::Datagram { socket, from, bytes }));
                    }
                }
                (life, Transit::Request(connection, text)) => self.serve(life, connection, text),
                (life, Transit::Turn(channel, transport, bytes)) => {
                    self.relay((life, channel), transport, &bytes);
                }
                (life, Transit::Close(stream)) => {
                    match (self.streams.remove(&(life, stream)), stream) {
                        (true, Stream::Session(connection)) => {
                            let answers = self.service.handle_disconnect((life, connection));
                            self.answer(answers);
                        }
                        (true, Stream::Relay(channel)) => self.service.close_relay((life, channel)),
                        (false, _) => {}
                    }
                }
            }
        }
    }

    fn serve(&mut self, life: usize, connection: ConnectionId, request: String) {
        if !self.streams.contains(&(life, Stream::Session(connection))) {
            return;
        }
        let until = self.line_of(life).signals_held_until;
        if self.now < until && request.contains("\"SIGNAL\"") {
            return self.schedule(until, life, Transit::Request(connection, request));
        }
        if !self.passes_signal(life, connection, &request) {
            return;
        }
        log::debug!(now = self.now, from = %self.machines[life], "{}", request.trim_end());
        let ip = self.address(life, Part::Tail).ip();
        let answers = self.service.serve((life, connection), ip, &request);
        self.answer(answers);
    }

    /// Loses, repeats or delays a signal or a parcel. Returns whether the request is served now.
    fn passes_signal(&mut self, life: usize, connection: ConnectionId, request: &str) -> bool {
        let (share, delays): (u64, &[Millis]) = if request.contains("\"PARCEL\"") {
            (10, &[5, 50, 300, 600, 900, 2 * SECOND, 5 * SECOND])
        } else {
            (request.contains("\"SIGNAL\"").into(), &[5, 50, 150])
        };
        let per_mille = share * self.signal_fault_rate;
        let chance = &mut self.line_of(life).chance;
        if per_mille == 0 || chance.next() % 1000 >= 3 * per_mille {
            return true;
        }
        let (passes, comes_later) = chance.pick(&[(false, false), (true, true), (false, true)]);
        let delay = chance.pick(delays);
        if comes_later {
            let transit = Transit::Request(connection, request.to_owned());
            self.schedule(self.now + delay, life, transit);
        }
        passes
    }

    fn answer(&mut self, answers: Vec<Answer>) {
        for (life, input) in answers {
            let (Input::Received { connection, .. } | Input::Disconnected { connection, .. }) =
                input
            else {
                panic!("no service causes {input:?}");
            };
            log::debug!(now = self.now, to = %self.machines[life], "{input:?}");
            let stream = Stream::Session(connection);
            if matches!(input, Input::Disconnected { .. }) {
                self.streams.remove(&(life, stream));
            }
            self.write((life, stream, Way::Down), Transit::Arrival(Arrival::Input(input)), 0);
        }
    }

    fn relay(&mut self, from: (usize, u64), transport: RelayTransport, bytes: &[u8]) {
        let is_open = self.streams.contains(&(from.0, Stream::Relay(from.1)));
        if !(is_open || transport == RelayTransport::Udp && self.is_up()) {
            return;
        }
        for ((life, channel), bytes) in
            self.service.relay(from, transport == RelayTransport::Udp, bytes)
        {
            let transit = Transit::Arrival(Arrival::Relayed { channel, bytes });
            if self.streams.contains(&(life, Stream::Relay(channel))) {
                self.write((life, Stream::Relay(channel), Way::Down), transit, 0);
            } else if let Some(time) = self.downlink(life) {
                self.schedule(self.now + time, life, transit);
            }
        }
    }
}
