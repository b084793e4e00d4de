//! The events of a [`Node`](super::Node).

use std::sync::Arc;

use super::{
    event::{LinkInfo, Loss, PeerInfo, Status, Trouble},
    members::{Host, Member, MembersError, RoomState},
};
use crate::base::{
    ids::{MemberId, Part},
    keys::MemberKey,
};

/// An event returned by [`Node::next`](super::Node::next). Later releases may add variants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A message for this node, or for all.
    #[non_exhaustive]
    Message {
        /// The sender. It is `None` for a broadcast that was sent or forwarded hop by hop.
        /// **Without `key`, a node that has forwarded the message may have forged it.**
        from: Option<MemberId>,
        /// The sender's key, if the message is verified: it is from that member, and unaltered. In
        /// strict mode every message has one.
        key: Option<MemberKey>,
        /// The payload.
        bytes: Vec<u8>,
        /// Whether it was sent to all members.
        is_broadcast: bool,
        /// The side on which it arrived, unless this node sent it to itself.
        part: Option<Part>,
    },
    /// Reliable messages were missed here, because this node was cut off for too long, or did not
    /// read its events. Later messages of that sender follow.
    #[non_exhaustive]
    Gap {
        /// Their sender. `None` stands for hop-by-hop messages and for other events.
        from: Option<MemberId>,
        /// An upper bound on their number; it includes messages that were meant for others.
        messages: u64,
    },
    /// Messages of this node have passed the whole chain without meeting their addressee. Only with
    /// [`watch_delivery`](super::ChainBuilder::watch_delivery).
    #[non_exhaustive]
    Unreached {
        /// The addressee.
        to: MemberId,
        /// How many, since the last such event for it.
        messages: u64,
        /// Whether it has left, or never was in the chain. Otherwise it is absent, and still gets
        /// them if it returns within 30 seconds.
        is_final: bool,
    },
    /// A link to a neighbour is established.
    Up {
        /// This node's side: the head faces the later neighbour, the tail the earlier one.
        part: Part,
        /// The neighbour.
        peer: Arc<PeerInfo>,
    },
    /// How a link runs. It follows each [`Self::Up`], and each change of path.
    Link {
        /// This node's side.
        part: Part,
        /// The path, and whether it is encrypted.
        info: LinkInfo,
    },
    /// A link has ended. The repair is automatic.
    Down {
        /// This node's side.
        part: Part,
        /// The reason.
        why: Loss,
    },
    /// A node has become a member. With [`watch_members`](super::ChainBuilder::watch_members) it
    /// comes for each existing member first, in order and including this node.
    Joined(Member),
    /// A member has left, crashed or lost the service. It may join again with the same id, and
    /// that may be this node. Its last messages may still follow.
    /// [`why_left`](super::NodeSender::why_left) returns the reason.
    Left(MemberId),
    /// The host is known, or has changed. Its [`Self::Joined`] has come before; the first one
    /// follows the whole list.
    Host(Host),
    /// A member's data, user or grants have changed. Only with
    /// [`watch_room`](super::ChainBuilder::watch_room); quick changes are merged.
    Updated(Member),
    /// The room's state is known, or has changed. Only with
    /// [`watch_room`](super::ChainBuilder::watch_room); quick changes are merged. A [`Self::Host`]
    /// follows all that earlier hosts have written.
    State(RoomState),
    /// The members cannot be watched, because the list is switched off or the service is too old.
    /// The node keeps trying; if it succeeds, the changes and a [`Self::Host`] follow.
    WatchFailed(MembersError),
    /// [`Status::id`] or [`Status::trouble`] has changed.
    Status(Status),
    /// The service has rejected this node permanently. This is the last event.
    Refused(Arc<Trouble>),
    /// A member has fallen silent, and stays a member for its [grace](super::ChainBuilder::grace).
    /// [`Self::Back`] or [`Self::Left`] follows. Only with
    /// [`watch_away`](super::ChainBuilder::watch_away).
    Away(MemberId),
    /// A member that was [away](Self::Away) has returned within its grace.
    Back(MemberId),
}
