//! Histories that are written down, each played in every mode.

use super::{
    History, expect_kept,
    guarantees::{
        Millis,
        record::{MessageId, Outcome, Seen},
        script::{Act, Mode, Script},
    },
};

/// Plays a script whose members have started in this order, within the first second.
#[track_caller]
fn check(members: &str, steps: &str) {
    let starts =
        members.chars().zip(0..).map(|(member, index)| format!("0.{index} {member} start;"));
    let script = Script::parse(&(String::from_iter(starts) + steps));
    for mode in Mode::ALL {
        let History { record, hold_downs, .. } = expect_kept(&Script { mode, ..script.clone() });
        assert!(hold_downs.is_empty() || steps.contains("slow"), "a hold-down in\n{record}");
    }
}

/// Plays a script, and returns when a process has read a message.
#[track_caller]
fn arrival(steps: &str, reader: usize, message: MessageId) -> Option<Millis> {
    expect_kept(&Script::parse(steps)).record.lives[reader].arrivals().remove(&message)
}

#[test]
#[ignore = "slow"]
fn failures_beside_dormant_links_keep_the_guarantees() {
    let room = "0 a grace 30; 0 b grace 30; 0 c grace 30; 0 d grace 30; 0 e grace 30;
        0 a start; 0.1 b start; 0.2 c start; 0.3 d start;";
    for steps in [
        "12 b cut 20; 12 a send all 20; 12 a send b 20; 12 a flush",
        "12 b pause 20; 12 c cut 25; 12 a send d 20; 12 a flush",
        "12 d cut 20; 12 e start; 12.1 e send all 20; 12.1 e flush",
        "12 c suspend 20; 12 b send all 20; 12 b leave; 13 a send all 20",
        "12 b cut 2.8; 12 a send all 20; 25 c cut 4; 25 a send c 20",
        "12 b cut 20; 18 * outage 3; 19 a send all 20",
        "12 b kill; 18 b start; 18.1 a send b 20; 18.1 a flush",
    ] {
        for mode in Mode::ALL {
            expect_kept(&Script { mode, ..Script::parse(&format!("{room}{steps}")) });
        }
    }
}

#[test]
fn two_members_talk_and_leave() {
    check("ab", "1 a send all 20; 1 b send a 40000; 1 b flush; 2 a leave; 3 b leave");
}

#[test]
#[ignore = "slow"]
fn a_newcomer_keeps_its_broadcast_for_a_member_that_is_cut_off() {
    for end in [
        "8 b leave; 10 c start; 11 c send all 20; 11 c flush",
        "8 b kill; 9 b start; 10 b send all 20; 10 b flush",
    ] {
        check("ab", &format!("2 a cut 16; 2 * outage 0.1; {end}"));
    }
}

#[test]
fn a_sender_that_was_offline_keeps_its_messages_until_it_has_a_link() {
    check("ab", "2 b cut 17; 2 b slow 22; 3..24/2 b send all 20");
}

/// The acknowledgement of `b`'s first process waits in the socket of `a`, which broadcasts before
/// it reads that acknowledgement.
#[test]
fn a_restarted_member_waits_for_no_message_that_its_earlier_process_has_acknowledged() {
    let restart = "1.38 a send b 20; 1.4 a pause 10.41; 5.91 b kill; 6.28 b start";
    check("ab", &format!("{restart}; 11.81 a send all 20"));
    check("ab", &format!("{restart}; 11.81 a send all 20; 11.81 a send b 20; 11.81 a send all 20"));
}

#[test]
fn a_restarted_member_gets_no_addressed_message_after_a_later_broadcast() {
    check("abc", "2 c send a 20; 3 a kill; 3.1 c send a 20; 3.1..5/0.1 c send all 20; 3.7 a start");
}

#[test]
#[ignore = "slow"]
fn a_transfer_that_begins_in_a_short_cut_is_not_stalled() {
    check("ab", "3.57 b cut 0.79; 3.66 a send b 2000000");
}

/// `a` has a relayed link, whose allocation times out during its pause.
#[test]
fn a_member_that_wakes_beside_a_frozen_neighbour_reports_it_as_quickly_as_on_a_direct_path() {
    for (lines, pause) in [("", 8), ("0 b no-udp;", 8), ("0 a no-udp; 0 b no-udp;", 42)] {
        let steps = format!(
            "mode chain-only; {lines} 0 a start; 0.13 b start; 0.5 c start; 12 a pause {pause}; \
             12.2 b pause 49; 19 c send a 20"
        );
        let woken_at = (12 + pause) * 1000;
        assert!(arrival(&steps, 0, (2, 0)).is_some_and(|at| at < woken_at + 3000), "{steps}");
    }
}

/// The service introduces `c` again, under a new number and so with another relay ticket.
#[test]
fn a_member_that_resumes_beside_a_frozen_neighbour_reports_it_as_quickly_as_on_a_direct_path() {
    let steps = "0.18 b start; 0.4 c no-udp; 0.4 c start; 0.77 e start; 5.3 e suspend 11;
        10.77 b send all 20; 15 c pause 40";
    assert!(arrival(steps, 2, (0, 0)).is_some_and(|at| at < 20_000));
}

/// The forwarder `h` crashes with the receipt. Its next process gets that receipt from `i` before
/// it has a link towards the sender.
#[test]
fn a_receipt_passes_a_newcomer_that_has_no_entry_of_its_log() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31081001; 0 a start; 0.29 c start; 0.52 c send a 20; 0.61 d start; \
        0.98 e start; 3.11 h start; 7.48 i start; 22.27 c send i 20; 22.5 h kill; 23.12 h start",
    ));
}

/// A shortcut brings the message to `a`, while the chain's copy waits on the slow line of `e`.
#[test]
fn a_receipt_reaches_the_sender_although_its_chunk_has_overtaken_it() {
    expect_kept(&Script::parse(
        "seed 31082556; 0 a start; 0.34 b no-udp; 0.34 b start; 3.89 e uplink 1000; 3.89 e start; \
        4.83 e send b 20; 5.56 e send all 150000; 5.81 f start; 6.03 * outage 0.75; 6.17 g start; \
        6.3 g send a 1500; 6.3 g flush",
    ));
}

/// `a` has no neighbour, so its broadcast is dated anew. But it still has a member link to `c`.
#[test]
fn a_greeting_waits_for_no_message_that_an_earlier_process_has_acknowledged() {
    let outage = "1 a send c 20; 8.5 b detach; 9 * outage 4.6";
    check("abc", &format!("{outage}; 10.4 a send c 20; 10.4 a send all 20; 13 c kill; 14 c start"));
}

/// The second message overtakes the first, whose date the slow chain then moves past the restart.
#[test]
fn a_message_that_a_restarted_member_has_skipped_gets_no_receipt() {
    expect_kept(&Script::parse(
        "seed 31103085; 0 a start; 0.21 b start; 0.29 c start; 0.49 d trip 0.15; 0.49 d start; \
        1.76 * outage 0.7; 1.82 c cut 5.8; 1.99 d kill; 2.5 a send d 20; 2.64 d start; \
        7.36 a send d 20",
    ));
}

#[test]
fn the_last_message_of_a_crashed_member_waits_for_no_joined() {
    let steps = "0 a start; 0.1 b start; 0.2 c start; 2 c pause 10; 3 a send all 20; 4 a kill";
    let record = expect_kept(&Script::parse(steps)).record;
    let seen = &record.lives[2].seen;
    assert!(seen.iter().any(|it| it.1 == Seen::Left(record.lives[0].id.unwrap())), "{record}");
    assert!(record.lives[2].arrivals()[&(0, 0)] < 13_000, "{record}");
}

/// With this seed, `b` hears that `c` has gone before it reads the message on their link.
#[test]
fn a_message_that_waits_for_a_joined_is_not_lost_with_its_link() {
    let steps = "mode chain-only; seed 31042304; 0 a start; 0.37 b start; 0.46 c start;
        6.71 c send b 20; 6.71 c send all 20; 6.75 b pause 5.89; 6.88 c kill";
    assert!(arrival(steps, 1, (2, 0)).is_some());
}

#[test]
fn a_piece_that_is_read_after_a_pause_does_not_prolong_the_wait_for_its_sender() {
    let steps = "mode chain-only; 0 a start; 0.37 b start; 0.46 c start; 5 c uplink 1000;
        6 c send b 400000; 6 c send all 20; 6.75 b pause 9; 6.88 c kill";
    assert!(arrival(steps, 1, (2, 1)).is_some_and(|at| at < 38_000));
}

#[test]
#[ignore = "slow"]
fn a_broadcast_waits_for_a_crashed_senders_message_no_longer_than_it_may_return() {
    let crash = "1 a send b 20; 2 a uplink 500; 2 a send b 200000; 2 a send all 20; 3.5 a kill";
    check("abc", crash);
    check("abc", &format!("{crash}; 5 a start"));
}

#[test]
#[ignore = "slow"]
fn a_broadcast_that_took_only_a_shortcut_reaches_all() {
    check(
        "abcd",
        "1..8/1 a send all 20; 8 b kill; 8 d cut 1; 8.1 a send all 20; 8.2 a send all 20; \
         8.5 a kill",
    );
}

/// The chunks reach the newcomers one by one, so each newcomer has a hole for every chunk.
#[test]
#[ignore = "slow"]
fn a_long_message_is_fetched_through_newcomers_without_a_round_trip_for_each_chunk() {
    let steps = "0 a start; 0.36 b start; 10.13 b send all 1000000; 10.14 b pause 19.42; \
        12.46 c start; 13.5 d start; 15.15 e start; 17.55 f start; 24.6 g start";
    assert!(arrival(steps, 0, (1, 0)).is_some());
}

#[test]
#[ignore = "slow"]
fn a_member_that_wakes_gives_a_newcomer_nothing_old() {
    check("abc", "3 c pause 17; 2..6/0.3 a send all 20; 2..6/0.3 b send all 20; 19.9 d start");
}

#[test]
fn a_message_that_is_sent_during_a_restart_is_verified_or_skipped() {
    check(
        "ab",
        "1 a send b 20; 2 b detach; 2.2..8/0.5 a send b 20; 2.2..8/0.5 a send all 20; 6 b start",
    );
}

#[test]
#[ignore = "slow"]
fn players_that_quit_together_get_no_false_alarm() {
    for times in [[0, 0, 0, 0], [0, 2, 5, 8], [0, 15, 5, 25], [0, 20, 12, 4]] {
        let quits = "abcd".chars().zip(times).map(|(member, time)| {
            let who = format!("3.{time:02} {member}");
            format!("2 {member} send a 20; {who} send all 20; {who} send a 20; {who} leave;")
        });
        check("abcd", &String::from_iter(quits));
    }
}

#[test]
fn a_flush_succeeds_once_all_has_arrived_after_an_absence() {
    check(
        "ab",
        "2 b cut 28; 1..32/2 a send b 20; 1..32/2 b send a 20; 1..32/2 b send all 20; \
         40 a flush; 40 b flush",
    );
}

#[test]
fn a_message_that_a_leaving_member_misses_is_an_expected_error() {
    check("abc", "2.98 a send c 20; 2.98 a leave; 3 c leave");
}

#[test]
fn a_flush_waits_for_a_message_to_the_sender_itself() {
    check("a", "2 a deaf 2; 2.5 a send a 20; 2.5 a flush");
}

#[test]
fn a_member_still_reaches_itself_after_a_gap() {
    check("a", "1 a deaf 9; 2 a send a 20; 9.5 a send a 20; 20 a send a 20");
}

#[test]
fn members_link_at_the_longest_round_trip_of_the_guide() {
    expect_kept(&Script::parse("0 a trip 1.9; 0 b trip 1.9; 0 a start; 0 b start; 30 a send b 20"));
}

#[test]
fn a_member_catches_up_soon_after_a_suspend() {
    check("ab", "11 a suspend 19; 12 b send all 20");
}

#[test]
fn a_node_that_is_suspended_while_it_joins_reaches_newer_members() {
    check("a", "1 b start; 1.09 b suspend 15; 12 c start; 25 b send all 20");
}

#[test]
#[ignore = "slow"]
fn a_node_that_was_offline_for_long_returns_at_once() {
    check("ab", "2 b cut 49");
    check("ab", "2 b cut 43; 44 a send all 20");
}

#[test]
#[ignore = "slow"]
fn a_neighbour_that_dies_during_the_introduction_is_soon_bypassed() {
    check("ab", "3 c no-udp; 3 c start; 3.6 b kill; 4 c send all 20");
}

#[test]
#[ignore = "slow"]
fn a_relayed_neighbour_that_freezes_is_soon_bypassed() {
    check("a", "1 b no-udp; 1 b start; 2 c start; 5 b pause 19; 5 a send all 20");
}

#[test]
#[ignore = "slow"]
fn a_newcomer_soon_passes_a_frozen_and_a_crashed_member() {
    check("abc", "3 c kill; 3.6 b pause 40; 4.5 d start; 5 d send all 20");
}

#[test]
#[ignore = "slow"]
fn a_member_that_restarts_twice_is_linked_at_once() {
    check("abc", "2 c kill; 6 c start; 12 c kill; 16 c start");
    check("abc", "2 a pause 9; 11.05 a kill; 15 a start");
}

#[test]
#[ignore = "slow"]
fn nobody_waits_for_a_member_that_returns_only_to_end() {
    check("abc", "2 b cut 8; 2.1 b send all 20; 5 b detach; 13 a send all 20");
}

#[test]
#[ignore = "slow"]
fn a_message_leaves_the_idle_link_of_a_member_that_has_restarted() {
    check("abc", "1 c send a 20; 6 b kill; 12.8 a kill; 15.85 a start; 16.25 c send a 20");
}

#[test]
#[ignore = "slow"]
fn a_member_that_returns_waits_no_longer_for_a_crashed_sender() {
    check("abc", "6 c cut 15; 6.3 b send c 20; 6.3 b send all 20; 6.35 b kill");
}

#[test]
#[ignore = "slow"]
fn no_barrier_outlasts_a_message_that_a_stalled_reader_has_missed() {
    check("ab", "2 a cut 2.8; 2.5 a send b 20; 3.2 b deaf 8.1; 3.5 a send all 20");
}

/// If the sender stops waiting just before it links again, the first report on that link must not
/// clear its doubt without also telling it of the loss. That window is short, so the cut grows
/// until the flush no longer learns of the loss at all.
#[test]
#[ignore = "slow"]
fn a_flush_that_ends_with_a_repair_reports_a_stalled_readers_loss() {
    let flush_after_cut = |tenths: u32| {
        let steps = format!(
            "mode chain-only; seed 25985169346004; 0 a start; 0.63 c start; 0.65 d no-udp; \
             0.65 d start; 3.43 d deaf 10.27; 5.83 c send all 20; 5.83 c flush; 7.74 c cut {}",
            f64::from(tenths) / 10.0
        );
        expect_kept(&Script::parse(&steps)).record.lives[1].calls[0].result.unwrap().1
    };
    let mut outcomes = Vec::from_iter((150..200).map(flush_after_cut));
    outcomes.dedup();
    assert_eq!(outcomes, [Outcome::Lost, Outcome::NotConfirmed]);
}

#[test]
#[ignore = "slow"]
fn a_message_that_was_never_read_is_not_confirmed() {
    check("abc", "2 c deaf 6; 2.5 a send c 20; 5 c leave");
}

#[test]
#[ignore = "slow"]
fn a_flush_waits_for_a_newcomer_that_vanishes() {
    check("a", "22 b start; 22.2 b kill");
}

#[test]
#[ignore = "slow"]
fn a_node_that_leaves_while_it_joins_leaves_no_member_behind() {
    check("a", "1 b start; 1.09 b leave; 1.4 a send b 20");
}

#[test]
#[ignore = "slow"]
fn no_flush_waits_long_for_members_that_died_in_an_outage() {
    check("abc", "2 * outage 5; 3 b kill; 3 c kill; 8 a send all 20; 8 a flush");
}

#[test]
#[ignore = "slow"]
fn a_flush_fails_if_the_chain_is_broken_behind_a_newcomer() {
    check("ab", "7 a slow 10.4; 7.2 b cut 3; 7.7 b send all 20; 7.7 b flush; 8.05 c start");
}

#[test]
#[ignore = "slow"]
fn a_receipt_reaches_a_sender_that_returns_behind_a_newcomer() {
    check("abc", "2 c send a 20; 4 c send a 20; 4.02 c cut 9; 12 d start; 24 c flush");
}

#[test]
#[ignore = "slow"]
fn an_idle_link_is_quick_again_after_a_break() {
    check("abc", "9.79 c send all 20; 9.83 c cut 18.69; 28.05 c send a 1500");
}

#[test]
#[ignore = "slow"]
fn a_dropped_message_is_a_gap_only_for_its_addressee() {
    check("ab", "1 c cut 19; 2 c start; 2.3 c send a 20; 2.3 c flush");
}

#[test]
fn no_flush_waits_for_a_member_that_froze_as_its_only_neighbour_crashed() {
    let steps =
        "0 a start; 0 b start; 5 a pause 30; 5 b kill; 12 c start; 13 c send all 20; 13 c flush";
    let (done, _) = expect_kept(&Script::parse(steps)).record.lives[2].calls[0].result.unwrap();
    assert!(done < 16_000, "{done}");
}

#[test]
#[ignore = "slow"]
fn a_member_that_has_missed_all_of_a_sender_is_told_at_once() {
    check("ab", "3 b suspend 60; 4 a send all 20; 70 a send b 20; 70 a flush");
    check("abc", "3 c suspend 60; 4 a send all 20; 70 a send c 20; 70 a flush");
}

#[test]
fn members_that_leave_hand_a_newcomer_what_it_is_owed() {
    for exits in ["3.05 a leave; 3.35 b leave", "3.05 a flush; 3.2 b leave; 3.3 a leave"] {
        let steps = format!("0 a start; 0.1 b start; 3 c start; 3.05 a send all 20; {exits}");
        assert!(arrival(&steps, 2, (0, 0)).is_some(), "{exits}");
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_returns_does_not_wait_for_what_it_is_no_longer_owed() {
    let steps = "0 a start; 0.1 b start; 2 b cut 40; 3 a send all 20; 10 c start; \
                 20 a send all 20; 21 a kill";
    assert!(arrival(steps, 1, (0, 1)).is_some_and(|at| at < 47_000));
}

#[test]
#[ignore = "slow"]
fn a_pause_during_a_handshake_does_not_delay_the_repair_of_that_link() {
    let steps = "mode chain-only; 0.07 b trip 0.15; 0.07 b start; 0.09 c start; \
                 1.38 b pause 20.54; 16.21 d trip 0.15; 16.21 d start; 17.06 c pause 16.21; \
                 17.96 d kill";
    expect_kept(&Script::parse(steps));
}

#[test]
#[ignore = "slow"]
fn a_large_message_does_not_wait_for_an_absent_member_on_the_wrong_side() {
    let steps = "seed 10858; 0 a start; 0.18 b start; 0.38 c start; 0.76 d start; \
                 1.12 e start; 1.13 e send a 20; 7.91 e suspend 2.55; 8.46 b suspend 2.48; \
                 8.69 a kill; 8.92 d kill; 9.3 a start; 9.73 a pause 36.33; 9.87 d start; \
                 10.89 d send e 5000";
    expect_kept(&Script::parse(steps));
}

#[test]
#[ignore = "slow"]
fn a_shortcut_that_came_up_before_a_pause_makes_no_message_look_new() {
    let steps = "seed 11248; 0 a no-udp; 0 a start; 0.2 b start; 0.2 c trip 0.15; \
                 0.2 c uplink 1000; 0.2 c start; 0.37 e uplink 1000; 0.37 e start; \
                 1.79 b pause 4.73; 1.79 c pause 17.28; 13.55 e send all 20; 17.94 e send all 20; \
                 18.95 f no-udp; 18.95 f start; 19.25 e send all 20";
    expect_kept(&Script::parse(steps));
}

/// The link of `b` and `c` is a relink, and `b` reports it when `c` has just crashed again. Then
/// `c` restarts before its membership times out, or afterwards.
#[test]
#[ignore = "slow"]
fn a_crash_leaves_no_hold_down_for_the_next_process() {
    for restart in ["11.4", "15"] {
        let crashes = "2 c kill; 6 c start; 8 b kill; 8.8 c kill; 9 b start";
        check("abc", &format!("{crashes}; {restart} c start; 15.5 c send all 20"));
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_returns_to_a_paused_neighbour_is_not_held_down() {
    check("abcd", "13.49 a pause 9.57; 20.32 b pause 5.08; 21.35 c detach");
}

#[test]
#[ignore = "slow"]
fn a_barrier_from_just_before_a_start_causes_no_gap_when_its_sender_crashes() {
    expect_kept(&Script::parse(
        "seed 32086; 0 a start; 0.18 b start; 3.91 b kill; 4.27 a send b 20; \
        4.27 a send all 150000; 4.31 b start; 4.78 a kill; 16.87 a start",
    ));
}

/// `d` waits at its tail, and is then told that it is the first, while the dead `b` seems present.
#[test]
#[ignore = "slow"]
fn a_flush_does_not_wait_for_one_side_after_the_other() {
    expect_kept(&Script::parse(
        "seed 34899; 0 a start; 0.32 b start; 0.6 c start; 3.43 * outage 9.93; 3.49 a kill; \
        11.55 c kill; 12.87 d start; 13.83 * outage 5.17; 14.04 b kill",
    ));
}

/// In this history `f` restarts beside a dead member, and goes offline before it has a link.
#[test]
#[ignore = "slow"]
fn a_flush_may_wait_for_a_member_that_went_offline_without_a_neighbour() {
    let mut script = Script::random(12779);
    script.steps.retain(|step| !matches!(step.act, Act::Grace(_)));
    expect_kept(&script);
}

#[test]
fn a_node_that_sleeps_while_it_asks_whether_it_is_alone_reports_no_broken_chain() {
    for fault in ["pause", "suspend"] {
        let steps = format!("0 a start; 3 a send all 20; 3 a flush; 3.02 a {fault} 20");
        let result = expect_kept(&Script::parse(&steps)).record.lives[0].calls[0].result;
        assert_eq!(result.unwrap().1, Outcome::Alone, "{fault}");
    }
}

/// In each history, the only holder of a message links with a newcomer and then fails.
#[test]
#[ignore = "slow"]
fn a_newcomer_keeps_the_stranded_messages_of_its_neighbour() {
    let crashes = "seed 30094; 0 a no-udp; 0 a start; 0.02 b start; 0.27 c start; \
        0.45 d start; 0.6 e start; 0.83 f start; 0.93 g no-udp; 0.93 g start; 0.97 b send f 20; \
        2.32 * outage 8.02; 2.54 g send all 20; 7.5 h start; 13.91 * outage 5.06; \
        25.77 g send all 20; 25.93 g kill";
    assert!(arrival(crashes, 0, (6, 0)).is_some());
    let goes_offline = "seed 43407; 0 a no-udp; 0 a uplink 1000; 0 a start; 0.06 b start; \
        0.28 d start; 5.32 d cut 9.49; 5.36 d send a 20; 8.58 f no-udp; 8.58 f start; \
        16.24 d send all 150000; 16.65 d cut 13.68";
    assert!(arrival(goes_offline, 0, (2, 0)).is_some());
    expect_kept(&Script::parse(
        "mode chain-only; seed 33491; 0 a trip 0.15; 0 a start; 0 a send all 20; 0.17 b start; \
        0.21 b send all 20; 0.22 c no-udp; 0.22 c start; 1.7 b suspend 27.51; \
        1.89 c suspend 5.2; 3.19 a detach; 4.4 d start",
    ));
}

/// The service confirms that `a` is a member just after the call. The message then waits for a
/// neighbour until `c` joins, long after `a` has left.
#[test]
#[ignore = "slow"]
fn an_error_is_expected_by_the_time_of_the_call_even_if_the_message_waited() {
    let steps = "seed 42048; 0 a no-udp; 0 a trip 0.15; 0.26 b start; 1.6 a start; \
        1.6 a send all 20; 2.05 b send a 5000; 2.05 b flush; 2.37 b pause 5.91; 3.75 a leave; \
        4.54 b cut 5.47; 10.41 c start";
    let result = expect_kept(&Script::parse(steps)).record.lives[0].calls[0].result;
    assert_eq!(result.unwrap().1, Outcome::NotReceived { is_expected: true });
}

/// In each history, a member returns and finds only a newcomer, while the only holder of its
/// message is away for about 20 s.
#[test]
#[ignore = "slow"]
fn a_search_that_delays_nothing_waits_for_an_absent_holder() {
    let sender_has_crashed = "seed 44116; 0 a start; 0.74 e start; 7.81 e cut 13.59; 8.21 b start; \
        9.43 a send all 20; 13.56 a kill; 14.57 a start; 15.91 b cut 22.11";
    assert!(arrival(sender_has_crashed, 1, (0, 0)).is_some());
    let sender_sleeps = "mode chain-only; seed 42977; 0 a start; 4.75 c start; \
        11.55 c pause 11.61; 12.84 a send c 20; 20.5 d start; 20.96 a pause 20.43";
    let flush = expect_kept(&Script::parse(sender_sleeps)).record.lives[0].calls[0].result;
    assert_eq!(flush.unwrap().1, Outcome::Flushed);
}

/// `b` returns and finds only the newcomer `c`, which has the second broadcast but not the first.
#[test]
#[ignore = "slow"]
fn a_search_holds_up_later_messages_for_as_long_as_their_sender_may_return() {
    let steps = "0 a start; 0.1 b start; 2 b cut 9; 3 a send all 20; 9 c start; 10 a send all 20";
    assert!(arrival(&format!("{steps}; 10.5 a cut 20"), 1, (0, 0)).is_some());
    for (end, by) in [("leave", 31_000), ("kill; 12 a start", 31_000), ("kill", 40_000)] {
        let at = arrival(&format!("{steps}; 10.5 a {end}"), 1, (0, 1));
        assert!(at.is_some_and(|at| at < by), "{end}: {at:?}");
    }
}

/// `c` returns and finds only the newcomer `d`. The sender has left, and the holder `b` is away.
#[test]
#[ignore = "slow"]
fn the_last_messages_of_a_sender_that_has_left_wait_fifteen_seconds_for_a_holder() {
    let steps = "0 a start; 0.1 b start; 0.2 c start; 2 c cut 9; 3 a send all 20; 8 d start; \
        9 a send all 20; 9.5 a leave";
    assert!(arrival(&format!("{steps}; 10.5 b cut 12"), 2, (0, 0)).is_some());
    assert!(arrival(&format!("{steps}; 10.5 b cut 25"), 2, (0, 1)).is_some_and(|at| at < 31_000));
}

/// `d` returns behind the newcomer `f` with too much to leave there, and goes offline again.
#[test]
#[ignore = "slow"]
fn older_members_get_the_messages_of_a_sender_that_goes_offline_twice() {
    let steps = "seed 1; 0 a start; 0.06 b start; 0.28 d start; 5.32 d cut 9.49; \
        5.36 d send all 20; 5.4 d send all 200000; 5.4 d send all 200000; 8.58 f no-udp; \
        8.58 f start; 15.5 d send all 150000; 17.2 d cut 13";
    assert!(arrival(steps, 0, (2, 2)).is_some());
}

/// The link is slow to come up, so only a parcel has reached the first process of `b`.
#[test]
fn a_restarted_member_does_not_get_again_what_a_parcel_has_brought() {
    for to in ["b", "all"] {
        let steps = format!(
            "0.13 b start; 0.13 b slow 4; 0.22 c start; 0.22 c send {to} 20; 2.7 b kill; \
            3.64 b start"
        );
        let record = expect_kept(&Script::parse(&steps)).record;
        assert!(record.lives[0].seen.iter().any(|it| matches!(it.1, Seen::Message { .. })));
    }
}
