//! The rooms that are offered to the newcomers of each pool (rule 44).
//!
//! Unlike the rankings of chains, this index is updated with each change of a record, because the
//! next command of the same log entry may be another match.

use std::collections::{BTreeMap, BTreeSet};

use crate::{base::ids::ChainName, registry::Room};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Pools {
    /// The offered rooms, by pool and number.
    offered: BTreeMap<(Box<str>, u64), ChainName>,
    /// The numbered rooms that are closed, or that keep somebody out.
    withheld: BTreeSet<ChainName>,
}

impl Pools {
    pub(in crate::registry) fn len(&self) -> u64 {
        self.offered.len() as u64
    }

    /// Returns the offered room of a pool that has the lowest number.
    pub(in crate::registry) fn oldest(&self, ChainName(pool): &ChainName) -> Option<&ChainName> {
        let ((of, _), room) = self.offered.range((Box::from(&**pool), 0)..).next()?;
        (**of == **pool).then_some(room)
    }

    /// Follows the record of a room, which is `None` once it is removed. [`Self::update`] must
    /// follow.
    pub(super) fn change_room(&mut self, chain: &ChainName, room: Option<&Room>) {
        let keeps_out = |room: &Room| {
            room.is_closed
                || !room.bans.is_empty()
                || room.removals.iter().any(|it| !it.is_displacement)
        };
        if chain.numbered().is_some() && room.is_some_and(keeps_out) {
            self.withheld.insert(chain.clone());
        } else {
            self.withheld.remove(chain);
        }
    }

    /// Offers or withdraws a room that now has this many members.
    pub(super) fn update(&mut self, chain: &ChainName, members: u64) {
        let Some((pool, number)) = chain.numbered() else { return };
        if members > 0 && Some(members) < chain.seats() && !self.withheld.contains(chain) {
            self.offered.insert((pool.into(), number), chain.clone());
        } else {
            self.offered.remove(&(pool.into(), number));
        }
    }
}
