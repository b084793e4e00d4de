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
