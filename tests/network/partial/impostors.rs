//! A second machine starts with the settings of a running instance: a *twin* with an empty disk, or
//! a *copy* with the instance's data. The second machine must exit without disturbing the cluster.

use std::{process::Command, thread, time::Duration};

use emnetchain_common::base::clock;

use super::joins::visit;
use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection},
    },
    support::{Finish as _, eventually},
};

/// Longer than the instances take to report a partial failure.
const OBSERVED: Duration = Duration::from_secs(8);

/// Waits until the cluster is fully connected and can tolerate a failure. Returns the leader.
fn wait_healthy(fleet: &Fleet) -> u8 {
    let connections = r#"emnetchain_raft_connections{kind="calls"}"#;
    fleet.running().for_each(|(_, instance)| instance.expect_metric(connections, 2.0));
    eventually("the cluster tolerates a failure", || {
        let leader = fleet.leader()?;
        let metrics = fleet.at(leader).get("/metrics").1;
        metrics.contains("emnetchain_raft_failure_tolerance 1").then_some(leader)
    })
}

fn copy_data(fleet: &Fleet, from: u8, to: u8) {
    let [from, to] = [from, to].map(|id| fleet.disk(id).data());
    let copied = Command::new("cp").arg("-a").args([from, to]).finish();
    assert!(copied.status.success(), "{copied:?}");
}

fn refuse_twins_and_copies(mut fleet: Fleet) {
    let leader = wait_healthy(&fleet);
    let follower = fleet.others(leader)[0];
    for id in [leader, follower] {
        let [twin, quiet, busy] = [(); 3].map(|()| fleet.put_twin(id));
        copy_data(&fleet, id, quiet);
        let mut logs = vec![fleet.start_refused(quiet), fleet.start_refused(twin)];
        copy_data(&fleet, id, busy);
        assert_eq!(visit(fleet.at(id).chain(), || {}), Some(()));
        logs.push(fleet.start_refused(busy));
        for log in logs {
            assert!(log.contains(&format!("instance {id} is running elsewhere")), "{log}");
        }
    }
    thread::sleep(OBSERVED);
    wait_healthy(&fleet);
    for (id, instance) in fleet.running() {
        let (status, text) = instance.get("/readyz?verbose");
        assert!(status == 200 && !text.contains("check"), "instance {id}: {text}");
        assert!(!instance.log().contains("connected to the source address"), "instance {id}");
        assert_eq!(visit(instance.chain(), || {}), Some(()));
    }
    eventually("the follower may lead", || {
        (fleet.operate(leader, &["transfer-leader", &follower.to_string()]).0 == 0).then_some(())
    });
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn duplicate_instances_are_refused_in_a_cluster_with_dns_names_and_tls() {
    refuse_twins_and_copies(Fleet::start_named(Protection::Certificates));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn duplicate_instances_are_refused_in_a_cluster_with_ip_addresses_and_no_tls() {
    refuse_twins_and_copies(Fleet::start(3, Protection::None, Disks::Plain, &[]));
}

/// The old process's connections stay open at its peers, and the DNS keeps the old address.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_instance_that_returns_from_a_power_cut_is_not_mistaken_for_a_duplicate() {
    for was_leader in [false, true] {
        let mut fleet = Fleet::start_named(Protection::Certificates);
        let leader = wait_healthy(&fleet);
        let id = if was_leader { leader } else { fleet.others(leader)[0] };
        fleet.net.unplug(id);
        fleet.take(id).kill();
        fleet.renumber(id);
        fleet.net.plug_in(id);
        let began = clock::now();
        fleet.start_one(id);
        fleet.at(id).wait_ready();
        let time = clock::now() - began;
        eprintln!("=> instance {id} is ready after {time:.1?}");
        assert!(time <= Duration::from_secs(10), "{time:?}");
        assert_eq!(visit(fleet.at(id).chain(), || {}), Some(()));
    }
}
