//! Commits single commands outside the proposer, and waits for the local replica to apply them.

use std::time::Duration;

use super::{Cluster, error::ClusterError};
use crate::{
    cluster::replication::proposer::{EntryWriter as _, WriteError, WrittenEntry},
    registry::Command,
};

const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Cluster {
    /// Waits until everything committed before this call is applied here. Returns the index of a
    /// later entry.
    pub(super) async fn catch_up(&self) -> Result<u64, ClusterError> {
        let written = self.write_with_retry(Command::Tick).await?;
        self.wait_applied(written.index).await?;
        Ok(written.index)
    }

    /// Writes an idempotent command, retrying until it is committed.
    pub(crate) async fn write_with_retry(
        &self,
        command: Command,
    ) -> Result<WrittenEntry, ClusterError> {
        loop {
            match self.router.write(None, vec![command.clone()]).await {
                Ok(written) => return Ok(written),
                Err(WriteError::Again(_)) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error @ WriteError::Stopped(_)) => return Err(error.into()),
            }
        }
    }

    /// Waits until the entry at `index` is applied here.
    pub(crate) async fn wait_applied(&self, index: u64) -> Result<(), ClusterError> {
        let applied = self.raft.wait(None).applied_index_at_least(Some(index), "caught up").await;
        applied.map(drop).map_err(ClusterError::raft)
    }
}
