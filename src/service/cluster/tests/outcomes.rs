//! A failed change is reported as definite only if it can never take effect.

use std::assert_matches;

use super::*;
use crate::{
    cluster::membership::change::{Change, ChangeError},
    registry::{BackEndAction, BackEndCommand, StateBytes, queue::Queued},
};

/// Returns three instances, of which the first leads, and the queue of the third's proposer.
async fn with_proposer(wires: &Wires) -> (Vec<Instance>, mpsc::Sender<Queued>) {
    runtime::follow_seed(61);
    let three = found(wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let (sender, mut queue) = mpsc::channel(64);
    let proposer = three[2].proposer(Incarnation(three[2].life()));
    tokio::spawn(async move { proposer.run(&mut queue).await });
    seconds(1.0).await;
    (three, sender)
}

fn first_write(id: u64) -> Command {
    let action = BackEndAction::SetState { version: 0, data: StateBytes::default() };
    Command::BackEnd(Box::new(BackEndCommand::new(
        ChainName(format!("room{id}").into()),
        id,
        action,
    )))
}

#[tokio::test(start_paused = true)]
async fn a_command_for_a_dead_leader_takes_effect_under_the_next_leader() {
    let wires = Wires::default();
    let (mut three, queue) = with_proposer(&wires).await;
    three.remove(0).stop();
    assert_eq!(three[1].submit(&queue.downgrade(), first_write(1)).await, Ok(()));
    assert_matches!(three[1].view().order_result(1), Some(Ok(_)));
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_only_a_command_that_was_sent_has_an_unknown_outcome() {
    let wires = Wires::default();
    let (three, sender) = with_proposer(&wires).await;
    let queue = sender.downgrade();
    (1..=2).for_each(|other| wires.set_apart(3, other, true));
    let (sent, held_back) = tokio::join!(three[2].submit(&queue, first_write(1)), async {
        seconds(0.35).await;
        three[2].submit(&queue, first_write(2)).await
    });
    assert_matches!(sent, Err(ChangeError::Unknown(_)));
    assert_matches!(held_back, Err(ChangeError::NoMajority(_)));
    (1..=2).for_each(|other| wires.set_apart(3, other, false));
    seconds(10.0).await;
    assert_eq!(three[2].submit(&queue, first_write(3)).await, Ok(()));
    assert_eq!(three[2].view().order_result(2), None);
}

#[tokio::test(start_paused = true)]
async fn a_forwarded_change_with_an_unknown_outcome_is_not_reported_as_refused() {
    runtime::follow_seed(62);
    let wires = Wires::default();
    let five = found(&wires, &[1, 2, 3, 4, 5]).await;
    lead(&five, 1).await;
    seconds(1.0).await;
    // The leader appends the change and replicates it to the follower, but to no majority.
    for (near, far) in [1, 2].into_iter().flat_map(|near| (3..=5).map(move |far| (near, far))) {
        wires.set_apart(near, far, true);
    }
    let add = Change::Add { instance: InstanceId(6), member: Member::at(address(6)) };
    let outcome = five[1].change(add).await;
    assert!(five[1].member(6).is_some(), "the change is in the log");
    assert_matches!(outcome, Err(ChangeError::Unknown(_)));
}
