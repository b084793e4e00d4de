//! Chooses the addresses of the relay that a grant lists.

use std::net::{IpAddr, SocketAddr};

use crate::{
    base::{ids::is_local, log},
    net::directory::{ClientAddrs, Route, STUN_PORT, covers, port_for},
    relay::PublicAddress,
};

/// The most addresses for each transport.
const LISTED_MAX: usize = 4;

/// The addresses in a grant.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ListedAddresses {
    pub(super) udp: Vec<SocketAddr>,
    pub(super) tcp: Vec<SocketAddr>,
    /// The STUN port of the built-in relay, 0 if it has none. `None` for an external relay.
    pub(super) port: Option<u16>,
}

impl ListedAddresses {
    /// Lists the addresses of an external server.
    pub(super) fn external(configured: &[PublicAddress]) -> Self {
        let standard = |_| Some(STUN_PORT);
        Self::configured(configured, standard, standard)
    }

    /// Lists the configured addresses of the built-in relay. Without configured addresses, it lists
    /// the addresses in `interfaces` that the client can use.
    pub(super) fn built_in(
        configured: &[PublicAddress],
        own: &ClientAddrs,
        interfaces: &[IpAddr],
        route: Route,
    ) -> Self {
        let chains: Vec<_> = own.chains.iter().map(|(address, _)| *address).collect();
        let udp_port = |ip| port_for(&own.reflectors, Some(ip));
        let port = Some(port_for(&own.reflectors, route.local).unwrap_or_default());
        if !configured.is_empty() {
            let tcp_port = |ip| port_for(&chains, Some(ip));
            return Self { port, ..Self::configured(configured, udp_port, tcp_port) };
        }
        let list = |bound: &[SocketAddr]| usable(bound, interfaces, route);
        Self { udp: list(&own.reflectors), tcp: list(&chains), port }
    }

    fn configured(
        configured: &[PublicAddress],
        udp_port: impl Fn(IpAddr) -> Option<u16>,
        tcp_port: impl Fn(IpAddr) -> Option<u16>,
    ) -> Self {
        let (mut udp, mut tcp) = (Vec::new(), Vec::new());
        for address in configured {
            match *address {
                PublicAddress::Host(ip) => {
                    udp.extend(udp_port(ip).map(|port| SocketAddr::new(ip, port)));
                    tcp.extend(tcp_port(ip).map(|port| SocketAddr::new(ip, port)));
                }
                PublicAddress::Udp(address) => udp.push(address),
                PublicAddress::Tcp(address) => tcp.push(address),
            }
        }
        udp.truncate(LISTED_MAX);
        tcp.truncate(LISTED_MAX);
        Self { udp, tcp, port: None }
    }
}

/// Returns the addresses of these listeners that may be told to the client. Its neighbour may be in
/// any network, so the first public address of each family is always among them.
fn usable(bound: &[SocketAddr], interfaces: &[IpAddr], route: Route) -> Vec<SocketAddr> {
    let specific = bound.iter().map(SocketAddr::ip).filter(|ip| !ip.is_unspecified());
    let mut all: Vec<SocketAddr> = Vec::new();
    for ip in route.local.into_iter().chain(specific).chain(interfaces.iter().copied()) {
        let Some(listener) = bound.iter().find(|it| covers(it.ip(), ip)) else { continue };
        let address = SocketAddr::new(ip, listener.port());
        if route.reaches(&address) && !all.contains(&address) {
            all.push(address);
        }
    }
    let first_public = [true, false].map(|is_ipv4| {
        all.iter().copied().find(|it| it.is_ipv4() == is_ipv4 && !is_local(it.ip()))
    });
    all.sort_by_key(|it| (Some(it.ip()) != route.local, !first_public.contains(&Some(*it))));
    all.truncate(LISTED_MAX);
    all
}

/// Returns the addresses of this host. Link-local addresses are omitted, because they are useless
/// without their zone.
pub(super) fn interfaces() -> Vec<IpAddr> {
    let all = if_addrs::get_if_addrs()
        .inspect_err(|error| log::debug!(%error, "cannot list the network interfaces"));
    all.into_iter().flatten().filter(|it| !it.is_link_local()).map(|it| it.ip()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::ChainName;

    fn own(chain: &str, reflector: Option<&str>) -> ClientAddrs {
        ClientAddrs {
            chains: vec![(chain.parse().unwrap(), ChainName::default())],
            reflectors: reflector.iter().map(|it| it.parse().unwrap()).collect(),
        }
    }

    fn route(client: &str, local: &str) -> Route {
        Route { client: client.parse().unwrap(), local: local.parse().ok() }
    }

    fn text(addresses: &[SocketAddr]) -> String {
        addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn both_families_are_listed_and_private_addresses_only_to_private_clients() {
        let host = ["127.0.0.1", "10.0.0.1", "10.0.1.1", "10.0.2.1", "192.0.2.1", "2001:db8::1"];
        let host = host.map(|ip| ip.parse().unwrap());
        let own = own("[::]:8081", Some("0.0.0.0:3478"));
        let listed =
            |client, local| ListedAddresses::built_in(&[], &own, &host, route(client, local));
        let public = listed("203.0.113.9", "192.0.2.1");
        assert_eq!(text(&public.tcp), "192.0.2.1:8081 [2001:db8::1]:8081");
        assert_eq!((text(&public.udp).as_str(), public.port), ("192.0.2.1:3478", Some(3478)));
        let private = listed("10.0.2.9", "10.0.2.1");
        let expected = "10.0.2.1:8081 192.0.2.1:8081 [2001:db8::1]:8081 10.0.0.1:8081";
        assert_eq!(text(&private.tcp), expected);
    }

    #[test]
    fn configured_relay_addresses_replace_the_listen_addresses() {
        let configured = [
            PublicAddress::Host("192.0.2.7".parse().unwrap()),
            PublicAddress::Tcp("192.0.2.8:443".parse().unwrap()),
        ];
        let route = route("203.0.113.9", "10.0.0.1");
        let listed = ListedAddresses::built_in(&configured, &own("10.0.0.1:81", None), &[], route);
        assert_eq!(text(&listed.tcp), "192.0.2.7:81 192.0.2.8:443");
        assert_eq!((listed.udp, listed.port), (Vec::new(), Some(0)));
        let external = ListedAddresses::external(&configured);
        assert_eq!((text(&external.udp).as_str(), external.port), ("192.0.2.7:3478", None));
    }
}
