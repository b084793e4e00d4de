//! Reports a neighbour that was introduced and does not answer, with the likely cause.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use super::{Action, Core, NodeSideState, link::NeighbourLink};
use crate::{
    base::ids::{Endpoint, Part},
    client::event::{Event, PeerInfo, Trouble},
    wire::{AddressPolicy, Forbidden, allow, v2::client::Beyond},
};

impl Core {
    /// Reports a neighbour once, however often the service introduces it again.
    pub(super) fn report_unreachable(&mut self, part: Part, peer: &PeerInfo, cause: &str) {
        let text = format!("the {part} neighbour {peer} is unreachable: {cause}");
        let trouble = Trouble::of_side(Trouble::UNREACHABLE, part, text);
        if self.sides[part].unreachable.as_deref() != Some(&trouble) {
            let trouble = Arc::new(trouble);
            self.sides[part].unreachable = Some(Arc::clone(&trouble));
            self.report(trouble);
        }
    }

    /// Reports a neighbour that has answered no hello. `own` is this side's announced address.
    pub(super) fn report_no_response(&mut self, part: Part, peer: &PeerInfo, own: IpAddr) {
        self.report_unreachable(part, peer, likely_cause(own, peer.socket.ip()));
    }

    /// Handles NONE for a side that is not up. A neighbour that may not send to our address rejects
    /// the link before our own timeout, so this is the only chance to report it.
    pub(super) fn withdraw_introduction(&mut self, part: Part, beyond: Beyond) {
        self.release_link(part);
        let side = &mut self.sides[part];
        let state = std::mem::replace(&mut side.state, NodeSideState::Joining);
        let (NodeSideState::Linked(link), Some(own)) = (state, side.stun.address()) else {
            return;
        };
        let (own, peer) = (own.ip(), link.peer().socket.ip());
        match link {
            NeighbourLink::Datagram(link)
                if beyond == Beyond::Nodes || (is_private(own) && !is_private(peer)) =>
            {
                self.report_unreachable(part, &link.peer, likely_cause(own, peer));
            }
            NeighbourLink::Ice(link) if beyond == Beyond::Nodes => {
                self.report_unreachable(part, &link.peer, &link.likely_cause());
            }
            NeighbourLink::Datagram(_) | NeighbourLink::Ice(_) => {}
        }
    }

    pub(super) fn clear_unreachable(&mut self, part: Part) {
        if self.sides[part].unreachable.take().is_some() {
            self.actions.push(Action::Emit(Event::Status(self.status())));
        }
    }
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
fn is_private(ip: IpAddr) -> bool {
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
