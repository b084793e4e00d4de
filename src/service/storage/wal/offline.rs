//! Read-only access to the log of a stopped instance.

use std::path::Path;

use super::{
    LogSummary, Sizes,
    format::WalFormat,
    frame::Id,
    recover::{Recovered, log_exists, recover},
};
use crate::{
    base::ids::StoreId,
    storage::{
        LogError,
        disk::{Access, Disk},
        fault::DiskFault,
        raft_types::{Entry, LogId},
    },
};

/// A read-only log that has passed the same checks as at startup.
#[derive(Debug)]
pub(in crate::storage) struct OfflineLog {
    recovered: Recovered,
    sizes: Sizes,
}

impl OfflineLog {
    /// Opens and verifies a log, read-only.
    ///
    /// # Errors
    /// If the log is missing, or would be refused at startup.
    pub(in crate::storage) fn open(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: Id,
    ) -> Result<Self, LogError> {
        Self::open_as(disk, dir, cluster_id, WalFormat::Current)
    }

    /// Reads a log of the given format. Only [`Self::read_with`] reads the entries of an old
    /// format.
    pub(in crate::storage) fn open_as(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: Id,
        format: WalFormat,
    ) -> Result<Self, LogError> {
        if !log_exists(disk, dir)? {
            return Err(LogError::damaged(dir, 0, "there is no raft log"));
        }
        let sizes = Sizes::default();
        Ok(Self { recovered: recover(disk, dir, &cluster_id, Access::Read, sizes, format)?, sizes })
    }

    /// Returns the store id, which was chosen at random when the log was created.
    pub(in crate::storage) fn store(&self) -> StoreId {
        StoreId(u128::from_be_bytes(self.recovered.state.store))
    }

    /// Returns a summary of the log.
    pub(in crate::storage) fn summary(&self) -> LogSummary {
        let Recovered { log, repairs, .. } = &self.recovered;
        LogSummary {
            first: (log.first() < log.end()).then_some(log.first()),
            segments: log.segments.len(),
            bytes: log.bytes(),
            torn_bytes: repairs.torn_bytes,
            one_state_copy_stale: repairs.one_slot_stale,
            vote: log.vote,
            purged: log.purged,
            last: log.last,
        }
    }

    /// Returns the id of the entry at `index`, if that entry is in the log or is the last purged
    /// entry.
    pub(in crate::storage) fn id_at(&self, index: u64) -> Option<LogId> {
        self.recovered.log.id_at(index)
    }

    /// Returns the next few entries from an index on, as `decode` reads them; none at the end.
    pub(in crate::storage) fn read_with<T>(
        &self,
        from: u64,
        decode: fn(&[u8]) -> T,
    ) -> Result<Vec<T>, DiskFault> {
        let Recovered { log, seal, .. } = &self.recovered;
        log.plan(from, u64::MAX).read_with(seal, self.sizes.read_bytes, decode)
    }

    /// Calls `take` for each entry from index `from` on, oldest first.
    ///
    /// # Errors
    /// If a read fails.
    pub(in crate::storage) fn for_each(
        &self,
        mut from: u64,
        mut take: impl FnMut(Entry),
    ) -> Result<(), DiskFault> {
        let Recovered { log, seal, .. } = &self.recovered;
        loop {
            let entries = log.plan(from, u64::MAX).read(seal, self.sizes.read_bytes)?;
            let Some(last) = entries.last() else { return Ok(()) };
            from = last.log_id.index + 1;
            entries.into_iter().for_each(&mut take);
        }
    }
}
