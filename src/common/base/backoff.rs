//! Exponential backoff.

use std::time::Duration;

/// A wait that doubles with each failure, from `first` up to `max`. Callers add their own jitter.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The wait before any doubling.
    pub first: Duration,
    /// The longest wait.
    pub max: Duration,
}

impl Backoff {
    /// Takes both waits in milliseconds.
    pub const fn from_millis(first: u64, max: u64) -> Self {
        Self { first: Duration::from_millis(first), max: Duration::from_millis(max) }
    }

    /// Returns the wait after this many doublings.
    pub fn doubled(self, times: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(times)).min(self.max)
    }

    /// Returns the wait that follows `previous`, which is zero before the first failure.
    pub fn next(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).clamp(self.first, self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_doubles_up_to_its_maximum() {
        let backoff = Backoff::from_millis(50, 300);
        let doubled = [0, 1, 2, 3, u32::MAX].map(|times| backoff.doubled(times).as_millis());
        assert_eq!(doubled, [50, 100, 200, 300, 300]);
        let next = [0, 50, 200, 300].map(|ms| backoff.next(Duration::from_millis(ms)).as_millis());
        assert_eq!(next, [50, 100, 300, 300]);
    }
}
