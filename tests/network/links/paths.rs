//! Links over high latency, direct paths that open late, and the release of relay allocations.

use std::time::Duration;

use super::{
    add_pairs, concurrently,
    node::{Pair, Route, converse, new_chain},
    start_service,
};
use crate::{
    hosted::INSTANCES,
    support::{
        eventually,
        net::Access::{Carrier, Home, Masquerade, NoUdp, Symmetric},
    },
};

const INTERVAL: Duration = Duration::from_millis(100);

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn nodes_link_over_round_trips_of_a_second() {
    let mut hosted = start_service(&[]);
    let pairs = add_pairs(&mut hosted, &[[NoUdp, Home], [Symmetric, Symmetric], [Home, Home]]);
    for (sites, delays) in pairs.iter().zip([[315, 10], [10, 490], [490, 490]]) {
        for (site, delay) in sites.numbers.into_iter().zip(delays) {
            hosted.net.delay(site, Duration::from_millis(delay));
        }
    }
    concurrently(pairs, INTERVAL, |sites| {
        let mut pair = Pair::link(&hosted, sites);
        converse(&mut pair.nodes, "");
        eprintln!("{:?}: first message after {:.1?}", sites.kinds, pair.first_message);
        assert_eq!(pair.links_lost(), 0, "{:?}", sites.kinds);
    });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_relayed_link_takes_a_direct_path_that_opens_later() {
    let mut hosted = start_service(&[]);
    let pairs = add_pairs(&mut hosted, &[[Home, Carrier], [Masquerade, Home]]);
    concurrently(pairs, INTERVAL, |sites| {
        let [first, second] = sites.numbers;
        hosted.net.cut(first, second);
        hosted.net.cut(second, first);
        let mut pair = Pair::start(&hosted, sites, &[&new_chain()]);
        assert!(pair.wait_for_route(Route::Relayed), "{:?}", sites.kinds);
        let capture = hosted.net.capture(first);
        let mut last = None;
        eventually("the first checks have ended", || {
            std::thread::sleep(Duration::from_secs(2));
            let sent = Some(capture.bytes_to(second));
            (std::mem::replace(&mut last, sent) == sent).then_some(())
        });
        sites.numbers.into_iter().for_each(|site| hosted.net.heal(site));
        assert!(pair.wait_for_route(Route::Direct), "{:?} stay relayed", sites.kinds);
        converse(&mut pair.nodes, "");
        assert_eq!(pair.links_lost(), 0, "{:?}", sites.kinds);
    });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_frees_its_relay_allocations_on_sigterm() {
    let mut hosted = start_service(&[]);
    let sites = add_pairs(&mut hosted, &[[Symmetric, Symmetric]])[0];
    let allocations = || {
        let count = |id| hosted.metric(id, "relay_allocations{transport=\"udp\"}");
        INSTANCES.map(count).iter().sum::<f64>()
    };
    // Repeat, because the process's exit races with the datagram that frees its allocation.
    for _ in 0..5 {
        let mut pair = Pair::link(&hosted, sites);
        assert!(allocations() > 0.0);
        pair.nodes.iter().for_each(|node| node.terminal.signal("TERM"));
        pair.nodes.iter_mut().for_each(|node| _ = node.terminal.close());
    }
    eventually("no allocation is left", || (allocations() == 0.0).then_some(()));
}
