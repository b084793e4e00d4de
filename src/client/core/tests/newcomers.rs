//! The order of a newcomer's `Joined` and its first messages, at a member whose connection to the
//! service lags.

use super::{
    testbed::{AccessLine, Testbed},
    *,
};

const SECOND: Duration = Duration::from_secs(1);

/// The nodes, in the order of the chain.
const READER: usize = 0;
const MIDDLE: usize = 1;
const NEWCOMER: usize = 2;

fn testbed() -> Testbed {
    let mut area = Testbed::new(true, "emnet://a.test");
    area.internet.paths.delay = Some(1);
    area
}

/// Returns a room whose third node has just linked. The service takes `lag` ms to reach the reader.
fn room(mut area: Testbed, is_watching: bool, lag: u64) -> Testbed {
    area.join(AccessLine::new(2, true), |settings| settings.join.watches_members = is_watching);
    area.join(AccessLine::new(2, true), |_| {});
    area.pass(3 * SECOND);
    area.events.clear();
    area.internet.line_of(READER).one_way = lag;
    area.join(AccessLine::new(2, true), |_| {});
    area.until(|area| area.nodes[NEWCOMER].links()[Part::Tail].is_some());
    area
}

fn id(area: &Testbed, node: usize) -> MemberId {
    area.nodes[node].status().id.unwrap().parse().unwrap()
}

fn broadcast_unreliably(area: &mut Testbed, node: usize, text: &str) {
    area.give(node, Input::Unreliable { to: None, bytes: text.as_bytes() });
}

/// Returns the reader's messages, and its `Joined` and `Left` events.
#[expect(clippy::wildcard_enum_match_arm, reason = "the other events have no promised order")]
fn heard(area: &Testbed) -> Vec<&str> {
    let own = area.events.iter().filter(|it| it.1 == READER);
    let texts = own.filter_map(|(_, _, event)| match event {
        NodeEvent::Message { bytes, .. } => str::from_utf8(bytes).ok(),
        NodeEvent::Joined(_) => Some("joined"),
        NodeEvent::Left(_) => Some("left"),
        _ => None,
    });
    texts.collect()
}

fn until_heard(area: &mut Testbed, text: &str) -> Duration {
    area.until(|area| heard(area).contains(&text))
}

#[test]
fn unreliable_messages_wait_for_their_senders_joined_and_delay_no_other_sender() {
    let mut area = room(testbed(), true, 400);
    broadcast_unreliably(&mut area, NEWCOMER, "first");
    broadcast_unreliably(&mut area, NEWCOMER, "second");
    area.pass(SECOND / 20);
    broadcast_unreliably(&mut area, MIDDLE, "other");
    assert!(until_heard(&mut area, "second") < SECOND / 2);
    assert_eq!(heard(&area), ["other", "joined", "first", "second"]);
}

#[test]
fn a_sender_waits_once_for_two_seconds_if_the_service_does_not_answer() {
    let mut area = room(testbed(), true, 10_000);
    broadcast_unreliably(&mut area, NEWCOMER, "first");
    let wait = until_heard(&mut area, "first");
    assert!((2 * SECOND..2 * SECOND + SECOND / 20).contains(&wait), "{wait:?}");
    area.give(NEWCOMER, reliable(None, "second".into(), area.now));
    assert!(until_heard(&mut area, "second") < SECOND / 20);
    assert_eq!(heard(&area), ["first", "second"]);
}

#[test]
fn nothing_waits_at_a_node_that_does_not_watch_or_is_refused_the_list() {
    for is_watching in [false, true] {
        let area = testbed();
        if is_watching {
            area.internet.service.hide_members();
        }
        let mut area = room(area, is_watching, 400);
        broadcast_unreliably(&mut area, NEWCOMER, "unreliable");
        area.give(NEWCOMER, reliable(Some(id(&area, READER)), "reliable".into(), area.now));
        area.pass(SECOND / 10);
        assert_eq!(heard(&area), ["unreliable", "reliable"], "{is_watching}");
    }
}

#[test]
fn reliable_messages_and_their_flush_wait_for_the_senders_joined() {
    let mut area = room(testbed(), true, 400);
    let reader = id(&area, READER);
    for (to, text) in [(None, "first"), (Some(reader), "second"), (None, "third")] {
        area.give(NEWCOMER, reliable(to, text.into(), area.now));
    }
    area.pass(SECOND / 20);
    area.give(MIDDLE, reliable(None, "other".into(), area.now));
    area.pass(SECOND / 4);
    assert_eq!(heard(&area), ["other"]);
    assert!(!area.nodes[NEWCOMER].try_flush_end_to_end(3));
    area.pass(SECOND / 2);
    assert_eq!(heard(&area), ["other", "joined", "first", "second", "third"]);
    assert!(area.nodes[NEWCOMER].try_flush_end_to_end(3));
}

#[test]
fn reliable_messages_wait_for_two_seconds_on_each_path_if_the_list_does_not_come() {
    for path in ["log", "link", "neighbour"] {
        let mut area = testbed();
        area.ignored = Some("\"MEMBERS\"");
        area.join(AccessLine::new(2, true), |settings| settings.join.watches_members = true);
        area.join(AccessLine::new(2, true), |_| {});
        area.pass(SECOND / 2);
        let bytes = path.as_bytes();
        let input = match path {
            "log" => reliable(None, bytes.into(), area.now),
            "link" => reliable(Some(id(&area, READER)), bytes.into(), area.now),
            _ => Input::ToNeighbour { part: Part::Tail, bytes: bytes.into() },
        };
        area.give(MIDDLE, input);
        let wait = until_heard(&mut area, path);
        assert!((2 * SECOND..2 * SECOND + SECOND / 10).contains(&wait), "{path}: {wait:?}");
    }
}

#[test]
fn a_restarted_members_messages_wait_for_its_second_joined() {
    let mut area = room(testbed(), true, 1);
    area.give(NEWCOMER, reliable(None, "old".into(), area.now));
    area.pass(3 * SECOND);
    area.internet.line_of(READER).one_way = 800;
    area.restart_with(NEWCOMER, |settings| settings.join.keys = keys::NodeKeys::new([7; 32], 7));
    area.until(|area| area.nodes[NEWCOMER].links()[Part::Tail].is_some());
    area.give(NEWCOMER, reliable(None, "new".into(), area.now));
    assert!(until_heard(&mut area, "new") < SECOND);
    assert_eq!(heard(&area), ["joined", "old", "left", "joined", "new"]);
}

#[test]
fn a_watching_newcomer_has_the_members_as_soon_as_its_id() {
    let mut area = testbed();
    area.join(AccessLine::new(2, true), |_| {});
    area.join(AccessLine::new(200, true), |settings| settings.join.watches_members = true);
    area.until(|area| area.nodes[1].status().id.is_some());
    let wait = area.until(|area| area.events.iter().any(|it| matches!(it.2, NodeEvent::Host(_))));
    assert!(wait < SECOND / 20, "{wait:?}");
    assert_eq!(area.requests.iter().filter(|it| it.2.contains("\"MEMBERS\"")).count(), 1);
}
