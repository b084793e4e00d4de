//! Addressed messages, in the commonest cases.

use super::{
    guarantees::SECOND,
    simulation::Simulation,
    stepwise::{chain, chain_with, entry_bytes},
    wiretap::WIRETAP,
};
use crate::{
    base::limits::RELIABLE_BYTES_MAX,
    client::core::{Core, LossTally, keys::KeyAnswer},
};

/// Returns a chain without further links, whose ends do not know each other's keys.
fn strangers() -> Simulation {
    chain_with("mode chain-only", "abc", |mut settings, now, rng| {
        settings.join.watches_members = false;
        Core::new(settings, now, rng)
    })
}

#[test]
fn a_large_message_crosses_one_link_and_passes_no_third_member() {
    for (from, to) in [('c', 'd'), ('a', 'e')] {
        let mut room = chain("abcde");
        room.then(&format!("0 {from} send {to} 1000000"));
        room.expect_no_loss();
        assert_eq!((room.deliveries(), entry_bytes()), (1, 0));
        assert!(WIRETAP.with_borrow(|tap| tap.direct_bytes) < 1_100_000);
    }
}

#[test]
fn the_largest_message_is_sealed_too() {
    let mut room = strangers();
    room.then(&format!("0 a send c {RELIABLE_BYTES_MAX}; 0 a send c 0"));
    room.expect_no_loss();
    assert_eq!(room.deliveries(), 2);
}

#[test]
fn two_that_talk_do_not_wait_for_a_third() {
    let mut room = chain("abc");
    room.then("0 a send c 100000; 3 b pause 5; 3 a send c 100");
    room.expect_no_loss();
    assert!(room.delays('c')[1] <= 100);
}

#[test]
fn a_short_message_does_not_wait_behind_a_long_one_for_another() {
    let mut room = chain("abcd");
    room.then("0 d downlink 2000; 0 a send d 2000000; 1 a send c 100");
    room.expect_no_loss();
    assert!(room.delays('c')[0] < SECOND / 2);
}

#[test]
fn a_broadcast_waits_for_the_long_message_before_it_only_at_its_addressee() {
    let mut room = chain("abcd");
    room.then("0 d downlink 2000; 0 a send d 1000000; 0 a send all 100");
    room.expect_no_loss();
    assert!(room.delays('c')[0] < SECOND / 2 && room.delays('d')[1] > 3 * SECOND);
}

/// The broadcast takes only the chain, over a slow line.
#[test]
fn a_message_on_a_link_waits_for_the_long_broadcast_before_it() {
    let mut room = chain("abc");
    room.then("0 b downlink 2000; 0 a send all 200000; 0 a send c 100");
    room.expect_no_loss();
    assert!(room.delays('c')[1] > SECOND / 2);
}

#[test]
fn a_paused_addressee_catches_up_after_its_sender_has_left() {
    let mut room = chain("abc");
    room.then("0 a send c 100000; 3 c pause 20; 6 a send c 100; 6 a leave");
    room.flush_all();
    room.expect_kept();
    assert_eq!((room.deliveries(), room.gaps()), (2, 0));
}

#[test]
fn the_wait_for_a_crashed_sender_ends_in_a_gap() {
    // In the second history, the barrier is read so late that it may predate the start of `c`.
    for (before, absence) in [(5 * SECOND, ""), (SECOND, "0.1 c cut 25")] {
        let mut room = chain("ab");
        room.then("0 c downlink 2000; 0 c start");
        room.pass(before);
        room.then(&format!("0 a send c 2000000; 0 a send all 100; {absence}; 3 a kill"));
        room.flush_all();
        room.expect_kept();
        assert_eq!((room.deliveries(), room.gaps()), (2, 1));
        assert!(room.delays('c')[0] < 48 * SECOND);
    }
}

/// The sender cannot learn the key, so it drops the message after 15 s.
#[test]
fn a_message_that_its_sender_drops_is_a_gap_and_holds_no_broadcast_back() {
    for (broadcast, deliveries) in [("", 2), ("0 a send all 100", 4)] {
        let mut room = strangers();
        room.then(&format!("0 * outage 30; 0 a send c 100; {broadcast}; 17 a send all 100"));
        assert!(room.flush('a') <= SECOND);
        assert_eq!(room.losses[&'a'], LossTally { lost: 1, ..LossTally::default() });
        assert_eq!((room.gaps(), room.deliveries()), (1, deliveries));
    }
}

#[test]
fn a_member_without_a_key_is_sent_no_payload() {
    let mut room = strangers();
    room.then("0 a send c 10000");
    // This answer comes before the service's.
    room.pass(10);
    let to = room.id('c');
    room.core('a').messaging.handle_key(to, KeyAnswer::Keyless);
    room.flush_all();
    assert_eq!(room.losses[&'a'], LossTally { lost: 1, ..LossTally::default() });
    assert!((room.deliveries(), room.gaps()) == (0, 1) && entry_bytes() < 1000);
}
