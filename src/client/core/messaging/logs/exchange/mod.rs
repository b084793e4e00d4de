//! The exchange with the neighbour on one side. It puts the neighbour's entries and
//! acknowledgements into the store, and decides which frames the neighbour is sent next.
//!
//! A new link starts with a handshake. Each end sends its uptime, which tells the other end which
//! entries are too old to matter; then a *summary* of how much it has of each log; then `Synced`.
//!
//! # Invariants
//!
//! All state belongs to one neighbour, and is discarded when the side's mode changes. Until the
//! neighbour's summary is complete, it is sent only a newcomer's first entries. Each log is sent in
//! order and without gaps: a range that is not sent is replaced by a hole. An acknowledgement
//! covers only entries that both the local receiver and the opposite side have acknowledged, and
//! never overtakes a receipt or a doubt about those entries. There are cursors only for logs that
//! are in the store.

mod cursor;
mod fetch;
mod lazy;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use self::{
    cursor::NeighbourCursor,
    fetch::{Fetches, Wanted},
    lazy::{LazyEntries, REPORT_DELAY},
};
use super::{
    LocalTime,
    rotation::Rotation,
    store::{LogChange, MessageStore, ProvenEntry, SenderLog, StoredEntry},
    timing::{ABSENCE_MAX, ACK_INTERVAL, REFRESH_INTERVAL, REPAIR_TIME, TRANSIT_TIME},
    view::{NodeView, SideMode},
};
use crate::{
    base::{ids::Part, limits::LINK_DELIVERY_TIMEOUT},
    client::core::bound::TableBound,
    wire::delivery::{ControlFrame, EntryFrame, HoleCause, LogOffset, LogProgress, MessageLogId},
};

/// The most logs in a summary. The neighbour sends any log that is left out from its start, and
/// this node drops the duplicates.
const SUMMARY_LOGS_MAX: TableBound = TableBound::new(512, 4);

/// While several members send small messages, batches of acknowledgements are up to this many times
/// [`ACK_INTERVAL`] apart. That exceeds a frame at 30 Hz, so a batch can wait for the next message.
const ACK_INTERVALS_MAX: usize = 4;

/// The largest age that is put into a frame, in milliseconds. At 35 years it means "any entry".
const AGE_MAX: u64 = 1 << 40;

/// The state of the exchange on the node's head or tail side.
#[derive(Debug)]
pub(super) struct NeighbourExchange {
    part: Part,
    mode: SideMode,
    /// When the current mode began. For a link, that is when this node saw it come up.
    since: LocalTime,
    /// When this node began to connect. The neighbour cannot have seen the link come up earlier.
    opened_at: LocalTime,
    has_sent_uptime: bool,
    /// The logs that this node's summary has yet to list. `None` once `Synced` has been sent.
    summary: Option<Vec<MessageLogId>>,
    /// Whether the neighbour's whole summary has arrived, which says where to continue each log.
    is_synced: bool,
    /// The earliest time at which the neighbour can have started; it needs no older entries.
    /// `None` until its uptime arrives.
    wants_since: Option<LocalTime>,
    /// Since when a node on this side may have missed whole logs, because it was absent.
    absent_since: Option<LocalTime>,
    /// The same for this node and its other side, as the neighbour was last told it.
    told_absence: Option<LocalTime>,
    cursors: BTreeMap<MessageLogId, NeighbourCursor>,
    /// The logs that may have entries which the neighbour has not been sent.
    sendable: Rotation,
    /// The logs for which the neighbour awaits answers to a fetch.
    asked: Rotation,
    fetches: Fetches,
    /// The logs in which a failed fetch has just held up later entries.
    held_up: BTreeSet<MessageLogId>,
    /// When to reconsider the entries that are being withheld from the neighbour.
    retry_at: Option<LocalTime>,
    /// Whether a `Busy` frame is pending, which says that an application is reading slowly.
    is_busy: bool,
    next_busy_at: LocalTime,
    /// The logs whose progress may have changed, for the next batch of acknowledgements.
    changed: BTreeSet<MessageLogId>,
    /// The logs that remain in the batch of acknowledgements that is being sent.
    batch: BTreeSet<MessageLogId>,
    next_batch_at: Option<LocalTime>,
    /// The logs that have grown by entries which bypassed the chain, and when the neighbour must be
    /// told at the latest. Until then, the news waits to share a packet with an acknowledgement.
    unreported: BTreeSet<MessageLogId>,
    report_by: LocalTime,
    /// From when the next batch may leave early, in the packet of one of this node's messages.
    early_batch_at: LocalTime,
}

impl NeighbourExchange {
    pub(super) fn new(part: Part) -> Self {
        Self {
            part,
            mode: SideMode::Waiting,
            since: LocalTime::START,
            opened_at: LocalTime::START,
            has_sent_uptime: false,
            summary: None,
            is_synced: false,
            wants_since: None,
            absent_since: None,
            told_absence: None,
            cursors: BTreeMap::new(),
            sendable: Rotation::default(),
            asked: Rotation::default(),
            fetches: Fetches::default(),
            held_up: BTreeSet::new(),
            retry_at: None,
            is_busy: false,
            next_busy_at: LocalTime::START,
            changed: BTreeSet::new(),
            batch: BTreeSet::new(),
            next_batch_at: None,
            unreported: BTreeSet::new(),
            report_by: LocalTime::START,
            early_batch_at: LocalTime::START,
        }
    }

    pub(super) fn mode(&self) -> SideMode {
        self.mode
    }

    pub(super) fn absent_since(&self) -> Option<LocalTime> {
        self.absent_since
    }

    pub(super) fn deadlines(&self) -> [Option<LocalTime>; 3] {
        let report_by = (!self.unreported.is_empty()).then_some(self.report_by);
        [self.next_batch_at.filter(|_| !self.changed.is_empty()), self.retry_at, report_by]
    }

    /// Returns whether the neighbour has exactly as much of a log as this node has, and its side
    /// has acknowledged all of it.
    pub(super) fn is_level(&self, id: MessageLogId, log: &SenderLog) -> bool {
        self.is_synced && self.sent(id) == log.end && log.acked[self.part] == log.end
    }

    /// Returns whether the link is newer than a time, and the neighbour's process older.
    pub(super) fn has_witness_of(&self, time: LocalTime) -> bool {
        time < self.since && self.wants_since.is_some_and(|start| start <= time)
    }

    pub(super) fn handle_link_opened(&mut self, now: LocalTime) {
        self.opened_at = now;
    }

    /// Starts afresh in a new mode, and forgets all that was known about the previous neighbour.
    pub(super) fn restart(&mut self, mode: SideMode, store: &MessageStore, now: LocalTime) {
        *self = Self { mode, since: now, opened_at: self.opened_at, ..Self::new(self.part) };
        if mode.is_linked() {
            self.summary = Some(most_recent_logs(store));
            // A receipt can come before any entry of its log, which the summary then lacks.
            for (id, log) in store.iter().filter(|(_, log)| !log.receipts.is_empty()) {
                self.cursor(id).receipts.extend(&log.receipts);
            }
            return;
        }
        // No summary will say where to continue, so the side starts at the first unstable entry.
        for (id, log) in store.iter() {
            self.cursor(id).sent = log.stable;
        }
    }

    /// Reacts to a new mode on the node's opposite side. Entries fetched for the previous neighbour
    /// there are no longer needed, and a new neighbour may have entries that were not found before.
    pub(super) fn handle_opposite_restart(&mut self, store: &MessageStore, now: LocalTime) {
        for (id, _) in store.iter() {
            self.fetches.abandon(id);
            self.cursor(id).search_at = now;
        }
    }

    /// Schedules the frames that follow from a change in the store.
    pub(super) fn handle_change(
        &mut self,
        id: MessageLogId,
        change: LogChange,
        store: &MessageStore,
    ) {
        match change {
            LogChange::Updated => {
                if let Some(log) = store.get(id) {
                    self.schedule(id, log);
                }
            }
            LogChange::Receipt { from, .. } if from == Some(self.part) => {}
            LogChange::Receipt { position, .. } => {
                self.cursor(id).receipts.insert(position);
            }
            LogChange::ReceiptDropped(position) => {
                self.cursor(id).receipts.remove(&position);
            }
            LogChange::Woken if self.mode.is_linked() => {}
            // As in `restart`, which skips dormant logs.
            LogChange::Woken => {
                self.cursor(id).sent = store.get(id).map_or(LogOffset::default(), |log| log.stable);
            }
            LogChange::Forgotten { .. } => {
                self.cursors.remove(&id);
                self.fetches.forget(id);
                self.sendable.remove(id);
                self.asked.remove(id);
                self.changed.remove(&id);
                self.batch.remove(&id);
                self.unreported.remove(&id);
            }
        }
    }

    fn schedule(&mut self, id: MessageLogId, log: &SenderLog) {
        if self.mode.is_linked() {
            self.changed.insert(id);
        }
        if self.cursors.get(&id).is_some_and(|cursor| cursor.asked.is_some()) {
            self.asked.insert(id);
        }
        if self.sent(id) < log.end && !matches!(self.mode, SideMode::Waiting | SideMode::End) {
            self.sendable.insert(id);
        }
    }

    /// Schedules a `Busy` frame, unless one was sent recently. It tells the senders that this
    /// node's application is reading slowly, so that they do not time out its acknowledgements.
    pub(super) fn signal_busy_reader(&mut self, now: LocalTime) {
        self.is_busy |= self.next_busy_at <= now;
    }

    /// Lets a batch of acknowledgements that is nearly due leave now, because this node is sending
    /// a message anyway. A packet of its own would wake both nodes once more.
    pub(super) fn hasten_acks(&mut self, now: LocalTime) {
        self.next_batch_at.take_if(|_| self.early_batch_at <= now);
    }

    /// Returns whether it is time to reconsider withheld entries, and clears that timer if so.
    pub(super) fn take_due_retry(&mut self, now: LocalTime) -> bool {
        self.retry_at.take_if(|at| *at <= now).is_some()
    }

    /// Returns a log whose search would be shorter if its sender were known to have ended.
    pub(super) fn poll_held_up(&mut self) -> Option<MessageLogId> {
        self.held_up.pop_first()
    }

    fn retry_by(&mut self, time: LocalTime) {
        self.retry_at = Some(self.retry_at.map_or(time, |at| at.min(time)));
    }

    /// Notes that the neighbour gets the newest entries of a log by another path than the chain.
    pub(super) fn note_served(&mut self, id: MessageLogId, span: Range<LogOffset>, now: LocalTime) {
        self.cursor(id).lazy.push(span, now);
        if self.unreported.is_empty() {
            self.report_by = now + REPORT_DELAY;
        }
        if self.mode.is_linked() {
            self.unreported.insert(id);
        }
    }

    /// Stops waiting for the neighbour's reports, because this node is closing. If a sender has
    /// crashed halfway through a fan-out, this node may hold the only copy of an entry.
    pub(super) fn forward_lazy_entries(&mut self) {
        for (id, cursor) in &mut self.cursors {
            cursor.lazy = LazyEntries::default();
            self.sendable.insert(*id);
        }
    }

    fn cursor(&mut self, id: MessageLogId) -> &mut NeighbourCursor {
        self.cursors.entry(id).or_default()
    }

    fn sent(&self, id: MessageLogId) -> LogOffset {
        self.cursors.get(&id).map_or(LogOffset::default(), |cursor| cursor.sent)
    }

    /// Converts a local time into milliseconds before the link came up. Uptime and fetch frames
    /// count from that moment, because both ends know it without a common clock.
    fn age_of(&self, time: LocalTime) -> u64 {
        self.since.millis_since(time).min(AGE_MAX)
    }

    /// Converts an age from the neighbour into the earliest local time that it can stand for.
    ///
    /// The neighbour may have seen the link come up sooner than this node did. If the result were
    /// too late, a newcomer would silently miss its first messages. A result that is too early only
    /// costs traffic, because the neighbour itself skips the entries that it is not owed.
    fn time_of(&self, age: u64) -> LocalTime {
        self.opened_at.min(self.since - TRANSIT_TIME / 2).minus_millis(age)
    }

    /// Takes a control frame from the neighbour. `opposite` is the exchange on the other side.
    pub(super) fn handle_control(
        &mut self,
        frame: ControlFrame,
        opposite: &mut Self,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        match frame {
            ControlFrame::Progress(id, LogProgress { have, acked, lost }) => {
                let cursor = self.cursors.entry(id).or_default();
                if cursor.sent < have && self.is_synced {
                    cursor.served_until = view.now + LINK_DELIVERY_TIMEOUT;
                }
                cursor.sent = cursor.sent.max(have);
                // A node sends its doubt before any acknowledgement that the doubt concerns.
                store.handle_progress(id, self.part, acked, lost, !cursor.has_doubt, view);
            }
            ControlFrame::Receipt(id, position) => {
                store.handle_receipt(id, position, self.part, view)
            }
            ControlFrame::Synced if self.is_synced => {}
            ControlFrame::Synced => {
                self.is_synced = true;
                self.introduce_logs(store, view);
            }
            ControlFrame::Uptime(age) => self.wants_since = Some(self.time_of(age)),
            ControlFrame::Fetch { log: id, span, age } => {
                store.open(id, view);
                self.cursor(id).asked = Some(Wanted { span, since: self.time_of(age) });
                store.refresh(id, view);
            }
            ControlFrame::Doubt(id, end) => {
                self.cursor(id).has_doubt = true;
                store.handle_doubt(id, end, view);
            }
            ControlFrame::Absence(age) => {
                let since = view.now.minus_millis(age);
                // Each frame makes this node look at all its logs, so only news counts.
                if self.absent_since.is_none_or(|known| since + TRANSIT_TIME < known) {
                    self.absent_since = Some(since);
                    if self.is_synced && Some(since) < self.wants_since {
                        self.introduce_logs(store, view);
                    }
                }
            }
            ControlFrame::Verdict(id, verdict) => {
                store.handle_verdict(id, self.part, verdict, view)
            }
            ControlFrame::Busy => opposite.is_busy = true,
        }
    }

    /// Returns the earliest date of a message that a node on this side may have missed.
    fn missed_since(&self, now: LocalTime) -> Option<LocalTime> {
        let since = self.wants_since?;
        Some(self.absent_since.map_or(since, |it| it.minus_bounded_drift(now).min(since)))
    }

    /// Schedules every log that this side may lack. A member that was away for long may have missed
    /// the whole log of a visitor, and needs its hole in order to report a gap.
    fn introduce_logs(&mut self, store: &mut MessageStore, view: &NodeView) {
        store.refresh_all(view);
        let since = self.missed_since(view.now).unwrap_or(LocalTime::MAX);
        store.latest_dormant(since).into_iter().for_each(|(_, id)| self.sendable.insert(id));
    }

    /// Takes an entry from the neighbour, and appends it to its log unless it is a duplicate or the
    /// answer to a fetch.
    pub(super) fn handle_entry(
        &mut self,
        (frame, proof): ProvenEntry,
        store: &mut MessageStore,
        view: &NodeView,
    ) {
        let EntryFrame { log: id, sender, span, age, chunk, cause, is_fetched } = frame;
        let date = view.now.minus_millis(age);
        let hole = |span| StoredEntry { cause, ..StoredEntry::hole(span, date, false) };
        if is_fetched {
            let entry = StoredEntry { chunk, proof, ..hole(span) };
            if self.fetches.handle_answer(id, entry, &view.limits) {
                store.refresh(id, view);
            }
            return;
        }
        let is_own = id == view.own_log;
        let log = store.open(id, view);
        let cursor = self.cursors.entry(id).or_default();
        cursor.sent = cursor.sent.max(span.end);
        if is_own || span.end <= log.end || (chunk.is_some() && span.start < log.end) {
            // A duplicate shows that the neighbour did not know how much of the log this node has.
            // It may lack this node's acknowledgement and receipt too, so both are sent again.
            cursor.repeat_report();
            if chunk.is_some_and(|chunk| chunk.is_received) {
                store.handle_receipt(id, span.start, self.part, view);
            } else if log.chunk_at(span.start).is_some_and(|chunk| chunk.is_received) {
                cursor.receipts.insert(span.start);
            }
            return store.refresh(id, view);
        }
        let skipped = log.end..if chunk.is_some() { span.start } else { span.end };
        store.note_origin(id, sender, self.part, view);
        if !skipped.is_empty() {
            // The neighbour omits only entries that predate this process. Their hole is dated
            // before the start, so that a delay in transit cannot turn it into a `Gap` event.
            let date =
                if cause == HoleCause::Omitted { date.min(LocalTime::BEFORE_START) } else { date };
            store.append(id, StoredEntry { date, ..hole(skipped) }, view);
        }
        if chunk.is_some() {
            store.append(id, StoredEntry { chunk, proof, ..hole(span) }, view);
        }
    }

    /// Returns the next control frame for a linked neighbour. Acknowledgements are sent in batches,
    /// at least [`ACK_INTERVAL`] apart unless `is_urgent` is set. `absent_since` is since when this
    /// node, or a node on its other side, may have missed whole logs.
    pub(super) fn poll_control(
        &mut self,
        is_urgent: bool,
        absent_since: Option<LocalTime>,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> Option<ControlFrame> {
        if !self.has_sent_uptime {
            self.has_sent_uptime = true;
            return Some(ControlFrame::Uptime(self.age_of(view.owed_since)));
        }
        if let Some(since) = absent_since
            && self.told_absence.is_none_or(|told| since < told)
        {
            self.told_absence = Some(since);
            return Some(ControlFrame::Absence(view.now.millis_since(since).min(AGE_MAX)));
        }
        if self.is_busy && self.next_busy_at <= view.now {
            self.is_busy = false;
            self.next_busy_at = view.now + REFRESH_INTERVAL;
            return Some(ControlFrame::Busy);
        }
        if let Some(summary) = &mut self.summary {
            let Some(id) = summary.pop() else {
                self.summary = None;
                return Some(ControlFrame::Synced);
            };
            // The summary acknowledges nothing, because the log's receipts must be sent first. A
            // sender that saw an acknowledgement without the receipt would conclude that its
            // addressed message had not found the recipient.
            let log = store.open(id, view);
            self.changed.insert(id);
            let progress = LogProgress { have: log.end, ..LogProgress::default() };
            return Some(ControlFrame::Progress(id, progress));
        }
        let is_due = is_urgent || self.next_batch_at.is_none_or(|at| at <= view.now);
        if self.batch.is_empty() && is_due {
            std::mem::swap(&mut self.batch, &mut self.changed);
        }
        if is_urgent || self.report_by <= view.now {
            self.batch_unreported();
        }
        while let Some(&id) = self.batch.first() {
            if let Some(log) = store.get(id)
                && let Some(frame) = self.poll_control_of(id, log, view)
            {
                if matches!(frame, ControlFrame::Progress(..)) {
                    self.unreported.remove(&id);
                }
                self.batch_unreported();
                let interval = ack_interval(store, view);
                self.next_batch_at = Some(view.now + interval);
                self.early_batch_at = view.now + ACK_INTERVAL.max(interval / 2);
                return Some(frame);
            }
            self.batch.pop_first();
        }
        None
    }

    fn batch_unreported(&mut self) {
        while let Some(id) = self.unreported.pop_first() {
            self.cursor(id).is_report_owed = true;
            self.batch.insert(id);
        }
    }

    /// Returns the next control frame about one log: receipts first, the acknowledgement last.
    fn poll_control_of(
        &mut self,
        id: MessageLogId,
        log: &SenderLog,
        view: &NodeView,
    ) -> Option<ControlFrame> {
        let cursor = self.cursors.entry(id).or_default();
        // Receipts wait for the log's first entry, so that a finished log still dies out.
        if log.end > LogOffset::default()
            && let Some(position) = cursor.receipts.pop_first()
        {
            return Some(ControlFrame::Receipt(id, position));
        }
        if let Some(Wanted { span, since }) = self.fetches.poll_request(id) {
            return Some(ControlFrame::Fetch { log: id, span, age: self.age_of(since) });
        }
        cursor.poll_report(id, log, self.part, view)
    }

    /// Returns the next entry for a linked neighbour. Answers to its fetches have the lowest
    /// priority, because the neighbour only passes them on. Until `withhold_until`, this node's
    /// long addressed messages are sent only towards their recipients.
    pub(super) fn poll_entry(
        &mut self,
        opposite: &mut Self,
        withhold_until: LocalTime,
        round_trip: Duration,
        store: &MessageStore,
        view: &NodeView,
    ) -> Option<ProvenEntry> {
        if !self.is_synced {
            return self.poll_first_entry(store, view);
        }
        while let Some((id, log)) = self.next_unsent_log(store, view) {
            let cursor = self.cursor(id);
            let lazy_until = cursor.lazy.withheld_until(cursor.sent..log.end, round_trip);
            if let Some(until) = lazy_until.filter(|until| view.now < *until) {
                self.retry_by(until);
                self.sendable.remove(id);
                continue;
            }
            match self.next_owed(id, log, opposite, store, view) {
                // A long addressed message goes first to the side where its recipient probably is,
                // and is withheld from this side until the receipt comes. That guess can be wrong,
                // and an absent member can stall the guessed side. So after `withhold_until` the
                // message is sent to this side too.
                Some(entry)
                    if view.now < withhold_until && opposite.may_bring_receipt(&entry, log) =>
                {
                    self.retry_by(withhold_until);
                }
                Some(entry) => {
                    // Reports about a finished log are withheld until the neighbour knows the log.
                    // It now needs the acknowledgement, or its entry would never become stable.
                    if self.sent(id) == LogOffset::default() {
                        self.changed.insert(id);
                    }
                    self.cursor(id).sent = entry.span.end;
                    return Some(log.frame_of(id, entry, view));
                }
                None => {}
            }
            self.sendable.remove(id);
        }
        self.poll_fetch_answer(opposite, store, view)
    }

    /// Returns the next of a newcomer's first entries, which need not wait a round trip for the
    /// summary. The neighbour at its tail is older and has acknowledged none, so it probably wants
    /// them all. If not, it drops them as duplicates.
    fn poll_first_entry(&mut self, store: &MessageStore, view: &NodeView) -> Option<ProvenEntry> {
        let (id, start) = (view.own_log, LogOffset::default());
        let log = store
            .get(id)
            .filter(|log| self.part == Part::Tail && log.acked[Part::Tail] == start)?;
        let entry = log.entry_at(self.sent(id)).filter(|entry| {
            // An old entry may predate the neighbour, if this node has returned from an absence.
            entry.chunk.is_some()
                && view.now < entry.sent_at + REPAIR_TIME
                && entry.toward.is_none_or(|part| part == self.part)
        })?;
        self.changed.insert(id);
        self.cursor(id).sent = entry.span.end;
        Some(log.frame_of(id, entry, view))
    }

    /// Returns whether the receipt for an addressed chunk is still expected from this side. It is
    /// worth waiting for, because the chunk can then go to the other side without its payload.
    fn may_bring_receipt(&self, entry: &StoredEntry, log: &SenderLog) -> bool {
        entry.toward == Some(self.part)
            && self.mode.is_linked()
            && log.acked[self.part] < entry.span.end
            && entry.chunk.as_ref().is_some_and(|chunk| !chunk.is_received)
    }

    /// Returns the next log, in round-robin order, that has entries to send to this side.
    fn next_unsent_log<'a>(
        &mut self,
        store: &'a MessageStore,
        view: &NodeView,
    ) -> Option<(MessageLogId, &'a SenderLog)> {
        while let Some(id) = self.sendable.next_turn() {
            let sent = self.sent(id);
            if let Some(log) = store.get(id).filter(|log| sent < log.end) {
                let is_missed =
                    self.missed_since(view.now).is_some_and(|it| Some(it) <= log.sent_at);
                if sent > LogOffset::default() || is_missed || log.is_alive(view.now) {
                    return Some((id, log));
                }
            }
            self.sendable.remove(id);
        }
        None
    }

    /// Returns the entry that continues the neighbour's copy of a log, or `None` if it has to wait.
    ///
    /// If a fetch does not find the entry, the neighbour is not sent a hole immediately. It may be
    /// getting the entry from its other side, and a hole from here would cause a needless gap.
    fn next_owed(
        &mut self,
        id: MessageLogId,
        log: &SenderLog,
        opposite: &mut Self,
        store: &MessageStore,
        view: &NodeView,
    ) -> Option<StoredEntry> {
        let cursor = self.cursors.entry(id).or_default();
        let is_omitted =
            || log.entry_at(cursor.sent).is_some_and(|it| it.cause == HoleCause::Omitted);
        if cursor.search_at <= view.now || !is_omitted() {
            let since = self.wants_since.unwrap_or(LocalTime::MIN);
            let mut wanted = Wanted { span: cursor.sent..log.end, since };
            if log.entries.get(log.index_of(cursor.sent)).is_some_and(|it| it.sent_at < since)
                && let Some(first) = opposite.first_stranded(log, store, view)
            {
                // A date alone would also select the stable chunks of the same long message.
                if cursor.sent < first.span.start {
                    wanted.span.end = first.span.start;
                } else {
                    wanted.since = since.min(first.sent_at);
                }
            }
            let entry = opposite.find_or_fetch(id, log, wanted, store, view)?;
            if entry.cause != HoleCause::NotFound {
                return Some(entry);
            }
            // Fetching is retried for as long as the entries may be owed, because a member that has
            // them may be absent and return. But the neighbour gets no later entry of this log
            // meanwhile. So the last entries of a sender that has ended are held up for only 15 s
            // after the link came up.
            let mut search_until =
                (entry.sent_at + ABSENCE_MAX + REPAIR_TIME).max(self.since + TRANSIT_TIME);
            if entry.span.end < log.end {
                if log.has_ended {
                    search_until = search_until.min(self.since + LINK_DELIVERY_TIMEOUT);
                } else {
                    self.held_up.insert(id);
                }
            }
            if search_until.max(cursor.served_until) <= view.now {
                return Some(StoredEntry { cause: HoleCause::Evicted, ..entry });
            }
            cursor.search_at = view.now + TRANSIT_TIME;
        }
        self.retry_by(view.now + TRANSIT_TIME);
        None
    }

    /// Returns from which entry on this node may hold the only copy of a log's chunks, because this
    /// side has no link. A newcomer on the other side is sent such *stranded* chunks although it is
    /// not owed them, provided that they are too few to delay it for long.
    ///
    /// Suppose that A broadcasts while B is absent, and ends after the newcomer N has joined. When
    /// B returns, no search could find the broadcast, and A's later messages would wait until the
    /// search ends.
    fn first_stranded<'a>(
        &self,
        log: &'a SenderLog,
        store: &MessageStore,
        view: &NodeView,
    ) -> Option<&'a StoredEntry> {
        if self.mode.is_linked() {
            return None;
        }
        let room = view.limits.window_initial.checked_sub(store.unstable_bytes())?;
        let first = if store.history_bytes() <= room { 0 } else { log.index_of(log.stable) };
        log.entries.range(first..).rev().take_while(|entry| entry.chunk.is_some()).last()
    }

    /// Returns the next entry of the ranges that the neighbour has requested with a fetch.
    fn poll_fetch_answer(
        &mut self,
        opposite: &mut Self,
        store: &MessageStore,
        view: &NodeView,
    ) -> Option<ProvenEntry> {
        while let Some(id) = self.asked.next_turn() {
            // Answer only once the neighbour has been sent the whole log. Both tasks may need to
            // fetch from the opposite side, and a log has only one fetch at a time.
            if let Some(log) = store.get(id)
                && let Some(cursor) = self.cursors.get_mut(&id).filter(|it| it.sent >= log.end)
                && let Some(wanted) = cursor.asked.clone().filter(|it| !it.span.is_empty())
                && let Some(entry) = opposite.find_or_fetch(id, log, wanted.clone(), store, view)
            {
                let rest = Wanted { span: entry.span.end..wanted.span.end, ..wanted };
                cursor.asked = Some(rest).filter(|it| !it.span.is_empty());
                let (frame, proof) = log.frame_of(id, entry, view);
                return Some((EntryFrame { is_fetched: true, ..frame }, proof));
            }
            self.asked.remove(id);
        }
        None
    }

    /// Returns the first entry of a range that the opposite side wants. If this node never had the
    /// entry, it is fetched from this side's neighbour, and the result is `None` until it arrives.
    fn find_or_fetch(
        &mut self,
        id: MessageLogId,
        log: &SenderLog,
        wanted: Wanted,
        store: &MessageStore,
        view: &NodeView,
    ) -> Option<StoredEntry> {
        let Range { start, end } = wanted.span;
        if self.fetches.serves(id, &wanted) {
            return self.fetches.take(id, start);
        }
        self.fetches.abandon(id);
        let stored = log.entry_at(start);
        let is_known = stored.is_some();
        let mut entry = stored.unwrap_or_else(|| StoredEntry::hole(start..end, view.now, false));
        // A faster clock may have measured the entry's age while it was held up on its way here.
        let since = wanted.since.minus_bounded_drift(view.now);
        if entry.sent_at >= since {
            entry = store.notices().first_of(id, entry, view.now);
        }
        // One hole replaces all entries that predate the node that wants them, so that a newcomer
        // on a slow line need not download the history before it gets its first message.
        if entry.sent_at < since {
            let later = log.entries.range(log.index_of(start)..);
            let old = later.take_while(|it| it.sent_at < since && it.span.start < end);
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
        // A fetch waits for the neighbour's uptime. If no neighbour is expected on this side, the
        // entry cannot be found.
        if self.wants_since.is_none() {
            let may_fetch = matches!(self.mode, SideMode::Waiting | SideMode::Linked(_));
            return (!may_fetch).then_some(StoredEntry { cause: HoleCause::NotFound, ..entry });
        }
        if !self.fetches.is_in_progress(id) {
            // A long message can leave a hole for each of its chunks. A fetch for each hole would
            // cost a round trip through all newcomers.
            let later = log.entries.range(log.index_of(start)..);
            let holes =
                later.take_while(|it| it.cause == HoleCause::Omitted && it.span.start < end);
            let last = holes.last().unwrap_or(&entry);
            let span = start..last.span.end.min(end);
            self.fetches.start(id, Wanted { span, since: wanted.since }, last.sent_at);
            self.schedule(id, log);
        }
        None
    }

    /// Acknowledges all entries on behalf of this side, which is broken.
    pub(super) fn pass_over(&mut self, store: &mut MessageStore, view: &NodeView) {
        while let Some((id, log)) = self.next_unsent_log(store, view)
            && let Some(entry) = log.entry_at(self.sent(id))
        {
            self.cursor(id).sent = entry.span.end;
            store.acknowledge_for(self.part, id, &entry, view);
        }
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, store: &MessageStore, view: &NodeView) {
        assert!(self.cursors.keys().all(|id| store.get(*id).is_some()));
        self.fetches.check_invariants(&view.limits);
    }
}

/// Returns the least time until the next batch of acknowledgements.
///
/// With eight players at 30 Hz there is always something to acknowledge, and a batch every 10 ms
/// would double the packets that each player sends. So the interval grows with the number of active
/// senders, but only while they are far from filling their windows.
fn ack_interval(store: &MessageStore, view: &NodeView) -> Duration {
    if store.unstable_bytes() >= view.limits.window_initial {
        return ACK_INTERVAL;
    }
    ACK_INTERVAL * store.active_logs().clamp(1, ACK_INTERVALS_MAX) as u32
}

/// Returns the logs to list in a summary: the logs that had an entry most recently. A newcomer has
/// no use for dormant logs, and any other neighbour drops their holes as duplicates.
fn most_recent_logs(store: &MessageStore) -> Vec<MessageLogId> {
    let used = store.iter().filter(|(_, log)| log.end > LogOffset::default());
    let mut logs = Vec::from_iter(used.map(|(id, log)| (log.active_at, id)));
    logs.sort_unstable();
    logs.iter().rev().take(SUMMARY_LOGS_MAX.get()).map(|(_, id)| *id).collect()
}
