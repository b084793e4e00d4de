//! The sender: queues this node's messages, appends them to its log as flow control allows, and
//! decides when a flush is complete. [`flow`] has the window, and [`outcome`] counts the losses.
//!
//! # Invariants
//!
//! Only the sender appends to this node's log. Messages enter the log in the order in which they
//! were queued, and each takes exactly one message number, even if it is dropped. So a message's
//! number is known as soon as it is queued, and a count of messages can mark a flush. No message is
//! dropped or given up without passing through the outcomes. The sender reads the store's feedback
//! after each of its own changes to the log, so its next decision sees their effects.

mod flow;
mod outcome;

use std::{collections::VecDeque, ops::Range, time::Duration};

use self::flow::FlowControl;
pub(crate) use self::outcome::{LossTally, Outcomes, RecipientLosses};
use super::{
    Keyring, LocalTime,
    audience::{Audience, Claimants},
    store::{ENTRY_OVERHEAD_BYTES, HeldMessages, MessageStore, SenderFeedback, StoredEntry},
    timing::{ABSENCE_MAX, DETOUR_WAIT, HISTORY_TIME, TRANSIT_TIME},
    view::{NodeView, SideMode},
};
use crate::{
    base::{
        ids::{MemberId, Part},
        limits::{
            ALONE_LINGER, LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX, LINK_QUEUED_MAX,
            RELIABLE_BYTES_MAX,
        },
    },
    client::node_event::NodeEvent,
    wire::{
        delivery::{LogOffset, MessageChunk, MessageKind},
        direct::LogLength,
        signed::{BATCH_CHUNKS_MAX, chunk_digest},
    },
};

/// The queue accepts another message, of any size, while it holds fewer bytes than this.
pub(super) const QUEUED_BYTES_MAX: usize = 64 * 1024;

/// A message of this node that is not in its log yet.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    pub(crate) to: Option<MemberId>,
    pub(crate) kind: MessageKind,
    pub(crate) bytes: Vec<u8>,
    /// The message's date: when the application made the call that sends it.
    pub(crate) since: LocalTime,
    /// Whether the node had no neighbour when it accepted the message. Such a message is dated anew
    /// if a neighbour arrives within 15 s, so that a member that started meanwhile gets it too.
    pub(crate) is_for_newcomer: bool,
    /// The date with which it has left in a parcel. It keeps that date, or a recipient that has
    /// restarted since would take it for a new message.
    pub(crate) copied_with: Option<LocalTime>,
    /// Whether the message is left out of the counts of failures, because the protocol made it, as
    /// it does a barrier, or because a flush has reported it already.
    pub(crate) is_auxiliary: bool,
    /// Whether it is a request or an answer. Those are auxiliary: their call reports any failure.
    pub(crate) is_call: bool,
}

impl WaitingMessage {
    pub(crate) fn cost(&self) -> usize {
        self.bytes.len() + ENTRY_OVERHEAD_BYTES
    }

    /// Returns the message's date if the node's wait for a neighbour ends at `met_at`.
    fn date(&self, met_at: LocalTime) -> LocalTime {
        let is_kept = self.is_for_newcomer && met_at < self.since + LINK_DELIVERY_TIMEOUT;
        self.copied_with.unwrap_or(if is_kept { met_at.max(self.since) } else { self.since })
    }
}

/// The state of the messages that this node sends through its log.
#[derive(Debug, Default)]
pub(super) struct LogSender {
    /// The messages that are not completely in the log. The first may have some chunks there.
    queue: VecDeque<WaitingMessage>,
    queued_bytes: usize,
    flow: FlowControl,
    outcomes: Outcomes,
    /// The start of the acknowledgement timeout: when the chain last showed progress, or when the
    /// sender began to wait. After [`ABSENCE_MAX`] more, it gives up its unstable entries.
    progress_at: LocalTime,
    /// At least one other node has taken this node's log up to this position.
    shared_until: LogOffset,
    /// The entries of this node's log before this position have been signed.
    signed_until: LogOffset,
    /// A member may have had the messages below this number in a parcel. If they are still queued,
    /// they are never dropped, because the flush would report that they have not arrived.
    copied_until: u64,
    /// Since when the node has had no neighbour and has expected none. `None` while it has a
    /// neighbour or is waiting for one.
    alone_since: Option<LocalTime>,
    /// Since when the node has had a neighbour without a break. A message that was kept for that
    /// neighbour gets this date, however long flow control then holds it back. With a later date,
    /// it and all later broadcasts would reach members that have started since.
    met_at: Option<LocalTime>,
}

impl LogSender {
    /// Notes whether the node has a neighbour, after its links have changed.
    pub(super) fn handle_new_modes(&mut self, view: &NodeView) {
        self.met_at = view.has_neighbour().then(|| self.met_at.unwrap_or(view.now));
    }

    /// Returns whether the queue accepts another message. A node that is alone never blocks its
    /// application; its oldest messages leave the queue instead.
    pub(super) fn has_capacity(&self) -> bool {
        self.queued_bytes < QUEUED_BYTES_MAX || self.alone_since.is_some()
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns the length that this node's log will have once all queued messages are in it.
    pub(super) fn accepted(&self, store: &MessageStore) -> LogLength {
        LogLength(store.own().end.message() + self.queue.len() as u64)
    }

    /// Returns the date and the only chunk of a logged or queued message, unless it has more than
    /// `longest` bytes or is no longer kept.
    pub(super) fn message(
        &self,
        number: u64,
        longest: usize,
        store: &MessageStore,
        now: LocalTime,
    ) -> Option<(LocalTime, MessageChunk)> {
        let Some(index) = number.checked_sub(store.own().end.message()) else {
            let entry = store.own().entry_at(LogOffset::of_message(number))?;
            let chunk =
                entry.chunk.filter(|it| it.length <= longest && it.length == it.bytes.len());
            return Some((entry.date, chunk?));
        };
        let queued = self.queue.get(index as usize).filter(|it| it.bytes.len() <= longest)?;
        let WaitingMessage { to, kind, ref bytes, .. } = *queued;
        let (length, bytes) = (bytes.len(), bytes[..].into());
        let date = queued.date(self.met_at.unwrap_or(now));
        Some((date, MessageChunk { to, kind, length, bytes, ..Default::default() }))
    }

    /// Notes that the first `count` messages may have reached a member in parcels.
    pub(super) fn note_copied(&mut self, count: u64, store: &MessageStore, now: LocalTime) {
        self.copied_until = self.copied_until.max(count);
        let queued = count.saturating_sub(store.own().end.message());
        for message in self.queue.iter_mut().take(queued as usize) {
            message.copied_with = Some(message.date(self.met_at.unwrap_or(now)));
        }
    }

    /// Returns whether the oldest queued message has left in a parcel.
    pub(super) fn is_next_copied(&self, store: &MessageStore) -> bool {
        store.own().end.message() < self.copied_until
    }

    /// Returns until when long addressed messages are sent only towards their recipients. If
    /// acknowledgements make no progress until then, the messages are sent to both sides.
    pub(super) fn withhold_until(&self) -> LocalTime {
        self.progress_at + DETOUR_WAIT
    }

    pub(super) fn restart_ack_timeout(&mut self, now: LocalTime) {
        self.progress_at = now;
    }

    pub(super) fn has_doubt(&self) -> bool {
        self.outcomes.has_doubt()
    }

    pub(super) fn losses(&mut self) -> &mut LossTally {
        self.outcomes.tally()
    }

    pub(super) fn outcomes(&mut self) -> &mut Outcomes {
        &mut self.outcomes
    }

    pub(super) fn poll_unreached(&mut self) -> Option<NodeEvent> {
        self.outcomes.poll_notice()
    }

    pub(super) fn unmet_recipient(&self) -> Option<MemberId> {
        self.outcomes.unmet_recipient()
    }

    pub(super) fn handle_recipient(
        &mut self,
        to: MemberId,
        left: Option<LocalTime>,
        now: LocalTime,
    ) {
        self.outcomes.handle_recipient(to, left, now);
    }

    /// Applies the store's queued feedback to the flow-control window, the acknowledgement timeout
    /// and the outcomes of this node's messages.
    pub(super) fn read_feedback(&mut self, store: &mut MessageStore, now: LocalTime) {
        while let Some(feedback) = store.poll_feedback() {
            match feedback {
                SenderFeedback::Acked(position) => {
                    self.shared_until = self.shared_until.max(position);
                    self.progress_at = now;
                }
                SenderFeedback::Stable { cost, unmet } => {
                    self.flow.grow_window(cost);
                    self.progress_at = now;
                    if let Some(message) = unmet {
                        self.outcomes.handle_unmet(message, now);
                    }
                }
                SenderFeedback::Receipt(position) => self.outcomes.handle_receipt(position),
                SenderFeedback::Losses(report) => self.outcomes.count_losses(&report),
                SenderFeedback::LargeInProgress { log, stamp, length } => {
                    self.flow.note_large(log, stamp, length, now);
                }
                SenderFeedback::NoLargeInProgress(log) => self.flow.clear_large(log),
            }
        }
    }

    pub(super) fn enqueue(&mut self, message: WaitingMessage, store: &MessageStore) {
        if message.is_auxiliary {
            self.outcomes.mark_auxiliary(self.accepted(store).0);
        } else if let Some(to) = message.to {
            self.outcomes.mark_addressed(self.accepted(store).0, to, message.since);
        }
        self.queued_bytes += message.cost();
        self.queue.push_back(message);
    }

    fn dequeue(&mut self) {
        if let Some(message) = self.queue.pop_front() {
            self.queued_bytes -= message.cost();
        }
    }

    /// Moves queued messages to the log as far as flow control allows. Without a neighbour they
    /// stay queued for a newcomer, unless the queue overflows.
    pub(super) fn admit(&mut self, store: &mut MessageStore, audience: &Audience, view: &NodeView) {
        while self.alone_since.is_some()
            && self.queue.len() > 1
            && (self.queue.len() > LINK_QUEUED_MAX || self.queued_bytes > RELIABLE_BYTES_MAX)
        {
            self.retire_oldest(store, audience, view);
        }
        debug_assert_eq!(self.met_at.is_some(), view.has_neighbour());
        while let Some(met_at) = self.met_at
            && let Some(message) = self.queue.front()
            && (self.is_next_copied(store) || self.flow.may_append(store, view))
        {
            self.append_next_chunk(message.date(met_at), store, view);
        }
    }

    /// Appends the next chunk of the oldest queued message to the log. Returns whether that was
    /// the message's last chunk.
    fn append_next_chunk(
        &mut self,
        date: LocalTime,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> bool {
        let Some(&WaitingMessage { to, kind, ref bytes, .. }) = self.queue.front() else {
            return true;
        };
        let length = bytes.len();
        let start = store.own().end;
        let stamp = self.flow.stamp(start, length, view);
        // Each chunk gets a copy of its bytes. If the chunks shared the message's buffer, a single
        // chunk in the history would keep the whole message in memory.
        let bytes = bytes[start.span(length)].into();
        let side_of = |to| view.side_of_neighbour(to).or_else(|| store.side_of_sender(to));
        let entry = StoredEntry {
            chunk: Some(MessageChunk { to, kind, length, stamp, is_received: false, bytes }),
            toward: to.filter(|_| length > LINK_MESSAGE_BYTES_MAX).and_then(side_of),
            ..StoredEntry::hole(start..start.after(length), date, true)
        };
        let is_last = entry.is_last();
        if is_last {
            self.dequeue();
        }
        self.append(entry, store, view);
        is_last
    }

    fn append(&mut self, entry: StoredEntry, store: &mut MessageStore, view: &NodeView) {
        if store.own().unstable_bytes == 0 {
            if view.now >= self.progress_at + TRANSIT_TIME {
                self.flow.reset_window();
            }
            self.progress_at = view.now;
        }
        store.set_own_sender(view);
        store.append(view.own_log, entry, view);
        self.read_feedback(store, view.now);
    }

    /// Stops waiting for all unstable entries of this node's log, and counts them as in doubt.
    fn give_up(&mut self, store: &mut MessageStore, view: &NodeView) {
        store.give_up(view.own_log, store.own().end, view);
        self.read_feedback(store, view.now);
    }

    /// Signs the next batch of unsigned entries in this node's log, and returns their indices.
    /// Signing waits until the entries are about to be sent, so that a burst shares one signature.
    pub(super) fn sign_next_batch(
        &mut self,
        keyring: &Keyring,
        store: &mut MessageStore,
        view: &NodeView,
    ) -> Option<Range<usize>> {
        keyring.own()?;
        // A node without links signs nothing, so it may have evicted notices that are unsigned.
        let kept_from = store.own().entries.front().map_or(store.own().end, |it| it.span.start);
        if self.signed_until < kept_from {
            self.signed_until = kept_from;
            store.sign_own_notices(|it| {
                let digest = chunk_digest(it.span.start, it.chunk.as_ref()?);
                keyring.sign_batch(it.span.clone(), vec![digest], view.now)
            });
        }
        let log = store.own();
        let first = log.index_of(self.signed_until);
        let batch = first..log.entries.len().min(first + BATCH_CHUNKS_MAX);
        let span = log.entries.get(first)?.span.start..log.entries[batch.end - 1].span.end;
        let entries = log.entries.range(batch.clone());
        let digests =
            entries.filter_map(|it| Some(chunk_digest(it.span.start, it.chunk.as_ref()?)));
        self.signed_until = span.end;
        let proof = keyring.sign_batch(span, digests.collect(), view.now);
        store.set_own_proof(batch.clone(), proof.as_ref(), view);
        Some(batch)
    }

    /// Ends the oldest queued message's wait for a neighbour. If any member may be owed it, it goes
    /// straight into the history, where that member can still get it. Otherwise it is dropped.
    fn retire_oldest(&mut self, store: &mut MessageStore, audience: &Audience, view: &NodeView) {
        let Some(&WaitingMessage { since, kind, .. }) = self.queue.front() else { return };
        let claimants = audience.claimants(since, view);
        if matches!(claimants, Claimants::Nobody | Claimants::Unknown)
            && kind != MessageKind::Barrier
            && !self.is_next_copied(store)
        {
            return self.drop_oldest(store, view);
        }
        let mut is_last = false;
        while !is_last {
            is_last = self.append_next_chunk(since, store, view);
            // If both sides are ends of the chain, only absent members are owed the message. A
            // flush reports no failure for them, so the message simply becomes stable. Otherwise a
            // side is broken and present members may lack the message, so it is given up as in
            // doubt.
            if view.has_two_ends() {
                store.stabilise(view.own_log, store.own().end, view);
            }
            self.give_up(store, view);
        }
    }

    /// Drops the oldest queued message. A placeholder takes its number in the log, so that a
    /// recipient that gets later messages sees a gap.
    fn drop_oldest(&mut self, store: &mut MessageStore, view: &NodeView) {
        let Some(&WaitingMessage { to, since, .. }) = self.queue.front() else { return };
        let start = store.own().end;
        let end = start.next_message();
        self.give_up(store, view);
        self.dequeue();
        self.outcomes.count_dropped(start.message(), view.has_two_ends());
        // The placeholder is normally a hole, which every member that is owed the message reports
        // as a gap. A node that has joined drops a message only when no member is owed it, or when
        // it ends. But before the join, members may be running that the node does not know of. So
        // an addressed message then leaves an empty envelope instead (`is_named`), which names the
        // recipient and is a gap for that member alone.
        let is_named = to.is_some() && view.id.is_none() && start.chunk() == 0;
        // Consecutive holes are merged, so that a node that sends while alone uses constant memory.
        let is_merged = if is_named { false } else { store.try_extend_own_hole(end, since, view) };
        if !is_merged {
            let kind = MessageKind::Sealed;
            let chunk = is_named.then(|| MessageChunk { to, kind, ..MessageChunk::default() });
            let entry = StoredEntry { chunk, ..StoredEntry::hole(start..end, since, true) };
            self.append(entry, store, view);
            store.stabilise(view.own_log, end, view);
        }
        self.read_feedback(store, view.now);
    }

    /// Gives up the messages that have waited too long for a neighbour, for an acknowledgement, or
    /// for the service's answer about their recipient.
    pub(super) fn expire(
        &mut self,
        store: &mut MessageStore,
        audience: &mut Audience,
        view: &NodeView,
    ) {
        let now = view.now;
        let is_alone = view.modes.iter().all(|it| matches!(it, SideMode::End | SideMode::Broken));
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(now));
        if self.alone_since.is_some_and(|since| since + ALONE_LINGER <= now) {
            if store.unstable_bytes() > 0 {
                self.give_up(store, view);
                store.stabilise_delivered(view);
            }
            while let Some(since) = self.queue.front().map(|it| it.since)
                && since + waiting_time(view) <= now
                && audience.try_confirm(since, view)
            {
                self.retire_oldest(store, audience, view);
            }
        }
        if self.progress_at + ABSENCE_MAX <= now {
            self.give_up(store, view);
        }
        self.outcomes.expire_questions(now);
    }

    pub(super) fn deadlines(
        &self,
        store: &MessageStore,
        view: &NodeView,
    ) -> [Option<LocalTime>; 6] {
        let is_in_flight = store.own().unstable_bytes > 0;
        let mut lingers = self.queue.iter().map(|message| message.since + ALONE_LINGER);
        let oldest = self.alone_since.and(self.queue.front());
        [
            is_in_flight.then(|| self.progress_at + ABSENCE_MAX),
            self.alone_since.map(|since| since + ALONE_LINGER),
            oldest.map(|message| message.since + waiting_time(view)),
            self.alone_since.and_then(|_| lingers.find(|at| *at > view.now)),
            self.queue.front().and_then(|_| self.flow.next_expiry(view.now)),
            self.outcomes.deadline(),
        ]
    }

    /// Advances a flush of the log's first `count` messages, and returns whether the flush has
    /// finished waiting for other members. [`Self::try_settle`] then completes it.
    pub(super) fn advance_flush(
        &mut self,
        count: u64,
        store: &mut MessageStore,
        audience: &mut Audience,
        view: &NodeView,
    ) -> bool {
        let staying = match self.alone_since {
            Some(_) => self.flush_alone(count, store, audience, view),
            None => 0,
        };
        self.outcomes.expire_questions(view.now);
        store.own().stable.message() + staying >= count
            && !self.is_member_catching_up(count, store, view)
    }

    pub(super) fn try_settle(&mut self, count: u64) -> bool {
        self.outcomes.try_settle(count)
    }

    /// Returns whether a member that was absent has yet to get the first `count` messages from the
    /// history. A flush waits for that although the messages are stable: otherwise this node could
    /// leave with the only copy just as the member returns.
    fn is_member_catching_up(&self, count: u64, store: &MessageStore, view: &NodeView) -> bool {
        let log = store.own();
        let lags = |part: Part| match view.modes[part] {
            SideMode::Linked(_) => log.acked[part].message() < count,
            // A neighbour that is only expected is worth waiting for if no other node has the
            // messages, or if it may confirm messages that are in doubt.
            SideMode::Waiting => self.shared_until.message() < count || self.outcomes.has_doubt(),
            SideMode::End | SideMode::Broken => false,
        };
        log.has_chunks()
            && view.now < self.progress_at + ABSENCE_MAX
            && (lags(Part::Tail) || lags(Part::Head))
    }

    /// Flushes the queued messages among the first `count`, on a node without neighbours.
    ///
    /// The last broadcasts may stay queued if only absent members are owed them. They count as
    /// flushed, and their number is returned. All other messages leave the queue. A message that is
    /// owed to nobody first waits briefly for a newcomer, and is then dropped, so that it cannot
    /// arrive after the flush has reported it as failed.
    fn flush_alone(
        &mut self,
        count: u64,
        store: &mut MessageStore,
        audience: &mut Audience,
        view: &NodeView,
    ) -> u64 {
        let waiting = count.saturating_sub(store.own().end.message()) as usize;
        let messages = self.queue.range(..waiting);
        let is_kept = |it: &WaitingMessage| audience.claimants(it.since, view) == Claimants::Absent;
        // The service must confirm that the node was still alone when it sent these messages. The
        // exception is an addressed message that is kept for absent members: once it is stable, it
        // causes a presence query about its recipient anyway.
        let judged = messages.clone().filter(|it| it.to.is_none() || !is_kept(it));
        let latest = judged.map(|it| it.since).max();
        let staying =
            messages.clone().rev().take_while(|it| it.to.is_none() && is_kept(it)).count();
        let lingers = |it: &WaitingMessage| !is_kept(it) && view.now < it.since + ALONE_LINGER;
        let is_lingering = messages.take(waiting - staying).any(lingers);
        let is_confirmed = match latest {
            Some(latest) => audience.try_confirm(latest, view),
            None => true,
        };
        if !is_confirmed || is_lingering {
            return 0;
        }
        for _ in staying..waiting {
            self.retire_oldest(store, audience, view);
        }
        staying as u64
    }

    /// Adds the queued messages, which a flush may have left for absent members.
    pub(super) fn add_queued(
        &self,
        held: &mut HeldMessages,
        store: &MessageStore,
        view: &NodeView,
    ) {
        let Some(id) = view.id else { return };
        let queued = self.queue.iter().zip(store.own().end.message()..);
        for (it, number) in queued.filter(|(it, _)| it.kind != MessageKind::Barrier) {
            held.add((view.own_log, id), it.to, number..number + 1, it.since);
        }
    }

    /// Gives every unsettled message its final outcome without waiting, because the node has ended.
    pub(super) fn abandon(
        &mut self,
        store: &mut MessageStore,
        audience: &Audience,
        view: &NodeView,
    ) {
        while let Some(message) = self.queue.front() {
            let is_claimed = audience.claimants(message.since, view) == Claimants::Absent;
            if is_claimed || self.is_next_copied(store) {
                self.retire_oldest(store, audience, view);
            } else {
                self.drop_oldest(store, view);
            }
        }
        self.give_up(store, view);
        self.outcomes.expire_questions(LocalTime::MAX);
        self.outcomes.try_settle(u64::MAX);
    }

    #[cfg(test)]
    pub(super) fn check_invariants(&self) {
        assert!(self.queued_bytes <= 2 * RELIABLE_BYTES_MAX);
    }
}

/// Returns how long a queued message waits for a neighbour. The wait is longer before the node has
/// joined, because the message would then be dropped instead of being kept in the history.
fn waiting_time(view: &NodeView) -> Duration {
    if view.id.is_some() { LINK_DELIVERY_TIMEOUT } else { HISTORY_TIME }
}
