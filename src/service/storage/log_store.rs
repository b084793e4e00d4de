//! Implements openraft's log storage on top of the write-ahead log ([`super::wal`]).
//!
//! `append` returns once the entries are readable, and a callback tells openraft when they are
//! durable. It blocks only when unsynced entries exceed their memory budget. Saving a vote,
//! truncating and purging return once durable.

use std::{
    fmt::Debug,
    io, mem,
    ops::{Bound, RangeBounds},
    path::Path,
    sync::Arc,
};

use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::oneshot;

pub use super::wal::{LogOptions, LogSummary};
use super::{
    LogError,
    disk::{Disk, stall::StallMonitor},
    fault::{DataFault, DiskFault, FaultReporter},
    guard::LogGuard,
    real_disk::RealDisk,
    wal::{
        self, Append, Beginning, Done, Encoded, Flushed, LogIds, LogJob, OfflineLog, SharedLog,
        Sizes, Wal,
    },
};
use crate::{
    base::{codec, ids::StoreId, limits::TRANSFER_STEP_BYTES, log, runtime::spawn_blocking},
    storage::{
        raft_codec::RaftCodec as _,
        raft_types::{Entry, LogId, TypeConfig, Vote},
    },
};

/// The raft log and the vote of one instance.
#[derive(Debug)]
pub struct LogStore {
    wal: Wal,
    reader: LogReader,
    guard: LogGuard,
    /// The encoding of the current entry; the buffer is reused.
    bytes: Vec<u8>,
}

/// Reads the log concurrently with its writer. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct LogReader {
    shared: Arc<SharedLog>,
    faults: FaultReporter,
    sizes: Sizes,
}

impl LogStore {
    /// Opens the log in its directory, or creates it there.
    ///
    /// # Errors
    /// [`LogError::Damaged`] if anything that was acknowledged may be missing, or if the files
    /// belong to another instance; [`LogError::Io`] if the disk fails.
    pub fn open(options: LogOptions) -> Result<Self, LogError> {
        Self::open_on(Arc::new(RealDisk), options, Sizes::default())
    }

    /// Verifies a log without changing it, and returns a summary of its contents. The checks are
    /// the same as in [`Self::open`].
    ///
    /// # Errors
    /// If the log is missing, is damaged, belongs to another cluster, or cannot be read.
    pub fn check(dir: &Path, cluster_id: [u8; 16]) -> Result<LogSummary, LogError> {
        Self::check_on(&RealDisk, dir, cluster_id)
    }

    /// Verifies a log without changing it, and returns a summary. `disk` may be simulated.
    ///
    /// # Errors
    /// If the log is missing, is damaged, belongs to another cluster, or cannot be read.
    pub fn check_on(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: [u8; 16],
    ) -> Result<LogSummary, LogError> {
        Ok(Self::open_offline(disk, dir, cluster_id)?.summary())
    }

    /// Returns whether an existing log has never stored a vote or an entry.
    pub(super) fn is_blank(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: [u8; 16],
    ) -> Result<bool, LogError> {
        // This runs at every start, so avoid scanning the entries if a saved vote or purge position
        // already shows that the log was used.
        if wal::has_begun(disk, dir)? {
            return Ok(false);
        }
        Ok(Self::check_on(disk, dir, cluster_id)?.last.is_none())
    }

    /// Opens and verifies a log, read-only.
    pub(super) fn open_offline(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: [u8; 16],
    ) -> Result<OfflineLog, LogError> {
        OfflineLog::open(disk, dir, cluster_id)
    }

    /// Creates an empty log that begins after `purged` and holds `vote`. Returns its store id.
    pub(super) fn found(
        disk: &dyn Disk,
        dir: &Path,
        cluster_id: [u8; 16],
        vote: Vote,
        purged: Option<LogId>,
    ) -> Result<StoreId, LogError> {
        wal::create(disk, dir, cluster_id, Beginning { vote: Some(vote), purged, store: None })
    }

    /// Returns the last entry purged.
    pub fn purged(&self) -> Option<LogId> {
        self.reader.shared.lock().purged
    }

    /// Returns the last entry, or the last purged entry if the log is empty.
    pub fn last(&self) -> Option<LogId> {
        self.reader.shared.lock().last
    }

    /// The last saved vote.
    #[cfg(test)]
    pub(super) fn vote(&self) -> Option<Vote> {
        self.reader.shared.lock().vote
    }

    /// Returns the store id, which was chosen at random when the log was created.
    pub fn store(&self) -> StoreId {
        self.wal.store
    }

    /// Returns the stall monitor of the log's writer thread.
    pub fn pulse(&self) -> StallMonitor {
        self.wal.pulse.clone()
    }

    pub(super) fn open_on(
        disk: Arc<dyn Disk>,
        options: LogOptions,
        sizes: Sizes,
    ) -> Result<Self, LogError> {
        let faults = options.faults.clone();
        let wal = Wal::open(disk, options, sizes)?;
        let guard = LogGuard::new(Arc::clone(&wal.shared), wal.store, faults.clone());
        let reader = LogReader { shared: Arc::clone(&wal.shared), faults, sizes };
        Ok(Self { wal, reader, guard, bytes: Vec::new() })
    }

    /// Returns the guard of this log, to be shared with the state machine that applies its entries.
    pub fn guard(&self) -> LogGuard {
        self.guard.clone()
    }

    /// Reports an operation that contradicts an applied entry, which stops the instance.
    fn refuse(&self, fault: DataFault) -> io::Error {
        log::error!(%fault, "the raft log refuses an operation");
        self.reader.faults.report(fault)
    }

    /// Sends a job to the writer, and waits until its result is durable.
    async fn execute(&self, job: impl FnOnce(Done) -> LogJob) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.wal.send(job(done));
        result.await.unwrap_or_else(|_| Err(wal::thread_ended()))
    }

    /// Waits until the unsynced entries are below their memory budget.
    async fn room(&self) -> io::Result<()> {
        loop {
            {
                let log = self.reader.shared.lock();
                if log.broken {
                    return Err(wal::thread_ended());
                }
                if log.has_room() {
                    return Ok(());
                }
            }
            // No wakeup is lost: `Notify` stores one permit, and only one append waits at a time.
            self.reader.shared.room.notified().await;
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let log = self.reader.shared.lock();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.reader.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.execute(|done| LogJob::Vote(*vote, done)).await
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
        let flushed = Flushed::new(callback);
        let encoded = encode(entries, self.reader.sizes.entry_bytes, &mut self.bytes)?;
        self.room().await?;
        let Some((first_id, last)) = encoded.span else {
            let first = self.reader.shared.lock().end();
            self.wal.send(LogJob::Append(Append { first, entries: Vec::new(), flushed }));
            return Ok(());
        };
        let first = first_id.index;
        self.guard.check_append(first_id).map_err(|fault| self.refuse(fault))?;
        let (end, may_begin_here) = {
            let log = self.reader.shared.lock();
            (log.end(), log.may_begin_anywhere())
        };
        if first != end && !may_begin_here {
            let text = format!("entries from {first} on do not follow a log that ends at {end}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        if first != end {
            self.execute(|done| LogJob::Begin(first, done)).await?;
        }
        self.reader.shared.lock().append(&encoded.entries, &encoded.ids, last);
        self.wal.send(LogJob::Append(Append { first, entries: encoded.entries, flushed }));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        self.guard.check_truncation(last_log_id).map_err(|fault| self.refuse(fault))?;
        self.execute(|done| LogJob::Truncate(last_log_id, done)).await
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        self.guard.check_purge(log_id).map_err(|fault| self.refuse(fault))?;
        self.execute(|done| LogJob::Purge(log_id, done)).await?;
        log::debug!(entry = log_id.index, "log purged");
        Ok(())
    }
}

impl LogReader {
    /// Reads the entries `from..to` in order, and stops once it has read `bytes_max` bytes. Returns
    /// at least one entry if the log has any in that range.
    async fn read(&self, from: u64, to: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let plan = self.shared.lock().plan(from, to);
        let read = if plan.needs_disk() {
            let shared = Arc::clone(&self.shared);
            let reading = spawn_blocking(move || plan.read(&shared.seal, bytes_max));
            reading.await?
        } else {
            plan.read(&self.shared.seal, bytes_max)
        };
        read.map_err(|fault: DiskFault| self.faults.report(fault))
    }
}

impl RaftLogReader<TypeConfig> for LogReader {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = bounds(&range);
        self.read(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.lock().vote)
    }

    /// Reads the entries of one request to a follower. The follower acknowledges only whole
    /// requests, so they are small enough for a thin line to commit in small steps.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, self.sizes.read_bytes.min(TRANSFER_STEP_BYTES)).await
    }
}

/// Entries in their on-disk encoding.
struct EncodedEntries {
    entries: Vec<Encoded>,
    ids: LogIds,
    /// The ids of the first and last entries, or `None` if there are no entries.
    span: Option<(LogId, LogId)>,
}

fn encode(
    entries: impl IntoIterator<Item = Entry>,
    bytes_max: usize,
    bytes: &mut Vec<u8>,
) -> io::Result<EncodedEntries> {
    let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidInput, text);
    let mut encoded = EncodedEntries { entries: Vec::new(), ids: LogIds::default(), span: None };
    for entry in entries {
        let index = entry.log_id.index;
        let first = encoded.span.map_or(entry.log_id, |(first, _)| first);
        if index != first.index + encoded.entries.len() as u64 {
            return Err(invalid(format!("entry {index} does not follow the one before it")));
        }
        bytes.clear();
        *bytes = codec::append(&entry.fields(), mem::take(bytes));
        if bytes.len() > bytes_max {
            return Err(invalid(format!("entry {index} has {} bytes", bytes.len())));
        }
        encoded.entries.push(Encoded::from(&**bytes));
        encoded.ids.push(entry.log_id);
        encoded.span = Some((first, entry.log_id));
    }
    Ok(encoded)
}

/// Returns a range as `from..to`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}
