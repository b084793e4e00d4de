//! Checks the test network itself with bare sockets, so that other tests can rely on it.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    time::Duration,
};

use emnetchain_common::base::clock;

use crate::support::{
    PATIENCE, SILENCE,
    net::{Access, Bottleneck, Firewall, Net, SERVICE_NAME},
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

/// Describes the NAT and firewall between a site and sites 1 and 2, in one address family.
fn classify(net: &Net, site: u8, [first, second]: [IpAddr; 2]) -> String {
    let listener = net.host(1).within(|| TcpListener::bind((first, 0))).unwrap();
    let connect = || TcpStream::connect_timeout(&listener.local_addr()?, PATIENCE);
    let Ok(stream) = net.host(site).within(connect) else { return "none".to_owned() };
    let tcp_source = listener.accept().unwrap().1.ip();
    // Use port 0: another test's forked child could keep a fixed port bound until it calls exec.
    let [socket, server, stranger] = [site, 1, 2].map(|site| bind(net, site, 0));
    let port_of = |socket: &UdpSocket| socket.local_addr().unwrap().port();
    let Some(mapped) = deliver(&socket, (first, port_of(&server)), &server, 5 * SILENCE) else {
        return "TCP only".to_owned();
    };
    assert!(deliver(&server, mapped, &socket, PATIENCE).is_some(), "replies arrive");
    let mapping_to =
        |other: &UdpSocket| deliver(&socket, (second, port_of(other)), other, PATIENCE);
    let is_symmetric = (0..2).any(|_| mapping_to(&bind(net, 2, 0)) != Some(mapped));
    let is_open = deliver(&stranger, mapped, &socket, SILENCE).is_some();
    let properties = [
        (tcp_source != stream.local_addr().unwrap().ip(), "NAT"),
        (is_symmetric, "symmetric"),
        (!is_symmetric && mapped.port() != port_of(&socket), "new port"),
        (is_open, "open"),
        (!is_open, "filtered"),
        (!is_symmetric && mapping_to(&stranger) != Some(mapped), "spoiled by an early packet"),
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

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_packet_with_ttl_3_opens_the_local_nat_without_reaching_the_remote_nat() {
    let mut net = two_servers();
    net.add(3, Access::Masquerade);
    let server = bind(&net, 1, 1000);
    for (site, access) in (4..).zip([Access::Public, Access::Masquerade, Access::Carrier]) {
        net.add(site, access);
        let [early, late] = [site, 3].map(|it| bind(&net, it, 40_000 + u16::from(site)));
        let [early_address, late_address] =
            [&early, &late].map(|it| deliver(it, (net.ip(1), 1000), &server, PATIENCE).unwrap());
        early.set_ttl(3).unwrap();
        assert_eq!(deliver(&early, late_address, &late, SILENCE), None);
        let source = deliver(&late, early_address, &early, PATIENCE);
        assert_eq!(source, Some(late_address), "{access:?}");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn hosts_on_one_lan_reach_each_other_only_by_private_addresses() {
    let mut net = two_servers();
    net.add(3, Access::Cone);
    net.add_to_lan(3, 4);
    let [server, first, second] = [1, 3, 4].map(|site| bind(&net, site, 1000 + u16::from(site)));
    let [mapped, other] =
        [&first, &second].map(|it| deliver(it, (net.ip(1), 1001), &server, PATIENCE).unwrap());
    assert_eq!([mapped.ip(), other.ip()], [net.ip(3); 2]);
    assert_eq!(deliver(&second, mapped, &first, SILENCE), None);
    let source = deliver(&second, ([192, 168, 1, 2], 1003), &first, PATIENCE);
    assert_eq!(source, Some(([192, 168, 1, 4], 1004).into()));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn flushing_or_renumbering_a_nat_ends_its_mappings() {
    let mut net = two_servers();
    let server = bind(&net, 1, 1000);
    for (site, access) in (3..).zip([Access::Cone, Access::Carrier]) {
        net.add(site, access);
        let client = bind(&net, site, 1000);
        let map = || deliver(&client, (net.ip(1), 1000), &server, PATIENCE).unwrap();
        let mapped = map();
        net.flush_nat(site);
        assert_eq!(deliver(&server, mapped, &client, SILENCE), None, "{access:?}");
        assert_eq!(map().ip(), net.ip(site));
        let address = net.renumber(site, 9);
        assert_eq!(map().ip(), address, "{access:?}");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_line_has_an_mtu_and_its_packets_are_captured() {
    let mut net = two_servers();
    net.add(3, Access::DualStack);
    net.limit_mtu(3, 1280);
    let (capture, elsewhere) = (net.capture(3), net.capture(2));
    let [server, client] = [1, 3].map(|site| bind(&net, site, 1000));
    server.set_read_timeout(Some(PATIENCE)).unwrap();
    for (ip, fitting) in [(net.ip(1), 1252), (net.ipv6(1), 1232)] {
        // The oversized packet is dropped, not fragmented: the sender does not know the MTU yet.
        for length in [fitting + 1, fitting] {
            client.send_to(&vec![b'x'; length], (ip, 1000)).unwrap();
        }
        assert_eq!(server.recv(&mut [0; 1500]).unwrap(), fitting);
    }
    assert_eq!(capture.bytes_to(1), 2 * 1280);
    assert!(capture.contains("xxxx") && !elsewhere.contains("xxxx"));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_bottleneck_paces_queues_and_loses_packets() {
    let net = two_servers();
    let [sender, receiver] = [1, 2].map(|site| bind(&net, site, 1000));
    // Returns how many of 100 packets of 125 bytes arrive, and when the last one does.
    let burst = |bits_per_second, queue, loss| {
        net.throttle(2, Bottleneck { bits_per_second, queue, loss });
        let start = clock::now();
        (0..100).for_each(|_| _ = sender.send_to(&[0; 97], (net.ip(2), 1000)).unwrap());
        receiver.set_read_timeout(Some(3 * SILENCE)).unwrap();
        let arrivals = std::iter::from_fn(|| receiver.recv(&mut [0]).ok().map(|_| clock::now()));
        arrivals.fold((0, Duration::ZERO), |(count, _), at| (count + 1, at - start))
    };
    let (count, time) = burst(1_000_000, PATIENCE, 0.0);
    assert!(count == 100 && time >= Duration::from_millis(100), "{count} in {time:?}");
    let (count, _) = burst(20_000, Duration::from_millis(250), 0.0);
    assert!((6..50).contains(&count), "{count} passed a queue of five");
    let (count, _) = burst(1_000_000, PATIENCE, 0.5);
    assert!((20..=80).contains(&count), "{count} of 100");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_uplink_and_jitter_delay_packets_in_order_and_traffic_is_counted() {
    let net = two_servers();
    let [sender, receiver] = [1, 2].map(|site| bind(&net, site, 1000));
    receiver.set_read_timeout(Some(PATIENCE)).unwrap();
    // Returns how long 100 packets of 125 bytes take.
    let burst = || {
        let start = clock::now();
        (0..100).for_each(|number| _ = sender.send_to(&[number; 97], (net.ip(2), 1000)).unwrap());
        for number in 0..100 {
            let mut first = [0];
            receiver.recv(&mut first).unwrap();
            assert_eq!(first, [number]);
        }
        clock::now() - start
    };
    net.throttle_uplink(1, Bottleneck { bits_per_second: 1_000_000, queue: PATIENCE, loss: 0.0 });
    assert!(burst() >= Duration::from_millis(100));
    assert_eq!([net.traffic(1).sent, net.traffic(2).received], [12_500; 2]);
    net.jitter(2, Duration::from_millis(600));
    assert!(burst() >= Duration::from_millis(400));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn large_packets_are_lost_silently_in_one_direction() {
    let net = two_servers();
    let [one, two] = [1, 2].map(|site| bind(&net, site, 1000));
    let passes = |from: &UdpSocket, ip, to: &UdpSocket, length| {
        from.send_to(&vec![0; length], (ip, 1000)).unwrap();
        to.set_read_timeout(Some(3 * SILENCE)).unwrap();
        to.recv(&mut [0; 1500]).is_ok()
    };
    net.lose_large(1400, 1, 2);
    for (ip, fitting) in [(net.ip(2), 1372), (net.ipv6(2), 1352)] {
        // After an ICMP message, the sender would fragment the second large packet.
        let lengths = [fitting + 1, fitting + 1, fitting];
        assert_eq!(lengths.map(|length| passes(&one, ip, &two, length)), [false, false, true]);
    }
    assert!(passes(&two, net.ip(1), &one, 1400));
    net.heal(2);
    assert!(passes(&one, net.ip(2), &two, 1400));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_closed_port_stops_only_incoming_connections() {
    let net = two_servers();
    let listeners = [1, 2].map(|site| net.host(site).within(|| TcpListener::bind("0.0.0.0:7000")));
    let dial = |from, to| {
        let address = (net.ip(to), 7000).into();
        net.host(from).within(|| TcpStream::connect_timeout(&address, 3 * SILENCE))
    };
    let failures =
        [(Firewall::Drop, ErrorKind::TimedOut), (Firewall::Reject, ErrorKind::ConnectionRefused)];
    for (firewall, failure) in failures {
        let mut established = dial(2, 1).unwrap();
        let (mut accepted, _) = listeners[0].as_ref().unwrap().accept().unwrap();
        net.close_port(1, 7000, firewall);
        established.write_all(b"x").unwrap();
        accepted.set_read_timeout(Some(SILENCE)).unwrap();
        assert_eq!(accepted.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
        assert_eq!(dial(2, 1).unwrap_err().kind(), failure);
        dial(1, 2).unwrap();
        net.heal(1);
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_throttled_path_leaves_other_paths_alone() {
    let mut net = two_servers();
    net.add(3, Access::Server);
    let [one, two, three] = [1, 2, 3].map(|site| bind(&net, site, 1000));
    let dead = Bottleneck { bits_per_second: 1_000_000, queue: PATIENCE, loss: 1.0 };
    net.throttle_path(1, 2, dead);
    assert_eq!(deliver(&one, (net.ip(2), 1000), &two, SILENCE), None);
    for (from, site, to) in [(&one, 3, &three), (&three, 2, &two), (&two, 1, &one)] {
        assert!(deliver(from, (net.ip(site), 1000), to, PATIENCE).is_some());
    }
    net.heal(2);
    assert!(deliver(&one, (net.ip(2), 1000), &two, PATIENCE).is_some());
}
