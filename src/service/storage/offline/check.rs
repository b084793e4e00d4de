//! Verifies the data directory of a stopped instance, read-only.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use super::{count::RecordCount, scratch::ScratchDir};
use crate::{
    base::ids::{ClusterId, StoreId},
    storage::{
        LogError, LogStore, LogSummary, StorageError,
        contradictions::{contradiction, older_vote, other_store},
        data_dir::{self, Identity},
        disk::{Disk as _, DiskLock},
        fault::DiskFault,
        image::dirs,
        image_store::FoundImage,
        legacy::{self, OldDirectory},
        raft_types::{LogId, SnapshotMeta},
        real_disk::RealDisk,
        snapshot::{self, SnapshotSurvey},
        wal::OfflineLog,
    },
};

/// The contents of a data directory. [`fmt::Display`] prints a line for each part.
#[derive(Debug)]
pub struct CheckReport {
    /// The cluster and the instance that own the directory.
    pub identity: Identity,
    /// A summary of the raft log, or why it is unusable. `None` if no start has created a log yet.
    pub log: Result<Option<LogSummary>, LogError>,
    /// The image of the registry.
    pub image: Finding,
    /// The result of checking the newest snapshot.
    pub snapshot: Finding,
    /// Why the directory must not be started, if it was refused; it can still be backed up.
    pub refusal: Option<StorageError>,
    /// The store id of the raft log.
    log_store: Option<StoreId>,
    /// For a directory of version 0.2.0, a summary of its contents and of how to migrate it.
    migration: Option<String>,
}

/// The result of checking one part of a data directory: the image or the snapshot.
#[derive(Debug)]
pub enum Finding {
    /// The image or snapshot does not exist.
    Absent,
    /// The image or snapshot is intact.
    Intact {
        /// The file or directory.
        path: PathBuf,
        /// The last entry that the image or snapshot covers, and the membership at that entry.
        at: SnapshotMeta,
        /// The number of records.
        records: u64,
    },
    /// The image is unfinished or corrupt. A start discards it, and loads the registry from the
    /// snapshot and the log.
    Discardable {
        /// The directory.
        path: PathBuf,
        /// Why it cannot be loaded.
        what: String,
    },
    /// The snapshot is corrupt, sled hangs on the image, or either contradicts the log.
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// A description of the damage.
        what: String,
    },
}

impl CheckReport {
    /// Returns whether anything is damaged. The next start may still be able to repair the damage.
    /// An image that it rebuilds does not count, because an ordinary crash can leave one.
    pub fn is_damaged(&self) -> bool {
        let damaged = |finding: &Finding| matches!(finding, Finding::Damaged { .. });
        let inconsistent = self.gap().is_some() || self.older_vote().is_some();
        let inconsistent = inconsistent || self.foreign_log().is_some() || self.refusal.is_some();
        self.log.is_err() || damaged(&self.image) || damaged(&self.snapshot) || inconsistent
    }

    /// Returns an error message if the identity, image or snapshot has another store id than the
    /// log.
    fn foreign_log(&self) -> Option<String> {
        let known = [&self.image, &self.snapshot].into_iter().filter_map(Finding::at);
        other_store(self.identity, known, self.log_store)
    }

    /// Returns an error message if a stored entry has a later term than the last vote.
    fn older_vote(&self) -> Option<String> {
        if self.foreign_log().is_some() {
            return None; // a foreign log's vote is irrelevant
        }
        let log = self.log.as_ref().ok()?.as_ref()?;
        let vote = log.vote.map_or_default(|vote| vote.leader_id.term);
        let newest = self.image.applied().max(self.snapshot.applied()).max(log.last);
        older_vote(vote, newest)
    }

    /// Returns the last entry that was purged from the log, if neither image nor snapshot covers
    /// it.
    fn gap(&self) -> Option<u64> {
        if self.foreign_log().is_some() || self.migration.is_some() {
            return None;
        }
        let purged = self.log.as_ref().ok()?.as_ref()?.purged?;
        (!self.covers(purged.index)).then_some(purged.index)
    }

    /// Returns whether the image or the snapshot covers the entry at `index`.
    pub(in crate::storage) fn covers(&self, index: u64) -> bool {
        let covered = self.image.applied().max(self.snapshot.applied());
        covered.is_some_and(|entry| entry.index >= index)
    }
}

impl Finding {
    /// Marks the image or snapshot as damaged if its last entry contradicts the log. The check is
    /// skipped if the log belongs to another instance, because such a log proves nothing about this
    /// instance's data.
    fn against(self, identity: Identity, log: Option<&OfflineLog>) -> Self {
        let (Self::Intact { path, at, .. }, Some(log)) = (&self, log) else { return self };
        if other_store(identity, [at], Some(log.store())).is_some() {
            return self;
        }
        let last = at.last_log_id;
        match last.and_then(|last| contradiction(last, log.id_at(last.index))) {
            Some(what) => Self::Damaged { path: path.clone(), what },
            None => self,
        }
    }

    /// Returns the log position of the image or snapshot, if it is intact.
    fn at(&self) -> Option<&SnapshotMeta> {
        match self {
            Self::Intact { at, .. } => Some(at),
            Self::Absent | Self::Discardable { .. } | Self::Damaged { .. } => None,
        }
    }

    /// Returns the last entry that the image or snapshot covers, if it is intact.
    fn applied(&self) -> Option<LogId> {
        self.at()?.last_log_id
    }
}

impl fmt::Display for CheckReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Identity { cluster, node, initialised, .. } = self.identity;
        let used = if initialised { "" } else { ", never used" };
        writeln!(f, "identity: cluster {cluster}, node {}{used}", node.0)?;
        match &self.log {
            Ok(Some(log)) => writeln!(f, "raft log: {log}")?,
            Ok(None) => writeln!(f, "raft log: none yet")?,
            Err(error) => writeln!(f, "raft log: {error}")?,
        }
        let is_discardable = matches!(self.image, Finding::Discardable { .. });
        let way_out = match is_discardable && !self.is_damaged() {
            true => "; nothing is lost: the next start makes a new one",
            false => "",
        };
        if self.migration.is_none() {
            writeln!(f, "image:    {}{way_out}", self.image)?;
        }
        write!(f, "snapshot: {}", self.snapshot)?;
        if let Some(migration) = &self.migration {
            write!(f, "\nversion:  {migration}")?;
        }
        if let Some(refusal) = &self.refusal {
            write!(f, "\nrefused:  {refusal}")?;
        }
        if let Some(what) = self.foreign_log() {
            write!(f, "\nstore:    {what}; else {}", data_dir::REMEDY)?;
        }
        if let Some(purged) = self.gap() {
            let way_out = data_dir::REMEDY;
            write!(
                f,
                "\ngap:      the raft log begins after entry {purged}, and nothing connects with \
                 it; {way_out}"
            )?;
        }
        if let Some(what) = self.older_vote() {
            write!(f, "\nvote:     {what}; {}", data_dir::REMEDY)?;
        }
        Ok(())
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Absent => f.write_str("none"),
            Self::Intact { path, at, records } => {
                write!(f, "{}: whole, {records} records, ", path.display())?;
                match at.last_log_id {
                    Some(entry) => write!(f, "through entry {}", entry.index),
                    None => f.write_str("before the first entry"),
                }
            }
            Self::Discardable { path, what } | Self::Damaged { path, what } => {
                write!(f, "{}: {what}", path.display())
            }
        }
    }
}

/// Checks identity, raft log, image and snapshots of a data directory.
///
/// The directory is locked meanwhile, so no process writes into it. sled cannot open files without
/// writing to them (it repairs any apparently torn write), so a copy of the image is opened, in the
/// system's directory for temporary files.
///
/// # Errors
/// If a process uses the directory, it has no identity, is another cluster's, or cannot be read.
pub fn check(data_dir: &Path) -> Result<CheckReport, StorageError> {
    let (_lock, held) = hold(data_dir)?;
    let identity = match held {
        Held::Current(identity) => identity,
        Held::Legacy(old) => return check_legacy(*old),
    };
    let log = check_log(data_dir, identity)?;
    let of_log = log.as_ref().ok().and_then(Option::as_ref);
    Ok(CheckReport {
        identity,
        image: check_image(data_dir, identity.seal)?.against(identity, of_log),
        snapshot: check_snapshot(data_dir, identity.cluster)?.against(identity, of_log),
        refusal: data_dir::check_refusal(&RealDisk, data_dir).err(),
        log_store: of_log.map(OfflineLog::store),
        log: log.map(|log| log.map(|log| log.summary())),
        migration: None,
    })
}

/// Reports on a directory of version 0.2.0 after a dry run of its migration, which needs no image.
fn check_legacy(mut old: OldDirectory) -> Result<CheckReport, StorageError> {
    let snapshot = match (old.damaged.first().cloned(), old.snapshot.take()) {
        (Some((path, what)), _) => Finding::Damaged { path, what },
        (None, Some((path, last_log_id, records))) => Finding::Intact {
            path,
            at: SnapshotMeta { last_log_id, ..SnapshotMeta::default() },
            records,
        },
        (None, None) => Finding::Absent,
    };
    let next = match old.last() {
        None => "it holds no entries, so there is nothing to migrate",
        Some(_) if old.is_alone() => "the next start migrates it",
        Some(_) => "it is of a cluster: see `EMNetChain migrate --help`",
    };
    let (identity, log) = (old.identity, Ok(old.log.take()));
    let RecordCount { clients, links } = RecordCount::of(&old.into_registry()?);
    let migration = Some(format!("0.2.0, {clients} clients, {links} links; {next}"));
    let (image, refusal, log_store) = (Finding::Absent, None, None);
    Ok(CheckReport { identity, log, image, snapshot, refusal, log_store, migration })
}

/// A locked data directory, in the current format or in the format of 0.2.0.
pub(in crate::storage) enum Held {
    Current(Identity),
    /// The loaded contents of a directory of version 0.2.0.
    Legacy(Box<OldDirectory>),
}

/// Locks an existing data directory, and returns its identity or, for version 0.2.0, its contents.
pub(in crate::storage) fn hold(data_dir: &Path) -> Result<(Option<DiskLock>, Held), StorageError> {
    let lock = data_dir::lock_existing(&RealDisk, data_dir)?;
    if let Some(old) = OldDirectory::read(&RealDisk, data_dir)? {
        return Ok((lock, Held::Legacy(Box::new(old))));
    }
    if let Some(identity) = data_dir::read_identity(&RealDisk, data_dir)? {
        legacy::refuse_unfinished(&RealDisk, data_dir)?;
        return Ok((lock, Held::Current(identity)));
    }
    // An interrupted restore also leaves no identity, and its marker file gives a better message.
    data_dir::check_refusal(&RealDisk, data_dir)?;
    Err(StorageError::Damaged {
        path: data_dir.to_path_buf(),
        what: "no identity.json: this is no data directory, or it has lost its identity".into(),
        way_out: data_dir::REMEDY,
    })
}

fn check_log(
    data_dir: &Path,
    identity: Identity,
) -> Result<Result<Option<OfflineLog>, LogError>, StorageError> {
    let dir = data_dir::raft_dir(data_dir);
    if !identity.initialised && RealDisk.names(&dir)?.is_empty() {
        return Ok(Ok(None));
    }
    match LogStore::open_offline(&RealDisk, &dir, identity.log_id()) {
        Ok(log) => Ok(Ok(Some(log))),
        Err(LogError::Io(fault)) => Err(fault.into()),
        Err(damaged @ LogError::Damaged { .. }) => Ok(Err(damaged)),
    }
}

fn check_image(data_dir: &Path, cluster: ClusterId) -> Result<Finding, StorageError> {
    let path = data_dir::registry_dir(data_dir);
    let copy = ImageCopy::open(data_dir, cluster)?;
    Ok(match copy.found {
        FoundImage::Absent => Finding::Absent,
        FoundImage::Intact(intact) => {
            Finding::Intact { path, at: intact.at, records: intact.tally.records }
        }
        FoundImage::Damaged(what) => Finding::Discardable { path, what },
        FoundImage::Hung => Finding::Damaged { path, what: "sled did not open it in time".into() },
    })
}

/// An opened temporary copy of the image, which is deleted on drop.
pub(in crate::storage) struct ImageCopy {
    /// The result of opening the copy. This field comes first, so that sled closes its files before
    /// the directory is deleted.
    pub(in crate::storage) found: FoundImage,
    _scratch: ScratchDir,
}

impl ImageCopy {
    pub(in crate::storage) fn open(
        data_dir: &Path,
        cluster: ClusterId,
    ) -> Result<Self, StorageError> {
        let path = data_dir::registry_dir(data_dir);
        let scratch = ScratchDir::new()?;
        if let Some(what) = dirs::find_oversized(&path) {
            return Ok(Self { found: FoundImage::Damaged(what), _scratch: scratch });
        }
        let copy = scratch.path().join("registry");
        if path.exists() {
            let operation = "make a temporary copy (in TMPDIR) of";
            dirs::copy(&path, &copy).map_err(|fault| {
                let file = if fault.path.starts_with(&path) { fault.path } else { path.clone() };
                DiskFault { operation, path: file, source: fault.source }
            })?;
        }
        let found = match RealDisk.image_store(&copy, cluster).open() {
            Ok(FoundImage::Damaged(what)) => FoundImage::Damaged(
                what.replace(&copy.display().to_string(), &path.display().to_string()),
            ),
            Ok(found @ (FoundImage::Absent | FoundImage::Intact(_) | FoundImage::Hung)) => found,
            Err(error) => return Err(with_original_path(error, path)),
        };
        Ok(Self { found, _scratch: scratch })
    }
}

/// Makes an error about the temporary copy name the image at `path`. The user has never heard of
/// the copy, and it is gone by the time that they read the message.
fn with_original_path(error: StorageError, path: PathBuf) -> StorageError {
    match error {
        StorageError::Foreign { found, expected, .. } => {
            StorageError::Foreign { path, found, expected }
        }
        StorageError::Newer { newer, .. } => StorageError::Newer { path, newer },
        StorageError::Io(DiskFault { source, .. }) => {
            DiskFault { operation: "open a temporary copy (in TMPDIR) of", path, source }.into()
        }
        // Opening an image returns none of these.
        error @ (StorageError::Locked { .. }
        | StorageError::Damaged { .. }
        | StorageError::Refused { .. }
        | StorageError::Unfit { .. }
        | StorageError::Log(_)) => error,
    }
}

fn check_snapshot(data_dir: &Path, cluster: ClusterId) -> Result<Finding, StorageError> {
    let SnapshotSurvey { intact, damaged } = snapshot::survey(&RealDisk, data_dir, cluster)?;
    Ok(match (intact, damaged.into_iter().next()) {
        (_, Some((path, what))) => Finding::Damaged { path, what },
        (Some(file), None) => Finding::Intact {
            path: file.path().to_path_buf(),
            at: file.meta().clone(),
            records: file.records(),
        },
        (None, None) => Finding::Absent,
    })
}
