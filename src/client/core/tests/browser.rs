//! A page's browser on the [`Testbed`]. Its pipes send real ICE, DTLS and SCTP, from the address of
//! the page's head socket.

use is::{
    Candidate, IceAgent, IceAgentEvent, IceCreds, Protocol,
    stun::{StunMessage, StunPacket},
};

use super::{
    instance::SERVICE,
    testbed::{AccessLine, Testbed, head},
    *,
};
use crate::{
    client::{
        core::{
            action::{PipeAction, PipeEvent},
            network::PageNetwork,
        },
        webrtc::{DtlsIdentity, is_dtls, tests::BrowserChannel},
    },
    wire::pipe::PipeEnd,
};

/// How often a browser runs its timers.
pub(super) const TICK: Duration = Duration::from_millis(10);

/// The agent's stand-in for the hidden address.
const BASE: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1);

enum Report {
    Described(PipeEnd),
    Opened,
    Received(Vec<u8>),
}

struct BrowserPipe {
    agent: IceAgent,
    identity: DtlsIdentity,
    is_client: bool,
    peer_fingerprint: String,
    /// The peer's address, and the channel to it, once ICE has found a path.
    channel: Option<(SocketAddr, BrowserChannel)>,
}

pub(super) struct Browser {
    address: SocketAddr,
    pipes: BTreeMap<u32, BrowserPipe>,
    reports: Vec<(u32, Report)>,
    /// The pipes that it has ever opened.
    pub(super) opened: usize,
}

impl Browser {
    /// Performs an action if it concerns a pipe, and returns whether it does.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other actions are for the network")]
    pub(super) fn perform(&mut self, action: &Action) -> bool {
        match action {
            Action::Pipe(PipeId(id), PipeAction::Open { is_client }) => self.open(*id, *is_client),
            Action::Pipe(PipeId(id), PipeAction::Connect(remote)) => {
                self.pipes.get_mut(id).unwrap().connect(remote);
            }
            Action::Pipe(PipeId(id), PipeAction::Close) => _ = self.pipes.remove(id),
            Action::Transmit { to, bytes, .. } => self.send(*to, bytes, bytes.len()),
            Action::TransmitBatch { to, bytes, segment_size, .. } => {
                self.send(*to, bytes, *segment_size);
            }
            _ => return false,
        }
        true
    }

    fn open(&mut self, id: u32, is_client: bool) {
        self.opened += 1;
        let credentials = IceCreds { ufrag: format!("{id:08x}"), pass: format!("{id:024}") };
        let identity = DtlsIdentity::generate().unwrap();
        let hidden = crate::wire::pipe::longest().candidates.swap_remove(0);
        let mut end = PipeEnd {
            ufrag: credentials.ufrag.clone(),
            pwd: credentials.pass.clone(),
            fingerprint: identity.fingerprint().to_uppercase(),
            candidates: vec![hidden],
        };
        end.candidates.push(self.address.to_string());
        self.reports.push((id, Report::Described(end)));
        let mut agent = IceAgent::new(credentials);
        agent.set_controlling(true);
        agent.set_timing_advance(TICK);
        agent.add_local_candidate(Candidate::host(BASE, Protocol::Udp).unwrap());
        let peer_fingerprint = String::new();
        let pipe = BrowserPipe { agent, identity, is_client, peer_fingerprint, channel: None };
        self.pipes.insert(id, pipe);
    }

    fn send(&mut self, to: SocketAddr, bytes: &[u8], segment_size: usize) {
        let PipeId(id) = PipeId::of_address(to).expect("a page has no UDP");
        if let Some((_, channel)) = self.pipes.get_mut(&id).and_then(|it| it.channel.as_mut()) {
            bytes.chunks(segment_size).for_each(|message| channel.send(message));
        }
    }

    fn handle_datagram(&mut self, source: SocketAddr, bytes: &[u8], now: Instant) {
        for (id, pipe) in &mut self.pipes {
            if let Ok(message) = StunMessage::parse(bytes) {
                let packet =
                    StunPacket { proto: Protocol::Udp, source, destination: BASE, message };
                if pipe.agent.remote_credentials().is_some()
                    && pipe.agent.handle_packet(now, packet)
                {
                    pipe.channel.get_or_insert_with(|| {
                        let peer = &pipe.peer_fingerprint;
                        (source, BrowserChannel::new(&pipe.identity, peer, pipe.is_client, now))
                    });
                }
            } else if let Some((_, channel)) = pipe.channel.as_mut().filter(|it| it.0 == source) {
                assert!(is_dtls(bytes));
                let was_open = channel.is_open;
                let messages = channel.handle_datagram(bytes, now);
                self.reports
                    .extend((channel.is_open && !was_open).then_some((*id, Report::Opened)));
                self.reports.extend(messages.into_iter().map(|it| (*id, Report::Received(it))));
            }
        }
    }

    /// Runs the timers, and returns the datagrams to send.
    fn poll(&mut self, now: Instant) -> Vec<(SocketAddr, Vec<u8>)> {
        let mut datagrams = Vec::new();
        for BrowserPipe { agent, channel, .. } in self.pipes.values_mut() {
            agent.handle_timeout(now);
            let checks = std::iter::from_fn(|| agent.poll_transmit());
            datagrams.extend(checks.map(|it| (it.destination, it.contents.into())));
            let Some((to, channel)) = channel else { continue };
            while let Some(event) = agent.poll_event() {
                if let IceAgentEvent::NominatedSend { destination, .. } = event {
                    *to = destination;
                }
            }
            datagrams.extend(channel.poll(now).into_iter().map(|it| (*to, it)));
        }
        datagrams
    }
}

impl BrowserPipe {
    fn connect(&mut self, remote: &PipeEnd) {
        let credentials = IceCreds { ufrag: remote.ufrag.clone(), pass: remote.pwd.clone() };
        self.agent.set_remote_credentials(credentials);
        self.peer_fingerprint.clone_from(&remote.fingerprint);
        for address in remote.candidates.iter().filter_map(|it| it.parse().ok()) {
            self.agent.add_remote_candidate(Candidate::host(address, Protocol::Udp).unwrap());
        }
    }
}

impl Testbed {
    /// Starts a page once the other nodes have joined.
    pub(super) fn join_page(&mut self, line: AccessLine) {
        self.join_page_with(line, |_| {});
    }

    pub(super) fn join_page_with(
        &mut self,
        line: AccessLine,
        adjust: impl FnOnce(&mut NodeSettings),
    ) {
        let node = self.nodes.len();
        self.new_browser(node);
        self.join(line, adjust);
    }

    pub(super) fn reload(&mut self, node: usize) {
        self.new_browser(node);
        self.internet.close_sockets(node);
        self.restart(node);
    }

    fn new_browser(&mut self, node: usize) {
        let (pipes, reports) = Default::default();
        self.browsers.insert(node, Browser { address: head(node), pipes, reports, opened: 0 });
    }

    /// Moves a page's browser to the address of another machine.
    pub(super) fn move_browser(&mut self, node: usize, address: SocketAddr) {
        self.browser(node).address = address;
    }

    fn browser(&mut self, node: usize) -> &mut Browser {
        self.browsers.get_mut(&node).unwrap()
    }

    /// Does what the page's task and its browser do. The browser runs even if the page is frozen.
    pub(super) fn give_page(&mut self, node: usize, input: Input<'_>) {
        let now = self.now;
        if let Input::Datagram { from, bytes, .. } = input {
            self.browser(node).handle_datagram(from, bytes, now);
        } else if let Input::Discovered(_) = input {
            let instances = vec![(SERVICE, 8081).into()];
            self.give_core(node, Input::Page(PageNetwork { instances, ..Default::default() }));
            let route = ServiceRoute { local: "100::".parse().unwrap(), reflectors: Vec::new() };
            self.give_core(node, Input::Discovered(Ok(route)));
        } else {
            self.give_core(node, input);
        }
        while !self.browser(node).reports.is_empty() {
            let (id, report) = self.browser(node).reports.remove(0);
            let event = match &report {
                Report::Described(end) => PipeEvent::Described(end),
                Report::Opened => PipeEvent::Opened,
                Report::Received(bytes) => PipeEvent::Received(bytes),
            };
            self.give_core(node, Input::Pipe(PipeId(id), event));
        }
        for (to, bytes) in self.browser(node).poll(now) {
            self.internet.execute(node, Action::Transmit { socket: Part::Head, to, bytes });
        }
    }
}
