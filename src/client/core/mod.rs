//! The node's protocol logic, as a sans-IO state machine. [`Core::handle`] takes an event and the
//! current time, [`Core::drive`] returns the actions to perform, and [`Core::poll_timeout`] the
//! next deadline. Sockets, the clock and randomness are the caller's.
//!
//! Each side of a node is in one of three states, in either protocol:
//!
//! - *Joining*: waiting for the service to introduce a neighbour.
//! - *Linked*: it has a neighbour, whether or not the service is reachable.
//! - *Lost*: the neighbour is gone, and the service has not been informed yet.
//!
//! `service` manages the connections to the service, which may be a legacy server until it sends
//! HELLO. The two protocols map the states to requests differently:
//!
//! | | `legacy` | `session` (protocol 2) |
//! |---|---|---|
//! | connection | one per request, closed after the reply | persistent, reopened when it ends |
//! | Joining | CONNECT, one connection for both sides | nothing: the service already knows |
//! | Lost | RECONNECT, on its own connection | LOST |
//!
//! `stun` discovers the public addresses. `connector`, `handshake` and `failover` find a working
//! instance, and `outage` speeds that up after a network outage. `preflight` shortens the join
//! where UDP is blocked. `link` has the protocols between neighbours, and `delivery` accounts for
//! their hop-by-hop messages. `multicast` delivers end to end, over the links that `forwarding`
//! gives it, and `routing` forwards unreliable messages. `members` reads the member list, and
//! `leave` shuts the node down.

pub(super) mod connector;
mod delivery;
mod failover;
mod forwarding;
mod handshake;
mod leave;
mod legacy;
pub(super) mod link;
pub(super) mod members;
pub(super) mod multicast;
mod outage;
mod preflight;
mod reachability;
mod routing;
mod service;
mod session;
mod side;
pub(super) mod stun;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

pub use self::leave::CloseMode;
use self::{
    connector::{Alternatives, ConnectionId, Connector},
    failover::Failover,
    leave::ShutdownState,
    link::{
        LinkOptions,
        datagram::auth::NodeKey,
        queue::{DeliveryReceipt, ReliableMessage},
        quic::IdentityKey,
        turn::RelayTransport,
    },
    members::{MemberQueryId, MemberQueryResult, MemberTracker},
    multicast::{Delivery, Multicast},
    preflight::Preflight,
    routing::MemberRoutes,
    session::ClientSession,
    side::{NodeSide, NodeSideState},
    stun::ServiceRoute,
};
pub(super) use self::{delivery::FlushMark, forwarding::ReaderRoom};
use super::{
    event::{Event, LinkInfo, Status, Trouble},
    node_event::NodeEvent,
    url::{HostPort, ServiceUrl},
};
use crate::{
    base::ids::{MemberId, Part, Sides},
    wire::{
        Object, WireError,
        link::{BroadcastId, LeaveId},
        multicast::MessageLogId,
        v2::client::Credentials,
    },
};

const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// Interval between address discoveries while a side has no neighbour. It also refreshes the NAT
/// mapping, which some NATs expire after 30 s.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(15);

/// If RECONNECTs for both sides stay unanswered for this long, the service may have forgotten the
/// node, so it joins as a new one. A service closes a gap in half this time.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// An event for the state machine.
#[derive(Debug)]
pub(super) enum Input<'a> {
    /// The application sends a broadcast hop by hop.
    Broadcast(&'a [u8]),
    /// The application sends a message end to end, to one member or to all.
    Multicast { to: Option<MemberId>, bytes: Vec<u8> },
    /// The application sends an unreliable message to one member or to all.
    Routed { to: Option<MemberId>, bytes: &'a [u8] },
    /// A datagram arrived on one of the two sockets.
    Datagram { part: Part, from: SocketAddr, bytes: &'a [u8] },
    /// The TLS handshake failed.
    TlsFailed { connection: ConnectionId, why: String },
    /// A connection has ended. `why` is set if it was never established.
    Disconnected { connection: ConnectionId, why: Option<String> },
    /// The application closes the node, which may flush for `linger`.
    Close { mode: CloseMode, linger: Duration },
    /// The service accepts connections in this address family only.
    OnlyFamily { is_v4: bool },
    /// A connection to the service is established.
    Connected { connection: ConnectionId, at: SocketAddr, alternatives: Alternatives },
    /// The result of [`Action::Rebind`].
    Rebound { part: Part, port: u16 },
    /// A message, or a decoding error, arrived on a connection.
    Received { connection: ConnectionId, decoded: Result<Object, WireError> },
    /// The application sends a message to a neighbour.
    Send { part: Part, bytes: &'a [u8], reliable: bool },
    /// The result of [`Action::Discover`].
    Discovered(io::Result<ServiceRoute>),
    /// The host's own addresses, found with each [`Action::Discover`].
    Interfaces(Vec<IpAddr>),
    /// A datagram, or a piece of the stream, arrived from a relay.
    RelayReceived { channel: u64, bytes: &'a [u8] },
    /// The socket or connection to a relay has failed.
    RelayClosed { channel: u64, why: String },
    /// Nothing but the passing of time.
    #[cfg(test)]
    Timeout,
}

/// An effect for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Connect to any instance behind `to`, preferring addresses that were not `tried`. Send
    /// `request` in one write, and report [`Input::Connected`], [`Input::Received`] and
    /// [`Input::Disconnected`].
    Connect {
        connection: ConnectionId,
        to: Vec<HostPort>,
        tried: Vec<SocketAddr>,
        is_v4: bool,
        request: String,
    },
    /// Close a connection.
    Disconnect(ConnectionId),
    /// Find the [`ServiceRoute`], including the reflectors that the service advertised.
    Discover { reflectors: Vec<HostPort>, prefers_v4: bool },
    /// Replace a socket by one with another port.
    Rebind(Part),
    /// Write a further request to an open connection.
    Write { connection: ConnectionId, request: String },
    /// Send a datagram from one of the two sockets.
    Transmit { part: Part, to: SocketAddr, bytes: Vec<u8> },
    /// Deliver an event to the application.
    Emit(Event),
    /// Give the application a message that names its sender, or a gap.
    Deliver(Delivery),
    /// Deliver an event that only a [`Node`](super::Node) gets.
    EmitToNode(NodeEvent),
    /// End a query about the members or the host.
    AnswerQuery { id: MemberQueryId, result: MemberQueryResult },
    /// Send datagrams of `segment_size` bytes each, except for a shorter last one.
    TransmitBatch { part: Part, to: SocketAddr, bytes: Vec<u8>, segment_size: usize },
    /// Send a datagram that passes this node's NATs, and expires before it reaches the neighbour's.
    OpenNat { part: Part, to: SocketAddr },
    /// Open a socket or connection to a relay, and report [`Input::RelayReceived`] and
    /// [`Input::RelayClosed`].
    OpenRelay { channel: u64, server: SocketAddr, transport: RelayTransport },
    /// Send a TURN message.
    WriteRelay { channel: u64, bytes: Vec<u8> },
    /// Close a socket or connection to a relay.
    CloseRelay(u64),
}

/// The parts of a node's identity that are fixed for its lifetime.
pub(super) struct NodeIdentity {
    pub(super) credentials: Credentials,
    /// The key pair whose public half is in `credentials`.
    pub(super) key: NodeKey,
}

/// The state of one node.
pub(super) struct Core {
    sides: Sides<NodeSide>,
    service: ServiceUrl,
    key: NodeKey,
    identity: IdentityKey,
    pub(super) link_options: LinkOptions,
    interfaces: Vec<IpAddr>,
    preflight: Preflight,
    /// The connection to the chain server, and the sockets that the last CONNECT announced.
    connector: Connector,
    announced: Option<[SocketAddr; 2]>,
    failover: Failover,
    /// The address family in use, and the one to use if it has a route. Neighbours need the same
    /// family, so all prefer IPv4, which most have.
    is_v4: bool,
    prefers_v4: bool,
    /// When a pending [`Action::Discover`] is reported as slow.
    slow_lookup_at: Option<Instant>,
    /// Until then, a node without a link presumes that its own network is down.
    isolated_until: Option<Instant>,
    /// What may be delivered before the caller raises it.
    pub(super) reader: ReaderRoom,
    pub(super) multicast: Multicast,
    routes: MemberRoutes,
    pub(super) members: MemberTracker,
    /// The number of replies to a legacy CONNECT, and whether one introduced a head neighbour.
    legacy_replies: u32,
    is_head_introduced: bool,
    session: ClientSession,
    shutdown: ShutdownState,
    /// The repair id that the neighbours use when this node is gone. It is renewed whenever a link
    /// changes, because an id pairs two sockets only once.
    leave_id: LeaveId,
    discover_at: Instant,
    id: Option<Arc<str>>,
    trouble: Option<Arc<Trouble>>,
    /// The latest broadcast from each origin, least recently seen first.
    seen: Vec<BroadcastId>,
    broadcast: BroadcastId,
    connections: u64,
    started_at: Instant,
    /// The time of the last input. All earlier deadlines have been handled.
    now: Instant,
    rng: RandomSource,
    actions: Vec<Action>,
}

/// A cryptographically secure random number generator.
pub(super) type RandomSource = Box<dyn FnMut() -> u128 + Send + Sync>;

impl Core {
    /// Creates a node that is about to join, given the ports of its two sockets. Its first CONNECT
    /// uses `seq + 1`.
    pub(super) fn new(
        ports: [u16; 2],
        service: ServiceUrl,
        (identity, seq): (NodeIdentity, u64),
        now: Instant,
        mut rng: RandomSource,
    ) -> Self {
        let origin = rng() as u64;
        Self {
            sides: Sides(ports.map(|port| NodeSide::new(port, now))),
            service,
            key: identity.key,
            identity: IdentityKey::new(random_bytes(&mut rng)),
            link_options: LinkOptions::default(),
            interfaces: Vec::new(),
            preflight: Preflight::default(),
            connector: Connector::default(),
            announced: None,
            failover: Failover::default(),
            is_v4: true,
            prefers_v4: true,
            slow_lookup_at: None,
            isolated_until: None,
            reader: ReaderRoom::UNLIMITED,
            multicast: Multicast::new(MessageLogId(!origin), now),
            routes: MemberRoutes::default(),
            members: MemberTracker::new(),
            legacy_replies: 0,
            is_head_introduced: false,
            session: ClientSession::new(identity.credentials, seq, now),
            shutdown: ShutdownState::Running,
            leave_id: LeaveId(rng()),
            discover_at: now,
            id: None,
            trouble: None,
            seen: Vec::new(),
            broadcast: BroadcastId { origin, count: 0 },
            connections: 0,
            started_at: now,
            now,
            rng,
            actions: Vec::new(),
        }
    }

    /// Processes one input, and returns the actions to perform.
    #[cfg(test)]
    fn handle_input(&mut self, input: Input<'_>, now: Instant) -> Vec<Action> {
        self.handle(input, now);
        self.drive(now)
    }

    /// Processes an input. [`Self::drive`] must follow, once for a whole batch of inputs.
    pub(super) fn handle(&mut self, input: Input<'_>, now: Instant) {
        self.now = now;
        match input {
            Input::Broadcast(bytes) => {
                self.broadcast.count += 1;
                let message =
                    ReliableMessage { broadcast: Some(self.broadcast), bytes: bytes.into() };
                let receipt = Some(DeliveryReceipt::default());
                for side in self.sides.iter_mut() {
                    side.enqueue(message.clone(), receipt.clone(), now);
                }
            }
            Input::Multicast { to, bytes } => self.multicast.send(to, bytes, now),
            Input::Routed { to, bytes } => self.send_routed(to, bytes),
            Input::Datagram { part, from, bytes } => self.handle_datagram(part, from, bytes),
            Input::TlsFailed { connection, why } => {
                if self.connector.connection() == Some(connection) {
                    self.abort_connection(Trouble::new(why));
                }
            }
            Input::Disconnected { connection, why } => self.handle_disconnected(connection, why),
            Input::Close { mode, linger } => self.close(mode, linger),
            Input::OnlyFamily { is_v4 } => self.prefer_family(is_v4),
            Input::Connected { connection, at, alternatives } => {
                self.handle_connected(connection, at, alternatives)
            }
            Input::Rebound { part, port } => self.handle_rebound(part, port),
            Input::Received { connection, decoded } => self.handle_received(connection, decoded),
            Input::Send { part, bytes, reliable: true } => {
                let message = ReliableMessage { broadcast: None, bytes: bytes.into() };
                self.sides[part].enqueue(message, None, now);
            }
            Input::Send { part, bytes, reliable: false } => self.send_unreliable(part, bytes),
            Input::Discovered(route) => self.handle_discovered(route),
            Input::Interfaces(interfaces) => self.interfaces = interfaces,
            Input::RelayReceived { channel, bytes } => {
                self.ice_links().for_each(|link| link.handle_relay_bytes(channel, bytes, now));
            }
            Input::RelayClosed { channel, why } => {
                self.ice_links().for_each(|link| link.handle_relay_closed(channel, &why));
            }
            #[cfg(test)]
            Input::Timeout => {}
        }
    }

    /// Handles the timeouts that are due, and returns the actions to perform, in order.
    pub(super) fn drive(&mut self, now: Instant) -> Vec<Action> {
        self.now = now;
        if self.shutdown.is_open() {
            // First, so that messages cannot crowd a change of host out of the event queue.
            self.drive_members();
            PARTS.into_iter().for_each(|part| self.receive_from_ice_link(part));
            self.receive_multicast();
            PARTS.into_iter().for_each(|part| self.deliver(part, false));
            self.send_multicast();
            PARTS.into_iter().for_each(|part| self.drive_link(part));
            self.drive_service();
            // A link may have ended, and no timeout would bring the node back here.
            self.drive_multicast();
            self.report_dropped();
        }
        self.drive_shutdown();
        std::mem::take(&mut self.actions)
    }

    /// Returns whether the application may send one more message.
    pub(super) fn has_capacity(&self) -> bool {
        self.sides.iter().all(|side| side.has_capacity(self.now))
    }

    pub(super) fn status(&self) -> Status {
        let Sides([tail, head]) = self.sides.map(NodeSide::neighbour);
        let unreachable = || self.sides.iter().find_map(|side| side.unreachable.clone());
        let trouble = self.trouble.clone().or_else(unreachable);
        Status { head, tail, id: self.id.clone(), trouble }
    }

    /// Returns how the links of tail and head run.
    pub(super) fn links(&self) -> Sides<Option<LinkInfo>> {
        self.sides.map(NodeSide::link_info)
    }

    /// Returns the id of the neighbour on one side, or of the last one.
    pub(super) fn neighbour_id(&self, part: Part) -> Option<MemberId> {
        self.sides[part].neighbour_id
    }

    /// Emits a trouble of one side. The last event always matches [`Self::status`].
    fn report(&mut self, trouble: Arc<Trouble>) {
        let (status, trouble) = (self.status(), Some(trouble));
        if status.trouble != trouble {
            self.actions.push(Action::Emit(Event::Status(Status { trouble, ..status.clone() })));
        }
        self.actions.push(Action::Emit(Event::Status(status)));
    }

    /// Returns when [`Self::drive`] is next due. Spurious calls are harmless.
    pub(super) fn poll_timeout(&self) -> Instant {
        let mut times = vec![self.connector.poll_timeout(), self.slow_lookup_at];
        times.push(self.preflight.poll_timeout());
        times.extend(self.shutdown.deadlines());
        times.extend(self.session.deadlines());
        times.extend(self.members.deadlines());
        times.extend(self.multicast.deadlines());
        for side in self.sides.iter() {
            times.push(side.stun.poll_timeout());
            times.extend(side.deadlines());
            times.push(side.needs_discovery().then_some(self.discover_at));
            match &side.state {
                NodeSideState::Linked(link) => times.extend(link.deadlines()),
                NodeSideState::Joining => {}
                NodeSideState::Lost(_) => {
                    let again = side.connector.connected_at().map(|since| since + REJOIN_TIMEOUT);
                    times.extend([side.connector.poll_timeout(), again, side.next_lost_at]);
                }
            }
        }
        // A past deadline was either handled or is waiting for another input.
        let ahead = times.into_iter().flatten().filter(|at| *at > self.now);
        ahead.min().unwrap_or(self.now + DISCOVERY_INTERVAL)
    }

    /// Returns a random factor from 0 to 1.
    fn jitter(&mut self) -> f64 {
        f64::from((self.rng)() as u32) / f64::from(u32::MAX)
    }
}

fn random_bytes(rng: &mut RandomSource) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes.chunks_mut(16).for_each(|chunk| chunk.copy_from_slice(&rng().to_be_bytes()));
    bytes
}
