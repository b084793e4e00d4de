//! [`Node`], the handle that [`ChainBuilder`](super::ChainBuilder) returns, and its events.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use super::{Chain, Event, LinkInfo, Loss, Part, PeerInfo, Status, Trouble, io::task::NodeNotice};

/// A [`Chain`] with the extensible [`NodeEvent`]. Dropping it leaves the chain.
#[derive(Debug)]
pub struct Node(Chain);

/// An event returned by [`Node::next`]. Later releases may add variants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields are those of `Event`")]
pub enum NodeEvent {
    /// See [`Event::Up`].
    Up { part: Part, peer: Arc<PeerInfo> },
    /// How a link runs. It follows each [`Self::Up`], and each change of path.
    Link { part: Part, info: LinkInfo },
    /// See [`Event::Down`].
    Down { part: Part, why: Loss },
    /// See [`Event::Message`].
    Message { part: Part, bytes: Vec<u8> },
    /// See [`Event::Broadcast`].
    Broadcast { part: Part, bytes: Vec<u8> },
    /// See [`Event::Refused`].
    Refused(Arc<Trouble>),
    /// See [`Event::Status`].
    Status(Status),
    /// See [`Event::Missed`].
    Missed { count: u64 },
}

impl Node {
    pub(super) fn new(chain: Chain) -> Self {
        Self(chain)
    }

    /// Waits for the next event. Returns `None` once the node has stopped. This method is cancel
    /// safe.
    pub async fn next(&mut self) -> Option<NodeEvent> {
        let event = match self.0.next_notice().await? {
            NodeNotice::Link { part, info } => return Some(NodeEvent::Link { part, info }),
            NodeNotice::Event(event) => event,
        };
        Some(match event {
            Event::Up { part, peer } => NodeEvent::Up { part, peer },
            Event::Down { part, why } => NodeEvent::Down { part, why },
            Event::Message { part, bytes } => NodeEvent::Message { part, bytes },
            Event::Broadcast { part, bytes } => NodeEvent::Broadcast { part, bytes },
            Event::Refused(trouble) => NodeEvent::Refused(trouble),
            Event::Status(status) => NodeEvent::Status(status),
            Event::Missed { count } => NodeEvent::Missed { count },
        })
    }

    /// See [`Chain::leave`].
    pub async fn leave(self) {
        self.0.leave().await;
    }

    /// See [`Chain::detach`].
    pub async fn detach(self) {
        self.0.detach().await;
    }
}

impl Deref for Node {
    type Target = Chain;

    fn deref(&self) -> &Chain {
        &self.0
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Chain {
        &mut self.0
    }
}
