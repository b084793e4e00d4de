//! A panic in a node's task is reported as `Crashed`. Only a debug build can inject it.
#![cfg(debug_assertions)]

use emnetchain::client::{
    DeliveryError, MemberId, MembersError, Node, NodeEvent, RoomError, SendError, Trouble,
};

#[tokio::test]
async fn after_a_panic_in_a_node_its_last_event_and_calls_say_crashed() {
    let mut node = Node::builder("127.0.0.1:9/emnetchain-test-crash").join().await.unwrap();
    let Some(NodeEvent::Refused(trouble)) = node.next().await else { panic!("no last event") };
    assert_eq!(trouble.code, Trouble::CRASHED);
    assert!(trouble.text.contains("the node has crashed: a planted crash"), "{trouble}");
    assert!(node.next().await.is_none());

    let other: MemberId = "n2".parse().unwrap();
    assert_eq!(node.joined().await, Err(SendError::Crashed));
    assert_eq!(node.linked().await, Err(SendError::Crashed));
    assert_eq!(node.broadcast("hello").await, Err(SendError::Crashed));
    assert_eq!(node.send_to(other, "hello").await, Err(SendError::Crashed));
    assert_eq!(node.broadcast_unreliable("hello"), Err(SendError::Crashed));
    assert_eq!(node.members().await, Err(MembersError::Crashed));
    assert_eq!(node.set_data("busy").await, Err(RoomError::Crashed));
    assert_eq!(node.flush_to(other).await, Err(DeliveryError::Crashed));
    assert_eq!(node.flush().await, Err(DeliveryError::Crashed));
    assert_eq!(node.leave().await, Err(DeliveryError::Crashed));
}
