//! The commonest cases, each with the times of the manual.

use super::{
    guarantees::{SECOND, record::Seen},
    stepwise::{chain, chain_with, entry_bytes},
};
use crate::{
    base::ids::Part,
    client::{
        NodeEvent,
        core::{Core, LossTally},
    },
};

#[test]
#[ignore = "slow"]
fn one_of_two_pauses_and_misses_nothing() {
    for (sender, sleeper, seconds) in [('a', 'b', 4), ('a', 'b', 8), ('b', 'a', 22), ('a', 'b', 30)]
    {
        let mut room = chain("ab");
        let end = seconds + 4;
        room.then(&format!("0 {sleeper} pause {seconds}; 0..{end}/0.017 {sender} send all 100"));
        room.expect_no_loss();
        let sent = &room.record.lives[room.record.running(sender).unwrap()].sent;
        assert!(sent.windows(2).all(|it| it[1].at - it[0].at < 50), "the sender has waited");
        assert_eq!(room.deliveries(), sent.len());
    }
}

#[test]
fn a_flush_does_not_wait_for_an_absent_member() {
    let mut room = chain("ab");
    room.then("0 b pause 20; 5 a send all 8");
    assert!(room.flush('a') < SECOND / 2);
    room.expect_no_loss();
    assert_eq!(room.deliveries(), 1);
}

#[test]
fn a_node_is_alone_once_the_other_has_left_or_stayed_away() {
    for steps in ["0 b leave; 3 a send all 8", "0 b kill; 35 a send all 8"] {
        let mut room = chain("ab");
        room.then(steps);
        room.flush('a');
        assert_eq!(room.losses[&'a'], LossTally { alone: 1, ..LossTally::default() }, "{steps}");
    }
}

#[test]
fn a_neighbour_that_leaves_as_it_links_counts_as_company() {
    for seed in 0..5 {
        let mut room = chain_with(&format!("seed {seed}"), "a", Core::new);
        room.then("0 b start");
        room.until(|room| room.core('b').links()[Part::Tail].is_some());
        room.then("0 a leave; 0.05 b send all 8");
        room.expect_no_loss();
    }
}

#[test]
#[ignore = "slow"]
fn players_that_quit_together_get_no_error() {
    for (players, seed) in ["ab", "abcd"].into_iter().flat_map(|it| (0..20).map(move |n| (it, n))) {
        let mut room = chain_with(&format!("seed {seed}"), players, Core::new);
        let (start, mut chance) = (room.record.now, super::TestRng::from_seed(seed));
        room.then(&String::from_iter(players.chars().map(|member| {
            let who = format!("0.{:02} {member}", chance.between(0, 50));
            format!("{who} send all 8; {who} leave;")
        })));
        room.until(|room| room.processes.is_empty());
        let record = &room.record;
        assert!(record.now - start < players.len() as u64 * SECOND * 3 / 4, "{record}");
        assert!(room.losses.values().all(|it| *it == LossTally::default()), "{record}");
    }
}

#[test]
fn a_message_for_an_absent_member_is_unconfirmed_until_it_arrives() {
    for members in ["ab", "abc"] {
        let mut room = chain_with("", members, |mut settings, now, rng| {
            settings.delivery.is_watching = true;
            Core::new(settings, now, rng)
        });
        room.then("0 b pause 10; 0 a send b 8");
        room.flush('a');
        let to = room.id('b');
        let open =
            LossTally { not_confirmed: 1, addressees: [(to, 1)].into(), ..Default::default() };
        assert_eq!(room.losses[&'a'], open);
        let notice = NodeEvent::Unreached { to, messages: 1, is_final: false };
        assert_eq!(room.program('a').last_unreached, Some(notice));
        // This one has arrived by the next flush.
        room.then("0 a send b 8");
        room.pass(15 * SECOND);
        room.flush('a');
        assert_eq!((&room.losses[&'a'], room.deliveries()), (&open, 2));
    }
}

#[test]
fn the_heir_of_a_crashed_host_sends_at_once() {
    let mut room = chain_with("", "abcd", |mut settings, now, rng| {
        settings.join.watches_members = true;
        Core::new(settings, now, rng)
    });
    room.then("0 a kill");
    room.until(|room| room.record.lives[1].seen.iter().any(|it| matches!(it.1, Seen::Left(_))));
    room.then("0 b send all 300000");
    room.expect_no_loss();
    assert!(room.delays('d')[0] < SECOND, "{}", room.record);
}

#[test]
#[ignore = "slow"]
fn a_late_joiner_on_a_slow_line_skips_the_history() {
    // A member that is away meanwhile returns behind the newcomer, and still gets all.
    for absence in ["", "15 b pause 20"] {
        let mut room = chain("abc");
        room.then(&format!(
            "0..40/0.2 a send all 20000; {absence}; 30 d downlink 2000; 30 d start"
        ));
        room.expect_no_loss();
        let seen = &room.record.lives[3].seen;
        let first = |is_it: fn(&Seen) -> bool| seen.iter().find(|it| is_it(&it.1)).unwrap().0;
        let linked_at = first(|it| matches!(it, Seen::Up(_)));
        assert!(first(|it| matches!(it, Seen::Message { .. })) <= linked_at + SECOND);
    }
}

/// The only neighbour crashes before it has acknowledged the last chunks of the message.
#[test]
fn a_newcomer_is_sent_only_the_stranded_chunks_of_a_long_message() {
    let mut room = chain("ab");
    room.then("0 a uplink 2000; 0 a send all 800000");
    room.until(|room| room.core('a').messaging.logs().usage()[1] > 700_000);
    let before = entry_bytes();
    room.then("0 b kill; 0 c start");
    room.expect_no_loss();
    let bytes = entry_bytes() - before;
    assert!((16_000..256 << 10).contains(&bytes), "{bytes}");
}

/// The newcomer sees the link begin long before its neighbour does.
#[test]
fn a_newcomer_beside_a_neighbour_that_pauses_misses_nothing() {
    for seed in 0..8 {
        let mut room = chain_with(&format!("mode chain-only; seed {seed}"), "ab", Core::new);
        room.then("0 c start; 0.05 a send all 100");
        room.until(|room| room.core('c').links()[Part::Tail].is_some());
        room.then("0 b pause 1.5");
        room.expect_no_loss();
        assert_eq!(room.deliveries(), 2, "seed {seed}");
    }
}

#[test]
fn a_node_that_takes_no_messages_holds_nobody_up() {
    let mut room = chain("abc");
    room.core('b').messaging.logs().is_receiving = false;
    room.then("0 b deaf 60; 0 a send all 8");
    assert!(room.flush('a') < SECOND);
    assert_eq!((&room.losses[&'a'], room.deliveries()), (&LossTally::default(), 1));
    room.then("0 a send b 8");
    room.flush('a');
    assert_eq!(room.losses[&'a'], LossTally { lost: 1, ..LossTally::default() });
}

#[test]
fn messages_age_during_a_suspend() {
    for members in ["a", "ab"] {
        let mut room = chain(members);
        room.then("0..1/0.05 a send all 8; 2 a suspend 25; 24 c start");
        room.flush_all();
        room.pass(5 * SECOND);
        assert!(room.core('a').links().iter().any(Option::is_some));
        assert!(room.delays('c').is_empty());
    }
}

/// The cut ends the link, and the service is slow to set up the next.
#[test]
fn a_long_time_without_a_link_loses_nothing_and_claims_no_loss() {
    let mut room = chain("ab");
    room.then("0 b cut 3; 0 b slow 25; 0..25/0.1 a send all 100");
    room.expect_no_loss();
    assert_eq!(room.deliveries(), 250);
}

#[test]
fn a_flush_reports_a_gap_that_is_still_open_and_a_loss_behind_it() {
    for (later, expected) in [("", (0, 1)), ("69 a send all 8", (1, 0))] {
        let mut room = chain("ab");
        room.then(&format!("0 b cut 3; 0 b slow 70; 0 a send all 8; {later}"));
        if !later.is_empty() {
            room.until(|room| room.deliveries() > 0);
            room.pass(SECOND);
        }
        room.flush('a');
        let LossTally { lost, not_confirmed, .. } = room.losses[&'a'];
        assert_eq!((lost, not_confirmed), expected, "{}", room.record);
    }
}

#[test]
#[ignore = "slow"]
fn a_node_that_leaves_waits_for_a_member_that_has_returned() {
    for (members, at) in
        ["ab", "abc"].into_iter().flat_map(|it| [25.75, 26., 26.5].map(|at| (it, at)))
    {
        let mut room = chain(members);
        room.then(&format!(
            "0 b pause 25; 0 b downlink 2000; 0..9/0.2 a send all 20000; {at} a leave"
        ));
        room.flush_all();
        assert_eq!(room.deliveries(), 45 * (members.len() - 1), "{members}, {at}");
    }
}
