//! Sends the largest packets over paths with the smallest MTU. The test of unreliable messages uses
//! the client library, because `EMNetChain node` cannot send them.

use std::time::Duration;

use emnetchain::client::{Node, NodeEvent};
use emnetchain_common::base::limits::UNRELIABLE_BYTES_MAX;
use tokio::{runtime, sync::Barrier, time};

use super::{
    add_pairs, concurrently,
    node::{Pair, converse},
    start_service,
};
use crate::{
    program,
    support::{
        Finish as _, PATIENCE,
        net::Access::{DualStack, Home, Ipv6Only, NoUdp, Symmetric},
    },
};

/// At 60 Hz this takes longer than a link needs to change from the relay to a direct path.
const MESSAGES: usize = 120;

fn message(number: u8) -> Vec<u8> {
    (0..=u8::MAX).cycle().skip(number.into()).take(UNRELIABLE_BYTES_MAX).collect()
}

/// Sends until both nodes have received enough, and returns the number of messages sent.
async fn exchange(url: &str, both_done: &Barrier) -> usize {
    let mut node = Node::builder(url).unreliable_rate(u64::MAX).join().await.unwrap();
    let mut ticker = time::interval(Duration::from_secs(1) / 60);
    let mut done = std::pin::pin!(both_done.wait());
    let (mut sent, mut received, mut neighbour) = (0, 0, None);
    loop {
        tokio::select! {
            _ = &mut done, if received >= MESSAGES => return sent,
            event = node.next() => {
                let event = event.expect("the node runs");
                if let NodeEvent::Up { peer, .. } = event {
                    neighbour = Some(peer.id.parse().unwrap());
                } else if let NodeEvent::Message { bytes, .. } = event {
                    assert_eq!(bytes, message(bytes[0]));
                    received += 1;
                }
            }
            _ = ticker.tick() => {
                if let Some(to) = neighbour {
                    node.send_unreliable_to(to, message(sent as u8)).unwrap();
                    sent += 1;
                }
            }
        }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_largest_unreliable_messages_pass_a_path_mtu_of_1280() {
    let mut hosted = start_service(&[]);
    let direct = [[Home, Home], [Ipv6Only, DualStack]];
    let relayed = [[Symmetric, Symmetric], [Ipv6Only, Home], [NoUdp, Home]];
    let pairs = add_pairs(&mut hosted, &[&direct[..], &relayed].concat());
    let net = &hosted.net;
    pairs.iter().flat_map(|it| it.numbers).for_each(|site| net.limit_mtu(site, 1280));
    concurrently(pairs, Duration::ZERO, |sites| {
        let both_done = Barrier::new(2);
        let sent = concurrently([0, 1], Duration::ZERO, |end| {
            // Use an IP address: a thread can enter a host's network, but cannot use its resolver.
            let is_v6 = matches!(sites.kinds[end], Ipv6Only | DualStack);
            let host = if is_v6 { format!("[{}]", net.ipv6(1)) } else { net.ip(1).to_string() };
            let url = format!("emnet://{host}/site{}", sites.numbers[0]);
            let result = net.host(sites.numbers[end]).within(|| {
                let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
                runtime
                    .block_on(async { time::timeout(PATIENCE, exchange(&url, &both_done)).await })
            });
            result.unwrap_or_else(|_| panic!("{:?}: too few messages arrive", sites.kinds))
        });
        eprintln!("{:?}: sent {sent:?} until both had {MESSAGES}", sites.kinds);
        assert!(sent.iter().all(|sent| *sent < 3 * MESSAGES), "most were lost");
    });
}

/// With TURN's header, a full packet exceeds 1,280 bytes in IPv6, and 1,260 bytes in IPv4.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_relay_fragments_what_exceeds_the_path_mtu_and_the_doctor_notices_if_that_fails() {
    let mut hosted = start_service(&[]);
    let pairs = add_pairs(&mut hosted, &[[Ipv6Only, Home], [Symmetric, Symmetric]]);
    let (net, site) = (&hosted.net, pairs[0].numbers[0]);
    net.limit_mtu(site, 1280);
    net.limit_mtu(pairs[1].numbers[0], 1260);
    concurrently(pairs, Duration::ZERO, |sites| {
        converse(&mut Pair::link(&hosted, sites).nodes, &"x".repeat(300_000));
    });

    let doctor = || {
        let url = format!("[{}]", net.ipv6(1));
        let output = net.host(site).command(program()).args(["doctor", &url]).finish();
        String::from_utf8(output.stdout).unwrap()
    };
    let works = format!("UDP at [{}]:3478 carries data", net.ipv6(1));
    let report = doctor();
    assert!(report.contains(&works), "{report}");
    net.host(1).nft(
        "table ip6 fragments {
             chain in { type filter hook prerouting priority -500; exthdr frag exists drop; }
         }",
    );
    let report = doctor();
    assert!(!report.contains(&works) && report.contains("allow IP fragments"), "{report}");
}
