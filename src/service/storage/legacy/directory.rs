//! Reads a data directory of version 0.2.0, and changes nothing in it.

use std::path::{Path, PathBuf};

use openraft::StoredMembership;

use super::{
    convert,
    rules::Replay,
    types::{Dataset, Entry, Payload, Position, decode},
};
use crate::{
    registry::Registry,
    storage::{
        StorageError,
        contradictions::contradiction,
        data_dir::{self, Identity},
        disk::{Access, Disk, files},
        raft_types::LogId,
        snapshot,
        wal::{LogSummary, OfflineLog, WalFormat},
    },
};

const REMEDY: &str = "nothing was changed. If a file was moved, put it back. Version 0.2.0 can \
                       rebuild a snapshot from its image; otherwise restore a backup, or in a \
                       cluster export from the other members";

/// A data directory with every entry of its log applied, whether known to be committed or not: any
/// entry may have been acknowledged to a client.
#[derive(Debug)]
pub(in crate::storage) struct OldDirectory {
    pub(in crate::storage) path: PathBuf,
    pub(in crate::storage) identity: Identity,
    /// `None` if the first start was interrupted before it initialised the directory.
    pub(in crate::storage) log: Option<LogSummary>,
    /// The snapshot that the replay began with, its last entry, and its number of records.
    pub(in crate::storage) snapshot: Option<(PathBuf, Option<LogId>, u64)>,
    /// Newer snapshots that are damaged, each with a description of the damage.
    pub(in crate::storage) damaged: Vec<(PathBuf, String)>,
    pub(super) at: Position,
    pub(super) image: Dataset,
}

impl OldDirectory {
    /// Reads a directory that the caller has locked; `None` if it is not from version 0.2.0.
    pub(in crate::storage) fn read(
        disk: &dyn Disk,
        path: &Path,
    ) -> Result<Option<Self>, StorageError> {
        let Some(identity) = data_dir::read_legacy_identity(disk, path) else { return Ok(None) };
        let (path, (log, snapshot, damaged, at, image)) = (path.to_owned(), <_>::default());
        let mut old = Self { path, identity, log, snapshot, damaged, at, image };
        if identity.initialised {
            old.load_snapshot(disk)?;
            old.replay_log(disk)?;
        }
        Ok(Some(old))
    }

    /// Returns the id of the last entry.
    pub(in crate::storage) fn last(&self) -> Option<LogId> {
        self.at.last_log_id
    }

    /// Returns whether this instance is the only member of its cluster.
    pub(in crate::storage) fn is_alone(&self) -> bool {
        self.at.last_membership.nodes().map(|(id, _)| *id).eq([self.identity.node.0])
    }

    /// Converts the registry.
    pub(in crate::storage) fn into_registry(mut self) -> Result<Registry, StorageError> {
        convert::registry(std::mem::take(&mut self.image)).map_err(|error| self.refusal(&error))
    }

    fn load_snapshot(&mut self, disk: &dyn Disk) -> Result<(), StorageError> {
        let paths = files::list(disk, &data_dir::snapshot_dir(&self.path))?;
        for path in paths.into_iter().rev().filter(|path| snapshot::is_snapshot(path)) {
            let file = disk.open(&path, Access::Read)?;
            match super::snapshot::read(snapshot::in_sequence(&*file)?, Some(self.identity.cluster))
            {
                Ok((image, at, _)) => {
                    self.snapshot = Some((path, at.last_log_id, image.records.len() as u64));
                    (self.image, self.at) = (image, at);
                    break;
                }
                Err(unusable) => self.damaged.push((path.clone(), unusable.damage(&path)?)),
            }
        }
        Ok(())
    }

    fn replay_log(&mut self, disk: &dyn Disk) -> Result<(), StorageError> {
        let dir = data_dir::raft_dir(&self.path);
        let log = OfflineLog::open_as(disk, &dir, self.identity.log_id(), WalFormat::Unversioned)?;
        let end = self.log.insert(log.summary()).last.map_or_default(|last| last.index + 1);
        if let Some(what) = self.last().and_then(|at| contradiction(at, log.id_at(at.index))) {
            return Err(self.refusal(&format!("the snapshot does not fit: {what}")));
        }
        // A cluster member may have received a snapshot that is ahead of its log. For a single
        // instance, a log that ends before the snapshot has lost entries.
        if self.next() > end && self.is_alone() {
            return Err(
                self.refusal(&"the raft log ends before the snapshot, so it has lost entries")
            );
        }
        let mut replay = Replay::new(std::mem::take(&mut self.image));
        while self.next() < end {
            let next = self.next();
            if log.id_at(next).is_none() || Some(next) == log.summary().purged.map(|id| id.index) {
                return Err(self.refusal(&format!(
                    "no snapshot covers entry {next}, and it is not in the raft log"
                )));
            }
            for entry in log.read_with(next, decode::<Entry>)? {
                let entry =
                    entry.map_err(|why| self.refusal(&format!("entry {}: {why}", self.next())))?;
                self.at.last_log_id = Some(entry.log_id);
                match entry.payload {
                    Payload::Blank => {}
                    Payload::Normal(proposal) => replay.apply(proposal),
                    Payload::Membership(members) => {
                        self.at.last_membership = StoredMembership::new(self.last(), members);
                    }
                }
            }
        }
        self.image = replay.image;
        Ok(())
    }

    fn next(&self) -> u64 {
        self.last().map_or_default(|last| last.index + 1)
    }

    fn refusal(&self, why: &dyn std::fmt::Display) -> StorageError {
        let mut what = format!("a data directory of version 0.2.0 that cannot be read: {why}");
        for (path, fault) in &self.damaged {
            what += &format!("; {}: {fault}", path.display());
        }
        StorageError::Damaged { path: self.path.clone(), what, way_out: REMEDY }
    }
}
