//! What the owner of a link decides about it.

use crate::{
    base::ids::MemberId,
    client::core::{action::SocketId, channel::LinkId},
};

/// The id, the socket and the role of a link.
#[derive(Clone, Copy, Debug)]
pub(in crate::client::core) struct LinkSpec {
    pub(in crate::client::core) id: LinkId,
    pub(in crate::client::core) socket: SocketId,
    pub(in crate::client::core) role: LinkRole,
}

impl LinkSpec {
    /// Returns the peer of a member link.
    pub(super) fn member(self) -> Option<MemberId> {
        if let LinkId::Member(member) = self.id { Some(member) } else { None }
    }
}

/// The two ends of a link must have different roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client::core) enum LinkRole {
    /// Controls ICE, and is the QUIC client. Of two neighbours, it reports the path, and its
    /// relay is preferred.
    Initiator,
    Responder,
}
