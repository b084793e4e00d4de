//! A set of serials that can count the serials in a range without visiting each of them.
//!
//! Every chain has eight such sets, and most hold at most two serials. So, like the containers of a
//! Roaring bitmap, a set changes its representation with its size.

mod bitmap;

use std::ops::Range;

use crate::registry::Serial;
use bitmap::Bitmap;

/// The most serials in a list. A full list takes about as much memory as the smallest bitmap that
/// spans two words.
const LIST_MAX: usize = 64;

/// An ordered set of serials.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) enum CountedSet {
    #[default]
    Empty,
    One(Serial),
    Two([Serial; 2]),
    /// From three to [`LIST_MAX`] serials, in order.
    List(Box<[Serial]>),
    /// More than half of [`LIST_MAX`] serials. This range overlaps with that of a list, so that a
    /// set whose size hovers around the limit is not converted on every change.
    Bitmap(Box<Bitmap>),
}

impl PartialEq for CountedSet {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for CountedSet {}

impl CountedSet {
    fn from_sorted(serials: Vec<Serial>) -> Self {
        match serials[..] {
            [] => Self::Empty,
            [one] => Self::One(one),
            [first, second] => Self::Two([first, second]),
            _ if serials.len() <= LIST_MAX => Self::List(serials.into()),
            _ => {
                let mut bitmap = Box::<Bitmap>::default();
                serials.into_iter().for_each(|serial| bitmap.insert(serial));
                Self::Bitmap(bitmap)
            }
        }
    }

    /// Returns the serials, unless they are in a bitmap.
    fn list(&self) -> &[Serial] {
        match self {
            Self::Empty | Self::Bitmap(_) => &[],
            Self::One(serial) => std::slice::from_ref(serial),
            Self::Two(serials) => serials,
            Self::List(serials) => serials,
        }
    }

    fn list_in(&self, range: Range<Serial>) -> &[Serial] {
        let list = self.list();
        let list = &list[list.partition_point(|serial| *serial < range.start)..];
        &list[..list.partition_point(|serial| *serial < range.end)]
    }

    fn bitmap(&self) -> Option<&Bitmap> {
        if let Self::Bitmap(bitmap) = self { Some(bitmap) } else { None }
    }

    pub(in crate::registry) fn len(&self) -> u64 {
        self.bitmap().map_or_else(|| self.list().len() as u64, Bitmap::len)
    }

    pub(in crate::registry) fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    pub(in crate::registry) fn contains(&self, serial: Serial) -> bool {
        self.bitmap().map_or_else(|| self.list().contains(&serial), |all| all.contains(serial))
    }

    pub(in crate::registry) fn iter(&self) -> impl Iterator<Item = Serial> + '_ {
        self.list().iter().copied().chain(self.bitmap().into_iter().flat_map(Bitmap::iter))
    }

    /// Returns the lowest serial in a range.
    pub(in crate::registry) fn first_in(&self, range: Range<Serial>) -> Option<Serial> {
        match self.bitmap() {
            Some(bitmap) => bitmap.first_in(range),
            None => self.list_in(range).first().copied(),
        }
    }

    /// Returns the highest serial in a range.
    pub(in crate::registry) fn last_in(&self, range: Range<Serial>) -> Option<Serial> {
        match self.bitmap() {
            Some(bitmap) => bitmap.last_in(range),
            None => self.list_in(range).last().copied(),
        }
    }

    pub(in crate::registry) fn first(&self) -> Option<Serial> {
        self.bitmap().map_or_else(|| self.list().first().copied(), Bitmap::first)
    }

    pub(in crate::registry) fn last(&self) -> Option<Serial> {
        self.bitmap().map_or_else(|| self.list().last().copied(), Bitmap::last)
    }

    /// Returns the serial at position `index`, counted from 0.
    pub(in crate::registry) fn nth(&self, index: u64) -> Option<Serial> {
        match self.bitmap() {
            Some(bitmap) => bitmap.nth(index),
            None => self.list().get(usize::try_from(index).ok()?).copied(),
        }
    }

    /// Returns the number of serials in `first..end`.
    pub(in crate::registry) fn count(&self, first: Serial, end: Serial) -> u64 {
        match self.bitmap() {
            Some(bitmap) => bitmap.count(first, end),
            None => self.list_in(first..end).len() as u64,
        }
    }

    pub(in crate::registry) fn insert(&mut self, serial: Serial) {
        match self {
            Self::Empty => *self = Self::One(serial),
            Self::One(other) if *other != serial => {
                *self = Self::Two([serial.min(*other), serial.max(*other)]);
            }
            Self::One(_) | Self::Two(_) | Self::List(_) => {
                let Err(place) = self.list().binary_search(&serial) else { return };
                let (before, after) = self.list().split_at(place);
                *self = Self::from_sorted([before, &[serial], after].concat());
            }
            Self::Bitmap(bitmap) => bitmap.insert(serial),
        }
    }

    pub(in crate::registry) fn remove(&mut self, serial: Serial) {
        match self {
            Self::One(only) if *only == serial => *self = Self::Empty,
            Self::Two([gone, kept] | [kept, gone]) if *gone == serial => *self = Self::One(*kept),
            Self::Empty | Self::One(_) | Self::Two(_) => {}
            Self::List(list) => {
                let Ok(place) = list.binary_search(&serial) else { return };
                *self = Self::from_sorted([&list[..place], &list[place + 1..]].concat());
            }
            Self::Bitmap(bitmap) => {
                bitmap.remove(serial);
                if bitmap.len() <= LIST_MAX as u64 / 2 {
                    *self = Self::from_sorted(bitmap.iter().collect());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn nth_finds_serials_in_blocks_of_every_level() {
        let serials: Vec<_> =
            (0..2000_u64).map(|n| Serial(n * n * n + ((n / 1500) << 40))).collect();
        let mut counted = CountedSet::default();
        serials.iter().rev().for_each(|serial| counted.insert(*serial));
        assert!((0..3000).map_while(|index| counted.nth(index)).eq(serials));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// The set grows and shrinks through every representation.
        #[test]
        fn every_representation_answers_like_a_tree(
            added in prop::collection::vec(0..400_u64, 0..150),
            removed in Just((0..400_u64).collect::<Vec<_>>()).prop_shuffle(),
            (first, end) in (0..400_u64, 0..400_u64),
        ) {
            let (mut counted, mut tree) = (CountedSet::default(), BTreeSet::new());
            let range = Serial(first)..Serial(end);
            let added = added.into_iter().map(|serial| (true, Serial(serial)));
            for (is_added, serial) in added.chain(removed.into_iter().map(|n| (false, Serial(n)))) {
                for _ in 0..2 {
                    if is_added { counted.insert(serial) } else { counted.remove(serial) }
                }
                _ = if is_added { tree.insert(serial) } else { tree.remove(&serial) };
                prop_assert!(counted.iter().eq(tree.iter().copied()));
                prop_assert_eq!(counted.contains(serial), is_added);
                prop_assert_eq!(counted.len(), tree.len() as u64);
                prop_assert_eq!(counted.is_empty(), tree.is_empty());
                prop_assert_eq!(counted.first(), tree.first().copied());
                prop_assert_eq!(counted.last(), tree.last().copied());
                let nth = tree.iter().nth(first as usize / 3).copied();
                prop_assert_eq!(counted.nth(first / 3), nth);
                let within: Vec<_> = tree.iter().copied().filter(|at| range.contains(at)).collect();
                prop_assert_eq!(counted.first_in(range.clone()), within.first().copied());
                prop_assert_eq!(counted.last_in(range.clone()), within.last().copied());
                prop_assert_eq!(counted.count(range.start, range.end), within.len() as u64);
            }
        }
    }
}
