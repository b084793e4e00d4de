//! A slow or absent recipient delays only its own messages. Node 0 sends, node 1 is a bystander,
//! and node 2 is the recipient.

use super::{
    super::{
        logs::{LogLimits, LossTally},
        sending::RecipientFlush,
    },
    expect_no_loss, linked_chain,
    world::{Life, SECOND, SLOW_LINE, World},
};
use crate::{
    base::ids::{MemberId, MemberIdExt as _},
    client::core::channel::LinkId,
};

const MB: usize = 1_000_000;
/// Bytes in a tick at 1 Mbit/s.
const MEGABIT: usize = SLOW_LINE / 2;
const PROMPT: u64 = SECOND / 5;

/// Returns a chain in which these messages have been on their way for a second.
fn transfer(messages: usize, length: usize) -> World {
    let mut world = linked_chain(3, LogLimits::default());
    world.link_members(0, 2, false);
    world.pass(SECOND);
    (1..3).for_each(|node| world.nodes[node].line = Some(MEGABIT));
    (0..messages).for_each(|_| assert!(world.send(0, Some(2), length)));
    world.pass(SECOND);
    world
}

/// Broadcasts at 30 Hz, and checks that the bystander is never more than 0.2 s behind.
#[track_caller]
fn play(world: &mut World, seconds: u64) {
    for tick in 0..seconds * SECOND {
        (0..=tick % 2).for_each(|_| assert!(world.send(0, None, 100), "full at {tick}"));
        world.pass(1);
        let (at, delay) = world.ledger.nodes[1].latest.unwrap_or_default();
        assert!(tick < PROMPT || world.tick - at + delay <= PROMPT, "late at {tick}");
    }
}

/// Returns the ticks that a flush for one recipient takes, and its result.
fn flush_to(world: &mut World, to: u64) -> (u64, LossTally) {
    let mut flush =
        RecipientFlush::new(MemberId::from_raw(to), world.nodes[0].engine.sending.accepted());
    for ticks in 0..120 * SECOND {
        let engine = &mut world.nodes[0].engine;
        if engine.sending.try_flush_to(&mut engine.transport, &mut flush) {
            return (
                ticks,
                engine
                    .transport
                    .logs
                    .outcomes()
                    .take_recipient_losses()
                    .take(MemberId::from_raw(to)),
            );
        }
        world.pass(1);
    }
    panic!("the flush does not end");
}

#[test]
#[ignore = "slow"]
fn a_download_delays_no_word_and_no_broadcast_to_a_third_member() {
    let mut world = transfer(2, 9 * MB);
    assert!(world.send(0, Some(1), 100));
    world.pass(PROMPT);
    assert_eq!(world.ledger.deliveries, 1);
    play(&mut world, 150);
    expect_no_loss(&mut world);
}

#[test]
fn broadcasts_run_at_most_four_mebibytes_ahead_of_a_download() {
    let mut world = transfer(1, 9 * MB);
    for _ in 0..60 * SECOND {
        world.send(0, None, 100_000);
        world.pass(1);
    }
    assert_eq!(world.ledger.deliveries, (4 << 20) / 100_000);
    expect_no_loss(&mut world);
}

#[test]
#[ignore = "slow"]
fn a_bystander_does_not_download_the_backlog_of_a_crashed_recipient() {
    for (messages, length) in [(3, 10 * MB), (300, MB / 10)] {
        let mut world = transfer(messages, length);
        world.crash(2);
        world.pass(10 * SECOND);
        assert!(world.entry_bytes < 10_000, "{}", world.entry_bytes);
        play(&mut world, 45);
        world.settle();
        let open = messages as u64 - u64::from(length < MB);
        assert_eq!(world.ledger.nodes[0].losses.not_confirmed, open);
        let engine = &mut world.nodes[0].engine;
        assert!(engine.sending.try_drain(&mut engine.transport), "the backlog has expired");
    }
}

#[test]
fn the_backlog_of_a_recipient_that_has_left_is_dropped() {
    let mut world = transfer(30, MB);
    world.nodes[2].life = Life::Leaving;
    assert_eq!(flush_to(&mut world, 2).1.not_received, 30);
    assert!(world.entry_bytes < 10_000, "{}", world.entry_bytes);
}

#[test]
fn an_absent_recipient_catches_up_from_its_sender() {
    for has_member_links in [true, false] {
        let mut world = transfer(3, MB);
        world.has_member_links = has_member_links;
        world.nodes[2].life = Life::Paused { until: world.tick + 29 * SECOND };
        play(&mut world, 28);
        world.pass(40 * SECOND);
        expect_no_loss(&mut world);
        assert_eq!(world.entry_bytes < MB, has_member_links);
    }
}

#[test]
fn an_absent_recipient_catches_up_after_its_sender_has_left_or_flushed() {
    for is_leaving in [true, false] {
        let mut world = transfer(2, MB);
        world.nodes[1].line = None;
        world.nodes[2].life = Life::Paused { until: world.tick + 25 * SECOND };
        if is_leaving {
            world.nodes[0].life = Life::Leaving;
        } else {
            world.nodes[0].open_flush = Some(2);
        }
        world.pass(15 * SECOND);
        assert_eq!(world.ledger.nodes[0].losses.not_confirmed, 2);
        world.crash(0);
        world.settle();
        assert_eq!((world.ledger.deliveries, world.ledger.gaps), (2, 0));
    }
}

#[test]
fn a_recipient_that_returns_after_its_backlog_has_expired_gets_a_gap() {
    let mut world = transfer(2, MB);
    world.nodes[2].life = Life::Paused { until: world.tick + 60 * SECOND };
    world.pass(65 * SECOND);
    world.send(0, Some(2), 100);
    world.settle();
    assert_eq!((world.ledger.deliveries, &world.ledger.violation), (1, &None));
    assert!(world.ledger.gaps > 0 && world.ledger.nodes[0].losses.lost > 0);
}

#[test]
fn a_flush_for_one_recipient_waits_for_that_recipient_alone() {
    let mut world = transfer(1, MB);
    world.send(0, Some(9), 100);
    world.send(0, Some(1), 100);
    let (ticks, losses) = flush_to(&mut world, 1);
    assert!(ticks <= PROMPT && losses == LossTally::default() && world.ledger.deliveries == 1);
    assert_eq!(flush_to(&mut world, 2).1, LossTally::default());
    assert_eq!(world.ledger.deliveries, 2);
}

#[test]
fn a_flush_reports_a_backlog_once_and_does_not_wait_for_its_recipient() {
    let mut world = transfer(2, 5 * MB);
    world.crash(2);
    let (ticks, losses) = flush_to(&mut world, 2);
    assert!(ticks < 8 * SECOND && losses.not_confirmed == 2, "{ticks}: {losses:?}");
    assert_eq!(flush_to(&mut world, 2), (0, LossTally::default()));
    assert!(world.try_flush(0, 2));
    world.pass(45 * SECOND);
    world.settle();
    assert!(world.ledger.nodes[0].losses.not_confirmed == 2 && world.entry_bytes < 50_000);
}

#[test]
fn a_flush_for_one_recipient_reports_a_loss_on_either_path() {
    for (has_member_links, length) in [(true, MB), (false, 100), (false, MB)] {
        let mut world = linked_chain(3, LogLimits::default());
        world.has_member_links = has_member_links;
        world.nodes[2].engine.transport.logs.is_receiving = false;
        world.send(0, Some(2), length);
        assert_eq!(flush_to(&mut world, 2).1, LossTally { lost: 1, ..LossTally::default() });
    }
}

#[test]
fn a_long_message_arrives_although_its_links_keep_failing() {
    let mut world = transfer(1, MB);
    for _ in 0..8 {
        world.pass(4 * SECOND);
        world.break_link(0, LinkId::Member(MemberId::from_raw(2)));
    }
    assert_eq!(world.ledger.deliveries, 1);
    expect_no_loss(&mut world);
}

/// The bystander's broadcasts push the sender's barrier and broadcast out of the history.
#[test]
fn a_missed_broadcast_does_not_take_the_earlier_backlog_with_it() {
    let mut world = linked_chain(3, LogLimits { history: 100_000, ..LogLimits::default() });
    world.nodes[2].life = Life::Paused { until: world.tick + 25 * SECOND };
    world.pass(10 * SECOND);
    for (sender, to, length) in
        [(0, Some(2), 300_000), (0, Some(2), 100), (0, None, 100), (1, None, 200_000)]
    {
        assert!(world.send(sender, to, length));
        world.pass(2 * SECOND);
    }
    let before = world.ledger.deliveries;
    world.pass(20 * SECOND);
    // The ledger requires a gap between the backlog and this message.
    world.send(0, Some(2), 100);
    world.settle();
    assert_eq!((world.ledger.deliveries - before, &world.ledger.violation), (3, &None));
}
