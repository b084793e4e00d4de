//! The log's single writer thread, with group commit: it executes jobs in queue order, and all
//! queued appends share one write and one sync. It never waits for more to arrive.
//!
//! The first failure is final. The writer reports it, fails all queued and later jobs, and stops
//! using the disk: after a failed sync the kernel may have dropped the data, and a second sync
//! would report a false success.
//!
//! A hung disk shows only as an operation that does not return ([`StallMonitor`]). So an idle
//! writer probes the disk every few seconds; otherwise the instance would look healthy until a
//! client arrives.

use std::{
    io, mem,
    ops::ControlFlow,
    path::PathBuf,
    sync::{Arc, mpsc::Receiver},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;

use super::{
    Sizes,
    frame::FrameBuilder,
    job::{Append, Done, LogJob, SharedLog},
    log::WrittenFrames,
    recover::Repairs,
    segment::FrameMark,
    state::{SavedState, StateFile},
};
use crate::{
    base::{clock, codec, log::error},
    storage::{
        disk::{Disk, DiskFile, stall::StallMonitor, worker::Worker},
        fault::{DiskFault, FaultReporter},
        raft_codec::RaftCodec as _,
        raft_types::{LogId, Vote},
    },
    telemetry::metrics::Metrics,
};

/// How long the disk is idle before it is probed. A probe writes one page and syncs, which costs an
/// idle machine little.
const PROBE_AFTER: Duration = Duration::from_secs(3);

/// A factor and a cap. The probe interval grows by the factor times the slowest recent sync, whose
/// duration is capped. So a slow disk is probed less often, because a vote may have to wait for a
/// probe.
const PROBE_BACKOFF: (u32, Duration) = (8, Duration::from_millis(500));

/// The state of the writer thread.
#[derive(Debug)]
pub(super) struct LogWriter {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) shared: Arc<SharedLog>,
    pub(super) state: SavedState,
    pub(super) state_file: StateFile,
    pub(super) repairs: Option<Repairs>,
    pub(super) sizes: Sizes,
    pub(super) metrics: Metrics,
    pub(super) faults: FaultReporter,
    pub(super) pulse: StallMonitor,
    pub(super) failed: Option<(io::ErrorKind, String)>,
    /// When the last job, or the last probe, was done.
    pub(super) idle_since: Instant,
    /// When the writer last checked that the state file is still at its path.
    pub(super) seen: Instant,
    pub(super) buffer: Vec<u8>,
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.shared.abort();
    }
}

impl Worker for LogWriter {
    type Job = LogJob;
    const NAME: &str = "raft-log";

    /// Keeps running after a disk failure, because every queued or later job must get its error.
    fn work(&mut self, job: LogJob, queued: &Receiver<LogJob>) -> ControlFlow<()> {
        // Queued appends share a sync. Every other job gets its own, in queue order, because raft
        // relies on a vote not being overtaken.
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut next = Ok(job);
        while let Ok(job) = next {
            match job {
                LogJob::Append(append) => {
                    batch_bytes += append.entries.iter().map(|e| e.len()).sum::<usize>();
                    batch.push(append);
                    if batch_bytes >= self.sizes.drain_bytes {
                        self.flush(&mut batch);
                        batch_bytes = 0;
                    }
                }
                LogJob::Begin(first, done) => {
                    self.run_unbatched(&mut batch, done, |writer| writer.restart(first, None));
                }
                LogJob::Purge(upto, done) => {
                    self.run_unbatched(&mut batch, done, |writer| writer.purge(upto));
                }
                LogJob::Truncate(after, done) => {
                    self.run_unbatched(&mut batch, done, |writer| writer.truncate(after));
                }
                LogJob::Vote(vote, done) => {
                    self.run_unbatched(&mut batch, done, |writer| writer.vote(vote));
                }
            }
            next = queued.try_recv();
        }
        self.flush(&mut batch);
        let bytes = i64::try_from(self.shared.lock().bytes()).unwrap_or(i64::MAX);
        self.metrics.log_bytes.set(bytes);
        self.idle_since = clock::now();
        if self.idle_since - self.seen >= PROBE_AFTER {
            let _ = self.attempt(Self::check_in_place);
        }
        // Under load the queue never times out, so run overdue idle work here.
        if self.due().is_some_and(|due| clock::now() >= due) {
            return self.idle();
        }
        ControlFlow::Continue(())
    }

    fn due(&self) -> Option<Instant> {
        if self.failed.is_some() {
            return None;
        }
        let probe = self.probe_due();
        Some(self.state_file.copy_due().map_or(probe, |copy| copy.min(probe)))
    }

    /// Writes the second copy of the state if it is pending. Otherwise probes the disk when that is
    /// due.
    fn idle(&mut self) -> ControlFlow<()> {
        // The results can be ignored: `attempt` reports a failure, and the first copy already holds
        // the acknowledged state.
        if self.state_file.copy_due().is_some() {
            let _ = self.attempt(|writer| writer.state_file.copy());
        } else if clock::now() >= self.probe_due() {
            let _ = self.attempt(Self::probe);
        }
        self.idle_since = clock::now();
        ControlFlow::Continue(())
    }

    fn pulse(&self) -> &StallMonitor {
        &self.pulse
    }

    fn pause(&self) -> Option<BoxFuture<'static, ()>> {
        self.disk.pause(&self.dir)
    }
}

impl LogWriter {
    /// Flushes the earlier appends, and then runs a job that needs its own sync.
    fn run_unbatched(
        &mut self,
        batch: &mut Vec<Append>,
        done: Done,
        job: impl FnOnce(&mut Self) -> Result<(), DiskFault>,
    ) {
        self.flush(batch);
        let result = self.attempt(job);
        // The caller may have stopped waiting for the result.
        let _ = done.send(result);
    }

    fn flush(&mut self, batch: &mut Vec<Append>) {
        if batch.is_empty() {
            return;
        }
        let result = self.attempt(|writer| writer.write_entries(batch));
        self.shared.room.notify_one();
        for append in batch.drain(..) {
            append.flushed.complete(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        // The results are sent; if preallocation fails, the next job gets the error.
        let _ = self.attempt(Self::reserve_space);
    }

    fn probe_due(&self) -> Instant {
        let (times, slowest_max) = PROBE_BACKOFF;
        self.idle_since + PROBE_AFTER + times * self.pulse.slowest().min(slowest_max)
    }

    /// Tests that the disk responds, by rewriting the log's synced length in the state file and
    /// syncing that file. A frozen file system blocks the write, a hung device the sync.
    fn probe(&mut self) -> Result<(), DiskFault> {
        self.check_in_place()?;
        let (_, bytes) = self.current();
        let started = clock::now();
        self.state_file.note_durable(self.state.generation, bytes)?;
        self.state_file.sync()?;
        self.note_sync(started);
        Ok(())
    }

    /// Checks that the log was not moved or replaced, so that the next start will find it.
    fn check_in_place(&mut self) -> Result<(), DiskFault> {
        self.seen = clock::now();
        self.state_file.in_place()
    }

    /// Runs a disk operation, unless an earlier operation has failed. A failure is reported, and is
    /// final.
    fn attempt(&mut self, job: impl FnOnce(&mut Self) -> Result<(), DiskFault>) -> io::Result<()> {
        if let Some((kind, text)) = &self.failed {
            return Err(io::Error::new(*kind, text.clone()));
        }
        let _operation = self.pulse.begin();
        self.repair().and_then(|()| job(self)).map_err(|fault| {
            error!(error = %fault, "the raft log can no longer be written");
            let error = self.faults.report(fault);
            self.failed = Some((error.kind(), error.to_string()));
            self.shared.abort();
            error
        })
    }

    /// Repairs the leftovers of a crash. This happens here because opening the log writes nothing.
    fn repair(&mut self) -> Result<(), DiskFault> {
        let Some(repairs) = self.repairs.take() else { return Ok(()) };
        if repairs.torn_bytes > 0 {
            let (file, bytes) = self.current();
            file.set_size(bytes)?;
            // Sync the truncation. Otherwise a power cut during the next write could leave old
            // frames after the new frame.
            file.sync()?;
        }
        let removed = self.remove_dropped()?;
        if repairs.one_slot_stale || removed {
            let (_, bytes) = self.current();
            self.write_state(bytes)?;
        }
        Ok(())
    }

    fn write_entries(&mut self, batch: &[Append]) -> Result<(), DiskFault> {
        let (file, offset) = self.current();
        let (mut end, mut chain) = {
            let log = self.shared.lock();
            (log.durable(), log.current().chain)
        };
        assert_eq!(batch[0].first, end, "appends queue in the order of their entries");
        let mut written = WrittenFrames::default();
        let mut buffer = mem::take(&mut self.buffer);
        buffer.clear();
        let mut entries = batch.iter().flat_map(|append| &append.entries).peekable();
        while entries.peek().is_some() {
            written.marks.push(FrameMark { first: end, offset: offset + buffer.len() as u64 });
            let mut frame = FrameBuilder::new(&mut buffer, end);
            while frame.body_bytes() < self.sizes.frame_bytes {
                let Some(entry) = entries.next() else { break };
                frame.push(entry);
                written.entry_bytes += entry.len();
                end += 1;
            }
            chain = frame.finish(&self.shared.seal, offset, chain);
        }
        if !buffer.is_empty() {
            let entries = end - self.shared.lock().durable();
            written.bytes = buffer.len() as u64;
            written.chain = chain;
            written.end = end;
            self.write_frames(&*file, &buffer, offset, entries)?;
            self.shared.lock().wrote(&written);
        }
        self.buffer = buffer;
        // One unusual burst must not hold its memory for ever.
        self.buffer.shrink_to(2 * self.sizes.frame_bytes);
        Ok(())
    }

    /// Appends frames to the current segment, syncs it, and records its new synced length in the
    /// state file.
    fn write_frames(
        &self,
        file: &dyn DiskFile,
        bytes: &[u8],
        offset: u64,
        entries: u64,
    ) -> Result<(), DiskFault> {
        file.write_at(bytes, offset)?;
        let started = clock::now();
        file.sync()?;
        self.note_sync(started);
        self.metrics.log_sync_entries.observe(entries as f64);
        // Record the synced length before acknowledging. ext4 may report a successful sync although
        // its journal was just aborted, but then this write fails.
        self.state_file.note_durable(self.state.generation, offset + bytes.len() as u64)
    }

    /// Writes a restart frame, which says that the log continues at index `first`, after `last`.
    fn restart(&mut self, first: u64, last: Option<LogId>) -> Result<(), DiskFault> {
        let (file, offset) = self.current();
        let chain = self.shared.lock().current().chain;
        let mut bytes = Vec::new();
        let mut frame = FrameBuilder::new(&mut bytes, first);
        frame.restart(&codec::encode(&last.fields()));
        let chain = frame.finish(&self.shared.seal, offset, chain);
        self.write_frames(&*file, &bytes, offset, 0)?;
        self.shared.lock().wrote_restart(first, last, bytes.len() as u64, chain);
        Ok(())
    }

    fn vote(&mut self, vote: Vote) -> Result<(), DiskFault> {
        self.state.vote = Some(vote);
        let (_, bytes) = self.current();
        self.write_state(bytes)?;
        self.shared.lock().vote = Some(vote);
        Ok(())
    }

    /// Removes the entries after `after`. Later segments are removed from the state file's list
    /// first, so the log shrinks from its end. A restart frame, which says where the log continues,
    /// then invalidates the remaining entries after `after`.
    fn truncate(&mut self, after: Option<LogId>) -> Result<(), DiskFault> {
        let (first, keep, last) = {
            let log = self.shared.lock();
            let last = after.max(log.purged);
            let first = last.as_ref().map_or_default(|last| last.index + 1);
            if first >= log.durable() {
                return Ok(());
            }
            let keep = log.segments.iter().take_while(|segment| segment.first < first).count();
            (first, keep.max(1), last)
        };
        // Remove the later segments from the state file's list first. Otherwise a crash after the
        // restart frame would leave listed segments that do not follow it.
        if keep < self.state.segments.len() {
            let bytes = self.shared.lock().segments[keep - 1].bytes;
            self.state.dropped.extend(self.state.segments.drain(keep..));
            self.write_state(bytes)?;
            self.shared.lock().drop_last_segments(keep);
        }
        self.restart(first, last)?;
        self.remove_dropped().map(drop)
    }

    /// Purges the entries through `upto`, and deletes the segments that hold only purged entries.
    /// If a snapshot has put `upto` beyond the end of the log, the log restarts in a new segment.
    fn purge(&mut self, upto: LogId) -> Result<(), DiskFault> {
        let (drop_count, next) = {
            let log = self.shared.lock();
            if log.purged.as_ref().is_some_and(|purged| purged.index >= upto.index) {
                return Ok(());
            }
            let next = upto.index + 1;
            let begins_anew = next > log.durable();
            let later = log.segments.iter().skip(1);
            let drop_count = later.take_while(|segment| segment.first <= next).count();
            (if begins_anew { log.segments.len() } else { drop_count }, next)
        };
        // Sync the new segment list before deleting any file. Otherwise a power cut could leave a
        // listed segment missing, and the next start would refuse the log.
        let is_fresh = drop_count == self.state.segments.len();
        let new_segment = if is_fresh { Some(self.create_segment(next)?) } else { None };
        self.state.dropped.extend(self.state.segments.drain(..drop_count));
        self.state.segments.extend(new_segment.as_ref().map(|segment| segment.first));
        self.state.purged = Some(upto);
        let bytes = new_segment.as_ref().map_or(self.current().1, |segment| segment.bytes);
        self.write_state(bytes)?;
        {
            let mut log = self.shared.lock();
            log.segments.extend(new_segment);
            log.purge(upto, drop_count);
        }
        self.remove_dropped().map(drop)
    }

    /// Writes and syncs the state. `durable` is the synced length of the last listed segment.
    pub(super) fn write_state(&mut self, durable: u64) -> Result<(), DiskFault> {
        self.state.generation += 1;
        self.state.durable = durable;
        let started = clock::now();
        self.state_file.write(&self.state)?;
        self.note_sync(started);
        Ok(())
    }

    /// Records the latency of a sync. Syncs of the vote count too, because elections depend on
    /// them.
    pub(super) fn note_sync(&self, started: Instant) {
        let took = clock::now().duration_since(started);
        self.pulse.took(took);
        self.metrics.log_sync_seconds.observe(took.as_secs_f64());
    }

    /// Returns the file being written, and where its next frame goes.
    pub(super) fn current(&self) -> (Arc<dyn DiskFile>, u64) {
        let log = self.shared.lock();
        let current = log.current();
        (Arc::clone(&current.file), current.bytes)
    }
}
