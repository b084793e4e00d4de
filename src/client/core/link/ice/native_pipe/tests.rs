//! The addresses that a native node discloses to a page, and sends to.

use super::{super::scope::LocalNetwork, *};
use crate::base::{clock, ids::Part, limits::SIGNAL_BYTES_MAX};

fn at(ip: &str) -> SocketAddr {
    SocketAddr::new(ip.parse().unwrap(), 7)
}

/// Returns the scope of a node on a LAN, whose neighbour is a page.
fn scope(announced: &str, instance: &str) -> AddressScope {
    let (is_secure, round_trip, excluded, page) = Default::default();
    let local = LocalNetwork {
        announced: at(announced),
        is_confirmed: true,
        hosts: ["127.0.0.1", "192.168.1.2", "fe80::1"].map(at).to_vec(),
        instance: at(instance),
        is_secure,
        round_trip,
        excluded,
        page,
    };
    AddressScope::new(local, at("100::5"))
}

/// Returns the scope of a node behind a NAT, whose page the service sees at the same address.
fn shared_home() -> AddressScope {
    AddressScope { vicinity: Vicinity::SameAddress, ..scope("203.0.113.1", "192.0.2.1") }
}

/// Returns a node's description for a page that lists these addresses, and where it sends to.
fn answer(scope: &AddressScope, listed: &[&str]) -> (LinkDescription, Vec<String>) {
    let key = "A".repeat(43);
    let rest = r#""ufrag":"u","pwd":"p","public":"192.0.2.9:9","uptime":0"#;
    let text = format!(r#"{{"identity":"{key}",{rest}}}"#);
    let bare = LinkDescription::parse(&text).unwrap();
    let candidates = listed.iter().map(|ip| at(ip).to_string()).collect();
    let rtc = Some(PipeEnd { candidates, ..crate::wire::pipe::longest() });
    let context = PipeContext {
        remote: Some(&LinkDescription { rtc, ..bare.clone() }),
        credentials: &IceCreds { ufrag: "0".repeat(16), pass: "1".repeat(32) },
        scope,
        round: 0,
        times: RoundTrips::default(),
        pace: CheckPace::Active,
    };
    let mut pipes = NativePipes { socket: Part::Head, role: LinkRole::Initiator, current: None };
    let mut actions = Vec::new();
    let start = clock::now();
    for tick in 0..20 {
        pipes.drive(&context, start + tick * Duration::from_millis(100), &mut actions);
    }
    let mut targets = Vec::from_iter(actions.iter().map(|action| {
        let (Action::Transmit { to, .. } | Action::OpenNat { to, .. }) = action else { panic!() };
        to.ip().to_string()
    }));
    targets.sort();
    targets.dedup();
    (pipes.describe(bare), targets)
}

fn disclosed(scope: &AddressScope, listed: &[&str]) -> Vec<String> {
    let end = answer(scope, listed).0.rtc.unwrap();
    assert_eq!(end.filtered(|_| true).as_ref(), Some(&end), "a page must accept it");
    end.candidates.iter().map(|it| it.parse::<SocketAddr>().unwrap().ip().to_string()).collect()
}

#[test]
fn a_page_learns_no_private_address_by_claiming_to_be_near() {
    let claims = ["203.0.113.1", "192.168.1.9"];
    assert_eq!(disclosed(&scope("203.0.113.1", "192.0.2.1"), &claims), ["203.0.113.1"]);
    assert_eq!(disclosed(&scope("192.168.1.2", "192.168.1.1"), &claims), [""; 0]);
    assert_eq!(disclosed(&scope("127.0.0.1", "127.0.0.1"), &claims), ["127.0.0.1"]);
}

#[test]
fn a_page_that_the_service_sees_nearby_learns_the_private_addresses() {
    assert_eq!(disclosed(&shared_home(), &[]), ["192.168.1.2"]);
    let private = |announced, instance| {
        let scope = AddressScope { vicinity: Vicinity::Private, ..scope(announced, instance) };
        disclosed(&scope, &[])
    };
    assert_eq!(private("192.168.1.2", "192.168.1.1"), ["192.168.1.2"]);
    assert_eq!(private("127.0.0.1", "127.0.0.1"), ["192.168.1.2", "127.0.0.1"]);
    assert_eq!(private("203.0.113.1", "192.0.2.1"), [""; 0], "a proxy hides all sources");
}

#[test]
fn the_public_address_is_named_once_the_nat_is_open() {
    assert_eq!(disclosed(&scope("203.0.113.1", "192.0.2.1"), &[]), [""; 0]);
    let mut server = scope("203.0.113.1", "192.0.2.1");
    server.local.hosts.push(at("203.0.113.1"));
    assert_eq!(disclosed(&server, &[]), ["203.0.113.1"]);
}

#[test]
fn a_page_cannot_aim_a_node_at_a_private_address() {
    let listed = ["203.0.113.1", "192.168.1.9", "127.0.0.1", "169.254.0.9", "224.0.0.1"];
    for scope in [shared_home(), scope("192.168.1.2", "192.168.1.1")] {
        assert_eq!(answer(&scope, &listed).1, ["203.0.113.1"]);
    }
}

#[test]
fn an_excluded_network_is_neither_disclosed_nor_checked() {
    let mut scope = shared_home();
    scope.local.excluded =
        ["192.168.0.0/16", "198.51.100.0/24"].map(|it| it.parse().unwrap()).into();
    let listed = ["203.0.113.1", "198.51.100.7"];
    assert_eq!(disclosed(&scope, &listed), ["203.0.113.1"]);
    assert_eq!(answer(&scope, &listed).1, ["203.0.113.1"]);
}

#[test]
fn many_interfaces_leave_room_for_both_families_and_the_public_address() {
    let mut scope = shared_home();
    scope.local.hosts.extend((0..9).map(|it| at(&format!("10.0.0.{}", it + 1))));
    scope.local.hosts.push(at("2001:db8::2"));
    let all = disclosed(&scope, &["203.0.113.1"]);
    assert_eq!(all[CANDIDATES_MAX - 2..], ["2001:db8::2", "203.0.113.1"]);
    let (description, _) = answer(&scope, &["203.0.113.1"]);
    assert!(description.public.is_none() && description.encode().len() < SIGNAL_BYTES_MAX);
}
