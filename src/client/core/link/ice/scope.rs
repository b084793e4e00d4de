//! Decides which addresses a link may disclose and send to. The neighbour chooses its candidates,
//! so without these rules it could learn this node's private addresses, or aim it at its own LAN.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use crate::{
    base::{
        ids::{Endpoint, is_discard_only, is_local},
        network::{IpNetwork, IpNetworkExt as _},
        vicinity::Vicinity,
    },
    client::core::network::PageNetwork,
    wire::{
        AddressPolicy, allow,
        description::HOSTS_MAX,
        pipe::{PipeCandidate, PipeEnd},
    },
};

/// Stands for a member's address until its first signal. Nothing is disclosed or tried meanwhile.
pub(crate) const UNKNOWN_ADDRESS: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

/// This node's addresses, as one link needs them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocalNetwork {
    /// The address that this side announces, and whether STUN has confirmed it.
    pub(crate) announced: SocketAddr,
    pub(crate) is_confirmed: bool,
    /// The side's socket on each of the host's interfaces.
    pub(crate) hosts: Vec<SocketAddr>,
    /// The instance that the session is connected to, and whether it uses TLS.
    pub(crate) instance: SocketAddr,
    pub(crate) is_secure: bool,
    /// The round trip to that instance.
    pub(crate) round_trip: Duration,
    /// The networks that the application keeps its links out of.
    pub(crate) excluded: Arc<[IpNetwork]>,
    /// Set if this node is a web page.
    pub(crate) page: Option<Arc<PageNetwork>>,
}

/// The rules for one pair of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AddressScope {
    pub(super) local: LocalNetwork,
    /// The neighbour's address according to the service.
    pub(super) peer: SocketAddr,
    /// Where the service sees the two ends of a pipe. A page's `peer` is only a placeholder.
    pub(super) vicinity: Vicinity,
}

impl AddressScope {
    pub(super) fn new(local: LocalNetwork, peer: SocketAddr) -> Self {
        Self { local, peer, vicinity: Vicinity::Unknown }
    }

    /// Returns the scope for new addresses. A node that has moved may have left its peer behind.
    pub(super) fn with_addresses(&self, local: LocalNetwork, peer: SocketAddr) -> Self {
        let seen = |it: &LocalNetwork| it.page.as_ref().and_then(|page| page.seen);
        let old = &self.local;
        let has_stayed =
            (local.announced, &local.hosts, seen(&local)) == (old.announced, &old.hosts, seen(old));
        Self { local, peer, vicinity: if has_stayed { self.vicinity } else { Vicinity::Unknown } }
    }

    /// Returns whether both nodes joined by loopback, so that nothing needs to leave the host.
    fn is_loopback(&self) -> bool {
        self.local.announced.ip().is_loopback() && self.peer.ip().is_loopback()
    }

    /// Returns whether the two nodes plausibly share a private network.
    pub(super) fn shares_network(&self) -> bool {
        let LocalNetwork { announced, is_confirmed, instance, page, .. } = &self.local;
        if page.is_some() {
            return false;
        }
        if is_discard_only(self.peer.ip()) {
            return match self.vicinity {
                Vicinity::SameAddress => true,
                // A service behind a proxy may see every client at a private address.
                Vicinity::Private if is_local(instance.ip()) => true,
                // Nodes behind one firewall that blocks UDP both lack a verified address.
                Vicinity::Private | Vicinity::Unknown => {
                    !is_confirmed && !announced.ip().is_loopback()
                }
            };
        }
        self.peer.ip() == announced.ip() || (is_local(instance.ip()) && is_local(self.peer.ip()))
    }

    pub(super) fn is_excluded(&self, ip: IpAddr) -> bool {
        self.local.excluded.iter().any(|network| network.contains(ip))
    }

    /// Returns whether an address of either node is worth a connectivity check.
    pub(super) fn is_candidate(&self, address: SocketAddr) -> bool {
        let ip = address.ip();
        if self.is_excluded(ip) || self.peer == UNKNOWN_ADDRESS || self.local.page.is_some() {
            return false;
        }
        if self.is_loopback() || ip.is_loopback() {
            return self.is_loopback() && ip.is_loopback() && address.port() != 0;
        }
        // `allow` admits private addresses for a private source only.
        let source = if self.shares_network() { [10, 0, 0, 1] } else { [192, 0, 2, 1] };
        is_allowed(source.into(), address) && !is_link_local(ip)
    }

    /// Returns a page's private addresses if its peer claims to be behind the same NAT. A browser
    /// shows them only to a page that may use the microphone or the camera, in place of names.
    pub(super) fn shared_lan(own: &PipeEnd, peer: &PipeEnd) -> Vec<Ipv4Addr> {
        let is_own_nat = |ip: Ipv4Addr| !is_local(ip.into()) && own.ipv4().any(|it| it == ip);
        let is_shared = peer.ipv4().any(is_own_nat);
        own.ipv4().filter(|ip| is_shared && ip.is_private()).collect()
    }

    /// Returns whether a page may disclose or try a candidate of a pipe. A private address is only
    /// for a service in the page's own network, for a peer that the service sees at the page's own
    /// address, or within the /16 of an address of the [`Self::shared_lan`].
    pub(super) fn is_pipe_candidate(&self, candidate: &PipeCandidate, lan: &[Ipv4Addr]) -> bool {
        let Some(address) = candidate.address() else { return true };
        if let IpAddr::V4(ip) = address.ip()
            && let Some(own) = lan.iter().find(|own| own.octets()[..2] == ip.octets()[..2])
        {
            return is_allowed((*own).into(), address);
        }
        let seen = self.local.page.as_ref().and_then(|page| page.seen);
        let is_same_nat = self.vicinity == Vicinity::SameAddress;
        let stand_in = if is_same_nat { [10, 0, 0, 1] } else { [192, 0, 2, 1] };
        let seen = seen.filter(|it| is_local(*it)).unwrap_or(stand_in.into());
        let ip = address.ip();
        is_allowed(seen, address) && !is_link_local(ip) && (seen.is_loopback() || !ip.is_loopback())
    }

    /// Returns the announced address, if the neighbour may use it.
    pub(super) fn public(&self) -> Option<SocketAddr> {
        Some(self.local.announced).filter(|it| self.is_candidate(*it))
    }

    /// Returns the other addresses that the neighbour may use, with room for both families.
    pub(super) fn hosts(&self) -> Vec<SocketAddr> {
        let is_offered = |it: &SocketAddr| *it != self.local.announced && self.is_candidate(*it);
        let offered = self.local.hosts.iter().copied().filter(is_offered);
        let (mut v4, v6): (Vec<_>, Vec<_>) = offered.partition(SocketAddr::is_ipv4);
        v4.truncate(HOSTS_MAX - v6.len().min(HOSTS_MAX / 2));
        v4.into_iter().chain(v6).take(HOSTS_MAX).collect()
    }

    /// Returns whether datagrams to this address pass a NAT that changes their source.
    pub(super) fn is_behind_nat_towards(&self, address: SocketAddr) -> bool {
        let LocalNetwork { announced, is_confirmed, hosts, .. } = &self.local;
        *is_confirmed && !hosts.contains(announced) && announced.is_ipv4() == address.is_ipv4()
    }

    /// Returns whether a relay at this address may be dialled, and might be reached.
    pub(super) fn is_relay(&self, address: SocketAddr) -> bool {
        let ip = address.ip();
        let instance = self.local.instance.ip();
        if self.is_excluded(ip) {
            return false;
        }
        if ip == instance {
            return address.port() != 0;
        }
        if self.is_loopback() || ip.is_loopback() {
            return instance.is_loopback() && ip.is_loopback();
        }
        let has_route = |own: IpAddr| {
            own.is_ipv4() == ip.is_ipv4() && !own.is_loopback() && !is_link_local(own)
        };
        let mut own = self.local.hosts.iter().map(SocketAddr::ip).chain([instance]);
        is_allowed(instance, address) && !is_link_local(ip) && own.any(has_route)
    }
}

fn is_allowed(source: IpAddr, address: SocketAddr) -> bool {
    let ip = address.ip();
    let port = address.port();
    ip == ip.to_canonical() && allow(AddressPolicy::Any, source, &Endpoint { ip, port }).is_ok()
}

/// Such an address needs an interface, and may be a cloud's metadata service.
fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ip: &str) -> SocketAddr {
        SocketAddr::new(ip.parse().unwrap(), 7)
    }

    fn scope(own: &str, peer: &str, instance: &str) -> AddressScope {
        let hosts = ["127.0.0.1", "192.168.1.2", "fe80::1", "2001:db8::2"].map(at).to_vec();
        let (announced, instance) = (at(own), at(instance));
        let is_confirmed = !is_local(announced.ip());
        let (is_secure, round_trip, excluded, page) = Default::default();
        let local = LocalNetwork {
            announced,
            is_confirmed,
            hosts,
            instance,
            is_secure,
            round_trip,
            excluded,
            page,
        };
        AddressScope::new(local, at(peer))
    }

    #[test]
    fn private_addresses_are_for_neighbours_on_the_same_network() {
        for (own, peer, instance, is_shared) in [
            ("203.0.113.1", "203.0.113.1", "192.0.2.1", true),
            ("203.0.113.1", "203.0.113.2", "192.0.2.1", false),
            ("203.0.113.1", "100::5", "192.0.2.1", false),
            ("192.168.1.2", "100::5", "192.0.2.1", true),
            ("192.168.1.2", "203.0.113.2", "192.0.2.1", false),
            ("10.0.0.2", "10.0.1.3", "10.0.0.1", true),
        ] {
            let scope = scope(own, peer, instance);
            assert_eq!(scope.is_candidate(at("192.168.1.9")), is_shared, "{own} {peer}");
            let disclosed = Vec::from_iter(scope.public().into_iter().chain(scope.hosts()));
            assert_eq!(disclosed.contains(&at("192.168.1.2")), is_shared, "{own} {peer}");
            assert!(disclosed.contains(&at("2001:db8::2")));
            for never in ["127.0.0.1", "::ffff:127.0.0.1", "169.254.0.9", "224.0.0.1", "100::5"] {
                assert!(!scope.is_candidate(at(never)) && !scope.is_relay(at(never)), "{never}");
            }
        }
    }

    #[test]
    fn a_page_uses_private_addresses_only_with_a_private_service() {
        let usable = |seen: &str| {
            let mut scope = scope("100::", "100::5", "100::6");
            let seen = seen.parse().ok();
            scope.local.page = Some(Arc::new(PageNetwork { seen, ..PageNetwork::default() }));
            assert!(!scope.is_candidate(at("203.0.113.1")), "it has no UDP");
            ["203.0.113.1", "192.168.1.9", "127.0.0.1", "169.254.0.9"].map(|ip| {
                let candidate = PipeCandidate::parse(&at(ip).to_string()).unwrap();
                scope.is_pipe_candidate(&candidate, &[])
            })
        };
        assert_eq!([usable(""), usable("192.0.2.7")], [[true, false, false, false]; 2]);
        assert_eq!(usable("10.0.0.2"), [true, true, false, false]);
        assert_eq!(usable("127.0.0.1"), [true, true, true, false]);
    }

    #[test]
    fn pages_behind_one_nat_use_only_the_network_that_the_browser_shows() {
        let end = |ips: &[&str]| PipeEnd {
            candidates: ips.iter().map(|ip| at(ip).to_string()).collect(),
            ..PipeEnd::default()
        };
        let usable = |own, peer| {
            let lan = AddressScope::shared_lan(&end(own), &end(peer));
            ["192.168.1.9", "10.0.0.1", "127.0.0.1"].map(|ip| {
                let candidate = PipeCandidate::parse(&at(ip).to_string()).unwrap();
                scope("100::", "100::5", "100::6").is_pipe_candidate(&candidate, &lan)
            })
        };
        let shown = &["192.168.1.2", "203.0.113.1"];
        assert_eq!(usable(shown, &["203.0.113.1"]), [true, false, false]);
        assert_eq!(usable(shown, &["192.168.1.2", "203.0.113.2"]), [false; 3]);
        assert_eq!(usable(&["203.0.113.1"], shown), [false; 3]);
    }

    #[test]
    fn a_page_tries_the_private_addresses_of_a_native_node_behind_its_own_nat() {
        let usable = |vicinity| {
            let scope = AddressScope { vicinity, ..scope("100::", "203.0.113.1", "100::6") };
            ["192.168.1.9", "127.0.0.1", "169.254.0.9"].map(|ip| {
                let candidate = PipeCandidate::parse(&at(ip).to_string()).unwrap();
                scope.is_pipe_candidate(&candidate, &[])
            })
        };
        assert_eq!(usable(Vicinity::SameAddress), [true, false, false]);
        assert_eq!([Vicinity::Private, Vicinity::Unknown].map(usable), [[false; 3]; 2]);
    }

    #[test]
    fn a_node_that_moves_is_no_longer_near_a_page() {
        let far = scope("203.0.113.1", "100::5", "192.0.2.1");
        let near = AddressScope { vicinity: Vicinity::SameAddress, ..far };
        let shares = |local| near.with_addresses(local, near.peer).shares_network();
        let old = || near.local.clone();
        assert!(shares(LocalNetwork { instance: at("192.0.2.2"), ..old() }));
        assert!(!shares(LocalNetwork { announced: at("203.0.113.2"), ..old() }));
        assert!(!shares(LocalNetwork { hosts: vec![at("10.0.0.2")], ..old() }));
    }

    #[test]
    fn nodes_on_loopback_stay_there() {
        let scope = scope("127.0.0.1", "127.0.0.1", "127.0.0.1");
        assert_eq!((scope.public(), scope.hosts()), (Some(at("127.0.0.1")), Vec::new()));
        assert!(scope.is_relay(at("127.0.0.2")));
        assert!(!scope.is_relay(at("192.168.1.2")) && !scope.is_candidate(at("192.0.2.1")));
    }

    #[test]
    fn a_private_relay_is_for_a_private_service() {
        assert!(!scope("203.0.113.1", "203.0.113.1", "192.0.2.1").is_relay(at("192.168.1.9")));
        assert!(scope("10.0.0.2", "10.0.0.3", "10.0.0.1").is_relay(at("10.0.0.9")));
    }
}
