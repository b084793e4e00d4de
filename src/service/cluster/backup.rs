//! Online backup: a snapshot of the registry, taken while the cluster serves. The instance first
//! applies everything that has been committed, so the file reflects every response sent to a client
//! before the backup was requested. Writes are not blocked.

use std::time::Duration;

use tokio::time::timeout;

use super::{Cluster, error::ClusterError};
use crate::storage::{BackupFault, SnapshotFile, raft_types::TypeConfig};

/// How long to wait for a leader, and for its committed entries to be applied here.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long writing the file may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

/// When to trigger a snapshot again; Raft ignores a trigger while it is building a snapshot.
const TRIGGER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// This instance may lack committed entries.
    #[error(
        "this instance cannot catch up with the log: the cluster has no leader, or this instance \
         lags far behind it; retry when a majority of the voters is running, or stop the instance \
         and back up its data directory with --data-dir"
    )]
    Behind,
    /// This replica has diverged, or may have.
    #[error("{0}; until then ask another instance for a backup")]
    Unfit(String),
    /// This instance's disk cannot take the file.
    #[error(
        "{0}; free some space on this instance's disk, or repair it; until then ask another \
         instance for a backup"
    )]
    Disk(#[from] BackupFault),
    /// The file was not written in time.
    #[error("the snapshot was not written in time; the disk of this instance may be too slow")]
    Late,
    /// Raft has stopped.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl Cluster {
    /// Returns a snapshot that reflects every response sent to a client before this call.
    ///
    /// # Errors
    /// If this replica has or may have diverged, it cannot catch up with a leader in time, its disk
    /// cannot take the snapshot in time or at all, or Raft has stopped.
    pub async fn backup(&self) -> Result<SnapshotFile, BackupError> {
        // A backup of a diverged replica would preserve the damage.
        if let Some(why) = self.divergence().borrow().trouble() {
            return Err(BackupError::Unfit(why));
        }
        let caught_up = timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        let entry = caught_up.map_err(|_| BackupError::Behind)??;
        let write = async {
            // Raft takes the file only while it is held.
            let _held = self.view().prepare_snapshot().await?;
            Ok(self.snapshot_of(entry).await?)
        };
        timeout(WRITE_TIMEOUT, write).await.map_err(|_| BackupError::Late)?
    }

    /// Returns a snapshot that covers `entry`, which must be applied here.
    async fn snapshot_of(&self, entry: u64) -> Result<SnapshotFile, ClusterError> {
        loop {
            let newest = self.raft.get_snapshot().await.map_err(ClusterError::raft)?;
            let covers = |at: Option<u64>| at >= Some(entry);
            if let Some(newest) = newest
                && covers(newest.meta.last_log_id.map(|last| last.index))
            {
                return Ok(newest.snapshot);
            }
            let asked = self.raft.trigger().snapshot().await;
            asked.map_err(ClusterError::raft)?;
            let raft = self.raft.wait(Some(TRIGGER_RETRY_DELAY));
            let is_written = |now: &openraft::RaftMetrics<TypeConfig>| {
                covers(now.snapshot.as_ref().map(|last| last.index))
            };
            // If Raft has stopped, the next call reports it.
            drop(raft.metrics(is_written, "a backup's snapshot").await);
        }
    }
}
