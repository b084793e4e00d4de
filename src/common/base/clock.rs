//! The only place that reads the system clocks, so that tests can control time. `clippy.toml`
//! enforces this.

#![expect(clippy::disallowed_methods, reason = "the one place that asks the time")]

#[cfg(feature = "client")]
use std::time::Instant as StdInstant;

// A browser lacks the standard clocks, so the client's core takes its `Instant` from here.
#[cfg(target_arch = "wasm32")]
pub use web_time::{Instant, SystemTime};

#[cfg(not(target_arch = "wasm32"))]
pub use std::time::{Instant, SystemTime};

/// Returns the current monotonic time. It follows tokio's clock, which tests can pause and advance.
pub fn now() -> Instant {
    #[cfg(not(target_arch = "wasm32"))]
    return tokio::time::Instant::now().into_std();
    #[cfg(target_arch = "wasm32")]
    return Instant::now();
}

/// Converts times for a library that accepts only the standard `Instant`. It reads no clock.
#[cfg(feature = "client")]
#[derive(Clone, Copy, Debug)]
pub struct StdTimeline {
    start: Instant,
    std_start: StdInstant,
}

#[cfg(feature = "client")]
impl StdTimeline {
    #[cfg(not(target_arch = "wasm32"))]
    pub fn starting_at(start: Instant) -> Self {
        Self { start, std_start: start }
    }

    #[cfg(target_arch = "wasm32")]
    #[expect(unsafe_code, reason = "no safe code can make a standard `Instant` in a browser")]
    pub fn starting_at(start: Instant) -> Self {
        // SAFETY: on this target the type wraps a `Duration`, and `transmute` checks the size.
        let zero: StdInstant = unsafe { std::mem::transmute(std::time::Duration::ZERO) };
        // Start a day after zero, because the library may subtract a duration from an instant.
        Self { start, std_start: zero + std::time::Duration::from_secs(86_400) }
    }

    pub fn std_time(self, at: Instant) -> StdInstant {
        self.std_start + at.saturating_duration_since(self.start)
    }

    pub fn own_time(self, at: StdInstant) -> Instant {
        self.start + at.saturating_duration_since(self.std_start)
    }
}

/// Returns the wall clock's Unix time in seconds. Use it for dates that people or other programs
/// read, such as a certificate's expiry. Timeouts use the monotonic clock.
pub fn unix_seconds() -> u64 {
    unix_milliseconds() / 1000
}

/// Returns the wall clock's Unix time in milliseconds. A node starts its request numbers at this
/// value, so that the numbers keep rising after a restart.
pub fn unix_milliseconds() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
