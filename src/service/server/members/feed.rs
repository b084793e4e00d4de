//! The recent changes of one chain, kept once for all its subscribers.
//!
//! Only departures and updates need a record. Arrivals have the highest ranks, so a cursor finds
//! them in the registry, and a change of a room's state shows in its version. An update only
//! names its member, so the latest one replaces the earlier ones, and no reader falls behind them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use crate::{
    base::{
        departure::DepartureReason,
        limits::{MEMBER_DEPARTURES_KEPT, MEMBER_PUSH_INTERVAL},
    },
    registry::Serial,
};

/// The interval between two pushes of arrivals: 1 ms per subscriber, up to 1 s. Most of a push's
/// cost is one system call per subscriber, which only combining changes can save. Other changes are
/// not delayed: a departure may change the host, and the feed keeps only a few of them.
const ARRIVAL_INTERVAL: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(1));

/// The rank of a member that has changed. For a departure, the client and the reason follow.
pub(super) type FeedItem = (Serial, Option<(Serial, DepartureReason)>);

/// Returns how many departures are kept for a chain with this many subscribers at this instance.
pub(super) fn departures_kept(subscribers: usize) -> usize {
    let (base, each) = MEMBER_DEPARTURES_KEPT;
    base + each * subscribers
}

#[derive(Debug, Default)]
pub(super) struct ListFeed {
    /// Rises with every change that is due to be pushed, even if the change adds no item.
    pub(super) generation: u64,
    /// The number of items ever recorded, including the items that have been dropped.
    pub(super) count: u64,
    /// The recent departures and each member's latest update, by their position: the value of
    /// `count` when they were recorded.
    kept: BTreeMap<u64, FeedItem>,
    /// The positions of the kept departures, oldest first.
    departures: VecDeque<u64>,
    /// The positions of the kept updates, by rank.
    updates: BTreeMap<Serial, u64>,
    /// The position after the last departure that has been dropped.
    complete_from: u64,
    /// Whether members have joined for whom no push has been triggered yet.
    has_arrivals: bool,
    arrivals_due_at: Option<Instant>,
}

impl ListFeed {
    pub(super) fn record(&mut self, item: Option<FeedItem>) {
        self.generation += 1;
        self.has_arrivals = false;
        let Some((rank, departure)) = item else { return };
        let outdated = if departure.is_some() {
            self.departures.push_back(self.count);
            self.updates.remove(&rank)
        } else {
            self.updates.insert(rank, self.count)
        };
        if let Some(position) = outdated {
            self.kept.remove(&position);
        }
        self.kept.insert(self.count, (rank, departure));
        self.count += 1;
    }

    /// Drops the oldest departures that exceed the limit.
    pub(super) fn trim(&mut self, subscribers: usize) {
        let excess = self.departures.len().saturating_sub(departures_kept(subscribers));
        for position in self.departures.drain(..excess) {
            self.kept.remove(&position);
            self.complete_from = position + 1;
        }
    }

    pub(super) fn record_arrival(&mut self) {
        self.has_arrivals = true;
    }

    /// Triggers a push of newly joined members, by raising `generation`. If the previous push of
    /// arrivals was too recent, it returns the time at which to try again instead.
    pub(super) fn release_arrivals(&mut self, subscribers: usize, now: Instant) -> Option<Instant> {
        if !self.has_arrivals {
            return None;
        }
        if self.arrivals_due_at.is_some_and(|due| now < due) {
            return self.arrivals_due_at;
        }
        let (each, longest) = ARRIVAL_INTERVAL;
        let interval = longest.min(each * u32::try_from(subscribers).unwrap_or(u32::MAX));
        // In a small room, each subscriber's own interval is the only limit.
        self.arrivals_due_at = (interval > MEMBER_PUSH_INTERVAL).then(|| now + interval);
        self.record(None);
        None
    }

    /// Returns the items from `position` on, each with its position, unless a departure among them
    /// has been dropped.
    pub(super) fn since(&self, position: u64) -> Option<impl Iterator<Item = (&u64, &FeedItem)>> {
        (position >= self.complete_from).then(|| self.kept.range(position..))
    }
}
