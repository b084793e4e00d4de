//! What a caller is told when connections are lost, and how fast requests leave.

use std::time::Duration;

use super::*;
use crate::base::{clock, limits::ROOM_STATE_BYTES_MAX, room::StateBytes};

fn write(bytes: usize) -> MemberAction {
    MemberAction::SetState { epoch: 1, version: 0, data: StateBytes(vec![7; bytes].into()) }
}

fn connected(now: Instant) -> RoomCalls {
    let mut calls = RoomCalls::new(now);
    calls.handle_hello(|| RoomCallId(0));
    calls
}

#[test]
fn the_refusal_of_a_retry_is_definite_only_if_the_service_has_looked_for_a_receipt() {
    use RoomError::{Busy, Conflict, NotHost, Unconfirmed};
    for (is_forgotten, answer, expected) in [
        (false, Ok(9), Ok(9)),
        (false, Err(Conflict), Err(Conflict)),
        (false, Err(NotHost), Err(NotHost)),
        (false, Err(Busy), Err(Unconfirmed)),
        (true, Err(NotHost), Err(Unconfirmed)),
    ] {
        let now = clock::now();
        let mut calls = RoomCalls::new(now);
        calls.handle_hello(|| RoomCallId(0));
        calls.push(RoomCallId(1), write(3), now);
        calls.push(RoomCallId(2), MemberAction::SetClosed(true), now);
        let first = calls.poll_request(true, now).unwrap();
        assert_eq!(calls.poll_request(true, now), None, "one at a time");
        calls.handle_hello(|| RoomCallId(0));
        assert_eq!(calls.poll_request(false, now), None);
        if is_forgotten {
            calls.handle_new_id();
        }
        assert_eq!(calls.poll_request(true, now), Some(first));
        assert_eq!(calls.handle_done(1, answer, now).is_some(), answer.is_ok());
        assert!(calls.poll_request(true, now).unwrap().contains("CLOSE"));
        calls.handle_done(2, Err(NotHost), now);
        let next = (RoomCallId(2), Err(NotHost));
        assert_eq!(calls.answers, [(RoomCallId(1), expected), next]);
    }
}

#[test]
fn a_timeout_says_whether_the_change_may_take_effect_and_data_is_set_later_all_the_same() {
    let now = clock::now();
    let mut calls = connected(now);
    calls.push(RoomCallId(1), write(3), now);
    calls.push(RoomCallId(2), MemberAction::SetData("ready".into()), now);
    calls.push(RoomCallId(4), write(3), now);
    calls.poll_request(true, now).unwrap();
    let later = now + QUERY_TIMEOUT;
    assert_eq!(calls.poll_request(false, later), None);
    let reasons = Vec::from_iter(calls.answers.iter().map(|(_, result)| result.unwrap_err()));
    assert_eq!(reasons, [RoomError::Unconfirmed, RoomError::Unconfirmed, RoomError::Unavailable]);
    calls.handle_hello(|| RoomCallId(3));
    assert!(calls.poll_request(true, later).unwrap().contains(r#""data":"ready""#));
}

#[test]
fn what_cannot_succeed_fails_at_once() {
    let now = clock::now();
    let mut calls = RoomCalls::new(now);
    calls.push(RoomCallId(1), write(ROOM_STATE_BYTES_MAX + 1), now);
    (0..=CALLS_MAX).for_each(|_| calls.push(RoomCallId(3), write(1), now));
    let reasons = Vec::from_iter(calls.answers.iter().map(|(_, result)| result.unwrap_err()));
    assert_eq!(reasons, [RoomError::TooLarge, RoomError::Busy]);
}

#[test]
fn the_largest_writes_stay_within_the_rate_of_the_service() {
    let start = clock::now();
    let (mut calls, mut now) = (connected(start), start);
    for id in 1..=20 {
        calls.push(RoomCallId(id), write(ROOM_STATE_BYTES_MAX), now);
        now = now.max(calls.due_at().unwrap());
        assert_eq!(calls.poll_request(true, now).unwrap().lines().count(), 8);
        calls.handle_done(id, Ok(id), now);
        let allowed = ROOM_MESSAGE_RATE.1 + (now - start).as_millis() as u32 / 100;
        assert!(8 * id as u32 <= allowed, "write {id}");
    }
    assert!(now - start < Duration::from_secs(16));
}

#[test]
fn refused_data_is_never_set_later() {
    let now = clock::now();
    let mut calls = connected(now);
    for (id, data, answer) in [(1, "accepted", Ok(0)), (2, "refused", Err(RoomError::Busy))] {
        calls.push(RoomCallId(id), MemberAction::SetData(data.into()), now);
        calls.poll_request(true, now).unwrap();
        calls.handle_done(id, answer, now);
    }
    calls.handle_hello(|| RoomCallId(3));
    assert!(calls.poll_request(true, now).unwrap().contains("accepted"));
}

#[test]
fn no_call_of_a_long_queue_times_out_while_the_service_answers() {
    let mut now = clock::now();
    let (mut calls, ids) = (connected(now), 0..CALLS_MAX as u64);
    ids.clone().for_each(|id| calls.push(RoomCallId(id), write(ROOM_STATE_BYTES_MAX), now));
    for id in ids {
        now = now.max(calls.due_at().unwrap());
        calls.poll_request(true, now).unwrap();
        calls.handle_done(id, Ok(id), now);
    }
    assert_eq!(calls.answers.iter().filter(|(_, result)| result.is_ok()).count(), CALLS_MAX);
}

#[test]
fn unconfirmed_data_is_set_again_on_a_connection_that_lasts() {
    let now = clock::now();
    let mut calls = connected(now);
    calls.push(RoomCallId(1), MemberAction::SetData("ready".into()), now);
    let (first, later) = (calls.poll_request(true, now).unwrap(), now + QUERY_TIMEOUT);
    assert_eq!(calls.poll_request(true, later), Some(first));
    assert_eq!(calls.answers, [(RoomCallId(1), Err(RoomError::Unconfirmed))]);
    assert!(calls.handle_done(1, Ok(0), later).is_some());
    assert_eq!(calls.poll_request(true, later + QUERY_TIMEOUT), None);
}
