//! Sliding windows for reliable, ordered delivery over a link that loses, duplicates and reorders
//! datagrams, and a replay window for unreliable messages.
//!
//! The receiver acknowledges cumulatively, with the first sequence number that it lacks. The sender
//! retransmits the oldest unacknowledged message. Both buffers are bounded.

use std::{collections::VecDeque, time::Duration};

use crate::{
    base::clock::Instant,
    client::core::queue::{ReliableMessage, SendQueue},
};

/// Maximum messages in flight, and so the size of the receiver's reorder buffer.
const IN_FLIGHT_MAX: usize = 32;

/// Minimum and maximum retransmission timeout.
const RETRANSMIT_TIMEOUT: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// Decides when the messages of a side's queue are sent and retransmitted.
#[derive(Debug, Default)]
pub(crate) struct SendWindow {
    /// When the oldest message in flight is retransmitted.
    retransmit_at: Option<Instant>,
    retransmits: u32,
}

impl SendWindow {
    /// Handles an acknowledgement of all messages below `next`.
    pub(crate) fn acknowledge(
        &mut self,
        queue: &mut SendQueue,
        next: u32,
        now: Instant,
        round_trip: Duration,
    ) {
        if queue.acknowledge(next, now) {
            let at = now + retransmit_timeout(round_trip, 0);
            self.retransmit_at = (queue.in_flight() > 0).then_some(at);
            self.retransmits = 0;
        }
    }

    /// Returns the messages that are to be sent now, with their numbers.
    pub(crate) fn poll_transmit(
        &mut self,
        queue: &mut SendQueue,
        now: Instant,
        round_trip: Duration,
    ) -> Vec<(u32, ReliableMessage)> {
        let mut due = Vec::new();
        if self.retransmit_at.is_some_and(|at| at <= now) {
            due.extend(queue.oldest().map(|(number, message)| (number, message.clone())));
            self.retransmits += 1;
            self.retransmit_at = Some(now + retransmit_timeout(round_trip, self.retransmits));
        }
        while queue.in_flight() < IN_FLIGHT_MAX
            && let Some((number, message)) = queue.next_unsent()
        {
            due.push((number, message.clone()));
            if queue.in_flight() == 0 {
                self.retransmit_at = Some(now + retransmit_timeout(round_trip, 0));
            }
            queue.mark_sent(now);
        }
        due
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
            self.next = next;
            self.seen = self.seen.checked_shl(by).unwrap_or(0) | 1;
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
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::{
        base::{clock, limits::LINK_DELIVERY_TIMEOUT},
        client::core::queue::{QUEUED_MAX, STALL_TIMEOUT},
    };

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
            to.next = u32::MAX - 40;
            let mut queue = SendQueue::starting_at(to.next);
            (0..100).for_each(|number| queue.push(message(number), None, true, now));
            let (mut flying, mut arrived) = (Vec::new(), Vec::new());
            let mut choices = choices.into_iter();
            while arrived.len() < 100 {
                // When the choices are used up, the line is good: all must arrive.
                let choice = choices.next().unwrap_or(5);
                now += Duration::from_millis(30);
                flying.extend(from.poll_transmit(&mut queue, now, round_trip));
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
                        from.acknowledge(&mut queue, to.next(), now, round_trip);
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
        let mut queue = SendQueue::default();
        (0..3).for_each(|number| queue.push(message(number), None, true, now));
        assert_eq!(SendWindow::default().poll_transmit(&mut queue, now, round_trip).len(), 3);
        queue.acknowledge(1, now);
        queue.restart();
        queue.expire(now + LINK_DELIVERY_TIMEOUT / 2);
        let again = SendWindow::default().poll_transmit(&mut queue, now, round_trip);
        assert_eq!(again, [(0, message(1)), (1, message(2))]);
        assert!(queue.is_stalled(now + STALL_TIMEOUT));
        queue.restart();
        queue.expire(now + LINK_DELIVERY_TIMEOUT);
        assert!(SendWindow::default().poll_transmit(&mut queue, now, round_trip).is_empty());
    }

    #[test]
    fn both_windows_are_bounded() {
        let now = clock::now();
        let mut queue = SendQueue::default();
        for number in 0..2 * QUEUED_MAX as u32 {
            assert_eq!(queue.has_capacity(), number < QUEUED_MAX as u32);
            queue.push(message(number), None, true, now);
        }
        queue.trim();
        assert_eq!(queue.dropped.certain, QUEUED_MAX as u64);
        let sent = SendWindow::default().poll_transmit(&mut queue, now, Duration::ZERO);
        assert_eq!(sent.len(), IN_FLIGHT_MAX);
        assert_eq!(sent[0].1, message(QUEUED_MAX as u32), "the oldest are given up");
        // A neighbour acknowledges what was never sent.
        queue.acknowledge(IN_FLIGHT_MAX as u32 + 1, now);
        assert_eq!(queue.in_flight(), IN_FLIGHT_MAX);
        let mut window = ReceiveWindow::new();
        window.put(IN_FLIGHT_MAX as u32, message(9));
        window.put(u32::MAX, message(9));
        assert!(window.slots.iter().all(Option::is_none));
    }
}
