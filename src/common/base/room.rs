//! The requests with which a member changes its room, and their errors. Clients send these
//! requests, and the registry accepts or refuses them.

use std::{fmt, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::limits::{
    ACCESS_TOKEN_BYTES_MAX, BAN_MAX, PROFILE_DATA_BYTES_MAX, REASON_BYTES_MAX, ROOM_STATE_BYTES_MAX,
};

/// The bytes of a room's state. Copies share them.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateBytes(pub Arc<[u8]>);

/// Prints only the length, because the content belongs to the application.
impl fmt::Debug for StateBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StateBytes({})", self.0.len())
    }
}

/// The permissions in the `emnet` claim of a member's access token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grants {
    /// Whether the member may remove members and close the room. With `None`, it may do so only
    /// while it is the host.
    pub moderate: Option<bool>,
    /// Whether the user is limited to a single seat in the room, so that a newer node of the user
    /// replaces the older node.
    pub exclusive: bool,
    /// Whether the member may write the room's state without being the host.
    #[serde(default)]
    #[cfg_attr(feature = "server", serde(with = "super::codec::Since::<13>"))]
    pub write: bool,
}

impl Grants {
    /// Creates grants with these values, and without [`Self::write`].
    pub fn new(moderate: Option<bool>, exclusive: bool) -> Self {
        Self { moderate, exclusive, write: false }
    }

    /// Returns whether these grants make the member a moderator.
    pub fn is_moderator(self) -> bool {
        self.moderate == Some(true)
    }
}

/// A change that a member asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MemberAction {
    /// Replaces the member's own data.
    SetData(String),
    /// Replaces the room's state.
    SetState {
        /// The epoch in which the writer is the host. It is ignored with [`Grants::write`].
        epoch: u64,
        /// The version of the state that the writer last read.
        version: u64,
        /// The new state.
        data: StateBytes,
    },
    /// Removes a member.
    Remove(Expulsion),
    /// Closes the room to newcomers, or opens it.
    SetClosed(bool),
}

/// A request to remove a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Expulsion {
    /// The number in the member's id, such as 17 for `n17`.
    pub member: u64,
    /// The reason that is sent to the member.
    pub reason: String,
    /// How long the member's secret and user are banned, in milliseconds.
    pub ban_ms: u64,
}

impl Expulsion {
    /// Creates a removal request.
    pub fn new(member: u64, reason: String, ban_ms: u64) -> Self {
        Self { member, reason, ban_ms }
    }

    pub fn check_limits(&self) -> Result<(), OverLimit> {
        OverLimit::check_removal(&self.reason, Duration::from_millis(self.ban_ms))
    }
}

impl MemberAction {
    pub fn check_limits(&self) -> Result<(), RoomError> {
        Ok(match self {
            Self::SetData(data) => OverLimit::check_data(data),
            Self::SetState { data, .. } => OverLimit::check_state(data.0.len()),
            Self::Remove(order) => order.check_limits(),
            Self::SetClosed(_) => Ok(()),
        }?)
    }
}

/// The value that causes a [`RoomError::TooLarge`]. The checks borrow their arguments, so that a
/// caller can refuse a value before it copies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverLimit {
    #[error("the room's state is over its limit of {ROOM_STATE_BYTES_MAX} bytes")]
    State,
    #[error("the member's data is over its limit of {PROFILE_DATA_BYTES_MAX} bytes")]
    Data,
    #[error("the reason of the removal is over its limit of {REASON_BYTES_MAX} bytes")]
    Reason,
    #[error(
        "the ban is over its limit of {} hours; to keep a user out for longer, issue no token to \
         that user",
        BAN_MAX.as_secs() / 3600
    )]
    Ban,
}

impl OverLimit {
    pub fn check_state(bytes: usize) -> Result<(), Self> {
        (bytes <= ROOM_STATE_BYTES_MAX).ok_or(Self::State)
    }

    pub fn check_data(data: &str) -> Result<(), Self> {
        (data.len() <= PROFILE_DATA_BYTES_MAX).ok_or(Self::Data)
    }

    pub fn check_removal(reason: &str, ban: Duration) -> Result<(), Self> {
        (reason.len() <= REASON_BYTES_MAX).ok_or(Self::Reason)?;
        (ban.as_millis() <= BAN_MAX.as_millis()).ok_or(Self::Ban)
    }
}

impl From<OverLimit> for RoomError {
    fn from(_: OverLimit) -> Self {
        Self::TooLarge
    }
}

/// Why a call about the room has failed. After any error except [`Self::Unconfirmed`],
/// [`Self::Ended`] and [`Self::Crashed`], the room is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RoomError {
    /// This node is not the host, or not in that epoch.
    #[error("this node is not the host, or not in that epoch")]
    NotHost,
    /// The state has changed since the version that the writer read.
    #[error("the room's state has changed since that version; read it again")]
    Conflict,
    /// No other client of the room has that id.
    #[error("no other member of this room has that id")]
    NoSuchMember,
    /// An argument is over its limit.
    #[error(
        "an argument is over its limit: a room's state may have {ROOM_STATE_BYTES_MAX} bytes, a \
         member's data {PROFILE_DATA_BYTES_MAX}, and the reason of a removal {REASON_BYTES_MAX}; a \
         ban may last {} hours",
        BAN_MAX.as_secs() / 3600
    )]
    TooLarge,
    /// The service has reached its limit on room data, in total or for this address, or the room
    /// has reached its limit on bans.
    #[error(
        "the service holds as much room data as it may, in all or for this address, or the room \
         has no space for another ban"
    )]
    Full,
    /// Too many changes at once. Try again later.
    #[error("too many changes at once; try again later")]
    Busy,
    /// The service's operator has switched room state or the member list off.
    #[error("the service's operator has switched this off (--room-state, --member-list)")]
    Disabled,
    /// The service does not know this call.
    #[error("the service does not support this call; its operator must upgrade it")]
    Unsupported,
    /// The service could not be reached for 15 seconds.
    #[error("the service could not be reached in time")]
    Unavailable,
    /// The outcome is unknown: the change may have taken effect, or may still do so.
    #[error("the service has not confirmed the change, which may have taken effect")]
    Unconfirmed,
    /// The node has stopped. The outcome of a change that was under way is unknown.
    #[error(
        "the node has ended: it has left its room, has detached, or was refused; a change that was \
         under way may have taken effect"
    )]
    Ended,
    /// The change is forbidden by an access token's grants or by the back end, even for the host.
    #[error(
        "this node's access token forbids that, the back end has closed the room, or it needs a \
         grant: `moderate` to remove a member that has `write` or `moderate`, and `write` to \
         replace a state that was written with `write`"
    )]
    Forbidden,
    /// The node's task has panicked. The outcome of a change that was under way is unknown.
    #[error("the node has crashed; a change that was under way may have taken effect")]
    Crashed,
    /// The access token was not taken, because it would cross a public network without TLS.
    #[error(
        "the token is not sent without TLS to a service that has no private address; join by \
         emnets:// or wss://, or add ?insecure to the URL to send it in plaintext"
    )]
    NeedsTls,
    /// The access token was not taken, because it is over its limit.
    #[error(
        "the access token has more than {ACCESS_TOKEN_BYTES_MAX} bytes; have the back end leave \
         out the claims that the service does not read"
    )]
    TokenTooLarge,
}

impl RoomError {
    /// The errors that the service can send. The remaining variants arise in the client.
    pub(crate) const OF_SERVICE: [Self; 9] = [
        Self::Forbidden,
        Self::NotHost,
        Self::Conflict,
        Self::NoSuchMember,
        Self::TooLarge,
        Self::Full,
        Self::Busy,
        Self::Disabled,
        Self::Unsupported,
    ];

    /// Returns the error's name in protocol 2, in metrics and in Python.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NotHost => "not_host",
            Self::Conflict => "conflict",
            Self::NoSuchMember => "no_such_member",
            Self::TooLarge => "too_large",
            Self::Full => "full",
            Self::Busy => "busy",
            Self::Disabled => "disabled",
            Self::Unsupported => "unsupported",
            Self::Unavailable => "unavailable",
            Self::Unconfirmed => "unconfirmed",
            Self::Ended => "ended",
            Self::Crashed => "crashed",
            Self::Forbidden => "forbidden",
            Self::NeedsTls => "needs_tls",
            Self::TokenTooLarge => Self::TooLarge.as_str(),
        }
    }

    /// Parses an error's name. An unknown name, from a newer service, is treated as `Busy`.
    pub(crate) fn parse(why: &str) -> Self {
        Self::OF_SERVICE.into_iter().find(|it| it.as_str() == why).unwrap_or(Self::Busy)
    }
}
