//! The oracle finds each kind of breach in a record that is spoilt on purpose.

use super::{
    expect_kept,
    guarantees::{
        Breach, Oracle, SECOND,
        record::{Life, Outcome, Record, Seen},
        script::{Fault, Script},
    },
};

/// Changes the sender, or its reader.
type Spoil = fn(&mut Life, &mut Life);

fn answer(sender: &mut Life, outcome: Outcome) {
    sender.calls[0].result = Some((4 * SECOND, outcome));
}

fn first_message(from: Option<u64>, is_verified: bool) -> Seen {
    Seen::Message { id: (0, 0), from, is_broadcast: true, is_verified }
}

const SPOILS: [(Breach, Spoil); 18] = [
    (Breach::Ended, |_, b| b.seen.push((0, Seen::Refused))),
    (Breach::Wrong, |_, b| b.seen[0].1 = first_message(b.id, true)),
    (Breach::Twice, |_, b| b.seen.insert(0, b.seen[0].clone())),
    (Breach::Reordered, |_, b| b.seen.swap(0, 1)),
    (Breach::Unverified, |a, b| b.seen[0].1 = first_message(a.id, false)),
    (Breach::Unowed, |_, b| b.start = 2100..2100),
    (Breach::SilentLoss, |_, b| _ = b.seen.remove(1)),
    (Breach::SilentLoss, |_, b| _ = b.seen.pop()),
    (Breach::Dropped, |a, b| b.seen[1].1 = Seen::Gap(a.id)),
    (Breach::Stall, |_, b| b.seen[2].0 += 5 * SECOND),
    (Breach::Hang, |a, _| a.calls[1].result = None),
    (Breach::FalseGap, |a, b| b.seen.push((5 * SECOND, Seen::Gap(a.id)))),
    (Breach::FalseLeft, |a, b| b.seen.push((5 * SECOND, Seen::Left(a.id.unwrap())))),
    (Breach::FalseSuccess, |_, b| b.seen[1].0 += 2 * SECOND),
    (Breach::FalseLost, |a, _| answer(a, Outcome::Lost)),
    (Breach::FalseNotReceived, |a, _| answer(a, Outcome::NotReceived { is_expected: true })),
    (Breach::FalseAlone, |a, _| answer(a, Outcome::Alone)),
    (Breach::FalseNotConfirmed, |a, _| answer(a, Outcome::NotConfirmed)),
];

#[test]
fn the_oracle_finds_what_is_planted() {
    let script = Script::parse("0 a start; 0 b start; 1 a send all 9; 2 a send b 9; 3 a flush");
    let mut sound = expect_kept(&script).record;
    sound.now += 20 * SECOND;
    sound.lives[1].seen.retain(|(_, seen)| matches!(seen, Seen::Message { .. }));
    for (breach, spoil) in SPOILS {
        let mut record = sound.clone();
        let [sender, reader] = record.lives.get_disjoint_mut([0, 1]).unwrap();
        spoil(sender, reader);
        let found = Oracle::new(&record).judge();
        assert!(found.iter().any(|it| it.breach == breach), "no {breach:?} in {found:?}");
    }
}

#[test]
fn a_message_is_a_duplicate_if_the_last_run_saw_it_before_it_began_to_detach() {
    let script = Script::parse("0 a start; 0 b start; 2 a send all 9; 2.2 b detach; 2.6 b start");
    let mut record = expect_kept(&script).record;
    let message = first_message(record.lives[0].id, true);
    record.lives[2].seen.insert(0, (3 * SECOND, message.clone()));
    for (at, is_duplicate) in [(2200, true), (2201, false)] {
        record.lives[1].seen = vec![(at, message.clone())];
        let found = Oracle::new(&record).judge();
        assert_eq!(found.iter().any(|it| it.breach == Breach::Twice), is_duplicate);
    }
}

/// `b` restarts 0.6 s after the message. A date errs by at most the delay of the one hop, and a
/// ninth of the second for which the message is under way.
#[test]
fn a_restarted_member_may_get_a_broadcast_again_only_within_the_error_of_its_date() {
    for (to, trip, is_duplicate) in [("all", 490, false), ("all", 489, true), ("b", 490, true)] {
        let steps = format!("0 a start; 0 b start; 2 a send {to} 9; 2.2 b kill; 2.6 b start");
        let mut record = expect_kept(&Script::parse(&steps)).record;
        let (id, from) = ((0, 0), record.lives[0].id);
        let message = Seen::Message { id, from, is_broadcast: to == "all", is_verified: true };
        record.lives[2].seen.insert(0, (3 * SECOND, message));
        record.slow_trip = trip;
        assert_eq!(has_breach(&record, Breach::Twice), is_duplicate);
    }
}

fn has_breach(record: &Record, breach: Breach) -> bool {
    Oracle::new(record).judge().iter().any(|it| it.breach == breach)
}

/// `a` wakes beside the dead `b`, and goes offline before it has linked with `d`. Nobody sees that
/// failure, so the flush of `d` waits for 15 s.
#[test]
#[ignore = "slow"]
fn a_flush_may_wait_for_a_returned_member_only_until_that_member_has_a_link() {
    let mut record = expect_kept(&Script::parse(
        "seed 8172; 0 a start; 0 b start; 0.51 d start; 2.24 b kill; 2.34 a pause 6.1; \
        6.49 d send all 20; 8.54 a cut 48.82; 21.86 d send all 20; 21.86 d flush",
    ))
    .record;
    let link = Seen::Up(record.lives[2].id);
    record.lives[0].seen.push((8500, link));
    assert!(has_breach(&record, Breach::Hang));
}

/// `f` knows the id of `b` from elsewhere, and `b` leaves before `f` has joined. `f` watches no
/// members, so it never hears of `b`, and the manual does not count its error as expected.
#[test]
#[ignore = "slow"]
fn an_error_may_be_unexpected_only_if_the_sender_could_not_hear_of_its_recipient() {
    let mut record = expect_kept(&Script::parse(
        "seed 41607; 0 b start; 0 e start; 2 f no-udp; 2 f trip 0.15; 2 f start; \
        2.18 f send b 20; 2.34 b leave; 3.2 f flush",
    ))
    .record;
    record.lives[2].joined_at = 2100;
    assert!(has_breach(&record, Breach::Unexpected));
}

/// `e` starts 10 ms after the broadcast, and joins only after the lone sender has dropped it.
#[test]
#[ignore = "slow"]
fn a_dropped_message_may_cause_a_gap_only_if_it_is_from_just_before_the_start() {
    let mut record = expect_kept(&Script::parse(
        "seed 41995; 0.11 b start; 3.07 b send all 20; 3.08 e no-udp; 3.08 e start; \
        3.1 e pause 19.7",
    ))
    .record;
    record.lives[1].start = 7000..7000;
    assert!(has_breach(&record, Breach::FalseGap));
}

/// `a` keeps its broadcast for a newcomer. `b` gets it, and freezes before it has linked with `c`.
#[test]
#[ignore = "slow"]
fn a_message_from_just_before_the_start_may_cause_a_gap_only_if_no_member_has_kept_it() {
    let mut record = expect_kept(&Script::parse(
        "seed 31062637; 0 a start; 0.04 a send all 20; 0.04 a flush; \
        0.19 b trip 0.15; 0.19 b start; 0.52 c no-udp; 0.52 c trip 0.3; 0.52 c start; \
        1.38 a send all 20; 1.93 a kill; 2.22 b pause 46.52",
    ))
    .record;
    assert!(record.lives[2].seen.iter().any(|it| matches!(it.1, Seen::Gap(_))));
    record.faults[0].2.start = 20 * SECOND;
    assert!(has_breach(&record, Breach::FalseGap));
}

#[test]
fn only_an_absent_member_may_miss_a_message_and_only_if_its_backlog_overflows() {
    let script = "0 a start; 0 b start; 2 b cut 3; 3 a send b 20; 3 a send b 20";
    let mut record = expect_kept(&Script::parse(script)).record;
    let gap = Seen::Gap(record.lives[0].id);
    let mut seen = record.lives[1].seen.iter_mut();
    seen.find(|it| matches!(it.1, Seen::Message { .. })).unwrap().1 = gap;
    for (bytes, is_dropped) in [(8_380_000, true), (8 << 20, false)] {
        record.lives[0].sent[1].bytes = bytes;
        assert_eq!(has_breach(&record, Breach::Dropped), is_dropped);
    }
    record.faults.clear();
    assert!(has_breach(&record, Breach::Dropped));
}

/// The first message has overflowed the backlog, and `b` is killed before it gets the second.
#[test]
fn a_gap_excuses_a_later_message_only_if_the_reader_ends_at_once() {
    let script = "0 a start; 0 b start; 2 b cut 3; 3 a send b 20; 3 a send b 20; 20 b kill";
    let mut record = expect_kept(&Script::parse(script)).record;
    record.lives[0].sent[0].bytes = 8 << 20;
    record.lives[0].sent[1].bytes = 2 << 20;
    let gap = (6 * SECOND, Seen::Gap(record.lives[0].id));
    record.lives[1].seen.retain(|it| !matches!(it.1, Seen::Message { .. }));
    record.lives[1].seen.push(gap);
    assert!(has_breach(&record, Breach::Dropped));
    record.lives[1].end = 7 * SECOND..7 * SECOND;
    assert!(!has_breach(&record, Breach::Dropped));
    record.lives[0].sent[0].bytes = 20;
    assert!(has_breach(&record, Breach::Dropped));
}

/// `b` returns after `a` has crashed. The record is spoilt as if the newcomer `c` had only the
/// second broadcast.
#[test]
#[ignore = "slow"]
fn a_message_may_wait_for_a_silent_senders_broadcast_only_if_no_member_has_that_broadcast() {
    let mut record = expect_kept(&Script::parse(
        "0 a start; 0.1 b start; 2 b cut 9; 3 a send all 20; 9 c start; 10 a send all 20; \
        10.5 a kill",
    ))
    .record;
    let is_first = |seen: &Seen| matches!(seen, Seen::Message { id: (0, 0), .. });
    record.lives[1].seen.retain(|it| !is_first(&it.1));
    let is_second = |seen: &Seen| matches!(seen, Seen::Message { id: (0, 1), .. });
    let second = record.lives[1].seen.iter().position(|it| is_second(&it.1)).unwrap();
    for (seconds, is_stall) in [(62, true), (39, false)] {
        record.lives[1].seen[second].0 = seconds * SECOND;
        assert_eq!(has_breach(&record, Breach::Stall), is_stall);
    }
    let first = first_message(record.lives[0].id, true);
    record.lives[2].seen.insert(0, (10 * SECOND, first));
    assert!(has_breach(&record, Breach::Stall));
}

#[test]
fn other_traffic_excuses_the_loss_of_a_backlog_only_after_an_upload() {
    let script = "0 a start; 0 b start; 2 b cut 3; 3 a send b 300000; 3 a send all 20";
    let mut record = expect_kept(&Script::parse(script)).record;
    let gap = Seen::Gap(record.lives[0].id);
    let mut seen = record.lives[1].seen.iter_mut();
    seen.find(|it| matches!(it.1, Seen::Message { .. })).unwrap().1 = gap;
    record.lives[0].sent[1].bytes = 12_000_000;
    assert!(has_breach(&record, Breach::Dropped));
    record.lives[0].calls[0].at = 4 * SECOND;
    assert!(!has_breach(&record, Breach::Dropped));
}

/// `c` asks the service about `a`, and goes offline before the answer comes.
#[test]
fn an_error_must_be_expected_only_if_the_service_had_time_to_answer() {
    let mut record = expect_kept(&Script::parse(
        "mode chain-only; 0 a start; 0.1 b start; 0.2 c start; 2 a cut 6; 5 c send a 20; \
        5.01 c cut 20; 9 a leave; 24 c flush",
    ))
    .record;
    let outcome = record.lives[2].calls[0].result.unwrap().1;
    assert_eq!(outcome, Outcome::NotReceived { is_expected: false });
    record.faults[1].2.start = 5050;
    assert!(has_breach(&record, Breach::Unexpected));
}

#[test]
fn a_message_that_never_arrives_earns_time_on_a_slow_line_only_after_its_upload() {
    let mut record = expect_kept(&Script::parse(
        "0 a start; 0.1 b uplink 1000; 0.1 b start; 0.2 c start; 2 c kill; 4 a send c 400000; \
        4 a flush; 20 a send all 20",
    ))
    .record;
    let is_broadcast = |seen: &Seen| matches!(seen, Seen::Message { id: (0, 1), .. });
    record.lives[1].seen.iter_mut().find(|it| is_broadcast(&it.1)).unwrap().0 = 27 * SECOND;
    assert!(!has_breach(&record, Breach::Stall));
    record.lives[0].calls[0].at = 28 * SECOND;
    assert!(has_breach(&record, Breach::Stall));
}

/// `f` dies while it is offline. `e` writes to their link, broadcasts, and goes offline.
#[test]
#[ignore = "slow"]
fn a_restarted_member_may_wait_for_a_silent_sender_only_for_a_message_from_just_before_its_start() {
    let mut record = expect_kept(&Script::parse(
        "seed 31087242; 0.78 e trip 0.15; 0.78 e start; 0.97 f no-udp; 0.97 f start; \
        1.27 g start; 3.12 e send all 20; 5.4 f cut 1.11; 5.47 f kill; 6.16 e send f 5000; \
        6.43 f start; 6.91 e send all 1500; 7.44 e cut 46.5",
    ))
    .record;
    record.lives[0].sent[1].at = 5400;
    assert!(has_breach(&record, Breach::Stall));
}

/// `b` never has a link, and is killed just after it has resumed its session.
#[test]
fn a_flush_may_wait_for_an_unseen_crash_only_just_after_a_return() {
    let mut record = expect_kept(&Script::parse(
        "seed 31088583; 0.29 b no-udp; 0.29 b trip 0.15; 0.52 b start; 0.58 c start; \
        0.9 b suspend 7.24; 9.42 b kill",
    ))
    .record;
    record.faults[0].2.end = 6400;
    assert!(has_breach(&record, Breach::Hang));
}

/// `c` loses its link with `a` just as `b` is killed.
#[test]
#[ignore = "slow"]
fn another_fault_hides_no_crash_of_a_member_that_has_had_a_link() {
    let mut record = expect_kept(&Script::parse(
        "seed 31088583; 0 a start; 0.29 b no-udp; 0.29 b trip 0.15; 0.58 c start; 0.89 b start; \
        1.5 b suspend 6.64; 7.54 a pause 18.49; 9.42 b kill; 9.51 c send all 20; 9.51 c flush",
    ))
    .record;
    let link = Seen::Up(record.lives[2].id);
    record.lives[1].seen.push((2 * SECOND, link));
    assert!(has_breach(&record, Breach::Hang));
}

/// `c` drops its link while `b` sleeps, and loses its link with `d` just after `b` is killed.
#[test]
#[ignore = "slow"]
fn another_fault_hides_a_crash_only_if_the_link_was_dropped_before() {
    let mut record = expect_kept(&Script::parse(
        "mode default; seed 31088583; 0.29 b trip 0.15; 0.29 b start; 0.58 c start; \
        0.98 d start; 2.53 b suspend 5.61; 9.42 b kill; 9.51 c send all 20; 9.51 c flush; \
        10.8 d pause 16.76",
    ))
    .record;
    record.lives[1].seen.retain(|it| it.1 != Seen::Down || it.0 > 9 * SECOND);
    assert!(has_breach(&record, Breach::Hang));
}

/// `b` goes offline during an outage, while `a` is offline too.
#[test]
#[ignore = "slow"]
fn a_flush_may_wait_for_an_unseen_failure_only_for_15_s_after_its_own_return() {
    let mut record = expect_kept(&Script::parse(
        "seed 31204153; 0 a start; 0.08 b start; 0.12 c start; 5.95 a cut 16.55; \
        6.4 a send c 20; 6.4 a flush; 7.97 c kill; 9.79 * outage 2.33; 9.83 b cut 39.16",
    ))
    .record;
    record.faults[1].2.end = 10 * SECOND;
    record.lives[0].calls[0].result = Some((48 * SECOND, Outcome::NotConfirmed));
    assert!(has_breach(&record, Breach::Hang));
}

/// `f` asks the service about `d`, and can ask about `b` only after `b` has left.
#[test]
#[ignore = "slow"]
fn an_error_may_be_unexpected_only_if_another_query_has_delayed_the_question() {
    let mut record = expect_kept(&Script::parse(
        "mode chain-only; seed 31204073; 0.18 b start; 0.53 c start; 5.11 d start; 6.67 e start; \
        11.21 f start; 21.36 b send c 20; 21.36 b flush; 21.36 b leave; 21.42 f send d 20; \
        21.42 f send all 20; 21.424 f send b 20",
    ))
    .record;
    record.lives[4].sent[0].at -= 125;
    assert!(has_breach(&record, Breach::Unexpected));
}

/// `b` goes offline during an outage, so nobody sees its failure.
#[test]
fn a_flush_may_wait_for_an_unseen_failure_only_for_15_s_after_an_outage() {
    let script = "0 a start; 0.1 b start; 2 * outage 12; 3 b cut 70; 4 a send all 20; 4 a flush";
    let mut record = expect_kept(&Script::parse(script)).record;
    record.lives.iter_mut().for_each(|life| life.seen.retain(|it| it.1 != Seen::Down));
    for (seconds, is_hang) in [(41, false), (52, true)] {
        record.lives[0].calls[0].result = Some((seconds * SECOND, Outcome::NotConfirmed));
        assert_eq!(has_breach(&record, Breach::Hang), is_hang);
    }
}

/// 10 MB may take 1.6 s beyond the 5 s of a repair.
#[test]
#[ignore = "slow"]
fn a_large_message_earns_little_time_on_ordinary_lines() {
    for (bytes, arrival, is_stall) in
        [(10_000_000, 8500, false), (10_000_000, 8700, true), (16_000, 7010, true)]
    {
        let script = format!("0 a start; 0.1 b start; 2 a send b {bytes}");
        let mut record = expect_kept(&Script::parse(&script)).record;
        let is_message = |seen: &Seen| matches!(seen, Seen::Message { id: (0, 0), .. });
        record.lives[1].seen.iter_mut().find(|it| is_message(&it.1)).unwrap().0 = arrival;
        assert_eq!(has_breach(&record, Breach::Stall), is_stall, "{bytes} bytes at {arrival}");
    }
}

/// The service is down throughout. In the second history, `b` has crashed too.
#[test]
#[ignore = "slow"]
fn a_flush_may_be_unconfirmed_in_an_outage_only_if_the_chain_lacks_a_link() {
    for (crash, is_false) in [("", true), ("21 b kill", false)] {
        let mut record = expect_kept(&Script::parse(&format!(
            "0 a start; 0.1 b start; 0.2 c start; 20 * outage 40; {crash}; 45 a send all 20; \
            45 a flush"
        )))
        .record;
        let call = &mut record.lives[0].calls[0];
        call.result = call.result.map(|(at, _)| (at, Outcome::NotConfirmed));
        assert_eq!(has_breach(&record, Breach::FalseNotConfirmed), is_false);
    }
}

/// The outage begins before the service has learned that `a` is gone. In the second record, there
/// was time for a repair.
#[test]
#[ignore = "slow"]
fn a_flush_may_be_unconfirmed_only_while_the_service_awaits_a_member() {
    let steps = "0 a start; 0.35 c start; 0.57 d start; 20.33 a detach; 20.34 * outage 11.89";
    let mut record = expect_kept(&Script::parse(steps)).record;
    record.lives[0].end = 15 * SECOND..15 * SECOND;
    assert!(has_breach(&record, Breach::FalseNotConfirmed));
}

/// Plays a script, and returns whether the first flush of `a` may report `NotConfirmed`.
fn may_be_unconfirmed(steps: &str) -> bool {
    let mut record = expect_kept(&Script::parse(steps)).record;
    let call = &mut record.lives[0].calls[0];
    call.result = Some((call.at + SECOND / 2, Outcome::NotConfirmed));
    !has_breach(&record, Breach::FalseNotConfirmed)
}

#[test]
fn a_flush_may_be_unconfirmed_after_a_long_absence_only_if_the_receipt_may_have_expired() {
    for (sent_at, is_accepted) in [(25, true), (26, false)] {
        let steps =
            format!("0 a start; 0.1 b start; 2 a cut 40; {sent_at} a send b 20; 55 a flush");
        assert_eq!(may_be_unconfirmed(&steps), is_accepted, "{steps}");
    }
}

/// `c` crashes during an outage, while the other members are paused.
#[test]
fn a_flush_may_be_unconfirmed_after_an_unseen_crash_only_until_the_member_restarts() {
    for (restart, is_accepted) in [("", true), ("42 c start", false)] {
        let steps = format!(
            "0 a start; 0.1 b start; 0.2 c start; 20 * outage 20; 20.5 a pause 10; \
            20.5 b pause 10; 21 c kill; {restart}; 55 a send all 20; 55 a flush"
        );
        assert_eq!(may_be_unconfirmed(&steps), is_accepted, "{steps}");
    }
}

#[test]
#[ignore = "slow"]
fn a_message_and_a_flush_may_take_seconds_only_after_a_fault() {
    for (fault, is_late) in
        [("", true), ("18 b pause 0.1", false), ("9 b no-udp", true), ("17 b no-udp", false)]
    {
        let steps = format!("0 a start; 0 b start; {fault}; 20 a send all 9; 20 a flush");
        let mut record = expect_kept(&Script::parse(&steps)).record;
        record.now += 20 * SECOND;
        record.lives[0].calls[0].result = Some((23_200, Outcome::Flushed));
        let is_message = |it: &&mut (_, Seen)| matches!(it.1, Seen::Message { .. });
        record.lives[1].seen.iter_mut().find(is_message).unwrap().0 = 21_200;
        for breach in [Breach::Stall, Breach::Hang] {
            assert_eq!(has_breach(&record, breach), is_late, "{breach:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_departed_senders_message_may_be_missed_silently_only_if_all_its_holders_have_crashed() {
    for (exits, is_silent) in [
        ("12 c leave", true),
        ("12 c kill", true),
        ("12 c leave; 20 a leave", true),
        ("12 c leave; 20 a kill", true),
        ("12 c kill; 20 a leave", true),
        ("12 c kill; 20 a kill", false),
    ] {
        let mut record = expect_kept(&Script::parse(&format!(
            "0 a start; 0 b start; 2 b suspend 60; 10 c start; 11 c send all 9; {exits}"
        )))
        .record;
        record.lives[1].seen.retain(|(_, seen)| !matches!(seen, Seen::Gap(_)));
        assert_eq!(has_breach(&record, Breach::SilentLoss), is_silent);
    }
}

#[test]
#[ignore = "slow"]
fn a_running_member_may_be_reported_as_left_only_just_after_a_restore() {
    let script = "0 a start; 0.1 b start; 5 * backup; 10 * restore 5; 60 a send all 20";
    let sound = expect_kept(&Script::parse(script)).record;
    assert!(has_breach(&Record { restores: Vec::new(), ..sound.clone() }, Breach::FalseLeft));
    let mut record = sound;
    let left = Seen::Left(record.lives[1].id.unwrap());
    record.lives[0].seen.push((40 * SECOND, left));
    assert!(has_breach(&record, Breach::FalseLeft));
}

#[test]
#[ignore = "slow"]
fn a_gap_may_lack_its_sender_only_with_small_tables_and_long_after_a_departure() {
    let script = "0 a start; 0 b start; 2 b suspend 60; 10 c start; 11 c send all 9; 12 c leave";
    let mut record = expect_kept(&Script::parse(script)).record;
    let gap = record.lives[1].seen.iter_mut().find(|it| matches!(it.1, Seen::Gap(_)));
    gap.unwrap().1 = Seen::Gap(None);
    assert!(has_breach(&record, Breach::SilentLoss) && has_breach(&record, Breach::FalseGap));
    record.has_small_tables = true;
    assert_eq!(Oracle::new(&record).judge(), []);
    record.lives[0].seen.push((30 * SECOND, Seen::Gap(None)));
    assert!(has_breach(&record, Breach::FalseGap));
}

/// `a` is cut off, so its message reaches nobody.
#[test]
#[ignore = "slow"]
fn only_a_gap_that_names_its_sender_gives_up_a_message_that_could_not_arrive() {
    let steps = "0 * small-tables; 0 a start; 0 b start; 2 a cut 41; 2.1 a send all 9; 9 a leave";
    let sound = expect_kept(&Script::parse(steps)).record;
    for (sender, is_dropped) in [(sound.lives[0].id, true), (None, false)] {
        let mut record = sound.clone();
        record.faults[0].2.end = 25 * SECOND;
        record.lives[1].seen.insert(0, (5 * SECOND, Seen::Gap(sender)));
        assert_eq!(has_breach(&record, Breach::Dropped), is_dropped);
    }
}

/// The broadcast is 2 s older than `b`. If `c` may have read it late, a delay of 4 s leaves its age
/// in doubt. The manual allows no more than that quarter of the delay.
#[test]
fn a_late_reading_excuses_an_older_message_only_within_a_quarter_of_its_delay() {
    let script = "0 a start; 0.1 c start; 2 a send all 9; 4 b start";
    let mut record = expect_kept(&Script::parse(script)).record;
    let message = first_message(record.lives[0].id, false);
    record.lives[2].seen.insert(0, (0, message));
    for (pause, at, is_too_old) in
        [(1900..3000, 6000, false), (1900..3000, 5900, true), (1800..1900, 6000, true)]
    {
        (record.faults, record.lives[2].seen[0].0) = (vec![('c', Fault::Pause, pause)], at);
        assert_eq!(has_breach(&record, Breach::Unowed), is_too_old, "at {at}");
    }
}

/// The broadcast is 2 s older than `b`, so it takes a delay of 9 s to leave its age in doubt.
#[test]
fn an_older_message_may_arrive_only_after_a_long_delay() {
    let script = "0 a start; 0.1 c start; 2 a send all 9; 4 b start";
    let mut record = expect_kept(&Script::parse(script)).record;
    let message = first_message(record.lives[0].id, false);
    record.lives[2].seen.insert(0, (0, message));
    for (at, drift, is_too_old) in [(11_000, 0, false), (10_900, 0, true), (7000, 100, false)] {
        (record.lives[2].seen[0].0, record.drift) = (at, drift);
        assert_eq!(has_breach(&record, Breach::Unowed), is_too_old, "at {at}");
        assert!(has_breach(&record, Breach::Unverified), "at {at}");
    }
}

#[test]
fn a_message_may_be_lost_for_lack_of_a_key_only_if_its_recipient_is_a_stranger() {
    let script = "0 a start; 0.1 b start; 0.2 c start; 1 c send all 9; 2 * outage 16; \
        3 a send c 9; 3 a flush";
    let mut record = expect_kept(&Script::parse(script)).record;
    record.lives[2].seen.retain(|(_, it)| !matches!(it, Seen::Message { id: (0, 0), .. }));
    record.lives[0].calls[0].result = Some((18 * SECOND, Outcome::Lost));
    record.lives[0].listed.clear();
    assert!(has_breach(&record, Breach::FalseLost), "it has heard from the recipient");
    record.lives[0].seen.retain(|(_, it)| !matches!(it, Seen::Message { .. }));
    assert!(!has_breach(&record, Breach::FalseLost));
    let id = record.lives[2].id.unwrap();
    record.lives[0].listed.push((SECOND, id));
    assert!(has_breach(&record, Breach::FalseLost), "it has listed the recipient");
}

/// `b` resumes its session while it is paused, and is killed before it has a link. `d` joins behind
/// it.
#[test]
#[ignore = "slow"]
fn a_newcomer_may_wait_for_an_unseen_crash_only_just_after_a_return() {
    // In the second history, `b` has no neighbour that could tell it of its cut.
    for crash in
        ["", "0 c clock 1.05; 0 * clock 1.05; 82.11 a kill; 84.89 b send a 20; 90.12 c start"]
    {
        let mut record = expect_kept(&Script::parse(&format!(
            "seed 597; 0 b clock 0.974; 0 a start; 0.28 b start; 84.65 b cut 8.58; {crash}; \
            93.17 b pause 26.45; 94.97 b kill; 98.95 d start"
        )))
        .record;
        record.faults[0].2.end = 91 * SECOND;
        assert!(has_breach(&record, Breach::Stall));
    }
}

/// `a` is killed while it has no neighbour. In the second record, the service had time to notice.
#[test]
#[ignore = "slow"]
fn a_flush_may_wait_for_an_unseen_death_only_if_an_outage_has_hidden_it() {
    let mut record = expect_kept(&Script::parse(
        "0 a start; 0.25 b start; 4.67 b cut 16.59; 8.14 a cut 9.84; 8.34 a kill; \
        8.64 * outage 2.26",
    ))
    .record;
    record.lives[0].end = 3 * SECOND..3 * SECOND;
    assert!(has_breach(&record, Breach::Hang));
}

/// The message for `c` is 0.3 s older than `g`, which then sleeps for over a minute.
#[test]
#[ignore = "slow"]
fn another_members_message_from_just_before_the_start_causes_a_gap_only_after_a_long_absence() {
    let mut record = expect_kept(&Script::parse(
        "seed 969; 0.16 c start; 0.77 f no-udp; 0.77 f trip 0.15; 0.77 f start; 0.77 f send c 20; \
        1.07 g trip 0.15; 1.07 g start; 1.51 g pause 65; 12.27 A start",
    ))
    .record;
    record.faults[0].2.end = 30 * SECOND;
    assert!(has_breach(&record, Breach::FalseGap));
}

/// The message for `b` is 3 s older than `d`'s restart. Only `a` has it, and is offline for 46 s.
#[test]
#[ignore = "slow"]
fn another_members_old_message_causes_a_gap_only_if_its_keepers_were_long_absent() {
    let mut record = expect_kept(&Script::parse(
        "mode default; seed 300343; 0 a start; 0.02 b start; 0.59 d start; 367.11 b cut 19.01; \
        375.16 d send b 20; 376.9 a cut 45.89; 377.3 d detach; 378.35 d start",
    ))
    .record;
    // Without the gaps of `b`, only that of the restarted member can be false.
    record.lives[1].seen.retain(|it| !matches!(it.1, Seen::Gap(_)));
    assert!(!has_breach(&record, Breach::FalseGap));
    record.faults[1].2.end = 396 * SECOND;
    assert!(has_breach(&record, Breach::FalseGap));
}

/// `a` leaves while `b` is away, with a `Gap` that names `b`. That may be a false alarm about the
/// first process of `b`, but only if the tables are small, and that process's message is old.
#[test]
#[ignore = "slow"]
fn a_named_gap_drops_an_available_message_unless_an_ended_process_explains_it() {
    for (sent_at, has_small_tables, is_drop) in
        [(1, true, false), (1, false, true), (20, true, true)]
    {
        let steps = format!(
            "0 a start; 0 b start; {sent_at} b send all 9; 22 b kill; 24 b start; 40 b cut 10; \
            45 b send all 9; 46 a leave"
        );
        let mut record = Record { has_small_tables, ..expect_kept(&Script::parse(&steps)).record };
        let gap = Seen::Gap(record.lives[1].id);
        record.lives[0].seen.push((45_500, gap));
        assert_eq!(has_breach(&record, Breach::Dropped), is_drop);
    }
}
