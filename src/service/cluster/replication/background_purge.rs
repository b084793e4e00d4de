//! Limits Raft's wait for a purge of the log, so that a slower purge finishes in the background.
//!
//! openraft's core task waits for a purge, and sends no heartbeats meanwhile. A purge takes several
//! syncs, so on a slow disk every compaction would cost the leader its leadership.

use std::{io, time::Duration};

use openraft::{
    LogState, OptionalSend,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::time::timeout;

use crate::storage::raft_types::{Entry, LogId, TypeConfig, Vote};

/// How long Raft waits for a purge that can finish without it.
const PURGE_WAIT: Duration = Duration::from_millis(100);

/// A log whose slow purges finish in the background.
pub(crate) struct BackgroundPurge<L>(pub(crate) L);

impl<L: RaftLogStorage<TypeConfig>> RaftLogStorage<TypeConfig> for BackgroundPurge<L> {
    type LogReader = L::LogReader;

    /// The log's writer thread carries out its jobs in order, whether or not their callers wait,
    /// and a failed job ends the instance. If a crash comes first, the log only keeps more entries.
    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        let last = self.0.get_log_state().await?.last_log_id;
        if last.is_none_or(|last| last.index <= log_id.index) {
            // The purge empties the log, which then restarts after a snapshot. The next append
            // depends on that, so wait for the purge to finish.
            return self.0.purge(log_id).await;
        }
        timeout(PURGE_WAIT, self.0.purge(log_id)).await.unwrap_or(Ok(()))
    }

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.0.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.0.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        self.0.read_committed().await
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.0.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.0.truncate_after(last_log_id).await
    }
}
