//! Links between the two ends of a chain of three, whose middle has a public address.

use emnetchain::client::{BlockingNode, Node, NodeEvent};

use super::{FIRST_SITE, start_service};
use crate::{
    hosted::{Hosted, INSTANCES},
    support::{PATIENCE, eventually, net::Access},
};

const SITES: [u8; 3] = [FIRST_SITE, FIRST_SITE + 1, FIRST_SITE + 2];
const MESSAGE_BYTES: usize = 200_000;

fn start_chain(hosted: &mut Hosted, ends: Access) -> [BlockingNode; 3] {
    // A node in this process cannot look up the test network's names.
    let url = format!("emnet://{}/ends", hosted.net.ip(INSTANCES[0]));
    [(SITES[0], ends), (SITES[1], Access::Public), (SITES[2], ends)].map(|(site, access)| {
        hosted.add_client(site, access);
        let node = hosted.net.host(site).within(|| Node::builder(&url).join_blocking()).unwrap();
        eventually("it joins", || node.id());
        node
    })
}

/// Sends messages from the first node to the last, until a message bypasses the middle node.
/// Returns how many bytes the first site sent directly to the last site for that message.
fn bypass_middle(hosted: &Hosted, [first, _, last]: &mut [BlockingNode; 3]) -> usize {
    eventually("a message passes the middle by", || {
        let capture = hosted.net.capture(SITES[0]);
        first.send_to(last.id().unwrap(), vec![7; MESSAGE_BYTES]).unwrap();
        let mut events = std::iter::from_fn(|| last.next_timeout(PATIENCE));
        assert!(events.any(|event| matches!(event, NodeEvent::Message { .. })));
        (capture.bytes_to(SITES[1]) < MESSAGE_BYTES / 4).then(|| capture.bytes_to(SITES[2]))
    })
}

fn allocations(hosted: &Hosted) -> f64 {
    let of = |id, it| hosted.metric(id, &format!("relay_allocations{{transport=\"{it}\"}}"));
    INSTANCES.into_iter().map(|id| of(id, "udp") + of(id, "tcp")).sum()
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn chain_ends_behind_home_routers_get_a_direct_member_link() {
    let mut hosted = start_service(&[]);
    let mut nodes = start_chain(&mut hosted, Access::Home);
    eventually("it is direct", || {
        (bypass_middle(&hosted, &mut nodes) >= MESSAGE_BYTES).then_some(())
    });
    eventually("no allocation is left", || (allocations(&hosted) == 0.0).then_some(()));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn chain_ends_behind_symmetric_nats_get_a_relayed_member_link() {
    let mut hosted = start_service(&[]);
    let mut nodes = start_chain(&mut hosted, Access::Symmetric);
    assert!(bypass_middle(&hosted, &mut nodes) < MESSAGE_BYTES / 4);
    eventually("the relay carries it", || (allocations(&hosted) >= 2.0).then_some(()));
}
