//! Manages snapshot files, each a checksummed copy of the whole registry that does not depend on
//! sled.
//!
//! The raft log is purged only up to a durable snapshot, so the two together always hold
//! everything. A snapshot is written under a temporary name, synced, and renamed to
//! `snapshot/<index of its last entry>.snap`; only then are older snapshots removed. A corrupt
//! snapshot is renamed to `.bad` (at most one is kept), and a replacement is written.

mod format;
#[cfg(test)]
mod fuzz;
mod header;
mod inbox;
mod prepared;

pub(super) use format::{Contents, SnapshotFrames, has_format};
pub(super) use header::Header;
pub(super) use inbox::{SENT_AGAIN, wait_for};
pub use inbox::{SnapshotDraft, SnapshotInbox};
pub use prepared::BackupFault;
pub(crate) use prepared::PreparedSnapshot;

use std::{
    io::{self, BufReader, BufWriter, Read, Write as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use super::{
    StorageError,
    data_dir::{self, DataDir},
    disk::{
        Access, Disk, DiskFile,
        files::{self, Cursor, WritePace},
    },
    error::Unusable,
    fault::DiskFault,
};
use crate::{
    base::{ids::ClusterId, mutex},
    registry::{Dataset, Record, Registry, Serial, Table},
    storage::raft_types::SnapshotMeta,
};

/// The size of the write buffer.
const WRITE_BYTES: usize = 64 * 1024;

/// A snapshot on disk. The handle stays readable after a newer snapshot has replaced the file.
#[derive(Clone, Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    cluster: ClusterId,
    meta: SnapshotMeta,
    records: u64,
    bytes: u64,
}

impl SnapshotFile {
    /// Opens and verifies a snapshot file, whether it was written locally or received.
    pub(super) fn open(disk: &dyn Disk, path: &Path, cluster: ClusterId) -> Result<Self, Unusable> {
        let file = disk.open(path, Access::Read)?;
        let bytes = file.size()?;
        let found = format::read(&mut in_sequence(&*file)?, Some(cluster), drop)?;
        let path = path.to_path_buf();
        Ok(Self { path, file, cluster, meta: found.header.at, records: found.records, bytes })
    }

    /// Loads the registry. This is separate from `open`, so that verifying a snapshot does not need
    /// the memory for a registry.
    pub(super) fn load(&self) -> Result<Registry, Unusable> {
        load(in_sequence(&*self.file)?, Some(self.cluster)).map(|loaded| loaded.registry)
    }

    /// Loads the registry from a snapshot that `open` has verified.
    ///
    /// # Errors
    /// If the file was damaged since it was opened, or cannot be read.
    pub(super) fn restore(&self) -> Result<Registry, StorageError> {
        self.load().map_err(|unusable| unusable.refusal(&self.path, data_dir::REMEDY))
    }

    /// Returns the path that the file had when it was opened.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Fills a buffer with its bytes from an offset.
    ///
    /// # Errors
    /// If the file is too short, or the read fails.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset).map_err(io::Error::other)
    }

    /// Returns when the file was written, in seconds since 1970; 0 if the disk does not say.
    pub(super) fn written_at(&self) -> u64 {
        self.file.modified().unwrap_or(0)
    }

    /// Returns the last entry that the snapshot covers, and the membership at that entry.
    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Returns the number of records.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Returns the file's length in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// A registry that was loaded from a snapshot file.
#[derive(Debug)]
pub(super) struct LoadedSnapshot {
    /// The registry.
    pub(super) registry: Registry,
    /// The last entry that the snapshot covers, and the members at that entry.
    pub(super) at: SnapshotMeta,
    /// The checksum over the whole file.
    pub(super) check: u32,
}

/// Loads a registry from a snapshot file. If `cluster` is `None`, any cluster is accepted.
pub(super) fn load(
    mut input: impl Read,
    cluster: Option<ClusterId>,
) -> Result<LoadedSnapshot, Unusable> {
    let mut records = Table::default();
    let found = format::read(&mut input, cluster, |some| {
        records.append(some.into_iter().collect());
    })?;
    let dataset = Dataset { meta: found.header.meta, records };
    let registry =
        Registry::from_dataset(dataset).map_err(|error| Unusable::Damaged(error.to_string()))?;
    Ok(LoadedSnapshot { registry, at: found.header.at, check: found.check })
}

/// Reads and verifies a file of any cluster, passing its records on in batches. The caller must
/// discard them if an error follows.
pub(super) fn verify(
    mut input: impl Read,
    take: impl FnMut(Vec<(Serial, Record)>),
) -> Result<Contents, Unusable> {
    format::read(&mut input, None, take)
}

/// Returns a reader of a whole file.
pub(super) fn in_sequence(file: &dyn DiskFile) -> Result<impl Read, DiskFault> {
    Ok(BufReader::new(Cursor::new(file)?))
}

/// Writes a snapshot into an empty file, and returns its checksum. The caller must sync the file.
pub(super) fn fill(
    file: &dyn DiskFile,
    header: &Header,
    records: &Table<Record>,
    pace: WritePace,
) -> Result<u32, DiskFault> {
    let mut out = BufWriter::with_capacity(WRITE_BYTES, Cursor::new(file)?.paced(pace));
    format::write(&mut out, header, records)
        .and_then(|check| out.flush().map(|()| check))
        .map_err(files::failed("write", file.path()))
}

/// Returns the name of a snapshot in its data directory.
pub(super) fn path_of(directory: &Path, at: &SnapshotMeta) -> PathBuf {
    let index = at.last_log_id.map_or_default(|last| last.index);
    directory.join(format!("{index:020}.snap"))
}

/// The contents of the snapshot directory.
#[derive(Debug, Default)]
pub(super) struct SnapshotSurvey {
    /// The newest intact snapshot.
    pub(super) intact: Option<SnapshotFile>,
    /// Newer snapshots that are damaged, each with a description of the damage.
    pub(super) damaged: Vec<(PathBuf, String)>,
}

/// Verifies the snapshots of a data directory, newest first, until it finds an intact snapshot.
pub(super) fn survey(
    disk: &dyn Disk,
    data_dir: &Path,
    cluster: ClusterId,
) -> Result<SnapshotSurvey, StorageError> {
    let mut survey = SnapshotSurvey::default();
    let mut paths = files::list(disk, &data_dir::snapshot_dir(data_dir))?;
    paths.retain(|path| is_snapshot(path));
    while let Some(path) = paths.pop() {
        match SnapshotFile::open(disk, &path, cluster) {
            Ok(intact) => {
                survey.intact = Some(intact);
                break;
            }
            Err(unusable) => {
                let what = unusable.damage(&path)?;
                survey.damaged.push((path, what));
            }
        }
    }
    Ok(survey)
}

/// The snapshot directory. Clones share the handle of the current snapshot.
#[derive(Clone, Debug)]
pub(super) struct SnapshotDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cluster: ClusterId,
    /// The newest durable snapshot. Locked while files are renamed.
    current: Arc<Mutex<Option<SnapshotFile>>>,
    /// The snapshot that a backup has written, while that backup waits for Raft to take it.
    prepared: Arc<Mutex<Weak<PreparedSnapshot>>>,
}

impl SnapshotDir {
    /// Opens the directory with `current` as its current snapshot, and removes temporary files that
    /// a crash left behind.
    pub(super) fn open(dir: &DataDir, current: Option<SnapshotFile>) -> Result<Self, DiskFault> {
        let (disk, path) = (dir.snapshot_disk(), dir.snapshot_dir());
        disk.create_dir(&path)?;
        disk.sync_dir(dir.path())?;
        for leftover in files::list(&*disk, &path)? {
            if leftover.extension().is_some_and(|extension| extension == "new") {
                disk.remove(&leftover)?;
            }
        }
        let (current, prepared) = (Arc::new(Mutex::new(current)), Arc::default());
        Ok(Self { disk, path, cluster: dir.cluster_id(), current, prepared })
    }

    /// Waits for a simulated disk's write latency. Returns at once on a real disk.
    pub(super) async fn wait(&self) {
        wait_for(&*self.disk, &self.path).await;
    }

    /// Returns the newest durable snapshot.
    pub(super) fn current(&self) -> Option<SnapshotFile> {
        self.guard().clone()
    }

    /// Writes a snapshot of a registry and makes it durable. If a newer snapshot was installed
    /// meanwhile, that snapshot is returned instead.
    pub(super) fn write(
        &self,
        at: &SnapshotMeta,
        dataset: &Dataset,
    ) -> Result<SnapshotFile, DiskFault> {
        let draft = files::draft_of(&path_of(&self.path, at));
        let file = files::create_draft(&*self.disk, &draft)?;
        let header = Header { cluster: self.cluster, at: at.clone(), meta: dataset.meta.clone() };
        fill(&*file, &header, &dataset.records, WritePace::GENTLE)?;
        let records = u64::try_from(dataset.records.len()).expect("a table's length fits 64 bits");
        let bytes = file.size()?;
        let (cluster, meta) = (self.cluster, at.clone());
        self.publish(SnapshotFile { path: draft, file, cluster, meta, records, bytes })
    }

    /// Loads the registry from a received or local snapshot, and makes that snapshot current.
    pub(super) fn adopt(&self, received: &SnapshotFile) -> Result<Registry, StorageError> {
        let path = &received.path;
        let registry = received.load().map_err(|unusable| unusable.refusal(path, SENT_AGAIN))?;
        self.publish(received.clone())?;
        Ok(registry)
    }

    /// Syncs a finished draft, gives it its final name, and removes older snapshots. If the current
    /// snapshot is newer, the draft is discarded, because the log may already be purged beyond it.
    fn publish(&self, draft: SnapshotFile) -> Result<SnapshotFile, DiskFault> {
        let mut current = self.guard();
        let covered = draft.meta.last_log_id;
        if let Some(newer) = current.as_ref().filter(|is| is.meta.last_log_id > covered) {
            self.disk.remove(&draft.path)?;
            return Ok(newer.clone());
        }
        let path = path_of(&self.path, &draft.meta);
        // Sync before renaming. The log is purged up to a published snapshot, so a power cut must
        // not leave an incomplete file under the final name.
        draft.file.sync()?;
        if draft.path != path {
            files::rename(&*self.disk, &draft.path, &path)?;
        }
        let published = SnapshotFile { path: path.clone(), ..draft };
        *current = Some(published.clone());
        for other in files::list(&*self.disk, &self.path)? {
            if is_snapshot(&other) && other < path {
                self.disk.remove(&other)?;
            }
        }
        Ok(published)
    }

    /// Locks the handle of the current snapshot. The handle is always consistent, so a poisoned
    /// lock is harmless.
    fn guard(&self) -> MutexGuard<'_, Option<SnapshotFile>> {
        mutex::lock(&self.current)
    }
}

/// Moves a damaged snapshot aside for inspection. Only the latest damaged snapshot is kept.
pub(super) fn set_aside(disk: &dyn Disk, path: &Path) -> Result<PathBuf, DiskFault> {
    for old in files::list(disk, files::parent(path))? {
        if old.extension().is_some_and(|extension| extension == "bad") {
            disk.remove(&old)?;
        }
    }
    let aside = path.with_extension("snap.bad");
    files::rename(disk, path, &aside)?;
    Ok(aside)
}

/// Returns whether a path has the name of a finished snapshot.
pub(super) fn is_snapshot(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "snap")
}
