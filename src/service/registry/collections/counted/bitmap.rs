//! The representation of a large set of serials: a sparse bitmap with counts per block.
//!
//! A *word* is a `u64` with one bit for each of 64 consecutive serials, and empty words are not
//! stored. Three levels of *blocks* count the serials in 64, 64² and 64³ words, so that counting a
//! range adds up a few blocks instead of visiting every word.

use std::{collections::BTreeMap, ops::Range};

use crate::registry::Serial;

/// A word has a bit for each of 64 serials; a block is 64 words, or 64 blocks of the level below.
const BITS: u32 = 6;

/// Levels of blocks above the words.
const LEVELS: usize = 3;

/// An ordered set of serials, with the number of serials in each block.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) struct Bitmap {
    /// The number and the bits of the highest word. Most reads and writes concern the newest
    /// serials, so this word is kept outside `words`, and is not counted in any block.
    newest: (u64, u64),
    /// The other non-empty words, by word number.
    words: BTreeMap<u64, u64>,
    /// For each level, the number of serials in each non-empty block.
    levels: [BTreeMap<u64, u32>; LEVELS],
    len: u64,
}

impl Bitmap {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn contains(&self, serial: Serial) -> bool {
        self.bits(serial.0 >> BITS) & bit_of(serial) != 0
    }

    fn bits(&self, word: u64) -> u64 {
        match word == self.newest.0 {
            true => self.newest.1,
            false => self.words.get(&word).copied().unwrap_or_default(),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Serial> + '_ {
        let words = self.words.iter().map(|(word, bits)| (*word, *bits));
        words.chain([self.newest]).flat_map(|(word, mut bits)| {
            std::iter::from_fn(move || {
                let first = lowest(word, bits)?;
                bits &= bits - 1;
                Some(first)
            })
        })
    }

    /// Returns the lowest serial in a range.
    pub(super) fn first_in(&self, range: Range<Serial>) -> Option<Serial> {
        let first = range.start.0 >> BITS;
        let from_start = u64::MAX << (range.start.0 & 63);
        let within =
            |word, bits| lowest(word, if word == first { bits & from_start } else { bits });
        let mut older = (first < self.newest.0).then(|| self.words.range(first..));
        let older = older.as_mut().and_then(|words| words.find_map(|(w, bits)| within(*w, *bits)));
        let newest = || within(self.newest.0, self.newest.1).filter(|_| first <= self.newest.0);
        older.or_else(newest).filter(|serial| *serial < range.end)
    }

    /// Returns the highest serial in a range.
    pub(super) fn last_in(&self, range: Range<Serial>) -> Option<Serial> {
        let end = range.end.0.checked_sub(1)?;
        let last = end >> BITS;
        let to_end = u64::MAX >> (63 - (end & 63));
        let within = |word, bits| highest(word, if word == last { bits & to_end } else { bits });
        let newest = within(self.newest.0, self.newest.1).filter(|_| last >= self.newest.0);
        let older = || self.words.range(..=last).rev().find_map(|(w, bits)| within(*w, *bits));
        newest.or_else(older).filter(|serial| *serial >= range.start)
    }

    /// Returns the serial at position `index`, counted from 0. Visits at most 64 entries on each
    /// lower level, and all blocks of the highest level.
    pub(super) fn nth(&self, mut index: u64) -> Option<Serial> {
        let older = self.len - u64::from(self.newest.1.count_ones());
        let (word, bits) = if index >= older {
            index -= older;
            self.newest
        } else {
            // Returns true for the block or word that contains the position. Otherwise it subtracts
            // that entry's count from `index`.
            let mut holds =
                |count: u32| index.checked_sub(count.into()).map(|rest| index = rest).is_none();
            let mut first = 0;
            for level in self.levels.iter().rev() {
                first = level.range(first..).find(|(_, count)| holds(**count))?.0 << BITS;
            }
            let (word, bits) = self.words.range(first..).find(|(_, it)| holds(it.count_ones()))?;
            (*word, *bits)
        };
        lowest(word, (0..index.min(64)).fold(bits, |bits, _| bits & bits.wrapping_sub(1)))
    }

    /// Returns the lowest serial.
    pub(super) fn first(&self) -> Option<Serial> {
        let older = self.words.first_key_value().map(|(word, bits)| (*word, *bits));
        let (word, bits) = older.unwrap_or(self.newest);
        lowest(word, bits)
    }

    /// Returns the highest serial.
    pub(super) fn last(&self) -> Option<Serial> {
        let older = || self.words.last_key_value().and_then(|(word, bits)| highest(*word, *bits));
        highest(self.newest.0, self.newest.1).or_else(older)
    }

    pub(super) fn insert(&mut self, serial: Serial) {
        let word = serial.0 >> BITS;
        if word > self.newest.0 {
            let (older, bits) = std::mem::replace(&mut self.newest, (word, 0));
            if bits != 0 {
                self.words.insert(older, bits);
                self.count_in(older, bits.count_ones());
            }
        }
        let is_newest = word == self.newest.0;
        let bits = if is_newest { &mut self.newest.1 } else { self.words.entry(word).or_default() };
        if *bits & bit_of(serial) == 0 {
            *bits |= bit_of(serial);
            self.len += 1;
            if !is_newest {
                self.count_in(word, 1);
            }
        }
    }

    pub(super) fn remove(&mut self, serial: Serial) {
        let word = serial.0 >> BITS;
        if !self.contains(serial) {
            return;
        }
        self.len -= 1;
        if word == self.newest.0 {
            self.newest.1 &= !bit_of(serial);
            return;
        }
        let bits = self.words.entry(word).or_default();
        *bits &= !bit_of(serial);
        if *bits == 0 {
            self.words.remove(&word);
        }
        for (level, block) in self.levels.iter_mut().zip(blocks(word)) {
            let count = level.entry(block).or_default();
            *count -= 1;
            if *count == 0 {
                level.remove(&block);
            }
        }
    }

    fn count_in(&mut self, word: u64, more: u32) {
        for (level, block) in self.levels.iter_mut().zip(blocks(word)) {
            *level.entry(block).or_default() += more;
        }
    }

    /// Returns the number of serials in `first..end`. Visits at most 128 entries on each lower
    /// level, and all blocks of the highest level.
    pub(super) fn count(&self, first: Serial, end: Serial) -> u64 {
        if first >= end {
            return 0;
        }
        // Count as if `first` and `end` were both at the start of their words. Then correct the
        // result: add the bits below `end` in its word, and subtract the bits below `first` in its
        // word.
        let before = |serial: Serial| {
            u64::from((self.bits(serial.0 >> BITS) & (bit_of(serial) - 1)).count_ones())
        };
        let (mut first_block, mut end_block) = (first.0 >> BITS, end.0 >> BITS);
        let is_newest_whole = (first_block..end_block).contains(&self.newest.0);
        let newest = if is_newest_whole { self.newest.1.count_ones().into() } else { 0 };
        let mut sum = newest + before(end);
        for level in 0..LEVELS {
            // Count the entries at both edges of the range on this level. The whole blocks between
            // them are left to the next level.
            let (up, down) = (first_block.div_ceil(1 << BITS), end_block >> BITS);
            if up >= down {
                return sum + self.count_at(level, first_block, end_block) - before(first);
            }
            sum += self.count_at(level, first_block, up << BITS)
                + self.count_at(level, down << BITS, end_block);
            first_block = up;
            end_block = down;
        }
        sum + self.count_at(LEVELS, first_block, end_block) - before(first)
    }

    /// Returns the number of serials in the entries `first..end` of a level. Level 0 is the words.
    fn count_at(&self, level: usize, first: u64, end: u64) -> u64 {
        match level.checked_sub(1) {
            _ if first >= end => 0,
            None => {
                self.words.range(first..end).map(|(_, bits)| u64::from(bits.count_ones())).sum()
            }
            Some(blocks) => {
                self.levels[blocks].range(first..end).map(|(_, count)| u64::from(*count)).sum()
            }
        }
    }
}

fn bit_of(serial: Serial) -> u64 {
    1 << (serial.0 & 63)
}

/// Returns the first serial of a word.
fn lowest(word: u64, bits: u64) -> Option<Serial> {
    (bits != 0).then(|| Serial(word << BITS | u64::from(bits.trailing_zeros())))
}

/// Returns the last serial of a word.
fn highest(word: u64, bits: u64) -> Option<Serial> {
    (bits != 0).then(|| Serial(word << BITS | u64::from(63 - bits.leading_zeros())))
}

/// Returns the block of each level that a word is in.
fn blocks(word: u64) -> impl Iterator<Item = u64> {
    (1..).map(move |level| word >> (BITS * level))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_queries_match_a_linear_scan() {
        let mut bitmap = Bitmap::default();
        let serials = |n: u64| Serial(n * n * 7919 % 2_000_003);
        for n in 0..3000 {
            bitmap.insert(serials(n));
            bitmap.insert(serials(n));
        }
        for n in (0..3000).step_by(3) {
            bitmap.remove(serials(n));
            bitmap.remove(serials(n));
        }
        let ends = [0, 1, 31, 32, 33, 1024, 99_999, 1_048_576, 1_500_001, 3_000_000, u64::MAX];
        for first in ends {
            for end in ends {
                let looked = bitmap.iter().filter(|at| (first..end).contains(&at.0)).count();
                assert_eq!(bitmap.count(Serial(first), Serial(end)), looked as u64);
                let range = Serial(first)..Serial(end);
                let mut within = bitmap.iter().filter(|at| range.contains(at));
                assert_eq!(bitmap.first_in(range.clone()), within.next());
                let last = bitmap.iter().filter(|at| range.contains(at)).last();
                assert_eq!(bitmap.last_in(range.clone()), last);
            }
        }
        assert_eq!((bitmap.first(), bitmap.last()), (bitmap.iter().next(), bitmap.iter().last()));
        bitmap.iter().collect::<Vec<_>>().into_iter().for_each(|at| bitmap.remove(at));
        assert_eq!((bitmap.len(), bitmap.iter().next()), (0, None));
    }
}
