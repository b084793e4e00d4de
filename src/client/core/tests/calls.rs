//! Calls between members: their answers, and each way in which they fail.

use super::{
    member_links::{SECOND, line, network},
    testbed::Testbed,
    *,
};
use crate::{
    base::{ids::MemberIdExt as _, limits::REQUESTS_PENDING_MAX},
    client::{
        RequestErrorKind::{self, *},
        RequestId,
    },
    wire::call::CallRole,
};

/// Returns a linked room of three, in which node 0 calls.
fn room(adjust: impl Fn(usize, &mut NodeSettings)) -> Testbed {
    let mut area = network();
    (0..3).for_each(|node| area.join(line(), |settings| adjust(node, settings)));
    area.wait_for_chain();
    area.pass(3 * SECOND);
    area
}

fn without_direct_links(_: usize, settings: &mut NodeSettings) {
    settings.join.has_direct_links = false;
}

fn as_new_process(settings: &mut NodeSettings) {
    settings.join.keys = keys::NodeKeys::new(settings.join.keys.seed, 9);
}

impl Testbed {
    fn call(&mut self, number: u64, to: MemberId, bytes: &[u8]) {
        let tag = CallTag { role: CallRole::Request, number, timeout_ms: 20_000 };
        self.give(0, Input::Call(to, tag));
        self.give(0, of_call(to, tag, bytes.into(), self.now));
    }

    fn requests_at(&self, node: usize) -> Vec<(RequestId, &[u8])> {
        let own = self.events.iter().filter(|it| it.1 == node);
        Vec::from_iter(own.filter_map(|(.., event)| {
            let NodeEvent::Request { id, bytes, .. } = event else { return None };
            Some((*id, &bytes[..]))
        }))
    }

    /// Waits for a node's request with this index.
    fn request(&mut self, node: usize, index: usize) -> RequestId {
        self.until(|area| area.requests_at(node).len() > index);
        self.requests_at(node)[index].0
    }

    fn answer(&mut self, node: usize, id: RequestId, role: CallRole, bytes: &[u8]) {
        let tag = CallTag { role, number: id.number, timeout_ms: 0 };
        self.give(node, of_call(id.from, tag, bytes.into(), self.now));
    }

    /// Waits for the end of one call, and returns how long that took.
    #[track_caller]
    fn result(&mut self) -> (RequestResult, Duration) {
        let began = self.now;
        loop {
            if let [(_, result)] = &self.nodes[0].take_ended_calls()[..] {
                return (result.clone(), self.now - began);
            }
            assert!(self.now < began + 60 * SECOND, "no call ends");
            self.pass(SECOND / 100);
        }
    }

    #[track_caller]
    fn expect_failure(&mut self, kind: RequestErrorKind, may_be_handled: bool, within: Duration) {
        let (result, time) = self.result();
        let error = result.unwrap_err();
        assert_eq!((error.kind, error.may_be_handled), (kind, may_be_handled));
        assert!(time <= within, "{kind:?} took {time:?}");
    }

    #[track_caller]
    fn expect_no_loss_or_message(&mut self) {
        self.wait_until("the flush ends", |area| {
            let mark = area.nodes[0].end_to_end_mark();
            area.nodes[0].try_flush_end_to_end(mark)
        });
        assert_eq!(self.nodes[0].take_losses(), LossTally::default());
        let is_seen = |it| matches!(it, &NodeEvent::Message { .. } | &NodeEvent::Gap { .. });
        assert!(!self.events.iter().any(|it| is_seen(&it.2)));
    }
}

fn exchange_on_each_path(bytes: &[u8]) {
    // The node itself, its neighbour, and a member that only the chain reaches.
    for to in 0..3 {
        let mut area = room(without_direct_links);
        let tag = CallTag { role: CallRole::Request, number: 1, timeout_ms: 600_000 };
        area.give(0, Input::Call(area.id(to), tag));
        area.give(0, of_call(area.id(to), tag, bytes.into(), area.now));
        let id = area.request(to, 0);
        assert!(area.requests_at(to)[0].1 == bytes);
        area.answer(to, id, CallRole::Answer, bytes);
        assert!(area.result().0.unwrap() == bytes);
        area.expect_no_loss_or_message();
    }
}

#[test]
fn a_call_is_answered_on_each_path_and_is_no_message() {
    exchange_on_each_path(b"");
    exchange_on_each_path(&[7; 40_000]);
}

#[test]
#[ignore = "long"]
fn a_request_and_its_answer_have_the_size_limit_of_a_message() {
    exchange_on_each_path(&vec![7; RELIABLE_BYTES_MAX]);
}

#[test]
fn a_rejection_has_its_reason_without_control_characters() {
    let mut area = room(|_, _| {});
    area.call(1, area.id(1), b"?");
    let id = area.request(1, 0);
    area.answer(1, id, CallRole::Rejection, &[b"no\x1b".as_slice(), &[b'!'; 999]].concat());
    let error = area.result().0.unwrap_err();
    assert_eq!((error.kind, error.may_be_handled), (Rejected, true));
    assert_eq!(error.to_string(), format!("no\u{fffd}{}", "!".repeat(253)));
}

#[test]
fn only_the_member_that_was_asked_can_answer_and_a_message_cannot() {
    let mut area = room(|_, _| {});
    // Node 2 learns the number of the later call.
    area.call(1, area.id(2), b"first");
    let stale = area.request(2, 0);
    area.give(0, Input::CancelCall(1));
    area.call(1, area.id(1), b"second");
    let id = area.request(1, 0);
    area.answer(2, stale, CallRole::Answer, b"forged");
    let mut lookalike = b"forged".to_vec();
    CallTag { role: CallRole::Answer, number: id.number, timeout_ms: 0 }.append(&mut lookalike);
    area.give(1, reliable(Some(id.from), lookalike.clone(), area.now));
    area.pass(SECOND);
    assert_eq!(area.heard(0), [lookalike]);
    area.answer(1, id, CallRole::Answer, b"real");
    assert_eq!(area.result().0.unwrap(), b"real");
}

#[test]
fn a_restarted_caller_gets_no_answer_to_its_earlier_process() {
    let mut area = room(|_, _| {});
    area.call(1, area.id(1), b"old");
    let (old, to) = (area.request(1, 0), area.id(1));
    area.restart_with(0, as_new_process);
    area.pass(5 * SECOND);
    area.call(1, to, b"new");
    let new = area.request(1, 1);
    area.answer(1, old, CallRole::Answer, b"old");
    area.answer(1, new, CallRole::Answer, b"new");
    assert_eq!(area.result().0.unwrap(), b"new");
}

#[test]
fn a_member_that_takes_no_requests_fails_a_call_at_once_and_no_flush() {
    let deaf: [fn(usize, &mut NodeSettings); 2] = [
        |node, settings| settings.delivery.takes_requests = node == 0,
        |node, settings| settings.delivery.is_receiving = node == 0,
    ];
    for (adjust, to) in deaf.into_iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let mut area = room(adjust);
        area.call(1, area.id(to), b"?");
        area.expect_failure(NoHandler, false, SECOND / 2);
        area.expect_no_loss_or_message();
    }
}

#[test]
fn a_call_ends_when_its_recipient_leaves_or_restarts() {
    for (is_watching, to) in [(false, 1), (false, 2), (true, 1), (true, 2)] {
        for does_restart in [false, true] {
            let mut area = room(|_, settings| settings.join.watches_members = is_watching);
            area.call(1, area.id(to), b"?");
            area.request(to, 0);
            area.pass(SECOND);
            match does_restart {
                true => area.restart_with(to, as_new_process),
                false => area.give(to, close(CloseMode::Leave)),
            }
            // Without the member list, only the silence of the old link shows a restart.
            let limit = if does_restart && !is_watching { 8 * SECOND } else { SECOND };
            area.expect_failure(Gone, true, limit);
        }
    }
}

#[test]
fn a_call_to_nobody_fails_soon_and_no_flush() {
    let mut area = room(|_, _| {});
    area.call(1, MemberId::from_raw(99), b"?");
    area.expect_failure(Gone, true, 2 * SECOND);
    area.expect_no_loss_or_message();
}

#[test]
fn a_member_that_has_just_restarted_answers() {
    let mut area = room(|_, _| {});
    let to = area.id(2);
    area.restart_with(2, as_new_process);
    area.until(|area| area.nodes[2].status().id.is_some());
    area.call(1, to, b"?");
    let id = area.request(2, 0);
    area.answer(2, id, CallRole::Answer, b"!");
    assert_eq!(area.result().0.unwrap(), b"!");
}

#[test]
fn a_timeout_says_whether_the_request_was_sent() {
    let mut area = room(|_, _| {});
    area.call(1, area.id(1), b"?");
    area.expect_failure(Timeout, true, 20 * SECOND);
    let tag = CallTag { role: CallRole::Request, number: 2, timeout_ms: 100 };
    area.give(0, Input::Call(area.id(1), tag));
    area.expect_failure(Timeout, false, SECOND / 10);
    // The send buffer has room only now.
    area.give(0, of_call(area.id(1), tag, b"late".into(), area.now));
    area.pass(SECOND);
    assert_eq!(area.requests_at(1).len(), 1);
}

#[test]
#[ignore = "slow"]
fn pending_calls_are_bounded_at_both_ends_until_they_expire() {
    let mut area = room(|_, _| {});
    let (to, limit) = (area.id(1), REQUESTS_PENDING_MAX as u64);
    (0..=limit).for_each(|number| area.call(number, to, b"?"));
    area.expect_failure(Busy, false, Duration::ZERO);
    area.request(1, REQUESTS_PENDING_MAX - 1);
    (0..limit).for_each(|number| area.give(0, Input::CancelCall(number)));
    area.call(limit + 1, to, b"?");
    area.expect_failure(Busy, false, SECOND);
    area.pass(20 * SECOND);
    area.call(limit + 2, to, b"?");
    area.request(1, REQUESTS_PENDING_MAX);
}
