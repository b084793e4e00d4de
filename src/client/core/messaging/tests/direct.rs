//! Addressed messages and shortcuts, in the commonest cases.

use super::{
    super::logs::{LogLimits, LossTally},
    expect_no_loss,
    world::{Life, SECOND, SLOW_LINE, World},
};
use crate::base::limits::RELIABLE_BYTES_MAX;

fn chain(nodes: usize, has_member_links: bool) -> World {
    let mut world = World::new(1, LogLimits::default());
    world.has_member_links = has_member_links;
    (0..nodes).for_each(|_| world.join());
    world.settle();
    world
}

/// Returns the ticks until a node has the last message.
fn delay(world: &mut World, node: usize) -> u64 {
    expect_no_loss(world);
    world.ledger.nodes[node].latest.unwrap().1
}

#[test]
fn a_large_message_passes_no_third_member() {
    let mut world = chain(5, true);
    world.send(0, Some(4), 1 << 20);
    expect_no_loss(&mut world);
    assert_eq!((world.ledger.deliveries, world.entry_bytes), (1, 0));
}

#[test]
fn the_largest_message_is_sealed_too() {
    let mut world = chain(3, false);
    world.send(0, Some(2), RELIABLE_BYTES_MAX);
    world.send(0, Some(2), 0);
    world.pass(20 * SECOND);
    expect_no_loss(&mut world);
    assert_eq!(world.ledger.deliveries, 2);
}

#[test]
fn two_that_talk_do_not_wait_for_a_third() {
    let mut world = chain(3, true);
    world.send(0, Some(2), 100_000);
    world.settle();
    world.nodes[1].life = Life::Paused { until: world.tick + 5 * SECOND };
    world.send(0, Some(2), 100);
    assert!(delay(&mut world, 2) <= 2);
}

#[test]
fn a_short_message_does_not_wait_behind_a_long_one_for_another() {
    let mut world = chain(4, true);
    world.nodes[3].line = Some(SLOW_LINE);
    world.send(0, Some(3), 2 << 20);
    world.pass(SECOND);
    world.send(0, Some(2), 100);
    assert!(delay(&mut world, 2) < SECOND / 2);
}

#[test]
fn a_broadcast_waits_for_the_long_message_before_it_only_at_its_addressee() {
    let mut world = chain(4, true);
    world.nodes[3].line = Some(SLOW_LINE);
    world.send(0, Some(3), 1 << 20);
    world.send(0, None, 100);
    assert!(delay(&mut world, 2) < SECOND / 2 && delay(&mut world, 3) > 3 * SECOND);
}

#[test]
fn a_paused_addressee_catches_up_after_its_sender_has_left() {
    let mut world = chain(3, true);
    world.send(0, Some(2), 100_000);
    world.settle();
    world.nodes[2].life = Life::Paused { until: world.tick + 20 * SECOND };
    world.pass(3 * SECOND);
    world.send(0, Some(2), 100);
    world.nodes[0].life = Life::Leaving;
    world.settle();
    assert_eq!(
        (world.ledger.deliveries, world.ledger.gaps, &world.ledger.violation),
        (2, 0, &None)
    );
}

#[test]
fn the_wait_for_a_crashed_sender_ends_in_a_gap() {
    let mut world = chain(3, true);
    world.nodes[2].line = Some(SLOW_LINE);
    world.send(0, Some(2), 2 << 20);
    world.send(0, None, 100);
    world.pass(3 * SECOND);
    world.crash(0);
    world.settle();
    assert_eq!(
        (world.ledger.deliveries, world.ledger.gaps, &world.ledger.violation),
        (2, 1, &None)
    );
    assert!(world.ledger.nodes[2].latest.unwrap().1 < 48 * SECOND);
}

#[test]
fn shortcuts_outrun_the_chain() {
    let delays = [false, true].map(|has_member_links| {
        let mut world = chain(12, has_member_links);
        (0..6).for_each(|node| world.link_members(node, node + 6, true));
        world.link_members(0, 11, true);
        world.pass(SECOND);
        world.send(11, None, 100);
        delay(&mut world, 0)
    });
    assert!(delays[0] >= 11 && delays[1] <= 2, "{delays:?}");
}

/// The sender cannot learn the key, so it drops the message after 15 s.
#[test]
fn a_message_that_its_sender_drops_is_a_gap_and_holds_no_broadcast_back() {
    for broadcasts in [0, 1] {
        let mut world = chain(3, false);
        world.service.down_until = world.tick + 30 * SECOND;
        world.send(0, Some(2), 100);
        (0..broadcasts).for_each(|_| assert!(world.send(0, None, 100)));
        world.pass(17 * SECOND);
        world.send(0, None, 100);
        world.pass(SECOND);
        assert!(world.try_flush(0, broadcasts + 2));
        assert_eq!(world.ledger.nodes[0].losses, LossTally { lost: 1, ..LossTally::default() });
        assert_eq!((world.ledger.gaps, world.ledger.deliveries), (1, 2 * (broadcasts + 1)));
    }
}

#[test]
fn a_member_without_a_key_is_sent_no_payload() {
    let mut world = chain(3, false);
    world.service.keys[2] = None;
    world.send(0, Some(2), 10_000);
    world.settle();
    assert_eq!(world.ledger.nodes[0].losses, LossTally { lost: 1, ..LossTally::default() });
    assert!((world.ledger.deliveries, world.ledger.gaps) == (0, 1) && world.entry_bytes < 1000);
}
