//! This node's own messages: when they may enter its log, and what became of them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::{
    LaneMode, Multicast,
    log::{ENTRY_OVERHEAD_BYTES, StoredEntry},
    to_millis,
};
use crate::{
    base::{
        ids::MemberId,
        limits::{
            ALONE_LINGER, LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX, LINK_QUEUED_MAX,
            RELIABLE_BYTES_MAX,
        },
    },
    wire::multicast::{MessageChunk, MessageLogId},
};

/// The application may add a message while less than this is waiting.
const QUEUED_BYTES_MAX: usize = 64 * 1024;

/// Without any acknowledgement for this long, the messages in flight count as lost. It exceeds a
/// repair and a stalled reader together, so only a faulty node causes it.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after which the window starts small again.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// A large message without a new chunk for this long no longer holds up others.
const LARGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Own messages that are not known to have reached all their addressees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LossTally {
    /// An addressee has missed them, or may have.
    pub(crate) lost: u64,
    /// They have not met their addressee.
    pub(crate) not_received: u64,
    /// There was no other node.
    pub(crate) alone: u64,
    /// Some were handed to an older neighbour.
    pub(crate) is_unconfirmed: bool,
}

impl LossTally {
    pub(crate) fn add(&mut self, other: Self) {
        self.lost = self.lost.saturating_add(other.lost);
        self.not_received += other.not_received;
        self.alone += other.alone;
        self.is_unconfirmed |= other.is_unconfirmed;
    }
}

#[derive(Debug)]
struct WaitingMessage {
    to: Option<MemberId>,
    bytes: Vec<u8>,
    since: Instant,
}

/// A large message that is on its way.
#[derive(Debug)]
pub(super) struct LargeMessage {
    stamp: u64,
    length: usize,
    expires_at: Instant,
}

/// The sending half of a node.
#[derive(Debug)]
pub(super) struct OwnMessages {
    /// Messages that are not yet wholly in the log.
    queue: VecDeque<WaitingMessage>,
    pub(super) queued_bytes: usize,
    /// Bytes acknowledged since the last pause, by which the window has grown.
    growth: usize,
    /// When an entry last became stable, or the first unstable one was appended.
    progress_at: Instant,
    /// Since when the node has had no neighbour, and expected none.
    alone_since: Option<Instant>,
    pub(super) large: BTreeMap<MessageLogId, LargeMessage>,
    /// The highest stamp seen.
    clock: u64,
    pub(super) tally: LossTally,
    /// The ends of the log's loss report that `tally` has covered.
    counted_lost: u64,
    counted_unconfirmed: u64,
}

impl OwnMessages {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            growth: 0,
            progress_at: now,
            alone_since: None,
            large: BTreeMap::new(),
            clock: 0,
            tally: LossTally::default(),
            counted_lost: 0,
            counted_unconfirmed: 0,
        }
    }

    pub(super) fn handle_stable(&mut self, entry: &StoredEntry, now: Instant) {
        (self.growth, self.progress_at) = (self.growth.saturating_add(entry.cost()), now);
        let is_missing = entry.chunk.as_ref().is_some_and(|it| it.to.is_some() && !it.is_received);
        if is_missing && entry.is_last() && entry.messages().end > self.counted_lost {
            self.tally.not_received += 1;
        }
    }

    fn pop(&mut self) {
        let message = self.queue.pop_front();
        self.queued_bytes -= message.map_or(0, |it| it.bytes.len() + ENTRY_OVERHEAD_BYTES);
    }
}

impl Multicast {
    /// Returns whether the application may send one more message. A node that is alone always may.
    pub(crate) fn has_capacity(&self) -> bool {
        (self.outbox.queued_bytes < QUEUED_BYTES_MAX || self.outbox.alone_since.is_some())
            && self.inbox.loopback_bytes < QUEUED_BYTES_MAX
    }

    /// Accepts a message for one member, or for all.
    pub(crate) fn send(&mut self, to: Option<MemberId>, bytes: Vec<u8>, now: Instant) {
        self.set_time(now);
        if to.is_some() && to == self.id {
            return self.inbox.push_loopback(bytes);
        }
        self.outbox.queued_bytes += bytes.len() + ENTRY_OVERHEAD_BYTES;
        self.outbox.queue.push_back(WaitingMessage { to, bytes, since: now });
        self.admit();
    }

    /// Appends waiting chunks to the own log as far as flow control allows.
    pub(crate) fn admit(&mut self) {
        while self.outbox.alone_since.is_some()
            && self.outbox.queue.len() > 1
            && (self.outbox.queue.len() > LINK_QUEUED_MAX
                || self.outbox.queued_bytes > RELIABLE_BYTES_MAX)
        {
            self.drop_oldest();
        }
        let has_neighbour = self.lanes.iter().any(|lane| lane.mode.has_neighbour());
        while has_neighbour
            && let Some(WaitingMessage { to, bytes, .. }) = self.outbox.queue.front()
            && self.has_window()
            && self.is_own_turn()
        {
            let (to, length, start) = (*to, bytes.len(), self.logs[&self.own].end);
            let is_large = length > self.limits.large_min;
            let stamp = match self.outbox.large.get(&self.own) {
                Some(message) if start.chunk() > 0 => message.stamp,
                Some(_) | None => u64::from(is_large) * (self.outbox.clock + 1),
            };
            // A shared buffer would stay in memory for as long as one of its chunks is history.
            let bytes = bytes[start.span(length)].into();
            let entry = StoredEntry {
                span: start..start.after(length),
                sent_at: self.millis,
                chunk: Some(MessageChunk { to, length, stamp, is_received: false, bytes }),
                is_current: true,
                toward: to
                    .filter(|_| length > LINK_MESSAGE_BYTES_MAX)
                    .and_then(|to| self.side_of(to)),
            };
            if entry.is_last() {
                self.outbox.pop();
            }
            self.append_own(entry);
        }
    }

    fn append_own(&mut self, entry: StoredEntry) {
        let (id, now) = (self.id, self.now);
        let log = self.log(self.own);
        (log.sender, log.delivered) = (id, entry.span.end);
        if log.unstable_bytes == 0 {
            if now >= self.outbox.progress_at + IDLE_TIME {
                self.outbox.growth = 0;
            }
            self.outbox.progress_at = now;
        }
        self.append(self.own, entry);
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
        match entry
            .chunk
            .as_ref()
            .filter(|chunk| chunk.length > self.limits.large_min && !entry.is_last())
        {
            Some(&MessageChunk { stamp, length, .. }) => {
                let expires_at = self.now + LARGE_TIMEOUT;
                self.outbox.clock = self.outbox.clock.max(stamp).min(u64::MAX >> 3);
                self.outbox.large.insert(id, LargeMessage { stamp, length, expires_at });
            }
            None => _ = self.outbox.large.remove(&id),
        }
    }

    /// Drops the oldest waiting message. A hole takes its place, so that a member that gets later
    /// ones learns of it.
    fn drop_oldest(&mut self) {
        let Some(since) = self.outbox.queue.front().map(|message| message.since) else { return };
        let (start, sent_at) = (self.logs[&self.own].end, to_millis(since - self.started_at));
        let end = start.next_message();
        self.give_up(self.own, start);
        self.outbox.pop();
        if self.outbox.counted_lost < end.message() {
            self.outbox.counted_lost = end.message();
            let is_end = self.lanes.iter().all(|lane| lane.mode == LaneMode::End);
            let tally = &mut self.outbox.tally;
            *if is_end { &mut tally.alone } else { &mut tally.lost } += 1;
        }
        let log = self.log(self.own);
        match log.entries.back_mut().filter(|last| last.chunk.is_none()) {
            Some(hole) => {
                (hole.span.end, hole.sent_at) = (end, sent_at);
                (log.end, log.delivered, log.stable) = (end, end, end);
                self.touch(self.own);
            }
            None => {
                self.append_own(StoredEntry::hole(start..end, sent_at, true));
                self.stabilise(self.own, end);
            }
        }
    }

    /// Gives up messages that have waited too long for a neighbour or an acknowledgement.
    pub(super) fn expire_own_messages(&mut self) {
        let now = self.now;
        let is_alone =
            self.lanes.iter().all(|it| matches!(it.mode, LaneMode::End | LaneMode::Broken));
        self.outbox.alone_since = is_alone.then(|| self.outbox.alone_since.unwrap_or(now));
        if self.outbox.alone_since.is_some_and(|since| since + ALONE_LINGER <= now) {
            if self.retention.unstable_bytes > 0 {
                let logs: Vec<_> = self.logs.iter().map(|(id, log)| (*id, log.delivered)).collect();
                self.give_up(self.own, self.logs[&self.own].end);
                logs.into_iter().for_each(|(id, delivered)| self.stabilise(id, delivered));
            }
            while let Some(oldest) = self.outbox.queue.front()
                && oldest.since + LINK_DELIVERY_TIMEOUT <= now
            {
                self.drop_oldest();
            }
        }
        if self.outbox.progress_at + ACK_TIMEOUT <= now {
            self.give_up(self.own, self.logs[&self.own].end);
        }
    }

    pub(super) fn outbox_deadlines(&self) -> [Option<Instant>; 5] {
        let outbox = &self.outbox;
        let is_in_flight = self.logs[&self.own].unstable_bytes > 0;
        let mut lingers = outbox.queue.iter().map(|message| message.since + ALONE_LINGER);
        let turns = outbox.large.values().map(|message| message.expires_at);
        [
            is_in_flight.then(|| outbox.progress_at + ACK_TIMEOUT),
            outbox.alone_since.map(|since| since + ALONE_LINGER),
            outbox.alone_since.and(outbox.queue.front()).map(|it| it.since + LINK_DELIVERY_TIMEOUT),
            outbox.alone_since.and_then(|_| lingers.find(|at| *at > self.now)),
            outbox.queue.front().and_then(|_| turns.filter(|at| *at > self.now).min()),
        ]
    }

    /// Adds the news in the own log's loss report to the tally.
    pub(super) fn count_reported_losses(&mut self) {
        let (log, outbox) = (&self.logs[&self.own], &mut self.outbox);
        let end = log.loss.lost.end.min(log.end.message() + 1);
        outbox.tally.lost += end.saturating_sub(log.loss.lost.start.max(outbox.counted_lost));
        outbox.counted_lost = outbox.counted_lost.max(end);
        outbox.tally.is_unconfirmed |= log.loss.unconfirmed > outbox.counted_unconfirmed;
        outbox.counted_unconfirmed = log.loss.unconfirmed;
    }

    /// Returns the number of messages accepted so far, which marks a flush.
    pub(crate) fn accepted(&self) -> u64 {
        self.logs[&self.own].end.message() + self.outbox.queue.len() as u64
    }

    /// Returns whether the fate of the first `count` messages is known. A node that is alone waits
    /// briefly for a newcomer, and then drops them, so that they do not arrive after the error.
    pub(crate) fn try_flush(&mut self, count: u64) -> bool {
        let waiting = count.saturating_sub(self.logs[&self.own].end.message()) as usize;
        if self.outbox.alone_since.is_some()
            && let Some(newest) = waiting.checked_sub(1).map(|at| &self.outbox.queue[at])
            && newest.since + ALONE_LINGER <= self.now
        {
            (0..waiting).for_each(|_| self.drop_oldest());
        }
        self.logs[&self.own].stable.message() >= count
    }

    /// Gives up all that is unsettled, because the node has ended.
    pub(crate) fn abandon(&mut self) {
        while !self.outbox.queue.is_empty() {
            self.drop_oldest();
        }
        self.give_up(self.own, self.logs[&self.own].end);
    }

    /// Returns the losses since the last call.
    pub(crate) fn take_losses(&mut self) -> LossTally {
        std::mem::take(&mut self.outbox.tally)
    }
}
