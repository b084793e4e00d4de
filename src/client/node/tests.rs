//! The handles refuse an oversized argument without copying it.

use std::{assert_matches, net::TcpListener, time::Duration};

use super::Node;
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _, Part},
        network::IpNetwork,
        room::RoomError,
    },
    client::{JoinFailed, SendError, ServiceUrl},
    fuzz::memory::peak_of,
};

async fn refuse_options(url: &str, huge: &str) {
    let builder = || Node::builder(url);
    for builder in [builder().name(huge), builder().data(huge), builder().token(huge)] {
        assert_matches!(builder.join().await, Err(JoinFailed::TooMuch(_)));
    }
    for builder in [Node::builder(huge), builder().room(huge)] {
        assert_matches!(builder.join().await, Err(JoinFailed::Url(_)));
    }
    assert!(huge.parse::<ServiceUrl>().is_err() && huge.parse::<IpNetwork>().is_err());
}

async fn refuse_calls(node: &Node, huge: &str) {
    let other = MemberId::from_raw(7);
    for sent in [
        node.broadcast(huge).await,
        node.send_to(other, huge).await,
        node.send_to_neighbour(Part::Head, huge).await,
        node.try_broadcast(huge),
        node.try_send_to(other, huge),
        node.broadcast_unreliable(huge),
        node.send_unreliable_to(other, huge),
    ] {
        assert_matches!(sent, Err(SendError::TooLarge { size, .. }) if size == huge.len());
    }
    assert_eq!(node.set_state(0, 0, huge).await, Err(RoomError::TooLarge));
    assert_eq!(node.set_data(huge).await, Err(RoomError::TooLarge));
    assert_eq!(node.remove_member(other, huge, Duration::ZERO).await, Err(RoomError::TooLarge));
}

#[test]
fn an_argument_of_a_gibibyte_is_refused_at_once_and_without_a_copy() {
    // The system backs zeros with no memory.
    let huge = String::from_utf8(vec![0; 1 << 30]).unwrap();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = silent.local_addr().unwrap().to_string();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = runtime.block_on(Box::pin(Node::builder(&url).join())).unwrap();
    let times = [(); 3].map(|()| {
        let start = clock::now();
        let ((), peak) = peak_of(|| {
            runtime.block_on(Box::pin(refuse_options(&url, &huge)));
            runtime.block_on(Box::pin(refuse_calls(&node, &huge)));
        });
        assert!(peak < 4 << 20, "{peak}");
        clock::now() - start
    });
    assert!(times.iter().any(|time| *time < Duration::from_secs(1)), "{times:?}");
}
