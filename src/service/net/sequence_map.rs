//! A map that assigns increasing keys, used to index connections by arrival. Appending keeps a
//! vector sorted, whereas a `BTreeMap` filled in key order would leave its nodes half empty.

/// Values under sequence numbers that start at 1.
#[derive(Debug)]
pub(crate) struct SequenceMap<T> {
    /// Sorted by number. Removal leaves a tombstone until more than half of the entries are
    /// tombstones.
    entries: Vec<(u64, Option<T>)>,
    len: usize,
    last: u64,
}

impl<T> Default for SequenceMap<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), len: 0, last: 0 }
    }
}

impl<T> SequenceMap<T> {
    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a value, and returns its number.
    pub(crate) fn push(&mut self, value: T) -> u64 {
        self.len += 1;
        self.last += 1;
        self.entries.push((self.last, Some(value)));
        self.last
    }

    /// Returns the value of a number; `None` if it is gone.
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        self.entries[self.find(number)?].1.as_ref()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut T> {
        let index = self.find(number)?;
        self.entries[index].1.as_mut()
    }

    /// Removes a value, if it is still present.
    pub(crate) fn remove(&mut self, number: u64) -> Option<T> {
        let index = self.find(number)?;
        let value = self.entries[index].1.take()?;
        self.len -= 1;
        if self.entries.len() > 2 * self.len {
            self.entries.retain(|(_, value)| value.is_some());
        }
        Some(value)
    }

    /// Returns the values with their numbers, the oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.entries.iter().filter_map(|(number, value)| Some((*number, value.as_ref()?)))
    }

    fn find(&self, number: u64) -> Option<usize> {
        self.entries.binary_search_by_key(&number, |(number, _)| *number).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map_with_at_most_two_slots_per_entry(
            steps in prop::collection::vec(prop::option::weighted(0.8, 0..40_u64), 0..300),
        ) {
            let (mut map, mut tree) = (SequenceMap::default(), BTreeMap::new());
            for (value, goes) in steps.into_iter().enumerate() {
                if let Some(number) = goes {
                    prop_assert_eq!(map.get(number), tree.get(&number));
                    prop_assert_eq!(map.remove(number), tree.remove(&number));
                } else {
                    prop_assert_eq!(tree.insert(map.push(value), value), None);
                }
                prop_assert!(map.iter().eq(tree.iter().map(|(number, value)| (*number, value))));
                prop_assert!(map.len() == tree.len() && map.entries.len() <= 2 * tree.len());
            }
        }
    }
}
