//! The client addresses of a cluster's instances, which protocol 2 advertises in HELLO and MOVE.
//! Instances exchange them in the handshake; they are neither replicated nor stored.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

use crate::base::ids::{ChainName, is_local};

/// The standard STUN port, which clients try without being told (RFC 8489).
pub(crate) const STUN_PORT: u16 = 3478;

/// The most addresses in one list of a HELLO; the clients read no more.
const ADVERTISED_MAX: usize = 8;

/// The client listeners of one instance. The order of the fields is part of the handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClientAddrs {
    /// Chain servers, each with the chain of the clients that name none.
    pub(crate) chains: Vec<(SocketAddr, ChainName)>,
    /// STUN servers.
    pub(crate) reflectors: Vec<SocketAddr>,
}

impl ClientAddrs {
    /// Returns whether some listener is bound to all addresses of its host.
    pub(crate) fn has_wildcard(&self) -> bool {
        let chains = self.chains.iter().map(|(address, _)| address);
        chains.chain(&self.reflectors).any(|address| address.ip().is_unspecified())
    }

    /// Replaces each wildcard by those of the host's addresses that it covers.
    pub(crate) fn on_host(&self, host: &[IpAddr]) -> Self {
        let expand = |bound: SocketAddr| match bound.ip().is_unspecified() {
            true => {
                let covered = host.iter().filter(|ip| covers(bound.ip(), **ip));
                covered.map(|ip| SocketAddr::new(*ip, bound.port())).collect()
            }
            false => vec![bound],
        };
        let chains = self.chains.iter().flat_map(|(bound, chain)| {
            expand(*bound).into_iter().map(|address| (address, chain.clone()))
        });
        let reflectors = self.reflectors.iter().copied().flat_map(expand);
        Self { chains: chains.collect(), reflectors: reflectors.collect() }
    }
}

/// Returns whether a listener bound to `bound` receives what is sent to `ip`. `[::]` includes IPv4.
pub(crate) fn covers(bound: IpAddr, ip: IpAddr) -> bool {
    bound == ip || bound.is_unspecified() && (bound.is_ipv6() || ip.is_ipv4())
}

/// Returns the port of the listener for `ip`. Behind a NAT none is bound to it: then the first.
pub(crate) fn port_for(bound: &[SocketAddr], ip: Option<IpAddr>) -> Option<u16> {
    let covering = bound.iter().find(|it| ip.is_some_and(|ip| covers(it.ip(), ip)));
    covering.or(bound.first()).map(SocketAddr::port)
}

/// The listeners to advertise.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directory {
    /// This instance's, as they are bound.
    pub(crate) own: ClientAddrs,
    /// The addresses that a NAT or a load balancer gives to this instance's STUN server.
    pub(crate) public_reflectors: Vec<SocketAddr>,
    /// The other members', without wildcards.
    pub(crate) others: Vec<ClientAddrs>,
    /// The host names in the raft addresses of `others`, and then in this instance's. It is empty
    /// if some member has an IP address there.
    pub(crate) host_names: Vec<String>,
}

/// The two ends of a client's connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Route {
    pub(crate) client: IpAddr,
    pub(crate) local: Option<IpAddr>,
}

impl Directory {
    /// Returns the chain servers that a client can fail over to, and its present one last. A port
    /// of another chain would move the client there, so only those of `chain` count.
    pub(crate) fn servers(&self, route: Route, chain: &ChainName) -> Vec<String> {
        if self.others.is_empty() {
            return Vec::new();
        }
        let own = self.own.on_host(route.local.as_slice());
        let all = self.others.iter().chain([&own]).flat_map(|instance| &instance.chains);
        let usable = all.filter(|(address, name)| name == chain && route.reaches(address));
        route.list(usable.map(|(address, _)| address))
    }

    /// Returns the same servers for a page with TLS. A browser checks the certificate against the
    /// host in the URL, and certificates rarely have IP addresses.
    pub(crate) fn servers_by_name(&self, route: Route, chain: &ChainName) -> Vec<String> {
        let Some(own_name) = self.host_names.last() else { return self.servers(route, chain) };
        let others = self.others.iter().zip(&self.host_names).flat_map(|(instance, host)| {
            instance.chains.iter().filter(|it| route.reaches(&it.0)).map(move |it| (host, it))
        });
        // Behind a 1:1 NAT this instance knows only its private address. If the other names are
        // useful to the page, so is its own.
        let is_useful = others.clone().next().is_some();
        let own = self.own.chains.iter().filter(|_| is_useful).map(|it| (own_name, it));
        let usable = others.chain(own).filter(|(_, (_, name))| name == chain);
        let servers = usable.map(|(host, (address, _))| format!("{host}:{}", address.port()));
        let mut seen = BTreeSet::new();
        servers.filter(|server| seen.insert(server.clone())).take(ADVERTISED_MAX).collect()
    }

    /// Returns the STUN servers for a client, this instance's first.
    pub(crate) fn reflectors(&self, route: Route) -> Vec<String> {
        let own = self.own.on_host(route.local.as_slice());
        // Behind a 1:1 NAT an instance knows only its private address. The client still needs an
        // unusual port, and tries it at the address that it connected to.
        let names_port = |it: &SocketAddr| Some(it.ip()) == route.local && it.port() != STUN_PORT;
        let own = own.reflectors.iter().filter(|it| route.reaches(it) || names_port(it));
        let others = self.others.iter().flat_map(|instance| &instance.reflectors);
        let public = self.public_reflectors.iter().filter(|address| route.reaches(address));
        route.list(public.chain(own).chain(others.filter(|address| route.reaches(address))))
    }
}

impl Route {
    /// Returns whether an address means the same host to the client as it does here.
    pub(crate) fn reaches(self, address: &SocketAddr) -> bool {
        match address.ip().to_canonical() {
            ip if ip.is_loopback() => self.client.is_loopback(),
            ip => !is_local(ip) || is_local(self.client),
        }
    }

    /// Writes a bounded list, in which the family that is known to work for the client comes first.
    fn list<'a>(self, addresses: impl Iterator<Item = &'a SocketAddr>) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let mut addresses: Vec<_> = addresses.filter(|address| seen.insert(**address)).collect();
        addresses.sort_by_key(|address| address.is_ipv4() != self.client.is_ipv4());
        addresses.iter().take(ADVERTISED_MAX).map(ToString::to_string).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(chains: &[(&str, &str)], reflector: &str) -> ClientAddrs {
        let chains = chains.iter().map(|(at, name)| (at.parse().unwrap(), chain(name))).collect();
        ClientAddrs { chains, reflectors: vec![reflector.parse().unwrap()] }
    }

    fn chain(name: &str) -> ChainName {
        ChainName::parse(name).unwrap()
    }

    fn route(client: &str, local: &str) -> Route {
        Route { client: client.parse().unwrap(), local: local.parse().ok() }
    }

    #[test]
    fn a_wildcard_stands_for_the_addresses_that_it_covers() {
        let host = ["192.0.2.2", "2001:db8::2"].map(|ip| ip.parse().unwrap());
        let other = instance(&[("[::]:1", "")], "0.0.0.0:2").on_host(&host);
        let directory = Directory {
            own: instance(&[("[::]:3", "")], "[::]:4"),
            others: vec![other],
            ..Directory::default()
        };
        let route = route("2001:db8::9", "2001:db8::1");
        let servers = directory.servers(route, &chain(""));
        assert_eq!(servers, ["[2001:db8::2]:1", "[2001:db8::1]:3", "192.0.2.2:1"]);
        assert_eq!(directory.reflectors(route), ["[2001:db8::1]:4", "192.0.2.2:2"]);
    }

    #[test]
    fn a_client_gets_only_the_ports_of_its_chain_that_it_can_reach() {
        let chains =
            [("192.0.2.2:1", ""), ("10.0.0.2:1", ""), ("127.0.0.1:1", ""), ("192.0.2.2:2", "red")];
        let others = vec![instance(&chains, "10.0.0.2:3478")];
        let directory = Directory { others, ..Directory::default() };
        let servers = |client, name| directory.servers(route(client, ""), &chain(name));
        assert_eq!(servers("192.0.2.9", ""), ["192.0.2.2:1"]);
        assert_eq!(servers("10.0.0.9", ""), ["192.0.2.2:1", "10.0.0.2:1"]);
        assert_eq!(servers("127.0.0.1", ""), ["192.0.2.2:1", "10.0.0.2:1", "127.0.0.1:1"]);
        assert_eq!(servers("127.0.0.1", "red"), ["192.0.2.2:2"]);
        assert_eq!(directory.reflectors(route("192.0.2.9", "")), [""; 0]);
    }

    #[test]
    fn a_page_with_tls_gets_host_names_unless_they_are_private_or_unknown() {
        let servers = |other, host_names: &[&str]| {
            let directory = Directory {
                own: instance(&[("[::]:2", "red"), ("[::1]:3", ""), ("0.0.0.0:3", "")], "[::]:4"),
                others: vec![instance(&[(other, "")], other)],
                host_names: host_names.iter().map(ToString::to_string).collect(),
                ..Directory::default()
            };
            directory.servers_by_name(route("192.0.2.9", "10.0.0.1"), &chain(""))
        };
        assert_eq!(servers("192.0.2.2:1", &["b.test", "a.test"]), ["b.test:1", "a.test:3"]);
        assert_eq!(servers("10.0.0.2:1", &["b.test", "a.test"]), [""; 0]);
        assert_eq!(servers("192.0.2.2:1", &[]), ["192.0.2.2:1"]);
    }

    #[test]
    fn a_public_stun_address_comes_first_and_once() {
        let reflectors = |public: &str, local| {
            let public_reflectors = vec![public.parse().unwrap()];
            let own = instance(&[], "0.0.0.0:3478");
            let directory = Directory { own, public_reflectors, ..Directory::default() };
            directory.reflectors(route("192.0.2.9", local))
        };
        assert_eq!(reflectors("192.0.2.1:30478", "10.0.0.1"), ["192.0.2.1:30478"]);
        assert_eq!(reflectors("192.0.2.1:3478", "192.0.2.1"), ["192.0.2.1:3478"]);
        assert_eq!(reflectors("192.0.2.1:1", "192.0.2.2"), ["192.0.2.1:1", "192.0.2.2:3478"]);
    }

    #[test]
    fn a_private_address_is_disclosed_only_to_name_an_unusual_stun_port() {
        let reflectors = |bound| {
            let directory = Directory { own: instance(&[], bound), ..Directory::default() };
            directory.reflectors(route("192.0.2.9", "10.0.0.1"))
        };
        assert_eq!(reflectors("0.0.0.0:3478"), [""; 0]);
        assert_eq!(reflectors("0.0.0.0:3479"), ["10.0.0.1:3479"]);
    }
}
