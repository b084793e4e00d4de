//! Sliding windows for reliable, ordered delivery over a link that loses, duplicates and reorders
//! datagrams, and a replay window for unreliable messages.
//!
//! The receiver acknowledges cumulatively, with the first sequence number that it lacks. The sender
//! retransmits the oldest unacknowledged message. Both buffers are bounded.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{base::limits::LINK_DELIVERY_TIMEOUT, wire::link::BroadcastId};

/// Maximum messages in flight, and so the size of the receiver's reorder buffer.
const IN_FLIGHT_MAX: usize = 32;

/// Capacity of one side's send queue.
const QUEUED_MAX: usize = 128;

/// A neighbour that sends hellos but acknowledges nothing for this long is dropped, because it
/// blocks the chain.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Minimum and maximum retransmission timeout.
const RETRANSMIT_TIMEOUT: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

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
pub(crate) struct SendWindow {
    queue: VecDeque<QueuedMessage>,
    /// The position of the next message.
    end: u64,
    pub(crate) dropped: DropCounts,
    /// The sequence number of the first queued message.
    first: u32,
    /// The number of messages in flight to the current neighbour.
    sent: usize,
    /// When the oldest message in flight is retransmitted.
    retransmit_at: Option<Instant>,
    retransmits: u32,
    /// When the neighbour last acknowledged something new, or had nothing to acknowledge.
    progress_at: Option<Instant>,
}

impl SendWindow {
    /// Returns whether one more message may wait.
    pub(crate) fn has_capacity(&self) -> bool {
        self.queue.len() < QUEUED_MAX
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

    /// Handles an acknowledgement of all messages below `next`.
    pub(crate) fn acknowledge(&mut self, next: u32, now: Instant, round_trip: Duration) {
        // Sequence numbers wrap at 2³², so compare by distance.
        let count = next.wrapping_sub(self.first) as usize;
        if count == 0 || count > self.sent {
            return;
        }
        for receipt in self.queue.drain(..count).filter_map(|it| it.receipt) {
            receipt.store(true, Ordering::Relaxed);
        }
        (self.first, self.sent, self.retransmits) = (next, self.sent - count, 0);
        self.progress_at = Some(now);
        self.retransmit_at = (self.sent > 0).then(|| now + retransmit_timeout(round_trip, 0));
    }

    /// Returns the messages that are to be sent now, with their numbers.
    pub(crate) fn poll_transmit(
        &mut self,
        now: Instant,
        round_trip: Duration,
    ) -> Vec<(u32, ReliableMessage)> {
        let mut due = Vec::new();
        if self.retransmit_at.is_some_and(|at| at <= now) {
            due.extend(self.queue.front().map(|front| (self.first, front.message.clone())));
            self.retransmits += 1;
            self.retransmit_at = Some(now + retransmit_timeout(round_trip, self.retransmits));
        }
        while self.sent < self.queue.len().min(IN_FLIGHT_MAX) {
            if self.sent == 0 {
                (self.progress_at, self.retransmit_at) =
                    (Some(now), Some(now + retransmit_timeout(round_trip, 0)));
            }
            let number = self.first.wrapping_add(self.sent as u32);
            due.push((number, self.queue[self.sent].message.clone()));
            self.sent += 1;
        }
        due
    }

    /// Returns whether the neighbour has acknowledged nothing for too long.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let waits = self.progress_at.filter(|_| self.sent > 0);
        waits.is_some_and(|since| now.duration_since(since) >= STALL_TIMEOUT)
    }

    /// Returns the retransmission deadline.
    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.retransmit_at
    }
}

/// Returns the retransmission timeout, which backs off so that a congested path can recover.
fn retransmit_timeout(round_trip: Duration, retransmits: u32) -> Duration {
    let [min, max] = RETRANSMIT_TIMEOUT;
    (round_trip * 2).max(min).saturating_mul(1 << retransmits.min(8)).min(max)
}

/// The reorder buffer for a neighbour's reliable messages.
#[derive(Debug)]
pub(crate) struct ReceiveWindow {
    /// The sequence number of the first slot, which is the next to deliver.
    next: u32,
    slots: VecDeque<Option<ReliableMessage>>,
}

impl ReceiveWindow {
    pub(crate) fn new() -> Self {
        Self { next: 0, slots: VecDeque::from(vec![None; IN_FLIGHT_MAX]) }
    }

    /// Returns the number that an acknowledgement names.
    pub(crate) fn next(&self) -> u32 {
        self.next
    }

    /// Buffers a message, unless it is a duplicate or outside the window. Returns whether it is
    /// new.
    pub(crate) fn put(&mut self, number: u32, message: ReliableMessage) -> bool {
        let slot = number.wrapping_sub(self.next) as usize;
        let slot = self.slots.get_mut(slot).filter(|slot| slot.is_none());
        slot.map(|slot| *slot = Some(message)).is_some()
    }

    /// Takes the next message in order if it is there and `may_pass`.
    pub(crate) fn take(
        &mut self,
        may_pass: impl FnOnce(&ReliableMessage) -> bool,
    ) -> Option<ReliableMessage> {
        let message = self.slots.front_mut()?.take_if(|message| may_pass(message))?;
        self.slots.rotate_left(1);
        self.next = self.next.wrapping_add(1);
        Some(message)
    }
}

/// Replay protection for unreliable messages: accepts each number once, and none that is 64 or more
/// behind the highest (RFC 4303, 3.4.3).
#[derive(Debug, Default)]
pub(crate) struct ReplayWindow {
    /// The number above the highest.
    next: u64,
    /// The lowest bit is for the highest number, the next one for the number below.
    seen: u64,
}

impl ReplayWindow {
    /// Returns whether a number is new, and remembers it.
    pub(crate) fn take(&mut self, number: u64) -> bool {
        let next = number.saturating_add(1);
        if next > self.next {
            let by = u32::try_from(next - self.next).unwrap_or(u32::MAX);
            (self.next, self.seen) = (next, self.seen.checked_shl(by).unwrap_or(0) | 1);
            return true;
        }
        let behind = u32::try_from(self.next - next).unwrap_or(u32::MAX);
        let bit = 1_u64.checked_shl(behind).unwrap_or(0);
        let is_new = bit & !self.seen != 0;
        self.seen |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::clock;

    fn message(number: u32) -> ReliableMessage {
        ReliableMessage { broadcast: None, bytes: Arc::from(&number.to_be_bytes()[..]) }
    }

    proptest! {
        /// Datagrams and acknowledgements are lost, doubled and reordered as the choices say, and
        /// numbers pass their largest one.
        #[test]
        fn messages_arrive_once_and_in_order(choices in prop::collection::vec(0_u8..6, 400)) {
            let round_trip = Duration::from_millis(20);
            let mut now = clock::now();
            let (mut from, mut to) = (SendWindow::default(), ReceiveWindow::new());
            (from.first, to.next) = (u32::MAX - 40, u32::MAX - 40);
            (0..100).for_each(|number| from.push(message(number), None, true, now));
            let (mut flying, mut arrived) = (Vec::new(), Vec::new());
            let mut choices = choices.into_iter();
            while arrived.len() < 100 {
                // When the choices are used up, the line is good: all must arrive.
                let choice = choices.next().unwrap_or(5);
                now += Duration::from_millis(30);
                flying.extend(from.poll_transmit(now, round_trip));
                match choice {
                    0 => _ = flying.pop(),
                    1 => flying.reverse(),
                    2 => flying.extend(flying.clone().into_iter().take(3)),
                    _ => {}
                }
                let count = flying.len().div_ceil(2);
                for (number, message) in flying.drain(..count) {
                    to.put(number, message);
                    arrived.extend(std::iter::from_fn(|| to.take(|_| true)));
                    if choice > 2 {
                        from.acknowledge(to.next(), now, round_trip);
                    }
                }
            }
            prop_assert_eq!(arrived, (0..100).map(message).collect::<Vec<_>>());
        }
    }

    proptest! {
        #[test]
        fn a_number_counts_once(numbers in prop::collection::vec(0_u64..200, 0..300)) {
            let (mut window, mut seen) = (ReplayWindow::default(), Vec::new());
            for number in numbers {
                let highest = seen.iter().max().copied().unwrap_or(0);
                let is_new = !seen.contains(&number) && number + 64 > highest;
                prop_assert_eq!(window.take(number), is_new, "{} after {:?}", number, seen);
                seen.push(number);
            }
            prop_assert!(window.take(u64::MAX - 1) && !window.take(u64::MAX - 1));
        }
    }

    #[test]
    fn what_a_lost_neighbour_did_not_take_waits_for_the_next_for_a_while() {
        let (now, round_trip) = (clock::now(), Duration::ZERO);
        let mut window = SendWindow::default();
        (0..3).for_each(|number| window.push(message(number), None, true, now));
        assert_eq!(window.poll_transmit(now, round_trip).len(), 3);
        window.acknowledge(1, now, round_trip);
        window.restart();
        window.expire(now + LINK_DELIVERY_TIMEOUT / 2);
        let again = window.poll_transmit(now, round_trip);
        assert_eq!(again, [(0, message(1)), (1, message(2))]);
        assert!(window.is_stalled(now + STALL_TIMEOUT));
        window.restart();
        window.expire(now + LINK_DELIVERY_TIMEOUT);
        assert!(window.poll_transmit(now, round_trip).is_empty());
    }

    #[test]
    fn both_windows_are_bounded() {
        let now = clock::now();
        let mut window = SendWindow::default();
        for number in 0..2 * QUEUED_MAX as u32 {
            assert_eq!(window.has_capacity(), number < QUEUED_MAX as u32);
            window.push(message(number), None, true, now);
        }
        window.trim();
        assert_eq!(window.dropped.certain, QUEUED_MAX as u64);
        let sent = window.poll_transmit(now, Duration::ZERO);
        assert_eq!(sent.len(), IN_FLIGHT_MAX);
        assert_eq!(sent[0].1, message(QUEUED_MAX as u32), "the oldest are given up");
        // A neighbour acknowledges what was never sent.
        window.acknowledge(IN_FLIGHT_MAX as u32 + 1, now, Duration::ZERO);
        assert_eq!(window.sent, IN_FLIGHT_MAX);
        let mut window = ReceiveWindow::new();
        window.put(IN_FLIGHT_MAX as u32, message(9));
        window.put(u32::MAX, message(9));
        assert!(window.slots.iter().all(Option::is_none));
    }
}
