//! Recognises an outage of the node's own network, and shortens the timers for it.
//!
//! A service that is down breaks no link. So a node that has just lost all its links, and cannot
//! reach the service either, is probably offline itself. Its retries then burden no instance, and
//! backoff would only keep it out of the chain after the network is back. The short timers end
//! after a while, in case the fault is wider.

use std::time::Duration;

use super::ServiceClient;

/// How long after losing its last link a node uses the short timers.
const ISOLATED_FOR: Duration = Duration::from_secs(30);

/// An isolated node's wait for an answer after LOST. By then both kernels have backed their
/// retransmissions off to a second or more, so a new connection recovers sooner than the old one.
pub(super) const ISOLATED_PONG_TIMEOUT: Duration = Duration::from_millis(1500);

impl ServiceClient {
    /// Notes that a link that was up has ended.
    pub(super) fn note_link_loss(&mut self) {
        self.isolated_until = Some(self.now + ISOLATED_FOR);
    }

    /// Returns whether the node has recently lost its last link.
    pub(super) fn is_isolated(&self) -> bool {
        !self.has_link() && self.isolated_until.is_some_and(|until| self.now < until)
    }
}
