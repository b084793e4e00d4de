//! What a caller is told when connections are lost, and how fast requests leave.

use std::time::Duration;

use super::*;
use crate::base::{clock, limits::ROOM_STATE_BYTES_MAX, room::StateBytes};

fn write(bytes: usize) -> RoomAction {
    RoomAction::SetState { epoch: 1, version: 0, data: StateBytes(vec![7; bytes].into()) }
}

fn connected(now: Instant) -> RoomCalls {
    let mut calls = RoomCalls::new(now);
    calls.handle_hello(true, RoomCallId(0), now);
    calls
}

#[test]
fn a_request_is_repeated_on_a_new_connection_and_a_refusal_then_proves_little() {
    for (answer, expected) in [
        (Ok(9), Ok(9)),
        (Err(RoomError::Conflict), Err(RoomError::Conflict)),
        (Err(RoomError::NotHost), Err(RoomError::Unconfirmed)),
    ] {
        let now = clock::now();
        let mut calls = connected(now);
        calls.push(RoomCallId(1), write(3), now);
        calls.push(RoomCallId(2), RoomAction::SetClosed(true), now);
        let first = calls.poll_request(true, false, now).unwrap();
        assert_eq!(calls.poll_request(true, false, now), None, "one at a time");
        calls.handle_hello(true, RoomCallId(0), now);
        assert_eq!(calls.poll_request(false, false, now), None);
        assert_eq!(calls.poll_request(true, false, now), Some(first));
        assert_eq!(calls.handle_done(1, answer).is_some(), answer.is_ok());
        assert!(calls.poll_request(true, false, now).unwrap().contains("CLOSE"));
        calls.handle_done(2, Err(RoomError::NotHost));
        let next = (RoomCallId(2), Err(RoomError::NotHost));
        assert_eq!(calls.answers, [(RoomCallId(1), expected), next]);
    }
}

#[test]
fn a_timeout_says_whether_the_request_has_left_and_data_is_set_later_all_the_same() {
    let now = clock::now();
    let mut calls = connected(now);
    calls.push(RoomCallId(1), write(3), now);
    calls.push(RoomCallId(2), RoomAction::SetData("ready".into()), now);
    calls.poll_request(true, false, now).unwrap();
    let later = now + QUERY_TIMEOUT;
    assert_eq!(calls.poll_request(false, false, later), None);
    let reasons = Vec::from_iter(calls.answers.iter().map(|(_, result)| result.unwrap_err()));
    assert_eq!(reasons, [RoomError::Unconfirmed, RoomError::Unavailable]);
    calls.handle_hello(true, RoomCallId(3), later);
    assert!(calls.poll_request(true, false, later).unwrap().contains(r#""data":"ready""#));
}

#[test]
fn what_cannot_succeed_fails_at_once() {
    let now = clock::now();
    let mut calls = RoomCalls::new(now);
    calls.push(RoomCallId(1), write(ROOM_STATE_BYTES_MAX + 1), now);
    calls.push(RoomCallId(2), write(1), now);
    assert_eq!(calls.poll_request(true, false, now), None, "HELLO has not confirmed it");
    (0..=CALLS_MAX).for_each(|_| calls.push(RoomCallId(3), write(1), now));
    let reasons = Vec::from_iter(calls.answers.iter().map(|(_, result)| result.unwrap_err()));
    assert_eq!(reasons, [RoomError::TooLarge, RoomError::Unsupported, RoomError::Busy]);
}

#[test]
fn the_largest_writes_stay_within_the_rate_of_the_service() {
    let start = clock::now();
    let (mut calls, mut now) = (connected(start), start);
    for id in 1..=20 {
        calls.push(RoomCallId(id), write(ROOM_STATE_BYTES_MAX), now);
        now = now.max(calls.due_at().unwrap());
        assert_eq!(calls.poll_request(true, false, now).unwrap().lines().count(), 8);
        calls.handle_done(id, Ok(id));
        let allowed = ROOM_MESSAGE_RATE.1 + (now - start).as_millis() as u32 / 100;
        assert!(8 * id as u32 <= allowed, "write {id}");
    }
    assert!(now - start < Duration::from_secs(16));
}
