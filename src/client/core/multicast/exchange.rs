//! The exchange of entries and acknowledgements with the neighbour on each side.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{
    Multicast, PlantedFault,
    log::{LaneCursor, Rotation, StoredEntry},
};
use crate::{
    base::{
        ids::{MemberId, Part, Sides},
        limits::LINK_MESSAGE_BYTES_MAX,
    },
    client::core::queue::ReliableMessage,
    wire::{
        link::BroadcastId,
        multicast::{ControlFrame, EntryFrame, LogOffset, LogProgress, MessageLogId},
    },
};

/// The least time between two batches of acknowledgements on a link.
const ACK_INTERVAL: Duration = Duration::from_millis(10);

/// The most logs in a summary. Entries of the others are sent again, and dropped as duplicates.
const SUMMARY_LOGS_MAX: usize = 512;

/// The state of one side, as far as delivery is concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LaneMode {
    /// A neighbour is expected, so nothing becomes stable.
    #[default]
    Waiting,
    /// The neighbour, with this id, takes part in this protocol.
    Linked(Option<MemberId>),
    /// The neighbour is an older client, and gets what fits its protocol.
    Bridged(Option<MemberId>),
    /// The chain ends here.
    End,
    /// There may be more nodes, and no link to them has come up in time.
    Broken,
}

impl LaneMode {
    pub(super) fn has_neighbour(self) -> bool {
        matches!(self, Self::Linked(_) | Self::Bridged(_))
    }

    fn is_linked(self) -> bool {
        matches!(self, Self::Linked(_))
    }

    fn neighbour(self) -> Option<MemberId> {
        match self {
            Self::Linked(id) | Self::Bridged(id) => id,
            Self::Waiting | Self::End | Self::Broken => None,
        }
    }
}

/// The pending work of one side.
#[derive(Debug, Default)]
pub(super) struct LaneState {
    pub(super) mode: LaneMode,
    /// Whether the neighbour's summary has arrived, which says where to continue each log.
    is_synced: bool,
    /// The logs that remain of this node's summary, until it has been sent.
    summary: Option<Vec<MessageLogId>>,
    sendable: Rotation,
    /// Logs whose progress may have changed, for the next batch and in the current one.
    changed: BTreeSet<MessageLogId>,
    batch: BTreeSet<MessageLogId>,
    next_batch_at: Option<Instant>,
}

impl LaneState {
    pub(super) fn schedule(&mut self, id: MessageLogId, has_unsent: bool) {
        if self.mode.is_linked() {
            self.changed.insert(id);
        }
        if has_unsent && !matches!(self.mode, LaneMode::Waiting | LaneMode::End) {
            self.sendable.logs.insert(id);
        }
    }

    pub(super) fn forget(&mut self, id: MessageLogId) {
        for logs in [&mut self.sendable.logs, &mut self.changed, &mut self.batch] {
            logs.remove(&id);
        }
    }

    pub(super) fn ack_deadline(&self) -> Option<Instant> {
        self.next_batch_at.filter(|_| !self.changed.is_empty())
    }
}

impl Multicast {
    pub(crate) fn mode(&self, part: Part) -> LaneMode {
        self.lanes[part].mode
    }

    pub(super) fn set_modes(&mut self, modes: Sides<LaneMode>) {
        let mut has_changed = false;
        for part in [Part::Tail, Part::Head] {
            let mode = modes[part];
            if self.lanes[part].mode == mode {
                continue;
            }
            has_changed = true;
            let summary = mode.is_linked().then(|| self.summary());
            self.lanes[part] = LaneState { mode, summary, ..LaneState::default() };
            // Other nodes may be on this side now, so the acknowledgements of the old ones are
            // void.
            for log in self.logs.values_mut() {
                let sent = if mode.is_linked() { LogOffset::default() } else { log.stable };
                log.cursors[part] = LaneCursor { sent, acked: log.stable, ..LaneCursor::default() };
            }
        }
        if has_changed {
            let logs: Vec<_> = self.logs.keys().copied().collect();
            logs.into_iter().for_each(|id| self.touch(id));
        }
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

    pub(crate) fn handle_control(&mut self, part: Part, frame: ControlFrame) {
        match frame {
            ControlFrame::Progress(id, LogProgress { have, acked, loss }) => {
                let log = self.log(id);
                let cursor = &mut log.cursors[part];
                (cursor.sent, cursor.acked) = (cursor.sent.max(have), acked);
                log.loss.add_lost(loss.lost);
                log.loss.unconfirmed = log.loss.unconfirmed.max(loss.unconfirmed);
                self.touch(id);
            }
            ControlFrame::Receipt(id, position) => self.handle_receipt(id, position, part),
            ControlFrame::Synced => self.lanes[part].is_synced = true,
        }
    }

    /// Notes that the addressee, on one side, has a chunk, and tells the other side.
    fn handle_receipt(&mut self, id: MessageLogId, position: LogOffset, part: Part) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let Some(chunk) = log.chunk_at(position).filter(|it| it.to.is_some()) else { return };
        let onward = part.opposite();
        if !std::mem::replace(&mut chunk.is_received, true) && position < log.cursors[onward].sent {
            log.cursors[onward].receipts.insert(position);
        }
        self.touch(id);
    }

    pub(crate) fn handle_entry(&mut self, part: Part, frame: EntryFrame) {
        let EntryFrame { log: id, sender, span, age, mut chunk } = frame;
        let (sent_at, joined_at) = (self.millis - i64::from(age), self.joined_at);
        let (own_id, is_own) = (self.id, id == self.own);
        let takes_duplicates = self.is_planted(PlantedFault::NoDeduplication);
        let log = self.log(id);
        log.cursors[part].sent = log.cursors[part].sent.max(span.end);
        if takes_duplicates && !is_own && span.start < log.delivered {
            log.delivered = span.start;
        }
        if is_own || span.end <= log.end || (chunk.is_some() && span.start < log.end) {
            return self.handle_duplicate(part, id, span.start, chunk.map(|it| it.is_received));
        }
        (log.sender, log.arrived_on) = (sender, Some(part));
        // A hole whose newest chunk predates the join hides nothing that was meant for this node.
        let hole_end = if chunk.is_some() { span.start } else { span.end };
        if log.end < hole_end {
            log.is_current |= sent_at >= joined_at;
            let hole = StoredEntry::hole(log.end..hole_end, sent_at, log.is_current);
            self.append(id, hole);
        }
        let (Some(body), log) = (&mut chunk, self.log(id)) else { return };
        log.is_current |= span.start.chunk() == 0 && sent_at >= 0;
        let is_current = log.is_current;
        if is_current && body.to.is_some() && body.to == own_id && !body.is_received {
            body.is_received = true;
            log.cursors[part].receipts.insert(span.start);
        }
        self.append(id, StoredEntry { span, sent_at, chunk, is_current, toward: None });
    }

    /// The neighbour did not know that this node has the entry, so it may lack its progress too.
    fn handle_duplicate(
        &mut self,
        part: Part,
        id: MessageLogId,
        position: LogOffset,
        is_received: Option<bool>,
    ) {
        let log = self.log(id);
        log.cursors[part].reported = LogProgress::default();
        if is_received == Some(true) {
            self.handle_receipt(id, position, part);
        } else if log.chunk_at(position).is_some_and(|chunk| chunk.is_received) {
            log.cursors[part].receipts.insert(position);
        }
        self.touch(id);
    }

    /// Returns the next control frame for a linked neighbour. `is_urgent` ignores the rate limit.
    pub(crate) fn poll_control(&mut self, part: Part, is_urgent: bool) -> Option<ControlFrame> {
        if let Some(summary) = &mut self.lanes[part].summary {
            let Some(id) = summary.pop() else {
                self.lanes[part].summary = None;
                return Some(ControlFrame::Synced);
            };
            // Without an acknowledgement, which must not overtake the receipts that it covers.
            let log = self.log(id);
            let received = log
                .entries
                .iter()
                .filter(|entry| entry.chunk.as_ref().is_some_and(|chunk| chunk.is_received));
            log.cursors[part].receipts.extend(received.map(|entry| entry.span.start));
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
        let log = self.logs.get_mut(&id)?;
        let cursor = &mut log.cursors[part];
        if let Some(position) = cursor.receipts.pop_first() {
            return Some(ControlFrame::Receipt(id, position));
        }
        let progress = LogProgress { acked, loss: log.loss.clone(), ..LogProgress::default() };
        // A log without entries is not passed on to newcomers, so those of former members die out.
        let is_shared = cursor.sent > LogOffset::default() || !log.entries.is_empty();
        (is_shared && progress != cursor.reported).then(|| {
            cursor.reported = progress.clone();
            ControlFrame::Progress(id, LogProgress { have: log.end, ..progress })
        })
    }

    /// Returns the next entry for a linked neighbour.
    pub(crate) fn poll_entry(&mut self, part: Part) -> Option<EntryFrame> {
        if !self.lanes[part].is_synced {
            return None;
        }
        let (id, entry) = self.next_unsent(part)?;
        let age = u32::try_from((self.millis - entry.sent_at).max(0)).unwrap_or(u32::MAX);
        let (sender, StoredEntry { span, chunk, .. }) = (self.log(id).sender, entry);
        Some(EntryFrame { log: id, sender, span, age, chunk })
    }

    /// Passes over the entries for a side that cannot acknowledge them, and returns the next that
    /// an older neighbour can take.
    pub(crate) fn poll_bridged(&mut self, part: Part) -> Option<ReliableMessage> {
        let mode = self.mode(part);
        while let Some((id, entry)) = self.next_unsent(part) {
            let (messages, log) = (entry.messages(), self.log(id));
            log.cursors[part].acked = entry.span.end;
            let to = entry.chunk.as_ref().and_then(|chunk| chunk.to);
            // A message for another node is accounted for by its receipt.
            let is_wanted = entry.is_current && (to.is_none() || to == mode.neighbour());
            let chunk = entry.chunk.filter(|chunk| {
                is_wanted && mode.has_neighbour() && chunk.length <= LINK_MESSAGE_BYTES_MAX
            });
            let Some(chunk) = chunk else {
                if is_wanted {
                    log.loss.add_lost(messages);
                }
                self.touch(id);
                continue;
            };
            log.loss.unconfirmed = log.loss.unconfirmed.max(messages.end);
            self.handle_receipt(id, entry.span.start, part);
            self.touch(id);
            if !chunk.is_received {
                let broadcast = BroadcastId { origin: id.0, count: messages.end };
                let broadcast = to.is_none().then_some(broadcast);
                return Some(ReliableMessage { broadcast, bytes: chunk.bytes });
            }
        }
        None
    }

    /// Takes the next entry that a side has not been given.
    fn next_unsent(&mut self, part: Part) -> Option<(MessageLogId, StoredEntry)> {
        let other = part.opposite();
        while let Some(id) = self.lanes[part].sendable.next_turn() {
            let is_other_linked = self.lanes[other].mode.is_linked();
            if let Some(log) = self.logs.get_mut(&id)
                && (log.cursors[part].sent > LogOffset::default() || !log.entries.is_empty())
                && let Some(entry) = log.entry_at(log.cursors[part].sent)
            {
                // Once the addressee has it, this side needs no payload.
                let awaits_receipt = entry.toward == Some(other)
                    && is_other_linked
                    && log.cursors[other].acked < entry.span.end
                    && entry.chunk.as_ref().is_some_and(|chunk| !chunk.is_received);
                if !awaits_receipt {
                    log.cursors[part].sent = entry.span.end;
                    return Some((id, entry));
                }
            }
            self.lanes[part].sendable.logs.remove(&id);
        }
        None
    }
}
