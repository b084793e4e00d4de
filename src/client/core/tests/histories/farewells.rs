//! A member gets a `Gap` for the messages whose holders have ended while it was away, and only for
//! those.

use super::{
    expect_kept,
    guarantees::{
        Breach, Oracle,
        alarms::AlarmCounts,
        record::{Outcome, Record, Seen},
        script::{Act, Mode, Script},
    },
};

/// Plays a script in a room that `a` has joined first. The last step waits for late gaps.
#[track_caller]
fn play(mode: Mode, members: &str, steps: &str) -> Record {
    let start =
        |(member, index): (char, u32)| format!("{} {member} start;", f64::from(index) / 10.);
    let starts = String::from_iter(members.chars().zip(0..).map(start));
    let script = Script::parse(&format!("{starts}{steps}; 100 a flush"));
    expect_kept(&Script { mode, ..script }).record
}

/// Returns the senders in the gaps of `a`, and `?` for a gap without a sender.
fn gaps(record: &Record) -> String {
    let name = |id| record.lives.iter().find(|it| it.id == id).map_or('?', |it| it.member);
    let gaps = record.lives[0]
        .seen
        .iter()
        .filter_map(|(_, seen)| if let Seen::Gap(from) = *seen { Some(name(from)) } else { None });
    let mut senders = Vec::from_iter(gaps);
    senders.sort_unstable();
    String::from_iter(senders)
}

#[track_caller]
fn expect_gaps(members: &str, steps: &str, senders: &str) {
    for mode in Mode::ALL {
        let record = play(mode, members, steps);
        assert_eq!(gaps(&record), senders, "{steps}\n{record}");
    }
}

/// A small message would wait in the socket of the frozen process, and arrive after all.
const DESERTED: &str = "2 a pause 8; 2.1 b send all 40000; 2.1 b flush; 2.1 b leave";

#[test]
fn a_frozen_member_gets_a_gap_on_waking_if_the_only_sender_has_left() {
    let record = play(Mode::Default, "ab", DESERTED);
    assert_eq!(gaps(&record), "b");
    let (at, _) = record.lives[0].seen.iter().find(|it| matches!(it.1, Seen::Gap(_))).unwrap();
    assert!(*at < 13_000, "{record}");
    assert!(record.lives[1].calls.iter().all(|it| it.result.unwrap().1 == Outcome::Flushed));
}

#[test]
#[ignore = "slow"]
fn every_orderly_end_of_a_holder_causes_a_gap() {
    for absence in ["pause 20", "suspend 20", "cut 20", "cut 70"] {
        for (members, steps, senders) in [
            ("ab", "b send all 20; 5 b detach", "b"),
            ("ab", "b send a 20; 5 b leave", "b"),
            ("abc", "b send all 20; 5 c send all 20; 5 b leave; 5 c leave", "bc"),
            ("abc", "b send all 20; 9 b kill; 15 c leave", "b"),
            ("abc", "b send all 20; 5 b leave; 12 c kill", "b"),
            ("ab", "b send all 20; 5 b leave; 12 c start", "b"),
            ("ab", "b send all 20; 5 b leave; 12 * outage 3", "b"),
        ] {
            expect_gaps(members, &format!("2 a {absence}; 5 {steps}"), senders);
        }
    }
}

/// The history has evicted the message, and the newcomer is told nothing of the idle log.
#[test]
#[ignore = "slow"]
fn a_holder_names_a_message_that_it_has_evicted() {
    expect_gaps("abc", "2 a cut 70; 3 b send all 20; 9 b kill; 55 d start; 60 c leave", "b");
}

#[test]
fn a_member_that_leaves_with_nothing_owed_causes_no_gap() {
    expect_gaps("ab", "1 b send all 20; 1 b send a 20; 2 a pause 8; 3 b leave", "");
}

#[test]
#[ignore = "slow"]
fn no_gap_follows_a_message_that_the_member_has_or_is_not_owed() {
    for (members, steps) in [
        ("ab", "1 b send all 20; 1 b leave"),
        ("abc", "2 a pause 12; 3 b send all 20; 3 b leave"),
        ("abc", "2 a pause 12; 3 b send c 20; 3 c send b 20; 8 b leave; 8 c leave"),
        ("abc", "2 a cut 12; 5 b send all 20; 6 c cut 25; 6 b leave"),
        ("abc", "2 a cut 20; 3 b send all 20; 3 b leave; 9 d start; 10 e start"),
    ] {
        expect_gaps(members, steps, "");
    }
    // The first `a` ends, and the second has started after the message.
    let steps = "1 a kill; 2 b send all 20; 5 a start; 5.3 a pause 12; 6 b leave";
    let record = play(Mode::Default, "ab", steps);
    assert!(!record.lives[2].seen.iter().any(|it| matches!(it.1, Seen::Gap(_))), "{record}");
}

/// The service's clock has lost the outage, so the message seems to be from after the restart.
#[test]
fn a_restarted_member_gets_no_gap_for_a_farewell_from_before_an_outage() {
    let steps = "1 b send all 20; 2 b leave; 2.5 * outage 10; 3 a kill; 4 a start";
    let record = play(Mode::Default, "ab", steps);
    assert!(!record.lives[2].seen.iter().any(|it| matches!(it.1, Seen::Gap(_))), "{record}");
}

#[test]
fn a_crash_elsewhere_fails_no_flush() {
    let record = play(Mode::Default, "abc", "2 c kill; 3 b send all 20; 9 b leave; 10 a leave");
    let mut calls = record.lives.iter().flat_map(|it| &it.calls);
    assert!(calls.all(|it| it.result.unwrap().1 == Outcome::Flushed), "{record}");
    assert_eq!(gaps(&record), "");
}

/// Seventeen visitors, which is one more than the service remembers.
fn visits(from_second: u32) -> String {
    let visit = |(member, index): (char, u32)| {
        let at = f64::from(from_second + index) - f64::from(index) / 4.;
        format!("{at} {member} start; {0} {member} send all 20; {0} {member} leave;", at + 0.5)
    };
    String::from_iter(('d'..='t').zip(0..).map(visit))
}

/// `c` has the visitors' messages, but has joined too late to hear of `b`.
#[test]
#[ignore = "slow"]
fn a_gap_names_no_sender_if_later_farewells_have_displaced_a_missed_message() {
    let steps = format!("{} 2 a pause 28; 5 b send all 20; 5 b leave; 9 c start", visits(10));
    let script = Script::parse(&format!("0 a start; 0.1 b start; {steps}; 70 a flush"));
    let record = super::play(&script, super::Instance::newest()).record;
    assert_eq!(gaps(&record), "?", "{record}");
}

#[test]
#[ignore = "slow"]
fn many_farewells_cause_no_gap_for_a_member_that_has_every_message() {
    for absence in ["", "; 2 a pause 25"] {
        expect_gaps("ab", &format!("{} 1 b send all 20{absence}", visits(4)), "");
    }
}

#[test]
fn the_oracle_excuses_a_silent_loss_only_if_the_service_could_not_hear_of_the_message() {
    let mut silent = play(Mode::Default, "ab", DESERTED);
    silent.lives[0].seen.retain(|it| !matches!(it.1, Seen::Gap(_)));
    let is_rejected = |spoil: fn(&mut Record)| {
        let mut record = silent.clone();
        spoil(&mut record);
        Oracle::new(&record).judge().iter().any(|it| it.breach == Breach::SilentLoss)
    };
    assert!(is_rejected(|_| {}));
    assert!(is_rejected(|it| it.lives[1].exit = Some(Act::Detach)));
    assert!(is_rejected(|it| it.restores.push(1000)));
    assert!(is_rejected(|it| it.lives[0].joined_at = it.lives[1].end.start));
    assert!(!is_rejected(|it| it.lives[1].exit = Some(Act::Kill)));
    assert!(!is_rejected(|it| it.restores.push(9000)));
    assert!(!is_rejected(|it| it.lives[0].joined_at = it.lives[1].end.start + 1));
}

#[test]
fn an_alarm_counts_as_false_if_the_message_has_arrived() {
    let mut record = play(Mode::Default, "ab", DESERTED);
    record.lives[1].calls[0].result = Some((4000, Outcome::NotConfirmed));
    record.lives[0].calls.clear();
    let count = |record: &Record| {
        let mut counts = AlarmCounts::default();
        counts.add_history(&Oracle::new(record));
        [counts.gaps, counts.false_gaps, counts.failed_flushes, counts.false_failures]
    };
    assert_eq!(count(&record), [1, 0, 1, 0]);
    let (id, from) = ((1, 0), record.lives[1].id);
    let message = Seen::Message { id, from, is_broadcast: true, is_verified: true };
    record.lives[0].seen.push((20_000, message));
    assert_eq!(count(&record), [1, 1, 1, 1]);
}
