//! Clusters whose rules are too old to serve under, and peers whose release is too old.

use super::*;
use crate::{
    base::ids::HistoryId,
    cluster::{refusals::Unanswered, rpc::PeerRefusal},
    registry::Registry,
};

fn rules(instance: &Instance) -> Rules {
    instance.view().read(Registry::rules)
}

/// Returns the settings of an instance that supports rules up to `newest`, and raises none itself.
fn of_release(newest: Rules, given: Given) -> Given {
    let rules = RulesOptions { newest, ..RulesOptions::default() };
    Given { rules, only_replicates: true, ..given }
}

/// Starts a cluster that instance 1 leads. Its members support rules version 13, as 0.7.0 does, and
/// `in_force` is in force.
async fn cluster_at(in_force: Rules, wires: &Wires, ids: &[u64]) -> Vec<Instance> {
    let mut all = Vec::new();
    for id in ids {
        all.push(Instance::start(wires, of_release(Rules::V13, Given::with(*id, ids))).await);
    }
    let commands = vec![
        Command::UpgradeRules { rules: in_force },
        Command::SetHistoryId { history: HistoryId(7) },
    ];
    all[leader(&all).await].write(commands).await;
    until("all have applied it", || all.iter().all(|it| rules(it) == in_force)).await;
    lead(&all, 1).await;
    all
}

/// Restarts the last instance with the current release, and moves it to the front.
async fn upgrade_last(all: &mut Vec<Instance>, wires: &Wires, ids: &[u64]) {
    let last = all.pop().unwrap();
    let given = Given::with(last.id.0, ids).on(last.stop());
    all.insert(0, Instance::start(wires, given).await);
}

#[tokio::test(start_paused = true)]
async fn a_rolling_upgrade_ends_at_rules_13_although_a_member_is_down() {
    for (seed, in_force) in [(71, Rules::V12), (72, Rules::V13)] {
        runtime::follow_seed(seed);
        let (wires, ids) = (Wires::default(), [1, 2, 3, 4, 5]);
        let mut four = cluster_at(in_force, &wires, &ids).await;
        drop(four.pop().unwrap().stop());
        for _ in 0..4 {
            upgrade_last(&mut four, &wires, &ids).await;
            until("it serves", || four[0].serves()).await;
            assert_eq!(rules(&four[0]), Rules::V13);
            assert!(four[0].view().read(|registry| registry.issuer().is_some()));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_cluster_at_rules_13_can_still_roll_back() {
    runtime::follow_seed(73);
    let (wires, ids) = (Wires::default(), [1, 2, 3]);
    let mut three = cluster_at(Rules::V12, &wires, &ids).await;
    for _ in ids {
        upgrade_last(&mut three, &wires, &ids).await;
        until("it serves", || three[0].serves()).await;
    }
    seconds(20.0).await;
    assert!(three.iter().all(|it| rules(it) == Rules::V13));
}

#[tokio::test(start_paused = true)]
async fn a_cluster_that_restarts_on_old_rules_goes_to_the_newest_rules() {
    runtime::follow_seed(74);
    let (wires, ids) = (Wires::default(), [1, 2, 3]);
    let old = cluster_at(Rules::V5, &wires, &ids).await;
    let mut three = Vec::new();
    for (id, disk) in ids.into_iter().zip(Vec::from_iter(old.into_iter().map(Instance::stop))) {
        three.push(Instance::start(&wires, Given::with(id, &ids).on(disk)).await);
    }
    until("all serve", || three.iter().all(Instance::serves)).await;
    until("all apply them", || three.iter().all(|it| rules(it) == Rules::NEWEST)).await;
}

#[tokio::test(start_paused = true)]
async fn old_rules_stay_until_a_quorum_is_known_to_support_newer_rules() {
    runtime::follow_seed(75);
    let (wires, ids) = (Wires::default(), [1, 2, 3, 4, 5]);
    let mut five = cluster_at(Rules::V12, &wires, &ids).await;
    [2, 3, 4].into_iter().for_each(|id| wires.set_apart(5, id, true));
    upgrade_last(&mut five, &wires, &ids).await;
    five[1].write(vec![add_peer(1)]).await;
    until("it replicates", || five[0].peers() == 1).await;
    seconds(5.0).await;
    assert_eq!((five[0].serves(), rules(&five[1])), (false, Rules::V12));
    assert_says(
        &five[0].blocked_upgrade_reason().unwrap(),
        &["is at rules version 12", "serves only from version 13", "2 (host-2:7000): no answer"],
    );
    wires.set_apart(5, 2, false);
    until("it serves", || five[0].serves()).await;
    assert_eq!((rules(&five[0]), five[0].blocked_upgrade_reason()), (Rules::V13, None));
}

#[tokio::test(start_paused = true)]
async fn an_instance_of_a_release_before_rules_13_is_refused_and_told_why() {
    runtime::follow_seed(76);
    let (wires, ids) = (Wires::default(), [1, 2, 3]);
    let mut three = found(&wires, &ids).await;
    lead(&three, 1).await;
    let given = Given::with(3, &ids).on(three.pop().unwrap().stop());
    let old = Instance::start(&wires, of_release(Rules::V12, given)).await;
    let told = "it refuses this instance: it runs a release that is too old";
    until("it is told", || old.unready_reason().is_some_and(|why| why.contains(told))).await;
    let refused = three[0].metrics.raft_refused.with_label_values(&[PeerRefusal::Version.as_str()]);
    until("it is counted", || refused.get() > 0).await;
    three[0].write(vec![add_peer(1)]).await;
    seconds(5.0).await;
    assert_eq!((three[1].peers(), old.peers()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn a_search_does_not_ask_an_earlier_release_and_waits_two_seconds_for_a_silent_instance() {
    runtime::follow_seed(77);
    let (wires, ids) = (Wires::default(), [1, 2, 3, 4, 5]);
    let mut five = cluster_at(Rules::V13, &wires, &ids).await;
    upgrade_last(&mut five, &wires, &ids).await;
    upgrade_last(&mut five, &wires, &ids).await;
    until("both serve", || five[..2].iter().all(Instance::serves)).await;
    wires.silence(InstanceId(3));
    let start = clock::now();
    let answers = five[0].find_refusals("ada").await;
    assert!(clock::now() - start <= Duration::from_millis(2001));
    let answers = Vec::from_iter(answers.into_iter().map(|(id, answer)| (id.0, answer.err())));
    let (old, late) = (Some(Unanswered::OldRelease), Some(Unanswered::Late));
    assert_eq!(answers, [(4, None), (1, old), (2, old), (3, late), (5, None)]);
}
