//! The exchange of entries and acknowledgements with the neighbour on each side.

use std::sync::Arc;

use super::{
    BatchProof, ChainLogs, LocalTime, PlantedFault,
    lane::{LaneState, SideMode},
    log::{LaneCursor, StoredEntry, Wanted},
    timing::{ACK_INTERVAL, DETOUR_WAIT, REFRESH_INTERVAL},
};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX},
    },
    client::core::channel::LinkId,
    wire::{
        link::BroadcastId,
        multicast::{
            ControlFrame, DoubtVerdict, EntryFrame, HoleCause, LogOffset, LogProgress, MessageKind,
            MessageLogId, add_run,
        },
    },
};

/// An entry, and the signature that covers it.
pub(crate) type ProvenEntry = (EntryFrame, Option<Arc<BatchProof>>);

/// The most logs in a summary. Entries of the others are sent again, and dropped as duplicates.
const SUMMARY_LOGS_MAX: usize = 512;

/// More receipts than one log has chunks in memory, and than shortcuts carry during a repair.
const RECEIPTS_MAX: usize = 1 << 18;
const RECEIPTS_AHEAD_MAX: usize = 256;

impl ChainLogs {
    pub(crate) fn mode(&self, part: Part) -> SideMode {
        self.lanes[part].mode
    }

    pub(crate) fn handle_link_opened(&mut self, part: Part) {
        self.lanes[part].opened_at = self.now;
    }

    pub(super) fn set_modes(&mut self, modes: Sides<SideMode>) {
        let mut has_changed = false;
        for part in [Part::Tail, Part::Head] {
            let mode = modes[part];
            if self.lanes[part].mode == mode {
                continue;
            }
            has_changed = true;
            if self.logs[&self.own].unstable_bytes == 0 {
                self.outbox.progress_at = self.now;
            }
            let summary = mode.is_linked().then(|| self.summary());
            let (opened_at, since) = (self.lanes[part].opened_at, self.now);
            self.lanes[part] = LaneState { mode, summary, since, opened_at, ..Default::default() };
            let logs: Vec<_> = self.logs.keys().copied().collect();
            logs.into_iter().for_each(|id| self.abandon_fetch(part.opposite(), id));
            // Other nodes may be on this side now, so earlier acknowledgements are void.
            for log in self.logs.values_mut() {
                let sent = if mode.is_linked() { LogOffset::default() } else { log.stable };
                // A member that returns may lack stable entries too, and a flush waits for it.
                let acked = if log.entries.is_empty() { log.stable } else { sent };
                log.cursors[part] = LaneCursor { sent, acked, ..LaneCursor::default() };
                log.cursors[part.opposite()].search_at = self.now;
            }
        }
        if has_changed {
            self.touch_all();
        }
    }

    pub(super) fn touch_all(&mut self) {
        let logs: Vec<_> = self.logs.keys().copied().collect();
        logs.into_iter().for_each(|id| self.touch(id));
    }

    /// Returns the logs that were active last.
    fn summary(&self) -> Vec<MessageLogId> {
        let used = self.logs.iter().filter(|(_, log)| log.end > LogOffset::default());
        let mut logs: Vec<_> = used.map(|(id, log)| (log.active_at, *id)).collect();
        logs.sort_unstable();
        logs.iter().rev().take(SUMMARY_LOGS_MAX).map(|(_, id)| *id).collect()
    }

    pub(crate) fn side_of_neighbour(&self, member: MemberId) -> Option<Part> {
        [Part::Tail, Part::Head].into_iter().find(|it| self.mode(*it).neighbour() == Some(member))
    }

    /// Returns the side on which a member was last heard from.
    pub(super) fn side_of(&self, member: MemberId) -> Option<Part> {
        self.side_of_neighbour(member).or_else(|| {
            let logs = self.logs.values().filter(|log| log.sender == Some(member));
            logs.max_by_key(|log| log.active_at)?.arrived_on
        })
    }

    /// Returns the side on which a member lies unless a repair has moved it.
    pub(crate) fn likely_side_of(&self, member: MemberId) -> Part {
        let by_id = if Some(member) < self.id { Part::Tail } else { Part::Head };
        self.side_of_neighbour(member).unwrap_or(by_id)
    }

    pub(in crate::client::core) fn side_of_link(&self, id: LinkId, sender: MemberId) -> Part {
        if let LinkId::Neighbour(part) = id { part } else { self.likely_side_of(sender) }
    }

    pub(crate) fn handle_control(&mut self, part: Part, frame: ControlFrame) {
        match frame {
            ControlFrame::Progress(id, LogProgress { have, acked, loss }) => {
                // A member that catches up acknowledges what is stable already.
                if id == self.own && self.logs[&id].cursors[part].acked < acked {
                    self.outbox.handle_acked(acked, self.now);
                }
                let (now, is_synced, log) = (self.now, self.lanes[part].is_synced, self.log(id));
                let cursor = &mut log.cursors[part];
                if cursor.sent < have && is_synced {
                    cursor.served_until = now + LINK_DELIVERY_TIMEOUT;
                }
                (cursor.sent, cursor.acked) = (cursor.sent.max(have), acked);
                add_run(&mut log.loss.lost, loss.lost);
                log.loss.unconfirmed = log.loss.unconfirmed.max(loss.unconfirmed);
                self.touch(id);
            }
            ControlFrame::Receipt(id, position) => self.handle_receipt(id, position, part),
            ControlFrame::Synced if self.lanes[part].is_synced => {}
            ControlFrame::Synced => {
                self.lanes[part].is_synced = true;
                self.touch_all();
            }
            ControlFrame::Uptime(age) => {
                self.lanes[part].wants_since = Some(self.lanes[part].time_of(age));
            }
            ControlFrame::Fetch { log, span, age } => {
                let since = self.lanes[part].time_of(age);
                self.log(log).cursors[part].asked = Some(Wanted { span, since });
                self.touch(log);
            }
            ControlFrame::Doubt(id, end) => {
                let log = self.log(id);
                log.doubt = log.doubt.max(end);
                self.touch(id);
            }
            ControlFrame::Verdict(id, DoubtVerdict { confirmed, missed }) => {
                let log = self.log(id);
                log.cursors[part].confirmed = confirmed;
                add_run(&mut log.missed, missed);
                self.touch(id);
            }
            ControlFrame::Busy => {
                self.outbox.progress_at = self.now;
                self.lanes[part.opposite()].is_busy = true;
            }
        }
    }

    /// Notes that the addressee, on one side, has a chunk, and tells the other side.
    fn handle_receipt(&mut self, id: MessageLogId, position: LogOffset, part: Part) {
        let log = self.log(id);
        let fits = position < log.end || log.receipts.range(log.end..).count() < RECEIPTS_AHEAD_MAX;
        let is_news = match log.chunk_at(position) {
            Some(chunk) => chunk.to.is_some() && !std::mem::replace(&mut chunk.is_received, true),
            // The chunk has passed through to a member that was catching up, or taken a shortcut.
            None => log.entry_at(position).is_none_or(|hole| hole.cause == HoleCause::Omitted),
        };
        if is_news && fits && log.receipts.len() < RECEIPTS_MAX {
            log.receipts.insert(position);
            log.cursors[part.opposite()].receipts.insert(position);
        }
        if id == self.own {
            self.outcomes.handle_receipt(position);
        }
        self.touch(id);
    }

    pub(crate) fn handle_entry(&mut self, part: Part, (frame, proof): ProvenEntry) {
        let EntryFrame { log: id, sender, span, age, chunk, cause, is_fetched } = frame;
        let date = self.now.minus_millis(age);
        let hole = |span| StoredEntry { cause, ..StoredEntry::hole(span, date, false) };
        if is_fetched {
            return self.handle_fetched(part, id, StoredEntry { chunk, proof, ..hole(span) });
        }
        let takes_duplicates = self.is_planted(PlantedFault::NoDeduplication);
        let (is_own, log) = (id == self.own, self.log(id));
        log.cursors[part].sent = log.cursors[part].sent.max(span.end);
        if takes_duplicates && !is_own && span.start < log.delivered {
            log.delivered = span.start;
        }
        if is_own || span.end <= log.end || (chunk.is_some() && span.start < log.end) {
            // The neighbour did not know that this node has it, and may lack its progress too.
            let cursor = &mut log.cursors[part];
            (cursor.reported, cursor.reported_doubt) = (LogProgress::default(), 0);
            if chunk.is_some_and(|chunk| chunk.is_received) {
                self.handle_receipt(id, span.start, part);
            } else if log.chunk_at(span.start).is_some_and(|chunk| chunk.is_received) {
                log.cursors[part].receipts.insert(span.start);
            }
            return self.touch(id);
        }
        (log.sender, log.arrived_on) = (sender, Some(part));
        let skipped = log.end..if chunk.is_some() { span.start } else { span.end };
        if !skipped.is_empty() {
            let date =
                if cause == HoleCause::Omitted { date.min(LocalTime::BEFORE_START) } else { date };
            self.append(id, StoredEntry { date, ..hole(skipped) });
        }
        if chunk.is_some() {
            self.append(id, StoredEntry { chunk, proof, ..hole(span) });
        }
    }

    /// Returns the next control frame for a linked neighbour. `is_urgent` ignores the rate limit.
    pub(crate) fn poll_control(&mut self, part: Part, is_urgent: bool) -> Option<ControlFrame> {
        let lane = &mut self.lanes[part];
        if !std::mem::replace(&mut lane.has_sent_uptime, true) {
            return Some(ControlFrame::Uptime(lane.age_of(LocalTime::START)));
        }
        if lane.next_busy_at <= self.now && std::mem::take(&mut lane.is_busy) {
            lane.next_busy_at = self.now + REFRESH_INTERVAL;
            return Some(ControlFrame::Busy);
        }
        if let Some(summary) = &mut lane.summary {
            let Some(id) = summary.pop() else {
                self.lanes[part].summary = None;
                return Some(ControlFrame::Synced);
            };
            // Without an acknowledgement, which must not overtake the receipts that it covers.
            let log = self.log(id);
            log.cursors[part].receipts.extend(&log.receipts);
            let progress = LogProgress { have: log.end, ..LogProgress::default() };
            self.lanes[part].changed.insert(id);
            return Some(ControlFrame::Progress(id, progress));
        }
        let lane = &mut self.lanes[part];
        if lane.batch.is_empty()
            && (is_urgent || lane.next_batch_at.is_none_or(|at| at <= self.now))
        {
            std::mem::swap(&mut lane.batch, &mut lane.changed);
        }
        while let Some(&id) = self.lanes[part].batch.first() {
            if let Some(frame) = self.poll_progress(part, id) {
                self.lanes[part].next_batch_at = Some(self.now + ACK_INTERVAL);
                return Some(frame);
            }
            self.lanes[part].batch.pop_first();
        }
        None
    }

    fn poll_progress(&mut self, part: Part, id: MessageLogId) -> Option<ControlFrame> {
        let log = self.logs.get(&id)?;
        let acked = log.delivered.min(self.acked(log, part.opposite()));
        let confirmed = log.delivered.message().min(self.confirmed(log, part.opposite()));
        let log = self.logs.get_mut(&id)?;
        let cursor = &mut log.cursors[part];
        if let Some(position) = cursor.receipts.pop_first() {
            return Some(ControlFrame::Receipt(id, position));
        }
        if let Some(Wanted { span, since }) = cursor.fetch.as_mut().and_then(|it| it.request()) {
            let age = self.lanes[part].age_of(since);
            return Some(ControlFrame::Fetch { log: id, span, age });
        }
        let progress = LogProgress { acked, loss: log.loss.clone(), ..LogProgress::default() };
        let is_shared = log.cursors[part].sent > LogOffset::default() || log.is_alive(self.now);
        let cursor = &mut log.cursors[part];
        if is_shared && std::mem::replace(&mut cursor.reported_doubt, log.doubt) != log.doubt {
            return Some(ControlFrame::Doubt(id, log.doubt));
        }
        let verdict = DoubtVerdict { confirmed, missed: log.missed.clone() };
        if is_shared && log.doubt > 0 && verdict != cursor.reported_verdict {
            cursor.reported_verdict = verdict.clone();
            return Some(ControlFrame::Verdict(id, verdict));
        }
        (is_shared && progress != cursor.reported).then(|| {
            cursor.reported = progress.clone();
            ControlFrame::Progress(id, LogProgress { have: log.end, ..progress })
        })
    }

    /// Tells the senders that a full queue is not a fault.
    pub(super) fn signal_busy_reader(&mut self) {
        for lane in self.lanes.iter_mut() {
            lane.is_busy |= !self.inbox.blocked.is_empty() && lane.next_busy_at <= self.now;
        }
    }

    /// Returns the next entry for a linked neighbour. Those that it has fetched come last, because
    /// they are not for itself.
    pub(crate) fn poll_entry(&mut self, part: Part) -> Option<ProvenEntry> {
        if !self.lanes[part].is_synced {
            return None;
        }
        let unsent = self.next_unsent(part);
        let is_fetched = unsent.is_none();
        let (id, entry) = unsent.or_else(|| self.next_asked(part))?;
        let (frame, proof) = self.frame_of(id, entry);
        Some((EntryFrame { is_fetched, ..frame }, proof))
    }

    pub(super) fn frame_of(&self, id: MessageLogId, entry: StoredEntry) -> ProvenEntry {
        let (age, sender) = (self.age_of(entry.date), self.logs.get(&id).and_then(|it| it.sender));
        let StoredEntry { span, chunk, proof, cause, .. } = entry;
        (EntryFrame { log: id, sender, span, age, chunk, cause, is_fetched: false }, proof)
    }

    /// Passes over the entries for a side that cannot acknowledge them, and returns the next that
    /// an older neighbour can take, with its id if it is a broadcast.
    pub(crate) fn poll_bridged(&mut self, part: Part) -> Option<(Option<BroadcastId>, Arc<[u8]>)> {
        let mode = self.mode(part);
        while let Some((id, entry)) = self.next_unsent(part) {
            let (messages, log) = (entry.messages(), self.log(id));
            log.cursors[part].acked = entry.span.end;
            let to = entry.chunk.as_ref().and_then(|chunk| chunk.to);
            // A message for another node is accounted for by its receipt.
            let is_plain = entry.chunk.as_ref().is_none_or(|it| it.kind == MessageKind::Plain);
            // Members behind a gap may be older than this node.
            let is_owed = entry.is_owed || !mode.has_neighbour();
            let is_wanted = is_owed && is_plain && (to.is_none() || to == mode.neighbour());
            let chunk = entry.chunk.filter(|chunk| {
                is_wanted && mode.has_neighbour() && chunk.length <= LINK_MESSAGE_BYTES_MAX
            });
            let Some(chunk) = chunk else {
                if is_wanted && mode.has_neighbour() {
                    log.add_missed(messages);
                } else if is_wanted {
                    log.add_doubt(messages);
                }
                self.touch(id);
                continue;
            };
            log.loss.unconfirmed = log.loss.unconfirmed.max(messages.end);
            if id == self.own {
                self.outbox.handle_acked(entry.span.end, self.now);
            }
            self.handle_receipt(id, entry.span.start, part);
            if !chunk.is_received {
                let broadcast = BroadcastId { origin: id.0, count: messages.end };
                return Some((to.is_none().then_some(broadcast), chunk.bytes));
            }
        }
        None
    }

    /// Takes the next entry that a side has not been given.
    fn next_unsent(&mut self, part: Part) -> Option<(MessageLogId, StoredEntry)> {
        while let Some(id) = self.lanes[part].sendable.next_turn() {
            if let Some(entry) = self.unsent_entry(part, id) {
                self.log(id).cursors[part].sent = entry.span.end;
                return Some((id, entry));
            }
            self.lanes[part].sendable.logs.remove(&id);
        }
        None
    }

    fn unsent_entry(&mut self, part: Part, id: MessageLogId) -> Option<StoredEntry> {
        let (log, lane, other) = (self.logs.get(&id)?, &self.lanes[part], part.opposite());
        let span = log.cursors[part].sent..log.end;
        // A neighbour that has missed a whole log must learn that, unless it may have forgotten it.
        let is_missed = self.logs.len() <= SUMMARY_LOGS_MAX
            && lane.wants_since.is_some_and(|since| Some(since) <= log.sent_at);
        let is_new = span.start == LogOffset::default();
        if span.is_empty() || (is_new && !is_missed && !log.is_alive(self.now)) {
            return None;
        }
        if !lane.mode.is_linked() {
            return log.entry_at(span.start);
        }
        let (acked, since) = (log.cursors[other].acked, lane.wants_since.unwrap_or(LocalTime::MIN));
        let entry = self.next_owed(part, id, Wanted { span, since })?;
        // Once the addressee has it, this side needs no payload. But its side is only a guess, and
        // an absent member there must not hold the message up.
        let awaits_receipt = entry.toward == Some(other)
            && self.lanes[other].mode.is_linked()
            && self.now < self.outbox.progress_at + DETOUR_WAIT
            && acked < entry.span.end
            && entry.chunk.as_ref().is_some_and(|chunk| !chunk.is_received);
        if awaits_receipt {
            self.lanes[part].retry_at.get_or_insert(self.outbox.progress_at + DETOUR_WAIT);
        }
        (!awaits_receipt).then_some(entry)
    }
}
