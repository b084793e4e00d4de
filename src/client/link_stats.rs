//! [`LinkStats`], the measurements of a link that a program can read.

use std::time::Duration;

use super::event::MemberPath;

/// The state of the link to one member, from
/// [`NodeSender::link_stats`](super::NodeSender::link_stats).
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct LinkStats {
    /// Whether the link is direct or relayed.
    pub path: MemberPath,
    /// The smoothed round-trip time, which games show as the ping.
    pub round_trip: Duration,
    /// The share of this node's packets that were lost in about the last five seconds, from 0 to 1.
    pub loss: f64,
    /// The payload bytes of the `send_to` messages that are queued for this member. A message
    /// counts in full until the member has confirmed it, or until it is rerouted along the chain.
    pub queued_bytes: u64,
}
