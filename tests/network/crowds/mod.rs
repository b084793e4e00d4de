//! The service under thousands of members: restarts, failover and large rooms. A scenario fails if
//! a member departs or a host changes. Times and CPU ratios are printed, and not asserted.
//!
//! `make performance STAGES=crowds` runs the long forms; `benches/README.md` has the methods.

mod cluster;
mod cpu_limit;
pub(crate) mod instances;
mod large_room;
pub(crate) mod members;
mod monitored;
mod restart;
mod scenario;
mod talkers;
mod watch;

use std::env;

use crate::is_soak;

/// Picks the size for the short or long form. `EMNETCHAIN_CROWD_PERCENT` scales the long form.
fn size(small: usize, long: usize) -> usize {
    let percent = env::var("EMNETCHAIN_CROWD_PERCENT").map_or(100, |it| it.parse().unwrap());
    if is_soak() { long * percent / 100 } else { small }
}

/// Returns the program of another release, if there is one to compare with.
fn baseline() -> Option<String> {
    env::var("EMNETCHAIN_TEST_BASELINE").ok().filter(|path| !path.is_empty())
}
