//! The events of a [`Node`](super::Node).

use std::sync::Arc;

use super::{
    event::{LinkInfo, Loss, PeerInfo, Status, Trouble},
    members::{Host, Member, MembersError, RoomState},
    request::RequestId,
};
use crate::base::{
    ids::{MemberId, Part},
    keys::MemberKey,
};

/// An event returned by [`Node::next`](super::Node::next). Later releases may add variants.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A broadcast, or a message that is addressed to this node.
    #[non_exhaustive]
    Message {
        /// The sender, which is always present.
        from: Option<MemberId>,
        /// The sender's key, which is always present: the message is verified to come from that
        /// member, unaltered.
        key: Option<MemberKey>,
        /// The payload.
        bytes: Vec<u8>,
        /// Whether it was sent to all members.
        is_broadcast: bool,
        /// Whether it was sent reliably. If not, it may be out of order, and other unreliable
        /// messages may be missing without a [`Self::Gap`].
        is_reliable: bool,
        /// The side on which the message arrived. If it came by a link that bypasses the chain,
        /// this is the side on which its sender probably is. It is `None` if this node sent the
        /// message to itself.
        part: Option<Part>,
    },
    /// This node has missed reliable messages, for example because it was cut off for too long or
    /// did not read its events. The event comes before the sender's next message.
    ///
    /// There is no `Gap` if a sender crashes before its last messages reach anyone, or if all
    /// members that held the messages crash before this node returns.
    #[non_exhaustive]
    Gap {
        /// The sender of the missed messages. It is `None` if the node has missed the messages of
        /// very many senders, or events other than messages.
        from: Option<MemberId>,
        /// The most messages that may have been missed. The count includes the sender's messages to
        /// other members.
        messages: u64,
    },
    /// Addressed messages from this node have travelled the whole chain without finding their
    /// recipient. Only with [`watch_delivery`](super::ChainBuilder::watch_delivery).
    #[non_exhaustive]
    Unreached {
        /// The recipient.
        to: MemberId,
        /// The number of messages. A final event may count messages of an earlier event again.
        messages: u64,
        /// True if the messages will not arrive: the recipient has left, has restarted, has stayed
        /// away, or never was in the room. If false, they still arrive if the recipient returns
        /// within 30 seconds, and otherwise a final event follows.
        is_final: bool,
    },
    /// A link to a neighbour is established.
    Up {
        /// This node's side: the head faces the later neighbour, the tail the earlier one.
        part: Part,
        /// The neighbour.
        peer: Arc<PeerInfo>,
    },
    /// Describes the link to a neighbour. It follows each [`Self::Up`], and each change of path.
    Link {
        /// This node's side.
        part: Part,
        /// The path, and whether it is encrypted.
        info: LinkInfo,
    },
    /// A link to a neighbour has ended. The node repairs the chain by itself.
    Down {
        /// This node's side.
        part: Part,
        /// The reason.
        why: Loss,
    },
    /// A node has become a member. Only with [`watch_members`](super::ChainBuilder::watch_members).
    /// At the start, this event comes once for each existing member, in the order of joining and
    /// including this node.
    ///
    /// It comes before that member's first message or [`Self::Gap`]. If the service has not
    /// announced the sender after 2 seconds, its messages are delivered anyway.
    Joined(Member),
    /// A member has left, crashed or lost its connection to the service. The member may be this
    /// node itself, and it may join again with the same id. Its last messages may arrive after this
    /// event. [`why_left`](super::NodeSender::why_left) returns the reason.
    Left(MemberId),
    /// Names the host, at the start and whenever it changes. The first `Host` event comes after the
    /// initial [`Self::Joined`] events, and a host's `Joined` always precedes its `Host`.
    Host(Host),
    /// A member's data, user or grants have changed. Only with
    /// [`watch_room`](super::ChainBuilder::watch_room). Changes in quick succession are merged into
    /// one event.
    Updated(Member),
    /// Gives the room's state, at the start and whenever it changes. Only with
    /// [`watch_room`](super::ChainBuilder::watch_room). Changes in quick succession are merged into
    /// one event. When the host changes, the state with all writes of the earlier hosts arrives
    /// before the [`Self::Host`] event.
    State(RoomState),
    /// The members cannot be watched, because the operator has switched the member list off.
    /// The node keeps trying. If it succeeds, it reports the changes to the
    /// list, and then a [`Self::Host`].
    WatchFailed(MembersError),
    /// [`Status::id`] or [`Status::trouble`] has changed.
    Status(Status),
    /// The service has rejected this node permanently, or the node has
    /// [crashed](Trouble::CRASHED). This is the last event.
    Refused(Arc<Trouble>),
    /// A member has become unreachable, but stays a member during its
    /// [grace](super::ChainBuilder::grace). [`Self::Back`] or [`Self::Left`] follows. Only with
    /// [`watch_away`](super::ChainBuilder::watch_away).
    Away(MemberId),
    /// A member that was [away](Self::Away) has returned within its grace.
    Back(MemberId),
    /// A member waits for [`respond`](super::NodeSender::respond) or
    /// [`reject`](super::NodeSender::reject). Only with
    /// [`take_requests`](super::ChainBuilder::take_requests).
    #[non_exhaustive]
    Request {
        /// What the answer must name.
        id: RequestId,
        /// The caller.
        from: MemberId,
        /// The caller's key. The request is verified as a message is.
        key: MemberKey,
        /// The payload.
        bytes: Vec<u8>,
    },
}
