//! The only place that reads the system clocks, so that tests can control time. `clippy.toml`
//! enforces this.

#![expect(clippy::disallowed_methods, reason = "the one place that asks the time")]

// The client's core takes its `Instant` from here, because a browser lacks the standard one.
pub(crate) use std::time::Instant;
use std::time::{SystemTime, UNIX_EPOCH};

/// Returns the monotonic time now; in tests that move tokio's time, that.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Seconds since 1970 by the wall clock, for people, their tools and
/// their certificates: nothing else of the service goes by it.
pub fn unix_seconds() -> u64 {
    unix_milliseconds() / 1000
}

/// Milliseconds since 1970 by the wall clock: a node numbers its requests from there, so that those
/// of its next run have higher numbers.
pub fn unix_milliseconds() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
