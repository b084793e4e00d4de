//! Whole nodes, of which `a` sends `c` megabytes over a slow uplink. If those messages took the
//! chain, the bystander `b` would wait many seconds for the next broadcast.

use super::{
    History, expect_kept,
    guarantees::{record::Seen, script::Script},
};

#[test]
#[ignore = "slow"]
fn an_interrupted_download_delays_no_broadcast_and_reaches_no_later_process() {
    for starts in ["0.1 b start; 0.2 c start", "0.1 c start; 0.2 b start"] {
        for end in ["kill", "leave", "kill; 6.5 c start", "kill; 14 c start"] {
            let script = Script::parse(&format!(
                "0 a uplink 1000; 0 a start; {starts}; 2 a send c 9000000; 2 a send c 100000; \
                 2 a send c 20; 6 c {end}; 11..20/0.5 a send all 20"
            ));
            let record = expect_kept(&script).record;
            let bystander = record.lives.iter().find(|it| it.member == 'b').unwrap().arrivals();
            for (number, sent) in record.lives[0].sent.iter().enumerate().skip(3) {
                let delay = bystander[&(0, number)] - sent.at;
                assert!(delay <= 200, "{delay} ms for {number} in {script}");
            }
            if let Some(restarted) = record.lives.get(3) {
                assert!(restarted.arrivals().keys().all(|id| *id > (0, 2)), "{script}");
                assert!(restarted.arrivals()[&(0, 15)] < 20_000, "{script}");
                assert!(!restarted.seen.iter().any(|it| matches!(it.1, Seen::Gap(_))), "{script}");
            }
        }
    }
}

/// The broadcast's barrier names messages that were meant for the previous process.
#[test]
fn a_dropped_backlog_releases_a_restarted_recipient_without_a_gap() {
    let script = Script::parse(
        "0 a uplink 1000; 0 a start; 0.1 b start; 0.2 c start; 1 a send c 20; 2 a send c 2000000; \
         5 c kill; 5.2 c start; 5.3 a send all 20",
    );
    let record = expect_kept(&script).record;
    assert!(record.lives[3].arrivals()[&(0, 2)] < 11_000, "{record}");
}

#[test]
#[ignore = "slow"]
fn a_recipient_that_returns_gets_its_backlog_without_delaying_a_bystander() {
    for starts in ["0.1 b start; 0.2 c start", "0.1 c start; 0.2 b start"] {
        for (fault, seconds) in [("cut", 6), ("pause", 12), ("suspend", 20), ("cut", 28)] {
            let script = Script::parse(&format!(
                "0 a uplink 1000; 0 a start; {starts}; 2 a send c 2000000; 4 c {fault} {seconds}; \
                 {} a send all 20",
                seconds + 12
            ));
            let record = expect_kept(&script).record;
            let arrivals =
                |member| record.lives.iter().find(|it| it.member == member).unwrap().arrivals();
            assert!(arrivals('c').contains_key(&(0, 0)), "{script}");
            // The broadcast shares the uplink with the download, which has 10 s to go.
            let delay = arrivals('b')[&(0, 1)] - record.lives[0].sent[1].at;
            assert!(delay < 2000, "{delay} ms in {script}");
        }
    }
}

/// Plays a script in which `a` sends `count` pieces to the absent `c` at second 8. Checks that `c`
/// gets at least the newest `kept` pieces, and gaps that cover the older pieces.
#[track_caller]
fn expect_newest(count: usize, bytes: usize, then: &str, kept: usize) {
    let pieces = format!("8 a send c {bytes};").repeat(count);
    let script = format!("0 a start; 0.1 b start; 0.2 c start; 2 c cut 20; {pieces} {then}");
    let History { record, gap_messages, .. } = expect_kept(&Script::parse(&script));
    let arrivals = record.lives[2].arrivals();
    let newest = (0..count).rev().take_while(|it| arrivals.contains_key(&(0, *it))).count();
    assert!((kept..count).contains(&newest), "{newest} of {count} pieces");
    assert!(gap_messages as usize >= count - newest, "the gaps count {gap_messages}");
    assert!(arrivals.contains_key(&(0, count)), "the broadcast is missing");
}

#[test]
#[ignore = "slow"]
fn dropping_old_messages_after_a_broadcast_spares_the_rest_of_the_backlog() {
    expect_newest(19, 500_000, "8 a send all 20; 11 a leave", 16);
}

#[test]
#[ignore = "slow"]
fn dropping_old_messages_before_a_broadcast_spares_the_rest_of_the_backlog() {
    expect_newest(24, 500_000, "8 a send all 20", 18);
}

#[test]
#[ignore = "slow"]
fn an_uploaded_backlog_does_not_push_its_barrier_out_of_the_history() {
    expect_newest(90, 100_000, "8 a send all 20; 11 a leave", 83);
}

#[test]
#[ignore = "slow"]
fn the_backlog_of_a_sender_that_is_left_alone_does_not_evict_its_later_broadcast() {
    let steps = "0 a start; 0.1 b start; 2 b pause 20; 3..3.19/0.01 a send b 500000; \
        3.2 a send all 20; 12 a flush";
    let arrivals = expect_kept(&Script::parse(steps)).record.lives[1].arrivals();
    assert!((0..20).all(|number| arrivals.contains_key(&(0, number))));
}

/// Broadcasts of `a` that push all earlier entries out of the history.
const FLOOD: &str = "9..9.1/0.01 a send all 950000";

#[test]
#[ignore = "slow"]
fn a_backlog_arrives_although_its_recipient_misses_the_broadcasts_after_it() {
    let room = "0 a start; 0.1 b start; 0.2 c start";
    let backlog = "8 a send c 400000; 8 a send c 400000; 8 a send all 20";
    for steps in [
        format!("{room}; 2 c cut 20; {backlog}"),
        format!("mode chain-only; {room}; 2 c cut 20; {backlog}"),
        // The recipient has the barrier already when it goes offline.
        format!("{room}; 1 a send c 20; {backlog}; 8.1 c cut 20"),
        // The sender is alone, and so has signed nothing when it evicts the barrier.
        format!("0 a start; 0.1 c start; 1 a send c 20; 2 c pause 28; {backlog}"),
    ] {
        let record = expect_kept(&Script::parse(&format!("{steps}; {FLOOD}"))).record;
        let arrivals = record.lives.last().unwrap().arrivals();
        let sent = record.lives[0].sent.iter().enumerate();
        for (number, _) in sent.filter(|(_, it)| it.to.is_some()) {
            assert!(
                arrivals.contains_key(&(0, number)),
                "{number} is missing in {steps}\n{record}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_flush_keeps_a_backlog_that_later_broadcasts_leave_no_room_for() {
    let steps = format!(
        "0 a start; 0.1 b start; 0.2 c start; 2 c cut 20; 8 a send c 400000; {FLOOD}; 15 a flush"
    );
    assert!(expect_kept(&Script::parse(&steps)).record.lives[2].arrivals().contains_key(&(0, 0)));
}

/// The backlog expires after 40 s. Then the broadcasts of `b` evict its withdrawal.
#[test]
#[ignore = "slow"]
fn a_gap_counts_a_dropped_backlog_although_the_history_has_overflowed() {
    let steps = "0 a start; 0.1 b start; 0.2 c start; 2 c suspend 60; 8 a send c 300000; \
        8.1..8.5/0.001 a send c 20; 55 b send all 9500000";
    let gap_messages = expect_kept(&Script::parse(steps)).gap_messages;
    assert!(gap_messages > 400, "the gaps count {gap_messages}");
}

#[test]
#[ignore = "slow"]
fn a_sender_that_is_left_alone_keeps_a_whole_backlog() {
    let steps = "0 a start; 0.1 b start; 2 b pause 29; 8..8.19/0.01 a send b 500000";
    let arrivals = expect_kept(&Script::parse(steps)).record.lives[1].arrivals();
    assert!((0..19).all(|number| arrivals.contains_key(&(0, number))), "{arrivals:?}");
}

/// The messages for `a` take the chain, and are more than the history holds.
#[test]
#[ignore = "slow"]
fn a_download_between_present_members_evicts_no_message_for_an_absent_member() {
    let script = Script::parse(
        "mode chain-only; 0 a start; 0.1 b start; 0.2 c start; 0.3 d start; 2 c pause 14; \
         8 d send all 20; 8..9/0.2 d send a 2000000",
    );
    let record = expect_kept(&script).record;
    assert!(record.lives[2].arrivals().contains_key(&(3, 0)), "{record}");
}

/// The backlog overflows just after its recipient has restarted, which the sender does not know.
#[test]
#[ignore = "slow"]
fn an_overflow_causes_no_gap_at_a_restarted_recipient() {
    let sends = |count| "8.23 a send g 200000; ".repeat(count);
    expect_kept(&Script::parse(&format!(
        "seed 31301079; 0 a start; 0 a send all 20; 0.78 e start; 1.48 g start; 8.1 g detach; \
         {}8.23 a send all 20; {}9.44 g start",
        sends(49),
        sends(5)
    )));
}
