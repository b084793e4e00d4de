//! Schedules new rounds of direct checks while a link is relayed.
//!
//! A hole through two NATs opens only if both ends send at about the same time. So the end that
//! begins a round puts its number in its description, and the other end follows.

use std::time::Duration;

use crate::base::{backoff::Backoff, clock::Instant};

/// The first and the longest wait for a round. The longest outlasts the entry that a failed round
/// leaves in a NAT.
pub(super) const BACKOFF: Backoff = Backoff::from_millis(8000, 128_000);

/// The rounds of one link.
#[derive(Debug, Default)]
pub(super) struct DirectRetries {
    /// The number of the current round; 0 for the checks with which a link starts.
    pub(super) round: u32,
    /// Rounds since the link was first relayed, or this node's addresses last changed.
    doublings: u32,
    due_at: Option<Instant>,
}

impl DirectRetries {
    /// Returns whether this end begins a round now. `first_wait` is at least the first [`BACKOFF`].
    pub(super) fn poll(&mut self, is_relayed: bool, first_wait: Duration, now: Instant) -> bool {
        let is_due = is_relayed && self.due_at.is_some_and(|at| at <= now);
        if is_due {
            self.follow(self.round.saturating_add(1));
        }
        let wait = Backoff { first: first_wait, ..BACKOFF }.doubled(self.doublings);
        self.due_at = is_relayed.then(|| self.due_at.unwrap_or(now + wait));
        is_due
    }

    /// Takes the neighbour's round, and returns whether it is new.
    pub(super) fn follow(&mut self, round: u32) -> bool {
        let is_new = round > self.round;
        if is_new {
            self.round = round;
            self.due_at = None;
            self.doublings = self.doublings.saturating_add(1);
        }
        is_new
    }

    /// Makes a round due at once if the link is relayed, because this node has other addresses.
    pub(super) fn handle_new_network(&mut self, now: Instant) {
        self.doublings = 0;
        self.due_at = self.due_at.map(|_| now);
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due_at
    }
}
