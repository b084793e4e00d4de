//! The result of applying a proposal.

use std::collections::BTreeMap;

use super::{
    Certification, Effect, FeedEvent, MemberChange, PlayerDeparture, RefusedRequest, RegistryEvent,
    RoomChange, RoomError, Serial, Verdict,
};
use crate::base::keys::MemberKey;

/// The result of applying a proposal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Whether its commands took effect.
    pub verdict: Verdict,
    /// The effects for sessions, in order.
    pub effects: Vec<Effect>,
    /// Signals and the notices of rooms. They are carried out after `effects`, so that a signal
    /// never arrives before the update that announces its link.
    pub deferred: Vec<Effect>,
    /// The events, for metrics and for the event log.
    pub notes: Vec<RegistryEvent>,
    /// The memberships that began or ended, in order.
    pub member_changes: Vec<MemberChange>,
    /// The events for watchers, in order.
    pub feed: Vec<FeedEvent>,
    /// The id and the result of each [`super::BackEndCommand`]. A success holds the new version if
    /// the command wrote the state, and 0 otherwise.
    pub back_end_results: Vec<(u64, Result<u64, RoomError>)>,
    /// The id of each [`super::OperatorCommand`], and the verdict on it.
    pub operation_verdicts: Vec<(u64, super::OperationVerdict)>,
    pub(crate) room_changes: Vec<RoomChange>,
    /// The contents of the certificate for each WELCOME of a client with keys, in order.
    pub(crate) certifications: Vec<Certification>,
    /// The keys of the clients that `effects` introduce because of a join.
    pub(crate) introduced_keys: BTreeMap<Serial, MemberKey>,
    pub(crate) matches: Vec<MatchOutcome>,
    /// Who has left, and why, for the operator's search.
    pub(crate) departures: Vec<PlayerDeparture>,
    /// Who was refused, and why, for the instances of their sessions.
    pub(crate) refusals: Vec<RefusedRequest>,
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
