//! A line on which a TCP handshake takes longer than the timeout of one connection attempt.

use std::time::Duration;

use super::{
    FIRST_SITE,
    node::{Node, new_chain},
    start_service,
};
use crate::support::net::Access;

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_node_joins_over_a_round_trip_of_three_seconds_and_names_the_cause_meanwhile() {
    let mut hosted = start_service(&[]);
    hosted.add_client(FIRST_SITE, Access::Home);
    hosted.net.delay(FIRST_SITE, Duration::from_millis(1500));
    // Cut the line at first, or the slow handshake might succeed before any trouble is reported.
    (1..=3).for_each(|instance| hosted.net.cut(instance, FIRST_SITE));
    let mut node = Node::start(hosted.net.host(FIRST_SITE), &[&new_chain()]);
    node.wait_for(|event| event["trouble"].is_string()).expect("it reports trouble");
    hosted.net.heal(FIRST_SITE);
    node.wait_joined().expect("it joins");
    let troubles = Vec::from_iter(node.events().iter().filter_map(|it| it.1["trouble"].as_str()));
    assert!(troubles.iter().any(|it| it.contains("congested")), "{troubles:?}");
    assert!(!troubles.iter().any(|it| it.contains("-chain-addr")), "{troubles:?}");
}
