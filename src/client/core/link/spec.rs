//! What the owner of a link decides about it.

use crate::client::core::{action::SocketId, channel::LinkId};

/// The id, the socket and the role of a link.
#[derive(Clone, Copy, Debug)]
pub(in crate::client::core) struct LinkSpec {
    pub(in crate::client::core) id: LinkId,
    pub(in crate::client::core) socket: SocketId,
    pub(in crate::client::core) role: LinkRole,
}

/// The two ends of a link must have different roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client::core) enum LinkRole {
    /// Controls ICE, is the QUIC client, asks for a relay first, and reports the path.
    Initiator,
    Responder,
}
