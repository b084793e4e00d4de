//! A replica whose registry has diverged from the other replicas.

use std::process::Command;

use crate::{
    corrupt_registry::make_registry_wrong,
    replicas::{Cluster, chain_through},
    support::{Client, Member, eventually, told},
};

const DIFFERS: &str = "emnetchain_replicas_differ";

/// Stops an instance and alters its registry, so that the registry no longer matches the log.
fn damage(cluster: &mut Cluster, id: usize, source: [u8; 4]) {
    cluster.take(id).stop();
    make_registry_wrong(&cluster.data_dir(id), id, source.into());
}

/// Waits until an instance reports that it is not ready because of a divergence, for reason `why`.
fn expect_out_of_service(cluster: &Cluster, id: usize, why: &str) {
    eventually("it has left service", || {
        let (status, said) = cluster.at(id).get("/readyz");
        (status == 503 && said.contains(why) && said.contains("at entry")).then_some(())
    });
    cluster.at(id).expect_metric(DIFFERS, 1.0);
}

fn expect_in_service(cluster: &Cluster, id: usize) {
    eventually("it is in service", || cluster.is_ready(id).then_some(()));
    cluster.at(id).expect_metric(DIFFERS, 0.0);
}

#[test]
#[ignore = "slow"]
fn a_replica_that_differs_from_the_majority_serves_no_clients() {
    let members = [0, 1, 2, 3].map(Member);
    let mut cluster = Cluster::start(&[]);
    let tip = chain_through(&members[..3], || cluster.at(1));
    let wrong = cluster.followers()[0];
    damage(&mut cluster, wrong, [192, 0, 2, 1]);
    cluster.start_these(&[wrong]);
    expect_out_of_service(&cluster, wrong, "differs from that of a majority");
    let log = cluster.at(wrong).expect_log("leaving service");
    assert_eq!(log.matches("leaving service").count(), 1, "{log}");

    // The diverged replica still votes: with one healthy instance, it forms a quorum.
    let other = cluster.ids().find(|id| *id != wrong && *id != leader_of(&cluster)).unwrap();
    cluster.kill(other);
    let healthy = cluster.ids().find(|id| *id != wrong && *id != other).unwrap();
    expect_in_service(&cluster, healthy);
    let mut newcomer = Client::say(cluster.at(healthy).chain(), members[3].connect());
    assert_eq!(newcomer.object(), told("tail", &members[2].head()));
    drop(tip);
    expect_out_of_service(&cluster, wrong, "differs from that of a majority");

    // The diverged replica cannot stay the leader.
    cluster.start_these(&[other]);
    expect_in_service(&cluster, other);
    let mut transfer = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    transfer.args(["cluster", "transfer-leader", &wrong.to_string()]).env_clear();
    transfer.args(["--http-addr", &cluster.at(healthy).address("HTTP").to_string()]);
    // Ignore the result: the replica may step down before the command sees that it leads.
    drop(transfer.output().unwrap());
    eventually("another one leads, and all of them know", || {
        let leader = |id: &usize| cluster.status(*id)["leader"].as_u64();
        let leaders: Vec<_> = cluster.running().iter().map(leader).collect();
        let is_healthy = leaders[0].is_some_and(|leader| leader != wrong as u64);
        (is_healthy && leaders.iter().all(|leader| *leader == leaders[0])).then_some(())
    });
}

fn leader_of(cluster: &Cluster) -> usize {
    let leads = |id: &usize| cluster.status(*id)["role"] == "leader";
    eventually("one leads", || cluster.running().into_iter().find(leads))
}

#[test]
#[ignore = "long"]
fn differing_replicas_serve_no_clients_until_a_quorum_agrees() {
    let members = [0, 1, 2].map(Member);
    let mut cluster = Cluster::start(&[]);
    drop(chain_through(&members, || cluster.at(1)));
    let [absent, wrong] = cluster.followers()[..] else { panic!("there are two followers") };
    let right = cluster.leader();
    cluster.take(absent).stop();
    damage(&mut cluster, wrong, [192, 0, 2, 1]);
    cluster.start_these(&[wrong]);
    expect_out_of_service(&cluster, wrong, "no quorum has the same");
    expect_out_of_service(&cluster, right, "no quorum has the same");
    let mut client = Client::say(cluster.at(right).chain(), members[1].connect());
    client.expect_end();

    cluster.start_these(&[absent]);
    expect_in_service(&cluster, right);
    expect_in_service(&cluster, absent);
    expect_out_of_service(&cluster, wrong, "differs from that of a majority");
    let mut client = Client::say(cluster.at(right).chain(), members[1].connect());
    let all = told("tail", &members[0].head()) + &told("head", &members[2].tail());
    assert_eq!(client.rest(), all);
}
