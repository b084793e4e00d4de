//! Online backup: a snapshot of the registry, taken while the cluster serves. The instance first
//! applies everything that has been committed, so the file reflects every response sent to a client
//! before the backup was requested. Writes are not blocked.

use std::time::Duration;

use tokio::time::timeout;

use super::{Cluster, error::ClusterError};
use crate::storage::{BackupFault, SnapshotFile};

/// How long to wait for a leader, and for its committed entries to be applied here.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long writing the file may take.
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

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
    /// This replica has diverged, or may have, or its disk cannot take the file.
    #[error("{0}; until then ask another instance for a backup")]
    Unfit(String),
    /// The file was not written in time.
    #[error("the snapshot was not written in time; the disk of this instance may be too slow")]
    Late,
    /// Raft has stopped.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

impl Cluster {
    /// Returns a snapshot that reflects every response sent to a client before this call. Its file
    /// is removed when the snapshot is dropped.
    ///
    /// # Errors
    /// If this replica has or may have diverged, it cannot catch up with a leader in time, its disk
    /// cannot take the snapshot in time or at all, or Raft has stopped.
    pub async fn backup(&self) -> Result<SnapshotFile, BackupError> {
        self.try_backup().await?.map_err(BackupError::of_disk)
    }

    /// Like [`Self::backup`], but returns the disk's refusal separately. [`BackupError`] is
    /// released without a variant for it.
    pub(crate) async fn try_backup(
        &self,
    ) -> Result<Result<SnapshotFile, BackupFault>, BackupError> {
        // A backup of a diverged replica would preserve the damage.
        if let Some(why) = self.divergence().borrow().trouble() {
            return Err(BackupError::Unfit(why));
        }
        let caught_up = timeout(CATCH_UP_TIMEOUT, self.catch_up()).await;
        caught_up.map_err(|_| BackupError::Behind)??;
        timeout(WRITE_TIMEOUT, self.view().write_backup()).await.map_err(|_| BackupError::Late)
    }
}

impl BackupError {
    pub(crate) fn of_disk(fault: BackupFault) -> Self {
        Self::Unfit(format!("{fault}; free some space on this instance's disk, or repair it"))
    }
}
