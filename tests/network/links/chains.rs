//! Chains of ten nodes in networks of random kinds.

use std::time::{Duration, Instant};

use emnetchain_common::base::clock;

use super::{
    FIRST_SITE, KINDS,
    node::{Node, converse, new_chain},
    print_times, start_service,
};
use crate::{
    hosted::Hosted,
    is_soak,
    support::{TestRng, eventually},
};

const NODES: u8 = 10;

/// Waits until the nodes form one chain, and sorts them in its order. Returns the time of that.
pub(super) fn wait_until_whole(nodes: &mut [Node]) -> Instant {
    eventually("the chain is whole", || {
        let first = nodes.iter_mut().position(|node| node.neighbour("tail").is_none())?;
        nodes.swap(0, first);
        let mut since = None;
        for index in 1..nodes.len() {
            let (name, head_up) = nodes[index - 1].neighbour("head")?;
            let next = nodes[index..].iter().position(|node| node.name == name)?;
            nodes.swap(index, index + next);
            let (name, tail_up) = nodes[index].neighbour("tail")?;
            (name == nodes[index - 1].name).then_some(())?;
            since = since.max(Some(head_up.max(tail_up)));
        }
        since
    })
}

/// Returns the times until a chain is whole: from the start of all nodes, and from a kill.
fn form_and_repair(hosted: &Hosted, first_site: u8) -> (Duration, Duration) {
    let (url, started) = (new_chain(), clock::now());
    let hosts = (first_site..first_site + NODES).map(|site| hosted.net.host(site));
    let mut nodes: Vec<_> = hosts.map(|host| Node::start(host, &[&url])).collect();
    let formed = wait_until_whole(&mut nodes) - started;
    converse(&mut nodes, "");

    let killed = clock::now();
    drop(nodes.remove(nodes.len() / 2));
    let repaired = wait_until_whole(&mut nodes) - killed;
    converse(&mut nodes, "");
    (formed, repaired)
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn chains_form_across_random_nats_and_bypass_a_killed_node() {
    let chains = if is_soak() { 20 } else { 2 };
    let (mut hosted, mut chance) = (start_service(&[]), TestRng::new());
    for site in FIRST_SITE..FIRST_SITE + chains * NODES {
        hosted.add_client(site, chance.pick(&KINDS).0);
    }
    let first_sites = (0..chains).map(|chain| FIRST_SITE + chain * NODES);
    let (formed, repaired): (Vec<_>, Vec<_>) =
        first_sites.map(|site| form_and_repair(&hosted, site)).unzip();
    print_times("ten nodes start, until the chain is whole", &formed);
    print_times("the middle node is killed, until the chain is whole", &repaired);
}
