//! Tests of how soon a dead leader is replaced, and that a live leader is not.

use super::*;
use crate::cluster::liveness::lease::LEASE;

#[tokio::test(start_paused = true)]
async fn a_killed_leader_is_replaced_before_its_lease_expires() {
    for seed in 61..66 {
        runtime::follow_seed(seed);
        let wires = Wires::default();
        let mut three = found(&wires, &[1, 2, 3]).await;
        lead(&three, 1).await;
        seconds(2.0).await;
        let killed = clock::now();
        drop(three.remove(0).stop());
        until("another one leads", || three.iter().any(|it| it.status().role == "leader")).await;
        let took = clock::now() - killed;
        assert!(took < LEASE, "{took:?} with seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_voter_that_cannot_reach_the_leader_does_not_depose_it() {
    runtime::follow_seed(66);
    let wires = Wires::default();
    let three = found_without_reports(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(2.0).await;
    let term = three[0].status().term;
    // Instance 2 loses its connections to the leader, and its new connections are refused.
    wires.0.lock().unwrap().listeners.remove(&address(1));
    wires.set_cut(2, 1, true);
    wires.set_cut(2, 1, false);
    let refused = "nothing listens there";
    until("it knows", || {
        three[1].write_delay_reason(PATIENCE).is_some_and(|it| it.contains(refused))
    })
    .await;
    seconds(5.0).await;
    assert_eq!((three[0].status().term, three[0].status().role), (term, "leader"));
}
