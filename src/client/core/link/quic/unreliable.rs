//! The queue of unreliable messages that wait for the congestion controller.
//!
//! The library's own queue is bounded only in bytes, and has strict priority over streams. Under
//! overload its messages would grow stale, and reliable messages and acknowledgements would starve.
//! So messages wait here, and the library gets a few at a time.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use noq_proto::{Connection, congestion::Controller as _};

use super::congestion::{PACKET_BYTES_MAX, SharedController};
use crate::base::clock::Instant;

/// A message that has waited this long is dropped.
const AGE_MAX: Duration = Duration::from_millis(100);

/// A message that has waited this long for the congestion window may exceed it.
const OVERTAKE_AFTER: Duration = Duration::from_millis(25);

/// Beyond this many messages, the oldest is dropped.
const QUEUED_MAX: usize = 2048;

/// While there is a backlog, streams get one transmission at this interval.
const STREAM_TURN_INTERVAL: Duration = Duration::from_millis(10);

/// The most that the library gets at once, and what each message counts beside its length.
const BATCH_BYTES_MAX: u64 = 56 * 1024;
const ENTRY_BYTES: u64 = 32;

/// The size of the library's queue, which holds any batch.
pub(super) const SEND_BUFFER_BYTES: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(super) struct UnreliableQueue {
    queue: VecDeque<(Instant, Bytes)>,
    /// The free space of the library's queue when it is empty.
    capacity: usize,
    /// When streams are next served, while there is a backlog.
    stream_turn_at: Option<Instant>,
    is_stream_turn: bool,
}

impl UnreliableQueue {
    pub(super) fn push(&mut self, datagram: Bytes, now: Instant) {
        if self.queue.len() == QUEUED_MAX {
            self.queue.pop_front();
        }
        self.queue.push_back((now, datagram));
    }

    /// Hands the library its next batch, if it has sent the last one. A batch is a small part of
    /// the congestion window, so that it leaves well within a round trip.
    pub(super) fn feed(
        &mut self,
        connection: &mut Connection,
        controller: &SharedController,
        now: Instant,
    ) {
        while self.queue.pop_front_if(|(since, _)| now >= *since + AGE_MAX).is_some() {}
        let space = connection.datagrams().send_buffer_space();
        self.capacity = self.capacity.max(space);
        let packet = u64::from(PACKET_BYTES_MAX);
        let is_overdue =
            self.queue.front().is_some_and(|(since, _)| now >= *since + OVERTAKE_AFTER);
        if is_overdue && self.holds_at_most(4 * packet) && controller.try_overtake() {
            let room = packet.saturating_sub((self.capacity - space) as u64);
            return self.hand_over(connection, room);
        }
        if space < self.capacity || self.is_stream_turn {
            return;
        }
        if self.holds_at_most(packet / 2) {
            // Streams need no turn, because they get the rest of the packet.
            self.stream_turn_at = None;
            return self.hand_over(connection, packet);
        }
        if now >= *self.stream_turn_at.get_or_insert(now + STREAM_TURN_INTERVAL) {
            // The PING ensures that there is a transmission to end the turn, if streams are idle.
            connection.ping();
            self.is_stream_turn = true;
            self.stream_turn_at = None;
            return;
        }
        self.hand_over(connection, (controller.window() / 8).clamp(1, BATCH_BYTES_MAX));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn holds_at_most(&self, bytes: u64) -> bool {
        let mut sizes = self.queue.iter().map(|(_, datagram)| datagram.len() as u64 + ENTRY_BYTES);
        sizes.try_fold(bytes, u64::checked_sub).is_some()
    }

    /// Passes messages to the library until they have used up `budget` bytes.
    fn hand_over(&mut self, connection: &mut Connection, mut budget: u64) {
        while budget > 0
            && let Some((_, datagram)) = self.queue.pop_front()
        {
            budget = budget.saturating_sub(datagram.len() as u64 + ENTRY_BYTES);
            // This fails only if the peer refuses datagrams of this size, which counts as loss.
            let _ = connection.datagrams().send(datagram, true);
        }
    }

    /// Notes that the connection has transmitted.
    pub(super) fn handle_transmitted(&mut self) {
        self.is_stream_turn = false;
    }
}
