//! DNS faults in a cluster that lists its instances by name. A restarted instance must serve if its
//! peers can find it at all. Otherwise it must report the true cause, and blame no healthy peer.

use std::time::Duration;

use emnetchain_common::base::clock;

use super::joins::visit;
use crate::{
    faults::fleet::{Fleet, Protection, RAFT_PORT},
    support::{eventually, net::Firewall},
};

/// Far less than the 30 s for which CoreDNS caches an answer.
const READY_WITHIN: Duration = Duration::from_secs(10);

/// What an instance logs when it reaches a peer by the peer's source address instead of by DNS.
const BYPASS: &str = "connected to the source address";

/// Starts a cluster, and returns it with its leader and a follower.
fn start(protection: Protection) -> (Fleet, u8, u8) {
    let fleet = Fleet::start_named(protection);
    let leader = eventually("there is a leader", || fleet.leader());
    let follower = fleet.others(leader)[0];
    (fleet, leader, follower)
}

fn assert_serves_soon(fleet: &Fleet, id: u8) {
    let began = clock::now();
    fleet.at(id).wait_ready();
    let time = clock::now() - began;
    eprintln!("=> instance {id} is ready after {time:.1?}");
    assert!(time <= READY_WITHIN, "{time:?}");
    assert_eq!(visit(fleet.at(id).chain(), || {}), Some(()));
}

/// Waits until `/readyz`, `cluster status` and the log name the cause, and checks that none of
/// them has blamed the cluster.
fn expect_cause(fleet: &Fleet, id: u8, cause: &str) {
    let instance = fleet.at(id);
    let why = eventually(&format!("/readyz says {cause:?}"), || {
        Some(instance.get("/readyz").1).filter(|why| why.contains(cause))
    });
    eprintln!("=> instance {id}: {}", why.trim_end());
    let status = eventually(&format!("`cluster status` says {cause:?}"), || {
        Some(fleet.operate(id, &["status"]).1).filter(|status| status.contains(cause))
    });
    for text in [why, status, instance.expect_log(cause)] {
        for blame in ["has no leader", "heartbeats", "start what is missing"] {
            assert!(!text.contains(blame), "{blame:?} in {text}");
        }
    }
}

fn restart_at_a_new_address(protection: Protection) {
    let (mut fleet, leader, moved) = start(protection);
    fleet.take(moved).kill();
    fleet.renumber(moved);
    fleet.start_one(moved);
    assert_serves_soon(&fleet, moved);
    assert_eq!(fleet.leader(), Some(leader));
    assert!(fleet.at(leader).expect_log(BYPASS).contains(&format!("host{moved}.test")));
    // The moved instance can lead too, which requires both followers to find it and forward to it.
    eventually("the leadership moves", || {
        (fleet.operate(leader, &["transfer-leader", &moved.to_string()]).0 == 0).then_some(())
    });
    fleet.ids().into_iter().for_each(|id| assert_serves_soon(&fleet, id));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_moved_instance_serves_despite_a_stale_dns_record_with_tls() {
    restart_at_a_new_address(Protection::Certificates);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_moved_instance_serves_despite_a_stale_dns_record_without_tls() {
    restart_at_a_new_address(Protection::None);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn without_dns_an_instance_rejoins_at_its_old_address_and_blames_dns_at_a_new_address() {
    let (mut fleet, leader, follower) = start(Protection::Certificates);
    // Followers connect to each other a second after their start.
    let connections = r#"emnetchain_raft_connections{kind="calls"}"#;
    fleet.running().for_each(|(_, instance)| instance.expect_metric(connections, 2.0));
    fleet.ids().into_iter().for_each(|id| fleet.net.lose_dns(id));
    fleet.take(follower).kill();
    fleet.start_one(follower);
    assert_serves_soon(&fleet, follower);
    // The fault is reported although the cluster has worked around it.
    let fault = format!(r#"emnetchain_raft_peer_fault{{fault="dns",peer="{follower}"}}"#);
    fleet.at(leader).expect_metric(&fault, 1.0);
    let (status, text) = fleet.at(leader).get("/readyz?verbose");
    assert!(status == 200 && text.contains("check the DNS server"), "{status}: {text}");
    fleet.net.heal(leader);
    eventually("the report ends with the fault", || {
        (!fleet.at(leader).get("/metrics").1.contains(&fault)).then_some(())
    });
    fleet.net.lose_dns(leader);

    fleet.take(follower).kill();
    fleet.renumber(follower);
    fleet.start_one(follower);
    expect_cause(&fleet, follower, "its name cannot be resolved");
    assert_serves_soon(&fleet, leader);
    fleet.net.heal(follower);
    assert_serves_soon(&fleet, follower);
}

/// The closed port simulates a NAT, whose source address does not lead back to the instance. Both
/// roles are tested, because only a former follower remembers another instance as the leader.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_unreachable_instance_reports_its_own_address_as_the_cause() {
    for was_leader in [false, true] {
        let (mut fleet, leader, follower) = start(Protection::Certificates);
        let moved = if was_leader { leader } else { follower };
        fleet.take(moved).kill();
        fleet.renumber(moved);
        fleet.net.close_port(moved, RAFT_PORT, Firewall::Drop);
        fleet.start_one(moved);
        expect_cause(&fleet, moved, &format!("that host{moved}.test:{RAFT_PORT} leads here"));
        fleet.net.heal(moved);
        assert_serves_soon(&fleet, moved);
    }
}
