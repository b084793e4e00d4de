//! A file as numbered blocks, and sets of them whose memory does not depend on the file's size.

use std::ops::Range;

/// The size of every block but the last.
pub(super) const BLOCK_BYTES: usize = 64 * 1024;

/// The most separate ranges in a set.
const RANGES_MAX: usize = 4096;

pub(super) fn block_count(size: u64) -> u64 {
    size.div_ceil(BLOCK_BYTES as u64)
}

/// Returns the bytes in this many blocks of a file. That is also the offset of the next block.
pub(super) fn bytes_in(blocks: u64, size: u64) -> u64 {
    blocks.saturating_mul(BLOCK_BYTES as u64).min(size)
}

/// Returns the length of a block, which is 0 beyond the end of the file.
pub(super) fn block_length(index: u64, size: u64) -> usize {
    (size - bytes_in(index, size)).min(BLOCK_BYTES as u64) as usize
}

/// Block numbers, as sorted ranges that do not touch.
#[derive(Debug, Default)]
pub(super) struct BlockSet(Vec<Range<u64>>);

impl BlockSet {
    /// Adds a range, and returns how many of its blocks are new. A range that touches no other is
    /// ignored if the set is full.
    pub(super) fn insert(&mut self, range: Range<u64>) -> u64 {
        let first = self.0.partition_point(|it| it.end < range.start);
        let end = self.0.partition_point(|it| it.start <= range.end);
        if range.is_empty() || (first == end && self.0.len() >= RANGES_MAX) {
            return 0;
        }
        let touched = &self.0[first..end];
        let merged = touched.iter().fold(range, |a, b| a.start.min(b.start)..a.end.max(b.end));
        let added = merged.end - merged.start - count(touched);
        self.0.splice(first..end, [merged]);
        added
    }

    pub(super) fn pop_first(&mut self) -> Option<u64> {
        let index = self.0.first_mut()?.next();
        if self.0[0].is_empty() {
            self.0.remove(0);
        }
        index
    }

    pub(super) fn into_ranges(self) -> impl Iterator<Item = Range<u64>> {
        self.0.into_iter()
    }

    pub(super) fn count(&self) -> u64 {
        count(&self.0)
    }

    pub(super) fn first_missing(&self) -> u64 {
        self.0.first().filter(|it| it.start == 0).map_or_default(|it| it.end)
    }

    /// Returns the parts of a range that are not in the set.
    pub(super) fn missing(&self, within: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let Range { mut start, end } = within;
        let later = &self.0[self.0.partition_point(|it| it.end <= start)..];
        let present = later.iter().take_while(move |it| it.start < end).cloned();
        present.chain(std::iter::once(end..end)).filter_map(move |next| {
            Some(std::mem::replace(&mut start, next.end)..next.start).filter(|it| !it.is_empty())
        })
    }
}

fn count(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|it| it.end - it.start).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_block_set_behaves_like_a_btree_set(
            steps in prop::collection::vec((0..40_u64, 0..40_u64, 0..3), 0..40),
        ) {
            let (mut set, mut model) = (BlockSet::default(), BTreeSet::new());
            for (start, end, step) in steps {
                let absent: Vec<_> = (start..end).filter(|it| !model.contains(it)).collect();
                prop_assert_eq!(&set.missing(start..end).flatten().collect::<Vec<_>>(), &absent);
                if step == 0 {
                    prop_assert_eq!(set.pop_first(), model.pop_first());
                } else {
                    prop_assert_eq!(set.insert(start..end), absent.len() as u64);
                    model.extend(absent);
                }
                prop_assert_eq!(set.count(), model.len() as u64);
                prop_assert_eq!(Some(set.first_missing()), (0..).find(|it| !model.contains(it)));
            }
        }
    }

    #[test]
    fn a_full_block_set_accepts_only_adjacent_ranges() {
        let mut set = BlockSet::default();
        let added: u64 = (0..10_000).map(|it| set.insert(2 * it..2 * it + 1)).sum();
        assert_eq!(added, RANGES_MAX as u64);
        assert_eq!((set.insert(1..2), set.insert(30_000..30_001)), (1, 1));
    }

    #[test]
    fn the_last_block_is_short_and_none_follows() {
        let size = BLOCK_BYTES as u64 + 1;
        let lengths = [0, 1, 2, u64::MAX].map(|index| block_length(index, size));
        assert_eq!((block_count(size), lengths), (2, [BLOCK_BYTES, 1, 0, 0]));
        assert_eq!((block_count(0), block_count(u64::MAX)), (0, 1 << 48));
    }
}
