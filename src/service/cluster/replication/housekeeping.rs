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
    cluster::liveness::{ticker::Ticker, transfers::Transfers},
    registry::Command,
    storage::{
        RegistryView, StateMachine,
        raft_types::{LogId, TypeConfig},
    },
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
    /// little. They are purged too if the log reaches its bound in bytes.
    pub entries_kept: u64,
}

impl Default for LogBounds {
    fn default() -> Self {
        Self { snapshot_after_entries: SNAPSHOT_AFTER_ENTRIES, entries_kept: LOG_ENTRIES_KEPT }
    }
}

/// The log at one check. Indexes are 0 if there is no such entry.
#[derive(Clone, Copy, Debug, Default)]
struct LogSize {
    applied: u64,
    /// The last entry of the last snapshot.
    covered: u64,
    purged: u64,
    bytes: u64,
    snapshot_bytes: u64,
    /// Whether a snapshot is on its way between this instance and another instance.
    has_transfer: bool,
}

/// The next step that keeps the log within its bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compaction {
    Snapshot,
    /// Purges the log up to this entry. openraft waits for the followers that are being sent such
    /// entries.
    Purge(u64),
    /// As `Purge`, but those followers get a snapshot instead.
    OverduePurge(u64),
}

impl LogBounds {
    fn next_step(self, log: LogSize) -> Option<Compaction> {
        let LogSize { applied, covered, purged, bytes, snapshot_bytes, has_transfer } = log;
        let bytes_max = SNAPSHOT_AFTER_LOG_BYTES.max(2 * snapshot_bytes);
        let entries = applied.saturating_sub(covered);
        if bytes >= bytes_max {
            // The kept entries give way first. If they are large, they alone can exceed the bound,
            // and no further snapshot would help.
            return match purged < covered {
                true if bytes >= bytes_max + bytes_max / 4 => {
                    Some(Compaction::OverduePurge(covered))
                }
                true => Some(Compaction::Purge(covered)),
                false => (entries > 0).then_some(Compaction::Snapshot),
            };
        }
        let unneeded = covered.saturating_sub(self.entries_kept);
        if has_transfer {
            // The recipient will need all the entries after its snapshot. Otherwise a busy cluster
            // would send it one snapshot after another.
            None
        } else if purged < unneeded {
            Some(Compaction::Purge(unneeded))
        } else {
            // Wait until the log is as large as the last snapshot, so that a large registry is not
            // rewritten too often.
            let is_long = entries >= self.snapshot_after_entries && bytes >= snapshot_bytes;
            is_long.then_some(Compaction::Snapshot)
        }
    }
}

/// Advances the log clock at each tick, so that it counts only time in which this process runs.
///
/// # Errors
/// Never; it runs until it is dropped.
pub(crate) async fn count_time(writer: LocalWriter, ticker: Ticker) -> Result<(), WriteError> {
    loop {
        ticker.next().await;
        writer.count_time();
    }
}

/// Writes a [`Command::Tick`] whenever the registry's next deadline passes and this instance leads.
///
/// # Errors
/// If raft has stopped.
pub(crate) async fn propose_ticks(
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
/// or has reached both `SNAPSHOT_AFTER_LOG_BYTES` and twice that snapshot's size. Then purges
/// the log, with regard to the followers that are catching up.
///
/// # Errors
/// If raft has stopped.
pub(in crate::cluster) async fn compact_log(
    transfers: &Transfers,
    raft: Raft<TypeConfig, StateMachine>,
    bounds: LogBounds,
    metrics: Metrics,
) -> Result<(), WriteError> {
    let mut asked_at = None;
    loop {
        tokio::time::sleep(LOG_CHECK).await;
        let log = {
            let states = raft.metrics();
            let now = states.borrow_watched();
            let index = |id: Option<LogId>| id.map_or_default(|id| id.index);
            LogSize {
                applied: index(now.last_applied),
                covered: index(now.snapshot),
                purged: index(now.purged),
                bytes: u64::try_from(metrics.log_bytes.get()).unwrap_or(0),
                snapshot_bytes: u64::try_from(metrics.snapshot_bytes.get()).unwrap_or(0),
                has_transfer: transfers.has_unfinished_snapshot(),
            }
        };
        let step = bounds.next_step(log);
        let is_overdue = step == Some(Compaction::OverduePurge(log.covered));
        transfers.set_overdue_purge(is_overdue.then_some(log.covered));
        let asked = match step {
            Some(Compaction::Snapshot) if asked_at != Some(log.covered) => {
                asked_at = Some(log.covered);
                raft.trigger().snapshot().await
            }
            Some(Compaction::Purge(index) | Compaction::OverduePurge(index)) => {
                raft.trigger().purge_log(index).await
            }
            Some(Compaction::Snapshot) | None => Ok(()),
        };
        asked.map_err(WriteError::stopped)?;
    }
}

#[cfg(test)]
mod tests {
    use Compaction::{OverduePurge, Purge, Snapshot};

    use super::*;

    const BOUNDS: LogBounds = LogBounds { snapshot_after_entries: 20, entries_kept: 10 };
    const LARGE: u64 = SNAPSHOT_AFTER_LOG_BYTES;

    #[test]
    fn a_snapshot_is_due_by_entry_count_or_by_log_size() {
        for (applied, bytes, snapshot_bytes, expected) in [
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
            let log = LogSize { applied, bytes, snapshot_bytes, ..LogSize::default() };
            assert_eq!(BOUNDS.next_step(log), expected.then_some(Snapshot), "{log:?}");
        }
    }

    #[test]
    fn entries_are_kept_for_followers_only_while_the_log_is_within_its_bound() {
        for (applied, purged, bytes, has_transfer, expected) in [
            (101, 0, 500, false, Some(Purge(90))),
            (101, 90, LARGE - 1, false, None),
            (101, 90, LARGE, false, Some(Purge(100))),
            (101, 100, LARGE, false, Some(Snapshot)),
            (101, 0, LARGE - 1, true, None),
            (999, 90, LARGE - 1, true, None),
            (999, 90, LARGE + LARGE / 4 - 1, true, Some(Purge(100))),
            (999, 90, LARGE + LARGE / 4, true, Some(OverduePurge(100))),
        ] {
            let log =
                LogSize { applied, covered: 100, purged, bytes, snapshot_bytes: 0, has_transfer };
            assert_eq!(BOUNDS.next_step(log), expected, "{log:?}");
        }
    }
}
