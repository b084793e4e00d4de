//! Queues the requests that may take long, so that they cannot keep a health check out.
//!
//! The kernel hands out new connections in order. So if changes waited in its backlog, a health
//! check would wait behind them. The server therefore accepts every connection at once, and a
//! request to the API waits here instead. It needs two things:
//!
//! - A *place*, which protects its connection from eviction. There are fewer places than
//!   descriptors, so some connections are always left for health checks and metrics. A request that
//!   finds no place is refused.
//! - A *turn*, for which requests wait in order. The body is read only then, so a waiting request
//!   holds little memory.
//!
//! Once the places have run out, the rest of that burst is refused too. Otherwise each free place
//! would go to the next connection in the backlog, and a health check behind those connections
//! would wait for all their changes after all.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::telemetry::metrics::{GaugeGuard, Metrics};

/// One in this many connections is reserved for the requests that need no place.
const RESERVED_SHARE: usize = 16;

/// The most requests that count as one burst: a full backlog. So changes are still served if the
/// backlog never empties.
const BURST_MAX: usize = 4096;

/// The places and turns of one HTTP server.
#[derive(Debug)]
pub(super) struct RequestQueue {
    connections_max: usize,
    /// The descriptors that connections with a place may use on top of `connections_max`.
    spare: usize,
    places_max: usize,
    places: Arc<Semaphore>,
    turns: Arc<Semaphore>,
    /// How many more requests of the current burst are to be refused.
    to_refuse: AtomicUsize,
    /// Whether connections are waiting in the backlog.
    is_in_burst: AtomicBool,
    pub(super) metrics: Metrics,
}

impl RequestQueue {
    pub(super) fn new(connections_max: usize, spare: usize, metrics: Metrics) -> Arc<Self> {
        let connections_max = connections_max.min(Semaphore::MAX_PERMITS - spare);
        let turns = (connections_max - connections_max.div_ceil(RESERVED_SHARE)).max(1);
        let places_max = turns + spare;
        let [places, turns] = [places_max, turns].map(|count| Arc::new(Semaphore::new(count)));
        let (to_refuse, is_in_burst) = Default::default();
        Arc::new(Self {
            connections_max,
            spare,
            places_max,
            places,
            turns,
            to_refuse,
            is_in_burst,
            metrics,
        })
    }

    pub(super) fn places_max(&self) -> usize {
        self.places_max
    }

    /// Returns how many connections may be open now. It always exceeds the places that are taken.
    pub(super) fn connection_limit(&self) -> usize {
        let taken = self.places_max - self.places.available_permits();
        (self.connections_max + taken.min(self.spare)).max(taken + 1)
    }

    /// Returns whether another request would have to wait, or be refused.
    pub(super) fn is_busy(&self) -> bool {
        self.turns.available_permits() == 0 || self.places.available_permits() == 0
    }

    pub(super) fn take_place(&self) -> Option<OwnedSemaphorePermit> {
        // A race between two threads only moves the end of a burst.
        let is_in_burst = self.is_in_burst.load(Ordering::Relaxed);
        let to_refuse = if is_in_burst { self.to_refuse.load(Ordering::Relaxed) } else { 0 };
        if to_refuse == 0
            && let Ok(place) = Arc::clone(&self.places).try_acquire_owned()
        {
            return Some(place);
        }
        self.metrics.http_refusals.inc();
        self.to_refuse.store(to_refuse.checked_sub(1).unwrap_or(BURST_MAX), Ordering::Relaxed);
        None
    }

    /// Records whether another connection was waiting in the backlog.
    pub(super) fn set_in_burst(&self, is_in_burst: bool) {
        if !self.is_in_burst.swap(is_in_burst, Ordering::Relaxed) {
            self.to_refuse.store(0, Ordering::Relaxed);
        }
    }

    pub(super) async fn take_turn(&self) -> OwnedSemaphorePermit {
        let _waiting = GaugeGuard::raise(self.metrics.http_requests_waiting.clone());
        Arc::clone(&self.turns).acquire_owned().await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_burst_is_refused_until_it_ends_or_a_backlog_has_passed() {
        for (is_in_burst, refused) in
            [([true; 2], BURST_MAX), ([true, false], 0), ([false, true], 0)]
        {
            let queue = RequestQueue::new(1, 0, Metrics::new());
            queue.set_in_burst(is_in_burst[0]);
            let place = queue.take_place();
            assert!(place.is_some() && queue.take_place().is_none());
            drop(place);
            queue.set_in_burst(is_in_burst[1]);
            assert_eq!((0..=BURST_MAX).position(|_| queue.take_place().is_some()), Some(refused));
        }
    }

    #[test]
    fn queue_slots_leave_reserved_connections_within_the_descriptor_budget() {
        for (connections_max, spare, places, reserved) in
            [(128, 0, 120, 8), (128, 556, 676, 8), (8, 0, 7, 1), (1, 0, 1, 1)]
        {
            let queue = RequestQueue::new(connections_max, spare, Metrics::new());
            assert_eq!(queue.connection_limit(), connections_max);
            let taken = Vec::from_iter(std::iter::from_fn(|| queue.take_place()));
            assert_eq!((taken.len(), queue.connection_limit()), (places, places + reserved));
            assert_eq!(queue.metrics.http_refusals.get(), 1);
        }
    }
}
