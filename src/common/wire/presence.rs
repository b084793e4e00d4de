//! PRESENCE in protocol 2 (`proto-docs/protocol/members.md`).

use serde::{Deserialize, Serialize};

use super::fields::{is_default, text};
use crate::base::ids::{MemberId, Sides};

/// Asks who else is present in the sender's chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceRequest {
    /// If set, the request also asks whether this node may still receive a message.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub node: Option<MemberId>,
}

/// Who else is present in the asker's chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceReply {
    pub tail: bool,
    pub head: bool,
    /// If the asker is alone: how long ago the last client that may return stopped being a member.
    #[serde(rename = "absent", default, skip_serializing_if = "is_default")]
    pub absent_ms: Option<u64>,
    /// The node of the request.
    #[serde(default, skip_serializing_if = "is_default", with = "text")]
    pub node: Option<MemberId>,
    /// Whether that node is still a client of the chain, present or absent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub returns: Option<bool>,
}

impl PresenceReply {
    /// Returns for each side whether a present member may be there. If both are false, the asker is
    /// alone.
    pub fn is_present(&self) -> Sides<bool> {
        Sides([self.tail, self.head])
    }
}
