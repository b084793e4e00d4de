//! Background work of the log: proposes a tick when a registry deadline is due, and triggers
//! snapshots and log compaction.

use std::time::Duration;

use openraft::{Raft, async_runtime::WatchReceiver};
use tokio::sync::watch;

use super::{
    proposer::{EntryWriter, WriteError},
    writer::LocalWriter,
};
use crate::{
    base::{
        ids::Timestamp,
        limits::{LOG_ENTRIES_KEPT, SNAPSHOT_AFTER_ENTRIES, SNAPSHOT_AFTER_LOG_BYTES},
    },
    cluster::state::ticker::Ticker,
    registry::Command,
    storage::{RegistryView, StateMachine, raft_types::TypeConfig},
    telemetry::metrics::Metrics,
};

/// The delay before retrying a tick that could not be written.
const RETRY: Duration = Duration::from_millis(100);

/// How often a leader with clients writes the log time to an idle log. Nodes use the log time to
/// detect replays, and a restart or an election resets it to the time of the last entry.
const STORE_TIME_EVERY: Duration = Duration::from_secs(30);

/// How often the length of the log is checked.
const LOG_CHECK: Duration = Duration::from_secs(1);

/// The bounds of the log's length, in entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBounds {
    /// The number of entries since the last snapshot that triggers the next snapshot, provided that
    /// the log also has at least as many bytes as the last snapshot.
    pub snapshot_after_entries: u64,
    /// The number of entries that are kept although a snapshot covers them, for members that lag a
    /// little.
    pub entries_kept: u64,
}

impl Default for LogBounds {
    fn default() -> Self {
        Self { snapshot_after_entries: SNAPSHOT_AFTER_ENTRIES, entries_kept: LOG_ENTRIES_KEPT }
    }
}

impl LogBounds {
    /// Returns whether a snapshot is due. `entries` counts the entries since the last snapshot, and
    /// `bytes` is the size of the log.
    fn are_reached(self, entries: u64, bytes: u64, snapshot_bytes: u64) -> bool {
        // Wait until the log is as large as the last snapshot, so that a large registry is not
        // rewritten too often.
        let long = entries >= self.snapshot_after_entries && bytes >= snapshot_bytes;
        let large = bytes >= SNAPSHOT_AFTER_LOG_BYTES.max(2 * snapshot_bytes) && entries > 0;
        long || large
    }
}

/// Advances the log clock at each tick, so that it counts only time in which this process runs.
///
/// # Errors
/// Never; it runs until it is dropped.
pub async fn count_time(writer: LocalWriter, ticker: Ticker) -> Result<(), WriteError> {
    loop {
        ticker.next().await;
        writer.count_time();
    }
}

/// Writes a [`Command::Tick`] whenever the registry's next deadline passes and this instance leads.
///
/// # Errors
/// If raft has stopped.
pub async fn propose_ticks(
    writer: LocalWriter,
    mut deadlines: watch::Receiver<Option<Timestamp>>,
) -> Result<(), WriteError> {
    loop {
        let deadline = *deadlines.borrow_and_update();
        let now = writer.log_time();
        let wait = match (deadline, now) {
            (None, _) => None,
            (Some(deadline), Some(now)) => Some(Duration::from_millis(deadline.ms_since(now))),
            (Some(_), None) => Some(RETRY),
        };
        let due = async {
            match wait {
                Some(wait) => tokio::time::sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = due => {}
            changed = deadlines.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return Err(WriteError::stopped("the state machine is gone")),
            },
        }
        // Log time stands still while this process is paused, so the deadline may not be due yet.
        if writer.log_time() < deadline {
            continue;
        }
        match writer.write(None, vec![Command::Tick]).await {
            Ok(_) => {}
            Err(WriteError::Again(_)) => tokio::time::sleep(RETRY).await,
            Err(error @ WriteError::Stopped(_)) => return Err(error),
        }
    }
}

/// Writes a [`Command::Tick`], which stores the log time, whenever this instance leads, the
/// registry has clients, and the log has been idle for `STORE_TIME_EVERY`.
///
/// # Errors
/// If raft has stopped.
pub(in crate::cluster) async fn store_time(
    writer: LocalWriter,
    view: RegistryView,
) -> Result<(), WriteError> {
    let mut wait = STORE_TIME_EVERY;
    loop {
        tokio::time::sleep(wait).await;
        let stored = view.read(|it| (it.totals().clients > 0).then(|| it.now()));
        let idle = stored.and_then(|stored| Some(writer.log_time()?.ms_since(stored)));
        wait = STORE_TIME_EVERY.saturating_sub(Duration::from_millis(idle.unwrap_or(0)));
        if wait.is_zero() {
            wait = LOG_CHECK;
            if let Err(error @ WriteError::Stopped(_)) =
                writer.write(None, vec![Command::Tick]).await
            {
                return Err(error);
            }
        }
    }
}

/// Triggers a snapshot whenever the log has many new entries and is as large as the last snapshot,
/// or has reached both `SNAPSHOT_AFTER_LOG_BYTES` and twice that snapshot's size. openraft then
/// purges the log.
///
/// # Errors
/// If raft has stopped.
pub async fn compact_log(
    raft: Raft<TypeConfig, StateMachine>,
    bounds: LogBounds,
    metrics: Metrics,
) -> Result<(), WriteError> {
    let mut progress = raft.metrics();
    let mut asked_at = None;
    loop {
        tokio::time::sleep(LOG_CHECK).await;
        let (applied, covered) = {
            let now = progress.borrow_and_update();
            let index = |id: &Option<crate::storage::raft_types::LogId>| {
                id.as_ref().map_or(0, |id| id.index)
            };
            (index(&now.last_applied), index(&now.snapshot))
        };
        let bytes = u64::try_from(metrics.log_bytes.get()).unwrap_or(0);
        let snapshot_bytes = u64::try_from(metrics.snapshot_bytes.get()).unwrap_or(0);
        let entries = applied.saturating_sub(covered);
        if bounds.are_reached(entries, bytes, snapshot_bytes) && asked_at != Some(covered) {
            asked_at = Some(covered);
            raft.trigger().snapshot().await.map_err(WriteError::stopped)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_by_entry_count_or_by_log_size() {
        let bounds = LogBounds { snapshot_after_entries: 20, entries_kept: 10 };
        const LARGE: u64 = SNAPSHOT_AFTER_LOG_BYTES;
        for (entries, bytes, snapshot_bytes, expected) in [
            (19, 500, 0, false),
            (20, 500, 0, true),
            (20, 500, 500, true),
            (20, 499, 500, false),
            (19, LARGE - 1, 0, false),
            (19, LARGE, 0, true),
            (1, LARGE, 0, true),
            (0, LARGE, 0, false),
            (1, LARGE, LARGE / 2, true),
            (1, LARGE + 1, LARGE / 2 + 1, false),
            (1, LARGE + 2, LARGE / 2 + 1, true),
            (0, 0, 0, false),
        ] {
            let reached = bounds.are_reached(entries, bytes, snapshot_bytes);
            assert_eq!(reached, expected, "{entries} {bytes} {snapshot_bytes}");
        }
    }
}
