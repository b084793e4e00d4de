//! The relay allocations that a link uses, and relayed links after the cluster loses its quorum.

use super::{
    Sites, add_pairs,
    node::{Node, Pair, Route, converse, new_chain},
    poll, start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    support::{
        SILENCE, eventually,
        net::Access::{NoUdp, Symmetric},
    },
};

fn allocations(hosted: &Hosted) -> [f64; 3] {
    let of = |id, it| hosted.metric(id, &format!("relay_allocations{{transport=\"{it}\"}}"));
    INSTANCES.map(|id| of(id, "udp") + of(id, "tcp"))
}

fn grants(hosted: &Hosted, id: u8) -> f64 {
    hosted.metric(id, "relay_grants_total{outcome=\"granted\"}")
}

/// Links two nodes whose sessions are at `ids`, and waits until each has a relay grant from its own
/// instance. Retries with new nodes if a node fails over, as it may on a busy machine.
fn link_at(hosted: &Hosted, sites: Sites, ids: [u8; 2]) -> Pair {
    let attempt = |_| {
        let (url, before) = (new_chain(), INSTANCES.map(|id| grants(hosted, id)));
        let nodes = [0, 1].map(|end| {
            hosted.net.name(&[ids[end]]);
            let mut node = Node::start(hosted.net.host(sites.numbers[end]), &[&url]);
            node.wait_joined().expect("it joins");
            node
        });
        hosted.net.name(&INSTANCES);
        let started = emnetchain_common::base::clock::now();
        let mut pair = Pair { sites, nodes, started, first_message: None };
        assert!(pair.wait_for_route(Route::Relayed), "{:?} do not link", sites.kinds);
        let granted = eventually("both have asked", || {
            let granted = INSTANCES.map(|id| grants(hosted, id) - before[usize::from(id) - 1]);
            (granted.iter().sum::<f64>() >= 2.0).then_some(granted)
        });
        let expected = INSTANCES.map(|id| ids.iter().filter(|it| **it == id).count() as f64);
        if granted == expected {
            return Some(pair);
        }
        close(pair);
        None
    };
    (0..5).find_map(attempt).expect("the nodes stay at their instances")
}

fn close(pair: Pair) {
    pair.nodes.into_iter().for_each(|mut node| _ = node.terminal.close());
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_link_takes_two_allocations_at_each_instance_that_relays_it() {
    let mut hosted = start_service(&[]);
    // Use TCP, where an allocation ends as soon as its node exits.
    let sites = add_pairs(&mut hosted, &[[NoUdp, NoUdp]])[0];
    for (ids, expected) in [([1, 1], [2.0, 0.0, 0.0]), ([2, 3], [0.0, 2.0, 2.0])] {
        let mut pair = link_at(&hosted, sites, ids);
        // Allow time for surplus allocations to appear, so that the check below would catch them.
        (0..3).for_each(|_| _ = converse(&mut pair.nodes, ""));
        std::thread::sleep(SILENCE);
        poll(|| (allocations(&hosted) == expected).then_some(()));
        assert_eq!(allocations(&hosted), expected, "sessions at {ids:?}");
        close(pair);
    }
}

/// Relays two links (UDP and TCP) through instances 1 and 2, fails both, and checks the links.
fn survive(fail: fn(&mut Hosted, u8)) {
    let mut hosted = start_service(&[]);
    let sites = add_pairs(&mut hosted, &[[Symmetric, Symmetric], [NoUdp, Symmetric]]);
    let pairs = [link_at(&hosted, sites[0], [1, 2]), link_at(&hosted, sites[1], [2, 1])];
    [1, 2].into_iter().for_each(|id| fail(&mut hosted, id));
    let mut pairs = pairs.map(|mut pair| {
        converse(&mut pair.nodes, "");
        pair
    });
    let refusals = || hosted.metric(3, "v2_errors_total{code=\"NOT_READY\"}");
    eventually("the last instance turns sessions away", || (refusals() > 0.0).then_some(()));
    for pair in &mut pairs {
        converse(&mut pair.nodes, "");
        assert_eq!((pair.links_lost(), pair.route()), (0, Some(Route::Relayed)));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_last_instance_relays_when_the_others_are_killed() {
    survive(Hosted::kill);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn the_last_instance_relays_when_the_others_fall_silent() {
    survive(|hosted, id| hosted.net.unplug(id));
}
