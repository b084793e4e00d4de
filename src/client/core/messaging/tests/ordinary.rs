//! The commonest cases, each with the times of the manual.

use super::{
    super::logs::{LogLimits, LossTally},
    expect_no_loss, linked_chain, quit_together,
    world::{Life, SECOND, SLOW_LINE, World},
};
use crate::base::ids::{MemberId, MemberIdExt as _};

fn chain(nodes: usize) -> World {
    linked_chain(nodes, LogLimits::default())
}

/// One node broadcasts 60 messages a second, as far as it has room.
fn play(world: &mut World, node: usize, length: usize, seconds: u64) {
    for _ in 0..seconds * SECOND {
        (0..3).for_each(|_| _ = world.send(node, None, length));
        world.pass(1);
    }
}

/// Returns the ticks that a flush takes.
fn flush(world: &mut World, node: usize) -> u64 {
    let (start, count) = (world.tick, world.nodes[node].engine.sending.accepted());
    while !world.try_flush(node, count) {
        assert!(world.tick < start + 120 * SECOND, "the flush does not end");
        world.pass(1);
    }
    world.tick - start
}

#[test]
fn one_of_two_pauses_and_misses_nothing() {
    for (sleeper, seconds) in [(1, 4), (1, 8), (0, 22), (1, 30)] {
        let mut world = chain(2);
        let until = world.tick + seconds * SECOND;
        world.nodes[sleeper].life = Life::Paused { until };
        play(&mut world, 1 - sleeper, 100, seconds + 4);
        expect_no_loss(&mut world);
        assert!(world.ledger.deliveries > 55 * seconds, "the sender has waited");
    }
}

#[test]
fn a_flush_does_not_wait_for_an_absent_member() {
    let mut world = chain(2);
    world.nodes[1].life = Life::Paused { until: world.tick + 20 * SECOND };
    world.pass(5 * SECOND);
    world.send(0, None, 8);
    assert!(flush(&mut world, 0) < SECOND / 2);
    expect_no_loss(&mut world);
    assert_eq!(world.ledger.deliveries, 1);
}

#[test]
fn a_node_is_alone_once_the_other_has_left_or_stayed_away() {
    for (has_left, seconds) in [(true, 3), (false, 35)] {
        let mut world = chain(2);
        if has_left {
            world.nodes[1].life = Life::Leaving;
        } else {
            world.crash(1);
        }
        world.pass(seconds * SECOND);
        world.send(0, None, 8);
        flush(&mut world, 0);
        assert_eq!(world.ledger.nodes[0].losses, LossTally { alone: 1, ..LossTally::default() });
    }
}

#[test]
fn a_neighbour_that_leaves_as_it_links_counts_as_company() {
    for seed in 0..20 {
        let mut world = World::new(seed, LogLimits::default());
        (0..2).for_each(|_| world.join());
        world.pass(1);
        world.nodes[0].life = Life::Leaving;
        world.pass(1);
        world.send(1, None, 8);
        world.settle();
        world.ledger.check_losses(true);
        assert_eq!(world.ledger.violation, None, "seed {seed}");
    }
}

#[test]
fn players_that_quit_together_get_no_error() {
    for (players, seed) in [2, 4].into_iter().flat_map(|it| (0..20).map(move |seed| (it, seed))) {
        let mut world = World::new(seed, LogLimits::default());
        (0..players).for_each(|_| world.join());
        world.settle();
        let ticks = quit_together(&mut world);
        assert!(
            world.ledger.nodes.iter().all(|node| node.losses == LossTally::default()),
            "{seed}"
        );
        // The simulated service takes up to half a second for each new link.
        assert!(ticks < players * SECOND * 3 / 4, "{seed}: {ticks}");
    }
}

#[test]
fn a_message_for_an_absent_member_is_unconfirmed_until_it_arrives() {
    for nodes in [2, 3] {
        let mut world = chain(nodes);
        world.nodes[1].life = Life::Paused { until: world.tick + 10 * SECOND };
        world.send(0, Some(1), 8);
        flush(&mut world, 0);
        let addressees = [(MemberId::from_raw(1), 1)].into();
        let open = LossTally { not_confirmed: 1, addressees, ..LossTally::default() };
        assert_eq!(world.ledger.nodes[0].losses, open);
        let notice = crate::client::NodeEvent::Unreached {
            to: MemberId::from_raw(1),
            messages: 1,
            is_final: false,
        };
        assert_eq!(world.nodes[0].engine.transport.logs.poll_unreached(), Some(notice));
        // This one has arrived by the next flush.
        world.send(0, Some(1), 8);
        world.pass(15 * SECOND);
        flush(&mut world, 0);
        assert_eq!((&world.ledger.nodes[0].losses, world.ledger.deliveries), (&open, 2));
    }
}

#[test]
fn the_heir_of_a_crashed_host_sends_at_once() {
    let mut world = chain(4);
    world.crash(0);
    while world.service.is_member(0) {
        world.pass(1);
    }
    world.send(1, None, 300_000);
    expect_no_loss(&mut world);
    let (_, delay) = world.ledger.nodes[3].latest.unwrap();
    assert!(delay < SECOND, "{delay}");
}

#[test]
fn a_late_joiner_on_a_slow_line_skips_the_history() {
    // A member that is away meanwhile returns behind the newcomer, and still gets all.
    for is_one_away in [false, true] {
        let mut world = chain(3);
        play(&mut world, 0, 1700, 15);
        if is_one_away {
            world.nodes[1].life = Life::Paused { until: world.tick + 20 * SECOND };
        }
        play(&mut world, 0, 1700, 15);
        world.join();
        world.nodes[3].line = Some(SLOW_LINE);
        while !world.ledger.nodes[3].is_linked {
            world.pass(1);
        }
        let linked_at = world.tick;
        play(&mut world, 0, 1700, 10);
        assert!(world.ledger.nodes[3].first_at.is_some_and(|at| at <= linked_at + SECOND));
        expect_no_loss(&mut world);
    }
}

/// The newcomer sees the link begin long before its neighbour does.
#[test]
fn a_newcomer_beside_a_neighbour_that_pauses_misses_nothing() {
    for seed in 0..8 {
        let mut world = World::new(seed, LogLimits::default());
        world.has_member_links = false;
        (0..2).for_each(|_| world.join());
        world.settle();
        world.join();
        world.pass(1);
        world.send(0, None, 100);
        while !world.ledger.nodes[2].is_linked {
            world.pass(1);
        }
        world.nodes[1].life = Life::Paused { until: world.tick + 3 * SECOND / 2 };
        expect_no_loss(&mut world);
        assert_eq!(world.ledger.deliveries, 2, "seed {seed}");
    }
}

#[test]
fn a_slow_reader_raises_no_alarm() {
    let mut world = chain(3);
    world.nodes[2].pace = Some(1);
    for length in [[1000; 800].as_slice(), &[2 << 20], &[1000; 21]].concat() {
        while !world.send(0, None, length) {
            world.pass(1);
        }
    }
    assert!(flush(&mut world, 0) > 30 * SECOND);
    expect_no_loss(&mut world);
}

#[test]
fn a_node_that_takes_no_messages_holds_nobody_up() {
    let mut world = chain(3);
    world.nodes[1].engine.transport.logs.is_receiving = false;
    world.nodes[1].busy = world.tick..u64::MAX;
    world.send(0, None, 8);
    assert!(flush(&mut world, 0) < SECOND);
    assert_eq!(
        (&world.ledger.nodes[0].losses, world.ledger.deliveries),
        (&LossTally::default(), 1)
    );
    world.send(0, Some(1), 8);
    flush(&mut world, 0);
    assert_eq!(world.ledger.nodes[0].losses, LossTally { lost: 1, ..LossTally::default() });
}

#[test]
fn messages_age_during_a_suspend() {
    for nodes in [1, 2] {
        let mut world = chain(nodes);
        play(&mut world, 0, 8, 1);
        world.pass(SECOND);
        let (since, until) = (world.tick, world.tick + 25 * SECOND);
        world.nodes[0].life = Life::Suspended { since, until };
        world.pass(22 * SECOND);
        world.join();
        world.settle();
        assert_eq!(world.ledger.nodes[nodes].first_at, None);
    }
}

#[test]
fn an_outage_of_the_relay_loses_nothing_and_claims_no_loss() {
    let mut world = chain(2);
    world.stop_relay(world.tick + 25 * SECOND);
    play(&mut world, 0, 100, 25);
    world.pass(3 * SECOND);
    expect_no_loss(&mut world);
    assert_eq!(world.ledger.deliveries, world.nodes[0].engine.sending.accepted());
}

#[test]
fn a_flush_reports_a_gap_that_is_still_open_and_a_loss_behind_it() {
    for is_flushed_early in [true, false] {
        let mut world = chain(2);
        world.stop_relay(world.tick + 70 * SECOND);
        world.send(0, None, 8);
        if !is_flushed_early {
            world.pass(69 * SECOND);
            world.send(0, None, 8);
            world.pass(5 * SECOND);
        }
        flush(&mut world, 0);
        let LossTally { lost, not_confirmed, .. } = world.ledger.nodes[0].losses;
        assert_eq!((lost, not_confirmed), if is_flushed_early { (0, 1) } else { (1, 0) });
    }
}

#[test]
fn a_node_that_leaves_waits_for_a_member_that_has_returned() {
    for (nodes, delay) in [2, 3].into_iter().flat_map(|it| [15, 20, 30].map(|delay| (it, delay))) {
        let mut world = chain(nodes);
        world.nodes[1].life = Life::Paused { until: world.tick + 25 * SECOND };
        world.nodes[1].line = Some(SLOW_LINE);
        play(&mut world, 0, 1700, 9);
        world.pass(16 * SECOND + delay);
        world.nodes[0].life = Life::Leaving;
        world.settle();
        let sent = world.nodes[0].engine.sending.accepted();
        assert_eq!(world.ledger.deliveries, sent * (nodes as u64 - 1), "{nodes}, {delay}");
    }
}
