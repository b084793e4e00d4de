//! Recovery from an outage of the node's own network, and the load on a service that is down.

use super::{
    joining::{HELLO, Newcomer, WELCOME, instance},
    *,
};

/// Gives a side a neighbour that answers once.
fn link(node: &mut Newcomer, part: Part) {
    let from = SocketAddr::from(([198, 51, 100, 1], 1 + part as u16));
    node.reply(&format!(r#"{{"msg":"CONNECT","part":"{part}","ip":"{from}","link":5}}"#));
    let micros = node.core.links.micros();
    let link = node.core.links.datagram_link(part);
    let (to, time) = (link.local_tag, link.stamp(micros));
    let payload = LinkPayload::HelloAck(HelloBody { from: Tag(7), leave_id: LeaveId(9), time });
    node.input(Input::Datagram { socket: part, from, bytes: &Datagram { to, payload }.to_bytes() });
    assert!(node.core.links()[part].is_some());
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
    assert!((0..300).any(|_| node.wait(10) == 1 && node.core.links() == Sides([None; 2])));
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
    for _ in 0..55 {
        node.wait(100);
        let now = node.core.now;
        node.core.links.datagram_link(Part::Head).mark_alive(now);
    }
    assert!(node.core.links()[Part::Tail].is_none() && node.core.status().trouble.is_none());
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
