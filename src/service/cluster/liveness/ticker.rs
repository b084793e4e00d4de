//! A shared 100 ms tick for the instance's periodic tasks, so that an idle instance wakes once for
//! all of them.

use std::time::{Duration, Instant};

use tokio::time::sleep_until;

use crate::base::clock;

/// The interval between ticks.
pub(crate) const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The schedule of an instance's ticks. All copies tick at the same moments.
#[derive(Clone, Copy, Debug)]
pub struct Ticker {
    since: Instant,
}

impl Ticker {
    /// Starts the schedule now; the first tick is due [`LOOK_EVERY`] later.
    pub fn begin() -> Self {
        Self { since: clock::now() }
    }

    /// Waits for the next tick.
    pub async fn next(self) {
        let now = clock::now();
        // A second is a whole number of ticks, so whole seconds can be ignored.
        let behind = now.duration_since(self.since).subsec_nanos() % LOOK_EVERY.subsec_nanos();
        let next = now + LOOK_EVERY - Duration::from_nanos(behind.into());
        sleep_until(next.into()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn copies_of_a_ticker_tick_at_the_same_moments() {
        let ticker = Ticker::begin();
        let since = clock::now();
        for (wait, next) in [(0, 100), (1, 200), (1_099, 1_300), (99, 1_400)] {
            advance(Duration::from_millis(wait)).await;
            let (one, other) = tokio::join!(at(ticker), at(ticker));
            assert_eq!((one - since, other), (Duration::from_millis(next), one));
        }
    }

    async fn at(ticker: Ticker) -> Instant {
        ticker.next().await;
        clock::now()
    }
}
