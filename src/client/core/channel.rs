//! What a link offers to the other parts of the core, whatever protocol and path it runs on.

use std::fmt;

use bytes::Bytes;

use super::queue::{ReliableMessage, SendQueue};
use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part},
        keys::MemberKey,
    },
    client::event::LinkPath,
    wire::multicast::{ControlFrame, EntryFrame},
};

/// Names a link by its purpose. A link that replaces another has the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LinkId {
    /// The link to the neighbour on one side of the chain.
    Neighbour(Part),
    /// A further link, to any member.
    Member(MemberId),
}

impl From<Part> for LinkId {
    fn from(part: Part) -> Self {
        Self::Neighbour(part)
    }
}

impl fmt::Display for LinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Neighbour(part) => part.fmt(f),
            Self::Member(member) => member.fmt(f),
        }
    }
}

/// A message that a link has for the service.
#[derive(Debug)]
pub(super) enum LinkRequest {
    Signal(String),
    Relay,
    Path(LinkPath),
}

/// An unreliable message that has arrived.
#[derive(Debug)]
pub(super) enum LinkDatagram {
    /// The application's bytes, from a link without frames.
    Bare(Vec<u8>),
    Framed(Bytes),
}

/// An encrypted link that is up.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenLink {
    pub(super) id: LinkId,
    /// Differs from that of every earlier connection.
    pub(super) serial: u64,
    /// The key that the peer has proved to have.
    pub(super) key: MemberKey,
    pub(super) path: LinkPath,
    /// Whether it is a further link that carries broadcasts.
    pub(super) is_shortcut: bool,
}

/// The frames of end-to-end delivery on one link: two ordered streams, and datagrams.
pub(super) trait FrameChannel {
    fn poll_entry(&mut self) -> Option<EntryFrame>;

    fn poll_control(&mut self) -> Option<ControlFrame>;

    /// Queues the entries that `next` returns, while there is room.
    fn send_entries(&mut self, next: &mut dyn FnMut() -> Option<EntryFrame>);

    /// Queues the control frames that `next` returns, while there is room.
    fn send_controls(&mut self, next: &mut dyn FnMut() -> Option<ControlFrame>);

    /// Queues a frame that is dropped if it cannot be sent soon.
    fn send_datagram(&mut self, frame: Bytes, now: Instant);
}

/// The links, as messages see them. A link that is missing or not up takes and gives nothing.
pub(super) trait LinkChannels {
    /// Returns the encrypted links that are up, in the order of their ids.
    fn open_links(&self) -> Vec<OpenLink>;

    /// Returns the link's frames, unless its peer is too old for them.
    fn frames(&mut self, id: LinkId) -> Option<&mut dyn FrameChannel>;

    /// Sends an unreliable message that is for the link's peer alone.
    fn send_unreliable(&mut self, id: LinkId, bytes: &[u8]);

    fn poll_datagram(&mut self, id: LinkId) -> Option<LinkDatagram>;

    /// Takes as many hop-by-hop messages from the queue as the link has room for.
    fn send_messages(&mut self, id: LinkId, queue: &mut SendQueue);

    /// Removes the messages that the peer has acknowledged from the queue.
    fn read_acks(&mut self, id: LinkId, queue: &mut SendQueue);

    /// Takes the next hop-by-hop message, if it has arrived and `may_pass`.
    fn take_message(
        &mut self,
        id: LinkId,
        may_pass: impl FnOnce(&ReliableMessage) -> bool,
    ) -> Option<ReliableMessage>;

    /// Ends a round of [`Self::take_message`], and acknowledges what it has taken.
    fn acknowledge(&mut self, id: LinkId, has_accepted: bool);
}
