//! Checks the manual's rules on which members must receive a message, in small real chains.

use std::{assert_matches, time::Duration};

use emnetchain::client::{DeliveryError, MemberId, NodeEvent, Part};
use futures_util::future::join_all;
use tokio::time::{interval, timeout};

use super::{
    messaging::{Stage, lines_of, receive, wait_for_link},
    *,
};
use crate::support::PATIENCE;

/// Starts `EMNetChain node` after `tip`.
async fn process_behind(stage: &Stage, tip: &emnetchain::client::Node) -> (Node, MemberId) {
    let process = Node::command(&stage.url, &[]);
    wait_for_link(tip, Part::Head).await;
    let id = process.hears("knows this node").rsplit(' ').next().unwrap().parse().unwrap();
    (process, id)
}

#[tokio::test]
async fn players_that_say_goodbye_and_quit_get_no_error() {
    let stage = Stage::new();
    let players = stage.chain::<4>().await.map(async |player| {
        player.broadcast("bye").await.unwrap();
        player.leave().await
    });
    assert_eq!(timeout(PATIENCE, join_all(players)).await.unwrap(), [Ok(()); 4]);
}

#[tokio::test]
async fn nodes_that_flush_before_they_read_miss_nothing() {
    let stage = Stage::new();
    let nodes = stage.chain::<3>().await.map(async |mut node| {
        node.broadcast(vec![7; 1_100_000]).await.unwrap();
        assert_eq!(node.flush().await, Ok(()));
        for _ in 0..2 {
            assert_eq!(receive(&mut node).await.1.len(), 1_100_000);
        }
        node
    });
    timeout(4 * PATIENCE, join_all(nodes)).await.unwrap();
}

#[tokio::test]
async fn a_node_that_only_sends_need_not_read() {
    let stage = Stage::new();
    let sender = stage.join().await;
    let mut publisher = stage.join_with(|it| it.receive(false).event_queue_bytes(0)).await;
    wait_for_link(&sender, Part::Head).await;
    sender.broadcast("for readers").await.unwrap();
    assert_eq!(sender.flush().await, Ok(()));
    sender.send_to(publisher.id().unwrap(), "for you").await.unwrap();
    assert_matches!(sender.flush().await, Err(DeliveryError::Lost { messages: 1, .. }));
    let mut events = std::iter::from_fn(|| publisher.try_next());
    assert!(!events.any(|it| matches!(it, NodeEvent::Message { .. } | NodeEvent::Gap { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn a_paused_node_misses_nothing_in_a_room_of_two() {
    let stage = Stage::new();
    let sender = stage.join().await;
    let (sleeper, _) = process_behind(&stage, &sender).await;
    sleeper.signal("STOP");
    let lines = Vec::from_iter((0..480).map(|number| format!("line {number}")));
    let mut ticker = interval(Duration::from_secs(1) / 60);
    for line in &lines {
        ticker.tick().await;
        sender.broadcast(line.clone()).await.unwrap();
    }
    assert_eq!(timeout(PATIENCE, sender.flush()).await, Ok(Ok(())));
    sleeper.signal("CONT");
    sleeper.hears("line 479");
    assert_eq!((lines_of(&sleeper, "line"), lines_of(&sleeper, "* missed")), (lines, vec![]));
    assert_eq!(sender.leave().await, Ok(()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn a_paused_node_gets_a_gap_for_a_sender_that_has_left_meanwhile() {
    let stage = Stage::new();
    let mut sender = stage.join_with(|it| it.watch_members(true)).await;
    let (sleeper, id) = process_behind(&stage, &sender).await;
    sleeper.signal("STOP");
    // Until then, a message could wait in the paused process's socket.
    while timeout(PATIENCE, sender.next()).await.unwrap().unwrap() != NodeEvent::Left(id) {}
    sender.broadcast("the last word").await.unwrap();
    assert_eq!(timeout(PATIENCE, sender.flush()).await, Ok(Ok(())));
    assert_eq!(sender.leave().await, Ok(()));
    sleeper.signal("CONT");
    sleeper.hears("* missed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "long"]
async fn a_message_for_an_absent_member_is_unconfirmed_and_arrives_once() {
    let stage = Stage::new();
    let mut sender = stage.join_with(|it| it.watch_delivery(true).watch_members(true)).await;
    let (sleeper, id) = process_behind(&stage, &sender).await;
    sleeper.signal("STOP");
    sender.send_to(id, "first").await.unwrap();
    let error = timeout(PATIENCE, sender.flush()).await.unwrap().unwrap_err();
    assert_matches!(error, DeliveryError::NotConfirmed { messages: 1, .. });
    assert!(!error.is_expected());

    let (mut has_left, mut unreached) = (false, None);
    while !has_left || unreached.is_none() {
        let event = timeout(PATIENCE, sender.next()).await.unwrap().unwrap();
        has_left |= event == NodeEvent::Left(id);
        if let NodeEvent::Unreached { to, messages, is_final, .. } = event {
            unreached = Some((to, messages, is_final));
        }
    }
    assert_eq!(unreached, Some((id, 1, false)));
    sender.send_to(id, "second").await.unwrap();
    assert!(sender.flush().await.unwrap_err().is_expected());

    sleeper.signal("CONT");
    sleeper.hears("second");
    assert_eq!(lines_of(&sleeper, "* from").len(), 2);
}
