//! The calls of a node to the service: when it may make the next one, and the bytes of the legacy
//! protocol (`proto-docs/protocol/messages.md`), whose calls are questions. Those of protocol 2 are in
//! [`crate::wire::v2::client`].

use std::time::{Duration, Instant};

/// The longest wait before the first further attempt; it doubles with each, up to the other one.
const BACK_OFF: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// A limited backoff is at most two seconds, which an unanswered TCP handshake takes anyway.
const LIMITED_DOUBLINGS: u32 = 3;

/// A call that lasted this long was a good one: the next one waits for this time at most, so that
/// the clients of an instance that is gone do not come to another one all at once.
pub(super) const GOOD_AFTER: Duration = Duration::from_secs(10);
const AGAIN_WITHIN: Duration = Duration::from_secs(1);

/// Addresses that one connection attempt dials at most.
pub(crate) const ADDRESSES_MAX: usize = 32;

/// The addresses of the service besides the one that accepted a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alternatives {
    #[default]
    None,
    /// All have failed before, or lost the race despite a head start.
    Tried,
    Untried,
}

/// One TCP connection to the service, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId(pub(crate) u64);

/// One kind of question that a node may have open once, and when it may ask again.
#[derive(Debug, Default)]
pub(super) struct Inquiry {
    open: Option<CallId>,
    /// Since when the service has had the question of the open call.
    asked_at: Option<Instant>,
    attempts: u32,
    not_before: Option<Instant>,
}

impl Inquiry {
    /// Returns the call that is open.
    pub(super) fn call(&self) -> Option<CallId> {
        self.open
    }

    /// Returns since when the service has known of the question, and not answered.
    pub(super) fn asked_at(&self) -> Option<Instant> {
        self.asked_at
    }

    /// Hears that the service was reached by a call.
    pub(super) fn reach(&mut self, call: CallId, now: Instant) {
        if self.open == Some(call) {
            self.asked_at = Some(now);
        }
    }

    /// Returns whether a call may be made now.
    pub(super) fn is_free(&self, now: Instant) -> bool {
        self.open.is_none() && self.not_before.is_none_or(|at| at <= now)
    }

    pub(super) fn wake_at(&self) -> Option<Instant> {
        self.not_before.filter(|_| self.open.is_none())
    }

    /// Begins a call. `chance` is from 0 to 1, so that clients that lost the service at one time
    /// do not return at one time.
    pub(super) fn begin(&mut self, call: CallId, now: Instant, chance: f64) {
        let [first, most] = BACK_OFF;
        let longest = first.saturating_mul(1 << self.attempts.min(16)).min(most);
        self.attempts += 1;
        self.not_before = Some(now + longest.mul_f64(chance));
        (self.open, self.asked_at) = (Some(call), None);
    }

    /// Ends the call, by itself or by an answer.
    pub(super) fn end(&mut self, now: Instant, chance: f64) {
        self.open = None;
        if self.asked_at.take().is_some_and(|since| now >= since + GOOD_AFTER) {
            self.attempts = 0;
            self.not_before = Some(now + AGAIN_WITHIN.mul_f64(chance));
        }
    }

    /// Allows the next attempt at once, because it will differ from the one that failed.
    pub(super) fn skip_backoff(&mut self) {
        (self.attempts, self.not_before) = (self.attempts.saturating_sub(1), None);
    }

    /// Keeps the backoff of the next attempt short.
    pub(super) fn limit_backoff(&mut self) {
        self.attempts = self.attempts.min(LIMITED_DOUBLINGS);
    }

    /// Makes no call before a time.
    pub(super) fn hold(&mut self, until: Instant) {
        self.not_before = self.not_before.max(Some(until));
    }

    /// Forgets everything: the next call is made at once.
    pub(super) fn reset(&mut self) -> Option<CallId> {
        std::mem::take(self).open
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn calls_that_fail_are_made_less_and_less_often() {
        let (mut inquiry, mut now) = (Inquiry::default(), clock::now());
        let mut pauses = Vec::new();
        for number in 0..10 {
            assert!(inquiry.is_free(now));
            inquiry.begin(CallId(number), now, 1.0);
            assert!(!inquiry.is_free(now + BACK_OFF[1]), "one is open");
            inquiry.end(now, 1.0);
            let next = inquiry.wake_at().unwrap();
            pauses.push(next - now);
            now = next;
        }
        assert_eq!([pauses[0], pauses[9]], BACK_OFF);
        assert!(pauses.is_sorted());
        inquiry.begin(CallId(10), now, 1.0);
        inquiry.reach(CallId(10), now);
        inquiry.end(now + GOOD_AFTER, 1.0);
        assert_eq!(inquiry.wake_at(), Some(now + GOOD_AFTER + AGAIN_WITHIN));
    }
}
