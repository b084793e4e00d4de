//! The write-ahead log that stores raft's entries: segment files, and a small state file with the
//! vote, the purge position and the list of segments.
//!
//! Raft is safe only if neither the log nor the vote ever rolls back. So nothing is acknowledged
//! before it is synced, and a log that may have lost acknowledged data is refused:
//!
//! - Every header and body has a checksum, and every header includes the previous header's checksum
//!   ([`frame`]). A corrupt length cannot pass for the end of the log.
//! - The synced length is recorded twice: each frame holds the durable length at the time it was
//!   written, and the state file holds the current length ([`state`]). Only data beyond both is
//!   treated as a torn write and truncated.
//! - The state is stored in two slots, so a torn or corrupt copy loses neither vote nor list.
//! - Segments are preallocated with zeros, because a sync that does not extend the file is faster.
//!   The same two lengths distinguish those zeros from a lost frame.
//! - A segment is durable before it is listed and listed before it is used, and it is unlisted
//!   before it is deleted ([`writer`]).
//!
//! Entries that raft truncates stay in the file; a *restart* frame after them says where the log
//! continues. Purging deletes whole segments only.
//!
//! `proto-docs/internals/storage-log.md` describes the format, and what to do when a log is
//! refused. Deliberately absent: repair in place (the other instances hold the spare copies),
//! compression, and a stored commit index (raft recovers it after a restart).

mod format;
mod frame;
mod ids;
mod job;
mod log;
mod offline;
mod preallocate;
mod read;
mod recover;
mod segment;
mod state;
mod tail;
#[cfg(test)]
mod tests;
mod writer;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

pub(super) use format::WalFormat;
pub(super) use frame::Encoded;
pub(super) use ids::LogIds;
pub(super) use job::{Append, Done, Flushed, LogJob, SharedLog, thread_ended};
pub(super) use offline::OfflineLog;
pub(super) use recover::has_begun;

use self::{
    frame::{Id, SEGMENT_HEADER_BYTES, SegmentHeader},
    recover::{Recovered, log_exists, recover},
    segment::{Segment, parse_segment_name},
    state::{NEW_STATE_NAME, STATE_NAME, SavedState, StateFile},
    writer::LogWriter,
};
use super::{
    LogError,
    disk::{
        Access, Disk, files,
        stall::StallMonitor,
        worker::{self, JobQueue, WorkerThread},
    },
    fault::FaultReporter,
};
use crate::{
    base::{
        clock,
        ids::StoreId,
        log::{debug, error, warn},
        runtime,
    },
    storage::raft_types::{LogId, Vote},
    telemetry::metrics::Metrics,
};

/// The settings for opening a log.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The log's own directory.
    pub dir: PathBuf,
    /// The cluster that the instance belongs to; a log of another cluster is refused.
    pub cluster_id: [u8; 16],
    /// Whether the instance has had a log before. If so, a missing log is an error, because a new
    /// log would forget acknowledged votes and entries.
    pub expect_existing: bool,
    /// Where syncs and bytes are counted.
    pub metrics: Metrics,
    /// Where the first failed write is reported.
    pub faults: FaultReporter,
}

/// The contents of an intact log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// The last saved vote.
    pub vote: Option<Vote>,
    /// The last entry purged.
    pub purged: Option<LogId>,
    /// Index of the first entry, unless the log is empty.
    pub first: Option<u64>,
    /// The last entry, or the last purged entry if the log is empty.
    pub last: Option<LogId>,
    /// Segments in the log.
    pub segments: usize,
    /// Bytes in the log's segments.
    pub bytes: u64,
    /// The length of a torn, unacknowledged write at the end of the log. The next start truncates
    /// it.
    pub torn_bytes: u64,
    /// Whether either of the two copies in the state file is stale or damaged. The next start
    /// rewrites that copy.
    pub one_state_copy_stale: bool,
}

impl fmt::Display for LogSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.first, self.last) {
            (Some(first), Some(last)) => write!(f, "whole, entries {first} to {}", last.index)?,
            (None, Some(last)) => write!(f, "whole, no entries after {}", last.index)?,
            (_, None) => f.write_str("whole, no entries")?,
        }
        if let Some(last) = self.last {
            write!(f, " of term {}", last.committed_leader_id().term)?;
        }
        write!(f, ", {} bytes in {} segments", self.bytes, self.segments)?;
        if self.torn_bytes > 0 {
            write!(f, "; {} bytes of an interrupted write will be cut off", self.torn_bytes)?;
        }
        if self.one_state_copy_stale {
            f.write_str("; one of the two copies of its state will be written again")?;
        }
        Ok(())
    }
}

/// The log's size limits, which tests reduce.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    /// The length at which a new segment begins. Purging frees disk space in steps of this size.
    pub(super) segment_bytes: u64,
    /// How many bytes of zeros are preallocated at a time; 0 disables preallocation. It starts only
    /// once a segment has this length, so that a rarely used log stays small.
    pub(super) ahead_bytes: usize,
    /// The maximum number of segments, 16 GiB by default. The log is purged every few thousand
    /// entries, so reaching the limit means that purging has stopped. The limit also bounds the
    /// open files, and makes the segment list fit into a slot of the state file.
    pub(super) segments: usize,
    /// A frame ends once its entries have this many bytes; it is read back in one piece.
    pub(super) frame_bytes: usize,
    /// A batch of appends is written once its entries have this many bytes.
    pub(super) drain_bytes: usize,
    /// The maximum number of entries that are cached in memory, and also of unsynced entries.
    pub(super) tail_entries: usize,
    /// The maximum bytes of cached entries, and also of unsynced entries. The cache covers a few
    /// seconds of a busy cluster. A follower that lags further is served from the disk.
    pub(super) tail_bytes: usize,
    /// The bytes of log between two indexed frames. By default the index takes 16 KiB per 64 MiB.
    pub(super) mark_bytes: u64,
    /// The maximum size of an entry, far above the size of any proposal.
    pub(super) entry_bytes: usize,
    /// Bytes of entries that one step of a bounded read returns.
    pub(super) read_bytes: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            ahead_bytes: 512 << 10,
            segments: 256,
            frame_bytes: 1 << 20,
            drain_bytes: 4 << 20,
            tail_entries: 64 << 10,
            tail_bytes: 8 << 20,
            mark_bytes: 64 << 10,
            entry_bytes: 16 << 20,
            read_bytes: 4 << 20,
        }
    }
}

/// An open log and its writer. Dropping it finishes the queued jobs and stops the writer.
#[derive(Debug)]
pub(super) struct Wal {
    pub(super) shared: Arc<SharedLog>,
    /// The store id, chosen at random when the log was created.
    pub(super) store: StoreId,
    /// The writer's stall monitor.
    pub(super) pulse: StallMonitor,
    queue: Option<JobQueue<LogJob>>,
    running: WorkerThread,
}

impl Wal {
    /// Opens the log, or creates it. Opening an existing log writes nothing, so it succeeds on a
    /// full disk.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        sizes: Sizes,
    ) -> Result<Self, LogError> {
        let LogOptions { dir, cluster_id, expect_existing, metrics, faults } = options;
        if !log_exists(&*disk, &dir)? {
            if expect_existing {
                let what = "this instance has had a raft log and it is gone";
                return Err(LogError::damaged(&dir, 0, what));
            }
            create(&*disk, &dir, cluster_id, Beginning::default())?;
        }
        let recovered =
            recover(&*disk, &dir, &cluster_id, Access::Write, sizes, WalFormat::Current)?;
        let Recovered { state, state_file, seal, log, repairs } = recovered;
        // A killed process may have left the recovered data unsynced in the page cache. Sync it
        // now, because raft treats all recovered data as durable.
        log.current().file.sync()?;
        state_file.sync()?;
        disk.sync_dir(&dir)?;
        if repairs.torn_bytes > 0 {
            let (bytes, next) = (repairs.torn_bytes, log.end());
            warn!(bytes, next, "truncated a torn write at the end of the raft log");
            metrics.log_torn_bytes.inc_by(bytes);
        }
        if repairs.one_slot_stale {
            // This is normal after a kill just after a vote, because the second copy is written
            // later.
            debug!("one of the two copies of the raft log's state is damaged or stale");
        }
        metrics.log_bytes.set(i64::try_from(log.bytes()).unwrap_or(i64::MAX));
        let shared = Arc::new(SharedLog::new(log, seal));
        let store = StoreId(u128::from_be_bytes(state.store));
        let pulse = StallMonitor::default();
        let writer = LogWriter {
            disk,
            dir: dir.clone(),
            shared: Arc::clone(&shared),
            state,
            state_file,
            repairs: Some(repairs),
            sizes,
            metrics,
            faults,
            pulse: pulse.clone(),
            failed: None,
            idle_since: clock::now(),
            seen: clock::now(),
            buffer: Vec::new(),
        };
        let fault = files::failed("start the thread that writes", &dir);
        let (queue, running) = worker::start(writer, fault)?;
        Ok(Self { shared, store, pulse, queue: Some(queue), running })
    }

    /// Queues a job. If the writer has ended, the job is dropped, which answers it with an error.
    pub(super) fn send(&self, job: LogJob) {
        if let Some(queue) = &self.queue {
            // A failed send drops the job, which gives its caller an error.
            let _ = queue.send(job);
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread) = self.running.take()
            && thread.join().is_err()
        {
            error!("the thread that writes the raft log has panicked");
        }
    }
}

/// The initial state of a new log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Beginning {
    /// The initial vote.
    pub(super) vote: Option<Vote>,
    /// The entry after which the log begins, which is recorded as purged.
    pub(super) purged: Option<LogId>,
    /// The store id, if a membership has already assigned it. Otherwise a random id is chosen.
    pub(super) store: Option<StoreId>,
}

/// Replaces a log in the format of version 0.2.0 with an empty log. A call that was interrupted can
/// be repeated, and a log of the current format is never touched.
pub(super) fn replace_unversioned(
    disk: &dyn Disk,
    dir: &Path,
    cluster: Id,
    beginning: Beginning,
) -> Result<(), LogError> {
    if StateFile::open(disk, dir, Access::Read, WalFormat::Unversioned).is_ok() {
        disk.remove(&dir.join(STATE_NAME))?;
    }
    if !disk.names(dir)?.iter().any(|name| name == STATE_NAME) {
        create(disk, dir, cluster, beginning)?;
    }
    Ok(disk.sync_dir(dir)?)
}

/// Creates an empty log, and returns its store id. The state file gets its final name last, so that
/// the next start can recognise and repeat an interrupted creation.
pub(super) fn create(
    disk: &dyn Disk,
    dir: &Path,
    cluster: Id,
    beginning: Beginning,
) -> Result<StoreId, LogError> {
    let Beginning { vote, purged, store } = beginning;
    let first = purged.map_or_default(|purged| purged.index + 1);
    disk.create_dir(dir)?;
    for name in disk.names(dir)?.iter().filter(|name| parse_segment_name(name).is_some()) {
        disk.remove(&dir.join(name))?;
    }
    disk.sync_dir(dir)?;
    let store = store.map_or_else(runtime::random, |store| Ok(store.0));
    let store = store.map_err(files::failed("generate a random id for", dir))?.to_be_bytes();
    let state = SavedState {
        generation: 1,
        cluster,
        store,
        vote,
        purged,
        segments: vec![first],
        dropped: Vec::new(),
        durable: SEGMENT_HEADER_BYTES as u64,
    };
    StateFile::create(disk, dir, &state)?;
    disk.sync_dir(dir)?;
    Segment::create(disk, dir, &SegmentHeader { cluster, store, first, chain: 0 })?;
    disk.rename(&dir.join(NEW_STATE_NAME), &dir.join(STATE_NAME))?;
    disk.sync_dir(dir)?;
    Ok(StoreId(u128::from_be_bytes(store)))
}
