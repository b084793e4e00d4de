//! Histories of a chain: what is done to its members, what their programs see, and whether that
//! keeps the guide's delivery guarantees. The client's simulator and the network tests both include
//! this module, so it knows nothing of the library.

mod calls;
pub(crate) mod excuses;
mod messages;
mod oracle;
mod random;
pub(super) mod record;
pub(super) mod script;
mod spans;

pub(super) use self::oracle::{Breach, Oracle, Violation};
use super::TestRng;

/// A duration, or the time since a history began.
pub(super) type Millis = u64;

pub(super) const SECOND: Millis = 1000;

/// The time of something that has not happened. Durations can be added to it.
pub(super) const NEVER: Millis = Millis::MAX / 2;

fn seconds(time: Millis) -> f64 {
    time as f64 / SECOND as f64
}
