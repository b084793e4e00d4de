//! Incremental digests of the records, which detect a corrupt image and diverged replicas.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    base::codec,
    registry::{Dataset, Meta, Record, Serial},
};

/// The count and the digest of a set of records. The digest is the sum of the records' hashes, so
/// it does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The number of records.
    pub records: u64,
    digest: u64,
}

impl Tally {
    /// Adds an encoded record.
    pub(in crate::storage) fn add(&mut self, serial: Serial, record: &[u8]) {
        self.records += 1;
        self.digest = self.digest.wrapping_add(hash(&key_of(serial), record));
    }

    /// Adds the tally of a disjoint set of records.
    pub(in crate::storage) fn append(&mut self, other: Self) {
        self.records += other.records;
        self.digest = self.digest.wrapping_add(other.digest);
    }

    fn remove(&mut self, serial: Serial, record: &[u8]) {
        self.records -= 1;
        self.digest = self.digest.wrapping_sub(hash(&key_of(serial), record));
    }
}

/// Returns the bytes that stand for a serial in the digest.
fn key_of(serial: Serial) -> [u8; 9] {
    let mut key = [b'R'; 9];
    key[1..].copy_from_slice(&serial.0.to_be_bytes());
    key
}

/// An incremental digest of the registry. For each changed record it subtracts the old hash and
/// adds the new hash, so applying an entry never scans the whole registry.
#[derive(Clone, Debug, Default)]
pub struct RunningDigest {
    tally: Tally,
    /// The encoding of the current record; the buffer is reused.
    bytes: Vec<u8>,
}

impl RunningDigest {
    /// Computes the digest from scratch. This encodes every record, which takes a second or more
    /// for millions of records.
    pub fn of(dataset: &Dataset) -> Self {
        let mut running = Self::default();
        for (serial, record) in dataset.records.iter() {
            running.encode(record);
            running.tally.add(serial, &running.bytes);
        }
        running
    }

    /// Updates the digest after a change. `before` holds the old values of the changed records, as
    /// returned by [`crate::registry::Registry::take_changed`].
    pub fn follow(&mut self, before: &BTreeMap<Serial, Option<Box<Record>>>, dataset: &Dataset) {
        for (serial, old) in before {
            if let Some(old) = old {
                self.encode(old);
                self.tally.remove(*serial, &self.bytes);
            }
            if let Some(record) = dataset.records.get(*serial) {
                self.encode(record);
                self.tally.add(*serial, &self.bytes);
            }
        }
    }

    /// Returns the count and the digest of the records, without the registry's metadata.
    pub fn tally(&self) -> Tally {
        self.tally
    }

    /// Returns the combined digest of the records and `meta`.
    pub fn digest(&mut self, meta: &Meta) -> u64 {
        self.encode(meta);
        self.tally.digest.wrapping_add(hash(&[], &self.bytes))
    }

    fn encode(&mut self, value: &impl Serialize) {
        self.bytes.clear();
        let empty = std::mem::take(&mut self.bytes);
        self.bytes = codec::append(value, empty);
    }
}

impl From<Tally> for RunningDigest {
    /// Continues from an existing tally, without hashing the records again.
    fn from(tally: Tally) -> Self {
        Self { tally, bytes: Vec::new() }
    }
}

/// Returns a digest over all of a registry, from scratch. Replicas that have applied the same
/// entries have the same digest. A running replica maintains its digest incrementally instead
/// ([`crate::storage::RegistryView::digest`]).
pub fn digest(dataset: &Dataset) -> u64 {
    RunningDigest::of(dataset).digest(&dataset.meta)
}

/// Hashes a key and a value, eight bytes at a time. Each step multiplies by a constant from Steele
/// and Vigna's multipliers for congruential generators (arXiv 2001.05304). It then XORs the upper
/// half into the lower half, because only the upper half depends on all input bits. The hash
/// detects corruption, but is not cryptographic.
fn hash(key: &[u8], value: &[u8]) -> u64 {
    let length = (key.len() + value.len()) as u64;
    let state = absorb(absorb(length, key), value);
    step(state, length)
}

fn absorb(state: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let state = words.iter().fold(state, |state, word| step(state, u64::from_le_bytes(*word)));
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    step(state, u64::from_le_bytes(last))
}

fn step(state: u64, word: u64) -> u64 {
    let state = (state ^ word).wrapping_mul(0xd134_2543_de82_ef95);
    state ^ (state >> 32)
}
