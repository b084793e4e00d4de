//! Reads entries from the cache and from segments, without holding the log's lock.

use std::{io, sync::Arc};

use super::{
    frame::{Encoded, Seal, entries_of},
    segment::{FrameMark, LogFrameError, LogFrameReader},
};
use crate::{
    base::codec,
    storage::{disk::DiskFile, fault::DiskFault, raft_codec::Coded, raft_types::Entry},
};

/// The sources for a range of entries: extents on disk, followed by cached entries.
#[derive(Debug)]
pub(in crate::storage) struct Plan {
    pub(super) extents: Vec<Extent>,
    pub(super) tail: Vec<Encoded>,
}

/// The entries `from..to` of a segment, which are found by scanning the frames from `mark`.
#[derive(Debug)]
pub(super) struct Extent {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) mark: FrameMark,
    /// Length of the file's intact part.
    pub(super) end: u64,
    pub(super) from: u64,
    pub(super) to: u64,
}

impl Plan {
    /// Returns whether the read needs the disk.
    pub(in crate::storage) fn needs_disk(&self) -> bool {
        !self.extents.is_empty()
    }

    /// Reads the planned entries, and stops after the entry that reaches `bytes_max` bytes in
    /// total.
    pub(in crate::storage) fn read(
        &self,
        seal: &Seal,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, DiskFault> {
        let decode = |bytes: &[u8]| {
            codec::decode::<Coded<_>>(bytes).expect("this log encoded its entries").0
        };
        self.read_with(seal, bytes_max, decode)
    }

    /// Reads the planned entries, decodes each with `decode`, and stops after the entry that
    /// reaches `bytes_max` bytes in total.
    pub(super) fn read_with<T>(
        &self,
        seal: &Seal,
        bytes_max: usize,
        decode: fn(&[u8]) -> T,
    ) -> Result<Vec<T>, DiskFault> {
        let mut reader = EntryReader { entries: Vec::new(), bytes_left: bytes_max, decode };
        for extent in &self.extents {
            extent.read(seal, &mut reader)?;
        }
        for encoded in &self.tail {
            if !reader.take(encoded) {
                break;
            }
        }
        Ok(reader.entries)
    }
}

impl Extent {
    fn read<T>(&self, seal: &Seal, reader: &mut EntryReader<T>) -> Result<(), DiskFault> {
        let mut index = self.mark.first;
        let file = &*self.file;
        let mut frames = LogFrameReader { file, seal, offset: self.mark.offset, end: self.end };
        while index < self.to && reader.bytes_left > 0 {
            let frame = frames.next().map_err(|error| match error {
                LogFrameError::Bad(what) => self.damaged(what),
                LogFrameError::Disk(fault) => fault,
            })?;
            let frame = frame.filter(|frame| frame.header.first == index && frame.header.count > 0);
            let frame =
                frame.ok_or_else(|| self.damaged("a frame is not at its recorded offset"))?;
            let entries = entries_of(&frame.body, frame.header.count);
            let entries = entries.ok_or_else(|| self.damaged("a frame's entries do not fit"))?;
            for (number, entry) in (index..).zip(entries) {
                if number >= self.from && number < self.to && !reader.take(entry) {
                    return Ok(());
                }
            }
            index = frame.header.end();
        }
        Ok(())
    }

    fn damaged(&self, what: &'static str) -> DiskFault {
        let source = io::Error::new(io::ErrorKind::InvalidData, what);
        DiskFault { operation: "read", path: self.file.path().to_owned(), source }
    }
}

/// Gathers entries up to a number of bytes.
struct EntryReader<T> {
    entries: Vec<T>,
    decode: fn(&[u8]) -> T,
    bytes_left: usize,
}

impl<T> EntryReader<T> {
    /// Decodes and adds an entry, even if it exceeds the remaining byte budget. Returns false, and
    /// adds nothing, if the budget was already used up.
    fn take(&mut self, encoded: &[u8]) -> bool {
        if self.bytes_left == 0 {
            return false;
        }
        self.bytes_left = self.bytes_left.saturating_sub(encoded.len());
        self.entries.push((self.decode)(encoded));
        true
    }
}
