//! Addressed messages while the service is down, when no link can be opened and no key requested.

use super::{
    member_links::{SECOND, network},
    testbed::{AccessLine, Testbed},
    *,
};
use crate::base::limits::LINK_DELIVERY_TIMEOUT;

/// Returns a linked room in which nobody has sent a message.
fn room(members: usize, adjust: impl Fn(&mut JoinSettings)) -> Testbed {
    let mut area = network();
    for _ in 0..members {
        area.join(AccessLine::new(20, true), |settings| adjust(&mut settings.join));
    }
    area.wait_for_chain();
    area.pass(2 * SECOND);
    area
}

/// Returns a room of four without further links, whose nodes do not watch the members.
fn strangers() -> Testbed {
    room(4, |join| join.has_direct_links = false)
}

fn text(from: usize, to: usize, kind: &str) -> Vec<u8> {
    format!("private and {kind}, from {from} to {to}").into()
}

/// Kills the service, has one node send a message to another, and returns the losses.
fn send_in_outage(area: &mut Testbed, [from, to]: [usize; 2]) -> LossTally {
    area.internet.kill_service(u64::MAX);
    area.give(from, reliable(Some(area.id(to)), text(from, to, "reliable"), area.now));
    let time = area.wait_until("the flush ends", |area| {
        let mark = area.nodes[from].end_to_end_mark();
        area.nodes[from].try_flush_end_to_end(mark)
    });
    let losses = area.nodes[from].take_losses();
    let has_arrived = area.heard(to).contains(&text(from, to, "reliable"));
    assert_eq!(has_arrived, losses == LossTally::default(), "{losses:?}");
    assert!(time < if has_arrived { SECOND } else { LINK_DELIVERY_TIMEOUT + SECOND }, "{time:?}");
    losses
}

#[test]
fn in_a_room_of_16_messages_arrive_and_no_forwarder_holds_their_text() {
    exchange_in_room_of_16(true);
}

#[test]
fn in_a_room_of_16_without_direct_links_the_chain_carries_only_envelopes() {
    exchange_in_room_of_16(false);
}

/// Has every member of a room whose service is down send to another member.
fn exchange_in_room_of_16(has_direct_links: bool) {
    const MEMBERS: usize = 16;
    let mut area = room(MEMBERS, |join| {
        (join.watches_members, join.has_direct_links) = (true, has_direct_links);
    });
    let asks_for_keys = area.requests.iter().any(|(.., it)| it.contains("\"KEYS\""));
    assert!(!asks_for_keys, "fetching every certificate would be quadratic");
    area.internet.kill_service(u64::MAX);
    area.pass(SECOND);
    // Each recipient is half the room away.
    let partner = |node| (node + MEMBERS / 2) % MEMBERS;
    for from in 0..MEMBERS {
        let to = partner(from);
        let (id, bytes) = (Some(area.id(to)), &text(from, to, "unreliable"));
        area.give(from, Input::Unreliable { to: id, bytes });
        area.give(from, reliable(id, text(from, to, "reliable"), area.now));
    }
    // A receipt makes the forwarders drop a payload, so they are inspected all along.
    let mut envelopes = 0;
    let time = area.wait_until("all are delivered", |area| {
        for payload in area.nodes.iter_mut().flat_map(|node| node.messaging.logs().payloads()) {
            assert!(!payload.windows(7).any(|it| it == b"private"));
            envelopes += 1;
        }
        area.nodes.iter_mut().all(|node| node.try_flush_end_to_end(1))
    });
    assert!(time < 2 * SECOND && envelopes > 0, "{time:?}");
    for to in 0..MEMBERS {
        let mut heard = area.heard(to);
        heard.sort();
        assert_eq!(heard, ["reliable", "unreliable"].map(|kind| text(partner(to), to, kind)));
        assert_eq!(area.nodes[to].take_losses(), LossTally::default());
    }
}

#[test]
fn a_member_that_was_listed_once_stays_reachable() {
    let mut area = strangers();
    area.nodes[0].query_members(MemberQueryKind::Members, area.now);
    area.give(0, Input::Timeout);
    area.pass(SECOND);
    assert_eq!(send_in_outage(&mut area, [0, 3]), LossTally::default());
}

#[test]
fn the_host_stays_reachable_for_a_node_that_has_asked_who_it_is() {
    let mut area = strangers();
    area.nodes[3].query_members(MemberQueryKind::Host, area.now);
    area.give(3, Input::Timeout);
    area.pass(SECOND);
    assert_eq!(send_in_outage(&mut area, [3, 0]), LossTally::default());
}

#[test]
fn a_member_that_was_heard_stays_reachable() {
    for is_reliable in [false, true] {
        let mut area = strangers();
        match is_reliable {
            true => area.broadcast(3, b"hello"),
            false => area.give(3, Input::Unreliable { to: None, bytes: b"hello" }),
        }
        // That outlasts the history.
        area.pass(45 * SECOND);
        assert_eq!(send_in_outage(&mut area, [0, 3]), LossTally::default());
    }
}

#[test]
fn a_message_for_a_stranger_is_lost_rather_than_sent_unsealed() {
    let losses = send_in_outage(&mut strangers(), [0, 3]);
    assert_eq!(losses, LossTally { lost: 1, ..LossTally::default() });
}
