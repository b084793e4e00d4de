//! Keeps the latest barriers and withdrawals, called *notices*, after the history has evicted them.
//!
//! A backlog stays with its sender, so it can outlast the entries that were logged after it. If its
//! recipient got only a hole in place of the barrier, it would deliver later broadcasts, and then
//! have to drop the whole backlog as out of order. Likewise, a hole counts a withdrawal as one
//! message, however many messages were dropped. So a neighbour is sent these entries between holes.

use std::{collections::VecDeque, sync::Arc};

use super::{
    super::{BatchProof, LocalTime, timing::HISTORY_TIME},
    StoredEntry,
};
use crate::wire::{
    delivery::{ADDRESSEE_MAX, MessageKind, MessageLogId},
    direct::{is_withdrawal, number_in_barrier},
};

/// The most bytes of notices, which is about 4,000 small notices. Beyond it the oldest is dropped.
const NOTICE_BYTES_MAX: usize = 1 << 20;

/// The notices of all logs, in the order of their eviction.
#[derive(Debug, Default)]
pub(in super::super) struct EvictedNotices {
    notices: VecDeque<(MessageLogId, StoredEntry)>,
    bytes: usize,
}

/// Returns an entry's payload if it is a notice that a recipient may still need.
fn notice_in(entry: &StoredEntry, now: LocalTime) -> Option<&[u8]> {
    let chunk = entry.chunk.as_ref().filter(|it| it.length == it.bytes.len() && !it.is_received)?;
    let bytes = &chunk.bytes[..];
    let is_needed = if is_withdrawal(bytes) {
        matches!(chunk.kind, MessageKind::Barrier | MessageKind::Sealed)
    } else {
        // A backlog expires like the history. The barrier after a probe names no real member.
        chunk.kind == MessageKind::Barrier
            && now < entry.sent_at + HISTORY_TIME
            && number_in_barrier(bytes, ADDRESSEE_MAX).is_none()
    };
    is_needed.then_some(bytes)
}

/// Returns whether a notice makes an earlier notice of the same log needless, because it has a
/// later number for each of its members. A sender lists the members in ascending order.
fn replaces(later: &[u8], earlier: &[u8]) -> bool {
    let mut named = later.as_chunks::<16>().0.iter();
    is_withdrawal(later) == is_withdrawal(earlier)
        && earlier.as_chunks::<16>().0.iter().all(|pair| named.any(|it| it[..8] == pair[..8]))
}

impl EvictedNotices {
    /// Takes an entry that was just evicted, and keeps it if it is a notice.
    pub(super) fn keep(&mut self, id: MessageLogId, mut entry: StoredEntry, now: LocalTime) {
        let Some(later) = notice_in(&entry, now) else { return };
        self.notices.retain(|(log, kept)| {
            let stays = *log != id || notice_in(kept, now).is_some_and(|it| !replaces(later, it));
            self.bytes -= if stays { 0 } else { kept.cost() };
            stays
        });
        // The entry that had paid for the proof is gone.
        entry.proof_bytes =
            entry.proof.as_ref().map_or_default(|it| size_of_val(&it.batch.digests[..]));
        self.bytes += entry.cost();
        self.notices.push_back((id, entry));
        while self.bytes > NOTICE_BYTES_MAX
            && let Some((_, oldest)) = self.notices.pop_front()
        {
            self.bytes -= oldest.cost();
        }
    }

    /// Returns the beginning of an entry: the notice at the start of a hole, or else the part of
    /// the hole before its first notice.
    pub(in super::super) fn first_of(
        &self,
        id: MessageLogId,
        entry: StoredEntry,
        now: LocalTime,
    ) -> StoredEntry {
        let is_inside = |(log, it): &&(MessageLogId, StoredEntry)| {
            *log == id && entry.span.contains(&it.span.start) && notice_in(it, now).is_some()
        };
        match entry.chunk.is_none().then(|| self.notices.iter().find(is_inside)).flatten() {
            None => entry,
            Some((_, notice)) if notice.span.start == entry.span.start => notice.clone(),
            Some((_, notice)) => {
                StoredEntry::hole(entry.span.start..notice.span.start, notice.sent_at, false)
            }
        }
    }

    /// Gives a proof to each notice of a log that has none.
    pub(super) fn sign(
        &mut self,
        id: MessageLogId,
        sign: impl Fn(&StoredEntry) -> Option<Arc<BatchProof>>,
    ) {
        for (_, notice) in self.notices.iter_mut().filter(|it| it.0 == id && it.1.proof.is_none()) {
            notice.proof = sign(notice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::ids::{MemberId, MemberIdExt as _},
        wire::{
            delivery::{LogOffset, MessageChunk},
            direct::{MessageNumber, encode_barrier},
        },
    };

    /// Evicts a barrier for each list of members, and returns which of them a neighbour is sent.
    fn kept(barriers: impl Iterator<Item = Vec<u64>>, now: LocalTime) -> Vec<u64> {
        let (mut notices, id, at) =
            (EvictedNotices::default(), MessageLogId(1), LogOffset::of_message);
        let hole = |start, end| StoredEntry::hole(at(start)..at(end), LocalTime::START, true);
        for (number, members) in (0..).zip(barriers) {
            let named = members.iter().map(|it| (MemberId::from_raw(*it), MessageNumber(number)));
            let bytes: Arc<[u8]> = encode_barrier(&Vec::from_iter(named)).into();
            let (kind, length) = (MessageKind::Barrier, bytes.len());
            let chunk = Some(MessageChunk { kind, length, bytes, ..MessageChunk::default() });
            notices.keep(id, StoredEntry { chunk, ..hole(number, number + 1) }, LocalTime::START);
        }
        let is_sent = |it: &u64| notices.first_of(id, hole(*it, 1000), now).chunk.is_some();
        (0..1000).filter(is_sent).collect()
    }

    #[test]
    fn the_latest_barrier_for_each_member_is_kept_as_long_as_a_backlog() {
        let barriers = || [vec![1, 2], vec![3], vec![2], vec![1, 3], vec![2]].into_iter();
        assert_eq!(kept(barriers(), LocalTime::START), [0, 3, 4]);
        assert_eq!(kept(barriers(), LocalTime::START + HISTORY_TIME), [0; 0]);
    }

    #[test]
    fn the_oldest_notices_make_room() {
        let barriers = (0..100).map(|it| Vec::from_iter(it * 1024..(it + 1) * 1024));
        assert_eq!(kept(barriers, LocalTime::START), Vec::from_iter(37..100));
    }
}
