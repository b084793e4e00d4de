//! The tracker against pages that the tests write.

use std::assert_matches;

use super::*;
use crate::{
    base::{
        clock,
        ids::{MemberId, MemberIdExt as _},
        keys::MemberKeyExt as _,
    },
    client::members::Host,
    wire::v2::ServerMessage,
};

struct Reader {
    tracker: MemberTracker,
    now: Instant,
    /// What the next page says about the room.
    closed: Option<bool>,
}

fn member(node: u64) -> Member {
    Member {
        is_away: false,
        id: MemberId::from_raw(node),
        name: String::new(),
        data: String::new(),
        key: None,
        user: None,
        grants: <_>::default(),
    }
}

fn joined(node: u64) -> NodeEvent {
    NodeEvent::Joined(member(node))
}

fn left(node: u64) -> NodeEvent {
    NodeEvent::Left(MemberId::from_raw(node))
}

fn host(node: u64, epoch: u64) -> Host {
    Host { id: MemberId::from_raw(node), epoch }
}

impl Reader {
    fn new(is_watching: bool) -> Self {
        Self {
            tracker: MemberTracker::new(is_watching, false, false),
            now: clock::now(),
            closed: None,
        }
    }

    /// A subscriber that has been told of the members 1, 2 and 3.
    fn of_three() -> Self {
        let mut reader = Self::new(true);
        assert_eq!(
            reader.request(),
            Some(PageRequest {
                from: 0,
                limit: 1000,
                watch: true,
                current: true,
                state: false,
                closed: true
            })
        );
        reader.page(&[(1, 1), (2, 2)], true, (1, 1));
        assert_eq!(reader.events(), [joined(1), joined(2)], "the host follows the whole list");
        assert_eq!(reader.request().unwrap().from, 3);
        reader.page(&[(3, 3)], false, (1, 1));
        assert_eq!(reader.events(), [joined(3), NodeEvent::Host(host(1, 1))]);
        assert_eq!(reader.request(), None);
        reader
    }

    fn request(&mut self) -> Option<PageRequest> {
        self.tracker.poll_request(true, self.now)
    }

    /// Receives these nodes with their ranks.
    fn page(&mut self, members: &[(u64, u64)], has_more: bool, host: (u64, u64)) {
        for &(node, rank) in members {
            let text = format!(r#"{{"msg":"MEMBER","node":"n{node}","rank":{rank}}}"#);
            let object = serde_json::from_str(&text).unwrap();
            let ServerMessage::Member(member) = ServerMessage::decode(&object) else { panic!() };
            self.tracker.handle_member(&member);
        }
        let next = self.tracker.list.cursor();
        let (host, epoch) = (Some(MemberId::from_raw(host.0)), Some(host.1));
        let closed = self.closed.take();
        self.tracker.handle_end(PageEnd { next, has_more, host, epoch, closed }, self.now);
    }

    fn events(&mut self) -> Vec<NodeEvent> {
        std::iter::from_fn(|| self.tracker.next_event()).collect()
    }

    fn query(&mut self, kind: MemberQueryKind) {
        self.tracker.query(kind, self.now);
    }

    fn closed_answers(&mut self) -> Vec<Option<bool>> {
        self.tracker.answers.drain(..).map(|(_, result)| result.unwrap().is_closed).collect()
    }

    fn answers(&mut self) -> Vec<Result<(Host, Vec<Member>), MembersError>> {
        let answers = self.tracker.answers.drain(..);
        answers.map(|(_, result)| result.map(|it| (it.host, it.members))).collect()
    }
}

#[test]
fn after_a_failover_only_the_differences_are_reported() {
    let mut reader = Reader::of_three();
    reader.tracker.handle_hello();
    assert_eq!(reader.request().unwrap().from, 0);
    reader.page(&[(1, 1), (2, 2), (3, 3)], false, (1, 1));
    assert_eq!(reader.events(), []);

    // 1 has slept and come back, 3 has left, and 4 is new.
    reader.tracker.handle_hello();
    reader.request();
    reader.page(&[(2, 2), (4, 4), (1, 5)], false, (2, 2));
    let expected = [left(1), left(3), joined(4), joined(1), NodeEvent::Host(host(2, 2))];
    assert_eq!(reader.events(), expected);
}

#[test]
fn a_late_departure_is_implied_by_a_new_rank_and_awaited_for_a_host() {
    let (mut reader, why) = (Reader::of_three(), Some(DepartureReason::Left));
    reader.page(&[(3, 9)], false, (2, 2));
    assert_eq!(reader.events(), [left(3), joined(3)]);
    reader.tracker.handle_left(1, why);
    reader.tracker.handle_left(3, None);
    reader.page(&[], false, (2, 2));
    assert_eq!(reader.events(), [left(1), NodeEvent::Host(host(2, 2))]);
    let departures =
        [(3, None), (1, why)].map(|(id, why)| Departure { id: MemberId::from_raw(id), why });
    assert_eq!(reader.tracker.take_departures(), departures);
    reader.query(MemberQueryKind::Members);
    assert_eq!(reader.request(), None, "the copy answers");
    assert_eq!(reader.answers(), [Ok((host(2, 2), vec![member(2), member(3)]))]);
}

#[test]
fn changes_that_a_slow_reader_has_not_seen_cancel_out() {
    let mut reader = Reader::of_three();
    for node in 4..1000 {
        reader.tracker.handle_left(node - 1, None);
        reader.page(&[(node, node)], false, (1, 1));
    }
    assert_eq!(reader.events(), [left(3), joined(999)]);
}

#[test]
fn a_refusal_is_reported_once_and_the_subscription_is_tried_again() {
    let mut reader = Reader::of_three();
    for expected in [&[NodeEvent::WatchFailed(MembersError::Disabled)][..], &[]] {
        reader.tracker.handle_refusal(PageRefusal::Off, reader.now);
        assert_eq!((reader.request(), &reader.events()[..]), (None, expected));
        reader.now = reader.tracker.deadlines()[0].unwrap();
        assert_eq!(reader.request().unwrap().from, 0);
    }
    reader.page(&[(1, 1), (3, 3)], false, (1, 1));
    assert_eq!(reader.events(), [left(2), NodeEvent::Host(host(1, 1))]);

    reader.tracker.handle_refusal(PageRefusal::Lagged, reader.now);
    reader.now += RETRY_DELAY;
    assert_eq!((reader.request().unwrap().from, reader.events()), (0, Vec::new()));
}

#[test]
fn a_query_is_answered_by_pages_that_were_requested_after_it() {
    let mut reader = Reader::new(false);
    assert_eq!(reader.request(), None);
    reader.query(MemberQueryKind::Host);
    assert_eq!(
        reader.request(),
        Some(PageRequest {
            from: 0,
            limit: 0,
            watch: false,
            current: false,
            state: false,
            closed: false
        })
    );
    reader.query(MemberQueryKind::Members);
    reader.page(&[], true, (1, 1));
    assert_eq!(reader.answers(), [Ok((host(1, 1), Vec::new()))]);

    assert_eq!(
        reader.request(),
        Some(PageRequest {
            from: 0,
            limit: 1000,
            watch: false,
            current: true,
            state: false,
            closed: false
        })
    );
    for (node, has_more) in [(1, true), (2, true), (3, false)] {
        // Each page renews the timeout. The host leaves before the last one.
        reader.now += QUERY_TIMEOUT / 2;
        reader.page(&[(node, node)], has_more, if has_more { (1, 1) } else { (2, 2) });
        assert_eq!(reader.request().map(|request| request.from), has_more.then_some(node + 1));
    }
    assert_eq!(reader.answers(), [Ok((host(2, 2), vec![member(2), member(3)]))]);
    assert_eq!((reader.events(), reader.tracker.list.members().count()), (Vec::new(), 0));
}

#[test]
fn a_query_waits_for_the_service_until_its_timeout() {
    let mut reader = Reader::of_three();
    reader.query(MemberQueryKind::Host);
    reader.tracker.poll_request(false, reader.now);
    assert_eq!(reader.answers(), [], "the copy may be stale");
    assert_eq!(reader.tracker.deadlines(), [None, Some(reader.now + QUERY_TIMEOUT)]);
    reader.tracker.poll_request(false, reader.now + QUERY_TIMEOUT);
    assert_eq!(reader.answers(), [Err(MembersError::Unavailable)]);
}

#[test]
fn a_member_that_gets_its_key_after_an_upgrade_does_not_join_again() {
    let mut list = MemberList::default();
    list.insert(1, member(1));
    assert_matches!(list.next_event(true, false), Some(NodeEvent::Joined(_)));
    let keyed = Member { key: Some(crate::base::keys::MemberKey::from_raw([7; 32])), ..member(1) };
    list.rewind();
    list.insert(1, keyed.clone());
    assert!(list.next_event(true, false).is_none() && list.members().eq([&keyed]));
}

#[test]
fn a_watcher_of_members_is_sent_the_state_only_once_it_asks() {
    let mut reader = Reader::of_three();
    reader.query(MemberQueryKind::State);
    assert!(reader.request().is_some_and(|it| it.state && it.watch && it.from == 4));
    reader.page(&[(4, 4)], false, (1, 1));
    assert_eq!((reader.request(), reader.answers()), (None, vec![]), "that page was pushed");
    reader.tracker.handle_state(Ok(StatePart { version: 7, bytes: &[1], has_more: false }));
    reader.page(&[(4, 4)], false, (1, 1));
    assert_eq!((reader.request(), reader.events()), (None, vec![joined(4)]));
    let (_, answer) = reader.tracker.take_answers().remove(0);
    assert_eq!(answer.unwrap().state.unwrap().version, 7);
}

#[test]
fn a_page_from_before_an_own_change_does_not_undo_it() {
    let mut reader = Reader::of_three();
    let ready = Member { data: "ready".into(), ..member(1) };
    reader.tracker.handle_own_data(ready.id, "ready".into());
    reader.tracker.handle_own_removal(MemberId::from_raw(3));
    reader.page(&[(1, 1), (3, 3)], false, (1, 1));
    reader.query(MemberQueryKind::Members);
    reader.request();
    assert_eq!(reader.answers(), [Ok((host(1, 1), vec![ready, member(2)]))]);

    // A restored service has lost the data.
    reader.tracker.handle_hello();
    reader.request();
    reader.page(&[(1, 1)], false, (1, 1));
    reader.query(MemberQueryKind::Members);
    reader.request();
    assert_eq!(reader.answers(), [Ok((host(1, 1), vec![member(1)]))]);
}

#[test]
fn a_subscriber_learns_whether_the_room_is_closed_only_from_a_later_request() {
    let mut reader = Reader::new(true);
    reader.request();
    reader.closed = Some(false);
    reader.page(&[(1, 1)], false, (1, 1));
    reader.query(MemberQueryKind::Closed);
    assert!(reader.request().unwrap().closed);
    reader.query(MemberQueryKind::Closed);
    reader.page(&[(2, 2)], false, (1, 1));
    assert_eq!((reader.request(), reader.closed_answers()), (None, vec![]), "it was pushed");
    for (is_closed, is_asked_again) in [(true, true), (false, false)] {
        reader.closed = Some(is_closed);
        reader.page(&[], false, (1, 1));
        assert_eq!(reader.request().is_some_and(|it| it.closed), is_asked_again);
        assert_eq!(reader.closed_answers(), [Some(is_closed)]);
    }
}

#[test]
fn nobody_waits_for_a_service_that_does_not_say_whether_the_room_is_closed() {
    for is_watching in [true, false] {
        let mut reader = Reader::new(is_watching);
        reader.query(MemberQueryKind::Closed);
        assert!(reader.request().unwrap().closed);
        reader.page(&[(1, 1)], false, (1, 1));
        assert_eq!((reader.request(), reader.closed_answers()), (None, vec![None]));
    }
}
