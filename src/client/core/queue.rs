//! The send queue of one side. It keeps each reliable message until a neighbour has accepted it,
//! whatever protocol the link speaks, and passes the rest on to the next neighbour.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crate::{
    base::{
        clock::Instant,
        limits::{LINK_DELIVERY_TIMEOUT, LINK_QUEUED_MAX},
    },
    wire::link::BroadcastId,
};

/// Capacity of the queue, unless a fast link needs more.
pub(crate) const QUEUED_MAX: usize = LINK_QUEUED_MAX;

/// A neighbour that is alive but accepts nothing for this long is dropped, because it blocks the
/// chain.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A reliable message, with its id if it is a broadcast.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReliableMessage {
    pub(crate) broadcast: Option<BroadcastId>,
    pub(crate) bytes: Arc<[u8]>,
}

/// Shared by the two copies of a node's own broadcast: whether any neighbour has acknowledged it.
pub(crate) type DeliveryReceipt = Arc<AtomicBool>;

#[derive(Debug)]
struct QueuedMessage {
    message: ReliableMessage,
    since: Instant,
    /// Counts all messages of this side, across neighbours.
    position: u64,
    /// False for a broadcast at an end of the chain, which is only kept for a newcomer.
    has_addressee: bool,
    receipt: Option<DeliveryReceipt>,
}

impl QueuedMessage {
    fn has_reached_nobody(&self) -> bool {
        self.receipt.as_ref().is_some_and(|receipt| !receipt.load(Ordering::Relaxed))
    }
}

/// Dropped messages that are to be reported.
#[derive(Debug, Default)]
pub(crate) struct DropCounts {
    /// Messages for the neighbour, and own broadcasts that reached no node at all.
    pub(crate) certain: u64,
    /// Other broadcasts, which are only missed if the chain goes on at this side.
    pub(crate) broadcasts: u64,
}

impl DropCounts {
    fn add(&mut self, queued: &QueuedMessage) {
        let is_last_copy = queued.receipt.as_ref().is_some_and(|it| Arc::strong_count(it) == 1);
        if queued.message.broadcast.is_none() || is_last_copy && queued.has_reached_nobody() {
            self.certain += 1;
        } else {
            self.broadcasts += u64::from(queued.has_addressee);
        }
    }
}

/// One side's unacknowledged messages. If the neighbour is lost, they are kept for the next one.
#[derive(Debug, Default)]
pub(crate) struct SendQueue {
    queue: VecDeque<QueuedMessage>,
    /// The position of the next message.
    end: u64,
    pub(crate) dropped: DropCounts,
    /// The sequence number of the first queued message.
    first: u32,
    /// The number of messages in flight to the current neighbour.
    sent: usize,
    /// Room beyond [`QUEUED_MAX`] for the current link.
    extra_capacity: usize,
    /// When the neighbour last acknowledged something new, or had nothing to acknowledge.
    progress_at: Option<Instant>,
}

impl SendQueue {
    /// Returns whether one more message may wait.
    pub(crate) fn has_capacity(&self) -> bool {
        self.queue.len() < QUEUED_MAX + self.extra_capacity
    }

    /// Lets the queue hold at least this many messages, until the link ends.
    pub(crate) fn set_capacity(&mut self, messages: usize) {
        self.extra_capacity = messages.saturating_sub(QUEUED_MAX);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Queues a message. The caller bounds the queue, by [`Self::has_capacity`] or [`Self::trim`].
    pub(crate) fn push(
        &mut self,
        message: ReliableMessage,
        receipt: Option<DeliveryReceipt>,
        has_addressee: bool,
        since: Instant,
    ) {
        let position = self.end;
        self.queue.push_back(QueuedMessage { message, since, position, has_addressee, receipt });
        self.end += 1;
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns whether a message before this position has yet to reach its addressee.
    pub(crate) fn is_pending(&self, end: u64) -> bool {
        self.queue.iter().take_while(|it| it.position < end).any(|it| it.has_addressee)
    }

    /// Returns when the newest own broadcast before this position that has reached no node was
    /// queued.
    pub(crate) fn unreceived_since(&self, end: u64) -> Option<Instant> {
        let newest = self.queue.iter().rfind(|it| it.position < end && it.has_reached_nobody());
        newest.map(|it| it.since)
    }

    /// Returns whether any message before this position is unacknowledged.
    pub(crate) fn holds(&self, end: u64) -> bool {
        self.queue.front().is_some_and(|front| front.position < end)
    }

    /// Notes that the chain ends here, so no node misses the broadcasts.
    pub(crate) fn release_broadcasts(&mut self) {
        self.queue.iter_mut().for_each(|it| it.has_addressee = it.message.broadcast.is_none());
        self.dropped.broadcasts = 0;
    }

    /// Resets the sequence numbers for a new link. Queued messages are kept.
    pub(crate) fn restart(&mut self) {
        let Self { queue, end, dropped, .. } = std::mem::take(self);
        *self = Self { queue, end, dropped, ..Self::default() };
    }

    /// Returns when the oldest message has waited too long for a neighbour.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.queue.front().map(|front| front.since + LINK_DELIVERY_TIMEOUT)
    }

    /// Drops messages that have waited too long for a neighbour.
    pub(crate) fn expire(&mut self, now: Instant) {
        while self.expires_at().is_some_and(|at| at <= now) {
            self.drop_oldest();
        }
    }

    /// Drops the oldest messages of an overfull queue.
    pub(crate) fn trim(&mut self) {
        while self.queue.len() > QUEUED_MAX {
            self.drop_oldest();
        }
    }

    /// Drops the pending messages before a position.
    pub(crate) fn abandon(&mut self, end: u64) {
        while self.is_pending(end) || self.unreceived_since(end).is_some() {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        assert!(self.sent == 0, "a message in flight has a number, which must not be reused");
        if let Some(oldest) = self.queue.pop_front() {
            self.dropped.add(&oldest);
        }
    }

    /// Handles an acknowledgement of all messages below `next`. Returns whether it is new.
    pub(crate) fn acknowledge(&mut self, next: u32, now: Instant) -> bool {
        // Sequence numbers wrap at 2³², so compare by distance.
        let count = next.wrapping_sub(self.first) as usize;
        if count == 0 || count > self.sent {
            return false;
        }
        for receipt in self.queue.drain(..count).filter_map(|it| it.receipt) {
            receipt.store(true, Ordering::Relaxed);
        }
        self.first = next;
        self.sent -= count;
        self.progress_at = Some(now);
        true
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.sent
    }

    /// Returns the oldest unacknowledged message, with its number.
    pub(crate) fn oldest(&self) -> Option<(u32, &ReliableMessage)> {
        Some((self.first, &self.queue.front()?.message))
    }

    /// Returns the next message that this link has not sent, with its number.
    pub(crate) fn next_unsent(&self) -> Option<(u32, &ReliableMessage)> {
        Some((self.first.wrapping_add(self.sent as u32), &self.queue.get(self.sent)?.message))
    }

    /// Records that [`Self::next_unsent`] is in flight.
    pub(crate) fn mark_sent(&mut self, now: Instant) {
        if self.sent == 0 {
            self.progress_at = Some(now);
        }
        self.sent += 1;
    }

    /// Returns an empty queue whose first message gets this number.
    #[cfg(test)]
    pub(crate) fn starting_at(first: u32) -> Self {
        Self { first, ..Self::default() }
    }

    /// Returns whether the neighbour has acknowledged nothing for too long.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let waits = self.progress_at.filter(|_| self.sent > 0);
        waits.is_some_and(|since| now.duration_since(since) >= STALL_TIMEOUT)
    }
}
