//! Recognises an outage of the node's own network, and shortens the timers for it.
//!
//! A service that is down breaks no link. So a node that has just lost all its links, and cannot
//! reach the service either, is probably offline itself. Its retries then burden no instance, and
//! backoff would only keep it out of the chain after the network is back. The short timers end
//! after a while, in case the fault is wider.

use std::time::Duration;

use super::ServiceClient;

/// How long after such a sign a node uses the short timers.
const ISOLATED_FOR: Duration = Duration::from_secs(30);

/// An isolated node's wait for an answer after LOST. By then both kernels have backed their
/// retransmissions off to a second or more, so a new connection recovers sooner than the old one.
pub(super) const ISOLATED_PONG_TIMEOUT: Duration = Duration::from_millis(1500);

/// A session that ends this soon after a direct link has fallen silent has probably met the same
/// fault.
const SAME_FAULT_WITHIN: Duration = Duration::from_secs(2);

impl ServiceClient {
    pub(super) fn note_direct_silence(&mut self) {
        self.direct_silence_at = Some(self.now);
    }

    /// Returns whether a direct link has just fallen silent, which no failed instance causes.
    pub(super) fn has_direct_silence(&self) -> bool {
        self.direct_silence_at.is_some_and(|at| self.now < at + SAME_FAULT_WITHIN)
    }

    /// Notes that a link has ended, or that a dial has met only silence.
    pub(super) fn suspect_own_network(&mut self) {
        self.isolated_until = Some(self.now + ISOLATED_FOR);
    }

    /// Returns whether the node has no link, and a recent sign that it is offline.
    pub(super) fn is_isolated(&self) -> bool {
        !self.has_link() && self.isolated_until.is_some_and(|until| self.now < until)
    }
}
