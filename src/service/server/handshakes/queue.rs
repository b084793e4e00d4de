//! The order in which waiting handshakes are served. It reads no clock and does no IO.
//!
//! A first-in, first-out queue collapses under overload: once the wait exceeds the clients'
//! timeout, every client gives up just as it is served. This queue serves, in this order:
//!
//! 1. Handshakes that have begun, so that the work already spent on them is not wasted.
//! 2. The first connection that each source opened in a [`PERIOD`], then each source's second, and
//!    so on. A source that floods the instance therefore delays only itself.
//! 3. Among equals, the connections of the newest period, whose clients have the most time left.
//!
//! Within a period, handshakes of equal priority keep their order of arrival, so a short burst is
//! not reversed.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use crate::base::{
    ids::{Network, Source},
    limits::LOCAL_PLACES,
};

/// The length of the time windows in which each source's new connections are counted. It is a
/// quarter of the shortest time that a client waits for HELLO.
const PERIOD: Duration = Duration::from_millis(100);

/// A lower value is served earlier.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum HandshakePriority {
    Begun,
    New { rank_in_source: usize, period: Reverse<u128> },
}

/// A priority queue of handshakes that wait for their turn to read and process input.
#[derive(Debug)]
pub(in crate::server) struct HandshakeQueue<T> {
    /// By priority, and then by order of arrival.
    waiting: BTreeMap<(HandshakePriority, u64), T>,
    arrivals: u64,
    period: u128,
    /// The number of new handshakes from each source in the current time window (`PERIOD`). All
    /// sources of an IPv6 /48 count as a single source.
    arrivals_by_network: BTreeMap<Network, usize>,
}

impl<T> Default for HandshakeQueue<T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            arrivals: 0,
            period: 0,
            arrivals_by_network: BTreeMap::new(),
        }
    }
}

impl<T> HandshakeQueue<T> {
    pub(in crate::server) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a handshake that has not begun, at a time that counts from the creation of the queue.
    pub(in crate::server) fn push_new(&mut self, source: Source, at: Duration, handshake: T) {
        let period = at.as_millis() / PERIOD.as_millis();
        if period != self.period {
            self.period = period;
            self.arrivals_by_network.clear();
        }
        let earlier = self.arrivals_by_network.entry(source.network()).or_default();
        // A private address is often a proxy that stands for many clients.
        let rank_in_source = if source.is_local() { *earlier / LOCAL_PLACES } else { *earlier };
        *earlier += 1;
        self.push(HandshakePriority::New { rank_in_source, period: Reverse(period) }, handshake);
    }

    /// Adds a handshake that is already in progress. It is served before all new handshakes.
    pub(super) fn push_begun(&mut self, handshake: T) {
        self.push(HandshakePriority::Begun, handshake);
    }

    fn push(&mut self, priority: HandshakePriority, handshake: T) {
        self.arrivals += 1;
        self.waiting.insert((priority, self.arrivals), handshake);
    }

    /// Removes the handshake that is to be served next.
    pub(in crate::server) fn pop_first(&mut self) -> Option<T> {
        self.waiting.pop_first().map(|(_, handshake)| handshake)
    }

    /// Returns whether any new handshake is *excess*: not the first from its source within its time
    /// window (`PERIOD`). For a private address, the first `LOCAL_PLACES` are not excess.
    pub(super) fn has_excess(&self) -> bool {
        let last = self.waiting.last_key_value().map(|((priority, _), _)| *priority);
        matches!(last, Some(HandshakePriority::New { rank_in_source: 1.., .. }))
    }

    /// Removes the handshake that would be served last, but only if it exceeds its source's share
    /// of a time window.
    pub(super) fn pop_excess(&mut self) -> Option<T> {
        if !self.has_excess() {
            return None;
        }
        self.waiting.pop_last().map(|(_, handshake)| handshake)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes addresses with their times in milliseconds, and numbers the handshakes from 0.
    fn queue(arrivals: &[(&str, u64)]) -> HandshakeQueue<usize> {
        let mut queue = HandshakeQueue::default();
        for (number, (address, ms)) in arrivals.iter().enumerate() {
            let source = Source::of(address.parse().unwrap());
            queue.push_new(source, Duration::from_millis(*ms), number);
        }
        queue
    }

    fn served(mut queue: HandshakeQueue<usize>) -> Vec<usize> {
        std::iter::from_fn(|| queue.pop_first()).collect()
    }

    #[test]
    fn begun_handshakes_come_first_and_then_the_newest_burst_in_its_order() {
        let [a, b, c, d] = ["203.0.113.1", "203.0.113.2", "203.0.113.3", "203.0.113.4"];
        let mut queue = queue(&[(a, 0), (b, 50), (c, 500), (d, 550)]);
        queue.push_begun(4);
        assert_eq!(queue.pop_excess(), None);
        assert_eq!(served(queue), [4, 2, 3, 0, 1]);
    }

    #[test]
    fn a_flood_from_one_address_or_site_is_served_last_and_shed_first() {
        let site = ["2001:db8:7:1::1", "2001:db8:7:2::1", "2001:db8:7:3::1"];
        for [a, b, c] in [["203.0.113.66"; 3], site] {
            let [early, late] = [("198.51.100.1", 0), ("198.51.100.2", 530)];
            let mut queue = queue(&[early, (a, 500), (b, 510), (c, 520), late]);
            assert_eq!(queue.pop_excess(), Some(3));
            assert_eq!(served(queue), [1, 4, 0, 2]);
        }
    }
}
