//! Neighbours that have no path, because the service has no relay.

use super::{
    FIRST_SITE,
    node::{Node, converse, new_chain},
    start_service,
};
use crate::support::{
    eventually,
    net::Access::{Public, Symmetric},
};

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn without_a_relay_unlinkable_nodes_report_the_cause_and_a_newcomer_still_links() {
    let mut hosted = start_service(&["--relay", "off"]);
    for (site, access) in (FIRST_SITE..).zip([Symmetric, Symmetric, Public]) {
        hosted.add_client(site, access);
    }
    let url = new_chain();
    let join = |index| {
        let mut node = Node::start(hosted.net.host(FIRST_SITE + index), &[&url]);
        node.wait_joined().expect("it joins");
        node
    };
    let mut nodes = [0, 1].map(join);
    for index in [0, 1] {
        let neighbour = nodes[1 - index].name.clone();
        let report = nodes[index].wait_for(|event| {
            let trouble = event["trouble"].as_str().unwrap_or_default();
            [&neighbour, "NAT", "relay"].iter().all(|word| trouble.contains(word))
        });
        assert!(report.is_some(), "node {index} does not name its neighbour and the cause");
    }

    let mut newcomer = join(2);
    let (name, _) = eventually("the newcomer has a neighbour", || newcomer.neighbour("tail"));
    nodes.sort_by_key(|node| node.name != name);
    let [neighbour, _other] = nodes;
    converse(&mut [neighbour, newcomer], "");
}
