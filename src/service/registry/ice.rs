//! The commands, effects and views of the `ice` capability (rules version 4), and [`ApplyOutcome`],
//! the full result of applying a proposal.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    Applied, Certification, FeedEvent, MemberChange, RoomChange, RoomError, RoomNotice, Serial,
};
use crate::base::{
    ids::{Part, SessionId},
    vicinity::Vicinity,
};

/// A SIGNAL, described from one end of a link: the sender's end in a command, and the recipient's
/// end in an effect.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LinkSignal {
    /// The session of that end.
    pub session: SessionId,
    /// Its socket.
    pub part: Part,
    /// The number of the link.
    pub link: Serial,
    /// Opaque to the service; at most [`crate::base::limits::SIGNAL_BYTES_MAX`] bytes.
    pub data: String,
    /// Only the recipient's instance fills this in, so it is neither stored nor sent to others.
    #[serde(skip)]
    pub(crate) vicinity: Vicinity,
}

impl LinkSignal {
    /// Creates a signal.
    pub fn new(session: SessionId, part: Part, link: Serial, data: String) -> Self {
        Self { session, part, link, data, vicinity: Vicinity::Unknown }
    }
}

/// Omits the data, which holds ICE and relay credentials.
impl fmt::Debug for LinkSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { session, part, link, data, .. } = self;
        write!(f, "Signal({session}, {part:?}, {link:?}, {} bytes)", data.len())
    }
}

/// A client's report of whether one of its links is direct or relayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PathReport {
    /// The client's session.
    pub session: SessionId,
    /// Its socket.
    pub part: Part,
    /// The number of the link.
    pub link: Serial,
    /// Whether the link runs through a relay.
    pub is_relayed: bool,
}

impl PathReport {
    /// Creates a report.
    pub fn new(session: SessionId, part: Part, link: Serial, is_relayed: bool) -> Self {
        Self { session, part, link, is_relayed }
    }
}

/// Whether a link is encrypted and relayed, as far as the service knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkTransport {
    /// Whether both ends have the `ice` capability.
    pub is_encrypted: bool,
    /// Whether an encrypted link is relayed; `None` until an end has reported its path, and for
    /// unencrypted links, which cannot be relayed.
    pub is_relayed: Option<bool>,
}

/// The whole result of applying a proposal. It wraps [`Applied`], because adding fields or variants
/// to that type and its parts would break the public API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyOutcome {
    /// The verdict, the events and the other effects.
    pub applied: Applied,
    /// Effects to execute after [`Applied::effects`], so that a signal never arrives before the
    /// update that announces its link.
    pub ice_effects: Vec<IceEffect>,
    /// The memberships that began or ended, in order.
    pub member_changes: Vec<MemberChange>,
    /// The events for watchers, in order.
    pub feed: Vec<FeedEvent>,
    /// The id and the result of each [`super::RoomOrder`]. A success holds the new version if the
    /// order wrote the state, and 0 otherwise.
    pub order_results: Vec<(u64, Result<u64, RoomError>)>,
    /// The id of each [`super::ChainOperation`], and the verdict on it.
    pub operation_verdicts: Vec<(u64, super::OperationVerdict)>,
    pub(crate) room_changes: Vec<RoomChange>,
    /// The contents of the certificate for each WELCOME of a client with keys, in order.
    pub(crate) certifications: Vec<Certification>,
}

/// An effect on a session. These effects were added in rules version 4 or later, and despite the
/// name, not all of them concern ICE.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum IceEffect {
    /// Deliver a signal from the partner.
    Signal(LinkSignal),
    /// Refuse a CONNECT without the capability, because its chain requires encryption.
    EncryptionRequired(SessionId),
    /// Refuse a CONNECT without keys, because its chain is strict.
    IdentityRequired(SessionId),
    /// Send a notice about the room.
    Room(SessionId, RoomNotice),
}

impl IceEffect {
    /// Returns the session that it concerns.
    pub fn session(&self) -> SessionId {
        match self {
            Self::Signal(LinkSignal { session, .. })
            | Self::EncryptionRequired(session)
            | Self::IdentityRequired(session)
            | Self::Room(session, _) => *session,
        }
    }
}
