//! What the caller gives the core.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use super::{
    action::{ConnectionId, PipeEvent, PipeId, SocketId},
    messaging::SubmittedMessage,
    network::PageNetwork,
    service::{Alternatives, ServiceRoute},
    shutdown::CloseMode,
};
use crate::{
    base::ids::{MemberId, Part},
    client::event::Trouble,
    wire::{Object, WireError, call::CallTag, v2::Secret},
};

/// An event for the state machine.
#[derive(Debug)]
pub(crate) enum Input<'a> {
    /// The application sends a message end to end, to one member or to all.
    Reliable(SubmittedMessage),
    /// The application begins a call to a member. [`Self::Reliable`] brings the request.
    Call(MemberId, CallTag),
    /// It no longer waits for the call with this number.
    CancelCall(u64),
    /// The application sends an unreliable message to one member or to all.
    Unreliable { to: Option<MemberId>, bytes: &'a [u8] },
    /// A datagram arrived on one of the two sockets.
    Datagram { socket: SocketId, from: SocketAddr, bytes: &'a [u8] },
    /// The handshake of TLS or WebSocket failed.
    Rejected { connection: ConnectionId, trouble: Trouble },
    /// A connection has ended. `why` names the URLs that did not accept it, except skipped ones.
    Disconnected { connection: ConnectionId, why: Option<String> },
    /// The application closes the node, which may flush for `linger`.
    Close { mode: CloseMode, linger: Duration },
    /// A connection to the service is established. Opening it took `handshake`.
    Connected {
        connection: ConnectionId,
        at: SocketAddr,
        /// The URL, or the host and port, that led to `at`.
        name: String,
        alternatives: Alternatives,
        handshake: Duration,
    },
    /// The TLS handshake of a connection is complete.
    Secured(ConnectionId),
    /// A socket has a new port, after `Action::Rebind` or because the system had broken it.
    Rebound { socket: SocketId, port: u16 },
    /// A message, or a decoding error, arrived on a connection.
    Received { connection: ConnectionId, decoded: Result<Object, WireError> },
    /// The application sends a message to a neighbour.
    ToNeighbour { part: Part, bytes: Vec<u8> },
    /// The result of `Action::Discover`. An error names the service's hosts.
    Discovered(io::Result<ServiceRoute>),
    /// The host's own addresses, found with each `Action::Discover`.
    Interfaces(Vec<IpAddr>),
    /// A datagram, or a piece of the stream, arrived from a relay. An empty piece only shows that
    /// the relay is alive.
    RelayReceived { channel: u64, bytes: &'a [u8] },
    /// The socket or connection to a relay has failed.
    RelayClosed { channel: u64, why: String },
    /// The node is a web page, which knows this much of the service. It precedes any link.
    Page(PageNetwork),
    /// Something has happened to a pipe.
    Pipe(PipeId, PipeEvent<'a>),
    /// The system was suspended for this long, which the monotonic clock has not counted.
    Suspended(Duration),
    /// The application has a new access token.
    AccessToken(Secret),
    /// Nothing but the passing of time.
    #[cfg(test)]
    Timeout,
}
