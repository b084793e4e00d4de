//! Bootstrapping, joining and restarting, and the data directories that are refused.

use openraft::async_runtime::WatchReceiver as _;

use super::*;
use crate::{
    base::ids::StoreId,
    registry::Registry,
    storage::raft_types::{LeaderId, LogId},
};

fn stores(instance: &Instance) -> Vec<Option<StoreId>> {
    instance.members().values().map(|member| member.store).collect()
}

#[tokio::test(start_paused = true)]
async fn listed_instances_wait_for_each_other_and_bootstrap_one_cluster() {
    runtime::follow_seed(1);
    let (wires, ids) = (Wires::default(), [1, 2, 3]);
    let mut three = Vec::new();
    for id in [1, 2] {
        three.push(Instance::start(&wires, Given::with(id, &ids)).await);
    }
    seconds(5.0).await;
    for instance in &three {
        let told = instance.says();
        assert_says(&told, &["waiting for 3 (host-3:7000): ", "Connection refused"]);
        let trouble = instance.unready_reason().unwrap();
        assert_says(&trouble, &["the cluster has no leader that contacts this instance"]);
        let status = instance.status();
        assert_eq!((status.leader, status.members.len(), status.role), (None, 0, "learner"));
        assert_eq!(status.failure_tolerance(), None);
        assert!(!instance.may_vote() && !instance.serves());
    }
    three.push(Instance::start(&wires, Given::with(3, &ids)).await);
    until("all serve", || three.iter().all(Instance::serves)).await;

    let expected: Vec<_> = three.iter().map(|it| Some(it.handshaker.store())).collect();
    let history = three[0].view().read(Registry::history);
    assert!(history.is_some());
    for instance in &three {
        assert_eq!(stores(instance), expected, "each is named with its store");
        assert_eq!(instance.view().read(Registry::history), history);
        until("the settings hold", || instance.view().read(|it| *it.policy() == policy())).await;
        assert_eq!(instance.life(), 1);
        assert_eq!(
            (instance.unready_reason(), instance.write_delay_reason(Duration::ZERO)),
            (None, None)
        );
        assert!(instance.may_vote());
        assert_eq!(instance.member(2).unwrap().raft_addr, "host-2:7000");
    }
}

/// If the ids differed, the leader would truncate a follower's bootstrap entry. A power cut at that
/// moment would leave the follower without a membership.
#[tokio::test(start_paused = true)]
async fn the_founding_entry_has_one_id_wherever_it_is_written() {
    for (seed, order) in (40..).zip([[1, 2, 3], [3, 2, 1], [2, 1, 3], [3, 1, 2]]) {
        runtime::follow_seed(seed);
        let wires = Wires::default();
        let mut three = Vec::new();
        for id in order {
            three.push(Instance::start(&wires, Given::with(id, &[1, 2, 3])).await);
        }
        let mut seen = Vec::new();
        until("all serve", || {
            for instance in &three {
                let states = instance.raft.metrics();
                seen.extend(*states.borrow_watched().membership_config.log_id());
            }
            three.iter().all(Instance::serves)
        })
        .await;
        seen.dedup();
        assert_eq!(seen, [LogId::new(LeaderId { term: 0, node_id: 0 }, 0)], "order {order:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_instance_keeps_its_data_and_begins_a_new_incarnation() {
    runtime::follow_seed(2);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    three[0].write(vec![add_peer(1)]).await;
    let history = three[0].view().read(Registry::history);
    for id in [3, 2, 1] {
        let disk = three.pop().unwrap().stop();
        let given = Given::with(id, &[1, 2, 3]).on(disk);
        three.insert(0, Instance::start(&wires, given).await);
        until("it serves again", || three[0].serves()).await;
        assert_eq!((three[0].says().as_str(), three[0].life()), ("", 2));
        until("it has everything", || {
            three[0].view().read(|registry| registry.totals().peers) == 1
        })
        .await;
        assert_eq!(three[0].view().read(Registry::history), history);
    }
}

#[tokio::test(start_paused = true)]
async fn a_sole_instance_leads_and_records_its_configured_address() {
    runtime::follow_seed(3);
    let wires = Wires::default();
    let alone = Instance::start(&wires, Given::alone(1)).await;
    until("it serves", || alone.serves()).await;
    let store = Some(alone.handshaker.store());
    assert_eq!(alone.member(1), Some(Member { store, ..Member::at("host-1:7000") }));
    let membership = alone.raft.metrics().borrow_watched().membership_config.clone();
    assert_eq!(membership.log_id().unwrap().index, 0, "the founding entry says all of it");
    let status = alone.status();
    assert_eq!(
        (status.role, status.leader, status.failure_tolerance()),
        ("leader", Some(alone.id), Some(0))
    );
    assert_eq!((alone.unready_reason(), alone.step_down().await), (None, None));
    let mut disk = alone.stop();
    for (started, reached) in [("", "host-1:7000"), ("new:7000", "new:7000")] {
        let founding = Bootstrap::Alone(Member::at(started));
        let given = Given { founding, ..Given::alone(1) };
        let alone = Instance::start(&wires, given.on(disk)).await;
        until("it serves", || alone.serves()).await;
        assert_eq!(alone.member(1), Some(Member { store, ..Member::at(reached) }));
        disk = alone.stop();
    }
}

/// Accepting any of these data directories would lose votes, or merge two histories.
#[tokio::test(start_paused = true)]
async fn a_lost_rolled_back_or_foreign_data_directory_stops_the_instance() {
    runtime::follow_seed(4);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    let older = three[2].disk.copy();
    three[0].write((0..50).map(add_peer).collect()).await;
    until("the third has it", || {
        three[2].status().applied_index == three[0].status().applied_index
    })
    .await;
    seconds(2.0).await;
    let disk = three.pop().unwrap().stop();

    let other = Instance::start(&Wires::default(), Given::alone(4)).await;
    until("the other one serves", || other.serves()).await;
    let foreign = other.stop();
    for (given, words) in [
        (Given::with(3, &[1, 2, 3]), "the disk was lost or replaced"),
        (Given::with(3, &[1, 2, 3]).on(older), "the data directory is an older copy"),
        (Given::with(4, &[1, 2, 3]).on(foreign), "bootstrapped separately and must not merge"),
    ] {
        let it = Instance::start(&wires, given).await;
        until(words, || it.why_ended().is_some()).await;
        assert_says(&it.why_ended().unwrap(), &[words]);
        assert!(!it.serves());
        it.stop();
        for other in &three {
            assert!(other.serves() && other.unready_reason().is_none(), "it did no harm: {words}");
        }
    }
    // A member list that names an instance which this cluster never had is refused too.
    let founding = Given::with(3, &[1, 2, 3, 9]).founding;
    let it = Instance::start(&wires, Given { founding, ..Given::with(3, &[]) }.on(disk)).await;
    until("it is refused", || it.why_ended().is_some()).await;
    let words = "names instance 9 (host-9:7000), which was never a member of this cluster";
    assert_says(&it.why_ended().unwrap(), &[words]);
    let disk = it.stop();
    let it = Instance::start(&wires, Given::with(3, &[1, 2, 3]).on(disk)).await;
    until("the right one is taken", || it.serves()).await;
}

/// The newcomer's log is empty, so it finds the members only through its configured list.
#[tokio::test(start_paused = true)]
async fn a_new_instance_waits_until_it_is_added_and_joins_as_a_learner() {
    runtime::follow_seed(5);
    use crate::cluster::membership::change::Change;
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    let newcomer = Instance::start(&wires, Given::with(4, &[1, 2, 3])).await;
    seconds(3.0).await;
    assert_says(&newcomer.says(), &["waiting to be added to the cluster", "cluster add 4="]);
    assert!(!newcomer.serves() && !newcomer.handshaker.gate().is_open());
    let (instance, member) = (newcomer.id, Member::at(address(4)));
    three[0].change(Change::Add { instance, member }).await.unwrap();
    until("it serves", || newcomer.serves()).await;
    assert_eq!(newcomer.status().role, "learner");
    assert!(!newcomer.may_vote(), "its store is not recorded yet");
    let disk = newcomer.stop();
    // A learner with an empty disk is refused: it has lost no vote, but it has lost acknowledged
    // entries.
    let empty = Instance::start(&wires, Given::with(4, &[1, 2, 3])).await;
    until("it is refused", || empty.why_ended().is_some()).await;
    empty.stop();
    let same = Instance::start(&wires, Given::with(4, &[1, 2, 3]).on(disk)).await;
    until("its own disk is taken", || same.serves()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_cluster_that_missed_its_first_upgrade_makes_up_for_it_within_seconds() {
    runtime::follow_seed(6);
    let (wires, ids, mut three) = (Wires::default(), [1, 2, 3], Vec::new());
    // The latency leaves time for a cut between the first election and the upgrade.
    wires.set_round_trip(&ids, 40);
    for id in ids {
        three.push(Instance::start(&wires, Given::with(id, &ids)).await);
    }
    let leader = || three.iter().find(|it| it.status().role == "leader");
    until("an instance leads", || leader().is_some()).await;
    let leader = leader().unwrap();
    let away = leader.id.0 % 3 + 1;
    ids.into_iter().for_each(|id| wires.set_apart(away, id, true));
    until("the leader serves", || leader.serves()).await;
    let rules = || leader.view().read(|registry| registry.rules());
    assert!(rules() < Rules::NEWEST, "the cut came too late");
    ids.into_iter().for_each(|id| wires.set_apart(away, id, false));
    seconds(15.0).await;
    assert_eq!(rules(), Rules::NEWEST);
}
