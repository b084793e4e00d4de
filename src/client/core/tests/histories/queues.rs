//! A slow or absent recipient delays only its own messages. `a` sends, `b` is a bystander, and `c`
//! is the recipient.

use super::{
    super::reliable,
    Instance,
    guarantees::{Millis, SECOND, script::Script},
    simulation::Simulation,
    stepwise::{chain_with, entry_bytes},
};
use crate::{
    base::ids::{MemberId, MemberIdExt as _},
    client::{
        core::{Core, LossTally, channel::LinkId},
        event::Loss,
    },
};

const MB: usize = 1_000_000;
const PROMPT: Millis = SECOND / 5;

/// Returns a chain in which these messages have been on their way for a second, at 1 Mbit/s.
fn transfer(messages: usize, length: usize) -> Simulation {
    let mut room = Simulation::new(&Script::default(), Instance::without_relay());
    room.join("abc");
    room.then("0 b downlink 1000; 0 c downlink 1000");
    room.then(&format!("0 a send c {length};").repeat(messages));
    room.pass(SECOND);
    assert!(room.program('a').is_idle());
    room
}

/// Broadcasts at 10 Hz, and checks that the bystander is never more than 0.2 s behind.
#[track_caller]
fn play(room: &mut Simulation, seconds: usize) {
    let before = room.delays('b').len();
    room.then(&format!("0..{seconds}/0.1 a send all 100"));
    room.pass(PROMPT);
    let delays = &room.delays('b')[before..];
    assert!(delays.len() == 10 * seconds && delays.iter().all(|it| *it <= PROMPT), "{delays:?}");
}

#[test]
#[ignore = "slow"]
fn a_download_delays_no_word_and_no_broadcast_to_a_third_member() {
    let mut room = transfer(2, 9 * MB);
    room.then("0 a send b 100");
    room.pass(PROMPT);
    assert_eq!(room.deliveries(), 1);
    play(&mut room, 150);
    room.expect_no_loss();
}

#[test]
#[ignore = "slow"]
fn broadcasts_run_at_most_four_mebibytes_ahead_of_a_download() {
    let mut room = transfer(1, 9 * MB);
    room.then("0..0.5/0.01 a send all 100000");
    // The broadcasts share the recipient's line with the download, which takes over 100 s.
    room.pass(75 * SECOND);
    assert_eq!(room.deliveries(), (4 << 20) / 100_000);
    room.expect_no_loss();
}

#[test]
#[ignore = "slow"]
fn a_bystander_does_not_download_the_backlog_of_a_crashed_recipient() {
    for (messages, length) in [(3, 10 * MB), (100, MB / 10)] {
        let mut room = transfer(messages, length);
        room.then("0 c kill");
        room.pass(10 * SECOND);
        assert!(entry_bytes() < 10_000, "{}", entry_bytes());
        play(&mut room, 45);
        room.flush_all();
        let open = messages - room.delays('c').len();
        assert_eq!(room.losses[&'a'].not_confirmed, open as u64);
        room.then("0 a leave");
        let time = room.until(|room| room.record.running('a').is_none());
        assert!(time < SECOND, "the backlog has expired");
    }
}

#[test]
fn the_backlog_of_a_recipient_that_has_left_is_dropped() {
    let mut room = transfer(10, MB);
    room.then("0 c leave");
    assert_eq!(room.flush_to('c').1.not_received, 10);
    assert!(entry_bytes() < 10_000, "{}", entry_bytes());
}

#[test]
#[ignore = "slow"]
fn an_absent_recipient_catches_up_from_its_sender() {
    for has_member_link in [true, false] {
        let mut room = transfer(3, MB);
        room.internet.paths.blocked.extend((!has_member_link).then_some([0, 2]));
        room.then("0 c pause 29");
        play(&mut room, 28);
        room.expect_no_loss();
        assert_eq!(entry_bytes() < MB, has_member_link);
    }
}

#[test]
#[ignore = "slow"]
fn an_absent_recipient_catches_up_after_its_sender_has_left_or_flushed() {
    for call in ["leave", "flush"] {
        let mut room = transfer(2, MB);
        room.internet.line('b').kilobits_down = None;
        room.then(&format!("0 c pause 25; 0 a {call}; 15 a kill"));
        assert_eq!(room.losses[&'a'].not_confirmed, 2);
        room.until(|room| room.deliveries() == 2);
        room.flush_all();
        assert_eq!((room.deliveries(), room.gaps()), (2, 0));
    }
}

#[test]
fn a_recipient_that_returns_after_its_backlog_has_expired_gets_a_gap() {
    let mut room = transfer(2, MB);
    room.then("0 c pause 60; 65 a send c 100");
    room.flush_all();
    room.expect_kept();
    assert!(room.deliveries() == 1 && room.gaps() > 0 && room.losses[&'a'].lost > 0);
}

#[test]
fn a_flush_for_one_recipient_waits_for_that_recipient_alone() {
    let mut room = transfer(1, MB);
    let (stranger, now) = (MemberId::from_raw(9), room.record.now);
    let program = room.program('a');
    program.handle(reliable(Some(stranger), vec![0; 100], program.clock.instant(now)), now);
    room.then("0 a send b 100");
    let (time, losses) = room.flush_to('b');
    assert!(time <= PROMPT && losses == LossTally::default() && room.deliveries() == 1);
    assert_eq!(room.flush_to('c').1, LossTally::default());
    assert_eq!(room.deliveries(), 2);
}

#[test]
fn a_flush_reports_a_backlog_once_and_does_not_wait_for_its_recipient() {
    let mut room = transfer(2, 5 * MB);
    room.then("0 c kill");
    let (time, losses) = room.flush_to('c');
    assert!(time < 8 * SECOND && losses.not_confirmed == 2, "{time}: {losses:?}");
    assert_eq!(room.flush_to('c'), (0, LossTally::default()));
    assert!(room.core('a').try_flush_end_to_end(2));
    room.pass(45 * SECOND);
    room.flush_all();
    assert!(room.losses[&'a'].not_confirmed == 2 && entry_bytes() < 50_000);
}

#[test]
fn a_flush_for_one_recipient_reports_a_loss_on_either_path() {
    for (mode, length) in [("", MB), ("mode chain-only", 100), ("mode chain-only", MB)] {
        let mut room = chain_with(mode, "abc", Core::new);
        room.core('c').messaging.logs().is_receiving = false;
        room.then(&format!("0 a send c {length}"));
        assert_eq!(room.flush_to('c').1, LossTally { lost: 1, ..LossTally::default() });
    }
}

#[test]
fn a_long_message_arrives_although_its_links_keep_failing() {
    let mut room = transfer(1, MB);
    let link = LinkId::Member(room.id('c'));
    for _ in 0..8 {
        room.pass(4 * SECOND);
        room.core('a').links.close(link, Loss::Silent);
    }
    assert_eq!(room.deliveries(), 1);
    room.expect_no_loss();
}

/// The bystander's broadcasts push the sender's barrier and broadcast out of the history.
#[test]
fn a_missed_broadcast_does_not_take_the_earlier_backlog_with_it() {
    let mut room = chain_with("", "abc", |settings, now, rng| {
        let mut core = Core::new(settings, now, rng);
        core.messaging.logs().limits.history = 100_000;
        core
    });
    room.then(
        "0 c pause 25; 10 a send c 300000; 12 a send c 100; 14 a send all 100; \
        16 b send all 200000; 38 a send c 100",
    );
    room.flush_all();
    // The oracle requires a gap between the backlog and the last message.
    room.expect_safe();
    assert_eq!(room.delays('c').len(), 3);
}
