//! The procedures of `deploy/kubernetes/README.md`.

use std::fs;

use serde_json::Value;

use super::{
    kubectl::Operator,
    process::{PROGRAM, Process},
    replace::voters,
};
use crate::support::{eventually, net::Access};

/// Installs the service, and links two clients.
fn install() -> Operator {
    let mut operator = Operator::new();
    operator.follow("Install");
    let [first, _second] = [(8, "first"), (9, "second")].map(|(site, name)| {
        Process::node(operator.set.net.add(site, Access::Home).command(PROGRAM), "host2.test", name)
    });
    first.wait_for_link("second");
    operator
}

fn lose_volume(operator: &mut Operator, ordinal: u8) {
    operator.set.pods.remove(&ordinal);
    fs::remove_dir_all(operator.set.storage(&format!("data-emnetchain-{ordinal}"))).unwrap();
}

/// Expects the pods, in order, to be the voters with these raft ids, and to have the clients.
fn expect_ids(operator: &mut Operator, ids: &[u64]) {
    operator.set.wait_ready();
    for (ordinal, id) in (1..).zip(ids) {
        let ask = format!("kubectl exec emnetchain-{ordinal} -- EMNetChain cluster status --json");
        let status = eventually("the pod knows the voters", || {
            let status: Value = serde_json::from_str(&operator.run(&ask)).unwrap();
            (voters(&status) == ids.iter().copied().collect()).then_some(status)
        });
        assert_eq!(status["node"], *id);
        assert_eq!(status["chains"]["clients"], 2);
    }
}

#[test]
#[ignore = "needs root, bwrap, python3"]
fn a_pod_that_lost_its_volume_returns_by_one_command() {
    let mut operator = install();
    lose_volume(&mut operator, 2);
    operator.set.reconcile();
    operator.set.pods.get_mut(&2).unwrap().process.expect_exit(78);
    // An operator is slower than the leader's failure detector.
    std::thread::sleep(emnetchain::cluster::contact::LOST_AFTER);
    operator.follow("Replace a lost volume");
    expect_ids(&mut operator, &[1, 1_000_002, 3]);
    operator.run("kubectl exec emnetchain-2 -- EMNetChain config check");

    operator.follow("Change settings or certificates");
    operator.follow("Add an instance");
    expect_ids(&mut operator, &[1, 1_000_002, 3, 4]);
}

#[test]
#[ignore = "needs root, bwrap, python3"]
fn a_lost_quorum_is_restored_from_the_surviving_volume() {
    let mut operator = install();
    expect_ids(&mut operator, &[1, 2, 3]);
    lose_volume(&mut operator, 2);
    lose_volume(&mut operator, 3);
    operator.follow("Restore");
    expect_ids(&mut operator, &[1, 1_000_002, 1_000_003]);
}
