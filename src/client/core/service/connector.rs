//! Tracks one connection to the service, and schedules reconnects with exponential backoff and
//! jitter.

use std::time::Duration;

use crate::{
    base::{backoff::Backoff, clock::Instant},
    client::core::action::ConnectionId,
};

/// The initial backoff, before jitter. It doubles with each attempt.
const BACKOFF_INITIAL: Duration = Duration::from_millis(250);

/// The maximum backoff of a native node. After an outage, the service waits 12 s for its members,
/// so this leaves 2 s for the handshake.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The maximum backoff of a web page. After many failures, the browser delays each new WebSocket:
/// Chromium by up to 5 s, and Firefox by 1 to 2 s despite the workaround in `redial.ts`. The
/// backoff and that delay together must not exceed [`BACKOFF_MAX`].
pub(super) const PAGE_BACKOFF_MAX: Duration = Duration::from_secs(5);

/// A limited backoff is at most two seconds, which an unanswered TCP handshake takes anyway.
const LIMITED_DOUBLINGS: u32 = 3;

/// A connection that lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Maximum delay after a stable connection ends. It spreads a failed instance's clients over time.
const RECONNECT_JITTER: Duration = Duration::from_secs(1);

/// A dial that fails sooner was refused by some host.
const UNANSWERED_AFTER: Duration = Duration::from_millis(1500);

/// The addresses of the service besides the one that accepted a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Alternatives {
    #[default]
    None,
    /// Only addresses of the other IP family, which probably lead to the same instance, or names
    /// that do not resolve.
    Doubtful,
    /// All have failed before, or lost the race despite a head start.
    Tried,
    Untried,
}

/// Allows one connection at a time, and decides when the next may start.
#[derive(Debug, Default)]
pub(super) struct Connector {
    connection: Option<ConnectionId>,
    /// When the open connection was established.
    connected_at: Option<Instant>,
    dialled_at: Option<Instant>,
    attempts: u32,
    not_before: Option<Instant>,
    /// Whether the next attempt is outside the backoff.
    is_extra_due: bool,
}

impl Connector {
    /// Returns the current connection, which may still be dialling.
    pub(super) fn connection(&self) -> Option<ConnectionId> {
        self.connection
    }

    /// Returns when the current connection was established, and so sent its request.
    pub(super) fn connected_at(&self) -> Option<Instant> {
        self.connected_at
    }

    pub(super) fn handle_connected(&mut self, now: Instant) {
        self.connected_at = Some(now);
    }

    /// Returns whether a new connection may start now.
    pub(super) fn is_ready(&self, now: Instant) -> bool {
        let is_due = self.is_extra_due || self.not_before.is_none_or(|at| at <= now);
        self.connection.is_none() && is_due
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.not_before.filter(|_| self.connection.is_none())
    }

    /// Starts an attempt. `jitter`, from 0 to 1, keeps clients that lost the service together from
    /// reconnecting together.
    pub(super) fn begin(
        &mut self,
        connection: ConnectionId,
        now: Instant,
        backoff_max: Duration,
        jitter: f64,
    ) {
        if !std::mem::take(&mut self.is_extra_due) {
            let backoff = Backoff { first: BACKOFF_INITIAL, max: backoff_max };
            self.not_before = Some(now + backoff.doubled(self.attempts).mul_f64(jitter));
            self.attempts += 1;
        }
        self.dialled_at = Some(now);
        self.connection = Some(connection);
        self.connected_at = None;
    }

    /// Returns whether no host has reacted to the current dial.
    pub(super) fn is_unanswered(&self, now: Instant) -> bool {
        self.connected_at.is_none()
            && self.dialled_at.is_some_and(|at| at + UNANSWERED_AFTER <= now)
    }

    /// Records that the connection has ended.
    pub(super) fn end(&mut self, now: Instant, jitter: f64) {
        self.connection = None;
        if self.connected_at.take().is_some_and(|since| now >= since + STABLE_AFTER) {
            self.attempts = 0;
            self.not_before = Some(now + RECONNECT_JITTER.mul_f64(jitter));
        }
    }

    /// Allows the next attempt at once, because it will differ from the one that failed.
    pub(super) fn skip_backoff(&mut self) {
        self.attempts = self.attempts.saturating_sub(1);
        self.not_before = None;
    }

    /// Allows one attempt at once, which leaves the time of the next attempt as it is.
    pub(super) fn allow_extra_attempt(&mut self) {
        self.is_extra_due = true;
    }

    /// Keeps the backoff of the next attempt short.
    pub(super) fn limit_backoff(&mut self) {
        self.attempts = self.attempts.min(LIMITED_DOUBLINGS);
    }

    /// Delays the next attempt until at least `until`.
    pub(super) fn defer_until(&mut self, until: Instant) {
        self.not_before = self.not_before.max(Some(until));
    }

    /// Clears the backoff, and returns the connection for the caller to close.
    pub(super) fn reset(&mut self) -> Option<ConnectionId> {
        std::mem::take(self).connection
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn calls_that_fail_are_made_less_and_less_often() {
        let (mut connector, mut now) = (Connector::default(), clock::now());
        let mut delays = Vec::new();
        for number in 0..10 {
            assert!(connector.is_ready(now));
            connector.begin(ConnectionId(number), now, BACKOFF_MAX, 1.0);
            assert!(!connector.is_ready(now + BACKOFF_MAX), "one is open");
            connector.end(now, 1.0);
            let next = connector.poll_timeout().unwrap();
            delays.push(next - now);
            now = next;
        }
        assert_eq!([delays[0], delays[9]], [BACKOFF_INITIAL, BACKOFF_MAX]);
        assert!(delays.is_sorted());
        connector.begin(ConnectionId(10), now, BACKOFF_MAX, 1.0);
        connector.handle_connected(now);
        connector.end(now + STABLE_AFTER, 1.0);
        assert_eq!(connector.poll_timeout(), Some(now + STABLE_AFTER + RECONNECT_JITTER));
    }
}
