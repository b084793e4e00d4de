//! Flow control and memory, mostly with buffers that a few dozen messages fill.

use super::{
    super::reliable,
    Instance,
    guarantees::{
        SECOND,
        script::{Act, Script},
    },
    seeds,
    simulation::Simulation,
    stepwise::{chain, chain_with},
};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, MemberIdExt as _, Part},
    },
    client::core::{Core, LossTally, NodeSettings, random::RandomSource},
    wire::delivery::{CHUNK_BYTES, EntryFrame, HoleCause, LogOffset, MessageLogId},
};

fn tight_core(settings: NodeSettings, now: Instant, rng: RandomSource) -> Core {
    let mut core = Core::new(settings, now, rng);
    let limits = &mut core.messaging.logs().limits;
    limits.window = 6 * CHUNK_BYTES;
    limits.window_min = 2048;
    limits.window_initial = 2 * CHUNK_BYTES;
    limits.unstable = 12 * CHUNK_BYTES;
    limits.history = 2 * CHUNK_BYTES;
    limits.large_min = CHUNK_BYTES;
    limits.large = 8 * CHUNK_BYTES;
    limits.reassembly = 12 * CHUNK_BYTES;
    core
}

fn tight_chain(members: &str) -> Simulation {
    chain_with("", members, tight_core)
}

#[test]
#[ignore = "slow"]
fn random_histories_are_safe_with_tight_buffers() {
    let mut gaps = 0;
    for seed in seeds(12) {
        eprintln!("seed {seed}");
        let mut script = Script::random(seed);
        for step in &mut script.steps {
            if let Act::Send { bytes, .. } = &mut step.act {
                *bytes = (10 * *bytes).min(4 * CHUNK_BYTES);
            }
        }
        let mut room = Simulation::new(&script, Instance::newest());
        room.new_core = tight_core;
        room.play(&script);
        room.finish();
        room.flush_all();
        room.expect_safe();
        gaps += room.gaps();
    }
    assert!(gaps > seeds(12).count() / 10, "{gaps} gaps");
}

/// The member's copy of the log is evicted before the newcomer joins, between it and the sender.
#[test]
fn a_sender_that_returns_behind_a_newcomer_learns_of_a_loss() {
    let mut room = tight_chain("ab");
    room.then(
        "0 b deaf 10; 0 a send all 49000; 0.5 a pause 20; 14.5 c start; 16.5 b send all 49000",
    );
    room.flush_all();
    assert_eq!(room.losses[&'a'].lost, 1);
}

#[test]
#[ignore = "slow"]
fn large_messages_of_many_senders_take_turns() {
    const LENGTH: usize = 40 * CHUNK_BYTES;
    let mut room = chain_with("", "abcdefgh", |settings, now, rng| {
        let mut core = tight_core(settings, now, rng);
        let limits = &mut core.messaging.logs().limits;
        (limits.window, limits.unstable) = (16 * CHUNK_BYTES, 48 * CHUNK_BYTES);
        (limits.large, limits.reassembly) = (2 * LENGTH, 3 * LENGTH);
        core
    });
    ('a'..='h').for_each(|member| room.then(&format!("0 {member} send all {LENGTH}")));
    let mut partial_bytes_max = 0;
    room.until(|room| {
        let partial_bytes = ('a'..='h').map(|it| room.core(it).messaging.logs().usage()[2]);
        partial_bytes_max = partial_bytes.fold(partial_bytes_max, usize::max);
        room.deliveries() == 8 * 7
    });
    assert!(partial_bytes_max > LENGTH);
    room.flush_all();
    room.expect_safe();
    assert!(room.gaps() == 0 && room.losses.values().all(|it| *it == LossTally::default()));
}

#[test]
fn a_full_reader_slows_the_sender() {
    let mut room = tight_chain("abc");
    room.then("0 c deaf 7; 0..6/0.075 a send all 16000");
    let logged = room.core('a').messaging.logs().accepted().0;
    assert!((4..16).contains(&logged) && !room.program('a').is_idle(), "{logged}");
    room.flush_all();
    room.expect_safe();
    assert!(room.deliveries() == 2 * 80 && room.losses[&'a'] == LossTally::default());
}

#[test]
fn a_slow_reader_raises_no_alarm() {
    let mut room = chain("abc");
    room.program('c').is_slow_reader = true;
    room.then("0 c deaf 40; 0..0.2/0.01 a send all 1000; 0.2 a send all 500000");
    assert!(room.flush('a') > 30 * SECOND);
    room.expect_no_loss();
}

#[test]
fn a_node_that_is_alone_never_blocks_and_keeps_nothing() {
    let mut room = tight_chain("a");
    room.then(&"0 a send all 8;".repeat(1000));
    room.pass(SECOND / 10);
    assert!(room.program('a').is_idle());
    room.flush_all();
    assert_eq!(room.losses[&'a'], LossTally { alone: 1000, ..LossTally::default() });
    assert_eq!(room.core('a').messaging.logs().usage()[1], 192, "the cost of one hole");
}

#[test]
fn a_sender_learns_why_a_message_was_not_delivered() {
    let mut room = tight_chain("abc");
    let (stranger, now) = (MemberId::from_raw(9), room.record.now);
    let program = room.program('a');
    program.handle(reliable(Some(stranger), vec![0; 8], program.clock.instant(now)), now);
    room.flush_all();
    room.then("0 c deaf 10; 0..0.05/0.01 a send all 8");
    room.flush_all();
    let addressees = [(stranger, 1)].into();
    let expected = LossTally { lost: 5, not_received: 1, addressees, ..LossTally::default() };
    assert_eq!((&room.losses[&'a'], room.gaps()), (&expected, 1));
}

#[test]
#[ignore = "slow"]
fn a_neighbour_that_invents_logs_fills_no_memory() {
    let mut room = tight_chain("ab");
    let logs = room.core('a').messaging.logs();
    for log in 0..5000 {
        let start = LogOffset::default();
        let (log, span) = (MessageLogId(log), start..start.next_message());
        let (sender, chunk, cause, is_fetched) = (None, None, HoleCause::Evicted, false);
        let hole = EntryFrame { log, sender, span, age: 0, chunk, cause, is_fetched };
        logs.handle_entry(Part::Head, (hole, None));
    }
    let [unstable, history, _] = logs.usage();
    assert_eq!(logs.kept_bytes(), unstable + history);
    logs.check_invariants();
}
