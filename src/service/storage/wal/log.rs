//! The in-memory view of the log: its bounds, a cache of recent entries, and the disk offsets of
//! older entries. Readers and the writer thread share it behind one lock, which is never held
//! across IO.

use std::{collections::VecDeque, sync::Arc};

use super::{
    LogIds, Sizes,
    frame::Encoded,
    read::{Extent, Plan},
    segment::{FrameMark, Segment},
};
use crate::storage::raft_types::{LogId, Vote};

/// Describes frames that were just written and synced.
#[derive(Debug, Default)]
pub(super) struct WrittenFrames {
    /// Where each frame starts.
    pub(super) marks: Vec<FrameMark>,
    /// The total size of the frames.
    pub(super) bytes: u64,
    /// Bytes of the encoded entries alone.
    pub(super) entry_bytes: usize,
    /// CRC of the last header.
    pub(super) chain: u32,
    /// Index after the last entry.
    pub(super) end: u64,
}

/// The log's bounds and cached entries. The live entries are `first..end`, and the entries below
/// `durable` are synced.
#[derive(Debug)]
pub(in crate::storage) struct Log {
    pub(in crate::storage) vote: Option<Vote>,
    pub(in crate::storage) purged: Option<LogId>,
    /// The last entry, or `purged` if there is none.
    pub(in crate::storage) last: Option<LogId>,
    /// Set when the writing thread has failed or ended: no caller need wait for it any more.
    pub(in crate::storage) broken: bool,
    pub(super) segments: Vec<Segment>,
    /// The ids of all live entries.
    ids: LogIds,
    first: u64,
    end: u64,
    durable: u64,
    tail: VecDeque<Encoded>,
    tail_bytes: usize,
    unsynced_bytes: usize,
    sizes: Sizes,
}

impl Log {
    /// Creates an empty log that begins at `first`, with no segment yet.
    pub(super) fn new(first: u64, sizes: Sizes) -> Self {
        Self {
            vote: None,
            purged: None,
            last: None,
            broken: false,
            segments: Vec::new(),
            ids: LogIds::default(),
            first,
            end: first,
            durable: first,
            tail: VecDeque::new(),
            tail_bytes: 0,
            unsynced_bytes: 0,
            sizes,
        }
    }

    /// Index of the first entry, unless the log is empty.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Index after the last entry.
    pub(in crate::storage) fn end(&self) -> u64 {
        self.end
    }

    /// Index after the last entry that is synced.
    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Returns the id of the entry at `index`, if that entry is in the log or is the last purged
    /// entry.
    pub(in crate::storage) fn id_at(&self, index: u64) -> Option<LogId> {
        if (self.first..self.end).contains(&index) {
            return self.ids.at(index);
        }
        self.purged.filter(|purged| purged.index == index)
    }

    /// Returns the segment that is being written.
    pub(super) fn current(&self) -> &Segment {
        self.segments.last().expect("a log has at least one segment")
    }

    pub(super) fn current_mut(&mut self) -> &mut Segment {
        self.segments.last_mut().expect("a log has at least one segment")
    }

    /// Bytes of all segments.
    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// Returns whether the log is empty and was never purged, and so may begin at any index.
    pub(in crate::storage) fn may_begin_anywhere(&self) -> bool {
        self.first == self.end && self.purged.is_none()
    }

    /// Returns whether an append can stop waiting: the unsynced entries are below their limits, or
    /// the writer has failed.
    pub(in crate::storage) fn has_room(&self) -> bool {
        let unsynced = self.end - self.durable;
        let room = unsynced < self.sizes.tail_entries as u64
            && self.unsynced_bytes < self.sizes.tail_bytes;
        room || self.broken
    }

    /// Appends entries to the cache, which makes them readable before they are synced.
    pub(in crate::storage) fn append(&mut self, entries: &[Encoded], ids: &LogIds, last: LogId) {
        self.ids.append(ids);
        for entry in entries {
            self.tail_bytes += entry.len();
            self.unsynced_bytes += entry.len();
            self.tail.push_back(Arc::clone(entry));
        }
        self.end += entries.len() as u64;
        self.last = Some(last);
        self.evict();
    }

    /// Records that frames were appended to the current segment and synced.
    pub(super) fn wrote(&mut self, written: &WrittenFrames) {
        let mark_bytes = self.sizes.mark_bytes;
        let segment = self.current_mut();
        for mark in &written.marks {
            segment.note_frame(*mark, mark_bytes);
        }
        segment.grew(written.bytes, written.chain);
        self.durable = written.end;
        self.unsynced_bytes -= written.entry_bytes;
        self.evict();
    }

    /// Records that a restart frame was synced. That frame says that the log continues at index
    /// `first`, after `last`.
    pub(super) fn wrote_restart(
        &mut self,
        first: u64,
        last: Option<LogId>,
        bytes: u64,
        chain: u32,
    ) {
        self.cut_tail(first);
        self.last = last;
        let segment = self.current_mut();
        segment.grew(bytes, chain);
        let mark = FrameMark { first, offset: segment.bytes };
        segment.note_restart(mark);
    }

    /// Keeps the first `keep` segments, and forgets the later segments and their entries.
    pub(super) fn drop_last_segments(&mut self, keep: usize) {
        if let Some(dropped) = self.segments.get(keep) {
            let first = dropped.first;
            self.segments.truncate(keep);
            self.cut_tail(first);
        }
    }

    /// Forgets entries up to and including `upto`, and the first `segments` segments.
    pub(super) fn purge(&mut self, upto: LogId, segments: usize) {
        self.segments.drain(..segments);
        let next = upto.index + 1;
        if next > self.end {
            self.tail.clear();
            self.ids = LogIds::default();
            self.tail_bytes = 0;
            self.unsynced_bytes = 0;
            self.end = next;
            self.durable = next;
        }
        if next >= self.end {
            self.last = Some(upto);
        }
        self.first = self.first.max(next);
        self.ids.purge(self.first);
        self.purged = Some(upto);
        while self.tail_first() < self.first {
            self.forget_oldest();
        }
    }

    /// Returns everything that a reader of `from..to` needs, so that it can read without the lock.
    pub(in crate::storage) fn plan(&self, from: u64, to: u64) -> Plan {
        let (from, to) = (from.max(self.first), to.min(self.end));
        let tail_first = self.tail_first();
        let extents = self.extents(from, to.min(tail_first));
        let skip = usize::try_from(from.max(tail_first) - tail_first).unwrap_or(usize::MAX);
        let take = usize::try_from(to.saturating_sub(from.max(tail_first))).unwrap_or(usize::MAX);
        Plan { extents, tail: self.tail.iter().skip(skip).take(take).cloned().collect() }
    }

    fn extents(&self, from: u64, to: u64) -> Vec<Extent> {
        let mut extents = Vec::new();
        if from >= to {
            return extents;
        }
        for (number, segment) in self.segments.iter().enumerate() {
            let segment_end = self.segments.get(number + 1).map_or(self.durable, |next| next.first);
            if segment_end <= from || segment.first >= to {
                continue;
            }
            for (number, mark) in segment.marks.iter().enumerate() {
                let end = segment.marks.get(number + 1).map_or(segment_end, |next| next.first);
                let (from, to) = (from.max(mark.first), to.min(end));
                if from < to {
                    let file = Arc::clone(&segment.file);
                    extents.push(Extent { file, mark: *mark, end: segment.bytes, from, to });
                }
            }
        }
        extents
    }

    fn tail_first(&self) -> u64 {
        self.end - self.tail.len() as u64
    }

    /// Forgets the entries from index `end` on, all of which are synced.
    fn cut_tail(&mut self, end: u64) {
        self.ids.truncate(end);
        while self.end > end {
            self.end -= 1;
            if let Some(entry) = self.tail.pop_back() {
                self.tail_bytes -= entry.len();
            }
        }
        self.first = if self.first == self.end || end < self.first { end } else { self.first };
        self.end = end;
        self.durable = end;
        self.unsynced_bytes = 0;
    }

    /// Evicts the oldest entries until the cache fits its limits. Unsynced entries always stay.
    fn evict(&mut self) {
        while (self.tail.len() > self.sizes.tail_entries || self.tail_bytes > self.sizes.tail_bytes)
            && self.tail_first() < self.durable
        {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        if let Some(entry) = self.tail.pop_front() {
            self.tail_bytes -= entry.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::frame::SegmentHeader, *};
    use crate::storage::{RealDisk, raft_types::LeaderId};

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    /// Returns a log that begins at entry 5 and keeps four entries, or 100 bytes, in memory.
    fn log() -> Log {
        let mut log = Log::new(5, Sizes { tail_entries: 4, tail_bytes: 100, ..Sizes::default() });
        log.segments.push(segment(5));
        log
    }

    fn segment(first: u64) -> Segment {
        let dir = tempfile::tempdir().unwrap();
        let header = SegmentHeader { cluster: [0; 16], store: [0; 16], first, chain: 0 };
        Segment::create(&RealDisk, dir.path(), &header).unwrap()
    }

    /// Adds entries of these lengths.
    fn append(log: &mut Log, lengths: &[usize]) {
        let (mut ids, mut last) = (LogIds::default(), log.end());
        for (index, _) in (log.end()..).zip(lengths) {
            ids.push(id(index));
            last = index;
        }
        let entries: Vec<Encoded> = lengths.iter().map(|length| vec![0; *length].into()).collect();
        log.append(&entries, &ids, id(last));
        check(log);
    }

    /// Marks the entries before `end` as synced.
    fn sync(log: &mut Log, end: u64) {
        let entry_bytes = bytes(log, log.durable) - bytes(log, end);
        log.wrote(&WrittenFrames { entry_bytes, end, ..WrittenFrames::default() });
        check(log);
    }

    /// Returns the bytes in memory of the entries from an index on.
    fn bytes(log: &Log, from: u64) -> usize {
        let entries = (log.tail_first()..).zip(&log.tail);
        entries.filter(|(index, _)| *index >= from).map(|(_, entry)| entry.len()).sum()
    }

    /// Checks the byte counters, and that the cache holds all unsynced entries and exceeds its
    /// limits only for them.
    fn check(log: &Log) {
        assert_eq!((log.tail_bytes, log.unsynced_bytes), (bytes(log, 0), bytes(log, log.durable)));
        assert!(log.first <= log.durable && log.tail_first() <= log.durable);
        let fits = log.tail.len() <= log.sizes.tail_entries && log.tail_bytes <= 100;
        assert!(fits || log.tail_first() == log.durable, "{log:?}");
    }

    #[test]
    fn the_cache_holds_unsynced_and_recent_entries() {
        let mut log = log();
        append(&mut log, &[10, 10, 10]);
        assert!(log.has_room());
        append(&mut log, &[10]);
        assert!(!log.has_room(), "four wait for their sync");
        sync(&mut log, 7);
        assert!(log.has_room() && log.tail_first() == 5);
        append(&mut log, &[10, 10]);
        assert_eq!((log.tail_first(), log.has_room()), (7, false));
        sync(&mut log, 11);
        append(&mut log, &[95]);
        assert_eq!((log.tail_first(), log.has_room()), (11, true), "few, but long");
        append(&mut log, &[5]);
        assert!(!log.has_room(), "100 bytes wait for their sync");
        log.broken = true;
        assert!(log.has_room(), "nothing is waited for any more");
    }

    #[test]
    fn purging_keeps_only_the_last_purged_id() {
        let mut log = log();
        append(&mut log, &[10; 6]);
        sync(&mut log, 11);
        log.purge(id(8), 0);
        check(&log);
        assert_eq!((log.first(), log.end(), log.tail_first()), (9, 11, 9));
        assert_eq!(
            [7, 8, 9, 10, 11].map(|at| log.id_at(at).is_some()),
            [false, true, true, true, false]
        );
        assert_eq!(log.last, Some(id(10)));
        log.purge(id(10), 0);
        assert_eq!((log.first(), log.end(), log.last), (11, 11, Some(id(10))));
        assert!(!log.may_begin_anywhere());
        // A snapshot may cover entries that this log never held.
        append(&mut log, &[10]);
        log.purge(id(20), 1);
        check(&log);
        assert_eq!((log.first(), log.end(), log.durable()), (21, 21, 21));
        assert_eq!((log.last, log.id_at(20), log.segments.len()), (Some(id(20)), Some(id(20)), 0));
    }

    #[test]
    fn dropped_segments_and_restart_frames_truncate_the_log() {
        let mut log = log();
        append(&mut log, &[10, 20, 30, 40]);
        sync(&mut log, 9);
        log.segments.push(segment(8));
        log.drop_last_segments(2);
        assert_eq!((log.segments.len(), log.end()), (2, 9), "there is no third");
        log.drop_last_segments(1);
        check(&log);
        assert_eq!((log.segments.len(), log.end(), log.tail.len()), (1, 8, 3));
        log.wrote_restart(6, Some(id(5)), 0, 0);
        check(&log);
        assert_eq!((log.first(), log.end(), log.durable(), log.last), (5, 6, 6, Some(id(5))));
        assert_eq!((log.id_at(5), log.id_at(6)), (Some(id(5)), None));
        // An empty log begins at any index.
        let mut empty = Log::new(0, log.sizes);
        empty.segments.push(segment(0));
        assert!(empty.may_begin_anywhere());
        empty.wrote_restart(30, None, 0, 0);
        assert_eq!((empty.first(), empty.end()), (30, 30));
    }
}
