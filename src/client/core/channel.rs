//! What a link offers to the other parts of the core, whatever path it runs on.

use std::{fmt, time::Duration};

use bytes::Bytes;

use crate::{
    base::{
        clock::Instant,
        ids::{MemberId, Part},
        keys::MemberKey,
    },
    client::event::LinkPath,
    wire::{
        direct::{ControlStreamFrame, DirectFrame},
        entry_stream::EntryStreamFrame,
    },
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

/// What has arrived on the stream of messages that a neighbour sends to this node alone.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NeighbourMessage {
    Payload(Vec<u8>),
    /// A broadcast without a signature, whose payload was discarded.
    Unsigned,
}

/// A link that is up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OpenLink {
    pub(super) id: LinkId,
    /// Differs from that of every earlier connection.
    pub(super) serial: u64,
    /// The key that the peer has proved to have.
    pub(super) key: MemberKey,
    pub(super) path: LinkPath,
    /// Whether it is a further link that carries broadcasts.
    pub(super) is_shortcut: bool,
    /// Whether the peer has a grace, and so expects to return from an outage.
    pub(super) has_grace: bool,
}

/// How a link has coped with its recent traffic.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkLoad {
    /// The bytes that the peer has acknowledged.
    pub(super) delivered: u64,
    /// Whether the path persistently queues or loses packets.
    pub(super) is_congested: bool,
}

/// The ordered streams of end-to-end delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OutStream {
    Control,
    Entries,
    Direct,
}

#[cfg(test)]
thread_local! {
    /// Lets the simulator read and change the frames that begin at an offset in a stream's buffer.
    pub(super) static FRAME_HOOK: std::cell::Cell<fn(OutStream, &mut Vec<u8>, usize)> =
        const { std::cell::Cell::new(|_, _, _| {}) };
}

/// The frames of end-to-end delivery on one link: three streams, and datagrams.
pub(super) trait FrameChannel {
    fn poll_control(&mut self) -> Option<ControlStreamFrame>;

    fn poll_entry(&mut self) -> Option<EntryStreamFrame>;

    fn poll_direct(&mut self) -> Option<DirectFrame>;

    /// Has `encode` append frames while there is room, and it returns that it has.
    fn send(&mut self, stream: OutStream, encode: &mut dyn FnMut(&mut Vec<u8>) -> bool);

    /// Queues a frame that is dropped if it cannot be sent soon.
    fn send_datagram(&mut self, frame: Bytes, now: Instant);

    /// Returns the smoothed round-trip time, which includes the delay in queues.
    fn round_trip(&self) -> Duration;

    /// Returns the link's load since the last call, unless the link has been idle.
    fn take_load(&mut self, now: Instant) -> Option<LinkLoad>;
}

/// The links, as end-to-end delivery sees them.
pub(super) trait FrameLinks {
    /// Returns the links that are up, in the order of their ids.
    fn open_links(&self) -> Vec<OpenLink>;

    /// Returns the link's frames, if it is up.
    fn frames(&mut self, id: LinkId) -> Option<&mut dyn FrameChannel>;

    /// Returns an uptime that the link's peer has sent outside the streams, and when it arrived.
    fn take_clock_reading(&mut self, id: LinkId) -> Option<(u64, Instant)>;

    /// Returns whether the link's peer has stopped answering, so that the link may end soon.
    fn is_silent(&mut self, id: LinkId) -> bool;

    /// Asks for a link to a member, or keeps it in use. Returns whether one is worth waiting for.
    fn want(&mut self, member: MemberId) -> bool;

    /// Forgets the failed attempts to link to a member, which has shown that it is back.
    fn end_backoff(&mut self, member: MemberId);

    /// Returns the number of members that the service last gave. It is `None` before the first
    /// answer, and in a node that opens no member links.
    fn room_size(&self) -> Option<usize>;

    /// Asks the service for that number soon, because it is evidently out of date.
    fn refresh_room_size(&mut self);
}

/// The links, as messages see them. A link that is missing or not up takes and gives nothing.
pub(super) trait LinkChannels: FrameLinks {
    fn poll_datagram(&mut self, id: LinkId) -> Option<Bytes>;

    /// Returns a link's round-trip time, and its recent share of lost packets.
    fn measure(&mut self, id: LinkId) -> Option<(Duration, f64)>;

    /// Returns the congestion window of a neighbour's link, in bytes.
    fn window(&mut self, part: Part) -> Option<u64>;

    /// Sends a message to a neighbour alone. Returns false if the link has no room for it.
    fn send_message(&mut self, part: Part, bytes: &[u8]) -> bool;

    /// Returns how many such messages the neighbour has accepted on this link, if that is news.
    fn poll_ack(&mut self, part: Part) -> Option<u32>;

    /// Takes and acknowledges a neighbour's next message, if it has arrived and `may_pass`.
    fn take_message(
        &mut self,
        part: Part,
        may_pass: impl FnOnce() -> bool,
    ) -> Option<NeighbourMessage>;
}
