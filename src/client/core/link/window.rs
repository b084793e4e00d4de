//! Messages that arrive once and in order, over a link that loses, doubles and reorders: each has
//! a number, the receiver acknowledges the first number that it still misses, and the sender
//! repeats the oldest message that is not acknowledged. Both ends hold a bounded number.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use crate::{base::limits::LINK_DELIVERY_TIMEOUT, wire::link::Cast};

/// Messages on their way at one time; what the receiver may have to hold while one is missing.
const ON_THE_WAY_MAX: usize = 32;

/// Messages that wait on one side; more are not taken from the application.
const WAITING_MAX: usize = 128;

/// A neighbour that says hello and acknowledges nothing for this long holds up the chain.
const STUCK_AFTER: Duration = Duration::from_secs(10);

/// Shortest and longest time before a message is repeated.
const REPEAT: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// A message and, if it is for the whole chain, its mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parcel {
    pub(crate) cast: Option<Cast>,
    pub(crate) bytes: Arc<[u8]>,
}

/// Shared by the two copies of a node's own broadcast: whether any neighbour has acknowledged it.
pub(crate) type DeliveryReceipt = Arc<AtomicBool>;

#[derive(Debug)]
struct QueuedParcel {
    parcel: Parcel,
    since: Instant,
    /// Counts all messages of this side, across neighbours.
    position: u64,
    /// False for a broadcast at an end of the chain, which is only kept for a newcomer.
    has_addressee: bool,
    receipt: Option<DeliveryReceipt>,
}

impl QueuedParcel {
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
    fn add(&mut self, queued: &QueuedParcel) {
        let is_last_copy = queued.receipt.as_ref().is_some_and(|it| Arc::strong_count(it) == 1);
        if queued.parcel.cast.is_none() || is_last_copy && queued.has_reached_nobody() {
            self.certain += 1;
        } else {
            self.broadcasts += u64::from(queued.has_addressee);
        }
    }
}

/// The messages for one neighbour that it has not acknowledged yet. When it is lost they wait for
/// the next one on this side.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    waiting: VecDeque<QueuedParcel>,
    /// The position of the next message.
    end: u64,
    pub(crate) dropped: DropCounts,
    /// The number of the front.
    first: u32,
    /// The length of the part that was sent to the present neighbour.
    sent: usize,
    /// When the front is sent again, while it is on its way.
    repeat_at: Option<Instant>,
    repeats: u32,
    /// When the neighbour last acknowledged something new, or had nothing to acknowledge.
    moved_at: Option<Instant>,
}

impl SendWindow {
    /// Returns whether one more message may wait.
    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < WAITING_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a message. The caller bounds the queue, by [`Self::has_room`] or [`Self::trim`].
    pub(crate) fn push(
        &mut self,
        parcel: Parcel,
        receipt: Option<DeliveryReceipt>,
        has_addressee: bool,
        since: Instant,
    ) {
        let position = self.end;
        self.waiting.push_back(QueuedParcel { parcel, since, position, has_addressee, receipt });
        self.end += 1;
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns whether a message before this position has yet to reach its addressee.
    pub(crate) fn is_pending(&self, end: u64) -> bool {
        self.waiting.iter().take_while(|it| it.position < end).any(|it| it.has_addressee)
    }

    /// Returns when the newest own broadcast before this position that has reached no node was
    /// queued.
    pub(crate) fn unreceived_since(&self, end: u64) -> Option<Instant> {
        let newest = self.waiting.iter().rfind(|it| it.position < end && it.has_reached_nobody());
        newest.map(|it| it.since)
    }

    /// Returns whether any message before this position is unacknowledged.
    pub(crate) fn holds(&self, end: u64) -> bool {
        self.waiting.front().is_some_and(|front| front.position < end)
    }

    /// Notes that the chain ends here, so no node misses the broadcasts.
    pub(crate) fn release_broadcasts(&mut self) {
        self.waiting.iter_mut().for_each(|it| it.has_addressee = it.parcel.cast.is_none());
        self.dropped.broadcasts = 0;
    }

    /// Begins with a new neighbour, or with none: nothing is on its way.
    pub(crate) fn restart(&mut self) {
        let Self { waiting, end, dropped, .. } = std::mem::take(self);
        *self = Self { waiting, end, dropped, ..Self::default() };
    }

    /// Returns when the oldest message has waited too long for a neighbour.
    pub(crate) fn expires_at(&self) -> Option<Instant> {
        self.waiting.front().map(|front| front.since + LINK_DELIVERY_TIMEOUT)
    }

    /// Gives up messages that have waited too long for a neighbour.
    pub(crate) fn expire(&mut self, now: Instant) {
        while self.expires_at().is_some_and(|at| at <= now) {
            self.drop_oldest();
        }
    }

    /// Drops the oldest messages of an overfull queue.
    pub(crate) fn trim(&mut self) {
        while self.waiting.len() > WAITING_MAX {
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
        if let Some(oldest) = self.waiting.pop_front() {
            self.dropped.add(&oldest);
        }
    }

    /// Hears that all messages below `next` have arrived.
    pub(crate) fn acknowledge(&mut self, next: u32, now: Instant, round_trip: Duration) {
        // Numbers begin again after 2³² messages, so the distance counts, not the size.
        let count = next.wrapping_sub(self.first) as usize;
        if count == 0 || count > self.sent {
            return;
        }
        for receipt in self.waiting.drain(..count).filter_map(|it| it.receipt) {
            receipt.store(true, Ordering::Relaxed);
        }
        (self.first, self.sent, self.repeats) = (next, self.sent - count, 0);
        self.moved_at = Some(now);
        self.repeat_at = (self.sent > 0).then(|| now + pause(round_trip, 0));
    }

    /// Returns the messages that are to be sent now, with their numbers.
    pub(crate) fn due(&mut self, now: Instant, round_trip: Duration) -> Vec<(u32, Parcel)> {
        let mut due = Vec::new();
        if self.repeat_at.is_some_and(|at| at <= now) {
            due.extend(self.waiting.front().map(|front| (self.first, front.parcel.clone())));
            self.repeats += 1;
            self.repeat_at = Some(now + pause(round_trip, self.repeats));
        }
        while self.sent < self.waiting.len().min(ON_THE_WAY_MAX) {
            if self.sent == 0 {
                (self.moved_at, self.repeat_at) = (Some(now), Some(now + pause(round_trip, 0)));
            }
            let number = self.first.wrapping_add(self.sent as u32);
            due.push((number, self.waiting[self.sent].parcel.clone()));
            self.sent += 1;
        }
        due
    }

    /// Returns whether the neighbour has acknowledged nothing for too long.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        let waits = self.moved_at.filter(|_| self.sent > 0);
        waits.is_some_and(|since| now.duration_since(since) >= STUCK_AFTER)
    }

    /// Returns when there will be something to repeat.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        self.repeat_at
    }
}

/// Returns the wait before a message is repeated: it doubles, so that a full line recovers.
fn pause(round_trip: Duration, repeats: u32) -> Duration {
    let [least, most] = REPEAT;
    (round_trip * 2).max(least).saturating_mul(1 << repeats.min(8)).min(most)
}

/// The messages of one neighbour that came before an earlier one did.
#[derive(Debug)]
pub(crate) struct ReceiveWindow {
    /// The number of the first place, which is the next message in order.
    next: u32,
    places: VecDeque<Option<Parcel>>,
}

impl ReceiveWindow {
    pub(crate) fn new() -> Self {
        Self { next: 0, places: VecDeque::from(vec![None; ON_THE_WAY_MAX]) }
    }

    /// Returns the number that an acknowledgement names.
    pub(crate) fn next(&self) -> u32 {
        self.next
    }

    /// Keeps a message, unless it came before or is not to be sent yet. Returns whether it is new.
    pub(crate) fn put(&mut self, number: u32, parcel: Parcel) -> bool {
        let place = number.wrapping_sub(self.next) as usize;
        let place = self.places.get_mut(place).filter(|place| place.is_none());
        place.map(|place| *place = Some(parcel)).is_some()
    }

    /// Takes the next message in order if it is there and `may_pass`.
    pub(crate) fn take(&mut self, may_pass: impl FnOnce(&Parcel) -> bool) -> Option<Parcel> {
        let parcel = self.places.front_mut()?.take_if(|parcel| may_pass(parcel))?;
        self.places.rotate_left(1);
        self.next = self.next.wrapping_add(1);
        Some(parcel)
    }
}

/// The numbers of a neighbour's messages that may be lost: each counts once, and none that is 64 or
/// more behind the highest (RFC 4303, 3.4.3).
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

    fn parcel(number: u32) -> Parcel {
        Parcel { cast: None, bytes: Arc::from(&number.to_be_bytes()[..]) }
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
            (0..100).for_each(|number| from.push(parcel(number), None, true, now));
            let (mut flying, mut arrived) = (Vec::new(), Vec::new());
            let mut choices = choices.into_iter();
            while arrived.len() < 100 {
                // When the choices are used up, the line is good: all must arrive.
                let choice = choices.next().unwrap_or(5);
                now += Duration::from_millis(30);
                flying.extend(from.due(now, round_trip));
                match choice {
                    0 => _ = flying.pop(),
                    1 => flying.reverse(),
                    2 => flying.extend(flying.clone().into_iter().take(3)),
                    _ => {}
                }
                let count = flying.len().div_ceil(2);
                for (number, parcel) in flying.drain(..count) {
                    to.put(number, parcel);
                    arrived.extend(std::iter::from_fn(|| to.take(|_| true)));
                    if choice > 2 {
                        from.acknowledge(to.next(), now, round_trip);
                    }
                }
            }
            prop_assert_eq!(arrived, (0..100).map(parcel).collect::<Vec<_>>());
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
        (0..3).for_each(|number| window.push(parcel(number), None, true, now));
        assert_eq!(window.due(now, round_trip).len(), 3);
        window.acknowledge(1, now, round_trip);
        window.restart();
        window.expire(now + LINK_DELIVERY_TIMEOUT / 2);
        let again = window.due(now, round_trip);
        assert_eq!(again, [(0, parcel(1)), (1, parcel(2))]);
        assert!(window.is_stuck(now + STUCK_AFTER));
        window.restart();
        window.expire(now + LINK_DELIVERY_TIMEOUT);
        assert!(window.due(now, round_trip).is_empty());
    }

    #[test]
    fn both_windows_are_bounded() {
        let now = clock::now();
        let mut window = SendWindow::default();
        for number in 0..2 * WAITING_MAX as u32 {
            assert_eq!(window.has_room(), number < WAITING_MAX as u32);
            window.push(parcel(number), None, true, now);
        }
        window.trim();
        assert_eq!(window.dropped.certain, WAITING_MAX as u64);
        let sent = window.due(now, Duration::ZERO);
        assert_eq!(sent.len(), ON_THE_WAY_MAX);
        assert_eq!(sent[0].1, parcel(WAITING_MAX as u32), "the oldest are given up");
        // A neighbour acknowledges what was never sent.
        window.acknowledge(ON_THE_WAY_MAX as u32 + 1, now, Duration::ZERO);
        assert_eq!(window.sent, ON_THE_WAY_MAX);
        let mut window = ReceiveWindow::new();
        window.put(ON_THE_WAY_MAX as u32, parcel(9));
        window.put(u32::MAX, parcel(9));
        assert!(window.places.iter().all(Option::is_none));
    }
}
