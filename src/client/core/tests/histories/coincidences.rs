//! Histories in which several faults coincide. The random search has found and shortened them, and
//! most depend on their exact times.

use super::{expect_kept, guarantees::script::Script};

/// `e` has had the `Joined` and a message of the next process of `d`.
#[test]
fn the_last_message_of_a_restarted_member_waits_for_no_joined() {
    expect_kept(&Script::parse(
        "mode strict; seed 31086118; 0 a start; 0.37 c start; 1.82 d start; 9.65 e start; \
        9.68 d send all 20; 10.01 d kill; 11.86 d start; 12.01 c cut 8.03; 12.05 d send all 20",
    ));
}

/// `b` goes offline between the barrier and its message, and returns after 28 s.
#[test]
fn a_barrier_outlasts_an_absence_of_its_reader() {
    expect_kept(&Script::parse(
        "mode strict; seed 31201900; 0 a start; 0.11 b no-udp; 0.11 b trip 0.15; 0.11 b start; \
        0.21 c uplink 1000; 0.21 c loss 2; 0.21 c start; 1.52 c send all 5000; \
        2.11 a send b 20; 2.11 a send all 150000; 4.5 b cut 27.92",
    ));
}
