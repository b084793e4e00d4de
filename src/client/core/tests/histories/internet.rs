//! All that lies between the processes: their lines, UDP and TCP, and the service with its relay.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use super::{
    super::{
        Answer, Service as _,
        instance::{Instance, SimulatedRelay},
        received, socket,
    },
    Chance,
    guarantees::{Millis, NEVER, SECOND, record::Record, script::Fault},
};
use crate::{
    base::{
        clock::Instant,
        ids::{Endpoint, Part},
    },
    client::core::{
        Input,
        action::{Action, ConnectionId, RelayTransport},
        service::{Alternatives, ServiceRoute},
    },
    wire::reflector,
};

const SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// TCP's first retransmission timeout, which then doubles.
const RETRANSMISSION: Millis = 250;

/// When a dial without an answer fails.
const DIAL_TIMEOUT: Millis = 2 * SECOND;

/// A slow uplink drops datagrams that would wait for longer.
const QUEUE_MAX: Millis = 200;

/// Something for a process.
pub(super) enum Arrival {
    Input(Input<'static>),
    Datagram { socket: Part, from: SocketAddr, bytes: Vec<u8> },
    Relayed { channel: u64, bytes: Vec<u8> },
}

/// How a member is connected.
pub(super) struct Line {
    pub(super) one_way: Millis,
    pub(super) kilobits: Option<u64>,
    pub(super) loss: u64,
    pub(super) has_udp: bool,
    /// When the uplink will have sent its queue, in microseconds.
    free_at: u64,
    chance: Chance,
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
    Request(ConnectionId, String),
    Turn(u64, RelayTransport, Vec<u8>),
    Close(Stream),
}

pub(super) struct Internet {
    origin: Instant,
    seed: u64,
    lines: BTreeMap<char, Line>,
    /// By the time of arrival, and then in the order of sending.
    transits: BTreeMap<(Millis, u64), (usize, Transit)>,
    count: u64,
    /// The connections that the service has open.
    streams: BTreeSet<(usize, Stream)>,
    /// When the last bytes of a connection arrive, which later ones cannot overtake.
    last_arrivals: BTreeMap<(usize, Stream, Way), Millis>,
    /// When each connection is established.
    dials: BTreeMap<(usize, Stream), Millis>,
    channels: BTreeMap<(usize, u64), RelayTransport>,
    pub(super) service: Instance,
    relay: SimulatedRelay,
    /// The time that the service has been told of. It lies ahead during an outage.
    service_at: Millis,
}

fn address(life: usize, part: Part, record: &Record) -> SocketAddr {
    ([203, 0, 113, record.lives[life].member as u8], socket(life, part).port()).into()
}

fn offline_until(life: usize, record: &Record) -> Option<Millis> {
    record.suffers(record.lives[life].member, &[Fault::Cut, Fault::Suspend])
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
    pub(super) fn new(origin: Instant, seed: u64, service: Instance) -> Self {
        Self {
            origin,
            seed,
            lines: BTreeMap::new(),
            transits: BTreeMap::new(),
            count: 0,
            streams: BTreeSet::new(),
            last_arrivals: BTreeMap::new(),
            dials: BTreeMap::new(),
            channels: BTreeMap::new(),
            service,
            relay: SimulatedRelay::new(origin),
            service_at: 0,
        }
    }

    pub(super) fn line(&mut self, member: char) -> &mut Line {
        self.lines.entry(member).or_insert_with(|| {
            let chance = Chance::from_seed(self.seed ^ u64::from(member) << 32);
            Line { one_way: 20, kilobits: None, loss: 0, has_udp: true, free_at: 0, chance }
        })
    }

    pub(super) fn execute(&mut self, life: usize, action: Action, record: &Record) {
        match action {
            Action::Connect { connection, request, .. } => {
                let Some(time) = self.dial(life, Stream::Session(connection), record) else {
                    return;
                };
                let (at, handshake) = ((SERVICE, 8081).into(), Duration::from_millis(time));
                let input = Input::Connected {
                    connection,
                    at,
                    alternatives: Alternatives::None,
                    handshake,
                };
                self.deliver(record.now + time, life, Arrival::Input(input));
                self.execute(life, Action::Write { connection, request }, record);
            }
            Action::Write { connection, request } => {
                let transit = Transit::Request(connection, request);
                self.write((life, Stream::Session(connection), Way::Up), transit, 0, record);
            }
            Action::Disconnect(connection) => self.close(life, Stream::Session(connection), record),
            Action::Discover { .. } => {
                let local = address(life, Part::Tail, record).ip();
                let route = ServiceRoute { local, reflectors: vec![(SERVICE, 3478).into()] };
                self.deliver(record.now, life, Arrival::Input(Input::Discovered(Ok(route))));
            }
            Action::Transmit { socket, to, bytes } => {
                _ = self.transmit(life, socket, to, bytes, record)
            }
            Action::TransmitBatch { socket, to, bytes, segment_size } => {
                for bytes in bytes.chunks(segment_size) {
                    self.transmit(life, socket, to, bytes.to_vec(), record);
                }
            }
            Action::OpenRelay { channel, transport, .. } => {
                if transport == RelayTransport::Udp
                    || self.dial(life, Stream::Relay(channel), record).is_some()
                {
                    self.channels.insert((life, channel), transport);
                }
            }
            Action::WriteRelay { channel, bytes } => {
                let Some(&transport) = self.channels.get(&(life, channel)) else { return };
                let (size, transit) = (bytes.len(), Transit::Turn(channel, transport, bytes));
                if transport != RelayTransport::Udp {
                    let wait = self.queue(life, size, record);
                    self.write((life, Stream::Relay(channel), Way::Up), transit, wait, record);
                } else if let Some(time) = self.uplink(life, size, record) {
                    self.schedule(record.now + time, life, transit);
                }
            }
            Action::CloseRelay(channel) => {
                self.channels.remove(&(life, channel));
                self.close(life, Stream::Relay(channel), record);
            }
            // These lines have no NAT.
            Action::OpenNat { .. } => {}
            Action::Rebind(_)
            | Action::Pipe(..)
            | Action::Emit(_)
            | Action::AnswerCall { .. }
            | Action::AnswerQuery { .. } => panic!("nothing calls for {action:?}"),
        }
    }

    /// Does what the kernel does for a process that has ended.
    pub(super) fn close_sockets(&mut self, life: usize, record: &Record) {
        for (_, stream) in self.streams.clone().into_iter().filter(|it| it.0 == life) {
            self.close(life, stream, record);
        }
    }

    pub(super) fn due_at(&self) -> Millis {
        let tick = self.service.idle_millis().map_or(NEVER, |time| self.service_at + time);
        self.transits.keys().next().map_or(tick, |(at, _)| tick.min(*at))
    }

    fn schedule(&mut self, at: Millis, life: usize, transit: Transit) {
        self.count += 1;
        self.transits.insert((at, self.count), (life, transit));
    }

    fn deliver(&mut self, at: Millis, life: usize, arrival: Arrival) {
        self.schedule(at, life, Transit::Arrival(arrival));
    }
}

/// UDP and TCP.
impl Internet {
    /// Returns how long a packet waits for the uplink.
    fn queue(&mut self, life: usize, size: usize, record: &Record) -> Millis {
        let (line, now) = (self.line(record.lives[life].member), record.now);
        let Some(kilobits) = line.kilobits else { return 0 };
        line.free_at = line.free_at.max(now * 1000) + size as u64 * 8000 / kilobits;
        line.free_at / 1000 - now
    }

    /// Returns how long a datagram takes from a process to the backbone, unless it is lost.
    fn uplink(&mut self, life: usize, size: usize, record: &Record) -> Option<Millis> {
        let time = self.downlink(life, record)?;
        let line = self.line(record.lives[life].member);
        let is_lost =
            line.chance.percent(line.loss) || line.free_at / 1000 > record.now + QUEUE_MAX;
        (!is_lost).then(|| time + self.queue(life, size, record))
    }

    /// The same for the other way.
    fn downlink(&mut self, life: usize, record: &Record) -> Option<Millis> {
        let line = self.line(record.lives[life].member);
        (line.has_udp && offline_until(life, record).is_none()).then_some(line.one_way)
    }

    fn transmit(
        &mut self,
        life: usize,
        socket: Part,
        to: SocketAddr,
        bytes: Vec<u8>,
        record: &Record,
    ) -> Option<()> {
        let (from, up) = (address(life, socket, record), self.uplink(life, bytes.len(), record)?);
        let (reader, arrival) = if to.ip() == SERVICE && self.is_up(record) {
            let answer = reflector::answer(&bytes, Endpoint { ip: from.ip(), port: from.port() });
            (
                life,
                Arrival::Datagram { socket, from: to, bytes: answer.unwrap().as_bytes().to_vec() },
            )
        } else {
            let index = usize::from(to.port().checked_sub(address(0, Part::Tail, record).port())?);
            record.lives.get(index / 2)?;
            (index / 2, Arrival::Datagram { socket: Part::BOTH[index % 2], from, bytes })
        };
        let at = record.now + up + self.downlink(reader, record)?;
        self.deliver(at, reader, arrival);
        Some(())
    }

    /// Opens a connection and returns how long that takes, or tells the process why not.
    fn dial(&mut self, life: usize, stream: Stream, record: &Record) -> Option<Millis> {
        let (now, one_way) = (record.now, self.line(record.lives[life].member).one_way);
        // A lost SYN is repeated after a second.
        let wait = offline_until(life, record).map_or(0, |at| (at - now).next_multiple_of(SECOND));
        let time = wait + 2 * one_way;
        if wait >= DIAL_TIMEOUT || !self.is_up(record) {
            self.schedule(now + time.min(DIAL_TIMEOUT), life, ended(stream, Some("no answer")));
            return None;
        }
        self.streams.insert((life, stream));
        self.dials.insert((life, stream), now + time);
        self.last_arrivals.insert((life, stream, Way::Up), now + time + one_way);
        self.last_arrivals.insert((life, stream, Way::Down), now + time);
        Some(time)
    }

    fn write(
        &mut self,
        way: (usize, Stream, Way),
        transit: Transit,
        wait: Millis,
        record: &Record,
    ) {
        let (life, now) = (way.0, record.now);
        // What is written during a dial leaves when that succeeds.
        let dialled_at = self.dials.get(&(life, way.1)).copied();
        let backoff =
            offline_until(life, record).filter(|at| dialled_at < Some(*at)).map_or(0, |at| {
                (((at - now).div_ceil(RETRANSMISSION) + 1).next_power_of_two() - 1) * RETRANSMISSION
            });
        let at = now + wait + backoff + self.line(record.lives[life].member).one_way;
        let last = self.last_arrivals.entry(way).or_default();
        *last = at.max(*last);
        let at = *last;
        self.schedule(at, life, transit);
    }

    fn close(&mut self, life: usize, stream: Stream, record: &Record) {
        if self.dials.get(&(life, stream)).is_some_and(|at| record.now < *at) {
            self.streams.remove(&(life, stream));
        }
        self.write((life, stream, Way::Up), Transit::Close(stream), 0, record);
    }
}

/// The service's side.
impl Internet {
    fn is_up(&self, record: &Record) -> bool {
        self.service_at <= record.now
    }

    pub(super) fn kill_service(&mut self, until: Millis, record: &Record) {
        for (life, stream) in std::mem::take(&mut self.streams) {
            self.write((life, stream, Way::Down), ended(stream, None), 0, record);
        }
        self.service.restart();
        self.relay.restart(self.origin + Duration::from_millis(until));
        self.service_at = until;
    }

    /// Lets the service work, and returns the next thing that has reached a process.
    pub(super) fn poll_arrival(&mut self, record: &Record) -> Option<(usize, Arrival)> {
        if self.service_at < record.now {
            let passed = record.now - std::mem::replace(&mut self.service_at, record.now);
            let answers = self.service.pass(Duration::from_millis(passed));
            self.answer(answers, record);
        }
        loop {
            let first = self.transits.first_entry().filter(|it| it.key().0 <= record.now)?;
            match first.remove() {
                (life, Transit::Arrival(arrival)) => return Some((life, arrival)),
                (life, Transit::Request(connection, text)) => {
                    self.serve(life, connection, text, record)
                }
                (life, Transit::Turn(channel, transport, bytes)) => {
                    self.relay((life, channel), transport, &bytes, record);
                }
                (life, Transit::Close(stream)) => {
                    match (self.streams.remove(&(life, stream)), stream) {
                        (true, Stream::Session(connection)) => {
                            let answers = self.service.handle_disconnect((life, connection));
                            self.answer(answers, record);
                        }
                        (true, Stream::Relay(channel)) => self.relay.disconnect((life, channel)),
                        (false, _) => {}
                    }
                }
            }
        }
    }

    fn serve(&mut self, life: usize, connection: ConnectionId, request: String, record: &Record) {
        if !self.streams.contains(&(life, Stream::Session(connection))) {
            return;
        }
        if let Some(until) = record.suffers(record.lives[life].member, &[Fault::Slow])
            && request.contains("\"SIGNAL\"")
        {
            return self.schedule(until, life, Transit::Request(connection, request));
        }
        tracing::debug!(record.now, from = %record.lives[life].name, "{}", request.trim_end());
        let (from, now) = ((life, connection), self.origin + Duration::from_millis(record.now));
        let mut answers = self.service.handle_request(from, &request);
        answers.extend(self.relay.grant(&request, now).map(|grant| received(from, &grant)));
        self.answer(answers, record);
    }

    fn answer(&mut self, answers: Vec<Answer>, record: &Record) {
        for (life, input) in answers {
            let (Input::Received { connection, .. } | Input::Disconnected { connection, .. }) =
                input
            else {
                panic!("no service causes {input:?}");
            };
            tracing::debug!(record.now, to = %record.lives[life].name, "{input:?}");
            let stream = Stream::Session(connection);
            if matches!(input, Input::Disconnected { .. }) {
                self.streams.remove(&(life, stream));
            }
            self.write(
                (life, stream, Way::Down),
                Transit::Arrival(Arrival::Input(input)),
                0,
                record,
            );
        }
    }

    fn relay(
        &mut self,
        from: (usize, u64),
        transport: RelayTransport,
        bytes: &[u8],
        record: &Record,
    ) {
        let is_open = self.streams.contains(&(from.0, Stream::Relay(from.1)));
        if !(is_open || transport == RelayTransport::Udp && self.is_up(record)) {
            return;
        }
        let now = self.origin + Duration::from_millis(record.now);
        for ((life, channel), bytes) in self.relay.handle(from, transport, bytes, now) {
            let transit = Transit::Arrival(Arrival::Relayed { channel, bytes });
            if self.streams.contains(&(life, Stream::Relay(channel))) {
                self.write((life, Stream::Relay(channel), Way::Down), transit, 0, record);
            } else if let Some(time) = self.downlink(life, record) {
                self.schedule(record.now + time, life, transit);
            }
        }
    }
}
