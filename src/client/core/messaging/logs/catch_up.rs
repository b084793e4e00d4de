//! Gives each neighbour the entries that it is owed, and no older ones.
//!
//! A newcomer is sent a hole in place of what predates it. A member that returns behind it may be
//! owed just that, so the newcomer fetches it from its other side, and passes it on.

use std::{collections::VecDeque, ops::Range};

use super::{
    ChainLogs,
    lane::SideMode,
    log::{Fetch, LaneCursor, StoredEntry, Wanted},
    timing::{ABSENCE_MAX, REPAIR_TIME, TRANSIT_TIME},
};
use crate::{
    base::{ids::Part, limits::LINK_DELIVERY_TIMEOUT},
    wire::multicast::{HoleCause, LogOffset, MessageLogId},
};

impl ChainLogs {
    /// Takes the next entry of the ranges that a neighbour has asked for.
    pub(super) fn next_asked(&mut self, part: Part) -> Option<(MessageLogId, StoredEntry)> {
        while let Some(id) = self.lanes[part].asked.next_turn() {
            // The rest of the log goes first, because both may need the one fetch.
            if let Some(log) = self.logs.get(&id).filter(|log| log.cursors[part].sent >= log.end)
                && let Some(wanted) = log.cursors[part].asked.clone()
                && !wanted.span.is_empty()
                && let Some(entry) = self.entry_for(part, id, wanted.clone())
            {
                let rest = Wanted { span: entry.span.end..wanted.span.end, ..wanted };
                self.log(id).cursors[part].asked = Some(rest).filter(|it| !it.span.is_empty());
                return Some((id, entry));
            }
            self.lanes[part].asked.logs.remove(&id);
        }
        None
    }

    /// Returns the entry that continues a neighbour's log. If it is not to be found, the neighbour
    /// may be catching up from its other side, and a hole from here would cut that short.
    pub(super) fn next_owed(
        &mut self,
        part: Part,
        id: MessageLogId,
        wanted: Wanted,
    ) -> Option<StoredEntry> {
        let log = &self.logs[&id];
        let LaneCursor { search_at, served_until, .. } = log.cursors[part];
        let cause = || log.entry_at(wanted.span.start).map(|entry| entry.cause);
        if search_at <= self.now || cause() != Some(HoleCause::Omitted) {
            let (entry, since) = (self.entry_for(part, id, wanted)?, self.lanes[part].since);
            // What is no longer owed is not worth the wait.
            let owed_until = (entry.sent_at + ABSENCE_MAX + REPAIR_TIME)
                .clamp(since + TRANSIT_TIME, since + LINK_DELIVERY_TIMEOUT);
            if entry.cause != HoleCause::NotFound {
                return Some(entry);
            } else if owed_until.max(served_until) <= self.now {
                return Some(StoredEntry { cause: HoleCause::Evicted, ..entry });
            }
            self.log(id).cursors[part].search_at = self.now + TRANSIT_TIME;
        }
        self.lanes[part].retry_at.get_or_insert(self.now + TRANSIT_TIME);
        None
    }

    /// Returns whether a member that is joining or returning may need this node's history, and
    /// keeps asking the service who is there.
    pub(crate) fn is_handing_over(&mut self) -> bool {
        self.audience.is_needed = true;
        let mut kept =
            self.logs.values().filter(|it| it.entries.iter().any(|it| it.chunk.is_some()));
        kept.any(|log| {
            Part::BOTH.into_iter().any(|part| match self.lanes[part].mode {
                SideMode::Linked(_) => log.cursors[part].acked < log.stable,
                SideMode::Waiting => true,
                SideMode::Bridged(_) | SideMode::End | SideMode::Broken => false,
            })
        })
    }

    pub(super) fn retry_withheld(&mut self) {
        let now = self.now;
        let due = self.lanes.iter_mut().filter_map(|lane| lane.retry_at.take_if(|at| *at <= now));
        if due.count() > 0 {
            self.touch_all();
        }
    }

    /// Returns the first entry of what a side wants, unless that has to be fetched first.
    fn entry_for(&mut self, part: Part, id: MessageLogId, wanted: Wanted) -> Option<StoredEntry> {
        let (source, Range { start, end }) = (part.opposite(), wanted.span.clone());
        match &self.logs.get(&id)?.cursors[source].fetch {
            Some(fetch) if fetch.serves(&wanted) => return self.take_fetched(source, id, start),
            Some(_) => self.abandon_fetch(source, id),
            None => {}
        }
        let log = self.logs.get_mut(&id)?;
        let unknown = || StoredEntry::hole(start..end, self.now, false);
        let (mut entry, is_known) = log.entry_at(start).map_or((unknown(), false), |it| (it, true));
        if entry.sent_at < wanted.since {
            let later = log.entries.range(log.index_of(start)..);
            let old = later.take_while(|it| it.sent_at < wanted.since && it.span.start < end);
            let newest = old.last().unwrap_or(&entry);
            let hole = StoredEntry::hole(start..newest.span.end.min(end), newest.sent_at, false);
            return Some(StoredEntry { cause: HoleCause::Omitted, ..hole });
        }
        if entry.chunk.is_none() {
            entry.span.end = entry.span.end.min(end);
        }
        if is_known && entry.cause != HoleCause::Omitted {
            return Some(entry);
        }
        let lane = &self.lanes[source];
        if lane.wants_since.is_none() {
            let may_fetch =
                lane.mode == SideMode::Waiting || (lane.mode.is_linked() && !lane.is_synced);
            return (!may_fetch).then_some(StoredEntry { cause: HoleCause::NotFound, ..entry });
        }
        if log.cursors[source].fetch.is_none() {
            let (missing, arrived) = (Wanted { span: entry.span, ..wanted }, Some(VecDeque::new()));
            let fetch = Fetch { missing, sent_at: entry.sent_at, is_requested: false, arrived };
            log.cursors[source].fetch = Some(Box::new(fetch));
            self.lanes[source].schedule(id, log, source);
        }
        None
    }

    /// Takes the fetched entry at a position, if it has arrived.
    fn take_fetched(
        &mut self,
        source: Part,
        id: MessageLogId,
        position: LogOffset,
    ) -> Option<StoredEntry> {
        let slot = &mut self.logs.get_mut(&id)?.cursors[source].fetch;
        let fetch = slot.as_mut()?;
        let mut entry = loop {
            let entry = fetch.arrived.as_mut()?.pop_front()?;
            self.lanes[source].fetched_bytes -= entry.cost();
            if position < entry.span.end {
                break entry;
            }
        };
        if entry.span.end >= fetch.missing.span.end {
            *slot = None;
        }
        if entry.chunk.is_none() {
            entry.span.start = position;
        }
        Some(entry)
    }

    pub(super) fn handle_fetched(&mut self, source: Part, id: MessageLogId, entry: StoredEntry) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let slot = &mut log.cursors[source].fetch;
        let is_next = |span: &Range<_>| span.start == entry.span.start && !span.is_empty();
        let Some(fetch) = slot.as_mut().filter(|it| is_next(&it.missing.span)) else { return };
        fetch.missing.span.start = entry.span.end;
        let mut entry = StoredEntry { date: entry.date.min(fetch.sent_at), ..entry };
        let bytes = &mut self.lanes[source].fetched_bytes;
        if let Some(arrived) = &mut fetch.arrived {
            // Only a faulty neighbour sends more than a node can keep.
            if *bytes > self.limits.unstable + self.limits.history {
                (entry.chunk, entry.cause) = (None, HoleCause::Evicted);
                (entry.span.end, fetch.missing.span.start) =
                    (fetch.missing.span.end, fetch.missing.span.end);
            }
            *bytes += entry.cost();
            arrived.push_back(entry);
        } else if fetch.missing.span.is_empty() {
            *slot = None;
        }
        self.touch(id);
    }

    /// Discards what a fetch has brought, and what it still will.
    pub(super) fn abandon_fetch(&mut self, source: Part, id: MessageLogId) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let slot = &mut log.cursors[source].fetch;
        let arrived = slot.as_mut().and_then(|fetch| fetch.arrived.take()).unwrap_or_default();
        self.lanes[source].fetched_bytes -= arrived.iter().map(StoredEntry::cost).sum::<usize>();
        slot.take_if(|fetch| !fetch.is_requested || fetch.missing.span.is_empty());
    }
}
