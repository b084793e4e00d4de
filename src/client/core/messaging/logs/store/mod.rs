//! The log store: this node's copy of every sender's log, with the acknowledgements, receipts and
//! loss reports that belong to it. The store decides when an entry is stable, and when it is
//! evicted. It does not know how entries travel.
//!
//! # Invariants
//!
//! A log grows only at its end and shrinks only at its front, and its entries are contiguous. Only
//! stable entries are evicted, so a new neighbour can be sent every entry that is still
//! unacknowledged. An entry becomes stable when the local receiver has processed it and both sides
//! have acknowledged it, or when the node deliberately stops waiting; it never becomes unstable
//! again. The byte counters equal the costs of the entries in memory, and eviction keeps them
//! within their limits. This node's own log always exists.

mod dormant;
mod events;
mod held;
mod log;
mod notices;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

pub(crate) use self::{
    dormant::ForgottenLog,
    log::{ENTRY_OVERHEAD_BYTES, ProvenEntry},
};
pub(super) use self::{
    dormant::INTRODUCED_LOGS_MAX,
    events::{LogChange, LossSnapshot, SenderFeedback, UnmetMessage},
    held::HeldMessages,
    log::{SenderLog, StoredEntry},
};
use self::{
    dormant::{LOGS_MAX, LogReview},
    notices::EvictedNotices,
};
use super::{
    BatchProof, LocalTime,
    timing::{HISTORY_TIME, TICK_INTERVAL},
    view::{NodeView, SideMode},
};
use crate::{
    base::{
        ids::{MemberId, Part, PartExt as _, Sides},
        limits::ALONE_LINGER,
        log::debug,
    },
    wire::{
        certificate::MemberCertificate,
        delivery::{
            DoubtVerdict, HoleCause, LogOffset, MessageChunk, MessageKind, MessageLogId, add_run,
        },
    },
};

/// The most receipts kept for one log. It exceeds the number of chunks that fit in memory.
const RECEIPTS_MAX: usize = 1 << 18;

/// The most receipts kept for chunks that this node has not received yet. A receipt can arrive
/// first when its chunk took a shortcut while the chain was being repaired.
const RECEIPTS_AHEAD_MAX: usize = 256;

/// All logs that this node holds, including its own.
#[derive(Debug)]
pub(super) struct MessageStore {
    own: MessageLogId,
    logs: BTreeMap<MessageLogId, SenderLog>,
    /// The logs that are not dormant.
    awake: BTreeSet<MessageLogId>,
    next_search_at: LocalTime,
    review: LogReview,
    forgotten: Vec<ForgottenLog>,
    /// How often the mode of each side has changed.
    side_changes: Sides<u64>,
    /// The eviction queue. For each stable entry, oldest first: its log, and when it became stable.
    history: VecDeque<(MessageLogId, LocalTime)>,
    history_bytes: usize,
    notices: EvictedNotices,
    /// The evicted messages that a member may have missed.
    evicted: HeldMessages,
    unstable_bytes: usize,
    /// The number of logs that have unstable entries.
    active_logs: usize,
    changes: VecDeque<(MessageLogId, LogChange)>,
    feedback: VecDeque<SenderFeedback>,
}

impl MessageStore {
    pub(super) fn new(own: MessageLogId) -> Self {
        Self {
            own,
            logs: BTreeMap::from([(own, SenderLog::default())]),
            awake: BTreeSet::from([own]),
            next_search_at: LocalTime::START,
            review: LogReview::default(),
            forgotten: Vec::new(),
            side_changes: Sides::default(),
            history: VecDeque::new(),
            history_bytes: 0,
            notices: EvictedNotices::default(),
            evicted: HeldMessages::default(),
            unstable_bytes: 0,
            active_logs: 0,
            changes: VecDeque::new(),
            feedback: VecDeque::new(),
        }
    }

    pub(super) fn poll_change(&mut self) -> Option<(MessageLogId, LogChange)> {
        self.changes.pop_front()
    }

    pub(super) fn poll_feedback(&mut self) -> Option<SenderFeedback> {
        self.feedback.pop_front()
    }

    pub(super) fn get(&self, id: MessageLogId) -> Option<&SenderLog> {
        self.logs.get(&id)
    }

    pub(super) fn own(&self) -> &SenderLog {
        &self.logs[&self.own]
    }

    /// Returns the logs that are not dormant. Their number does not grow with the node's age.
    pub(super) fn iter(&self) -> impl Iterator<Item = (MessageLogId, &SenderLog)> {
        self.awake.iter().map(|id| (*id, &self.logs[id]))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (MessageLogId, &SenderLog)> {
        self.logs.iter().map(|(id, log)| (*id, log))
    }

    pub(super) fn notices(&self) -> &EvictedNotices {
        &self.notices
    }

    /// Signs the evicted notices of this node's log that have no signature yet.
    pub(super) fn sign_own_notices(
        &mut self,
        sign: impl Fn(&StoredEntry) -> Option<Arc<BatchProof>>,
    ) {
        self.notices.sign(self.own, sign);
    }

    pub(super) fn unstable_bytes(&self) -> usize {
        self.unstable_bytes
    }

    pub(super) fn active_logs(&self) -> usize {
        self.active_logs
    }

    /// Returns the logs of a member. There is one for each time that its process was started.
    fn logs_of(&self, member: MemberId) -> impl Iterator<Item = &SenderLog> {
        self.logs.values().filter(move |log| log.sender == Some(member))
    }

    /// Returns the side from which a member's latest entry arrived.
    pub(super) fn side_of_sender(&self, member: MemberId) -> Option<Part> {
        self.logs_of(member).max_by_key(|log| log.active_at)?.arrived_on
    }

    /// Returns until when this node had reason to believe that a member was still in the chain.
    pub(super) fn expected_until(&self, member: MemberId) -> LocalTime {
        let until = |log: &SenderLog| log.expected_until.max(log.active_at + ALONE_LINGER);
        self.logs_of(member).map(until).max().unwrap_or(LocalTime::MIN)
    }

    /// Returns whether a member that is joining or returning may still need chunks from this store.
    pub(super) fn has_chunks_to_hand_over(&self, view: &NodeView) -> bool {
        self.iter().filter(|(_, log)| log.has_chunks()).any(|(_, log)| {
            Part::BOTH.into_iter().any(|part| match view.modes[part] {
                SideMode::Linked(_) => log.acked[part] < log.stable,
                SideMode::Waiting => true,
                SideMode::End | SideMode::Broken => false,
            })
        })
    }

    /// Returns the messages that this node has, or has had, and that a member may have missed.
    pub(super) fn held_messages(&self) -> HeldMessages {
        let mut held = self.evicted.clone();
        for (id, log) in self.iter() {
            let Some(sender) = log.sender else { continue };
            log.entries.iter().for_each(|entry| held.add_entry(id, sender, entry));
        }
        held
    }

    /// Names the sender of a log, unless it is known.
    pub(super) fn suggest_sender(&mut self, id: MessageLogId, sender: MemberId, view: &NodeView) {
        self.wake(id, view).sender.get_or_insert(sender);
    }

    /// Returns a log, after creating it if it is unknown.
    pub(super) fn open(&mut self, id: MessageLogId, view: &NodeView) -> &SenderLog {
        self.open_mut(id, view)
    }

    fn open_mut(&mut self, id: MessageLogId, view: &NodeView) -> &mut SenderLog {
        if self.logs.len() >= LOGS_MAX.get() && !self.logs.contains_key(&id) {
            self.forget_idlest_log(view);
        }
        self.logs.entry(id).or_insert_with(|| {
            self.awake.insert(id);
            self.review.has_new_log = true;
            SenderLog::new(view.now)
        })
    }

    /// Labels this node's own log with the member id that the service has assigned.
    pub(super) fn set_own_sender(&mut self, view: &NodeView) {
        self.open_mut(self.own, view).sender = view.id;
    }

    /// Records that a member may be assumed to be in the chain until the given time.
    pub(super) fn note_member(
        &mut self,
        member: &MemberCertificate,
        until: LocalTime,
        view: &NodeView,
    ) {
        let log = self.wake(member.log, view);
        log.sender = Some(member.member);
        log.expected_until = log.expected_until.max(until);
    }

    /// Records a log's sender, and the side from which the log's entries are arriving.
    pub(super) fn note_origin(
        &mut self,
        id: MessageLogId,
        sender: Option<MemberId>,
        part: Part,
        view: &NodeView,
    ) {
        let log = self.open_mut(id, view);
        log.sender = sender;
        log.arrived_on = Some(part);
    }

    /// Records the signer and the timestamp of an entry that came by a shortcut, outside its log.
    pub(super) fn note_signature(&mut self, id: MessageLogId, proof: &BatchProof, view: &NodeView) {
        let log = self.wake(id, view);
        log.sender = Some(proof.signer.member);
        log.signed_at = log.signed_at.max(Some(proof.batch.time));
    }

    pub(super) fn mark_ended(&mut self, id: MessageLogId) {
        self.logs.entry(id).and_modify(|log| log.has_ended = true);
    }

    /// Records that this process is owed all further broadcasts of a log.
    pub(super) fn mark_current(&mut self, id: MessageLogId, view: &NodeView) {
        self.open_mut(id, view).is_current = true;
    }

    /// Appends an entry, which must start at the end of its log.
    pub(super) fn append(&mut self, id: MessageLogId, entry: StoredEntry, view: &NodeView) {
        self.feedback.push_back(match entry.chunk.as_ref().filter(|_| !entry.is_last()) {
            Some(&MessageChunk { stamp, length, .. }) if length > view.limits.large_min => {
                SenderFeedback::LargeInProgress { log: id, stamp, length }
            }
            Some(_) | None => SenderFeedback::NoLargeInProgress(id),
        });
        let is_own = id == self.own;
        let log = self.wake(id, view);
        if is_own {
            // A node does not deliver its own log to itself.
            log.delivered = entry.span.end;
        }
        // A received chunk may have overtaken its receipt, which would then stop here as old news.
        let position = entry.span.start;
        let is_received = entry.chunk.as_ref().is_some_and(|chunk| chunk.is_received);
        let receipt = (is_received && log.receipts.insert(position))
            .then_some((id, LogChange::Receipt { position, from: log.arrived_on }));
        let was_idle = log.unstable_bytes == 0;
        let cost = log.push(entry, is_own, view);
        if let Some(receipt) = receipt {
            self.changes.push_back(receipt);
        }
        self.unstable_bytes += cost;
        self.active_logs += usize::from(was_idle);
        self.refresh(id, view);
        self.evict(view);
    }

    /// Lengthens the stable hole at the end of this node's log up to `end`. Returns `false`, and
    /// changes nothing, if the log does not end in a hole.
    pub(super) fn try_extend_own_hole(
        &mut self,
        end: LogOffset,
        date: LocalTime,
        view: &NodeView,
    ) -> bool {
        let log = self.open_mut(self.own, view);
        let Some(hole) = log.entries.back_mut().filter(|it| it.chunk.is_none()) else {
            return false;
        };
        hole.span.end = end;
        hole.sent_at = hole.sent_at.max(date);
        hole.date = hole.sent_at;
        log.end = end;
        log.delivered = end;
        log.stable = end;
        self.refresh(self.own, view);
        true
    }

    /// Attaches a signature to the chunks that have these indices in this node's own log.
    pub(super) fn set_own_proof(
        &mut self,
        indices: Range<usize>,
        proof: Option<&Arc<BatchProof>>,
        view: &NodeView,
    ) {
        let entries = self.open_mut(self.own, view).entries.range_mut(indices);
        for entry in entries.filter(|it| it.chunk.is_some()) {
            entry.proof = proof.cloned();
        }
    }

    /// Records that the local receiver has processed a log up to `until`, and issues a receipt for
    /// each owed chunk in that range that is addressed to `reader`. The caller must then record any
    /// messages that it has missed, and call [`Self::refresh`].
    pub(super) fn mark_delivered(
        &mut self,
        id: MessageLogId,
        until: LogOffset,
        reader: Option<MemberId>,
    ) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        let passed = log.index_of(log.delivered)..log.index_of(until);
        for entry in log.entries.range_mut(passed).filter(|it| it.is_owed && reader.is_some()) {
            if let Some(chunk) = entry.chunk.as_mut().filter(|chunk| chunk.to == reader) {
                let position = entry.span.start;
                chunk.is_received = true;
                log.receipts.insert(position);
                // The receipt goes to both sides. After a repair of the chain, or if the chunk
                // took a shortcut, this node cannot know on which side the sender is.
                self.changes.push_back((id, LogChange::Receipt { position, from: None }));
            }
        }
        log.delivered = until;
    }

    /// Takes back this node's receipt, which it has not sent yet, for the chunk that ends at `end`.
    pub(super) fn withhold_receipt(&mut self, id: MessageLogId, end: LogOffset) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        if let Some(entry) = log.entries.iter_mut().rfind(|it| it.span.end == end)
            && let Some(chunk) = &mut entry.chunk
        {
            chunk.is_received = false;
            log.receipts.remove(&entry.span.start);
            self.changes.push_back((id, LogChange::ReceiptDropped(entry.span.start)));
        }
    }

    /// Records that a recipient has definitely missed these messages, for the report to the sender.
    pub(super) fn add_missed(&mut self, id: MessageLogId, messages: Range<u64>, view: &NodeView) {
        self.open_mut(id, view).add_missed(messages);
        self.refresh(id, view);
    }

    /// Takes a neighbour's acknowledgement of a log, and merges its loss report into this node's.
    /// `is_confirmed` if no node on that side has stopped waiting. The report is then a verdict
    /// too: its acknowledgement clears a doubt, and its losses are definite.
    pub(super) fn handle_progress(
        &mut self,
        id: MessageLogId,
        part: Part,
        acked: LogOffset,
        lost: Range<u64>,
        is_confirmed: bool,
        view: &NodeView,
    ) {
        // Whenever a neighbour acknowledges more of this node's log, the acknowledgement timeout
        // restarts, even if no entry becomes stable. A member that is catching up after an absence
        // acknowledges entries that are stable already, and a flush must keep waiting for it.
        if id == self.own && self.own().acked[part] < acked {
            self.feedback.push_back(SenderFeedback::Acked(acked));
        }
        let side_changes = self.side_changes[part];
        let log = self.open_mut(id, view);
        (log.acked[part], log.acked_after[part]) = (acked, side_changes);
        if is_confirmed {
            log.confirmed[part] = acked.message();
            add_run(&mut log.missed, lost.clone());
        }
        add_run(&mut log.lost, lost);
        self.refresh(id, view);
    }

    /// Takes a neighbour's report that the lost messages below number `end` may still arrive.
    pub(super) fn handle_doubt(&mut self, id: MessageLogId, end: u64, view: &NodeView) {
        let log = self.open_mut(id, view);
        log.doubt = log.doubt.max(end);
        self.refresh(id, view);
    }

    /// Takes a side's report of which doubted messages were processed, and which were missed.
    pub(super) fn handle_verdict(
        &mut self,
        id: MessageLogId,
        part: Part,
        verdict: DoubtVerdict,
        view: &NodeView,
    ) {
        let log = self.open_mut(id, view);
        log.confirmed[part] = verdict.confirmed;
        add_run(&mut log.missed, verdict.missed);
        self.refresh(id, view);
    }

    /// Takes a side's report that an addressed chunk has reached its recipient. If the receipt is
    /// new, it is passed on to the other side.
    pub(super) fn handle_receipt(
        &mut self,
        id: MessageLogId,
        position: LogOffset,
        part: Part,
        view: &NodeView,
    ) {
        let log = self.open_mut(id, view);
        let fits = position < log.end || log.receipts.range(log.end..).count() < RECEIPTS_AHEAD_MAX;
        let is_news = match log.chunk_at_mut(position) {
            Some(chunk) if chunk.to.is_some() && !chunk.is_received => {
                chunk.is_received = true;
                true
            }
            Some(_) => false,
            // This node lacks the chunk, but the sender still needs the receipt. Either the chunk
            // took a shortcut and has not come along the chain yet, or it predates this node.
            None => log.entry_at(position).is_none_or(|hole| hole.cause == HoleCause::Omitted),
        };
        if is_news && fits && log.receipts.len() < RECEIPTS_MAX {
            log.receipts.insert(position);
            self.changes.push_back((id, LogChange::Receipt { position, from: Some(part) }));
        }
        if id == self.own {
            self.feedback.push_back(SenderFeedback::Receipt(position));
        }
        self.refresh(id, view);
    }

    /// Acknowledges an entry on behalf of a broken side, whose members may still get it from the
    /// history after a repair.
    pub(super) fn acknowledge_for(
        &mut self,
        part: Part,
        id: MessageLogId,
        entry: &StoredEntry,
        view: &NodeView,
    ) {
        let log = self.open_mut(id, view);
        log.acked[part] = entry.span.end;
        // An addressed message needs no doubt, because its sender notices a missing receipt. A
        // broadcast does even if it predates this node: the members beyond may be older.
        if entry.chunk.as_ref().is_none_or(|it| it.to.is_none() && it.kind == MessageKind::Plain) {
            log.add_doubt(entry.messages());
        }
        self.refresh(id, view);
    }

    /// Discards the acknowledgements of a side whose mode has changed, because different nodes may
    /// be on that side now.
    pub(super) fn reset_side(&mut self, part: Part, mode: SideMode) {
        self.side_changes[part] += 1;
        for id in &self.awake {
            let Some(log) = self.logs.get_mut(id) else { continue };
            // A new neighbour has to acknowledge the history too. It may be returning from an
            // absence and lack stable entries, and a flush waits until it has them.
            let starts_over = mode.is_linked() && !log.entries.is_empty();
            log.acked[part] = if starts_over { LogOffset::default() } else { log.stable };
            log.confirmed[part] = 0;
        }
    }

    /// Announces that a log has changed, and makes stable the entries that the local receiver and
    /// both sides have now processed. A call without any change is harmless.
    pub(super) fn refresh(&mut self, id: MessageLogId, view: &NodeView) {
        let Some(log) = self.logs.get(&id) else { return };
        self.changes.push_back((id, LogChange::Updated));
        // This node's sender gets the loss report before it is told that entries are stable. In the
        // opposite order it would ignore a doubt about those entries, and would count a missed
        // addressed message both as unmet and as lost.
        if id == self.own {
            self.feedback.push_back(SenderFeedback::Losses(LossSnapshot {
                lost: log.lost.clone(),
                doubt: log.doubt,
                missed: log.missed.clone(),
                confirmed: log
                    .confirmed_by(Part::Tail, view)
                    .min(log.confirmed_by(Part::Head, view)),
                stable: log.stable.message(),
                end: log.end.message(),
            }));
        }
        let acked = log.acked_by(Part::Tail, view).min(log.acked_by(Part::Head, view));
        self.stabilise(id, log.delivered.min(acked), view);
    }

    pub(super) fn refresh_all(&mut self, view: &NodeView) {
        for id in Vec::from_iter(self.awake.iter().copied()) {
            self.refresh(id, view);
        }
    }

    /// Makes the entries before a position stable, which moves them to the history.
    pub(super) fn stabilise(&mut self, id: MessageLogId, until: LogOffset, view: &NodeView) {
        let Some(log) = self.logs.get_mut(&id) else { return };
        while let Some(entry) =
            log.entries.get_mut(log.stable_count).filter(|it| it.span.end <= until)
        {
            let cost = entry.cost();
            if id == self.own {
                let chunk = entry.chunk.as_ref().filter(|it| entry.is_last() && !it.is_received);
                let unmet = chunk.and_then(|chunk| {
                    Some(UnmetMessage {
                        last_chunk: entry.span.start,
                        to: chunk.to?,
                        date: entry.date,
                    })
                });
                self.feedback.push_back(SenderFeedback::Stable { cost, unmet });
            }
            // No node is sent the payload of a received chunk. If the history kept that payload, a
            // download between present members would evict the messages for an absent member.
            if let Some(chunk) = entry.chunk.as_mut().filter(|it| it.is_received) {
                chunk.bytes = Arc::default();
            }
            log.stable = entry.span.end;
            log.stable_count += 1;
            log.unstable_bytes -= cost;
            self.unstable_bytes -= cost;
            self.history_bytes += entry.cost();
            self.history.push_back((id, view.now));
            self.active_logs -= usize::from(log.unstable_bytes == 0);
        }
    }

    /// Makes every entry stable that the local receiver has processed. A node that has been left
    /// without neighbours does this, because no acknowledgement can reach it.
    pub(super) fn stabilise_delivered(&mut self, view: &NodeView) {
        for (id, delivered) in Vec::from_iter(self.iter().map(|(id, log)| (id, log.delivered))) {
            self.stabilise(id, delivered, view);
        }
    }

    /// Stops waiting for the acknowledgement of a log's entries before a position. They are
    /// reported as in doubt rather than lost, because they may still be delivered from the history.
    pub(super) fn give_up(&mut self, id: MessageLogId, until: LogOffset, view: &NodeView) {
        let log = self.open_mut(id, view);
        if log.stable < until {
            debug!(?id, ?until, "gave up waiting for acknowledgements");
            log.add_doubt(log.stable.messages_until(until));
            self.refresh(id, view);
            self.stabilise(id, until, view);
        }
    }

    /// Enforces the memory limits. While there are too many unstable bytes, the log with the most
    /// gives up the older half of them. Then history that is too old or too large is dropped.
    pub(super) fn evict(&mut self, view: &NodeView) {
        while self.unstable_bytes > view.limits.unstable
            && let Some((id, log)) = self.logs.iter().max_by_key(|(_, log)| log.unstable_bytes)
        {
            let middle = log.stable_count.midpoint(log.entries.len() - 1);
            self.give_up(*id, log.entries[middle].span.end, view);
        }
        let oldest = view.now - HISTORY_TIME;
        while let Some(&(id, since)) = self.history.front()
            && (since <= oldest || self.history_bytes > view.limits.history)
        {
            self.history.pop_front();
            let Some(log) = self.logs.get_mut(&id) else { continue };
            let Some(entry) = log.evict_oldest() else { continue };
            self.history_bytes -= entry.cost();
            for position in log.receipts.extract_if(..entry.span.end, |_| true) {
                self.changes.push_back((id, LogChange::ReceiptDropped(position)));
            }
            if let Some(sender) = log.sender {
                self.evicted.add_entry(id, sender, &entry);
            }
            self.notices.keep(id, entry, view.now);
        }
        self.find_dormant_logs(view);
    }

    fn find_dormant_logs(&mut self, view: &NodeView) {
        if view.now < self.next_search_at {
            return;
        }
        self.next_search_at = view.now + TICK_INTERVAL;
        self.awake.retain(|id| {
            let Some(log) = self.logs.get_mut(id) else { return false };
            log.is_dormant = *id != self.own
                && log.entries.is_empty()
                && log.delivered == log.end
                && log.used_at + HISTORY_TIME <= view.now;
            !log.is_dormant
        });
    }

    /// Returns a log that is in use again, after creating it if it is unknown.
    pub(super) fn wake(&mut self, id: MessageLogId, view: &NodeView) -> &mut SenderLog {
        if self.logs.get(&id).is_some_and(|log| log.is_dormant) {
            self.awake.insert(id);
            self.changes.push_back((id, LogChange::Woken));
        }
        let side_changes = self.side_changes;
        let log = self.open_mut(id, view);
        if std::mem::take(&mut log.is_dormant) {
            // A change of neighbour skips the dormant logs, so its effect is made up for here.
            for part in Part::BOTH {
                if log.acked_after[part] < side_changes[part] {
                    (log.acked[part], log.confirmed[part]) = (log.stable, 0);
                }
            }
        }
        log.used_at = view.now;
        log
    }

    /// See [`dormant::latest_dormant`].
    pub(super) fn latest_dormant(&self, since: LocalTime) -> Vec<(LocalTime, MessageLogId)> {
        dormant::latest_dormant(&self.logs, since)
    }

    /// See [`LogReview::begin`].
    pub(super) fn begin_review(&mut self, signed_before: u64, view: &NodeView) -> Vec<MemberId> {
        let (members, unknown) = self.review.begin(&self.logs, signed_before, view.now);
        unknown.into_iter().for_each(|id| self.forget(id, view));
        members
    }

    /// See [`LogReview::end`].
    pub(super) fn end_review(
        &mut self,
        member: MemberId,
        runs: impl Fn(MessageLogId) -> bool,
        view: &NodeView,
    ) {
        for id in self.review.end(&mut self.logs, member, runs, view.now) {
            self.forget(id, view);
        }
    }

    /// Removes the log that has been idle longest, preferring logs without entries.
    fn forget_idlest_log(&mut self, view: &NodeView) {
        let others = self.all().filter(|(id, _)| *id != self.own);
        if let Some((id, _)) = others.min_by_key(|(_, log)| (!log.entries.is_empty(), log.used_at))
        {
            self.forget(id, view);
        }
    }

    fn forget(&mut self, id: MessageLogId, view: &NodeView) {
        if let Some(log) = self.logs.get(&id).filter(|log| !log.entries.is_empty()) {
            self.stabilise(id, log.end, view);
            self.history.retain(|(log, _)| *log != id);
        }
        let Some(log) = self.logs.remove(&id) else { return };
        self.awake.remove(&id);
        self.history_bytes -= log.entries.iter().map(|entry| entry.cost()).sum::<usize>();
        self.changes.push_back((id, LogChange::Forgotten { has_unread: log.delivered < log.end }));
        self.feedback.push_back(SenderFeedback::NoLargeInProgress(id));
        let SenderLog { signed_at, used_at, .. } = log;
        self.forgotten.push(ForgottenLog { id, signed_at, used_at });
    }

    /// Returns the logs that were forgotten since the last call.
    pub(super) fn take_forgotten(&mut self) -> Vec<ForgottenLog> {
        std::mem::take(&mut self.forgotten)
    }

    pub(super) fn history_bytes(&self) -> usize {
        self.history_bytes
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self, view: &NodeView) {
        assert!(self.changes.is_empty() && self.feedback.is_empty(), "an event was not routed");
        assert!(self.logs.len() <= LOGS_MAX.get());
        let unstable = self.logs.values().map(|log| log.unstable_bytes).sum::<usize>();
        assert_eq!(unstable, self.unstable_bytes);
        assert!(unstable <= view.limits.unstable);
        // The history is not checked against its own limit, because entries that have just become
        // stable can exceed that limit until the next step evicts them. Instead, the unstable bytes
        // plus the history's bytes must fit the two limits added together.
        let entry_max = crate::wire::delivery::CHUNK_BYTES + ENTRY_OVERHEAD_BYTES;
        let kept_max = view.limits.unstable + view.limits.history + entry_max;
        assert!(unstable + self.history_bytes <= kept_max);
        for (id, log) in &self.logs {
            assert_eq!(log.is_dormant, !self.awake.contains(id));
            assert!(!log.is_dormant || log.entries.is_empty());
            assert!(log.stable <= log.end && log.delivered <= log.end);
            let newest = log.entries.back();
            assert!(newest.is_none_or(|it| it.span.end == log.end && it.date <= view.now));
            let first_unstable = log.entries.get(log.stable_count).map(|it| it.span.start);
            assert_eq!(first_unstable, (log.unstable_bytes > 0).then_some(log.stable));
        }
    }
}
