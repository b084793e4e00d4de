//! Preallocates log space and the next segment ahead of the writes, and deletes purged segments.

use std::io;

use super::{frame::SegmentHeader, recover::segment_path, segment::Segment, writer::LogWriter};
use crate::{
    base::{clock, log},
    storage::fault::DiskFault,
};

impl LogWriter {
    /// Begins a new segment if the current segment is full. Otherwise extends the segment with
    /// zeros if it has reached `ahead_bytes`, and less than half that many zeros are left.
    pub(super) fn reserve_space(&mut self) -> Result<(), DiskFault> {
        let ahead = self.sizes.ahead_bytes as u64;
        let (is_full, lacks_zeros) = {
            let log = self.shared.lock();
            let current = log.current();
            let is_full =
                current.bytes >= self.sizes.segment_bytes && log.durable() > current.first;
            (is_full, current.bytes >= ahead && current.file_bytes < current.bytes + ahead / 2)
        };
        if is_full {
            self.begin_next_segment()
        } else if lacks_zeros {
            self.fill_ahead()
        } else {
            Ok(())
        }
    }

    /// Extends the segment with zeros. A sync that extends a file costs two disk writes, because
    /// the file system must also record the new length. A sync within the file costs one write.
    fn fill_ahead(&mut self) -> Result<(), DiskFault> {
        let (file, _) = self.current();
        let end = self.shared.lock().current().file_bytes;
        file.write_at(&vec![0; self.sizes.ahead_bytes], end)?;
        let started = clock::now();
        file.sync()?;
        self.note_sync(started);
        self.shared.lock().current_mut().file_bytes = end + self.sizes.ahead_bytes as u64;
        Ok(())
    }

    fn begin_next_segment(&mut self) -> Result<(), DiskFault> {
        let (file, bytes) = self.current();
        let (file_bytes, next) = {
            let log = self.shared.lock();
            (log.current().file_bytes, log.durable())
        };
        // Remove the preallocated zeros, because recovery accepts them only in the last segment.
        if file_bytes > bytes {
            file.set_size(bytes)?;
            file.sync()?;
            self.shared.lock().current_mut().file_bytes = bytes;
        }
        // Make the segment durable, then list it in the state file, and only then write to it.
        // Recovery refuses both a listed segment that is missing and an unlisted segment with
        // entries.
        let segment = self.create_segment(next)?;
        self.state.segments.push(next);
        self.write_state(segment.bytes)?;
        self.shared.lock().segments.push(segment);
        Ok(())
    }

    /// Creates an empty segment. It joins the log once the caller lists it in the state file.
    pub(super) fn create_segment(&mut self, first: u64) -> Result<Segment, DiskFault> {
        let path = segment_path(&self.dir, first);
        if self.state.segments.len() + self.state.dropped.len() >= self.sizes.segments {
            let text = "the raft log has too many segments; nothing was purged for too long";
            let source = io::Error::new(io::ErrorKind::StorageFull, text);
            return Err(DiskFault { operation: "create", path, source });
        }
        if self.state.dropped.contains(&first) {
            self.disk.remove(&path)?;
            self.state.dropped.retain(|dropped| *dropped != first);
        }
        // The checksum chain continues across segments.
        let chain = self.shared.lock().current().chain;
        let (cluster, store) = (self.state.cluster, self.state.store);
        let header = SegmentHeader { cluster, store, first, chain };
        Segment::create(&*self.disk, &self.dir, &header)
    }

    /// Deletes the segments that have left the log, and returns whether any was deleted. A failed
    /// deletion is retried later.
    pub(super) fn remove_dropped(&mut self) -> Result<bool, DiskFault> {
        let before = self.state.dropped.len();
        self.state.dropped.retain(|first| {
            let removed = self.disk.remove(&segment_path(&self.dir, *first));
            if let Err(fault) = &removed {
                log::warn!(error = %fault, "an old segment of the raft log was not removed");
            }
            removed.is_err()
        });
        let any = self.state.dropped.len() < before;
        if any {
            // Otherwise a deleted segment could reappear after a power cut, and be taken for a
            // foreign file.
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(any)
    }
}
