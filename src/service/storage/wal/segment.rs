//! Creates and opens one segment file, and iterates over its frames.

use std::{path::Path, sync::Arc};

use super::{
    format::WalFormat,
    frame::{FRAME_HEADER_BYTES, FrameHeader, SEGMENT_HEADER_BYTES, Seal, SegmentHeader},
};
use crate::storage::{
    LogError,
    disk::{Access, Disk, DiskFile},
    fault::DiskFault,
};

/// A longer body is rejected before memory is allocated for it. A frame takes no further entry once
/// it has 1 MiB, and an entry has at most 16 MiB.
const BODY_BYTES_MAX: u32 = 32 << 20;

/// The in-memory metadata of a segment, and its open file.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    /// Index of the first entry, which is also the file's name.
    pub(super) first: u64,
    pub(super) file: Arc<dyn DiskFile>,
    /// The length of the intact, durable data, which is also the offset of the next frame.
    pub(super) bytes: u64,
    /// The length of the file. The part after `bytes` holds preallocated zeros.
    pub(super) file_bytes: u64,
    /// CRC of the last header, to which the next header is chained.
    pub(super) chain: u32,
    /// A sparse index of frames, sorted by both entry index and offset.
    pub(super) marks: Vec<FrameMark>,
}

/// The file offset of the frame that begins with entry `first`. The entries up to the next mark's
/// `first` follow in consecutive frames, with no truncation (restart frame) between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameMark {
    pub(super) first: u64,
    pub(super) offset: u64,
}

/// Returns the name of the segment whose first entry has this index.
pub(super) fn segment_name(first: u64) -> String {
    format!("{first:020}.wal")
}

/// Returns the first index in a segment's name: `None` for another kind of file, `Some(None)` for a
/// `.wal` file with a malformed name.
pub(super) fn parse_segment_name(name: &str) -> Option<Option<u64>> {
    let first = name.strip_suffix(".wal")?.parse().ok();
    Some(first.filter(|first| segment_name(*first) == name))
}

impl Segment {
    /// Creates an empty segment, and syncs the file and its directory.
    pub(super) fn create(
        disk: &dyn Disk,
        dir: &Path,
        header: &SegmentHeader,
    ) -> Result<Self, DiskFault> {
        let file = disk.create(&dir.join(segment_name(header.first)))?;
        let (bytes, sum) = header.encode();
        file.write_at(&bytes, 0)?;
        file.sync()?;
        disk.sync_dir(dir)?;
        Ok(Self::empty(header.first, file, sum))
    }

    /// Opens a segment, and verifies its header against `expected`. `chain` is the CRC of the
    /// previous segment's last header.
    pub(super) fn open(
        disk: &dyn Disk,
        path: &Path,
        access: Access,
        expected: &SegmentHeader,
        chain: Option<u32>,
        format: WalFormat,
    ) -> Result<Self, LogError> {
        let file = disk.open(path, access)?;
        if file.size()? < SEGMENT_HEADER_BYTES as u64 {
            return Err(LogError::damaged(path, 0, "the segment's header is cut off"));
        }
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        file.read_at(&mut bytes, 0)?;
        let (header, sum) = SegmentHeader::decode(&bytes, format)
            .map_err(|what| LogError::damaged(path, 0, what))?;
        let fault = if header.cluster != expected.cluster {
            "the segment belongs to another cluster"
        } else if header.store != expected.store {
            "the segment belongs to the log of another instance"
        } else if header.first != expected.first {
            "the segment was renamed: its header names another first index"
        } else if chain.is_some_and(|chain| chain != header.chain) {
            "the segment does not follow the one before it"
        } else {
            return Ok(Self::empty(header.first, file, sum));
        };
        Err(LogError::damaged(path, 0, fault))
    }

    fn empty(first: u64, file: Arc<dyn DiskFile>, chain: u32) -> Self {
        let bytes = SEGMENT_HEADER_BYTES as u64;
        let marks = vec![FrameMark { first, offset: bytes }];
        Self { first, file, bytes, file_bytes: bytes, chain, marks }
    }

    /// Records that frames were appended; `chain` is the CRC of the last header.
    pub(super) fn grew(&mut self, bytes: u64, chain: u32) {
        self.bytes += bytes;
        self.file_bytes = self.file_bytes.max(self.bytes);
        self.chain = chain;
    }

    /// Adds a frame to the index, unless the previous mark is less than `mark_bytes` before it.
    pub(super) fn note_frame(&mut self, mark: FrameMark, mark_bytes: u64) {
        if self.marks.last().is_none_or(|last| mark.offset >= last.offset + mark_bytes) {
            self.marks.push(mark);
        }
    }

    /// Records that the log continues at `mark`, and drops the marks of the truncated entries.
    pub(super) fn note_restart(&mut self, mark: FrameMark) {
        self.marks.retain(|earlier| earlier.first < mark.first);
        self.marks.push(mark);
    }
}

/// An intact frame.
#[derive(Debug)]
pub(super) struct LogFrame {
    pub(super) header: FrameHeader,
    /// CRC of the header.
    pub(super) sum: u32,
    pub(super) body: Vec<u8>,
}

/// Why the next frame cannot be read.
#[derive(Debug)]
pub(super) enum LogFrameError {
    /// The frame is truncated or corrupt.
    Bad(&'static str),
    /// The read failed.
    Disk(DiskFault),
}

impl From<DiskFault> for LogFrameError {
    fn from(fault: DiskFault) -> Self {
        Self::Disk(fault)
    }
}

/// Reads frames one after the other.
#[derive(Debug)]
pub(super) struct LogFrameReader<'a> {
    pub(super) file: &'a dyn DiskFile,
    pub(super) seal: &'a Seal,
    /// Where the next frame starts.
    pub(super) offset: u64,
    /// The offset at which reading stops.
    pub(super) end: u64,
}

impl LogFrameReader<'_> {
    /// Returns the next frame; `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<LogFrame>, LogFrameError> {
        let left = self.end.saturating_sub(self.offset);
        if left == 0 {
            return Ok(None);
        }
        if left < FRAME_HEADER_BYTES as u64 {
            return Err(LogFrameError::Bad("a frame's header is cut off"));
        }
        let mut bytes = [0; FRAME_HEADER_BYTES];
        self.file.read_at(&mut bytes, self.offset)?;
        let Some((header, sum)) = FrameHeader::decode(&bytes, self.seal) else {
            return Err(LogFrameError::Bad("a frame's header is damaged"));
        };
        if header.body_bytes > BODY_BYTES_MAX {
            return Err(LogFrameError::Bad("a frame has an impossible length"));
        }
        if left < header.frame_bytes() {
            return Err(LogFrameError::Bad("a frame's entries are cut off"));
        }
        let mut body = vec![0; usize::try_from(header.body_bytes).expect("fits in memory")];
        self.file.read_at(&mut body, self.offset + FRAME_HEADER_BYTES as u64)?;
        if self.seal.sum(&body) != header.body_sum {
            return Err(LogFrameError::Bad("a frame's entries are damaged"));
        }
        self.offset += header.frame_bytes();
        Ok(Some(LogFrame { header, sum, body }))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::storage::RealDisk;

    #[test]
    fn an_impossibly_long_frame_is_not_read() {
        let (dir, seal) = (tempfile::tempdir().unwrap(), Seal::new(&[1; 16], &[2; 16]));
        let file = RealDisk.create(&dir.path().join("segment")).unwrap();
        let body_bytes = BODY_BYTES_MAX + 1;
        let header =
            FrameHeader { body_bytes, first: 1, count: 1, body_sum: 0, durable: 0, chain: 0 };
        file.write_at(&header.encode(&seal).0, 0).unwrap();
        let end = header.frame_bytes();
        let read = LogFrameReader { file: &*file, seal: &seal, offset: 0, end }.next();
        assert_matches!(read, Err(LogFrameError::Bad("a frame has an impossible length")));
    }

    #[test]
    fn only_the_names_we_give_are_segments() {
        assert_eq!(segment_name(7), "00000000000000000007.wal");
        assert_eq!(parse_segment_name(&segment_name(u64::MAX)), Some(Some(u64::MAX)));
        assert_eq!(parse_segment_name("7.wal"), Some(None));
        assert_eq!(parse_segment_name("00000000000000000007 (copy).wal"), Some(None));
        assert_eq!(parse_segment_name("00000000000000000007.wal.bak"), None);
        assert_eq!(parse_segment_name("state"), None);
    }
}
