//! Connections by the order of their arrival. Numbers only rise, so a list is sorted by itself; a
//! tree of the standard library would be half empty.

/// Values under numbers that it gives out, from 1 on.
#[derive(Debug)]
pub(crate) struct SequenceMap<T> {
    /// By rising number. The place of a value that went stays until half of all places are such.
    places: Vec<(u64, Option<T>)>,
    len: usize,
    last: u64,
}

impl<T> Default for SequenceMap<T> {
    fn default() -> Self {
        Self { places: Vec::new(), len: 0, last: 0 }
    }
}

impl<T> SequenceMap<T> {
    /// Returns the number of values.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a value, and returns its number.
    pub(crate) fn push(&mut self, value: T) -> u64 {
        (self.len, self.last) = (self.len + 1, self.last + 1);
        self.places.push((self.last, Some(value)));
        self.last
    }

    /// Returns the value of a number; `None` if it is gone.
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        self.places[self.find(number)?].1.as_ref()
    }

    /// Takes a value out; `None` if it is gone.
    pub(crate) fn remove(&mut self, number: u64) -> Option<T> {
        let place = self.find(number)?;
        let value = self.places[place].1.take()?;
        self.len -= 1;
        if self.places.len() > 2 * self.len {
            self.places.retain(|(_, value)| value.is_some());
        }
        Some(value)
    }

    /// Returns the values with their numbers, the oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.places.iter().filter_map(|(number, value)| Some((*number, value.as_ref()?)))
    }

    fn find(&self, number: u64) -> Option<usize> {
        self.places.binary_search_by_key(&number, |(number, _)| *number).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_holds_what_a_tree_holds_in_twice_as_many_places_at_most(
            steps in prop::collection::vec(prop::option::weighted(0.8, 0..40_u64), 0..300),
        ) {
            let (mut roll, mut tree) = (SequenceMap::default(), BTreeMap::new());
            for (value, goes) in steps.into_iter().enumerate() {
                if let Some(number) = goes {
                    prop_assert_eq!(roll.get(number), tree.get(&number));
                    prop_assert_eq!(roll.remove(number), tree.remove(&number));
                } else {
                    prop_assert_eq!(tree.insert(roll.push(value), value), None);
                }
                prop_assert!(roll.iter().eq(tree.iter().map(|(number, value)| (*number, value))));
                prop_assert!(roll.len() == tree.len() && roll.places.len() <= 2 * tree.len());
            }
        }
    }
}
