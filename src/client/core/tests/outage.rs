//! Recovery from an outage of the node's own network, and the load on a service that is down.

use super::{
    joining::{HELLO, Newcomer, WELCOME, instance},
    *,
};

/// Tells the node's service client that a side has a link.
fn link(node: &mut Newcomer, part: Part) {
    node.reply(r#"{"msg":"PONG"}"#);
    node.core.service.handle_link_opened(part);
    node.core.service.handle_link_path(part, crate::client::LinkPath::Direct);
}

/// Tells it, two seconds later, that the link has timed out.
fn lose(node: &mut Newcomer, part: Part) {
    assert_eq!(node.wait(2000), 1);
    node.core.service.set_time(node.core.now);
    node.core.service.handle_link_closed(part);
    node.input(Input::Timeout);
}

fn joined() -> Newcomer {
    let mut node = Newcomer::new();
    node.accept(1, Alternatives::None, &[HELLO, WELCOME]);
    node.wait(10_000);
    node
}

/// Returns a node at the moment when it has timed out its only neighbour.
fn isolated() -> Newcomer {
    let mut node = joined();
    link(&mut node, Part::Tail);
    node.reflector = instance(9, 9);
    lose(&mut node, Part::Tail);
    node
}

/// Fails every connection at once for some seconds, and returns how many there were.
fn count_retries(node: &mut Newcomer, seconds: u64) -> usize {
    let before = node.connections.len();
    for _ in 0..seconds * 100 {
        if let Some(connection) = node.core.service.connection() {
            node.input(Input::Disconnected { connection, why: Some("no route".into()) });
        }
        node.wait(10);
    }
    node.connections.len() - before
}

#[test]
fn an_isolated_node_soon_replaces_a_silent_connection() {
    let mut node = isolated();
    assert_eq!((node.wait(1400), node.wait(1100)), (1, 2));
}

#[test]
fn a_node_with_a_link_waits_longer_for_its_instance() {
    let mut node = joined();
    link(&mut node, Part::Tail);
    link(&mut node, Part::Head);
    lose(&mut node, Part::Tail);
    node.wait(3500);
    assert!(node.core.status().trouble.is_none());
}

/// The tests' jitter is always one half.
#[test]
fn an_isolated_node_retries_often_and_only_for_a_while() {
    let mut node = isolated();
    count_retries(&mut node, 10);
    assert!((19..=21).contains(&count_retries(&mut node, 20)));
    count_retries(&mut node, 10);
    assert!((11..=13).contains(&count_retries(&mut node, 60)));
}

#[test]
fn a_node_that_lost_only_the_service_backs_off_fully() {
    let mut node = joined();
    count_retries(&mut node, 10);
    assert!((3..=5).contains(&count_retries(&mut node, 20)));
}

#[test]
fn a_changed_address_is_found_as_soon_as_the_network_is_back() {
    let mut node = isolated();
    node.wait(12_000);
    (node.reflector, node.ports) = (instance(3, 3478), [6000, 6001]);
    node.accept(1, Alternatives::None, &[HELLO]);
    let ports =
        Part::BOTH.map(|part| node.core.service.network().sockets[part].address.unwrap().port());
    assert_eq!(ports, [6000, 6001]);
}
