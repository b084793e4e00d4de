//! Histories of a room: scripted faults and messages, the events that the members' programs see,
//! and an oracle that checks them against the manual's delivery guarantees. The client's simulator
//! and the network tests both use this module, so it does not depend on the client library.

mod aging;
pub mod alarms;
mod calls;
pub mod excuses;
mod greetings;
mod messages;
mod oracle;
mod random;
pub mod record;
pub mod script;
mod spans;

pub use self::oracle::{Breach, Oracle, Violation};
use super::TestRng;

/// A duration, or the time since a history began.
pub type Millis = u64;

pub const SECOND: Millis = 1000;

/// The time of something that has not happened. Durations can be added to it.
pub const NEVER: Millis = Millis::MAX / 2;

fn seconds(time: Millis) -> f64 {
    time as f64 / SECOND as f64
}
