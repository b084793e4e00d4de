//! The `Unreached` events about a message to an absent member.

use super::{guarantees::SECOND, simulation::Simulation, stepwise::chain_with};
use crate::client::{NodeEvent, core::Core};

/// Returns a room in which `a` has been told that two messages may still reach `b`.
fn room_with_absence(members: &str, absence: &str) -> Simulation {
    let mut room = chain_with("", members, |mut settings, now, rng| {
        settings.delivery.is_watching = true;
        Core::new(settings, now, rng)
    });
    room.then(&format!("0 b {absence}; 0.1 a send b 8; 0.1 a send b 8"));
    room.flush('a');
    assert_eq!(last_event(&mut room).map(|it| it.1), Some(false));
    room
}

/// Returns the count of the last event, and whether it is final.
fn last_event(room: &mut Simulation) -> Option<(u64, bool)> {
    let Some(NodeEvent::Unreached { messages, is_final, .. }) = room.program('a').last_unreached
    else {
        return None;
    };
    Some((messages, is_final))
}

#[test]
fn the_verdict_is_final_when_the_recipient_restarts() {
    for members in ["ab", "bca", "bcda"] {
        let mut room = room_with_absence(members, "kill");
        room.then("2 b start");
        room.pass(4 * SECOND);
        assert_eq!(last_event(&mut room), Some((2, true)), "{}", room.record);
        room.then("0 a send b 8");
        room.flush_all();
        room.expect_kept();
        assert_eq!((room.deliveries(), room.gaps()), (1, 0), "{}", room.record);
    }
}

#[test]
fn the_verdict_is_final_when_the_recipient_stays_away() {
    let mut room = room_with_absence("ab", "kill");
    room.pass(40 * SECOND);
    assert_eq!(last_event(&mut room).map(|it| it.1), Some(false));
    room.pass(7 * SECOND);
    assert_eq!(last_event(&mut room), Some((2, true)));
}

#[test]
#[ignore = "slow"]
fn no_final_verdict_follows_for_messages_that_arrive() {
    for (members, absence) in [("ab", "pause 20"), ("abc", "cut 28")] {
        let mut room = room_with_absence(members, absence);
        room.pass(60 * SECOND);
        room.expect_kept();
        assert_eq!((room.deliveries(), room.gaps()), (2, 0), "{}", room.record);
        assert_eq!(last_event(&mut room).map(|it| it.1), Some(false));
    }
}

#[test]
fn the_verdict_on_a_backlog_is_final_when_the_recipient_restarts() {
    let mut room = room_with_absence("abc", "kill");
    room.then("0 a send b 400000; 0 a send b 400000; 0 a send b 400000; 5 b start");
    room.pass(10 * SECOND);
    assert_eq!(last_event(&mut room).map(|it| it.1), Some(true));
    assert_eq!(room.deliveries(), 0);
}
