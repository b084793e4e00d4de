//! Writes the snapshot for a backup, before Raft is asked for it.
//!
//! openraft stops for good if it fails to build a snapshot, and an operator's request must not
//! cause that. So a backup *prepares* the file itself, where a failure costs only the backup, and
//! Raft's next build merely publishes it. The file must not fill the disk either, because the next
//! write of the log would then fail.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use super::{Header, SnapshotDir, SnapshotFile, WRITE_BYTES, format};
use crate::{
    base::{clock, log, mutex, runtime::spawn_blocking},
    platform,
    registry::Dataset,
    storage::{
        disk::{
            Disk, DiskFile,
            files::{self, Cursor, WritePace},
        },
        fault::DiskFault,
        raft_types::SnapshotMeta,
    },
};

/// The free space that a backup must leave for the raft log. It must also leave as much again as it
/// takes, for Raft's next snapshot, or for an operator who saves the backup on the same disk.
const RESERVE_BYTES: u64 = 64 * 1024 * 1024;

/// Numbers the files, because an abandoned backup may still be ending when the next one begins.
static NEXT_FILE: AtomicU64 = AtomicU64::new(0);

/// Why a backup's file was not written.
#[derive(Debug, thiserror::Error)]
pub enum BackupFault {
    /// The file would leave too little space.
    #[error("only {free} bytes of disk space are free, too few for a backup")]
    NoSpace {
        /// The bytes that are free without the file.
        free: u64,
    },
    /// The disk has refused an operation.
    #[error("the backup cannot be written: {0}")]
    Disk(#[from] DiskFault),
}

/// A complete and synced snapshot under a temporary name. Dropping it removes the file, unless that
/// has been published.
#[derive(Debug)]
pub(crate) struct PreparedSnapshot {
    file: SnapshotFile,
    /// When writing began.
    pub(in crate::storage) began: Instant,
    _removal: RemovedOnDrop,
}

/// Removes a temporary name on drop. After a crash, [`SnapshotDir::open`] removes it.
#[derive(Debug)]
struct RemovedOnDrop {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Drop for RemovedOnDrop {
    fn drop(&mut self) {
        if let Err(fault) = self.disk.remove(&self.path) {
            log::warn!(%fault, "the file of a backup is left behind until the next start");
        }
    }
}

impl SnapshotDir {
    /// Writes a snapshot, and offers it to Raft's next build for as long as the result is held.
    /// Dropping the future ends the write.
    pub(in crate::storage) async fn prepare(
        &self,
        at: SnapshotMeta,
        dataset: Dataset,
    ) -> Result<Arc<PreparedSnapshot>, BackupFault> {
        let (dir, wanted) = (self.clone(), Arc::new(()));
        let is_wanted = Arc::downgrade(&wanted);
        // If the free space is unknown, a full disk still fails the write.
        let free = |path: &Path| platform::disk::size(path).ok().map(|disk| disk.free);
        self.wait().await;
        let written =
            spawn_blocking(move || dir.write_within(at, &dataset, &free, is_wanted)).await;
        written.map_err(files::failed("write into", &self.path))?
    }

    /// Writes the file while `is_wanted` is alive, and while `free` reports enough space.
    pub(in crate::storage) fn write_within(
        &self,
        at: SnapshotMeta,
        dataset: &Dataset,
        free: &dyn Fn(&Path) -> Option<u64>,
        is_wanted: Weak<()>,
    ) -> Result<Arc<PreparedSnapshot>, BackupFault> {
        let (began, number) = (clock::now(), NEXT_FILE.fetch_add(1, Ordering::Relaxed));
        let path = files::draft_of(&self.path.join(format!("backup-{number}")));
        let removal = RemovedOnDrop { disk: Arc::clone(&self.disk), path: path.clone() };
        let file = files::create_draft(&*self.disk, &path)?;
        let header = Header { cluster: self.cluster, at, meta: dataset.meta.clone() };
        let mut out = SpaceGuard {
            cursor: Cursor::new(&*file)?.paced(WritePace::GENTLE),
            free: &|| free(&self.path),
            is_wanted,
            written: 0,
            shortage: None,
        };
        if let Err(error) = format::write(&mut out, &header, &dataset.records) {
            return Err(match out.shortage {
                Some(free) => BackupFault::NoSpace { free },
                None => files::failed("write", &path)(error).into(),
            });
        }
        let (bytes, records) = (out.written, dataset.records.len() as u64);
        // Some file systems report a lack of space only now.
        file.sync()?;
        let (cluster, meta) = (self.cluster, header.at);
        let file = SnapshotFile { path, file, cluster, meta, records, bytes };
        let prepared = Arc::new(PreparedSnapshot { file, began, _removal: removal });
        *mutex::lock(&self.prepared) = Arc::downgrade(&prepared);
        Ok(prepared)
    }

    /// Returns the prepared snapshot, if there is one and it is newer than the current snapshot.
    pub(in crate::storage) fn take_prepared(&self) -> Option<Arc<PreparedSnapshot>> {
        let prepared = std::mem::take(&mut *mutex::lock(&self.prepared)).upgrade()?;
        let covered = self.current().and_then(|current| current.meta.last_log_id);
        (prepared.file.meta.last_log_id > covered).then_some(prepared)
    }

    /// Makes a prepared snapshot current, as [`Self::write`] does with its own file.
    pub(in crate::storage) fn publish_prepared(
        &self,
        prepared: &PreparedSnapshot,
    ) -> Result<SnapshotFile, DiskFault> {
        self.publish(prepared.file.clone())
    }
}

/// Measures the free space before each write. One measurement at the start would not do: the file's
/// size is not known yet, and other programs may use the disk meanwhile.
struct SpaceGuard<'a> {
    cursor: Cursor<&'a dyn DiskFile>,
    free: &'a dyn Fn() -> Option<u64>,
    is_wanted: Weak<()>,
    written: u64,
    /// If a write was refused, the space that is free without the file.
    shortage: Option<u64>,
}

impl Write for SpaceGuard<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_wanted.strong_count() == 0 {
            return Err(io::Error::other("the backup was abandoned"));
        }
        let bytes = &bytes[..bytes.len().min(WRITE_BYTES)];
        let size = self.written + bytes.len() as u64;
        let free = (self.free)().map(|free| free.saturating_add(self.written));
        self.shortage = free.filter(|free| *free < 2 * size + RESERVE_BYTES);
        if self.shortage.is_some() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.cursor.write_all(bytes)?;
        self.written = size;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.cursor.flush()
    }
}
