//! Chooses the connection to evict, from the source or IPv6 /48 that holds the most. A
//! source that opens too many connections therefore loses its own. All connection limits use this.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use crate::{
    base::{
        ids::{QuotaKey, Source},
        limits::LOCAL_PLACES,
    },
    net::sequence_map::SequenceMap,
};

/// A member's handle, ordered by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Arrival(u64);

/// The eviction rank of a key. The greatest is evicted first: the key with the most members, and
/// among equals the one with the oldest member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Weight {
    places: usize,
    members: usize,
    oldest: Reverse<Arrival>,
}

impl Weight {
    /// Returns the rank of a key, or `None` if it has no members.
    fn of(key: QuotaKey, arrivals: &BTreeSet<Arrival>) -> Option<Self> {
        let members = arrivals.len();
        let places = load_of(key, members) / LOCAL_PLACES;
        Some(Self { places, members, oldest: Reverse(*arrivals.first()?) })
    }
}

/// Weighs a number of members, so that local and public keys can be compared.
pub(crate) fn load_of(key: QuotaKey, members: usize) -> usize {
    if key.is_local() { members } else { members * LOCAL_PLACES }
}

/// Members ordered by age and grouped by source and /48.
#[derive(Debug)]
pub(crate) struct EvictionQueue<T> {
    members: SequenceMap<(Source, T)>,
    by_key: BTreeMap<QuotaKey, BTreeSet<Arrival>>,
    by_weight: BTreeSet<(Weight, QuotaKey)>,
}

impl<T> Default for EvictionQueue<T> {
    fn default() -> Self {
        Self {
            members: SequenceMap::default(),
            by_key: BTreeMap::new(),
            by_weight: BTreeSet::new(),
        }
    }
}

impl<T> EvictionQueue<T> {
    /// Returns the number of members.
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns the number of members of a key.
    pub(crate) fn len_of(&self, key: QuotaKey) -> usize {
        self.by_key.get(&key).map_or_default(BTreeSet::len)
    }

    /// Returns whether a member is still present.
    pub(crate) fn has(&self, arrival: Arrival) -> bool {
        self.members.get(arrival.0).is_some()
    }

    pub(crate) fn get(&self, arrival: Arrival) -> Option<&T> {
        self.members.get(arrival.0).map(|(_, member)| member)
    }

    pub(crate) fn get_mut(&mut self, arrival: Arrival) -> Option<&mut T> {
        self.members.get_mut(arrival.0).map(|(_, member)| member)
    }

    /// Returns all members, the oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Arrival, &T)> {
        self.members.iter().map(|(number, (_, member))| (Arrival(number), member))
    }

    /// Returns the members of a key, the newest first.
    pub(crate) fn newest_first_of(&self, key: QuotaKey) -> impl Iterator<Item = Arrival> {
        self.by_key.get(&key).into_iter().flatten().rev().copied()
    }

    /// Inserts a member as the newest.
    pub(crate) fn enter(&mut self, source: Source, member: T) -> Arrival {
        let arrival = Arrival(self.members.push((source, member)));
        self.change(source, |arrivals| arrivals.insert(arrival));
        arrival
    }

    /// Removes a member, if it is still present.
    pub(crate) fn leave(&mut self, arrival: Arrival) -> Option<(Source, T)> {
        let (source, member) = self.members.remove(arrival.0)?;
        self.change(source, |arrivals| arrivals.remove(&arrival));
        Some((source, member))
    }

    /// Returns the oldest member of a key.
    pub(crate) fn oldest(&self, key: QuotaKey) -> Option<Arrival> {
        self.by_key.get(&key)?.first().copied()
    }

    /// Returns the newest member of a key.
    pub(crate) fn newest(&self, key: QuotaKey) -> Option<Arrival> {
        self.by_key.get(&key)?.last().copied()
    }

    /// Returns the keys, beginning with the key that has the most members.
    pub(crate) fn largest_first(&self) -> impl Iterator<Item = QuotaKey> {
        self.by_weight.iter().rev().map(|(_, key)| *key)
    }

    /// Returns the oldest member of the key that has the most.
    pub(crate) fn oldest_of_largest(&self) -> Option<Arrival> {
        let (weight, _) = self.by_weight.last()?;
        Some(weight.oldest.0)
    }

    fn change(&mut self, source: Source, change: impl Fn(&mut BTreeSet<Arrival>) -> bool) {
        for key in source.holders() {
            let arrivals = self.by_key.entry(key).or_default();
            if let Some(before) = Weight::of(key, arrivals) {
                self.by_weight.remove(&(before, key));
            }
            change(arrivals);
            match Weight::of(key, arrivals) {
                Some(now) => drop(self.by_weight.insert((now, key))),
                None => drop(self.by_key.remove(&key)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(address: &str) -> Source {
        Source::of(address.parse().unwrap())
    }

    /// Evicts `count` members and returns their addresses.
    fn gone(queue: &mut EvictionQueue<String>, count: usize) -> Vec<String> {
        let next = |_| queue.leave(queue.oldest_of_largest()?).map(|(_, member)| member);
        (0..count).map_while(next).collect()
    }

    fn queue(addresses: &[&str]) -> EvictionQueue<String> {
        let mut queue = EvictionQueue::default();
        for address in addresses {
            queue.enter(of(address), (*address).to_owned());
        }
        queue
    }

    #[test]
    fn evicts_the_oldest_entry_of_the_largest_source_and_breaks_ties_by_age() {
        let [a, b, c] = ["203.0.113.1", "203.0.113.2", "203.0.113.3"];
        let mut all = queue(&[a, b, c, c, c, b]);
        assert_eq!(gone(&mut all, 9), [c, b, c, a, c, b]);
        assert!(all.len() == 0 && all.by_key.is_empty() && all.by_weight.is_empty());
    }

    #[test]
    fn the_sources_of_an_ipv6_site_count_together_for_eviction() {
        let sites = ["2001:db8:7:1::1", "2001:db8:7:2::1", "2001:db8:7:3::1"];
        let mut all =
            queue(&[&["203.0.113.1", "203.0.113.1", "2001:db8:8::1"], &sites[..]].concat());
        assert_eq!(gone(&mut all, 2), [sites[0], "203.0.113.1"]);
        assert_eq!(
            all.oldest(QuotaKey::Network(of(sites[0]).network())),
            all.oldest(QuotaKey::Source(of(sites[1])))
        );
    }

    #[test]
    fn local_sources_have_an_extra_allowance_before_eviction() {
        let (local, public) = (["127.0.0.1"; LOCAL_PLACES], ["203.0.113.1"; 2]);
        let mut all = queue(&[&local[..], &public].concat());
        assert_eq!(gone(&mut all, 3), [public[0], local[0], public[1]]);
    }
}
