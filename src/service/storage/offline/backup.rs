//! Writes the registry to a backup file, from which a new cluster can be bootstrapped. The format
//! is that of a snapshot. A running instance streams a snapshot ([`BackupDraft`] receives it); for
//! a stopped instance this module builds it from the data directory.
//!
//! An offline backup includes *every* entry of the raft log, even entries not known to be
//! committed. Such an entry may have been acknowledged to a client, and after the loss of a quorum
//! nobody can tell. If it was not, raft would have been free to commit it anyway.

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    check::{self, Held, ImageCopy},
    count::RecordCount,
    scratch::Scratch,
};
use crate::{
    platform,
    registry::{Registry, Rules},
    storage::{
        StorageError,
        contradictions::{contradiction, other_store},
        data_dir::{self, Identity},
        disk::{Access, Disk as _, DiskFile, files},
        error::Unusable,
        fault::DiskFault,
        image_store::{FoundImage, Intact},
        legacy,
        log_store::LogStore,
        raft_types::SnapshotMeta,
        real_disk::RealDisk,
        snapshot::{self, Contents, SnapshotSurvey},
        state_machine::{apply_to, check_entry},
    },
};

/// The contents of a backup. [`fmt::Display`] prints them on one line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The index of the last entry in the backup.
    pub applied: Option<u64>,
    /// The number of clients, including clients that are cut off from their chain.
    pub clients: u64,
    /// The number of links, including links between clients that are cut off.
    pub links: u64,
    /// The checksum of the whole file.
    pub check: u32,
}

impl Backup {
    pub(in crate::storage) fn new(registry: &Registry, at: &SnapshotMeta, check: u32) -> Self {
        Self::of(RecordCount::of(registry), at, check)
    }

    fn of(RecordCount { clients, links }: RecordCount, at: &SnapshotMeta, check: u32) -> Self {
        Self { applied: at.last_log_id.map(|last| last.index), clients, links, check }
    }

    /// Verifies a backup, and counts its clients and links. The records are streamed, because the
    /// file may be larger than memory.
    fn survey(file: &dyn DiskFile) -> Result<Self, Unusable> {
        // An instance of version 0.2.0 may have sent the backup.
        let (is_old, input) = legacy::is_old_backup(snapshot::in_sequence(file)?)?;
        if is_old {
            let old = legacy::load_backup(input)?;
            return Ok(Self::new(&old.registry, &old.at, old.check));
        }
        let mut count = RecordCount::default();
        let Contents { header, check, .. } = snapshot::verify(input, |records| {
            records.iter().for_each(|(_, record)| count.add(record));
        })?;
        Ok(Self::of(count, &header.at, check))
    }
}

impl fmt::Display for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.applied {
            Some(entry) => write!(f, "entries through {entry}, ")?,
            None => f.write_str("no entries, ")?,
        }
        let Self { clients, links, check, .. } = self;
        write!(f, "{clients} clients, {links} links, checksum {check:08x}")
    }
}

/// A backup that is being written to a temporary file. The file gets its final name once it is
/// complete, synced and verified. Dropping an unfinished draft removes the file.
#[derive(Debug)]
pub struct BackupDraft {
    to: PathBuf,
    draft: Scratch,
    file: Arc<dyn DiskFile>,
    bytes: u64,
}

impl BackupDraft {
    /// Creates the temporary file, which `finish` renames to `to`.
    ///
    /// # Errors
    /// If `to` is there already, or the disk fails.
    pub fn create(to: &Path) -> Result<Self, StorageError> {
        refuse_existing(to)?;
        let mut name = to.as_os_str().to_owned();
        name.push(format!(".{}.new", std::process::id()));
        let create = |path: &Path| files::create_new(&RealDisk, path);
        let (draft, file) = Scratch::make(PathBuf::from(name), create).map_err(|error| {
            if let StorageError::Io(fault) = error { naming(to)(fault) } else { error }
        })?;
        Ok(Self { to: to.to_path_buf(), draft, file, bytes: 0 })
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        self.file.write_at(bytes, self.bytes).map_err(naming(&self.to))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Syncs the file, verifies it by reading it back, and gives it its final name.
    ///
    /// # Errors
    /// If the backup is damaged, the target was created meanwhile, or the disk fails.
    pub fn finish(self) -> Result<Backup, StorageError> {
        self.file.sync().map_err(naming(&self.to))?;
        let file = RealDisk.open(self.draft.path(), Access::Read)?;
        let way_out = "it was corrupted in transit and was discarded; repeat the command";
        let found = Backup::survey(&*file).map_err(|bad| bad.refusal(&self.to, way_out))?;
        rename_new(self.draft.path(), &self.to)?;
        Ok(found)
    }
}

/// Returns a function that makes a fault of the temporary file name the file that the user asked
/// for.
fn naming(to: &Path) -> impl FnOnce(DiskFault) -> StorageError {
    move |fault| DiskFault { path: to.to_path_buf(), ..fault }.into()
}

/// Fails if `path` exists.
fn refuse_existing(path: &Path) -> Result<(), StorageError> {
    match fs::symlink_metadata(path) {
        Ok(_) => Err(files::is_there(path)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(files::failed("read", path)(error).into()),
    }
}

/// Renames a file without overwriting `to`, and syncs the directory.
fn rename_new(from: &Path, to: &Path) -> Result<(), StorageError> {
    match platform::files::rename_new(from, to) {
        Ok(true) => {}
        // Some file systems, especially network file systems, cannot check and rename atomically.
        Ok(false) => {
            refuse_existing(to)?;
            RealDisk.rename(from, to)?;
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(files::is_there(to));
        }
        Err(error) => return Err(files::failed("rename", from)(error).into()),
    }
    Ok(RealDisk.sync_dir(files::parent(to))?)
}

/// Writes the registry of a stopped instance into a new file, and changes nothing in its data
/// directory.
///
/// # Errors
/// If a process uses the directory, its registry cannot be restored, or the file is there already.
pub fn backup(data_dir: &Path, to: &Path) -> Result<Backup, StorageError> {
    let (_lock, held) = check::hold(data_dir)?;
    let draft = BackupDraft::create(to)?;
    let (cluster, (registry, at)) = match held {
        Held::Current(identity) => (identity.cluster, load_registry(data_dir, identity)?),
        Held::Legacy(old) => {
            let at = SnapshotMeta { last_log_id: old.last(), ..SnapshotMeta::default() };
            (old.identity.cluster, (old.into_registry()?, at))
        }
    };
    let dataset = registry.dataset();
    let header = snapshot::Header { cluster, at, meta: dataset.meta.clone() };
    snapshot::fill(&*draft.file, &header, &dataset.records, files::WritePace::FULL)
        .map_err(naming(to))?;
    draft.finish()
}

/// Writes the export file for migrating a cluster of version 0.2.0, without changing the data
/// directories. Also returns the directory whose log was chosen.
pub fn export_legacy(data_dirs: &[PathBuf], to: &Path) -> Result<(Backup, PathBuf), StorageError> {
    let draft = BackupDraft::create(to)?;
    let (header, image, from) = legacy::export(&RealDisk, data_dirs)?;
    snapshot::fill(&*draft.file, &header, &image.records, files::WritePace::FULL)
        .map_err(naming(to))?;
    Ok((draft.finish()?, from))
}

/// Loads the image or the snapshot, whichever is newer, and applies the rest of the log.
fn load_registry(
    data_dir: &Path,
    identity: Identity,
) -> Result<(Registry, SnapshotMeta), StorageError> {
    let log_dir = data_dir::raft_dir(data_dir);
    let log = LogStore::open_offline(&RealDisk, &log_dir, identity.log_id())?;
    let (mut registry, mut at) = match ImageCopy::open(data_dir, identity.seal)?.found {
        FoundImage::Intact(intact) => {
            let Intact { registry, at, .. } = *intact;
            (registry, at)
        }
        FoundImage::Absent | FoundImage::Damaged(_) | FoundImage::Hung => <_>::default(),
    };
    let SnapshotSurvey { intact, .. } = snapshot::survey(&RealDisk, data_dir, identity.cluster)?;
    if let Some(file) = intact.filter(|file| file.meta().last_log_id > at.last_log_id) {
        registry = file.restore()?;
        at = file.meta().clone();
    }
    let wrong = || at.last_log_id.and_then(|at| contradiction(at, log.id_at(at.index)));
    if let Some(what) = other_store(identity, [&at], Some(log.store())).or_else(wrong) {
        let (path, way_out) = (data_dir.to_path_buf(), data_dir::REMEDY);
        return Err(StorageError::Damaged { path, what, way_out });
    }
    let purged = log.summary().purged.map(|purged| purged.index);
    if at.last_log_id.map(|last| last.index) < purged {
        return Err(StorageError::Damaged {
            path: log_dir,
            what: format!(
                "it begins after entry {}, and neither image nor snapshot reach so far",
                purged.unwrap_or_default()
            ),
            way_out: data_dir::REMEDY,
        });
    }
    let next = at.last_log_id.map_or_default(|last| last.index + 1);
    let mut newer = None;
    log.for_each(next, |entry| {
        newer = newer.or_else(|| check_entry(&entry, Rules::NEWEST).err());
        if newer.is_none() {
            // Nobody receives the effects.
            apply_to(&mut registry, &mut at, entry);
            registry.take_changed();
        }
    })?;
    match newer {
        Some(newer) => Err(StorageError::Newer { path: log_dir, newer }),
        None => Ok((registry, at)),
    }
}
