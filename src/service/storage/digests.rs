//! Records the registry's digest at log positions that every replica selects by itself, so that
//! replicas can be compared without waiting for each other.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::image_store::{RunningDigest, Tally};
use crate::registry::{Registry, Serial};

/// How many of the latest entries keep their digest. Replicas that are idle, or a heartbeat apart,
/// then have entries in common to compare.
const RECENT_DIGESTS: usize = 64;

/// An older entry keeps its digest only if its index is a multiple of this number.
const SAMPLE_INTERVAL: u64 = 64;

/// How many older digests are kept. They span 8,192 entries, which is more than a healthy replica
/// ever lags.
const SAMPLES_MAX: usize = 128;

/// Identifies how records are encoded and hashed. Digests of different kinds are not compared, so
/// that another encoding is not mistaken for divergence.
const KIND: u32 = 1;

/// The digests of a replica's registry at some entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// The digest algorithm. Only digests of the same kind can be compared.
    pub kind: u32,
    /// The digests in log order, ending with the last applied entry.
    pub points: Vec<DigestPoint>,
}

/// The digest of a registry at one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestPoint {
    /// The index of the entry.
    pub entry: u64,
    /// The digest of the registry after that entry was applied.
    pub digest: u64,
}

/// The recent digests of this replica. Installing a snapshot resets them.
#[derive(Debug)]
pub(super) struct DigestPoints {
    running: RunningDigest,
    recent: VecDeque<DigestPoint>,
    older: VecDeque<DigestPoint>,
    has_diverged: bool,
}

impl DigestPoints {
    /// Starts with the digest of `registry`, whose last applied entry is `entry`. `running` must
    /// already cover its records. If no entry was applied, no digest is recorded, because it would
    /// be mistaken for the digest after entry 0.
    pub(super) fn new(running: RunningDigest, registry: &Registry, entry: Option<u64>) -> Self {
        let (recent, older) = (VecDeque::new(), VecDeque::new());
        let mut points = Self { running, recent, older, has_diverged: false };
        let first = entry.map(|entry| points.newest(entry, registry));
        points.recent.extend(first);
        points
    }

    /// Records the digest after `entry` was applied, and returns the serials of the changed
    /// records.
    pub(super) fn follow(
        &mut self,
        entry: u64,
        registry: &mut Registry,
    ) -> impl Iterator<Item = Serial> + use<> {
        let before = registry.take_changed();
        self.running.follow(&before, registry.dataset());
        let newest = self.newest(entry, registry);
        self.recent.push_back(newest);
        if self.recent.len() > RECENT_DIGESTS {
            let sample =
                self.recent.pop_front().filter(|point| point.entry.is_multiple_of(SAMPLE_INTERVAL));
            self.older.extend(sample);
        }
        if self.older.len() > SAMPLES_MAX {
            self.older.pop_front();
        }
        before.into_keys()
    }

    /// Returns the digest of `registry`, whose last applied entry is `entry`.
    pub(super) fn newest(&mut self, entry: u64, registry: &Registry) -> DigestPoint {
        DigestPoint { entry, digest: self.running.digest(&registry.dataset().meta) }
    }

    /// Returns the count and the digest of the records, without the registry's metadata.
    pub(super) fn tally(&self) -> Tally {
        self.running.tally()
    }

    /// Stops reporting digests, because this replica has diverged.
    pub(super) fn disown(&mut self) {
        self.has_diverged = true;
    }

    /// Returns the stored digests, or an empty list if this replica has diverged.
    pub(super) fn all(&self) -> Digests {
        if self.has_diverged {
            return Digests { kind: KIND, points: Vec::new() };
        }
        Digests { kind: KIND, points: self.older.iter().chain(&self.recent).copied().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::ids::{Incarnation, InstanceId, PeerId, SessionId, Timestamp},
        registry::{Command, Proposal},
        storage::digest,
    };

    fn write(registry: &mut Registry, number: u64) {
        let instance = InstanceId(1);
        let session = SessionId { instance, incarnation: Incarnation(0), connection: number };
        let (address, candidate) = (format!("192.0.2.1:{number}"), PeerId(number as u32));
        let source = crate::base::ids::Source::of([10, 0, 0, 1].into());
        let command = Command::AddPeer { session, source, address, candidate };
        registry.apply(&Proposal { at: Timestamp(number), batch: None, commands: vec![command] });
    }

    #[test]
    fn keeps_every_recent_digest_and_a_sample_of_older_digests() {
        let mut registry = Registry::default();
        let mut points = DigestPoints::new(RunningDigest::default(), &registry, None);
        assert_eq!(points.all().points, [], "nothing was applied, not even entry 0");
        let entries = SAMPLE_INTERVAL * (SAMPLES_MAX as u64 + 3) + 5;
        for entry in 0..=entries {
            write(&mut registry, entry);
            drop(points.follow(entry, &mut registry));
        }
        let told = points.all().points;
        assert_eq!(
            (told.len(), told[0].entry),
            (SAMPLES_MAX + RECENT_DIGESTS, 3 * SAMPLE_INTERVAL)
        );
        let newest = DigestPoint { entry: entries, digest: digest(registry.dataset()) };
        assert_eq!(told.last(), Some(&newest));
        assert!(told.windows(2).all(|two| two[0].entry < two[1].entry));
        let running = RunningDigest::of(registry.dataset());
        assert_eq!(DigestPoints::new(running, &registry, Some(entries)).all().points, [newest]);
    }
}
