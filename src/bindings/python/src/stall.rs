//! Explains why a call is still waiting, for when its caller gives up.

use emnetchain_client::client::{Neighbour, Status};

use crate::errors::explain;

/// What a call waits for.
#[derive(Clone, Copy)]
pub(crate) enum Awaited {
    Id,
    Link,
    Members,
    Answer,
    Room,
    Confirmation,
}

impl Awaited {
    /// Returns what is missing, followed by the node's trouble if it has one.
    pub(crate) fn describe(self, status: &Status) -> String {
        let introduced = [&status.tail, &status.head].into_iter().find_map(|side| match side {
            Neighbour::Greeted { peer } => Some(peer),
            Neighbour::Missing | Neighbour::Up { .. } => None,
        });
        let is_accepted = status.id.is_some();
        let text = match (self, introduced) {
            (Self::Room, _) => "the send buffer is full, because a member is slow or cut off",
            (Self::Answer, _) => "the service has not answered yet; a change may still take effect",
            (Self::Confirmation, _) => "the messages are not confirmed yet",
            (Self::Link, Some(peer)) => &format!("the neighbour {} has not answered yet", peer.id),
            (Self::Link, None) if is_accepted => "the service has introduced no other node",
            (Self::Members, _) if is_accepted => "the service has not listed the members yet",
            (Self::Id | Self::Link | Self::Members, _) if status.trouble.is_some() => {
                "the service has not accepted this node"
            }
            (Self::Id | Self::Link | Self::Members, _) => {
                "the service has not accepted this node yet"
            }
        };
        explain(text, status.trouble.as_deref())
    }
}
