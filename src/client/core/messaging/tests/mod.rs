//! Delivery alone, over simulated links: with tight buffers and a forger.
//! `EMNETCHAIN_DELIVERY_SEEDS=10000` selects the long form.

mod direct;
mod forger;
mod ledger;
mod links;
mod ordinary;
mod queues;
mod service;
mod world;

use self::world::{Life, SECOND, SLOW_LINE, World};
use super::logs::{ENTRY_OVERHEAD_BYTES, LogLimits, LossTally, PlantedFault};
use crate::{
    base::ids::{MemberId, MemberIdExt as _, Part},
    client::core::{channel::LinkId, tests::histories::guarantees::excuses::ExcuseCounts},
    wire::multicast::{CHUNK_BYTES, EntryFrame, HoleCause, MessageLogId},
};

/// Limits that a few dozen messages reach.
const TIGHT: LogLimits = LogLimits {
    window: 6 * CHUNK_BYTES,
    window_min: 2048,
    window_initial: 2 * CHUNK_BYTES,
    unstable: 12 * CHUNK_BYTES,
    history: 2 * CHUNK_BYTES,
    large_min: CHUNK_BYTES,
    large: 8 * CHUNK_BYTES,
    reassembly: 12 * CHUNK_BYTES,
    message: 4 * CHUNK_BYTES,
};

const TRAFFIC_TICKS: u64 = 25 * SECOND;

/// Runs traffic and faults. Even seeds have only faults that must lose nothing between survivors;
/// odd ones have tight limits, stalled readers and long outages too.
fn simulate(seed: u64, planted: Option<PlantedFault>) -> World {
    let is_benign = seed.is_multiple_of(2);
    let mut world = World::new(seed, if is_benign { LogLimits::default() } else { TIGHT });
    world.planted = planted;
    world.loss = world.chance.between(0, 10);
    world.ledger.is_timed = is_benign;
    world.has_member_links = !seed.is_multiple_of(7);
    world.is_large_room = seed % 4 >= 2;
    let join = |world: &mut World| {
        world.join();
        world.nodes.last_mut().unwrap().line =
            (world.chance.between(0, 3) == 0).then_some(SLOW_LINE);
        // A sender that crashes is held only to what it has flushed, so most programs keep
        // flushing.
        let keeps_flushing = !(seed + world.nodes.len() as u64).is_multiple_of(3);
        world.nodes.last_mut().unwrap().open_flush = keeps_flushing.then_some(0);
    };
    // Most chains are short.
    let length = if world.chance.between(0, 1) == 0 { 2 } else { world.chance.between(1, 6) };
    let length = if world.is_large_room { length + 2 } else { length };
    (0..length).for_each(|_| join(&mut world));
    let fault_ticks = world.chance.between(2, 10) * SECOND;
    for _ in 0..TRAFFIC_TICKS {
        let last = world.nodes.len() as u64 - 1;
        let [node, other] = [(); 2].map(|()| world.chance.between(0, last) as usize);
        if world.chance.between(0, 1) == 0 {
            let to = (other != node && world.chance.between(0, 2) == 0).then_some(other);
            let longest = if world.chance.between(0, 15) == 0 { TIGHT.message } else { 500 };
            let length = world.chance.between(0, longest as u64) as usize;
            world.send(node, to, length);
        }
        if world.chance.between(0, fault_ticks / 2) == 0 && world.nodes[other].life == Life::Running
        {
            match world.chance.between(0, 4) {
                0 if world.service.is_up() => join(&mut world),
                _ => inject_fault(&mut world, other, is_benign),
            }
        }
        // Further links come and go at any moment.
        match (world.chance.between(0, 2 * SECOND), world.link_ids(node).last()) {
            (0 | 1, _) => world.link_members(node, other, true),
            (3..8, _) if world.is_large_room => world.link_members(node, other, true),
            (2, Some(id @ LinkId::Member(_))) if world.nodes[node].life == Life::Running => {
                world.break_link(node, *id)
            }
            _ => {}
        }
        world.pass(1);
    }
    world.settle();
    if world.chance.between(0, 1) == 0 {
        quit_together(&mut world);
    }
    world.ledger.check_losses(is_benign);
    world
}

fn inject_fault(world: &mut World, node: usize, is_benign: bool) {
    let tick = world.tick;
    // In a benign run, all absences together stay within the 30 s of the manual.
    let away = if is_benign { 30 * SECOND - tick } else { 45 * SECOND };
    let back_at = tick + world.chance.between(1, away);
    let until = tick + world.chance.between(1, if is_benign { 7 } else { 25 } * SECOND);
    match world.chance.between(0, 8) {
        0 => world.crash(node),
        1 => world.nodes[node].life = Life::Leaving,
        2 => world.nodes[node].life = Life::Paused { until: back_at },
        3 => world.nodes[node].life = Life::Suspended { since: tick, until: back_at },
        4 => world.break_link(node, Part::Tail),
        5 => world.break_link(node, Part::Head),
        6 if world.nodes[node].busy.end < tick => world.nodes[node].busy = tick..until,
        7 if !is_benign || world.ledger.disturbed_at < tick => world.stop_relay(until),
        8 if !is_benign => world.service.down_until = until,
        _ => {}
    }
}

/// All say goodbye and leave, within half a second. Returns the ticks until the last has gone.
fn quit_together(world: &mut World) -> u64 {
    let start = world.tick;
    let times: Vec<_> =
        world.nodes.iter().map(|_| start + world.chance.between(0, SECOND / 2)).collect();
    while world.nodes.iter().any(|node| node.life != Life::Gone) {
        for (node, at) in times.iter().enumerate() {
            if *at == world.tick && world.send(node, None, 8) {
                world.nodes[node].life = Life::Leaving;
            }
        }
        world.pass(1);
        if world.tick > start + 60 * SECOND {
            world.ledger.violate("a node cannot leave".into());
            break;
        }
    }
    world.tick - start
}

/// Returns the seeds to run, which the variable gives as a count or as `FIRST..END`.
fn seeds() -> std::ops::Range<u64> {
    let Ok(seeds) = std::env::var("EMNETCHAIN_DELIVERY_SEEDS") else { return 0..150 };
    let (first, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    first.parse().unwrap()..end.parse().unwrap()
}

#[test]
#[expect(clippy::print_stderr, reason = "a run reports the excuses that it has used")]
#[ignore = "slow"]
fn the_promise_holds_under_crashes_leaves_pauses_and_loss() {
    let (mut deliveries, mut gaps, mut violations) = (0, 0, Vec::new());
    let mut counts = ExcuseCounts::default();
    for seed in seeds() {
        let ledger = simulate(seed, None).ledger;
        (deliveries, gaps) = (deliveries + ledger.deliveries, gaps + ledger.gaps);
        counts.add_history(ledger.excuses);
        violations.extend(ledger.violation.map(|what| format!("seed {seed}: {what}")));
    }
    eprint!("{counts}");
    assert_eq!(violations, [""; 0]);
    let seeds = seeds().count() as u64;
    assert!(deliveries > 100 * seeds && gaps > seeds / 10, "{deliveries} messages, {gaps} gaps");
}

#[test]
#[ignore = "slow"]
fn the_seeds_that_once_failed_pass() {
    const SEEDS: &[u64] = &[
        500_765,
        501_197,
        502_483,
        9_476_361_180_417,
        9_476_361_180_523,
        9_476_361_180_621,
        14_380_413_315_729,
        14_380_413_315_779,
        14_380_413_315_791,
        14_380_413_315_859,
        34_835_288_415_661,
    ];
    for seed in SEEDS {
        assert_eq!(simulate(*seed, None).ledger.violation, None, "seed {seed}");
    }
}

/// The member's copy of the log is evicted before the newcomer joins, between it and the sender.
#[test]
fn a_sender_that_returns_behind_a_newcomer_learns_of_a_loss() {
    let mut world = linked_chain(2, TIGHT);
    world.nodes[1].busy = world.tick..world.tick + 10 * SECOND;
    world.send(0, None, 3 * CHUNK_BYTES);
    world.pass(SECOND / 2);
    world.nodes[0].life = Life::Paused { until: world.tick + 20 * SECOND };
    world.pass(14 * SECOND);
    world.join();
    world.pass(2 * SECOND);
    world.send(1, None, 3 * CHUNK_BYTES);
    world.settle();
    assert_eq!(world.ledger.nodes[0].losses.lost, 1);
}

#[test]
#[ignore = "long"]
fn planted_faults_are_found() {
    // The search begins at a seed that has found the fault, which saves time.
    for (fault, symptom, first) in [
        (PlantedFault::HopByHopAck, "is lost at", 337),
        (PlantedFault::NoDeduplication, "a duplicate", 80),
        (PlantedFault::SilentHole, "without a gap event", 3),
        (PlantedFault::NoBarrier, "without a gap event", 2),
        (PlantedFault::NoWaitForLog, "without a gap event", 0),
    ] {
        let mut violations =
            (first..3000).filter_map(|seed| simulate(seed, Some(fault)).ledger.violation);
        assert!(violations.any(|what| what.contains(symptom)), "{fault:?}");
    }
}

fn linked_chain(nodes: usize, limits: LogLimits) -> World {
    let mut world = World::new(1, limits);
    (0..nodes).for_each(|_| world.join());
    world.settle();
    world
}

#[track_caller]
fn expect_no_loss(world: &mut World) {
    world.settle();
    world.ledger.check_losses(true);
    assert_eq!((&world.ledger.violation, world.ledger.gaps), (&None, 0));
    assert!(world.ledger.nodes.iter().all(|node| node.losses == LossTally::default()));
}

#[test]
fn large_messages_of_many_senders_take_turns() {
    let length = 40 * CHUNK_BYTES;
    let limits = LogLimits {
        window: 16 * CHUNK_BYTES,
        unstable: 48 * CHUNK_BYTES,
        large: 2 * length,
        reassembly: 3 * length,
        message: length,
        ..TIGHT
    };
    let mut world = linked_chain(8, limits);
    (0..8).for_each(|node| assert!(world.send(node, None, length)));
    expect_no_loss(&mut world);
    assert_eq!(world.ledger.deliveries, 8 * 7);
    assert!(world.nodes.iter().any(|node| node.partial_bytes_max > length));
}

#[test]
fn a_large_message_for_a_neighbour_crosses_one_link() {
    let (mut world, length) = (linked_chain(5, LogLimits::default()), 20 * CHUNK_BYTES);
    world.send(2, Some(3), length);
    expect_no_loss(&mut world);
    assert!(
        world.ledger.deliveries == 1
            && world.entry_bytes + world.direct_bytes < length + length / 10
    );
}

#[test]
fn a_full_reader_slows_the_sender() {
    let mut world = linked_chain(3, TIGHT);
    world.nodes[2].busy = world.tick..world.tick + 7 * SECOND;
    let accepted = (0..6 * SECOND).filter(|_| {
        world.pass(1);
        world.send(0, None, CHUNK_BYTES)
    });
    assert!((4..16).contains(&accepted.count()));
    expect_no_loss(&mut world);
}

#[test]
fn a_sender_learns_why_a_message_was_not_delivered() {
    let mut world = linked_chain(1, TIGHT);
    (0..1000).for_each(|_| assert!(world.send(0, None, 8), "a node that is alone never blocks"));
    world.settle();
    assert_eq!(world.ledger.nodes[0].losses, LossTally { alone: 1000, ..LossTally::default() });
    assert_eq!(world.nodes[0].engine.transport.logs.usage()[1], ENTRY_OVERHEAD_BYTES);

    let mut world = linked_chain(3, TIGHT);
    world.send(0, Some(9), 8);
    world.settle();
    world.nodes[2].busy = world.tick..world.tick + 10 * SECOND;
    (0..5).for_each(|_| assert!(world.send(0, None, 8)));
    world.settle();
    let addressees = [(MemberId::from_raw(9), 1)].into();
    let expected = LossTally { lost: 5, not_received: 1, addressees, ..LossTally::default() };
    assert_eq!((&world.ledger.nodes[0].losses, world.ledger.gaps), (&expected, 1));
}

#[test]
#[ignore = "slow"]
fn a_neighbour_that_invents_logs_fills_no_memory() {
    let mut world = linked_chain(2, TIGHT);
    let engine = &mut world.nodes[0].engine.transport.logs;
    for log in 0..5000 {
        let start = crate::wire::multicast::LogOffset::default();
        let (log, span) = (MessageLogId(log), start..start.next_message());
        let (sender, chunk, cause, is_fetched) = (None, None, HoleCause::Evicted, false);
        let hole = EntryFrame { log, sender, span, age: 0, chunk, cause, is_fetched };
        engine.handle_entry(Part::Head, (hole, None));
    }
    let [unstable, history, _] = engine.usage();
    assert_eq!(engine.kept_bytes(), unstable + history);
    engine.check_invariants();
}
