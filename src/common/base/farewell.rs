//! What a node that ends tells the service about the messages that it holds, so that a member that
//! has missed them can report a gap (`proto-docs/protocol/delivery.md`, "Farewells").

use serde::{Deserialize, Serialize};

use super::limits::FAREWELL_MESSAGES_MAX;

/// The last message of one log for all members, or for one recipient. It stands for the earlier
/// messages too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldMessage {
    /// The id of the sender's log.
    pub log: u64,
    /// The sender's number: 17 for `n17`.
    pub sender: u64,
    /// The recipient's number, or `None` for a broadcast.
    pub to: Option<u64>,
    /// The log's length, up to and including the message.
    pub count: u64,
    /// How long ago the message was sent.
    pub age_ms: u64,
}

impl HeldMessage {
    /// Returns whether the two stand for the same sender's messages to the same recipients.
    pub fn has_same_route(&self, other: &Self) -> bool {
        (self.log, self.to) == (other.log, other.to)
    }
}

/// The most messages in a farewell: one more than the service remembers, so that the service can
/// tell that there were others.
pub const HELD_MESSAGES_MAX: usize = FAREWELL_MESSAGES_MAX + 1;
