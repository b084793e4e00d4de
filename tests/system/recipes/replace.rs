//! `cluster replace` and `health`, with plain processes on loopback.

use std::{collections::BTreeSet, fs, thread};

use emnetchain_service::cluster::liveness::lease::LOST_AFTER;
use serde_json::Value;

use super::files::items;
use crate::support::{
    Member, Service, chain,
    cluster::Cluster,
    eventually, free_address,
    operator::{done, operate, refused, run},
};

pub(crate) fn voters(status: &Value) -> BTreeSet<u64> {
    let voters = items(&status["members"]).filter(|member| member["voter"] == true);
    voters.map(|member| member["node"].as_u64().unwrap()).collect()
}

fn expect_voters(cluster: &Cluster, ids: [u64; 3]) {
    cluster.wait_ready();
    for instance in cluster.running() {
        let is_known = || (voters(&cluster.status(instance)) == ids.into()).then_some(());
        eventually("it knows the voters", is_known);
    }
}

fn lose_disk(cluster: &mut Cluster, instance: usize) {
    cluster.kill(instance);
    fs::remove_dir_all(cluster.data_dir(instance)).unwrap();
    thread::sleep(LOST_AFTER);
    cluster.wait_ready();
}

/// Starts an instance as it was configured. Its HTTP port is fixed, to outlast a change of id.
fn start(cluster: &mut Cluster, instance: usize) {
    let addresses = ["127.0.0.1:0", "127.0.0.1:0", &free_address().to_string()];
    let (dir, arguments) = (cluster.data_dir(instance), cluster.arguments(instance));
    cluster.put(instance, Service::try_start_at(addresses, &[], &dir, arguments).unwrap());
}

#[test]
fn replace_refuses_a_healthy_instance_and_bad_input() {
    let cluster = Cluster::start(&[]);
    for asked in cluster.ids() {
        for member in ["1", "2", "3"] {
            refused(cluster.at(asked), &["replace", member], &["is healthy"]);
        }
    }
    refused(cluster.at(1), &["replace", "7"], &["7 is not a member"]);
    let taken = format!("2={}", cluster.raft(3));
    refused(cluster.at(1), &["replace", &taken], &["address of instance 3"]);
    for words in [&["0"][..], &["two"], &["2=nowhere"], &["2", "--timeout", "soon"]] {
        assert_eq!(operate(cluster.at(1), &[&["replace"], words].concat()).0, 2, "{words:?}");
    }
    expect_voters(&cluster, [1, 2, 3]);
}

#[test]
fn without_a_quorum_health_fails_and_nothing_is_replaced() {
    let mut cluster = Cluster::start(&[]);
    assert_eq!(run(cluster.at(1), &["health"]), (0, "ready\n".to_owned()));
    cluster.kill(2);
    cluster.kill(3);
    eventually("health names the cause", || {
        let (code, output) = run(cluster.at(1), &["health"]);
        (code == 69 && output.contains("no majority")).then_some(())
    });
    refused(cluster.at(1), &["replace", "2"], &["nothing was changed"]);
}

#[test]
fn a_removed_instance_can_be_replaced_but_not_on_its_old_data() {
    let mut cluster = Cluster::start(&[]);
    let mut removed = cluster.take(2);
    done(cluster.at(1), &["remove", "2"]);
    cluster.wait_ready();
    eventually("it is removed", || (voters(&cluster.status(1)).len() == 2).then_some(()));
    refused(cluster.at(1), &["replace", "2"], &["replace 2=HOST:PORT"]);
    let member = format!("2={}", cluster.raft(2));
    refused(cluster.at(1), &["replace", &member, "--timeout", "1s"], &["timed out"]);
    assert!(removed.stop().success());
    assert!(!removed.log().contains("restarting under"));

    fs::remove_dir_all(cluster.data_dir(2)).unwrap();
    start(&mut cluster, 2);
    assert!(done(cluster.at(3), &["replace", "2"]).contains("1000002 votes"));
    expect_voters(&cluster, [1, 1_000_002, 3]);
    assert!(done(cluster.at(1), &["replace", "2"]).contains("already replaced by 1000002"));
}

/// In the last round, no id of the configuration or the certificates is a member any more.
#[test]
#[ignore = "long"]
fn every_instance_is_replaced_in_turn_without_new_certificates() {
    let mut cluster = Cluster::new(&[]);
    cluster.make_certificates();
    cluster.start_these(&[1, 2, 3]);
    cluster.wait_ready();
    let _tip = chain(cluster.at(1), &[1, 2, 3].map(Member));
    let mut ids = [1, 2, 3];
    for (lost, asked) in [(1, 2), (2, 3), (3, 1), (1, 2)] {
        let id = ids[lost - 1].to_string();
        lose_disk(&mut cluster, lost);
        let notice = format!("Instance {id} does not respond");
        eventually(&notice, || {
            let shows = |at| done(cluster.at(at), &["status"]).contains(&notice);
            cluster.running().into_iter().any(shows).then_some(())
        });
        if id == "1000001" {
            refused(cluster.at(asked), &["replace", "1"], &["cluster replace 1000001"]);
        }
        let status = cluster.try_start(lost).map_or_else(|(status, _)| status, |mut it| it.wait());
        assert_eq!(status.code(), Some(78), "an empty directory must not run as {id}");
        refused(cluster.at(asked), &["replace", &id, "--timeout", "0"], &["timed out"]);
        start(&mut cluster, lost);
        done(cluster.at(asked), &["replace", &id]);
        ids[lost - 1] += 1_000_000;
        expect_voters(&cluster, ids);
    }
    cluster.ids().for_each(|instance| cluster.kill(instance));
    cluster.start_these(&[1, 2, 3]);
    expect_voters(&cluster, [2_000_001, 1_000_002, 1_000_003]);
    cluster.assert_equal_registries();
    assert_eq!(cluster.status(1)["chains"]["clients"], 3);
}
