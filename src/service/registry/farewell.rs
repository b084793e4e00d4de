//! The command and the record of rule 46: what the nodes of a room held when they ended.

use serde::{Deserialize, Serialize};

use super::Serial;
use crate::base::{
    farewell::HeldMessage,
    ids::{ChainName, SessionId, Timestamp},
};

/// Protocol 2's FAREWELL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Farewell {
    /// The connection of the node that is ending.
    pub session: SessionId,
    /// The messages that the node holds.
    pub held: Vec<HeldMessage>,
}

/// The newest messages in a room's farewells. The record lasts while the room has a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoomFarewells {
    /// The room.
    pub chain: ChainName,
    /// The log time to which the ages of the messages refer. A date could not be stored instead,
    /// because a message may be older than the log time's zero.
    pub at: Timestamp,
    /// The number of the latest farewell.
    pub latest: Serial,
    /// The messages, the newest first.
    pub messages: Vec<RememberedMessage>,
    /// The newest message that did not fit.
    pub forgotten: Option<RememberedMessage>,
}

/// A message in a farewell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RememberedMessage {
    /// The message.
    pub message: HeldMessage,
    /// The number of the last farewell that named it. It is a serial, so the clients that the room
    /// had at that time have lower serials.
    pub farewell: Serial,
}

impl RememberedMessage {
    pub(super) fn older_by(mut self, ms: u64) -> Self {
        self.message.age_ms = self.message.age_ms.saturating_add(ms);
        self
    }
}
