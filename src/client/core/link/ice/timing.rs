//! The timeouts of a link that grow with the round trip. Each has a floor, which applies on all but
//! slow lines such as a satellite's.
//!
//! Until a path works, its round trip cannot be measured. So each end describes its own to the
//! service, and their sum is that of a signal or a relayed path.

use std::time::Duration;

/// A longer round trip to the service counts as this, so a neighbour cannot stall a link for long.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(4);

/// The round trips of both ends to the service.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RoundTrips {
    pub(super) own: Duration,
    pub(super) peer: Duration,
    /// How long this end's browser may delay the first round trip of a new connection.
    pub(super) dial_delay: Duration,
}

impl RoundTrips {
    /// Returns the longer of `floor` and `count` round trips to the service.
    pub(super) fn to_service(self, count: u32, floor: Duration) -> Duration {
        floor.max(self.own.min(ROUND_TRIP_MAX) * count)
    }

    /// Returns the longer of `floor` and `count` round trips to the peer by way of the service.
    pub(super) fn to_peer(self, count: u32, floor: Duration) -> Duration {
        floor.max((self.own.min(ROUND_TRIP_MAX) + self.peer.min(ROUND_TRIP_MAX)) * count)
    }
}

/// Returns the longer of `floor` and `count` round trips of a path that works.
pub(super) fn on_path(round_trip: Duration, count: u32, floor: Duration) -> Duration {
    floor.max(round_trip.min(2 * ROUND_TRIP_MAX) * count)
}
