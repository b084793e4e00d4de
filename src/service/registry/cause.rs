//! The exact causes of departures and refusals. Clients are told less, because a refusal must
//! not reveal which rooms exist, and members learn only a [`DepartureReason`].
//!
//! None of this is stored. The texts are for operators, in `room find`, `explain` and the log. They
//! quote nothing that a client has chosen.

use std::fmt;

use super::{DepartureReason, RoomNotice};
use crate::base::ids::{Age, Part};

/// Why a player is out of its room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DepartureCause {
    /// It sent LEAVE.
    Left,
    /// It has joined another room of its pool.
    Moved,
    /// It was absent for too long. `grace_ms` is the grace that it had asked for, or 0.
    Absent { how: Absence, grace_ms: u16 },
    /// Another process has resumed its client.
    Restarted,
    /// It was removed with this notice.
    Dismissed(Box<RoomNotice>),
    /// An operator has removed all clients of its room.
    RoomDropped,
    /// It is a plain JSON client, which the room's new join policy bars.
    Barred,
    /// It was inactive for the retention time.
    Expired,
    /// Its requests have ended before it had any partner.
    NeverLinked,
    /// It was evicted, because of its source's quota or else because the registry was full.
    Evicted { is_over_quota: bool },
    /// A newer client of its source uses one of its sockets.
    SocketTaken,
}

/// How a member went missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// Its session has ended.
    Disconnected,
    /// The incarnation that held its session has ended.
    InstanceGone,
    /// It has a session, but does not answer its probe.
    Unresponsive,
}

impl DepartureCause {
    /// Returns what the other members are told.
    pub(super) fn reason(&self) -> DepartureReason {
        match self {
            Self::Left | Self::Moved => DepartureReason::Left,
            Self::Absent { .. } | Self::Expired | Self::NeverLinked => DepartureReason::Silent,
            Self::Restarted => DepartureReason::Restarted,
            Self::Dismissed(_)
            | Self::RoomDropped
            | Self::Barred
            | Self::Evicted { .. }
            | Self::SocketTaken => DepartureReason::Removed,
        }
    }

    /// Returns its name in the operators' HTTP API.
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            Self::Left => "left",
            Self::Moved => "moved",
            Self::Absent { how: Absence::Disconnected, .. } => "disconnected",
            Self::Absent { how: Absence::InstanceGone, .. } => "instance_gone",
            Self::Absent { how: Absence::Unresponsive, .. } => "unresponsive",
            Self::Restarted => "restarted",
            Self::Dismissed(notice) if **notice == RoomNotice::Displaced => "seat_taken",
            Self::Dismissed(notice) if **notice == RoomNotice::TokenChanged => "token_changed",
            Self::Dismissed(notice) => notice.label(),
            Self::RoomDropped => "room_dropped",
            Self::Barred => "barred",
            Self::Expired => "expired",
            Self::NeverLinked => "never_linked",
            Self::Evicted { .. } => "evicted",
            Self::SocketTaken => "socket_taken",
        }
    }

    /// Returns the reason that was given for a removal.
    pub(crate) fn message(&self) -> Option<&str> {
        if let Self::Dismissed(notice) = self { notice.message() } else { None }
    }
}

impl fmt::Display for DepartureCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Left => "it announced that it was leaving",
            Self::Moved => "it joined another room of its pool",
            Self::Absent { how, grace_ms } => {
                f.write_str(match how {
                    Absence::Disconnected => "its connection ended without a goodbye",
                    Absence::InstanceGone => "its instance stopped serving it",
                    Absence::Unresponsive => "it stopped answering on its open connection",
                })?;
                if *grace_ms > 0 {
                    let grace = Age((*grace_ms).into());
                    return write!(f, ", and it did not return within its grace of {grace}");
                }
                ", and it did not return in time"
            }
            Self::Restarted => "its program restarted, and joined again with the same id",
            Self::Dismissed(notice) => return notice.describe(f),
            Self::RoomDropped => "an operator dropped the room",
            Self::Barred => "the room got a join policy that bars plain JSON clients",
            Self::Expired => "it was inactive for so long that its record expired",
            Self::NeverLinked => "it stopped waiting before it had a neighbour",
            Self::Evicted { is_over_quota: true } => {
                "it was evicted, because its address had too many clients \
                 (--clients-per-source-max)"
            }
            Self::Evicted { is_over_quota: false } => {
                "it was evicted, because the registry was full (--clients-max)"
            }
            Self::SocketTaken => "a newer client at its address took one of its sockets",
        };
        f.write_str(text)
    }
}

/// Why the registry has refused a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// Another client uses this socket.
    AddressTaken(Part),
    /// A socket belongs to another source address, or to a node.
    NotOwner,
    /// The client has connected again since, with this `seq`.
    TakenOver { newest: u64 },
    /// The room has a shared token, and the client sent none.
    TokenMissing,
    /// The client's shared token is not the room's.
    TokenWrong,
    /// The client sent a shared token, and the room has none.
    TokenUnchecked,
    /// The instance admits only created rooms.
    Unlisted,
    /// The room has reached the limit of its join policy.
    PolicyLimit,
    /// The room has reached the size in the client's access token.
    TokenLimit,
    /// The room requires encryption.
    Unencrypted,
    /// The room is strict, and the client has no keys.
    Unidentified,
    /// The room's join policy bars plain JSON clients.
    PlainBarred,
    /// The room is closed, and the client is a plain JSON client.
    PlainClosed,
    /// The room has seats, and the client is a plain JSON client.
    PlainSeatless,
    /// The client gets this notice.
    Room(Box<RoomNotice>),
}

impl RefusalCause {
    /// Returns the reason that was given for a removal or a ban.
    pub(crate) fn message(&self) -> Option<&str> {
        if let Self::Room(notice) = self { notice.message() } else { None }
    }
}

impl fmt::Display for RefusalCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::AddressTaken(_) => "another client uses one of its sockets",
            Self::NotOwner => "one of its sockets belongs to another client",
            Self::TakenOver { .. } => "a newer connection has used the same secret",
            Self::TokenMissing => "the room has a token, and it sent none",
            Self::TokenWrong => "its token is not the room's token",
            Self::TokenUnchecked => {
                "it sent a token, and no room of this exact name has one to check it against"
            }
            Self::Unlisted => "the room was not created, which --chains listed requires",
            Self::PolicyLimit => "the room has reached the limit of its join policy (--max)",
            Self::TokenLimit => "the room has reached the size in its access token",
            Self::Unencrypted => "the room requires encryption, and it cannot encrypt",
            Self::Unidentified => "the room is strict, and it has no keys",
            Self::PlainBarred => "the room's join policy bars plain JSON clients",
            Self::PlainClosed => "the room is closed",
            Self::PlainSeatless => "a room with seats admits no plain JSON clients",
            Self::Room(notice) => return notice.describe(f),
        };
        f.write_str(text)
    }
}

impl RoomNotice {
    /// Returns the label in metrics of a request that is refused with this notice.
    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Expelled { ban_ms: 1.., .. } | Self::ExpelledByModerator { ban_ms: 1.., .. } => {
                "banned"
            }
            Self::Expelled { .. }
            | Self::ExpelledByModerator { .. }
            | Self::Displaced
            | Self::Done { .. }
            | Self::Removed(_) => "removed",
            Self::Closed | Self::Deserted => "room_closed",
            Self::Full => "room_full",
            Self::Replaced => "replaced",
            Self::TokenChanged => "bad_token",
            Self::TokenRequired => "bad_access_token",
        }
    }

    fn message(&self) -> Option<&str> {
        let (Self::Expelled { reason, .. } | Self::ExpelledByModerator { reason, .. }) = self
        else {
            return None;
        };
        Some(reason.as_str()).filter(|it| !it.is_empty())
    }

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut removal = |who: &str, ban_ms: u64| match ban_ms {
            0 => write!(f, "{who} removed it"),
            _ => write!(f, "{who} banned it, and the ban had {} to run", Age(ban_ms)),
        };
        let text = match self {
            Self::Expelled { is_by_operator, ban_ms, .. } => {
                return removal(if *is_by_operator { "an operator" } else { "the host" }, *ban_ms);
            }
            Self::ExpelledByModerator { ban_ms, .. } => return removal("a moderator", *ban_ms),
            Self::Closed => "the room is closed",
            Self::Deserted => "the room belongs to a pool, and has no members",
            Self::Full => "every seat of the room is taken",
            Self::Displaced => "a newcomer took its seat while it was absent",
            Self::Replaced => "a newer node of its user took its seat",
            Self::TokenChanged => "the room got a new token",
            Self::TokenRequired => "it needs a valid access token",
            // These two notices end no session.
            Self::Done { .. } | Self::Removed(_) => "",
        };
        f.write_str(text)
    }
}
