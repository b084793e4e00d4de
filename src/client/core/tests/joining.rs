//! Joining when instances or reflectors fail: one node behind a NAT, against scripted replies.

use std::assert_matches;

use super::*;
use crate::{
    base::ids::Endpoint,
    client::{HostPort, core::network::PageNetwork},
    wire::reflector::answer,
};

pub(super) const HELLO: &str = r#"{"msg":"HELLO","v":2,"ping":3600}"#;
/// Stands for a WELCOME with a certificate of the node's keys.
pub(super) const WELCOME: &str = "WELCOME";
const STALE_SEQ: &str =
    r#"{"msg":"ERROR","code":"TAKEN_OVER","retry":false,"text":"the last seq was 5000; go on"}"#;

pub(super) struct Newcomer {
    pub(super) core: Core,
    /// The only reflector that answers.
    pub(super) reflector: SocketAddr,
    /// Each connection, with its CONNECT and the addresses that it avoids.
    pub(super) connections: Vec<(ConnectionId, String, Vec<SocketAddr>)>,
    /// The addresses that the latest connection must not dial.
    skipped: Vec<SocketAddr>,
    troubles: Vec<String>,
    /// The public port of each socket.
    pub(super) ports: [u16; 2],
}

pub(super) fn instance(number: u8, port: u16) -> SocketAddr {
    ([192, 0, 2, number], port).into()
}

impl Newcomer {
    fn start(reflector: SocketAddr) -> Self {
        let mut node = Self::just_started(reflector);
        node.wait(1000);
        node
    }

    fn just_started(reflector: SocketAddr) -> Self {
        Self::with_settings(settings("a.test", [1, 2], ""), reflector)
    }

    fn with_settings(settings: NodeSettings, reflector: SocketAddr) -> Self {
        Self::with_random(settings, reflector, 1 << 31)
    }

    /// Every random number is `random`, so `u32::MAX` gives the longest backoff.
    fn with_random(settings: NodeSettings, reflector: SocketAddr, random: u32) -> Self {
        let core = Core::new(settings, clock::now(), Arc::new(move || random.into()));
        let mut node = Self {
            core,
            reflector,
            connections: Vec::new(),
            skipped: Vec::new(),
            troubles: Vec::new(),
            ports: [4000, 4001],
        };
        node.input(Input::Timeout);
        node
    }

    pub(super) fn new() -> Self {
        Self::start(instance(3, 3478))
    }

    pub(super) fn input(&mut self, input: Input<'_>) {
        for action in self.core.handle_input(input, self.core.now) {
            match action {
                Action::Connect { connection, request, tried, skipped, .. } => {
                    self.skipped = skipped;
                    self.connections.push((connection, request, tried))
                }
                Action::Write { request, .. }
                    if let Some(last) =
                        self.connections.last_mut().filter(|it| it.1.is_empty()) =>
                {
                    last.1 = request;
                }
                Action::Discover { reflectors, .. } => {
                    let advertised = reflectors.iter().map(|at| (at.ip().unwrap(), at.port).into());
                    let reflectors = (1..=3).map(|n| instance(n, 3478)).chain(advertised).collect();
                    let local = [10, 0, 0, 2].into();
                    self.input(Input::Discovered(Ok(ServiceRoute { local, reflectors })));
                }
                Action::Transmit { socket: part, to, bytes } if to == self.reflector => {
                    let source =
                        Endpoint { ip: [203, 0, 113, 5].into(), port: self.ports[part as usize] };
                    let reply = answer(&bytes, source).unwrap();
                    self.input(Input::Datagram { socket: part, from: to, bytes: reply.as_bytes() });
                }
                Action::Rebind(part) => {
                    self.ports[part as usize] = 5000;
                    self.input(Input::Rebound { socket: part, port: 3 });
                }
                Action::Emit(NodeEvent::Status(Status { trouble: Some(trouble), .. })) => {
                    self.troubles.push(trouble.to_string());
                }
                Action::Disconnect(_)
                | Action::Write { .. }
                | Action::Transmit { .. }
                | Action::Emit(_)
                | Action::TransmitBatch { .. }
                | Action::OpenNat { .. }
                | Action::Pipe(..)
                | Action::OpenRelay { .. }
                | Action::WriteRelay { .. }
                | Action::AnswerCall { .. }
                | Action::AnswerQuery { .. }
                | Action::CloseRelay(_) => {}
            }
        }
    }

    /// Lets milliseconds pass, and returns the number of connections so far.
    pub(super) fn wait(&mut self, millis: u64) -> usize {
        let end = self.core.now + Duration::from_millis(millis);
        while self.core.poll_timeout() <= end {
            self.core.now = self.core.poll_timeout();
            self.input(Input::Timeout);
        }
        self.core.now = end;
        self.connections.len()
    }

    pub(super) fn accept(&mut self, number: u8, alternatives: Alternatives, replies: &[&str]) {
        let connection = self.connections.last().unwrap().0;
        self.input(Input::Connected {
            connection,
            handshake: Duration::ZERO,
            at: instance(number, 8081),
            name: format!("host{number}"),
            alternatives,
        });
        replies.iter().for_each(|reply| self.reply(reply));
    }

    pub(super) fn reply(&mut self, text: &str) {
        let text = if text == WELCOME { self.core.service.welcome() } else { text.to_owned() };
        self.input(received((0, self.connections.last().unwrap().0), text.as_bytes()).1);
    }
}

#[test]
fn frozen_partitioned_and_unready_instances_are_skipped() {
    let mut node = Newcomer::new();
    assert!(node.connections[0].1.contains("203.0.113.5"), "the last reflector has answered");
    node.accept(1, Alternatives::Untried, &[]);
    assert_eq!(node.wait(400), 2);
    node.accept(2, Alternatives::Untried, &[HELLO]);
    assert_eq!(node.wait(1000), 3);
    let not_ready = r#"{"msg":"ERROR","code":"NOT_READY","retry":true,"after":1}"#;
    node.accept(3, Alternatives::Untried, &[HELLO, not_ready]);
    assert_eq!(node.connections[3].2, [1, 2, 3].map(|number| instance(number, 8081)));
    assert_eq!(node.troubles.len(), 3, "{:?}", node.troubles);
    node.accept(4, Alternatives::Tried, &[HELLO, not_ready]);
    assert_eq!((node.wait(999), node.wait(1001)), (4, 5), "backoff after the last one");

    node.accept(1, Alternatives::Tried, &[HELLO, WELCOME]);
    node.input(received((0, node.connections[1].0), STALE_SEQ.as_bytes()).1);
    assert!(node.core.is_running() && node.core.status().trouble.is_none());
}

#[test]
fn an_address_that_fails_again_makes_way_for_all_others_without_shortening_the_backoff() {
    let not_ready = r#"{"msg":"ERROR","code":"NOT_READY","retry":true,"after":1,"text":"busy"}"#;
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::Doubtful, &[HELLO, not_ready]);
    assert_eq!((node.wait(2000), node.skipped.len()), (2, 0));
    node.accept(1, Alternatives::Doubtful, &[HELLO, not_ready]);
    assert_eq!((node.wait(0), &node.skipped[..]), (3, &[instance(1, 8081)][..]));
    let connection = node.connections[2].0;
    node.input(Input::Disconnected { connection, why: Some("host2: refused".into()) });
    let trouble = node.troubles.last().unwrap();
    assert!(trouble.starts_with("host1: busy; host2: refused") && trouble.ends_with("(NOT_READY)"));
    assert_eq!((node.wait(999), node.wait(1001), node.skipped.len()), (3, 4, 0));
}

#[test]
fn an_instance_ends_a_member_only_for_a_bad_request_in_its_session() {
    let bad = r#"{"msg":"ERROR","code":"BAD_MESSAGE","field":"msg","retry":false,"text":"no"}"#;
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
    node.input(Input::Disconnected { connection: node.connections[0].0, why: None });
    node.wait(1000);
    node.accept(1, Alternatives::None, &[HELLO, bad]);
    assert_eq!((node.wait(1000), node.core.is_running()), (3, true));
    node.accept(1, Alternatives::None, &[HELLO, WELCOME, bad]);
    assert!(!node.core.is_running());
}

/// The manual asks a client to reach the service at least every 10 s, and Chromium delays a
/// WebSocket by up to 5 s.
#[test]
fn a_page_retries_early_enough_for_its_browsers_delay() {
    for (is_page, longest_ms) in [(false, 10_000), (true, 5_000)] {
        let settings = settings("a.test", [1, 2], "");
        let mut node = Newcomer::with_random(settings, instance(3, 3478), u32::MAX);
        if is_page {
            node.input(Input::Page(PageNetwork::default()));
        }
        node.wait(1000);
        let waits_ms = (0..10).map(|_| {
            let attempts = node.connections.len();
            let connection = node.connections[attempts - 1].0;
            node.input(Input::Disconnected { connection, why: Some("refused".into()) });
            (1..=300).find(|_| node.wait(100) > attempts).unwrap() * 100
        });
        assert_eq!(waits_ms.max(), Some(longest_ms), "is_page: {is_page}");
    }
}

#[test]
fn a_slow_instance_is_kept_while_it_makes_progress() {
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::Untried, &[]);
    node.wait(350);
    node.input(Input::Secured(node.connections[0].0));
    assert_eq!(node.wait(350), 1);
    node.reply(HELLO);
    for _ in 0..4 {
        assert_eq!(node.wait(900), 1);
        node.reply(r#"{"msg":"WAIT"}"#);
    }
    assert_eq!((node.wait(999), node.wait(1)), (1, 2), "it freezes, and is left as soon as ever");

    node.accept(2, Alternatives::Untried, &[HELLO]);
    let waits = (0..100).take_while(|_| {
        node.reply(r#"{"msg":"WAIT"}"#);
        node.wait(500) == 2
    });
    assert!(waits.count() < 25, "patience has a limit");
}

#[test]
fn a_socket_whose_public_port_is_taken_is_replaced() {
    let mut node = Newcomer::new();
    let taken = r#"{"msg":"ERROR","code":"ADDRESS_TAKEN","field":"head","retry":true,"after":10}"#;
    node.accept(1, Alternatives::None, &[HELLO, taken]);
    assert_eq!(node.wait(2000), 2);
    let connect = &node.connections[1].1;
    assert!(connect.contains(r#""head":"203.0.113.5:5000""#), "{connect}");
    assert!(connect.contains(r#""tail":"203.0.113.5:400"#), "{connect}");
}

#[test]
fn an_election_does_not_lengthen_the_wait_at_the_next_instance() {
    let mut node = Newcomer::new();
    for number in [1, 2] {
        node.accept(number, Alternatives::Untried, &[HELLO]);
        assert_eq!(node.wait(1000), usize::from(number) + 1);
    }
}

#[test]
fn timeouts_grow_until_a_slow_path_succeeds() {
    let mut node = Newcomer::new();
    let succeeded = (0..8).any(|attempt| {
        let connections = node.wait(10_000);
        node.accept(attempt % 3, Alternatives::Tried, &[]);
        [(1500, HELLO), (3000, WELCOME)].into_iter().all(|(delay, reply)| {
            let is_open =
                node.wait(delay) == connections && node.core.service.connection().is_some();
            is_open.then(|| node.reply(reply)).is_some()
        })
    });
    assert!(succeeded && node.core.status().id.is_some());
}

#[test]
fn the_stun_port_in_hello_is_tried_at_the_connected_address() {
    let mut node = Newcomer::start(instance(1, 5000));
    assert!(node.connections[0].1.contains("10.0.0.2"));
    let hello = r#"{"msg":"HELLO","servers":["127.0.0.1:8081"],"udp":["172.16.0.1:5000"]}"#;
    node.accept(1, Alternatives::None, &[hello, WELCOME]);
    assert_eq!(node.core.service.announced().unwrap()[0].ip().to_string(), "203.0.113.5");
    assert_eq!(node.core.service.advertised()[1], [HostPort::of(instance(1, 5000))]);
    assert!(node.core.service.advertised()[0].is_empty());
}

#[test]
fn without_stun_a_node_joins_soon_and_announces_a_late_address() {
    let mut node = Newcomer::just_started(instance(9, 9));
    assert_eq!((node.wait(399), &node.connections[0].1[..]), (1, ""));
    node.wait(1);
    assert!(node.connections[0].1.contains("10.0.0.2"));
    node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
    node.reflector = instance(1, 3478);
    node.wait(2000);
    assert!(node.core.service.announced().is_some_and(|[it, _]| it.port() == 4000));
}

#[test]
fn a_service_that_does_not_answer_leave_holds_up_no_program() {
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
    node.input(close(CloseMode::Leave));
    assert!(!node.core.is_closed());
    node.wait(2000);
    assert!(node.core.is_closed());
}

#[test]
fn a_node_does_not_link_with_a_plain_json_client() {
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
    node.reply(r#"{"msg":"CONNECT","part":"tail","link":1,"ip":"198.51.100.1:99"}"#);
    assert_eq!(node.core.status().tail, Neighbour::Missing);
    assert_matches!(&node.troubles[..], [only] if only.contains("plain JSON client"));
}

#[test]
fn a_stale_seq_is_raised_a_few_times_and_never_after_welcome() {
    let mut node = Newcomer::new();
    for _ in 0..4 {
        assert!(node.core.is_running());
        node.accept(1, Alternatives::None, &[HELLO, STALE_SEQ]);
        node.wait(2000);
    }
    assert!(node.connections[1].1.contains(r#""seq":6001"#) && node.core.is_closed());
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::None, &[HELLO, WELCOME, STALE_SEQ]);
    assert!(!node.core.is_running());
}

#[test]
fn an_unreachable_neighbour_is_reported_once_with_its_cause() {
    for (ip, ice, cause) in
        [("203.0.113.5:99", false, "plain JSON"), ("198.51.100.1:99", true, "no candidates")]
    {
        let mut node = Newcomer::new();
        node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
        for link in 1..4 {
            let peer = format!(r#""ip":"{ip}","name":"bob","ice":{ice}"#);
            node.reply(&format!(r#"{{"msg":"CONNECT","part":"head","link":{link},{peer}}}"#));
            for _ in 0..5 {
                node.wait(900);
                node.reply(r#"{"msg":"PONG"}"#);
            }
        }
        let [text] = &node.troubles[..] else { panic!("{:?}", node.troubles) };
        assert!(["bob", ip, cause, "UNREACHABLE"].iter().all(|part| text.contains(part)), "{text}");
        node.reply(r#"{"msg":"NONE","part":"head","link":9,"why":"tip"}"#);
        assert_eq!(node.core.status().trouble, None);
    }
}
