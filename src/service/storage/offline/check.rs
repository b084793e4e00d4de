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
    /// Whose it is.
    pub identity: Identity,
    /// The raft log, or why it is refused; `None` before the first start has made one.
    pub log: Result<Option<LogSummary>, LogError>,
    /// The image of the registry.
    pub image: Finding,
    /// The newest snapshot that is whole; or what is wrong with the newest, if none is.
    pub snapshot: Finding,
    /// Why the directory must not be started, if it was refused; it can still be backed up.
    pub refusal: Option<StorageError>,
    /// The store that the raft log makes of the directory.
    log_store: Option<StoreId>,
    /// For a directory of version 0.2.0: what it holds, and how it is migrated.
    migration: Option<String>,
}

/// The result of checking one part.
#[derive(Debug)]
pub enum Finding {
    /// Nothing.
    Absent,
    /// Something that is whole.
    Intact {
        /// The file or directory.
        path: PathBuf,
        /// The entries that it covers.
        at: SnapshotMeta,
        /// The number of records.
        records: u64,
    },
    /// Something that is not.
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// The fault.
        what: String,
    },
}

impl CheckReport {
    /// Returns whether anything is damaged. It may still be healed at the next start.
    pub fn is_damaged(&self) -> bool {
        let damaged = |finding: &Finding| matches!(finding, Finding::Damaged { .. });
        let apart = self.gap().is_some() || self.older_vote().is_some();
        let apart = apart || self.foreign_log().is_some() || self.refusal.is_some();
        self.log.is_err() || damaged(&self.image) || damaged(&self.snapshot) || apart
    }

    /// Returns the fault of the raft log, if identity, image or snapshot know of another store.
    fn foreign_log(&self) -> Option<String> {
        let known = [&self.image, &self.snapshot].into_iter().filter_map(Finding::at);
        other_store(self.identity, known, self.log_store)
    }

    /// Returns the fault of the last vote, if it is older than an entry that is here.
    fn older_vote(&self) -> Option<String> {
        if self.foreign_log().is_some() {
            return None; // it says nothing of this instance
        }
        let log = self.log.as_ref().ok()?.as_ref()?;
        let vote = log.vote.map_or(0, |vote| vote.leader_id.term);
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

    /// Returns whether image or snapshot reach to this entry.
    pub(in crate::storage) fn covers(&self, index: u64) -> bool {
        let covered = self.image.applied().max(self.snapshot.applied());
        covered.is_some_and(|entry| entry.index >= index)
    }
}

impl Finding {
    /// Refuses a part of another history than the log. A log of another instance proves nothing
    /// about it.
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

    /// Returns the entries that it covers, if it is whole.
    fn at(&self) -> Option<&SnapshotMeta> {
        match self {
            Self::Intact { at, .. } => Some(at),
            Self::Absent | Self::Damaged { .. } => None,
        }
    }

    /// Returns the last entry that it covers.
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
        let is_damaged = matches!(self.image, Finding::Damaged { .. });
        let way_out = match is_damaged && self.log.is_ok() && self.gap().is_none() {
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
            Self::Damaged { path, what } => write!(f, "{}: {what}", path.display()),
        }
    }
}

/// Checks identity, raft log, image and snapshots of a data directory.
///
/// The directory is locked meanwhile, so no process writes into it. sled cannot open files without
/// writing to them (it repairs what it takes for a torn tail), so a copy of the image is opened, in
/// the system's directory for temporary files.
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

/// What a locked data directory is.
pub(in crate::storage) enum Held {
    Current(Identity),
    /// One of version 0.2.0, read.
    Legacy(Box<OldDirectory>),
}

/// Locks an existing data directory, and returns its identity.
pub(in crate::storage) fn hold(data_dir: &Path) -> Result<(Option<DiskLock>, Held), StorageError> {
    let lock = data_dir::lock_existing(&RealDisk, data_dir)?;
    if let Some(old) = OldDirectory::read(&RealDisk, data_dir)? {
        return Ok((lock, Held::Legacy(Box::new(old))));
    }
    if let Some(identity) = data_dir::read_identity(&RealDisk, data_dir)? {
        legacy::refuse_unfinished(&RealDisk, data_dir)?;
        return Ok((lock, Held::Current(identity)));
    }
    // A restore that was interrupted says so.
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
        FoundImage::Damaged(what) => Finding::Damaged { path, what },
        FoundImage::Hung => Finding::Damaged { path, what: "sled did not open it in time".into() },
    })
}

/// A copy of the image, opened; it is gone when this is dropped.
pub(in crate::storage) struct ImageCopy {
    /// The result of the check. Before the directory, because sled must let go of its files first.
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
        let copy = scratch.path().join("registry");
        if path.exists() {
            dirs::copy(&path, &copy)?;
        }
        let found = RealDisk.image_store(&copy, cluster).open();
        Ok(Self { found: found.map_err(|error| in_place(error, &path))?, _scratch: scratch })
    }
}

/// Names the original where an error names the copy.
fn in_place(error: StorageError, original: &Path) -> StorageError {
    match error {
        StorageError::Foreign { found, expected, .. } => {
            StorageError::Foreign { path: original.to_path_buf(), found, expected }
        }
        error @ (StorageError::Locked { .. }
        | StorageError::Damaged { .. }
        | StorageError::Refused { .. }
        | StorageError::Newer { .. }
        | StorageError::Unfit { .. }
        | StorageError::Log(_)
        | StorageError::Io(_)) => error,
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
