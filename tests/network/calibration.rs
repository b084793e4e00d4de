//! Checks the test network itself with bare sockets, so that other tests can rely on it.

use std::{
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use emnetchain::clock;

use crate::support::{
    PATIENCE, SILENCE,
    net::{Access, Net, SERVICE_NAME},
};

fn bind(net: &Net, site: u8, port: u16) -> UdpSocket {
    net.host(site).within(|| UdpSocket::bind(("::", port))).unwrap()
}

/// Sends a datagram, and returns the source that the receiver saw within the timeout.
fn deliver(
    from: &UdpSocket,
    to: impl Into<SocketAddr>,
    receiver: &UdpSocket,
    timeout: Duration,
) -> Option<SocketAddr> {
    from.send_to(b"x", to.into()).ok()?;
    receiver.set_read_timeout(Some(timeout)).unwrap();
    let (_, source) = receiver.recv_from(&mut [0]).ok()?;
    Some((source.ip().to_canonical(), source.port()).into())
}

/// Describes what lies between a site and the servers at sites 1 and 2, in one address family.
fn classify(net: &Net, site: u8, [first, second]: [IpAddr; 2]) -> String {
    let listener = net.host(1).within(|| TcpListener::bind((first, 0))).unwrap();
    let connect = || TcpStream::connect_timeout(&listener.local_addr()?, PATIENCE);
    let Ok(stream) = net.host(site).within(connect) else { return "none".to_owned() };
    let tcp_source = listener.accept().unwrap().1.ip();
    let (socket, server) = (bind(net, site, 40_000), bind(net, 1, 1000));
    let Some(mapped) = deliver(&socket, (first, 1000), &server, 5 * SILENCE) else {
        return "TCP only".to_owned();
    };
    assert!(deliver(&server, mapped, &socket, PATIENCE).is_some(), "replies arrive");
    let mapping_to = |port| deliver(&socket, (second, port), &bind(net, 2, port), PATIENCE);
    let is_symmetric = (1001..1003).any(|port| mapping_to(port) != Some(mapped));
    let is_open = deliver(&bind(net, 2, 2000), mapped, &socket, SILENCE).is_some();
    let properties = [
        (tcp_source != stream.local_addr().unwrap().ip(), "NAT"),
        (is_symmetric, "symmetric"),
        (!is_symmetric && mapped.port() != 40_000, "new port"),
        (is_open, "open"),
        (!is_open, "filtered"),
        (!is_symmetric && mapping_to(2000) != Some(mapped), "spoiled by an early packet"),
        (tcp_source != mapped.ip(), "two addresses"),
    ];
    let found = properties.into_iter().filter_map(|(holds, name)| holds.then_some(name));
    found.collect::<Vec<_>>().join(", ")
}

fn two_servers() -> Net {
    let mut net = Net::new();
    net.add(1, Access::Server);
    net.add(2, Access::Server);
    net
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn each_kind_of_access_behaves_as_named() {
    let mut net = two_servers();
    net.name(&[1, 2]);
    let kinds = [
        (Access::Server, "open", "open"),
        (Access::Public, "open", "none"),
        (Access::Cone, "NAT, open", "none"),
        (Access::Home, "NAT, new port, filtered", "none"),
        (Access::OpenWrt, "NAT, filtered", "none"),
        (Access::Masquerade, "NAT, filtered, spoiled by an early packet", "none"),
        (Access::Carrier, "NAT, new port, filtered", "none"),
        (Access::DualStack, "NAT, new port, filtered", "filtered"),
        (Access::Symmetric, "NAT, symmetric, filtered", "none"),
        (Access::CarrierSymmetric, "NAT, symmetric, filtered", "none"),
        (Access::Split, "NAT, filtered, two addresses", "none"),
        (Access::NoUdp, "TCP only", "none"),
        (Access::Ipv6Only, "none", "filtered"),
    ];
    for (site, (access, ipv4, ipv6)) in (3..).zip(kinds) {
        let names = net.add(site, access).shell(&format!("getent -A ahosts {SERVICE_NAME}"));
        for address in [net.ip(1), net.ip(2), net.ipv6(1), net.ipv6(2)] {
            assert!(names.contains(&address.to_string()), "{access:?}: {names}");
        }
        assert_eq!(classify(&net, site, [net.ip(1), net.ip(2)]), ipv4, "{access:?}");
        assert_eq!(classify(&net, site, [net.ipv6(1), net.ipv6(2)]), ipv6, "{access:?}");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn packets_are_delayed_cut_and_lost_in_both_families() {
    let mut net = two_servers();
    net.delay(1, Duration::from_millis(30));
    net.delay(2, Duration::from_millis(20));
    for (port, ip) in [(1000, net.ip(2)), (1001, net.ipv6(2))] {
        let (sender, receiver) = (bind(&net, 1, port), bind(&net, 2, port));
        let sent = clock::now();
        assert!(deliver(&sender, (ip, port), &receiver, PATIENCE).is_some());
        assert!(clock::now() - sent >= Duration::from_millis(50));

        net.cut(1, 2);
        assert_eq!(deliver(&sender, (ip, port), &receiver, 3 * SILENCE), None);
        net.heal(2);

        net.lose(50, 2);
        (0..200).for_each(|_| assert_eq!(sender.send_to(b"x", (ip, port)).unwrap(), 1));
        let received = std::iter::from_fn(|| receiver.recv(&mut [0]).ok()).count();
        assert!((55..=145).contains(&received), "{received} of 200");
        net.heal(2);
    }
}
