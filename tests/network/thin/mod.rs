//! Replication over low-bandwidth ("thin") and lossy lines between the instances.
//!
//! Each scenario also copies its bytes over the same line with plain TCP, and prints the ratio of
//! the two times (`make performance STAGES=lines`). The tests assert only what does not depend on
//! the machine's speed. CI runs the tests below, and the module [`long`] has the rest.

mod catch_up;
mod line;
mod long;
mod states;

use self::line::Line;
use crate::faults::fleet::Protection;

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_follower_catches_up_behind_2_mbit() {
    catch_up::by_entries(Line::MBIT_2, Protection::Certificates);
}
