//! Tests the sender's separate queue for each recipient, through the public API on real sockets.

use std::{assert_matches, pin::pin, time::Duration};

use emnetchain::client::{CloseMode, DeliveryError, MemberId, Node, SendError};
use futures_util::FutureExt as _;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

use super::messaging::{Stage, receive};
use crate::support::PATIENCE;

const MIB: usize = 1 << 20;

/// Fills the queue for a member that does not read, and returns how many messages that took.
async fn fill(sender: &Node, to: MemberId) -> usize {
    let linked = async {
        while !sender.link_stats().contains_key(&to) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, linked).await.expect("the link comes up");
    (0..100).take_while(|_| sender.try_send_to(to, vec![0; MIB]).is_ok()).count()
}

#[tokio::test]
async fn a_full_queue_blocks_only_the_calls_for_its_recipient() {
    let stage = Stage::new();
    let [mut third, sender] = stage.chain().await;
    let mut slow = stage.join_with(|it| it.event_queue_bytes(1)).await;
    let (slow_id, third_id) = (slow.id().unwrap(), third.id().unwrap());
    assert_eq!(fill(&sender, slow_id).await, 10);
    assert_eq!(sender.try_send_to(slow_id, "refused"), Err(SendError::Full));
    assert_eq!(sender.send_to(slow_id, "cancelled").now_or_never(), None);
    let stats = sender.link_stats()[&slow_id];
    assert_eq!(stats.queued_bytes, 10 * MIB as u64);
    assert!(stats.round_trip > Duration::ZERO && stats.loss < 1.0, "{stats:?}");

    let mut in_order = pin!(sender.send_to_in_order(slow_id, b"in order".into()));
    let mut waiting = pin!(sender.send_to(slow_id, "waiting"));
    let mut flush = pin!(sender.flush_to(slow_id));
    assert_eq!(in_order.as_mut().now_or_never(), None);
    assert_eq!(waiting.as_mut().now_or_never(), None);
    sender.try_send_to(third_id, "word").unwrap();
    sender.try_broadcast("all").unwrap();
    assert_eq!(receive(&mut third).await.1, b"word");
    assert_eq!(receive(&mut third).await.1, b"all");
    assert_eq!(timeout(PATIENCE, sender.flush_to(third_id)).await, Ok(Ok(())));
    assert_eq!(flush.as_mut().now_or_never(), None);

    let read = async {
        for _ in 0..10 {
            assert_eq!(receive(&mut slow).await.1.len(), MIB);
        }
        for text in ["in order", "all", "waiting"] {
            assert_eq!(receive(&mut slow).await.1, text.as_bytes());
        }
    };
    let calls = async { (in_order.await, waiting.await, flush.await) };
    assert_eq!(tokio::join!(calls, read).0, (Ok(()), Ok(()), Ok(())));
    assert_eq!(sender.link_stats()[&slow_id].queued_bytes, 0);
}

#[tokio::test]
async fn a_message_that_waited_for_queue_space_does_not_reach_a_restarted_recipient() {
    let (stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let secret = dir.path().join("secret");
    let [_third, sender] = stage.chain().await;
    let mut slow = stage.join_with(|it| it.secret_file(&secret).event_queue_bytes(1)).await;
    let to = slow.id().unwrap();
    fill(&sender, to).await;
    let mut old = pin!(sender.send_to(to, "old"));
    assert_eq!(old.as_mut().now_or_never(), None);
    slow.close(CloseMode::Detach, Duration::ZERO);
    // A restarted node may receive messages from up to a second before its start, so wait longer.
    sleep(Duration::from_secs(3)).await;

    let mut restarted = stage.join_with(|it| it.secret_file(&secret)).await;
    assert_eq!(timeout(4 * PATIENCE, old).await, Ok(Ok(())));
    sender.send_to(to, "new").await.unwrap();
    assert_eq!(receive(&mut restarted).await.1, b"new");
    let flushed = sender.flush_to(to).await;
    assert_matches!(flushed, Err(DeliveryError::NotConfirmed { messages: 11, .. }));
    assert_eq!(sender.flush_to(to).await, Ok(()));
}

#[tokio::test]
async fn neither_a_send_nor_a_flush_waits_for_an_absent_recipient() {
    let stage = Stage::new();
    let [_third, sender] = stage.chain().await;
    let mut absent = stage.join_with(|it| it.event_queue_bytes(1)).await;
    let to = absent.id().unwrap();
    fill(&sender, to).await;
    absent.close(CloseMode::Detach, Duration::ZERO);

    // Waiting for each backlog to expire would take two minutes.
    let calls = async {
        for _ in 0..30 {
            sender.send_to(to, vec![0; MIB]).await.unwrap();
        }
        sender.flush_to(to).await
    };
    let flushed = timeout(PATIENCE, calls).await.expect("no call waits");
    assert_matches!(flushed, Err(DeliveryError::NotConfirmed { messages: 40, .. }));
}
