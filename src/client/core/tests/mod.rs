//! Simulates nodes and a service in virtual time, over a network that delays, loses, duplicates and
//! reorders datagrams. The tests run against a legacy server, and against protocol 2 without
//! and with ICE. The nodes detect which it is.

#[cfg(feature = "webrtc")]
mod browser;
mod delivery;
mod download;
mod encrypted;
mod end_to_end;
mod fuzz;
mod game;
mod grace;
pub(super) mod histories;
mod instance;
mod joining;
mod lines;
mod member_links;
mod mesh;
#[cfg(feature = "webrtc")]
mod native_pipes;
mod newcomers;
mod original;
mod outage;
mod pages;
mod paths;
mod rare_messages;
mod round_trips;
mod scripts;
mod shortcuts;
mod standby;
mod testbed;
mod times;
mod trees;
mod uplinks;

use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::Mutex,
    time::Duration,
};

use self::{instance::Instance, original::Original};
use super::{
    action::{ConnectionId, PipeId},
    service::{Alternatives, ServiceRoute},
    *,
};
use crate::{
    base::{clock, ids::MemberId, limits::RELIABLE_BYTES_MAX},
    client::{
        core::link::datagram::auth::LinkKey,
        event::{Event, Neighbour},
    },
    fuzz::TestRng as Seeded,
    wire::{
        Decoder, Dialect, Object,
        link::{BroadcastId, Datagram, HelloBody, LeaveId, LinkPayload, Tag},
        v2::client::Credentials,
    },
};

/// A connection: the node's index, and its id for the connection.
type Open = (usize, ConnectionId);

/// Something that the service does: to which node, and what it notices.
type Answer = (usize, Input<'static>);

trait Service {
    /// Handles a request.
    fn handle_request(&mut self, from: Open, request: &str) -> Vec<Answer>;
    /// Notices that a client has hung up.
    fn handle_disconnect(&mut self, open: Open) -> Vec<Answer>;
    /// Is killed: returns its open calls, and forgets what is not on its disk.
    fn end(&mut self) -> Vec<Open>;
    /// Notices that time has passed.
    fn pass(&mut self, _: Duration) -> Vec<Answer> {
        Vec::new()
    }
    /// Returns the port of the host's head, if the service keeps a member list.
    fn host(&self) -> Option<u16> {
        None
    }
}

/// An instance whose requests first pass through a function.
struct Intercepted<F>(Instance, F);

impl<F: Fn(&str) -> String> Service for Intercepted<F> {
    fn handle_request(&mut self, from: Open, request: &str) -> Vec<Answer> {
        self.0.handle_request(from, &self.1(request))
    }

    fn handle_disconnect(&mut self, open: Open) -> Vec<Answer> {
        self.0.handle_disconnect(open)
    }

    fn end(&mut self) -> Vec<Open> {
        self.0.end()
    }

    fn pass(&mut self, time: Duration) -> Vec<Answer> {
        self.0.pass(time)
    }
}

/// Every test holds with each of them.
const SERVICES: [fn() -> Box<dyn Service>; 3] = [
    || Box::new(Original::default()),
    || Box::new(Instance::new(false)),
    || Box::new(Instance::new(true)),
];

/// Returns the settings of a node that does not announce its key.
fn settings(url: &str, ports: [u16; 2], secret: &str) -> NodeSettings {
    let join = JoinSettings {
        watches_away: false,
        grace: Duration::ZERO,
        url: url.parse().unwrap(),
        credentials: Credentials { secret: secret.to_owned(), ..Credentials::default() },
        keys: keys::NodeKeys::of_number(ports[0].into()),
        seq: 0,
        ports,
        requires_encryption: false,
        watches_members: false,
        watches_room: false,
        has_direct_links: true,
        is_strict: false,
    };
    let (key, transport) = (NodeKey::new([1; 32]), TransportOptions::default());
    let delivery = DeliveryOptions {
        message_bytes_max: RELIABLE_BYTES_MAX,
        is_receiving: true,
        is_watching: false,
        is_strict: false,
    };
    NodeSettings { join, key, transport, excluded: Arc::default(), delivery }
}

fn seeded(chance: Seeded) -> RandomSource {
    let chance = Mutex::new(chance);
    Arc::new(move || {
        let mut chance = chance.lock().unwrap();
        u128::from(chance.next()) << 64 | u128::from(chance.next())
    })
}

impl Core {
    /// Processes one input, and returns the actions to perform.
    fn handle_input(&mut self, input: Input<'_>, now: Instant) -> Vec<Action> {
        self.handle(input, now);
        self.drive(ReaderSpace::UNLIMITED, now).actions
    }
}

/// Returns a reliable message, for a test that never fills a send queue.
fn reliable(to: Option<MemberId>, bytes: Vec<u8>, now: Instant) -> Input<'static> {
    Input::Reliable(messaging::SubmittedMessage::unbudgeted(to, bytes, now))
}

fn close(mode: CloseMode) -> Input<'static> {
    Input::Close { mode, linger: crate::base::limits::LINK_DELIVERY_TIMEOUT }
}

fn object(bytes: &[u8]) -> Object {
    Decoder::new(Dialect::Seed).next(&mut &bytes[..]).unwrap().unwrap()
}

fn received((node, connection): Open, request: &[u8]) -> Answer {
    (node, Input::Received { connection, decoded: Ok(object(request)) })
}

/// A datagram on its way: its time, whose socket it is for, from where, and the bytes.
type Flying = (Instant, SocketAddr, SocketAddr, Vec<u8>);

struct World {
    now: Instant,
    chance: Seeded,
    /// Percent of datagrams that are lost, and that come twice.
    loss: u64,
    /// Datagrams that a socket takes within a tick. It takes any of them, as they come.
    room: u64,
    /// Datagrams sent to each socket, in the last tick and in this one.
    sent: [BTreeMap<SocketAddr, u64>; 2],
    service: Box<dyn Service>,
    is_down: bool,
    connections: Vec<Open>,
    nodes: Vec<Option<Core>>,
    flying: Vec<Flying>,
    events: Vec<(usize, Event)>,
    /// `None` if all nodes send hop by hop, so that an end-to-end delivery is a fault.
    deliveries: Option<Vec<(usize, NodeEvent)>>,
    /// The node that speaks the legacy protocol with each service.
    legacy_node: Option<usize>,
    pipes: pages::Pipes,
}

fn socket(node: usize, part: Part) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 2000 + 2 * node as u16 + u16::from(part == Part::Head)))
}

impl World {
    fn new(service: Box<dyn Service>, seed: u64, loss: u64) -> Self {
        Self {
            now: clock::now(),
            chance: Seeded::from_seed(seed),
            loss,
            room: u64::MAX,
            sent: Default::default(),
            service,
            is_down: false,
            connections: Vec::new(),
            nodes: Vec::new(),
            flying: Vec::new(),
            events: Vec::new(),
            deliveries: None,
            legacy_node: Some(3),
            pipes: pages::Pipes::default(),
        }
    }

    fn core(&mut self, node: usize) -> &mut Core {
        self.nodes[node].as_mut().unwrap()
    }

    fn join(&mut self) {
        self.join_as(self.nodes.len());
    }

    /// Has a node join with the secret of this one.
    fn join_as(&mut self, owner: usize) {
        let node = self.nodes.len();
        let ports = Part::BOTH.map(|part| socket(node, part).port());
        let is_legacy = self.legacy_node == Some(node);
        let url = if is_legacy { "emnet+seed://127.0.0.1" } else { "127.0.0.1" };
        let mut settings = settings(url, ports, &format!("{owner:022}"));
        settings.key = NodeKey::new([node as u8; 32]);
        settings.join.credentials.key = settings.key.public.clone();
        settings.join.seq = 1000 * node as u64;
        // BBR draws random numbers of its own.
        settings.transport.congestion = crate::client::Congestion::Cubic;
        self.nodes.push(Some(Core::new(settings, self.now, seeded(self.chance.fork()))));
        self.give(node, Input::Timeout);
    }

    /// Ends the service, and with it all calls.
    fn kill_service(&mut self) {
        self.is_down = true;
        for (node, connection) in self.service.end() {
            self.give(node, Input::Disconnected { connection, why: None });
        }
    }

    /// Ends a node as `kill -9` does; its connections end with it.
    fn kill(&mut self, node: usize) {
        self.nodes[node] = None;
        let (its, others) =
            std::mem::take(&mut self.connections).into_iter().partition(|it| it.0 == node);
        self.connections = others;
        let its: Vec<Open> = its;
        for (node, input) in its
            .into_iter()
            .flat_map(|open| self.service.handle_disconnect(open))
            .collect::<Vec<_>>()
        {
            self.give(node, input);
        }
    }

    /// Hands an input to a node, and everything that follows at once.
    fn give(&mut self, node: usize, input: Input<'_>) {
        let mut answers = VecDeque::new();
        self.hand(node, input, &mut answers);
        while let Some((node, input)) = answers.pop_front() {
            self.hand(node, input, &mut answers);
        }
    }

    fn hand(&mut self, node: usize, input: Input<'_>, answers: &mut VecDeque<Answer>) {
        let Some(core) = &mut self.nodes[node] else { return };
        let actions = core.handle_input(input, self.now);
        let is_closed = core.is_closed();
        for action in actions {
            self.execute(node, action, answers);
        }
        if is_closed {
            self.nodes[node] = None;
        }
    }

    fn execute(&mut self, node: usize, action: Action, inputs: &mut VecDeque<Answer>) {
        match action {
            Action::Connect { connection, .. } if self.is_down => {
                inputs.push_back((
                    node,
                    Input::Disconnected { connection, why: Some("gone".into()) },
                ));
            }
            Action::Connect { connection, request, .. } => {
                self.connections.push((node, connection));
                let at = SocketAddr::from(([127, 0, 0, 1], 8081));
                inputs.push_back((
                    node,
                    Input::Connected {
                        connection,
                        handshake: Duration::ZERO,
                        at,
                        alternatives: Alternatives::None,
                    },
                ));
                inputs.extend(self.service.handle_request((node, connection), &request));
            }
            Action::Disconnect(connection) => {
                self.connections.retain(|open| *open != (node, connection));
                inputs.extend(self.service.handle_disconnect((node, connection)));
            }
            Action::Write { connection, request } => {
                inputs.extend(self.service.handle_request((node, connection), &request));
            }
            Action::Rebind(part) => panic!("no other node has the {part}'s address"),
            Action::Discover { .. } => {
                let local = [127, 0, 0, 1].into();
                let route = ServiceRoute { local, reflectors: Vec::new() };
                inputs.push_back((node, Input::Discovered(Ok(route))));
            }
            Action::Transmit { to, bytes, .. } if let Some(id) = PipeId::of_address(to) => {
                self.pipes.send(id, &bytes, bytes.len());
            }
            Action::TransmitBatch { to, bytes, segment_size, .. }
                if let Some(id) = PipeId::of_address(to) =>
            {
                self.pipes.send(id, &bytes, segment_size);
            }
            Action::Transmit { socket: part, to, bytes } => {
                self.transmit(socket(node, part), to, &bytes)
            }
            Action::TransmitBatch { socket: part, to, bytes, segment_size } => {
                bytes.chunks(segment_size).for_each(|it| self.transmit(socket(node, part), to, it));
            }
            Action::Pipe(id, action) => self.pipes.act(node, id, action),
            Action::AnswerCall { .. } | Action::AnswerQuery { .. } => {}
            Action::OpenNat { .. }
            | Action::OpenRelay { .. }
            | Action::WriteRelay { .. }
            | Action::CloseRelay(_) => panic!("there is no NAT and no relay: {action:?}"),
            Action::Emit(event) => self.record(node, event),
        }
    }

    fn record(&mut self, node: usize, event: NodeEvent) {
        let is_end_to_end = matches!(
            event,
            NodeEvent::Gap { .. } | NodeEvent::Message { from: Some(_), is_broadcast: true, .. }
        );
        match &mut self.deliveries {
            Some(deliveries) if is_end_to_end => deliveries.push((node, event)),
            None if is_end_to_end => panic!("these nodes send hop by hop: {event:?}"),
            Some(_) | None => self.events.extend(event.into_chain_event().map(|it| (node, it))),
        }
    }

    fn transmit(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        let copies = match self.chance.next() % 100 {
            percent if percent < self.loss => 0,
            percent if percent < 2 * self.loss => 2,
            _ => 1,
        };
        *self.sent[1].entry(to).or_default() += 1;
        let crowd = self.sent.iter().filter_map(|sent| sent.get(&to)).max();
        let is_taken = self.chance.between(0, crowd.map_or(0, |it| it - 1)) < self.room;
        for _ in 0..copies * u32::from(is_taken) {
            let at = self.now + Duration::from_millis(self.chance.between(1, 40));
            self.flying.push((at, to, from, bytes.to_vec()));
        }
    }

    /// Lets time pass until something is so; panics after a minute of it.
    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> Duration {
        let started_at = self.now;
        while !is_so(self) {
            assert!(
                self.now < started_at + Duration::from_secs(60),
                "it never came true that {what}"
            );
            self.step();
        }
        self.now - started_at
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now + time;
        self.until("time passes", |world| world.now >= end);
    }

    fn step(&mut self) {
        let tick = Duration::from_millis(5);
        self.now += tick;
        if !self.is_down {
            for (node, input) in self.service.pass(tick) {
                self.give(node, input);
            }
        }
        let now = self.now;
        self.sent = [std::mem::take(&mut self.sent[1]), BTreeMap::new()];
        self.deliver_pipe_events();
        let (due, flying) =
            std::mem::take(&mut self.flying).into_iter().partition(|it| it.0 <= now);
        self.flying = flying;
        let due: Vec<_> = due;
        for (_, to, from, bytes) in due {
            let node = usize::from(to.port() - 2000) / 2;
            let part = if to.port() % 2 == 0 { Part::Tail } else { Part::Head };
            if node < self.nodes.len() {
                self.give(node, Input::Datagram { socket: part, from, bytes: &bytes });
            }
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].as_ref().is_some_and(|core| core.poll_timeout() <= now) {
                self.give(node, Input::Timeout);
            }
        }
    }

    /// Returns whether the living nodes are one chain, in the order in which they joined.
    fn is_whole(&self) -> bool {
        let living = (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some());
        self.is_chain(&living.collect::<Vec<_>>())
    }

    fn is_chain(&self, living: &[usize]) -> bool {
        living.windows(2).all(|pair| {
            let [first, second] = [pair[0], pair[1]];
            let status = |node: usize| match &self.nodes[node] {
                Some(core) => core.status(),
                None => Status::default(),
            };
            let is_up = |neighbour, expected| {
                matches!(neighbour, Neighbour::Up { peer, .. } if peer.socket == expected)
            };
            is_up(status(first).head, socket(second, Part::Tail))
                && is_up(status(second).tail, socket(first, Part::Head))
        })
    }

    fn heard(&self, node: usize) -> Vec<&[u8]> {
        let events = self.events.iter().filter(|(at, _)| *at == node);
        let bytes = events.filter_map(|(_, event)| {
            if let Event::Broadcast { bytes, .. } = event { Some(&bytes[..]) } else { None }
        });
        bytes.collect()
    }

    /// Counts what the living nodes have lost.
    fn losses(&self) -> usize {
        let living = self.events.iter().filter(|(node, _)| self.nodes[*node].is_some());
        living.filter(|(_, event)| matches!(event, Event::Down { .. })).count()
    }
}

/// Returns a chain of five, linked.
fn five(service: fn() -> Box<dyn Service>, seed: u64, loss: u64) -> World {
    let mut world = World::new(service(), seed, loss);
    for _ in 0..5 {
        world.join();
        world.pass(Duration::from_millis(100));
    }
    world.until("five nodes are one chain", World::is_whole);
    world
}

/// Runs a test with each service, and with several seeds.
fn each(mut test: impl FnMut(fn() -> Box<dyn Service>, u64)) {
    // QUIC is slow without optimisation.
    for (service, seeds) in SERVICES.into_iter().zip([10, 10, 3]) {
        (0..seeds).for_each(|seed| test(service, seed));
    }
}

#[test]
fn messages_to_the_chain_arrive_everywhere_once_and_in_order() {
    each(|service, seed| {
        let mut world = five(service, seed, 5);
        let sent: Vec<Vec<u8>> = (0..100_u8).map(|number| vec![number]).collect();
        for message in &sent {
            world.give(2, Input::HopByHop(message));
            world.pass(Duration::from_millis(10));
        }
        for node in [0, 1, 3, 4] {
            world.until("all have arrived", |world| world.heard(node).len() >= sent.len());
            assert_eq!(world.heard(node), sent, "seed {seed}, node {node}");
        }
        assert!(world.heard(2).is_empty(), "its own messages");
    });
}

/// The original cannot do this for clients that do not share an id.
#[test]
fn a_crashed_node_is_replaced_within_two_seconds_and_no_message_of_others_is_lost() {
    each(|service, seed| {
        let mut world = five(service, seed, 2);
        world.kill(2);
        world.give(1, Input::HopByHop(b"into the gap"));
        let time = world.until("the gap is closed", World::is_whole);
        assert!(time <= Duration::from_millis(2500), "seed {seed}: {time:?}");
        world.until("it arrives", |world| !world.heard(4).is_empty());
        assert_eq!((world.heard(4).len(), world.losses()), (1, 2), "seed {seed}");
    });
}

/// The application waits while the next neighbour is on its way, and for no longer.
#[test]
#[ignore = "slow"]
fn no_message_is_given_up_while_a_repair_is_under_way() {
    for service in SERVICES {
        let mut world = five(service, 4, 2);
        let mut sent: Vec<Vec<u8>> = Vec::new();
        let mut send_for = |world: &mut World, seconds| {
            let end = world.now + Duration::from_secs(seconds);
            while world.now < end {
                if world.nodes[1].as_ref().unwrap().has_capacity() {
                    let message = sent.len().to_be_bytes();
                    world.give(1, Input::HopByHop(&message));
                    sent.push(message.to_vec());
                }
                world.step();
            }
            sent.clone()
        };
        world.kill(2);
        world.until("the loss is noticed", |world| world.losses() > 0);
        world.kill_service();
        send_for(&mut world, 1);
        world.is_down = false;
        let all = send_for(&mut world, 7);
        world.until("all have arrived", |world| world.heard(4).len() >= all.len());
        assert_eq!(world.heard(4), all);

        world.kill(3);
        world.kill(4);
        let more = send_for(&mut world, 20).len() - all.len();
        assert!(more > 1000, "it waits for a neighbour that never comes: {more}");
    }
}

/// Hellos are on the same way as the messages, and are lost with them.
#[test]
#[ignore = "long"]
fn a_neighbour_that_is_told_more_than_it_can_take_is_not_given_up() {
    for (service, seconds) in SERVICES.into_iter().zip([60, 60, 6]) {
        let mut world = five(service, 8, 0);
        world.room = 2;
        let end = world.now + Duration::from_secs(seconds);
        while world.now < end {
            for _ in 0..40 {
                world.give(1, Input::Send { part: Part::Head, bytes: b"much", reliable: false });
            }
            world.step();
        }
        let is_heard = |event: &&(usize, Event)| matches!(event, (2, Event::Message { .. }));
        let heard = world.events.iter().filter(is_heard).count();
        assert!(
            world.losses() == 0 && heard as u64 > 160 * seconds,
            "{heard} were heard, {}",
            world.losses()
        );
    }
}

#[test]
fn a_node_that_leaves_is_replaced_at_once() {
    each(|service, seed| {
        let mut world = five(service, seed, 0);
        world.give(3, close(CloseMode::Leave));
        let is_over = |world: &World| world.nodes[3].is_none() && world.is_whole();
        let time = world.until("the gap is closed", is_over);
        assert!(time <= Duration::from_millis(300), "seed {seed}: {time:?}");
        assert_eq!(world.losses(), 2, "seed {seed}");
    });
}

#[test]
#[ignore = "slow"]
fn without_the_service_links_stay_and_a_gap_is_closed_when_it_is_back() {
    for (service, seconds) in SERVICES.into_iter().zip([600, 600, 60]) {
        let mut world = five(service, 2, 2);
        world.kill_service();
        let end = world.now + Duration::from_secs(seconds);
        while world.now < end {
            world.step();
        }
        assert!(world.is_whole() && world.losses() == 0);
        world.kill(1);
        world.pass(Duration::from_secs(20));
        let trouble = world.nodes[0].as_ref().unwrap().status().trouble.unwrap();
        assert!(trouble.text.starts_with("gone; "), "{trouble}");
        world.is_down = false;
        let time = world.until("the gap is closed", World::is_whole);
        assert!(time <= Duration::from_secs(13), "{time:?}");
        // To the original the newcomer is the one that asks last, so the last node must have asked.
        world.pass(Duration::from_secs(15));
        world.join();
        world.until("a newcomer is linked", World::is_whole);
    }
}

/// Only protocol 2 knows a node by something else than its sockets.
#[test]
fn a_program_that_starts_again_with_its_secret_takes_its_place() {
    let mut world = five(SERVICES[1], 5, 2);
    world.kill(2);
    world.pass(Duration::from_millis(300));
    world.join_as(2);
    let time =
        world.until("it is between its neighbours", |world| world.is_chain(&[0, 1, 5, 3, 4]));
    // Its legacy neighbour has to notice the silence.
    assert!(time <= Duration::from_secs(2), "{time:?}");
}

/// A forger knows both addresses of a link and the format, and cannot read the datagrams.
#[test]
fn forged_datagrams_change_nothing() {
    let mut world = five(SERVICES[0], 3, 0);
    let mut chance = Seeded::from_seed(3);
    let before = world.events.len();
    for round in 0..2000 {
        let body =
            HelloBody { from: Tag(chance.next() | 1), leave_id: LeaveId(7), time: chance.next() };
        let payload = match round % 7 {
            0 => LinkPayload::Hello(body),
            1 => LinkPayload::HelloAck(body),
            2 => LinkPayload::Leave(LeaveId(7)),
            3 => LinkPayload::Unreliable { number: round, bytes: b"forged" },
            4 => LinkPayload::Reliable { number: 0, broadcast: None, bytes: b"forged" },
            5 => LinkPayload::Ack(1),
            _ => {
                let broadcast = Some(BroadcastId { origin: 1, count: 1 });
                LinkPayload::Reliable { number: 0, broadcast, bytes: b"forged" }
            }
        };
        let to = Tag(if chance.percent(50) { 0 } else { chance.next() });
        let bytes = Datagram { to, payload }.to_bytes();
        let from = socket(3, Part::Tail);
        world.give(2, Input::Datagram { socket: Part::Head, from, bytes: &bytes });
        world.step();
    }
    assert_eq!(world.events.len(), before);
    assert!(world.is_whole());
}

/// Returns what a program on the way makes of a datagram that it has read: where it goes, from
/// where, and its bytes. The program has a key, which is no neighbour's.
fn misuse(
    kind: usize,
    read: &Flying,
    key: &LinkKey,
    chance: &mut Seeded,
) -> (SocketAddr, SocketAddr, Vec<u8>) {
    let (_, to, from, mut bytes) = read.clone();
    let other = |socket: SocketAddr| SocketAddr::new(socket.ip(), socket.port() ^ 1);
    let at = chance.below(bytes.len());
    match kind {
        0 => {} // once more
        1 => return (from, to, bytes),
        2 => return (other(to), from, bytes),
        3 => return (to, other(from), bytes),
        4 => return (socket(chance.below(3), Part::Tail), from, bytes),
        5 => bytes[at] ^= 1 << chance.below(8),
        6 => bytes[0] = chance.pick(b"?!xdmba"),
        7 => bytes.truncate(at),
        8 => bytes.push(0),
        9 => bytes[1..9].copy_from_slice(&[0; 8]),
        10 => key.sign(&mut bytes, Tag(1)),
        _ => {
            let body = HelloBody { from: Tag(7), leave_id: LeaveId(7), time: u64::MAX };
            bytes = Datagram { to: Tag::UNKNOWN, payload: LinkPayload::Hello(body) }.to_bytes();
        }
    }
    (to, from, bytes)
}

/// Twelve kinds of datagrams that no neighbour has sent so, at any time after the real one.
#[test]
fn a_program_on_the_way_between_nodes_can_say_nothing() {
    let mut world = five(SERVICES[1], 3, 2);
    let (mut chance, mut read) = (Seeded::from_seed(4), Vec::<Flying>::new());
    let [first, other] = [0, 9].map(|byte| NodeKey::new([byte; 32]));
    let key = LinkKey::new(&other, &first.public).unwrap();
    let before = world.events.len();
    // Node 3 speaks the legacy protocol, which has no keys.
    let is_proven = |it: &&Flying| it.1.port() < 2005 && it.2.port() < 2005;
    for number in 0..600_u32 {
        if number == 300 {
            world.kill(1);
        }
        let bytes = &number.to_be_bytes();
        let has_capacity = |world: &World| world.nodes[0].as_ref().is_some_and(Core::has_capacity);
        world.until("there is room", has_capacity);
        world.give(0, Input::HopByHop(bytes));
        world.give(0, Input::Send { part: Part::Head, bytes, reliable: false });
        read.extend(world.flying.iter().filter(is_proven).cloned());
        for kind in 0..12 {
            let latest = read.len() - chance.below(read.len().min(100));
            let any = 1 + chance.below(read.len());
            let at = if chance.percent(50) { latest } else { any };
            let (to, from, bytes) = misuse(kind, &read[at - 1], &key, &mut chance);
            world.flying.push((world.now, to, from, bytes));
        }
        world.pass(Duration::from_millis(20));
    }
    world.pass(Duration::from_secs(5));
    let (mut direct, mut broadcast) = (vec![0; 600], vec![0; 600]);
    for (node, event) in world.events.drain(before..) {
        let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()) as usize;
        match event {
            Event::Message { bytes, .. } => direct[number(&bytes)] += 1,
            Event::Broadcast { bytes, .. } if node == 2 => broadcast[number(&bytes)] += 1,
            Event::Down { why, .. } => assert_eq!(why, Loss::Silent, "of the node that was killed"),
            Event::Broadcast { .. }
            | Event::Missed { .. }
            | Event::Refused(_)
            | Event::Status(_)
            | Event::Up { .. } => {}
        }
    }
    assert!(direct.iter().all(|count| *count <= 1), "{direct:?}");
    assert!(
        direct.iter().sum::<u32>() > 450,
        "the others were lost, or sent to the node that died"
    );
    assert!(broadcast.iter().all(|count| *count == 1), "{broadcast:?}");
    assert!(world.is_whole());
}

impl World {
    /// Lets time pass while a program on the way takes all datagrams from some sockets to others,
    /// and returns them.
    fn hold(&mut self, time: Duration, ways: &[(SocketAddr, SocketAddr)]) -> VecDeque<Flying> {
        let (end, mut held) = (self.now + time, VecDeque::new());
        while self.now < end {
            self.step();
            held.extend(self.flying.extract_if(.., |it| ways.contains(&(it.2, it.1))));
        }
        held
    }

    fn downs_of(&self, node: usize) -> usize {
        let is_its =
            |(at, event): &&(usize, Event)| *at == node && matches!(event, Event::Down { .. });
        self.events.iter().filter(is_its).count()
    }
}

/// One way is cut, so one end begins another link, and the other end keeps the old one. Then all
/// that was said on the old link comes late.
#[test]
fn words_of_an_older_link_change_nothing() {
    let mut world = five(SERVICES[1], 3, 0);
    let (here, there) = (socket(1, Part::Head), socket(2, Part::Tail));
    world.hold(Duration::from_millis(1500), &[(here, there)]);
    for number in 0..20_u8 {
        world.give(2, Input::Send { part: Part::Tail, bytes: &[number], reliable: false });
    }
    let mut old = world.hold(Duration::from_millis(1000), &[(here, there), (there, here)]);
    old.retain(|it| it.1 == here);
    world.pass(Duration::from_secs(12));
    assert_eq!((world.downs_of(2), world.downs_of(1), world.is_whole()), (1, 1, true));
    let before = world.events.len();
    for (_, to, from, bytes) in old.iter().chain(&old).cloned() {
        world.flying.push((world.now, to, from, bytes));
        world.give(2, Input::HopByHop(b"still here"));
        world.pass(Duration::from_millis(100));
    }
    world.pass(Duration::from_secs(1));
    let heard = world.events.drain(before..).filter(|(node, _)| *node == 1);
    let heard: Vec<_> = heard.map(|(_, event)| event).collect();
    assert!(heard.iter().all(|it| matches!(it, Event::Broadcast { .. })), "{heard:?}");
    assert_eq!(heard.len(), 2 * old.len());
}

#[test]
fn held_back_words_of_a_dead_neighbour_keep_no_link_up() {
    let mut world = five(SERVICES[1], 3, 0);
    let (here, there) = (socket(1, Part::Head), socket(2, Part::Tail));
    let mut held = VecDeque::new();
    for second in 0..45 {
        if second == 30 {
            world.kill(2);
        }
        held.extend(world.hold(Duration::from_secs(1), &[(there, here)]));
        // They come some eight seconds late.
        for (_, _, from, bytes) in held.drain(..held.len().div_ceil(8)) {
            world.give(1, Input::Datagram { socket: Part::Head, from, bytes: &bytes });
        }
        assert!(second >= 30 || world.downs_of(1) == 0, "at {second} s");
    }
    assert_eq!(world.downs_of(1), 1);
    assert!(world.is_whole());
}

/// Each hello has another tag, as if the neighbour began a link with it.
#[test]
fn a_neighbour_that_never_stops_beginning_hurts_no_other_link() {
    let mut world = five(SERVICES[1], 3, 0);
    let keys = [0, 1].map(|byte| NodeKey::new([byte; 32]));
    let (key, before) = (LinkKey::new(&keys[0], &keys[1].public).unwrap(), world.events.len());
    let to = world.nodes[0].as_mut().unwrap().links.datagram_link(Part::Head).tag();
    for number in 1..2000 {
        let (from, leave_id) = (Tag(number), LeaveId(number.into()));
        let payload =
            LinkPayload::Hello(HelloBody { from, leave_id, time: u64::MAX - 2000 + number });
        let mut bytes = Datagram { to, payload }.to_bytes();
        key.sign(&mut bytes, from);
        let from = socket(0, Part::Head);
        world.give(1, Input::Datagram { socket: Part::Tail, from, bytes: &bytes });
        if number % 4 == 0 {
            world.step();
        }
    }
    assert_eq!(world.events.len(), before);
    assert!(world.is_whole());
}

/// Nodes that have keys keep out one that reads every datagram, too.
#[test]
fn a_message_that_was_changed_on_its_way_is_not_taken() {
    let mut world = five(SERVICES[1], 3, 0);
    for (last, heard) in [(b'1', 1), (b'9', 1)] {
        world.give(1, Input::Send { part: Part::Head, bytes: b"pay 1", reliable: false });
        let datagram = world.flying.iter_mut().find(|it| it.3.ends_with(b"pay 1"));
        *datagram.unwrap().3.last_mut().unwrap() = last;
        world.pass(Duration::from_millis(100));
        let is_heard = |(_, event): &&(usize, Event)| matches!(event, Event::Message { .. });
        assert_eq!(world.events.iter().filter(is_heard).count(), heard);
    }
}
