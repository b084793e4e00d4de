//! Classifies the bytes after the last intact frame of the last segment, in bounded time and
//! memory.

use std::ops::Range;

use super::frame::{FRAME_HEADER_BYTES, Seal, known_durable};
use crate::storage::{disk::DiskFile, fault::DiskFault};

/// Far more than a crash can leave, which is one write and the preallocated zeros. A write has less
/// than 4 MiB of queued appends, plus one append, which a frame of the RPC limits to 16 MiB.
pub(super) const TAIL_BYTES_MAX: u64 = 256 << 20;

/// The size of one read.
const STEP_BYTES: u64 = 1 << 20;

/// What follows the last intact frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SegmentTail {
    /// Only preallocated zeros, so the log ends cleanly.
    Zeros,
    /// A write that was never acknowledged.
    Torn,
    /// Damage: a later frame records that the first of these bytes were synced.
    Durable,
    /// Damage: more than [`TAIL_BYTES_MAX`].
    TooLong,
}

pub(super) fn classify_tail(
    file: &dyn DiskFile,
    seal: &Seal,
    tail: Range<u64>,
) -> Result<SegmentTail, DiskFault> {
    if tail.end - tail.start > TAIL_BYTES_MAX {
        return Ok(SegmentTail::TooLong);
    }
    let (mut found, mut bytes) = (SegmentTail::Zeros, Vec::new());
    for start in tail.clone().step_by(STEP_BYTES as usize) {
        // The reads overlap, so that every frame header lies wholly within one of them.
        let end = tail.end.min(start + STEP_BYTES + FRAME_HEADER_BYTES as u64);
        bytes.resize((end - start) as usize, 0);
        file.read_at(&mut bytes, start)?;
        if bytes.iter().any(|byte| *byte != 0) {
            if known_durable(&bytes, seal, tail.start) {
                return Ok(SegmentTail::Durable);
            }
            found = SegmentTail::Torn;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{RealDisk, disk::Disk as _, wal::frame::FrameHeader};

    #[test]
    fn a_frame_header_is_found_across_two_reads() {
        let (dir, seal) = (tempfile::tempdir().unwrap(), Seal::new(&[1; 16], &[2; 16]));
        let file = RealDisk.create(&dir.path().join("segment")).unwrap();
        let tail = 100..STEP_BYTES + 1000;
        file.set_size(tail.end).unwrap();
        let classify = || classify_tail(&*file, &seal, tail.clone()).unwrap();
        assert_eq!(classify(), SegmentTail::Zeros);
        for (durable, expected) in [(100, SegmentTail::Torn), (101, SegmentTail::Durable)] {
            let header =
                FrameHeader { body_bytes: 0, first: 1, count: 0, body_sum: 0, durable, chain: 0 };
            file.write_at(&header.encode(&seal).0, tail.start + STEP_BYTES - 1).unwrap();
            assert_eq!(classify(), expected);
        }
    }
}
