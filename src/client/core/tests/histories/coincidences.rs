//! Histories in which several faults coincide. The random search has found and shortened them, and
//! most depend on their exact times.

use super::{expect_kept, guarantees::script::Script};

/// `e` has had the `Joined` and a message of the next process of `d`.
#[test]
fn the_last_message_of_a_restarted_member_waits_for_no_joined() {
    expect_kept(&Script::parse(
        "seed 31086118; 0 a start; 0.37 c start; 1.82 d start; 9.65 e start; \
        9.68 d send all 20; 10.01 d kill; 11.86 d start; 12.01 c cut 8.03; 12.05 d send all 20",
    ));
}

/// `b` goes offline between the barrier and its message, and returns after 28 s.
#[test]
fn a_barrier_outlasts_an_absence_of_its_reader() {
    expect_kept(&Script::parse(
        "seed 31201900; 0 a start; 0.11 b no-udp; 0.11 b trip 0.15; 0.11 b start; \
        0.21 c uplink 1000; 0.21 c loss 2; 0.21 c start; 1.52 c send all 5000; \
        2.11 a send b 20; 2.11 a send all 150000; 4.5 b cut 27.92",
    ));
}

/// `a` broadcasts while `c` sleeps, and detaches after `e` has joined.
#[test]
fn a_lone_member_leaves_its_history_with_a_newcomer() {
    expect_kept(&Script::parse(
        "seed 31202304; 0 a start; 0.37 c start; 3.59 c suspend 11.19; 4 a send all 20; \
        8.84 d start; 8.9 d suspend 10.18; 9.74 e start; 11.01 a send all 20; 12.64 a detach",
    ));
}

/// `a` has the addressed message, but cannot know that the log has it again.
#[test]
fn a_lone_member_leaves_an_envelope_with_a_newcomer() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31205126; 0 a start; 0.42 c start; 0.6 d start; 5.74 c send a 20; \
        5.76 c cut 20.85; 10.71 c flush; 11.47 c send all 20; 11.76 c detach; \
        19.81 a cut 22.61; 19.97 d detach; 25.31 f start; 40.06 e start",
    ));
}

/// `d` joins behind the dead `c` after an outage, while `b` has yet to return.
#[test]
fn a_flush_waits_for_the_members_in_front_of_a_node_that_counts_as_first() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31205657; 0 a start; 0.21 b start; 0.27 c start; 3 c kill; \
        3.78 * outage 5.52; 4.39 d start; 4.8 b send c 20; 6.36 e start",
    ));
}

/// The connection of `a` outlasts the cut, but its TCP has backed off.
#[test]
fn a_session_that_only_receives_after_a_break_is_replaced() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31253126; 0 a start; 0.33 b start; 3.2 b pause 22.14; \
        5.15 a cut 8.86; 10.3 a send all 20; 11.12 c start",
    ));
}

/// The message for `a` fills the log's queue, because `b` has no neighbour.
#[test]
fn a_message_to_the_sender_itself_does_not_wait_for_room_in_the_log() {
    expect_kept(&Script::parse(
        "seed 31353225; 0 a start; 0.2 b start; 1.72 b cut 20.18; 5.58 a cut 10.07; \
        7.29 * outage 2.95; 9.01 a suspend 2.37; 10.2 b send a 150000; 16.02 a cut 17.71; \
        23.94 b send b 1500",
    ));
}

/// `a` returns from a short outage while the service's TCP stack is still backing off. Its
/// neighbour waits only 2 s for its candidates, and a second failure would hold the link down.
#[test]
fn a_node_that_was_offline_answers_its_new_neighbour_in_time() {
    expect_kept(&Script::parse(
        "seed 31402735; 0 a start; 0.33 b start; 0.54 c start; 0.57 d start; \
        2.57 a send all 20; 5.85 b kill; 8.01 d send all 20; 8.02 d cut 2.96; 10.06 a cut 2.04",
    ));
}

/// The withdrawal enters the log behind a broadcast that is kept for a newcomer, so `f'` is owed
/// every broadcast from there on.
#[test]
fn a_message_without_a_key_is_no_gap_for_a_later_process() {
    expect_kept(&Script::parse(
        "seed 31452649; 1.97 * outage 8.41; 2.08 f start; 2.34 g start; \
        13.79 g send f 20; 13.79 g send all 20; 13.9 * outage 0.89; 18.63 f kill; \
        20.43 g send all 20; 21.11 * outage 1; 23.62 f start; 64.18 g send all 20",
    ));
}

/// `e` falls asleep just as the service links it with `d` again, so their link fails twice in a
/// row.
#[test]
fn a_sleep_after_the_neighbours_sleep_causes_no_hold_down() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31603334; 0 a start; 0.74 d start; 0.97 e start; \
        2.17 d suspend 2.79; 4.97 e suspend 2.17",
    ));
}

/// The link of `b` and `c` fails for a slow line, and then because `c` sleeps.
#[test]
fn a_sleep_after_the_neighbours_slow_line_causes_no_hold_down() {
    expect_kept(&Script::parse(
        "mode chain-only; seed 31202222; 0.32 b start; 2.04 b slow 2.43; 2.32 c start; \
        2.99 a start; 4.48 c suspend 2.03",
    ));
}

/// `b` detaches with a full event queue, and with a message to itself.
#[test]
fn a_program_that_has_stopped_reading_loses_nothing_while_it_ends() {
    expect_kept(&Script::parse(
        "seed 31620124; 0 a start; 0 a send all 20; 0.28 b no-udp; \
        0.28 b trip 0.15; 0.28 b start; 1.72 b deaf 10.56; 2.99 b send b 20; 3.17 b detach",
    ));
}

/// The long message is kept for `b`, and is still entering the log when `c` starts.
#[test]
#[ignore = "slow"]
fn a_message_that_was_kept_for_a_newcomer_makes_no_later_broadcast_seem_younger() {
    expect_kept(&Script::parse(
        "0 a start; 0.2 a send all 10000000; 0.5 b start; 0.6 b deaf 6; 2 a send all 20; 5 c start",
    ));
}
