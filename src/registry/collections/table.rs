//! A copy-on-write table of records, in reference-counted chunks. A clone shares every chunk, and a
//! write copies only the chunk that it touches. So a snapshot of millions of records is cheap and
//! does not block writers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// Numbers the records of the registry in the order of their creation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Serial(pub u64);

/// A chunk holds the serials that are equal but for these low bits.
const CHUNK_BITS: u32 = 7;

/// Values by [`Serial`], in order.
#[derive(Clone, Debug)]
pub struct Table<V> {
    /// By rising number. A chunk that lost all its values stays until a quarter of them have.
    chunks: Vec<(u64, Arc<Chunk<V>>)>,
    vacant: usize,
    len: usize,
}

/// Values side by side, by rising serial.
#[derive(Clone, Debug)]
struct Chunk<V> {
    /// For each serial the number of values up to its own; 0 if it has none.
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
        // Doubling would leave a quarter of all memory empty.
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

    /// Returns the serials that are there, in a chunk of this number.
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

    /// Returns whether it holds none.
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

    /// Returns the values from a serial on, by rising serial.
    pub fn from(&self, first: Serial) -> impl Iterator<Item = (Serial, &V)> {
        let (Ok(at) | Err(at)) = self.find(first);
        let chunks = self.chunks[at..].iter();
        let serials = chunks.flat_map(|(number, chunk)| chunk.serials(*number));
        let serials = serials.skip_while(move |serial| *serial < first);
        serials.filter_map(|serial| Some((serial, self.get(serial)?)))
    }

    /// Returns the place of a serial's chunk, or else where it would be.
    fn find(&self, serial: Serial) -> Result<usize, usize> {
        let number = serial.0 >> CHUNK_BITS;
        // Most looks are at what is new.
        match self.chunks.last() {
            Some((last, _)) if *last == number => return Ok(self.chunks.len() - 1),
            Some((last, _)) if *last < number => return Err(self.chunks.len()),
            Some(_) | None => {}
        }
        // As long as no chunk went, its number says where it is; else it is before there.
        let first = self.chunks.first().map_or(0, |(first, _)| *first);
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

    /// Puts `value` under `serial`; what was there comes back.
    pub fn insert(&mut self, serial: Serial, value: V) -> Option<V> {
        let at = self.find(serial).unwrap_or_else(|at| {
            // About as many come as into the last one.
            let room = self.chunks.last().map_or(0, |(_, last)| last.values.len());
            // Serials rise, so the last one is complete. One that a copy shares is left as it is.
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

    /// Takes the value under `serial` out.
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

    /// Takes in all values of another table. Chunks behind those that are here move as they are.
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
    fn however_it_is_made_it_is_the_same() {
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
    fn tables_are_equal_that_hold_the_same_under_the_same_serials() {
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
