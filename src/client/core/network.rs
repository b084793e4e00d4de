//! The node's own addresses, as its dealings with the service have shown them.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crate::base::ids::Sides;

/// What the node has learnt of its network by talking to the service.
#[derive(Clone, Copy, Debug)]
pub(super) struct NetworkView<'a> {
    pub(super) sockets: Sides<SocketView>,
    pub(super) interfaces: &'a [IpAddr],
    /// The instance that last sent WELCOME.
    pub(super) instance: Option<SocketAddr>,
    /// The instance of the latest connection, and whether that has had its WELCOME.
    pub(super) connected_to: Option<SocketAddr>,
    pub(super) is_welcomed: bool,
    /// Whether the service is reached by TLS.
    pub(super) is_secure: bool,
    pub(super) round_trip: Duration,
    /// Set if the node is a web page, which has no UDP sockets.
    pub(super) page: Option<&'a Arc<PageNetwork>>,
}

/// What a web page knows of the service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageNetwork {
    /// The instances that it has URLs for, by the addresses that stand for those.
    pub(crate) instances: Vec<SocketAddr>,
    /// Its address, as an instance sees it.
    pub(crate) seen: Option<IpAddr>,
    /// How long the browser may currently delay a new WebSocket. It is usually zero.
    pub(crate) dial_delay: Duration,
}

/// The addresses of one socket.
#[derive(Clone, Copy, Debug)]
pub(super) struct SocketView {
    pub(super) port: u16,
    /// The address to announce, once it is known, and whether STUN has confirmed it.
    pub(super) address: Option<SocketAddr>,
    pub(super) is_confirmed: bool,
}
