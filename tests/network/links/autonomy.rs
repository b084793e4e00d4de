//! Direct links keep working while all instances are down.
//!
//! Tests start in the order of their names. This module sorts first among the link tests, so that
//! the rest can run while its test sleeps.

use std::{thread, time::Duration};

use super::{
    add_pairs, concurrently,
    node::{Pair, Route, converse},
    start_service,
};
use crate::{
    hosted::INSTANCES,
    support::net::Access::{Carrier, DualStack, Home, Ipv6Only, Masquerade, Public, Symmetric},
};

/// Twice the time for which the routers keep a mapping that has seen no reply.
const OUTAGE: Duration = Duration::from_secs(60);

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn direct_links_survive_a_minute_without_any_instance() {
    let mut hosted = start_service(&[]);
    let kinds = [[Home, Home], [Masquerade, Carrier], [Symmetric, Public], [Ipv6Only, DualStack]];
    let sites = add_pairs(&mut hosted, &kinds);
    let pairs = concurrently(sites, Duration::ZERO, |sites| Pair::link(&hosted, sites));
    INSTANCES.into_iter().for_each(|id| hosted.kill(id));
    thread::sleep(OUTAGE);
    for mut pair in pairs {
        converse(&mut pair.nodes, "");
        let state = (pair.links_lost(), pair.route());
        assert_eq!(state, (0, Some(Route::Direct)), "{:?}", pair.sites.kinds);
    }
}
