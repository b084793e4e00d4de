//! Clusters across regions. Connecting takes a round trip each for TCP, TLS and the handshake.

use super::*;
use crate::cluster::membership::change::Change;

/// Asserts that nothing changes in an idle cluster. Entries would renew the lease as well, and so
/// hide lost heartbeat responses.
async fn assert_stable_while_idle(instances: &[Instance], time: Duration) {
    seconds(2.0).await;
    let leader = &instances[leader(instances).await];
    let state = |it: &Instance| (it.status().term, it.life());
    let before: Vec<_> = instances.iter().map(state).collect();
    let (begun, index) = (clock::now(), leader.status().last_log_index);
    while clock::now() - begun < time {
        seconds(0.37).await;
        assert_eq!(instances.iter().map(state).collect::<Vec<_>>(), before);
        assert_eq!(instances.iter().find_map(|it| it.unready_reason()), None);
        let silence = leader.status().members.values().map(|it| it.silence.unwrap()).max();
        assert!(silence < Some(Duration::from_millis(300)), "{silence:?}");
    }
    assert!(leader.status().last_log_index <= index + 3, "it was idle");
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_keeps_its_leader() {
    assert_far_clusters_stable(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn an_idle_cluster_holds_no_election_in_five_minutes() {
    assert_far_clusters_stable(Duration::from_secs(300)).await;
}

async fn assert_far_clusters_stable(time: Duration) {
    for round_trip in [100, 300] {
        runtime::follow_seed(round_trip);
        let wires = Wires::default();
        wires.set_round_trip(&[1, 2, 3], round_trip);
        let three = found(&wires, &[1, 2, 3]).await;
        assert_stable_while_idle(&three, time).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_far_follower_keeps_its_clients() {
    for round_trip in [100, 300] {
        runtime::follow_seed(round_trip);
        let wires = Wires::default();
        wires.set_round_trip(&[3], round_trip);
        let three = found(&wires, &[1, 2, 3]).await;
        lead(&three, 1).await;
        three[2].write(vec![connect(3, 1)]).await;
        assert_stable_while_idle(&three, Duration::from_secs(8)).await;
        let with_clients = three[0].view().read(|it| it.instances_with_sessions());
        assert_eq!(with_clients, [(InstanceId(3), Incarnation(1))]);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "long"]
async fn a_far_cluster_bootstraps_and_replaces_a_killed_or_frozen_leader() {
    for seed in 0..12 {
        runtime::follow_seed(1000 * seed);
        let wires = Wires::default();
        let ids = &[1, 2, 3, 4, 5][..if seed % 3 == 0 { 5 } else { 3 }];
        wires.set_round_trip(ids, 300);
        let begun = clock::now();
        let mut all = found(&wires, ids).await;
        let bootstrap = clock::now() - begun;
        assert!(bootstrap < Duration::from_secs(15), "seed {seed}: {bootstrap:?}");
        let old = all.remove(leader(&all).await);
        if seed % 2 == 0 {
            old.stop();
        } else {
            old.process.pause();
        }
        let begun = clock::now();
        all[0].write(vec![add_peer(1)]).await;
        let failover = clock::now() - begun;
        assert!(failover < Duration::from_secs(5), "seed {seed}: {failover:?}");
        let term = all[0].status().term;
        seconds(5.0).await;
        assert!(all.iter().all(|it| it.status().term == term && it.life() == 1), "seed {seed}");
    }
}

/// Each change follows the last at once, so it meets a leader that knows nothing of its followers
/// yet.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn changes_of_a_far_cluster_succeed_at_the_first_attempt() {
    runtime::follow_seed(71);
    let wires = Wires::default();
    wires.set_round_trip(&[1, 2, 3, 4], 300);
    let mut all = found(&wires, &[1, 2, 3]).await;
    let transfer = |id| Change::TransferLeader(Some(InstanceId(id)));
    let add = Change::Add { instance: InstanceId(4), member: Member::at(address(4)) };
    for change in [transfer(1), transfer(3), add] {
        all[2].change(change).await.unwrap();
    }
    all.push(Instance::start(&wires, Given::with(4, &[1, 2, 3, 4])).await);
    until("the learner serves", || all[3].serves()).await;
    let (promote, remove) = (Change::Promote(InstanceId(4)), Change::Remove(InstanceId(1)));
    for change in [transfer(2), promote, transfer(4), transfer(1), remove] {
        let changed = all[2].change(change.clone()).await;
        assert!(changed.is_ok(), "{change:?}: {changed:?}");
    }
    assert_stable_while_idle(&all[1..], Duration::from_secs(5)).await;
}
