//! Rust nodes on separate machines: address families, DNS outages, NATs and hung instances.

use std::{net::TcpListener, time::Duration};

use emnetchain::client::{self, BlockingNode, MemberPath, NodeEvent};
use serde_json::json;

use super::*;
use crate::support::{
    backend::{keys_file, sign},
    net::{Access, Net, SERVICE_NAME},
};

/// Starts a network with one instance at site 1. Clients learn its STUN port only from HELLO.
fn hosted(dir: &Path) -> (Net, Service) {
    hosted_with(dir, &[])
}

fn hosted_with(dir: &Path, more: &[&str]) -> (Net, Service) {
    let mut net = Net::new();
    let wrapper = net.add(1, Access::Server).wrapper();
    net.name(&[1]);
    let wrapper = wrapper.each_ref().map(String::as_str);
    let flags = ["--udp-addr", "[::]:5000", "--client-reflectors", "172.16.0.1:5000"];
    let addresses = ["[::]:8081", "[::]:8080", "127.0.0.1:0"];
    let service = net.host(1).within(|| {
        Service::try_start_at(
            addresses,
            &wrapper,
            dir,
            flags.iter().chain(more).map(|flag| (*flag).to_owned()).collect(),
        )
    });
    (net, service.unwrap())
}

fn node(net: &Net, site: u8, url: &str) -> Node {
    let mut command = net.host(site).command(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(["node", url]);
    Node::start(command)
}

fn block(net: &Net, site: u8, packets: &str) {
    net.host(site).nft(&format!(
        "add table inet fault
         add chain inet fault out {{ type filter hook output priority 0; }}
         add rule inet fault out {packets} drop"
    ));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_picks_the_address_family_that_works() {
    let dir = TempDir::new().unwrap();
    let (mut net, _service) = hosted(dir.path());
    net.add(2, Access::Ipv6Only);
    net.add(3, Access::DualStack);
    net.add(4, Access::DualStack);
    block(&net, 3, &format!("ip daddr {}", net.ip(1)));
    let only_v6 = node(&net, 2, SERVICE_NAME);
    only_v6.hears("knows this node");
    let broken_v4 = node(&net, 3, SERVICE_NAME);
    broken_v4.hears("tail linked");
    let prefers_v4 = node(&net, 4, SERVICE_NAME);
    broken_v4.hears("head link: direct");
    prefers_v4.hears("tail link: direct");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_link_after_dns_and_udp_outages_despite_hung_instances() {
    let dir = TempDir::new().unwrap();
    let (mut net, _service) = hosted(dir.path());
    let _frozen = net.add(2, Access::Server).within(|| TcpListener::bind("[::]:8081")).unwrap();
    net.add(3, Access::Server);
    net.lose(100, 3);
    net.name(&[1, 2, 3]);
    net.add(4, Access::Home);
    net.add(5, Access::Home);
    block(&net, 4, "udp dport 53");
    block(&net, 5, "udp dport != 53");
    let [no_dns, no_udp] = [4, 5].map(|site| node(&net, site, SERVICE_NAME));
    no_dns.hears("service unavailable");
    no_udp.hears("knows this node");
    net.heal(4);
    net.heal(5);
    all_hear([&no_dns, &no_udp], "linked with");

    let typo =
        net.host(4).command(env!("CARGO_BIN_EXE_EMNetChain")).args(["node", "typo.test"]).finish();
    assert_eq!(typo.status.code(), Some(69));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_joined_via_loopback_links_locally_and_remotely() {
    let dir = TempDir::new().unwrap();
    let (mut net, _service) = hosted(dir.path());
    net.add(2, Access::Home);
    net.host(1).shell("ip addr add 192.168.9.1 dev wan");
    let by_lan = node(&net, 1, "192.168.9.1");
    by_lan.hears("knows this node");
    let by_loopback = node(&net, 1, "127.0.0.1");
    all_hear([&by_lan, &by_loopback], "linked with");
    let remote = node(&net, 2, SERVICE_NAME);
    by_loopback.hears("head linked");
    remote.hears("tail linked");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn messages_of_a_replaced_node_are_dropped_even_if_it_cannot_reach_the_service() {
    let dir = TempDir::new().unwrap();
    let keys = ["--access-keys-file", &keys_file(dir.path())];
    let (mut net, _service) = hosted_with(&dir.path().join("data"), &keys);
    (2..=5).for_each(|site| _ = net.add(site, Access::Home));
    let join = |site, user| {
        let token = sign(json!({"chain": "default", "sub": user, "emnet": {"exclusive": true}}));
        let builder = client::Node::builder(&format!("{}?insecure", net.ip(1))).access_token(token);
        let node = net.host(site).within(|| builder.join_blocking()).unwrap();
        let id = eventually("it has joined", || node.id());
        (node, id)
    };
    // Put a member between the host and ada, so that no chain repair closes their member link.
    let [(mut host, to), _between, (older, _)] =
        [(2, "host"), (3, "bob"), (4, "ada")].map(|(site, user)| join(site, user));
    let mut is_heard = |sender: &BlockingNode, text: &str| {
        // A node without any link may refuse to send, which also counts as not received.
        let _ = sender.sender().send_unreliable_to(to, text);
        let mut events = std::iter::from_fn(|| host.next_timeout(Duration::from_millis(100)));
        events.any(|it| matches!(it, NodeEvent::Message { bytes, .. } if bytes == text.as_bytes()))
    };
    eventually("they have a direct link", || {
        let is_direct = older.sender().path_to(to) == MemberPath::Direct;
        (is_heard(&older, "before") && is_direct).then_some(())
    });
    block(&net, 4, &format!("ip daddr {}", net.ip(1)));
    block(&net, 1, &format!("ip daddr {}", net.ip(4)));
    let (newer, _) = join(5, "ada");
    eventually("the newer node is heard", || is_heard(&newer, "newer").then_some(()));
    assert_eq!((0..20).filter(|_| is_heard(&older, "after")).count(), 0);
}
