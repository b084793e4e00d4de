//! Scans the log at startup, read-only, and classifies it: intact, in need of repair before the
//! next write, or too damaged to open.

use std::path::{Path, PathBuf};

use super::{
    LogIds, Sizes,
    format::WalFormat,
    frame::{Encoded, Id, SEGMENT_HEADER_BYTES, Seal, SegmentHeader, entries_of},
    log::{Log, WrittenFrames},
    segment::{
        FrameMark, LogFrame, LogFrameError, LogFrameReader, Segment, parse_segment_name,
        segment_name,
    },
    state::{NEW_STATE_NAME, OpenedState, STATE_NAME, SavedState, StateFile},
    tail::{SegmentTail, TAIL_BYTES_MAX, classify_tail},
};
use crate::storage::{
    ErrorSource, LogError,
    disk::{Access, Disk},
    raft_codec::Coded,
    raft_types::LogId,
};

/// A log that has passed recovery.
#[derive(Debug)]
pub(super) struct Recovered {
    pub(super) state: SavedState,
    pub(super) state_file: StateFile,
    pub(super) seal: Seal,
    pub(super) log: Log,
    pub(super) repairs: Repairs,
}

/// The leftovers of a crash, which the writer repairs before its first write.
#[derive(Debug, Default)]
pub(super) struct Repairs {
    /// The length of a torn, unacknowledged write after the last intact frame.
    pub(super) torn_bytes: u64,
    /// One copy of the state is damaged or older than the other.
    pub(super) one_slot_stale: bool,
}

/// Returns whether the directory has a log; `false` also for a log whose creation was interrupted.
///
/// # Errors
/// If there are segments, but no state file that lists them. The empty segment of an interrupted
/// creation is not an error.
pub(super) fn log_exists(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    let names = disk.names(dir)?;
    if names.iter().any(|name| name == STATE_NAME) {
        return Ok(true);
    }
    let interrupted = names.iter().any(|name| name == NEW_STATE_NAME);
    // Creation renames the state file before any entry is written. So entries without that file
    // mean that it was lost.
    for name in names.iter().filter(|name| parse_segment_name(name).is_some()) {
        let path = dir.join(name);
        if !interrupted || !is_empty_segment(disk, &path)? {
            let what = format!("segments are here and the file `{STATE_NAME}` is missing");
            return Err(LogError::damaged(&dir.join(STATE_NAME), 0, what));
        }
    }
    Ok(false)
}

/// Reads the log.
///
/// # Errors
/// If anything that was acknowledged may be missing, or if the disk fails.
pub(super) fn recover(
    disk: &dyn Disk,
    dir: &Path,
    cluster: &Id,
    access: Access,
    sizes: Sizes,
    format: WalFormat,
) -> Result<Recovered, LogError> {
    let opened = StateFile::open(disk, dir, access, format)?;
    let OpenedState { file: state_file, mut state, one_slot_stale, durable } = opened;
    if state.cluster != *cluster {
        let what = "the log belongs to another cluster";
        return Err(LogError::damaged(&dir.join(STATE_NAME), 0, what));
    }
    state.dropped.extend(find_leftovers(disk, dir, &state)?);
    let seal = Seal::new(&state.cluster, &state.store);
    let mut replay =
        Replay { disk, dir, access, seal: &seal, state: &state, durable, sizes, format };
    let (log, torn_bytes) = replay.run()?;
    let repairs = Repairs { torn_bytes, one_slot_stale };
    Ok(Recovered { state, state_file, seal, log, repairs })
}

/// Returns whether the log's state has a vote, or says that entries were purged; the entries are
/// not read.
///
/// # Errors
/// If there is no intact state, or the disk fails.
pub(in crate::storage) fn has_begun(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    let state = StateFile::open(disk, dir, Access::Read, WalFormat::Current)?.state;
    Ok(state.vote.is_some() || state.purged.is_some())
}

/// Returns the empty, unlisted segments that an interrupted creation has left behind.
fn find_leftovers(disk: &dyn Disk, dir: &Path, state: &SavedState) -> Result<Vec<u64>, LogError> {
    let mut leftovers = Vec::new();
    for name in disk.names(dir)? {
        let Some(first) = parse_segment_name(&name) else { continue };
        let path = dir.join(&name);
        let Some(first) = first else {
            return Err(LogError::damaged(&path, 0, "this is not a valid segment name"));
        };
        if state.segments.contains(&first) || state.dropped.contains(&first) {
            continue;
        }
        // A segment is listed before entries are written to it. So an unlisted segment with entries
        // was copied here by hand, or the state file was rolled back.
        if !is_empty_segment(disk, &path)? {
            return Err(LogError::damaged(&path, 0, "the segment is no part of this log"));
        }
        leftovers.push(first);
    }
    Ok(leftovers)
}

fn is_empty_segment(disk: &dyn Disk, path: &Path) -> Result<bool, LogError> {
    Ok(disk.open(path, Access::Read)?.size()? <= SEGMENT_HEADER_BYTES as u64)
}

/// One pass over all segments.
struct Replay<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
    access: Access,
    seal: &'a Seal,
    state: &'a SavedState,
    /// How many bytes of the last segment are known to have been synced.
    durable: u64,
    sizes: Sizes,
    format: WalFormat,
}

impl Replay<'_> {
    /// Returns the log, and the length of the torn write at its end.
    fn run(&mut self) -> Result<(Log, u64), LogError> {
        let state_path = self.dir.join(STATE_NAME);
        let next = self.state.purged.as_ref().map_or_default(|purged| purged.index + 1);
        let Some(&first) = self.state.segments.first().filter(|first| **first <= next) else {
            let what = format!("no segment has the entries from {next} on");
            return Err(LogError::damaged(&state_path, 0, what));
        };
        // The first segment may still hold purged entries. They are read, because each frame's
        // checksum chains to the previous frame, and then dropped.
        let mut log = Log::new(first, self.sizes);
        let mut torn_bytes = 0;
        for (number, &first) in self.state.segments.iter().enumerate() {
            let is_last = number + 1 == self.state.segments.len();
            torn_bytes = self.read_segment(&mut log, first, is_last)?;
        }
        if let Some(purged) = &self.state.purged {
            if log.end() < next {
                let what = format!("the log ends at {}, before what was purged", log.end());
                return Err(LogError::damaged(&state_path, 0, what));
            }
            log.purge(*purged, 0);
        }
        log.vote.clone_from(&self.state.vote);
        Ok((log, torn_bytes))
    }

    /// Adds one segment to the log; returns the torn bytes at its end.
    fn read_segment(&self, log: &mut Log, first: u64, is_last: bool) -> Result<u64, LogError> {
        let path = self.dir.join(segment_name(first));
        let chain = log.segments.last().map(|segment| segment.chain);
        let (cluster, store) = (self.state.cluster, self.state.store);
        let expected = SegmentHeader { cluster, store, first, chain: 0 };
        if !self.disk.names(self.dir)?.contains(&segment_name(first)) {
            return Err(LogError::damaged(&path, 0, "the segment is missing"));
        }
        // The header holds the CRC of the previous segment's last frame header. That detects a
        // previous segment that was truncated or replaced.
        let segment = Segment::open(self.disk, &path, self.access, &expected, chain, self.format)?;
        if log.end() != first {
            let what = format!("the segment starts at {first}, but the log is at {}", log.end());
            return Err(LogError::damaged(&path, 0, what));
        }
        let size = segment.file.size()?;
        let file = std::sync::Arc::clone(&segment.file);
        let offset = segment.bytes;
        log.segments.push(segment);
        let mut frames = LogFrameReader { file: &*file, seal: self.seal, offset, end: size };
        loop {
            let offset = frames.offset;
            match frames.next() {
                Ok(Some(frame)) => replay_frame(log, offset, &frame, self.format)
                    .map_err(|what| LogError::damaged(&path, offset, what))?,
                Ok(None) if is_last && size < self.durable => {
                    let what = format!("the end is missing: {} bytes were durable", self.durable);
                    return Err(LogError::damaged(&path, offset, what));
                }
                Ok(None) => return Ok(0),
                Err(LogFrameError::Disk(fault)) => return Err(fault.into()),
                Err(LogFrameError::Bad(what)) => {
                    // This part of the log was acknowledged, so the bad frame is corruption and not
                    // a torn write.
                    if !is_last || offset < self.durable {
                        return Err(LogError::damaged(&path, offset, what));
                    }
                    return match classify_tail(&*file, self.seal, offset..size)? {
                        SegmentTail::Zeros => {
                            log.current_mut().file_bytes = size;
                            Ok(0)
                        }
                        SegmentTail::Torn => Ok(size - offset),
                        SegmentTail::Durable => Err(LogError::damaged(&path, offset, what)),
                        SegmentTail::TooLong => {
                            let (bytes, mib) = (size - offset, TAIL_BYTES_MAX >> 20);
                            let what = format!(
                                "{bytes} bytes follow the last intact frame, but a crash leaves \
                                 less than {mib} MiB"
                            );
                            Err(LogError::damaged(&path, offset, what))
                        }
                    };
                }
            }
        }
    }
}

/// Adds an intact frame to the log, or says why it does not belong there.
fn replay_frame(
    log: &mut Log,
    offset: u64,
    frame: &LogFrame,
    format: WalFormat,
) -> Result<(), ErrorSource> {
    let header = &frame.header;
    if header.chain != log.current().chain {
        return Err("the frame does not follow the one before it".into());
    }
    // This is a restart frame: raft has truncated the entries from `first` on (Raft, section 5.3).
    // They stay in the file, but are ignored. In an empty log, such a frame sets the first index
    // instead.
    if header.count == 0 {
        let first = header.first;
        if first > log.end() && !log.may_begin_anywhere() {
            return Err(format!("the log restarts at {first} and ends at {}", log.end()).into());
        }
        let Coded(last) = format.decode(&frame.body)?;
        log.wrote_restart(first, last, header.frame_bytes(), frame.sum);
        return Ok(());
    }
    if header.first != log.end() {
        let (first, end) = (header.first, log.end());
        return Err(format!("the frame starts at {first}, but the log is at {end}").into());
    }
    let entries = entries_of(&frame.body, header.count).ok_or("the frame's entries do not fit")?;
    // Entries with a valid checksum may still fail to decode, if a newer version wrote them. That
    // is an error, and must not be truncated like a torn write.
    let (mut last, mut ids) = (None, LogIds::default());
    for (index, entry) in (header.first..).zip(&entries) {
        let id = log_id_of(entry, index, format)?;
        ids.push(id);
        last = Some(id);
    }
    let encoded: Vec<Encoded> = entries.iter().map(|entry| Encoded::from(*entry)).collect();
    log.append(&encoded, &ids, last.ok_or("the frame has no entries")?);
    log.wrote(&WrittenFrames {
        marks: vec![FrameMark { first: header.first, offset }],
        bytes: header.frame_bytes(),
        entry_bytes: entries.iter().map(|entry| entry.len()).sum(),
        chain: frame.sum,
        end: header.end(),
    });
    Ok(())
}

fn log_id_of(encoded: &[u8], index: u64, format: WalFormat) -> Result<LogId, ErrorSource> {
    let id = format.log_id(encoded).map_err(|error| format!("entry {index}: {error}"))?;
    if id.index != index {
        return Err(format!("entry {} stands where {index} belongs", id.index).into());
    }
    Ok(id)
}

/// Returns the path of a segment.
pub(super) fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(segment_name(first))
}
