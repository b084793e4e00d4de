//! The result of applying a proposal.

use super::{
    Applied, Certification, FeedEvent, LinkSignal, MemberChange, RoomChange, RoomError, RoomNotice,
};
use crate::base::ids::SessionId;

/// The whole result of applying a proposal. [`Applied`] is the part about links.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ApplyOutcome {
    /// The verdict, the events and the other effects.
    pub applied: Applied,
    /// Effects to execute after [`Applied::effects`], so that a signal never arrives before the
    /// update that announces its link.
    pub ice_effects: Vec<SessionEffect>,
    /// The memberships that began or ended, in order.
    pub member_changes: Vec<MemberChange>,
    /// The events for watchers, in order.
    pub feed: Vec<FeedEvent>,
    /// The id and the result of each [`super::BackEndCommand`]. A success holds the new version if
    /// the order wrote the state, and 0 otherwise.
    pub order_results: Vec<(u64, Result<u64, RoomError>)>,
    /// The id of each [`super::OperatorCommand`], and the verdict on it.
    pub operation_verdicts: Vec<(u64, super::OperationVerdict)>,
    pub(crate) room_changes: Vec<RoomChange>,
    /// The contents of the certificate for each WELCOME of a client with keys, in order.
    pub(crate) certifications: Vec<Certification>,
    pub(crate) matches: Vec<MatchOutcome>,
}

/// Which room a CONNECT that names a pool was given (rule 44).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MatchOutcome {
    /// A new room.
    Created,
    /// The oldest offered room.
    Joined,
    /// The room in which its secret already has a seat.
    Returned,
}

impl MatchOutcome {
    /// Returns its label in metrics.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Joined => "joined",
            Self::Returned => "returned",
        }
    }
}

/// An effect on a node's session that concerns no link: a signal, a refusal or a notice.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionEffect {
    /// Deliver a signal from the partner.
    Signal(LinkSignal),
    /// Refuse a CONNECT without the capability, because its chain requires encryption.
    EncryptionRequired(SessionId),
    /// Refuse a CONNECT without keys, because its chain is strict.
    IdentityRequired(SessionId),
    /// Send a notice about the room.
    Room(SessionId, RoomNotice),
}

impl SessionEffect {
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
