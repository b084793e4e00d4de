//! One IP family of the service fails, while the members can still reach each other in both.

use super::{
    FIRST_SITE,
    node::{Node, Route, converse, new_chain},
    poll, start_service,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    support::net::Access,
};

fn start(hosted: &mut Hosted, site: u8, arguments: &[&str]) -> Node {
    hosted.add_client(site, Access::DualStack);
    let mut node = Node::start(hosted.net.host(site), arguments);
    node.wait_joined().expect("it joins");
    node
}

/// Waits until a node has lost the service, and has a session again. Its first `seen` events do not
/// count.
fn expect_return(node: &mut Node, seen: usize) {
    let has_returned = poll(|| {
        let mut states = node.events()[seen..].iter().filter(|it| it.1["event"] == "service");
        states.find(|it| it.1["trouble"].is_string())?;
        states.find(|it| it.1["trouble"].is_null()).map(drop)
    });
    assert!(has_returned.is_some(), "it stays cut off: {:#?}", node.events());
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn members_and_direct_links_outlast_the_failure_of_either_family() {
    let mut hosted = start_service(&[]);
    let (url, mut sites) = (new_chain(), FIRST_SITE..);
    // A node that watches the members pings more often, so the two notice at different times.
    let mut nodes = vec![
        start(&mut hosted, sites.next().unwrap(), &[&url, "--members"]),
        start(&mut hosted, sites.next().unwrap(), &[&url]),
    ];
    for family in ["ipv4", "ipv6"] {
        converse(&mut nodes, "");
        for node in &mut nodes {
            poll(|| node.route().filter(|it| *it == Route::Direct)).expect("its link is direct");
        }
        let seen = Vec::from_iter(nodes.iter_mut().map(|node| node.events().len()));
        for id in INSTANCES {
            hosted.net.heal(id);
            hosted.net.lose_family(family, id, &INSTANCES);
        }
        converse(&mut nodes, "");
        nodes.iter_mut().zip(seen).for_each(|(node, seen)| expect_return(node, seen));
        // Only a member with a working session gets a newcomer as its neighbour.
        nodes.push(start(&mut hosted, sites.next().unwrap(), &[&url, "--members"]));
    }
    converse(&mut nodes, "");
    for node in &mut nodes {
        let is_loss = |event: &str| ["left", "down"].contains(&event);
        let has_loss = node.events().iter().any(|it| it.1["event"].as_str().is_some_and(is_loss));
        assert!(!has_loss, "{:#?}", node.events());
    }
    let first = nodes[0].events().iter().find(|it| it.1["event"] == "host").unwrap().1.clone();
    assert!(nodes[3].wait_for(|event| *event == first).is_some(), "the host keeps its epoch");
}
