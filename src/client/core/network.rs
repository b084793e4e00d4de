//! The node's own addresses, and what two addresses reveal about the path between them.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crate::{
    base::ids::{Endpoint, Sides},
    wire::{AddressPolicy, Forbidden, allow},
};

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

/// Explains, from the two announced addresses, why no datagram may get through.
pub(super) fn likely_cause(own: IpAddr, peer: IpAddr) -> &'static str {
    if own.is_ipv4() != peer.is_ipv4() {
        "it uses the other address family; the nodes of a chain must all use IPv4, or all IPv6"
    } else if own.is_loopback() != peer.is_loopback() {
        "one of the two nodes joined by a loopback address, which other hosts cannot reach; join \
         by the service's network address"
    } else if is_private(own) != is_private(peer) {
        "one of the two nodes announced a private address; both must reach the service and its \
         STUN port by a public address"
    } else if own == peer && !is_private(own) {
        "both nodes are behind the same NAT, which may not support hairpinning"
    } else if is_private(own) && own != peer {
        "its private address may be in another network, a firewall drops UDP, or it has exited"
    } else {
        "a NAT or firewall may drop UDP between the two nodes, or it has exited"
    }
}

/// Uses the service's definition: an address that a public source may not announce.
pub(super) fn is_private(ip: IpAddr) -> bool {
    let public = Ipv4Addr::new(192, 0, 2, 1).into();
    allow(AddressPolicy::Any, public, &Endpoint { ip, port: 1 }) == Err(Forbidden::Inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_name_the_same_cause() {
        for (one, other, cause) in [
            ("192.0.2.1", "2001:db8::1", "address family"),
            ("127.0.0.1", "10.0.0.1", "loopback"),
            ("192.0.2.1", "10.0.0.1", "announced a private address"),
            ("10.0.0.1", "192.168.0.1", "another network"),
            ("192.0.2.1", "192.0.2.1", "hairpinning"),
            ("192.0.2.1", "203.0.113.1", "NAT or firewall"),
        ] {
            let [one, other] = [one, other].map(|ip| ip.parse().unwrap());
            assert!(likely_cause(one, other).contains(cause), "{one} {other}");
            assert_eq!(likely_cause(one, other), likely_cause(other, one));
        }
    }
}
