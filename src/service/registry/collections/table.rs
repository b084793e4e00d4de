//! A copy-on-write table of records, in reference-counted chunks. A clone shares every chunk, and a
//! write copies only the chunk that it touches. So a snapshot of millions of records is cheap and
//! does not block writers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A number from the registry's single, rising counter. It identifies a record, and also serves as
/// a link number, a member's rank or the version of a room's state.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Serial(pub u64);

/// A chunk holds the serials that differ only in this many low bits.
const CHUNK_BITS: u32 = 7;

/// An ordered map from [`Serial`] to values.
#[derive(Clone, Debug)]
pub struct Table<V> {
    /// The chunks with their numbers, in rising order. Empty chunks are removed in bulk, once more
    /// than a quarter of all chunks are empty.
    chunks: Vec<(u64, Arc<Chunk<V>>)>,
    /// The number of empty chunks.
    vacant: usize,
    len: usize,
}

/// The values of up to 128 consecutive serials, stored contiguously in the order of their serials.
#[derive(Clone, Debug)]
struct Chunk<V> {
    /// For each serial, the index of its value plus one; 0 if it has no value.
    places: [u8; 1 << CHUNK_BITS],
    values: Vec<V>,
}

impl<V> Default for Table<V> {
    fn default() -> Self {
        Self { chunks: Vec::new(), vacant: 0, len: 0 }
    }
}

impl<V: PartialEq> PartialEq for Table<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V: Eq> Eq for Table<V> {}

impl<V> Chunk<V> {
    fn with_capacity(values: usize) -> Self {
        Self { places: [0; 1 << CHUNK_BITS], values: Vec::with_capacity(values) }
    }

    fn place(&self, serial: Serial) -> Option<usize> {
        usize::from(self.places[low_bits(serial)]).checked_sub(1)
    }

    fn insert(&mut self, serial: Serial, value: V) -> Option<V> {
        if let Some(place) = self.place(serial) {
            return Some(std::mem::replace(&mut self.values[place], value));
        }
        // Grow by a quarter. Doubling would leave about a quarter of the memory unused.
        if self.values.len() == self.values.capacity() {
            self.values.reserve_exact(self.values.len() / 4 + 4);
        }
        let (before, from) = self.places.split_at_mut(low_bits(serial));
        let place = before.iter().rfind(|place| **place > 0).copied().unwrap_or_default();
        from[0] = place + 1;
        if usize::from(place) < self.values.len() {
            from[1..].iter_mut().filter(|place| **place > 0).for_each(|place| *place += 1);
        }
        self.values.insert(place.into(), value);
        None
    }

    fn remove(&mut self, serial: Serial) -> Option<V> {
        let value = self.values.remove(self.place(serial)?);
        let from = &mut self.places[low_bits(serial)..];
        from[0] = 0;
        from.iter_mut().filter(|place| **place > 0).for_each(|place| *place -= 1);
        if self.values.len() < self.values.capacity() * 2 / 3 {
            self.values.shrink_to(self.values.len() * 9 / 8);
        }
        Some(value)
    }

    /// Returns the serials that have a value, given the chunk's number.
    fn serials(&self, number: u64) -> impl Iterator<Item = Serial> {
        let all = (number << CHUNK_BITS..).map(Serial).zip(&self.places);
        all.filter(|(_, place)| **place > 0).map(|(serial, _)| serial)
    }
}

impl<V> Table<V> {
    /// Returns the number of values.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the table has no values.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value under `serial`.
    pub fn get(&self, serial: Serial) -> Option<&V> {
        let (_, chunk) = &self.chunks[self.find(serial).ok()?];
        chunk.values.get(chunk.place(serial)?)
    }

    /// Returns all values, by rising serial.
    pub fn iter(&self) -> impl Iterator<Item = (Serial, &V)> {
        self.chunks.iter().flat_map(|(number, chunk)| chunk.serials(*number).zip(&chunk.values))
    }

    /// Returns the values whose serials are at least `first`, by rising serial.
    pub fn from(&self, first: Serial) -> impl Iterator<Item = (Serial, &V)> {
        let (Ok(at) | Err(at)) = self.find(first);
        let chunks = self.chunks[at..].iter();
        let serials = chunks.flat_map(|(number, chunk)| chunk.serials(*number));
        let serials = serials.skip_while(move |serial| *serial < first);
        serials.filter_map(|serial| Some((serial, self.get(serial)?)))
    }

    /// Returns the index of a serial's chunk or, as the error, the index at which to insert that
    /// chunk.
    fn find(&self, serial: Serial) -> Result<usize, usize> {
        let number = serial.0 >> CHUNK_BITS;
        // Most lookups are for recent records, which are in the last chunk.
        match self.chunks.last() {
            Some((last, _)) if *last == number => return Ok(self.chunks.len() - 1),
            Some((last, _)) if *last < number => return Err(self.chunks.len()),
            Some(_) | None => {}
        }
        // If no chunk is missing, the chunk's number gives its index directly. Otherwise the chunk
        // is at a lower index.
        let first = self.chunks.first().map_or_default(|(first, _)| *first);
        let most = number.saturating_sub(first).min(self.chunks.len() as u64) as usize;
        match self.chunks.get(most) {
            Some((there, _)) if *there == number => Ok(most),
            Some(_) | None => {
                self.chunks[..most].binary_search_by_key(&number, |(number, _)| *number)
            }
        }
    }
}

impl<V: Clone> Table<V> {
    /// Returns the value under `serial`, for changing.
    pub fn get_mut(&mut self, serial: Serial) -> Option<&mut V> {
        let at = self.find(serial).ok()?;
        let chunk = Arc::make_mut(&mut self.chunks[at].1);
        let place = chunk.place(serial)?;
        chunk.values.get_mut(place)
    }

    /// Stores `value` under `serial`, and returns the previous value, if any.
    pub fn insert(&mut self, serial: Serial, value: V) -> Option<V> {
        let at = self.find(serial).unwrap_or_else(|at| {
            // Expect about as many values as the last chunk has.
            let room = self.chunks.last().map_or_default(|(_, last)| last.values.len());
            // Serials rise, so the last chunk will not grow any more and can be trimmed. A chunk
            // that is shared with a clone is left alone.
            if let Some(last) = self.chunks.last_mut().and_then(|(_, last)| Arc::get_mut(last)) {
                last.values.shrink_to_fit();
            }
            let chunk = Arc::new(Chunk::with_capacity(room));
            self.chunks.insert(at, (serial.0 >> CHUNK_BITS, chunk));
            self.vacant += 1;
            at
        });
        let chunk = Arc::make_mut(&mut self.chunks[at].1);
        self.vacant -= usize::from(chunk.values.is_empty());
        let previous = chunk.insert(serial, value);
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes and returns the value under `serial`.
    pub fn remove(&mut self, serial: Serial) -> Option<V> {
        let at = self.find(serial).ok()?;
        let chunk = Arc::make_mut(&mut self.chunks[at].1);
        let removed = chunk.remove(serial)?;
        self.len -= 1;
        self.vacant += usize::from(chunk.values.is_empty());
        if 4 * self.vacant > self.chunks.len() {
            self.chunks.retain(|(_, chunk)| !chunk.values.is_empty());
            self.chunks.shrink_to(2 * self.chunks.len());
            self.vacant = 0;
        }
        Some(removed)
    }

    /// Moves all values of another table into this table. Chunks that come after all existing
    /// chunks are moved whole, without copying their values.
    pub fn append(&mut self, other: Self) {
        for (number, chunk) in other.chunks {
            if self.chunks.last().is_none_or(|(last, _)| *last < number) {
                self.len += chunk.values.len();
                self.vacant += usize::from(chunk.values.is_empty());
                self.chunks.push((number, chunk));
                continue;
            }
            let chunk = Arc::unwrap_or_clone(chunk);
            let serials: Vec<Serial> = chunk.serials(number).collect();
            for (serial, value) in serials.into_iter().zip(chunk.values) {
                self.insert(serial, value);
            }
        }
    }
}

impl<V: Clone> FromIterator<(Serial, V)> for Table<V> {
    fn from_iter<T: IntoIterator<Item = (Serial, V)>>(pairs: T) -> Self {
        let mut table = Self::default();
        for (serial, value) in pairs {
            table.insert(serial, value);
        }
        table
    }
}

fn low_bits(serial: Serial) -> usize {
    (serial.0 & ((1 << CHUNK_BITS) - 1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn insertion_order_does_not_change_a_table() {
        let mut inserted = Table::default();
        for n in 0..2000 {
            inserted.insert(Serial(n), n);
        }
        let pair = |n| (Serial(n), n);
        let rising: Table<u64> = (0..2000).map(pair).collect();
        let any_order: Table<u64> = (0..2000).map(|n| pair(n * 7 % 2000)).collect();
        let mut joined: Table<u64> = (0..900).map(pair).collect();
        joined.append((700..2000).map(pair).collect());
        for table in [rising, any_order, joined] {
            assert_eq!((table.len(), &table), (2000, &inserted));
        }
    }

    #[test]
    fn tables_are_equal_if_their_serials_and_values_are() {
        let table = |pairs: &[(u64, u64)]| -> Table<u64> {
            pairs.iter().map(|(serial, value)| (Serial(*serial), *value)).collect()
        };
        let one = table(&[(1, 1), (600, 2)]);
        assert_eq!(one, table(&[(600, 2), (1, 1)]));
        for other in [
            table(&[]),
            table(&[(1, 1)]),
            table(&[(1, 1), (2, 2)]),
            table(&[(1, 1), (600, 3)]),
            table(&[(1, 1), (601, 2)]),
            table(&[(1, 1), (2, 1), (600, 2)]),
        ] {
            assert_ne!(one, other);
        }
    }

    #[test]
    fn a_copy_does_not_see_later_writes() {
        let mut table = Table::default();
        for n in 0..2000 {
            table.insert(Serial(n), n);
        }
        let copy = table.clone();
        table.remove(Serial(7));
        *table.get_mut(Serial(8)).unwrap() = 0;
        assert_eq!((copy.get(Serial(7)), copy.get(Serial(8))), (Some(&7), Some(&8)));
        assert_eq!((table.get(Serial(7)), table.get(Serial(8))), (None, Some(&0)));
        assert_eq!((copy.len(), table.len()), (2000, 1999));
        assert!(copy.iter().map(|(serial, _)| serial.0).eq(0..2000));
    }
}
