//! The messages for the neighbour on one side. Each is kept until a neighbour has acknowledged it,
//! so the next neighbour gets the messages that the previous neighbour did not.

use std::{collections::VecDeque, time::Duration};

use crate::base::{
    clock::Instant,
    limits::{LINK_DELIVERY_TIMEOUT, LINK_MESSAGE_BYTES_MAX, LINK_QUEUED_MAX},
};

/// The most messages that the queue holds on a fast link.
const FAST_QUEUED_MAX: usize = 8192;

/// A neighbour that is alive but accepts nothing for this long loses its link.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// What a queue knows of its current link.
#[derive(Debug, Default)]
struct LinkProgress {
    /// How many messages the neighbour has acknowledged, modulo 2³².
    acked: u32,
    in_flight: usize,
    /// The capacity that keeps the link busy.
    capacity: usize,
    /// When the neighbour last acknowledged something new, or had nothing to acknowledge.
    progress_at: Option<Instant>,
}

/// One side's unacknowledged messages.
#[derive(Debug, Default)]
pub(in super::super) struct SendQueue {
    /// Each message, with the time at which it was queued.
    messages: VecDeque<(Vec<u8>, Instant)>,
    /// The position of the next message. Positions count all messages of this side.
    end: u64,
    /// The messages that were given up since [`Self::take_dropped`].
    dropped: u64,
    link: LinkProgress,
}

impl SendQueue {
    pub(super) fn has_capacity(&self) -> bool {
        self.messages.len() < LINK_QUEUED_MAX.max(self.link.capacity)
    }

    /// Lets the queue hold two congestion windows of messages, until the link ends.
    pub(super) fn set_window(&mut self, bytes: u64) {
        let messages = usize::try_from(bytes).unwrap_or(usize::MAX) / LINK_MESSAGE_BYTES_MAX;
        self.link.capacity = messages.saturating_mul(2).min(FAST_QUEUED_MAX);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Queues a message. The caller bounds the queue, by [`Self::has_capacity`] or [`Self::trim`].
    pub(super) fn push(&mut self, bytes: Vec<u8>, now: Instant) {
        self.messages.push_back((bytes, now));
        self.end += 1;
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Returns whether any message before this position is unacknowledged.
    pub(super) fn holds(&self, end: u64) -> bool {
        self.end - (self.messages.len() as u64) < end
    }

    /// Forgets the link, so that the next link is sent all queued messages.
    pub(in super::super) fn restart(&mut self) {
        self.link = LinkProgress::default();
    }

    /// Returns when the oldest message has waited too long for a neighbour.
    pub(super) fn expires_at(&self) -> Option<Instant> {
        self.messages.front().map(|(_, since)| *since + LINK_DELIVERY_TIMEOUT)
    }

    /// Drops the messages that have waited too long for a neighbour.
    pub(super) fn expire(&mut self, now: Instant) {
        while self.expires_at().is_some_and(|at| at <= now) {
            self.drop_oldest();
        }
    }

    /// Drops the oldest messages of an overfull queue.
    pub(super) fn trim(&mut self) {
        while self.messages.len() > LINK_QUEUED_MAX {
            self.drop_oldest();
        }
    }

    /// Drops the messages before a position.
    pub(super) fn abandon(&mut self, end: u64) {
        while self.holds(end) {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        assert!(self.link.in_flight == 0, "an acknowledgement would count another message");
        self.messages.pop_front();
        self.dropped += 1;
    }

    pub(super) fn take_dropped(&mut self) -> u64 {
        std::mem::take(&mut self.dropped)
    }

    /// Takes the number of messages that the neighbour has accepted on this link.
    pub(in super::super) fn acknowledge(&mut self, acked: u32, now: Instant) {
        let count = acked.wrapping_sub(self.link.acked) as usize;
        if (1..=self.link.in_flight).contains(&count) {
            self.messages.drain(..count);
            self.link.acked = acked;
            self.link.in_flight -= count;
            self.link.progress_at = Some(now);
        }
    }

    /// Offers the unsent messages to `send`, until it returns that the link has no room.
    pub(super) fn send_with(&mut self, now: Instant, mut send: impl FnMut(&[u8]) -> bool) {
        while self.messages.get(self.link.in_flight).is_some_and(|(bytes, _)| send(bytes)) {
            if self.link.in_flight == 0 {
                self.link.progress_at = Some(now);
            }
            self.link.in_flight += 1;
        }
    }

    /// Returns whether the neighbour has acknowledged nothing for too long.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        let waits = self.link.progress_at.filter(|_| self.link.in_flight > 0);
        waits.is_some_and(|since| since + STALL_TIMEOUT <= now)
    }
}
