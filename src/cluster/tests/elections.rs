//! Elections: the time until another instance leads when the leader is gone, and when none does.

use super::*;
use crate::cluster::state::lease::LEASE;

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_killed_is_missed_before_its_lease_is_over() {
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
async fn a_voter_that_alone_cannot_reach_the_leader_topples_nothing() {
    runtime::follow_seed(66);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(2.0).await;
    let term = three[0].status().term;
    // What it has opened to the leader breaks, and new connections there are refused.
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

/// openraft never cancels a transfer, so the remaining follower has to win the old leader's vote.
#[tokio::test(start_paused = true)]
async fn a_transfer_to_a_dead_voter_ends_in_an_election() {
    runtime::follow_seed(67);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    drop(three.remove(2).stop());
    three[0].raft.trigger().transfer_leader(3).await.unwrap();
    until("the remaining follower leads", || three[1].status().role == "leader").await;
    three[0].write(vec![add_peer(1)]).await;
}
