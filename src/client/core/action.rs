//! What the core asks its caller to do.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr, SocketAddr},
};

use crate::{
    base::{ids::Part, room::RoomError},
    client::{
        members::{Host, Member, MembersError, RoomState},
        node_event::NodeEvent,
        url::HostPort,
    },
    wire::pipe::PipeEnd,
};

/// An effect for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Connect to any instance behind `to`, preferring addresses that were not `tried`. Send
    /// `request` in one write, and report `Input::Connected`, `Input::Received` and
    /// `Input::Disconnected`. If `request` is empty, [`Self::Write`] brings the first request.
    Connect {
        connection: ConnectionId,
        to: Vec<HostPort>,
        tried: Vec<SocketAddr>,
        /// The addresses not to dial.
        skipped: Vec<SocketAddr>,
        /// The IP family to prefer.
        is_v4: bool,
        /// Whether this or a later request on the connection may contain a token.
        has_token: bool,
        request: String,
    },
    /// Close a connection.
    Disconnect(ConnectionId),
    /// Find the `ServiceRoute`, including the reflectors that the service advertised.
    Discover { reflectors: Vec<HostPort>, prefers_v4: bool },
    /// Replace a socket by one with another port.
    Rebind(SocketId),
    /// Write a further request to an open connection.
    Write { connection: ConnectionId, request: String },
    /// Send a datagram from one of the two sockets.
    Transmit { socket: SocketId, to: SocketAddr, bytes: Vec<u8> },
    /// Deliver an event to the application.
    Emit(NodeEvent),
    /// End a query about the members or the host.
    AnswerQuery { id: MemberQueryId, result: MemberQueryResult },
    /// End a change of the room: with the new version of its state, or else with 0.
    AnswerCall { id: RoomCallId, result: Result<u64, RoomError> },
    /// Send datagrams of `segment_size` bytes each, except for a shorter last one.
    TransmitBatch { socket: SocketId, to: SocketAddr, bytes: Vec<u8>, segment_size: usize },
    /// Send a datagram that passes this node's NATs, and expires before it reaches the neighbour's.
    OpenNat { socket: SocketId, to: SocketAddr },
    /// Open a socket or connection to a relay, and report `Input::RelayReceived` and
    /// `Input::RelayClosed`.
    OpenRelay { channel: u64, server: SocketAddr, transport: RelayTransport },
    /// Send a TURN message.
    WriteRelay { channel: u64, bytes: Vec<u8> },
    /// Close a socket or connection to a relay.
    CloseRelay(u64),
    /// Set up or end a pipe, and report `Input::Pipe`.
    Pipe(PipeId, PipeAction),
}

/// Identifies a *pipe*: an unreliable data channel of a web page. A page's ids are random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PipeId(pub(crate) u32);

impl PipeId {
    /// A pipe's datagrams go to an address in this discard-only network, and come from it.
    const PREFIX: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 1, 0, 0, 0);

    pub(super) fn address(self) -> SocketAddr {
        (Ipv6Addr::from_bits(Self::PREFIX.to_bits() | u128::from(self.0)), 1).into()
    }

    pub(crate) fn of_address(address: SocketAddr) -> Option<Self> {
        let IpAddr::V6(ip) = address.ip() else { return None };
        (ip.to_bits() ^ Self::PREFIX.to_bits()).try_into().ok().map(Self)
    }
}

/// What to do with a pipe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PipeAction {
    /// Create it, and gather candidates. One of its ends is the DTLS client.
    Open {
        is_client: bool,
    },
    /// Apply the other end's description, which later calls extend by candidates.
    Connect(Box<PipeEnd>),
    Close,
}

/// What the caller reports of a pipe.
#[derive(Debug)]
pub(crate) enum PipeEvent<'a> {
    /// This end's description, with all candidates so far.
    Described(&'a PipeEnd),
    Opened,
    Received(&'a [u8]),
}

/// One of the node's two UDP sockets, named after the side that announces its address. Any number
/// of links can share it.
pub(crate) type SocketId = Part;

/// Identifies one TCP connection to the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// Identifies a query.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberQueryId(pub(super) u64);

pub(crate) type MemberQueryResult = Result<MemberAnswer, MembersError>;

/// The host, and whatever else the query was for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberAnswer {
    pub(crate) host: Host,
    pub(crate) members: Vec<Member>,
    pub(crate) state: Result<RoomState, RoomError>,
    /// `None` if the service is too old to tell.
    pub(crate) is_closed: Option<bool>,
}

/// Identifies a change of the room. It is random, because the service recognises a retry by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoomCallId(pub(super) u64);

/// How the client reaches the TURN server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayTransport {
    Udp,
    Tcp,
    Tls,
}

impl fmt::Display for RelayTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Udp => "UDP",
            Self::Tcp => "TCP",
            Self::Tls => "TLS",
        })
    }
}
