//! Stores snapshots received from other instances. Each goes into a temporary file that is verified
//! before raft installs it. Leftovers are removed at the next start at the latest.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use super::SnapshotFile;
use crate::{
    base::{
        ids::{ClusterId, InstanceId},
        runtime::spawn_blocking,
    },
    storage::{
        StorageError,
        data_dir::DataDir,
        disk::{Disk, DiskFile, files},
    },
};

/// The remedy for a snapshot that arrives corrupt.
pub(in crate::storage) const SENT_AGAIN: &str = "it was discarded; the sender will retry";

/// The space for a new image, as a multiple of its snapshot. An image usually takes 1.7 to 2.6
/// times as much, because sled rewrites its pages as they grow. Small, scattered records take more.
const IMAGE_FACTOR: u64 = 4;

/// The space for sled's first segments, and for the log to continue.
const RESERVE_BYTES: u64 = 8 << 20;

/// Receives the snapshots of other instances.
#[derive(Clone, Debug)]
pub struct SnapshotInbox {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    cluster: ClusterId,
    /// Counts the drafts, so that each has a name of its own.
    count: Arc<AtomicU64>,
}

impl SnapshotInbox {
    /// Returns the inbox of a data directory.
    pub(in crate::storage) fn of(dir: &DataDir) -> Self {
        let (disk, cluster) = (dir.snapshot_disk(), dir.cluster_id());
        Self { disk, dir: dir.snapshot_dir(), cluster, count: Arc::default() }
    }

    /// Returns the directory of snapshots.
    pub(in crate::storage) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the disk space that installing a snapshot of this size takes: for its file, for the
    /// image that sled builds from it, and for the entries that follow.
    pub(crate) fn space_needed(bytes: u64) -> u64 {
        bytes * (1 + IMAGE_FACTOR) + RESERVE_BYTES
    }

    /// Creates a temporary file for a snapshot from `peer`. The file is in the snapshot directory,
    /// so that it can be renamed into place.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn begin(&self, peer: InstanceId) -> io::Result<SnapshotDraft> {
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("from-{}-{number}.new", peer.0));
        let inbox = self.clone();
        self.in_background(move || {
            let file = inbox.disk.create(&path).map_err(io::Error::other)?;
            Ok(SnapshotDraft { inbox, path, file, bytes: 0, synced: 0 })
        })
        .await
    }

    /// Runs work on a file on a thread that may block.
    async fn in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        wait_for(&*self.disk, &self.dir).await;
        spawn_blocking(work).await?
    }
}

/// A snapshot that is being received. Dropping the draft removes its file, unless it was renamed.
pub struct SnapshotDraft {
    inbox: SnapshotInbox,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    bytes: u64,
    synced: u64,
}

impl SnapshotDraft {
    /// Returns the length of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends bytes to the file.
    ///
    /// # Errors
    /// If the disk fails or is full.
    pub async fn write(mut self, chunk: Vec<u8>) -> io::Result<Self> {
        let inbox = self.inbox.clone();
        let written = inbox.in_background(move || {
            self.file.write_at(&chunk, self.bytes).map_err(io::Error::other)?;
            self.bytes += chunk.len() as u64;
            if self.bytes - self.synced >= files::WritePace::FULL.bytes {
                self.file.sync().map_err(io::Error::other)?;
                self.synced = self.bytes;
            }
            Ok(self)
        });
        written.await
    }

    /// Verifies the whole file, so that a damaged snapshot never reaches openraft. Keep the draft
    /// until openraft has finished with the file.
    ///
    /// # Errors
    /// If the snapshot is damaged, belongs to another cluster, or cannot be read.
    pub async fn check(&self) -> Result<SnapshotFile, StorageError> {
        let (inbox, path) = (self.inbox.clone(), self.path.clone());
        let checked = spawn_blocking(move || {
            let opened = SnapshotFile::open(&*inbox.disk, &path, inbox.cluster);
            opened.map_err(|unusable| unusable.refusal(&path, SENT_AGAIN))
        });
        checked.await.map_err(files::failed("check", &self.path))?
    }
}

impl Drop for SnapshotDraft {
    fn drop(&mut self) {
        // An installed snapshot was already renamed. If the removal fails, the next start removes
        // the file.
        let _ = self.inbox.disk.remove(&self.path);
    }
}

impl fmt::Debug for SnapshotDraft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotDraft").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Waits for a simulated disk's write latency. Returns at once on a real disk.
pub(in crate::storage) async fn wait_for(disk: &dyn Disk, dir: &Path) {
    if let Some(pause) = disk.pause(dir) {
        pause.await;
    }
}
