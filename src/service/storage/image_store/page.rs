//! Groups 16 records with consecutive serials under one sled key. sled's cost is per key, and
//! neighbours in a chain usually have consecutive serials and change together.

use std::ops::RangeInclusive;

use super::digest::Tally;
use crate::{
    base::codec::{self, Undecodable},
    registry::{Dataset, Record, Serial},
};

/// The serials of a page differ only in this many low bits. With 4 bits instead of 2, sled needs a
/// fifth of the CPU time for joins, and writes 0.7 kB when one record changes.
const PAGE_BITS: u32 = 4;

/// Up to 16 records with consecutive serials, in their stored encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImagePage {
    /// The number of the page.
    pub(in crate::storage) number: u64,
    /// For each record, one byte with the low bits of its serial, followed by the encoded record.
    pub(in crate::storage) bytes: Vec<u8>,
}

impl ImagePage {
    /// Encodes the records of a page. A page without records has no bytes.
    pub(in crate::storage) fn of(number: u64, dataset: &Dataset) -> Self {
        let mut bytes = Vec::with_capacity(1024);
        for serial in serials(number) {
            if let Some(record) = dataset.records.get(Serial(serial)) {
                bytes.push((serial - (number << PAGE_BITS)) as u8);
                bytes = codec::append(record, bytes);
            }
        }
        Self { number, bytes }
    }

    /// Returns the records.
    ///
    /// # Errors
    /// If the page cannot be decoded.
    pub fn records(&self) -> Result<Vec<(Serial, Record)>, Undecodable> {
        read_page(self.number, &self.bytes, &mut Tally::default())
    }

    /// Returns all serials in the page's range, whether or not they have a record.
    pub fn serials(&self) -> impl Iterator<Item = Serial> + use<> {
        serials(self.number).map(Serial)
    }
}

/// Returns the number of the page that a record is on.
pub(in crate::storage) fn number_of(serial: Serial) -> u64 {
    serial.0 >> PAGE_BITS
}

/// Returns the numbers of all pages of a registry.
pub(in crate::storage) fn numbers_in(dataset: &Dataset) -> Vec<u64> {
    let mut numbers: Vec<_> = dataset.records.iter().map(|(serial, _)| number_of(serial)).collect();
    numbers.dedup();
    numbers
}

/// Decodes the records of a page, and adds them to `tally`.
pub(in crate::storage) fn read_page(
    number: u64,
    mut bytes: &[u8],
    tally: &mut Tally,
) -> Result<Vec<(Serial, Record)>, Undecodable> {
    let mut records = Vec::with_capacity(1 << PAGE_BITS);
    while let Some((low, rest)) = bytes.split_first() {
        let (record, behind) = codec::take(rest)?;
        let serial = Serial((number << PAGE_BITS) + u64::from(*low));
        let is_next = records.last().is_none_or(|(last, _)| *last < serial);
        if number_of(serial) != number || !is_next {
            return Err(Undecodable::Malformed);
        }
        tally.add(serial, &rest[..rest.len() - behind.len()]);
        records.push((serial, record));
        bytes = behind;
    }
    Ok(records)
}

fn serials(number: u64) -> RangeInclusive<u64> {
    let first = number << PAGE_BITS;
    first..=first + ((1 << PAGE_BITS) - 1)
}
