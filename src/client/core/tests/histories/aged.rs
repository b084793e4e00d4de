//! Histories of old rooms, on wrong clocks and with small tables.

use super::{
    expect_kept,
    guarantees::{
        record::{Record, Seen},
        script::{Mode, Script},
    },
};

fn play(mode: Mode, steps: &str) -> Record {
    expect_kept(&Script { mode, ..Script::parse(steps) }).record
}

/// Returns the steps of visitors that broadcast once each, two seconds apart.
fn visits(first_at: u32, visitors: &str, act: &str) -> String {
    let visit =
        |(it, at): (char, u32)| format!("{at} {it} start; {at}.9 {it} {act}; {at}.9 {it} leave;");
    visitors.chars().zip((first_at..).step_by(2)).map(visit).collect()
}

/// When `b` joins, the clock of `a` has lost 12 s.
#[test]
#[ignore = "slow"]
fn a_newcomer_gets_the_broadcast_of_a_member_with_a_slow_clock() {
    for mode in Mode::ALL {
        let steps = "0 a clock 0.95; 0 a start; 0.1 c start; 240 b start; 242 a send all 20";
        let record = play(mode, steps);
        assert!(record.lives[2].arrivals().contains_key(&(0, 0)), "{record}");
    }
}

#[test]
#[ignore = "slow"]
fn a_member_trusts_a_newcomer_after_an_outage_and_many_visitors() {
    let visitors = visits(320, "ABCDE", "send-unreliable");
    let record = play(
        Mode::Default,
        &format!(
            "0 * small-tables; 0 a start; 0.1 c start; 2 * outage 300; 315 c send-unreliable; \
            {visitors} 335 b start; 337 b send all 20"
        ),
    );
    assert!(record.lives[0].arrivals().contains_key(&(7, 0)), "{record}");
}

#[test]
#[ignore = "slow"]
fn a_sleeper_is_told_of_a_missed_visitor_after_many_others() {
    let (earlier, missed) = (visits(2, "ABCDEF", "send all 20"), visits(72, "G", "send all 20"));
    let steps =
        format!("0 * small-tables; 0 a start; 0.1 b start; {earlier} 60 b suspend 70; {missed}");
    let record = play(Mode::Default, &steps);
    let gap = Seen::Gap(record.id_of('G'));
    assert!(record.lives[1].seen.iter().any(|(_, seen)| *seen == gap), "{record}");
}

#[test]
#[ignore = "slow"]
fn members_that_restart_in_turn_greet_each_other_without_a_wait() {
    let mut steps = "0 a start; 0.1 b start; 0.2 c start;".to_owned();
    for (at, [member, other]) in (5..30).step_by(5).zip([['a', 'b'], ['b', 'a']].iter().cycle()) {
        steps += &format!(
            "{at} {member} detach; {at}.3 {member} start; {at}.8 {other} send {member} 20; \
            {at}.8 {member} send {other} 20;"
        );
    }
    let record = play(Mode::Default, &steps);
    let arrivals = record.lives.iter().flat_map(|it| it.arrivals());
    let sent = arrivals.map(|((sender, number), at)| (record.lives[sender].sent[number], at));
    let prompt = sent.filter(|(sent, at)| sent.to.is_some() && *at < sent.at + 500);
    assert_eq!(prompt.count(), 10, "{record}");
}

/// The newcomers push the certificate of `a` out of the keyring of `b`.
#[test]
#[ignore = "slow"]
fn a_forgotten_certificate_is_fetched_again_before_a_message_is_dropped() {
    expect_kept(&Script::parse(
        "seed 493; 0 * small-tables; 0 a start; 0.05 b start; 0.36 b send a 20; \
        3.59 A start; 4.99 A leave; 5.59 B start; 6.14 b send all 20; 7.1 B leave; 8.09 C start; \
        9.35 C send-unreliable; 10.12 D start; 11.07 D leave; 11.67 E start; 13.48 F start; \
        17.01 G start; 18.66 H start; 20.53 I start; 22.37 J start; 36.62 a kill; \
        48.59 b send a 20",
    ));
}

/// `b` goes offline in the middle of a message, and still needs the key of `c` to seal it.
#[test]
#[ignore = "slow"]
fn newcomers_do_not_push_a_neighbours_certificate_out() {
    expect_kept(&Script::parse(
        "mode default; seed 2307; 0 * small-tables; 0.1 b start; 0.32 c start; 0.72 d start; \
        3.94 A start; 5.28 A leave; 5.88 B start; 6.47 b send all 20; 7.4 B leave; 7.9 C start; \
        9.07 C send-unreliable; 9.92 D start; 11.32 D send-unreliable; 12.21 E start; \
        14.03 F start; 16.08 G start; 19.83 H start; 22.1 I start; 53.73 b send c 150000; \
        53.73 b send all 5000; 53.78 b cut 11.74",
    ));
}

/// In the first history, the barrier names a message that the previous run of `b` has had. In the
/// others it names a message that is owed, although a slow clock makes the barrier seem older.
#[test]
#[ignore = "slow"]
fn a_barrier_from_around_the_start_waits_briefly() {
    for steps in [
        "mode default; seed 1317; 0 b clock 1.05; 0 a clock 0.95; 0 a start; 0 b start; \
        342.36 a send b 20; 342.4 * outage 4.2; 342.42 a send all 20; 342.43 b kill; \
        343.06 b start",
        "seed 2314; 0 e clock 0.95; 0 a start; 2.57 a cut 37.25; 11.09 e start; \
        11.91 a send e 20; 11.91 a send all 20",
        "seed 2158; 0.47 d start; 0.5 e start; 3.71 b start; 7.72 b kill; \
        340.91 d send b 150000; 340.91 d send all 20; 341.04 b start",
    ] {
        expect_kept(&Script::parse(steps));
    }
}
