//! The procedures for changed addresses.

use std::net::IpAddr;

use super::{assert_same_links, cluster_id, section, start_with_chain, status};
use crate::{
    hosted::{Hosted, INSTANCES},
    support::eventually,
};

/// Replaces the runbook's example addresses in `commands` with the instances' real addresses.
fn with_addresses(commands: &str, addresses: [IpAddr; 3]) -> String {
    let replace = |text: String, (id, address): (u8, IpAddr)| {
        text.replace(&format!("198.51.100.{id}"), &address.to_string())
    };
    INSTANCES.into_iter().zip(addresses).fold(commands.to_owned(), replace)
}

fn expect_addresses(hosted: &Hosted, addresses: [IpAddr; 3]) {
    hosted.wait_ready();
    for id in INSTANCES {
        eventually(&format!("the members are at {addresses:?}"), || {
            let status = status(hosted, id);
            let mut members = status["members"].as_array()?.iter().zip(addresses);
            members.all(|(it, ip)| it["address"] == format!("{ip}:7000")).then_some(())
        });
        assert_same_links(hosted, id);
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn links_survive_an_address_change_of_one_instance_and_then_of_all() {
    let mut hosted = start_with_chain();
    // List the instances by IP address, because DNS names would follow a move automatically.
    let mut addresses = INSTANCES.map(|id| hosted.net.ip(id));
    for (id, address) in INSTANCES.into_iter().zip(addresses) {
        let add = format!("EMNetChain cluster add {id}={address}:7000");
        hosted.follow(id, &format!("until {add}; do sleep 1; done"));
    }

    let [stop, record, start] = section("Move one instance");
    hosted.follow(3, &stop);
    addresses[2] = hosted.net.renumber(3, 8);
    hosted.wait_ready();
    hosted.follow(1, &with_addresses(&record, addresses));
    hosted.follow(3, &start);
    expect_addresses(&hosted, addresses);

    let [stop, start, check] = section("Change several addresses at once");
    let cluster = cluster_id(&hosted);
    for id in INSTANCES {
        let said = hosted.follow(id, &stop);
        assert!(said.contains(&format!("identity: cluster {cluster}")), "{said}");
    }
    let addresses = INSTANCES.map(|id| hosted.net.renumber(id, 9));
    let start = with_addresses(&start, addresses).replace("CLUSTER", &cluster);
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &start));
    expect_addresses(&hosted, addresses);
    let said = hosted.follow(2, &check);
    assert!(addresses.iter().all(|ip| said.contains(&ip.to_string())), "{said}");
}
