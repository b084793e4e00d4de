//! Nodes that fall silent together, so that only one of them has a neighbour to report it.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::{
    room::{Room, SITES},
    start_service,
};
use crate::{
    checks_speed,
    support::{
        eventually,
        net::{Access::Home, SERVICE_NAME},
    },
};

const HOST_CHANGE_TIME_MAX: Duration = Duration::from_secs(8);

/// If the service missed the freeze, the test would time out before the host's session does.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_host_that_freezes_with_its_neighbour_is_replaced() {
    let (mut hosted, mut sites) = (start_service(), SITES);
    let room = Room::start(&mut hosted, &mut sites, &[Home; 4], &[SERVICE_NAME]);
    let (frozen, running) = room.nodes.split_at(2);
    let (heir, began) = (eventually("it has a session", || running[0].id()), clock::now());
    frozen.iter().for_each(|node| node.terminal.signal("STOP"));
    for node in running {
        eventually("the third node is the host", || node.host().filter(|host| *host == heir));
    }
    let time = clock::now() - began;
    eprintln!("the host was replaced after {time:.1?}");
    assert!(!checks_speed() || time <= HOST_CHANGE_TIME_MAX, "{time:?}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn killing_the_last_two_nodes_leaves_no_broken_link() {
    let (mut hosted, mut sites) = (start_service(), SITES);
    let room = Room::start(&mut hosted, &mut sites, &[Home; 3], &[SERVICE_NAME]);
    room.nodes[1..].iter().for_each(|node| node.terminal.signal("KILL"));
    eventually("both are cut off", || (hosted.metric(1, "cut_off") > 1.0).then_some(()));
    eventually("no link is broken", || (hosted.metric(1, "broken_links") < 1.0).then_some(()));
}
