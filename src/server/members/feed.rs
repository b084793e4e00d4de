//! The recent changes of one chain, kept once for all its subscribers.
//!
//! Only departures and updates need a record. Arrivals have the highest ranks, so a cursor finds
//! them in the registry, and a room's state has its version.

use std::collections::VecDeque;

use crate::{
    base::{departure::DepartureReason, limits::MEMBER_DEPARTURES_MAX},
    registry::Serial,
};

/// A rank, with its client and the reason if its membership has ended.
pub(super) type FeedItem = (Serial, Option<(Serial, DepartureReason)>);

#[derive(Debug, Default)]
pub(super) struct ListFeed {
    /// Rises with every change, even one without an item.
    pub(super) generation: u64,
    /// The number of all items, including those that are no longer kept.
    pub(super) count: u64,
    /// The oldest first.
    kept: VecDeque<FeedItem>,
}

impl ListFeed {
    pub(super) fn record(&mut self, item: Option<FeedItem>) {
        self.generation += 1;
        if let Some(item) = item {
            if self.kept.len() == MEMBER_DEPARTURES_MAX {
                self.kept.pop_front();
            }
            self.kept.push_back(item);
            self.count += 1;
        }
    }

    /// Returns the items after the first `position`, unless some of them are no longer kept.
    pub(super) fn since(&self, position: u64) -> Option<impl Iterator<Item = &FeedItem>> {
        let new = usize::try_from(self.count - position).ok()?;
        Some(self.kept.range(self.kept.len().checked_sub(new)?..))
    }
}
