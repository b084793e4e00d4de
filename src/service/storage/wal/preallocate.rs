//! Preallocates log space and the next segment ahead of the writes, and deletes purged segments.

use std::io;

use super::{frame::SegmentHeader, recover::segment_path, segment::Segment, writer::LogWriter};
use crate::{
    base::{clock, log},
    storage::fault::DiskFault,
};

impl LogWriter {
    /// Preallocates space for the next frames.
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

    /// Writes zeros behind the frames. A sync after which a file is longer costs the disk two
    /// writes, because the file system notes the new length; a sync within the file costs one.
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
        // Only the last segment may end with anything but a frame.
        if file_bytes > bytes {
            file.set_size(bytes)?;
            file.sync()?;
            self.shared.lock().current_mut().file_bytes = bytes;
        }
        // Listed only once it is durable, and written to only once it is listed.
        let segment = self.create_segment(next)?;
        self.state.segments.push(next);
        self.write_state(segment.bytes)?;
        self.shared.lock().segments.push(segment);
        Ok(())
    }

    /// Makes an empty segment; it becomes part of the log with the next state written.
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
        // The chain goes on over the border of two segments.
        let chain = self.shared.lock().current().chain;
        let (cluster, store) = (self.state.cluster, self.state.store);
        let header = SegmentHeader { cluster, store, first, chain };
        Segment::create(&*self.disk, &self.dir, &header)
    }

    /// Removes segments that are no longer part of the log; one that stays is tried again later.
    /// Returns whether any is gone.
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
