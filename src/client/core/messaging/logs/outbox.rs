//! This node's own messages: when they may enter its log, and how long they wait for that.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use super::{
    super::trust::Keyring,
    ChainLogs, LocalTime,
    exchange::ProvenEntry,
    lane::SideMode,
    log::{ENTRY_OVERHEAD_BYTES, StoredEntry},
    outcome::LossTally,
    owed::Claimants,
    timing::{ABSENCE_MAX, HISTORY_TIME, REPAIR_TIME, TRANSIT_TIME},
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
        direct::LogLength,
        multicast::{LogOffset, MessageChunk, MessageKind, MessageLogId},
        signed::{BATCH_CHUNKS_MAX, chunk_digest},
    },
};

/// The application may add a message while less than this is waiting.
const QUEUED_BYTES_MAX: usize = 64 * 1024;

/// An own message that is not in the log yet.
#[derive(Debug)]
pub(crate) struct WaitingMessage {
    pub(crate) to: Option<MemberId>,
    pub(crate) kind: MessageKind,
    pub(crate) bytes: Vec<u8>,
    pub(crate) since: LocalTime,
    /// It was accepted without a neighbour, so a newcomer gets it too.
    pub(crate) is_for_newcomer: bool,
    /// It only serves another message, so its loss is not counted.
    pub(crate) is_auxiliary: bool,
}

impl WaitingMessage {
    pub(crate) fn cost(&self) -> usize {
        self.bytes.len() + ENTRY_OVERHEAD_BYTES
    }
}

/// A large message that is on its way.
#[derive(Debug)]
pub(super) struct LargeMessage {
    stamp: u64,
    length: usize,
    expires_at: LocalTime,
}

/// The sending half of a node.
#[derive(Debug, Default)]
pub(super) struct OwnMessages {
    /// Messages that are not yet wholly in the log.
    queue: VecDeque<WaitingMessage>,
    pub(super) queued_bytes: usize,
    /// Bytes acknowledged since the last pause, by which the window has grown.
    growth: usize,
    /// When an acknowledgement last advanced, or the first unstable entry was appended.
    pub(super) progress_at: LocalTime,
    /// The highest acknowledgement that a neighbour has sent, or what an older one was given.
    shared_until: LogOffset,
    /// Since when the node has had no neighbour, and expected none.
    alone_since: Option<LocalTime>,
    pub(super) large: BTreeMap<MessageLogId, LargeMessage>,
    /// The highest stamp seen.
    clock: u64,
}

impl OwnMessages {
    pub(super) fn handle_stable(&mut self, cost: usize, now: LocalTime) {
        (self.growth, self.progress_at) = (self.growth.saturating_add(cost), now);
    }

    pub(super) fn handle_acked(&mut self, acked: LogOffset, now: LocalTime) {
        (self.shared_until, self.progress_at) = (self.shared_until.max(acked), now);
    }

    fn pop(&mut self) {
        let message = self.queue.pop_front();
        self.queued_bytes -= message.map_or(0, |it| it.cost());
    }
}

impl ChainLogs {
    /// Returns whether the application may send one more message. A node that is alone always may.
    pub(crate) fn has_capacity(&self) -> bool {
        (self.outbox.queued_bytes < QUEUED_BYTES_MAX || self.outbox.alone_since.is_some())
            && self.inbox.loopback_bytes < QUEUED_BYTES_MAX
    }

    /// Dates a message of the application, for one member or for all.
    pub(crate) fn accept(&self, to: Option<MemberId>, bytes: Vec<u8>) -> WaitingMessage {
        let (kind, since, is_for_newcomer) = (MessageKind::Plain, self.now, !self.has_neighbour());
        WaitingMessage { to, kind, bytes, since, is_for_newcomer, is_auxiliary: false }
    }

    /// Queues a message for the log.
    pub(crate) fn send(&mut self, message: WaitingMessage) {
        if message.to.is_some() && message.to == self.id {
            return self.inbox.push_loopback(message.bytes);
        }
        if message.is_auxiliary {
            self.outcomes.mark_auxiliary(self.accepted().0);
        }
        self.outbox.queued_bytes += message.cost();
        self.outbox.queue.push_back(message);
        self.admit();
    }

    /// Appends waiting chunks to the own log as far as flow control allows.
    pub(crate) fn admit(&mut self) {
        while self.outbox.alone_since.is_some()
            && self.outbox.queue.len() > 1
            && (self.outbox.queue.len() > LINK_QUEUED_MAX
                || self.outbox.queued_bytes > RELIABLE_BYTES_MAX)
        {
            self.retire_oldest();
        }
        while self.has_neighbour()
            && let Some(message) = self.outbox.queue.front()
            && self.has_window()
            && self.is_own_turn()
        {
            let is_fresh = self.now < message.since + LINK_DELIVERY_TIMEOUT;
            let is_new = message.is_for_newcomer && is_fresh;
            self.append_next_chunk(if is_new { self.now } else { message.since });
        }
    }

    fn has_neighbour(&self) -> bool {
        self.lanes.iter().any(|lane| lane.mode.has_neighbour())
    }

    /// Moves a chunk of the oldest waiting message to the log. Returns whether it was the last.
    fn append_next_chunk(&mut self, sent_at: LocalTime) -> bool {
        let Some(WaitingMessage { to, kind, bytes, .. }) = self.outbox.queue.front() else {
            return true;
        };
        let (to, kind, length, start) = (*to, *kind, bytes.len(), self.logs[&self.own].end);
        let is_large = length > self.limits.large_min;
        let stamp = match self.outbox.large.get(&self.own) {
            Some(message) if start.chunk() > 0 => message.stamp,
            Some(_) | None => u64::from(is_large) * (self.outbox.clock + 1),
        };
        // A shared buffer would stay in memory for as long as one of its chunks is history.
        let bytes = bytes[start.span(length)].into();
        let entry = StoredEntry {
            chunk: Some(MessageChunk { to, kind, length, stamp, is_received: false, bytes }),
            toward: to.filter(|_| length > LINK_MESSAGE_BYTES_MAX).and_then(|to| self.side_of(to)),
            ..StoredEntry::hole(start..start.after(length), sent_at, true)
        };
        let is_last = entry.is_last();
        if is_last {
            self.outbox.pop();
        }
        self.append_own(entry);
        is_last
    }

    fn append_own(&mut self, entry: StoredEntry) {
        let (id, now) = (self.id, self.now);
        let log = self.log(self.own);
        (log.sender, log.delivered) = (id, entry.span.end);
        if log.unstable_bytes == 0 {
            if now >= self.outbox.progress_at + TRANSIT_TIME {
                self.outbox.growth = 0;
            }
            self.outbox.progress_at = now;
        }
        self.append(self.own, entry);
    }

    /// Signs the entries that have gathered since the last were sent, and returns them.
    pub(crate) fn sign_next_batch(
        &mut self,
        keyring: &Keyring,
    ) -> Option<impl Iterator<Item = ProvenEntry>> {
        let log = self.logs.get_mut(&self.own).filter(|_| keyring.own().is_some())?;
        let first = log.index_of(self.signed_until);
        let batch = first..log.entries.len().min(first + BATCH_CHUNKS_MAX);
        let span = log.entries.get(first)?.span.start..log.entries[batch.end - 1].span.end;
        let entries = log.entries.range(batch.clone());
        let digests =
            entries.filter_map(|it| Some(chunk_digest(it.span.start, it.chunk.as_ref()?)));
        self.signed_until = span.end;
        let proof = keyring.sign_batch(span, digests.collect(), self.now);
        for entry in log.entries.range_mut(batch.clone()).filter(|it| it.chunk.is_some()) {
            entry.proof.clone_from(&proof);
        }
        let entries = self.logs[&self.own].entries.range(batch);
        Some(entries.map(|entry| self.frame_of(self.own, entry.clone())))
    }

    /// Every node holds the unstable entries of all senders, so they share one window.
    fn has_window(&self) -> bool {
        let (limits, own) = (&self.limits, self.logs[&self.own].unstable_bytes);
        let unused = limits.window.saturating_sub(self.retention.unstable_bytes - own);
        let share = (limits.window / self.retention.active_logs.max(1)).max(limits.window_min);
        own < unused.max(share).min(limits.window_initial.saturating_add(self.outbox.growth))
    }

    /// Returns whether the large messages that began before this node's leave room for it.
    fn is_own_turn(&self) -> bool {
        let Some(own) = self.outbox.large.get(&self.own) else { return true };
        let ahead = self.outbox.large.iter().filter(|(id, other)| {
            (other.stamp, **id) < (own.stamp, self.own) && self.now < other.expires_at
        });
        own.length + ahead.map(|(_, other)| other.length).sum::<usize>() <= self.limits.large
    }

    pub(super) fn note_large_message(&mut self, id: MessageLogId, entry: &StoredEntry) {
        match entry.chunk.as_ref().filter(|_| !entry.is_last()) {
            Some(&MessageChunk { stamp, length, .. }) if length > self.limits.large_min => {
                let expires_at = self.now + REPAIR_TIME;
                self.outbox.clock = self.outbox.clock.max(stamp).min(u64::MAX >> 3);
                self.outbox.large.insert(id, LargeMessage { stamp, length, expires_at });
            }
            Some(_) | None => _ = self.outbox.large.remove(&id),
        }
    }

    /// Ends the wait of the oldest message for a neighbour. If it is owed, the history keeps it.
    fn retire_oldest(&mut self) {
        let Some(&WaitingMessage { since, kind, .. }) = self.outbox.queue.front() else { return };
        let is_unclaimed = matches!(self.claimants(since), Claimants::Nobody | Claimants::Unknown);
        if is_unclaimed && kind != MessageKind::Barrier {
            return self.drop_oldest();
        }
        let mut is_last = false;
        while !is_last {
            is_last = self.append_next_chunk(since);
            let end = self.logs[&self.own].end;
            if self.has_two_ends() {
                self.stabilise(self.own, end);
            }
            self.give_up(self.own, end);
        }
    }

    /// Drops the oldest waiting message. An empty envelope or a hole takes its place, so that an
    /// addressee that gets later ones learns of it.
    fn drop_oldest(&mut self) {
        let Some(&WaitingMessage { to, since, .. }) = self.outbox.queue.front() else { return };
        let start = self.logs[&self.own].end;
        let (end, kind) = (start.next_message(), MessageKind::Sealed);
        let is_named = to.is_some() && self.id.is_none() && start.chunk() == 0;
        let chunk = is_named.then(|| MessageChunk { to, kind, ..MessageChunk::default() });
        self.give_up(self.own, start);
        self.outbox.pop();
        self.outcomes.count_dropped(start.message(), self.has_two_ends());
        let log = self.log(self.own);
        if let Some(hole) = log.entries.back_mut().filter(|it| it.chunk.is_none() && !is_named) {
            let date = since.max(hole.sent_at);
            (hole.span.end, hole.sent_at, hole.date) = (end, date, date);
            (log.end, log.delivered, log.stable) = (end, end, end);
            return self.touch(self.own);
        }
        self.append_own(StoredEntry { chunk, ..StoredEntry::hole(start..end, since, true) });
        self.stabilise(self.own, end);
    }

    /// Gives up messages that have waited too long for a neighbour or an acknowledgement.
    pub(super) fn expire_own_messages(&mut self) {
        let now = self.now;
        let is_alone =
            self.lanes.iter().all(|it| matches!(it.mode, SideMode::End | SideMode::Broken));
        self.outbox.alone_since = is_alone.then(|| self.outbox.alone_since.unwrap_or(now));
        if self.outbox.alone_since.is_some_and(|since| since + ALONE_LINGER <= now) {
            if self.retention.unstable_bytes > 0 {
                let logs: Vec<_> = self.logs.iter().map(|(id, log)| (*id, log.delivered)).collect();
                self.give_up(self.own, self.logs[&self.own].end);
                logs.into_iter().for_each(|(id, delivered)| self.stabilise(id, delivered));
            }
            while let Some(since) = self.outbox.queue.front().map(|it| it.since)
                && since + self.waiting_time() <= now
                && self.may_judge(since)
            {
                self.retire_oldest();
            }
        }
        if self.outbox.progress_at + ABSENCE_MAX <= self.now {
            self.give_up(self.own, self.logs[&self.own].end);
        }
        self.outcomes.expire_questions(self.audience.is_known, now);
    }

    /// Returns how long a message waits for a neighbour. Before the join, no history takes it then.
    fn waiting_time(&self) -> Duration {
        if self.id.is_some() { LINK_DELIVERY_TIMEOUT } else { HISTORY_TIME }
    }

    pub(super) fn outbox_deadlines(&self) -> [Option<LocalTime>; 5] {
        let outbox = &self.outbox;
        let is_in_flight = self.logs[&self.own].unstable_bytes > 0;
        let mut lingers = outbox.queue.iter().map(|message| message.since + ALONE_LINGER);
        let oldest = outbox.alone_since.and(outbox.queue.front());
        let turns = outbox.large.values().map(|message| message.expires_at);
        [
            is_in_flight.then(|| outbox.progress_at + ABSENCE_MAX),
            outbox.alone_since.map(|since| since + ALONE_LINGER),
            oldest.map(|message| message.since + self.waiting_time()),
            outbox.alone_since.and_then(|_| lingers.find(|at| *at > self.now)),
            outbox.queue.front().and_then(|_| turns.filter(|at| *at > self.now).min()),
        ]
    }

    /// Returns the number of messages accepted so far, which marks a flush.
    pub(crate) fn accepted(&self) -> LogLength {
        LogLength(self.logs[&self.own].end.message() + self.outbox.queue.len() as u64)
    }

    /// Returns the number of own messages that are stable.
    pub(crate) fn stable_count(&self) -> LogLength {
        LogLength(self.logs[&self.own].stable.message())
    }

    /// Returns when the last of the first `count` messages was sent, as its addressees are told.
    pub(crate) fn sent_at(&self, LogLength(count): LogLength) -> LocalTime {
        let entry = self.logs[&self.own].entry_at(LogOffset::of_message(count.saturating_sub(1)));
        entry.map_or(self.now, |entry| entry.sent_at)
    }

    /// Returns whether the fate of the first `count` messages is known.
    pub(crate) fn try_flush(&mut self, LogLength(count): LogLength) -> bool {
        let settled = if self.outbox.alone_since.is_some() { self.flush_alone(count) } else { 0 };
        self.outcomes.expire_questions(self.audience.is_known, self.now);
        self.stable_count().0 + settled >= count
            && self.inbox.loopback_bytes == 0
            && !self.is_member_catching_up(count)
            && self.outcomes.try_settle(count)
    }

    /// Returns whether a member that was absent has yet to get the first `count` messages from the
    /// history. A side without a link matters only if no other node has them.
    fn is_member_catching_up(&self, count: u64) -> bool {
        let log = &self.logs[&self.own];
        let lags = |part: Part| match self.lanes[part].mode {
            SideMode::Linked(_) => log.cursors[part].acked.message() < count,
            SideMode::Waiting => {
                self.outbox.shared_until.message() < count || self.outcomes.has_doubt()
            }
            SideMode::Bridged(_) | SideMode::End | SideMode::Broken => false,
        };
        log.entries.iter().any(|entry| entry.chunk.is_some())
            && self.now < self.outbox.progress_at + ABSENCE_MAX
            && (lags(Part::Tail) || lags(Part::Head))
    }

    /// Settles the waiting ones among the first `count` messages, and returns how many of them may
    /// go on waiting for a newcomer, because only absent members are owed them. Those that are
    /// owed to nobody wait briefly, and are dropped so that they do not arrive after the error.
    fn flush_alone(&mut self, count: u64) -> u64 {
        let waiting = count.saturating_sub(self.logs[&self.own].end.message()) as usize;
        let messages = self.outbox.queue.range(..waiting);
        let is_kept = |it: &WaitingMessage| self.claimants(it.since) == Claimants::Absent;
        // An addressed message that is kept raises a question of its own.
        let judged = messages.clone().filter(|it| it.to.is_none() || !is_kept(it));
        let latest = judged.map(|it| it.since).max();
        let staying =
            messages.clone().rev().take_while(|it| it.to.is_none() && is_kept(it)).count();
        let lingers = |it: &WaitingMessage| !is_kept(it) && self.now < it.since + ALONE_LINGER;
        let is_lingering = messages.take(waiting - staying).any(lingers);
        if latest.is_some_and(|latest| !self.may_judge(latest)) || is_lingering {
            return 0;
        }
        (staying..waiting).for_each(|_| self.retire_oldest());
        staying as u64
    }

    /// Gives up all that is unsettled, because the node has ended.
    pub(crate) fn abandon(&mut self) {
        self.outcomes.tally.lost += std::iter::from_fn(|| self.inbox.pop_loopback()).count() as u64;
        while let Some(message) = self.outbox.queue.front() {
            let is_kept = self.claimants(message.since) == Claimants::Absent;
            if is_kept { self.retire_oldest() } else { self.drop_oldest() }
        }
        self.give_up(self.own, self.logs[&self.own].end);
        self.outcomes.expire_questions(self.audience.is_known, LocalTime::MAX);
        self.outcomes.try_settle(u64::MAX);
    }

    /// Returns the losses that no flush has taken, also those of messages outside the log.
    pub(crate) fn losses(&mut self) -> &mut LossTally {
        &mut self.outcomes.tally
    }

    /// Returns the next news of messages that have not met their addressee.
    pub(crate) fn poll_unreached(&mut self) -> Option<NodeEvent> {
        self.outcomes.notices.pop_front()
    }
}
