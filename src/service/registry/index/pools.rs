//! The rooms that are offered to the newcomers of each pool (rule 44).
//!
//! Unlike the rankings of chains, this index is updated with each change of a record, because the
//! next command of the same log entry may be another match.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::ids::ChainName,
    registry::{Account, Room, Rules},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Pools {
    rules: Rules,
    /// The offered rooms: by pool, by whether a member is missing, and by number.
    offered: BTreeMap<(Box<str>, bool, u64), ChainName>,
    /// The numbered rooms that are closed, or that keep somebody out.
    withheld: BTreeSet<ChainName>,
    /// The number of missing members of each numbered room. Counts of zero are omitted.
    missing: BTreeMap<ChainName, u64>,
}

impl Pools {
    pub(super) fn new(rules: Rules) -> Self {
        Self { rules, ..Self::default() }
    }

    /// Counts the offered rooms whose number is at least `lowest`.
    pub(in crate::registry) fn count_from(&self, lowest: u64) -> u64 {
        match lowest {
            0 => self.offered.len() as u64,
            _ => self.offered.keys().filter(|(.., number)| *number >= lowest).count() as u64,
        }
    }

    /// Returns the offered rooms of a pool whose number is at least `lowest`, the best first.
    pub(in crate::registry) fn offers(
        &self,
        ChainName(pool): &ChainName,
        lowest: u64,
    ) -> impl Iterator<Item = &ChainName> {
        [false, true].into_iter().flat_map(move |has_missing| {
            let key = |number| (Box::from(&**pool), has_missing, number);
            self.offered.range(key(lowest)..=key(u64::MAX)).map(|(_, room)| room)
        })
    }

    /// Follows the record of a room, which is `None` once it is removed. [`Self::update`] must
    /// follow.
    pub(super) fn change_room(&mut self, chain: &ChainName, room: Option<&Room>) {
        // A ban withholds the room from everybody, because a new secret would evade it.
        let keeps_out = |room: &Room| {
            room.is_closed
                || !room.bans.is_empty()
                || !self.rules.offers_rooms_after_removals()
                    && room.removals.iter().any(|it| !it.is_displacement)
        };
        if chain.numbered().is_some() && room.is_some_and(keeps_out) {
            self.withheld.insert(chain.clone());
        } else {
            self.withheld.remove(chain);
        }
    }

    /// Follows an account. If that returns its room, [`Self::update`] must follow.
    pub(super) fn change_account<'a>(
        &mut self,
        old: Option<&'a Account>,
        new: Option<&'a Account>,
    ) -> Option<&'a ChainName> {
        let [was, is] = [old, new].map(|it| u64::from(it.is_some_and(Account::is_missing)));
        let chain = &old.or(new)?.chain;
        if was == is || !self.rules.matches_present_members() || chain.numbered().is_none() {
            return None;
        }
        match self.missing_in(chain) + is - was {
            0 => self.missing.remove(chain),
            count => self.missing.insert(chain.clone(), count),
        };
        Some(chain)
    }

    fn missing_in(&self, chain: &ChainName) -> u64 {
        self.missing.get(chain).copied().unwrap_or_default()
    }

    /// Offers or withdraws a room that now has this many members.
    pub(super) fn update(&mut self, chain: &ChainName, members: u64) {
        let Some((pool, number)) = chain.numbered() else { return };
        let mut key = (pool.into(), false, number);
        if self.offered.remove(&key).is_none() {
            key.1 = true;
            self.offered.remove(&key);
        }
        let missing = self.missing_in(chain);
        if members > missing && Some(members) < chain.seats() && !self.withheld.contains(chain) {
            key.1 = missing > 0;
            self.offered.insert(key, chain.clone());
        }
    }
}
