//! A sorted set of small keys in contiguous blocks. Most keys are serials or times and are inserted
//! at the end, where a `BTreeSet` would leave its nodes half empty and descend from the root every
//! time.

/// The most keys in a block, which is 4 kB for the usual 16-byte keys. Larger blocks would slow
/// down insertions, which shift half of a block's keys on average.
const BLOCK_MAX: usize = 256;

/// An ordered set of keys.
#[derive(Clone, Debug)]
pub(in crate::registry) struct SortedSet<K> {
    blocks: Vec<Block<K>>,
    len: usize,
}

/// Sorted keys that all come before the keys of the next block.
#[derive(Clone, Debug)]
struct Block<K> {
    /// A lower bound for `keys`. It is stored inline, so that a search reads the keys of only one
    /// block.
    lowest: K,
    /// Never empty.
    keys: Vec<K>,
}

impl<K> Default for SortedSet<K> {
    fn default() -> Self {
        Self { blocks: Vec::new(), len: 0 }
    }
}

/// Sorts all keys at once. Inserting them one by one would shift half a block for each key.
impl<K: Clone + Ord> FromIterator<K> for SortedSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut all: Vec<K> = keys.into_iter().collect();
        all.sort_unstable();
        all.dedup();
        // Leave a quarter of each block free for later insertions.
        let blocks = all.chunks(BLOCK_MAX * 3 / 4);
        let blocks = blocks.map(|keys| Block { lowest: keys[0].clone(), keys: keys.to_vec() });
        Self { blocks: blocks.collect(), len: all.len() }
    }
}

impl<K: Clone + Ord> PartialEq for SortedSet<K> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Clone + Ord> Eq for SortedSet<K> {}

impl<K: Clone + Ord> SortedSet<K> {
    pub(in crate::registry) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::registry) fn iter(&self) -> impl Iterator<Item = &K> {
        self.blocks.iter().flat_map(|block| &block.keys)
    }

    pub(in crate::registry) fn first(&self) -> Option<K> {
        self.blocks.first()?.keys.first().cloned()
    }

    pub(in crate::registry) fn last(&self) -> Option<K> {
        self.blocks.last()?.keys.last().cloned()
    }

    /// Returns the keys that are at least `key`, in order.
    pub(in crate::registry) fn from(&self, key: K) -> impl DoubleEndedIterator<Item = K> + '_ {
        let (here, later) = self.blocks[self.block_of(&key)..].split_first().unzip();
        let here = here.map_or(&[][..], |Block { keys, .. }| {
            &keys[keys.partition_point(|other| *other < key)..]
        });
        let later = later.into_iter().flatten().flat_map(|block| &block.keys);
        here.iter().chain(later).cloned()
    }

    /// Returns the highest key below `key`.
    pub(in crate::registry) fn before(&self, key: K) -> Option<K> {
        let next = self.blocks.partition_point(|block| block.keys[0] < key);
        let Block { keys, .. } = &self.blocks[next.checked_sub(1)?];
        keys[..keys.partition_point(|other| *other < key)].last().cloned()
    }

    /// Inserts a key, unless it is already present.
    pub(in crate::registry) fn insert(&mut self, key: K) {
        let is_last = self.last().is_none_or(|last| last < key);
        let at = if is_last { self.blocks.len().saturating_sub(1) } else { self.block_of(&key) };
        let Some(Block { lowest, keys }) = self.blocks.get_mut(at) else {
            self.len = 1;
            return self.blocks.push(Block { lowest: key.clone(), keys: vec![key] });
        };
        let place = if is_last { Err(keys.len()) } else { keys.binary_search(&key) };
        let Err(place) = place else { return };
        self.len += 1;
        if key < *lowest {
            *lowest = key.clone();
        }
        if keys.len() < BLOCK_MAX {
            // Grow by a quarter. Doubling would leave about a third of the memory unused.
            if keys.len() == keys.capacity() {
                keys.reserve_exact((keys.len() / 4 + 4).min(BLOCK_MAX - keys.len()));
            }
            return keys.insert(place, key);
        }
        // If the key comes after a full block, start a new block, so that rising keys leave full
        // blocks behind. Otherwise split the block in half.
        let mut next = keys.split_off(if place == BLOCK_MAX { place } else { BLOCK_MAX / 2 });
        match place.checked_sub(keys.len()) {
            Some(place) => next.insert(place, key),
            None => keys.insert(place, key),
        }
        keys.shrink_to_fit();
        next.shrink_to_fit();
        self.blocks.insert(at + 1, Block { lowest: next[0].clone(), keys: next });
    }

    /// Removes a key, if it is present.
    pub(in crate::registry) fn remove(&mut self, key: K) {
        let at = self.block_of(&key);
        let Some(Block { keys, .. }) = self.blocks.get_mut(at) else { return };
        let Ok(place) = keys.binary_search(&key) else { return };
        keys.remove(place);
        self.len -= 1;
        if keys.len() < BLOCK_MAX / 4 {
            self.merge(at);
        } else if keys.len() < keys.capacity() / 2 {
            keys.shrink_to(keys.len() * 5 / 4);
        }
    }

    /// Merges a small block with a neighbour if possible, so that the number of blocks shrinks with
    /// the number of keys.
    fn merge(&mut self, at: usize) {
        for at in [at.saturating_sub(1), at] {
            if let [Block { keys, .. }, next, ..] = &mut self.blocks[at..]
                && (keys.is_empty()
                    || next.keys.is_empty()
                    || keys.len() + next.keys.len() <= BLOCK_MAX / 2)
            {
                keys.append(&mut next.keys);
                self.blocks.remove(at + 1);
                if self.blocks.len() < self.blocks.capacity() / 4 {
                    self.blocks.shrink_to(2 * self.blocks.len());
                }
                return;
            }
        }
        if self.len == 0 {
            self.blocks.clear();
        }
    }

    /// Returns the index of the block that a key belongs in; 0 if it is below all blocks.
    fn block_of(&self, key: &K) -> usize {
        self.blocks.partition_point(|block| block.lowest <= *key).saturating_sub(1)
    }
}

/// A set of pairs serves as a map.
impl<K: Ord, V> SortedSet<(K, V)> {
    /// Returns the value of the first pair with this key.
    pub(in crate::registry) fn get(&self, key: &K) -> Option<&V> {
        // Most lookups are for recent keys, which are in the last block.
        let before = match self.blocks.last()? {
            last if last.lowest.0 < *key => self.blocks.len(),
            _ => self.blocks.partition_point(|block| block.lowest.0 < *key),
        };
        // The pair may also be the first pair of a later block.
        let mut blocks = self.blocks[before.saturating_sub(1)..].iter();
        let (found, value) = blocks
            .find_map(|Block { keys, .. }| keys.get(keys.partition_point(|pair| pair.0 < *key)))?;
        (found == key).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn pairs_are_found_by_key_at_every_place_in_a_block() {
        let mut map = SortedSet::default();
        assert_eq!(map.get(&0), None);
        (0..2000_u32).for_each(|key| map.insert((2 * key, key + 7)));
        let is_removed = |key: u32| key.is_multiple_of(256) || (600..900).contains(&key);
        for removes in [false, true] {
            for key in (0..2000).filter(|key| removes && is_removed(*key)) {
                map.remove((2 * key, key + 7));
            }
            for key in 0..2000 {
                let expected = (!(removes && is_removed(key))).then_some(key + 7);
                assert_eq!(map.get(&(2 * key)).copied(), expected);
                assert_eq!(map.get(&(2 * key + 1)), None);
            }
        }
    }

    proptest! {
        /// Keys are inserted and removed in runs, as serials and deadlines are, so that blocks fill
        /// up and merge.
        #[test]
        #[ignore = "slow"]
        fn a_sorted_set_behaves_like_a_btree_set(
            runs in prop::collection::vec(
                (any::<bool>(), 0..3000_u16, 1..700_u16, 1..4_u16), 1..30,
            ),
            looks in prop::collection::vec(0..4000_u16, 20),
        ) {
            let (mut sorted, mut tree) = (SortedSet::default(), BTreeSet::new());
            for (comes, first, count, step) in runs {
                for key in (first..).step_by(step.into()).take(count.into()) {
                    if comes {
                        sorted.insert(key);
                        tree.insert(key);
                    } else {
                        sorted.remove(key);
                        tree.remove(&key);
                    }
                }
                prop_assert!(sorted.iter().eq(&tree));
                let at_once: SortedSet<_> = tree.iter().rev().chain(&tree).copied().collect();
                prop_assert_eq!(&at_once, &sorted);
                prop_assert!(sorted.blocks.iter().all(|block| block.keys.len() <= BLOCK_MAX));
                let ends = (sorted.len(), sorted.first(), sorted.last());
                prop_assert_eq!(ends, (tree.len(), tree.first().copied(), tree.last().copied()));
                for key in &looks {
                    prop_assert!(sorted.from(*key).eq(tree.range(key..).copied()));
                    prop_assert_eq!(sorted.before(*key), tree.range(..key).next_back().copied());
                }
            }
            prop_assert!(sorted.blocks.len() <= 1 + 4 * tree.len() / BLOCK_MAX.min(64));
        }
    }
}
