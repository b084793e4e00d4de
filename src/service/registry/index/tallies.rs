//! The rankings of rooms, and the sums over all rooms and over each pool. They let a scrape or a
//! list take a time that does not grow with the registry.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    base::ids::ChainName,
    registry::{ChainTotals, PoolCounts, RoomCounts},
};

/// Rooms ordered by some count, the highest count first.
type Ranking = BTreeSet<(Reverse<u64>, ChainName)>;

/// What one room contributes. The default value stands for a room that does not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RoomTally {
    pub(super) totals: ChainTotals,
    pub(super) counts: RoomCounts,
    /// Whether it has a record, which can outlast its clients.
    pub(super) is_stored: bool,
}

impl RoomTally {
    fn exists(&self) -> bool {
        self.is_stored || self.counts.clients > 0
    }

    fn size(&self) -> Option<u64> {
        (self.counts.clients > 0).then(|| self.counts.occupants())
    }

    fn broken_links(&self) -> Option<u64> {
        Some(self.counts.broken_links).filter(|count| *count > 0)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Tallies {
    /// All rooms that have clients, by their number of members and plain JSON clients.
    pub(in crate::registry) by_size: Ranking,
    /// The rooms that have broken links, by the number of those links.
    pub(in crate::registry) by_broken_links: Ranking,
    /// The pools that have a member.
    pub(in crate::registry) pools: BTreeMap<ChainName, PoolCounts>,
    /// The number of rooms that have a client or a record.
    pub(in crate::registry) rooms: u64,
    /// The number of rooms that have a member or a plain JSON client.
    pub(in crate::registry) rooms_in_use: u64,
    pub(in crate::registry) counts: RoomCounts,
    /// The links and the gaps in all paths, whether or not their clients are present.
    pub(in crate::registry) links: u64,
    pub(in crate::registry) gaps: u64,
}

impl Tallies {
    /// Replaces what a room has contributed `before` by what it contributes `now`.
    pub(super) fn replace(&mut self, name: &ChainName, before: &RoomTally, now: &RoomTally) {
        let update = |sum: &mut u64, of: fn(&RoomTally) -> u64| *sum = *sum + of(now) - of(before);
        update(&mut self.rooms, |room| room.exists().into());
        update(&mut self.rooms_in_use, |room| (room.counts.occupants() > 0).into());
        update(&mut self.links, |room| room.totals.links);
        update(&mut self.gaps, |room| room.totals.broken_links);
        self.counts = self.counts.plus(now.counts).minus(before.counts);
        for (ranking, before, now) in [
            (&mut self.by_size, before.size(), now.size()),
            (&mut self.by_broken_links, before.broken_links(), now.broken_links()),
        ] {
            if before != now {
                before.inspect(|count| _ = ranking.remove(&(Reverse(*count), name.clone())));
                ranking.extend(now.map(|count| (Reverse(count), name.clone())));
            }
        }
        let (before, now) = (before.counts.members, now.counts.members);
        if before != now
            && let Some((pool, _)) = name.numbered()
        {
            let pool = ChainName(pool.into());
            let counts = self.pools.entry(pool.clone()).or_default();
            counts.members = counts.members + now - before;
            counts.rooms = counts.rooms + u64::from(now > 0) - u64::from(before > 0);
            if counts.members == 0 {
                self.pools.remove(&pool);
            }
        }
    }
}
