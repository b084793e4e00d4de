//! The bodies of `/api/v1/room` and `/api/v1/watch`. They name the default room `default`, as
//! tokens do.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A member of a room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomMember {
    /// Its id, such as `n17`.
    pub id: String,
    /// The user that its access token names.
    pub user: Option<String>,
    /// The name that it chose, which is not verified.
    pub name: String,
    /// Its current data.
    pub data: String,
    /// The Ed25519 public key that it signs with.
    pub(crate) key: Option<String>,
    /// The grants in its access token.
    pub grants: MemberGrants,
    /// Whether it has gone silent, but is still within the grace period that it asked for.
    #[serde(default)]
    pub(crate) away: bool,
}

/// The claim `emnet` of a member's access token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct MemberGrants {
    /// Whether it may remove members and close the room; null if it may do so only while it is the
    /// host.
    pub moderate: Option<bool>,
    /// Whether its user may have only one node in the room, so that a new node replaces the old
    /// node.
    pub(crate) exclusive: bool,
    /// Whether it may write the room's state without being the host. It is left out if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) write: bool,
}

/// A user or member that is banned from a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BanReport {
    /// The banned user; null if the banned member had no user.
    pub user: Option<String>,
    /// The id of the banned member, if it had no user.
    pub member: Option<String>,
    /// The reason, which the banned node is told.
    pub reason: String,
    /// Seconds until the ban ends.
    pub seconds: u64,
}

/// A room, with one page of its members.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RoomPage {
    /// The members, oldest first. A crashed or sleeping node is listed only until its grace period
    /// ends.
    pub members: Vec<RoomMember>,
    /// The value of `from` that requests the next page; null on the last page.
    pub next: Option<u64>,
    /// The id of the host; null if the room has no member.
    pub host: Option<String>,
    /// The host's epoch: a number that rises whenever the host changes.
    pub(crate) epoch: Option<u64>,
    /// The version of the state; 0 if there is none.
    pub(crate) version: u64,
    /// Whether it is closed.
    pub(crate) closed: bool,
    /// All bans, regardless of who issued them.
    pub bans: Vec<BanReport>,
}

/// The state of a room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StateWrite {
    /// The room.
    pub chain: String,
    /// The version that was read; 0 if there was no state.
    pub version: u64,
    /// Up to 16 KiB, in padded base64.
    pub data: String,
}

/// The state of a room, as it is stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StateReport {
    /// Its version; 0 if there is none.
    pub version: u64,
    /// Its bytes, in padded base64.
    pub data: String,
}

/// Selects a room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OneRoom {
    /// The room.
    pub chain: String,
}

/// Removes and bans a user or a member. Set either `user` or `member`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BanRequest {
    /// The room.
    pub chain: String,
    /// The user to ban, who need not be in the room.
    pub user: Option<String>,
    /// The id of the member to ban. If the member has a user, that user is banned.
    pub member: Option<String>,
    /// The reason, which the removed node is told; at most 128 bytes.
    #[serde(default)]
    pub reason: String,
    /// The duration of the ban from now, at most a day. 0 removes without a ban. An existing ban
    /// that ends later is not shortened.
    pub seconds: u64,
}

/// Lifts the bans of a user or a member. Set either `user` or `member`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UnbanRequest {
    /// The room.
    pub chain: String,
    /// A user.
    pub user: Option<String>,
    /// The id that a member had.
    pub member: Option<String>,
}

/// The data of one event of the watch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum WatchEvent {
    /// Discard your copy of the state: the current state follows, as events without ids. `why` is
    /// `new`, `expired` or `restored`.
    Reset { why: String },
    /// The listing of the current state is complete; the events that follow are changes.
    Listed,
    /// Nothing has happened for two seconds.
    Heartbeat,
    /// A node has become a member.
    Joined {
        chain: String,
        #[serde(flatten)]
        member: RoomMember,
    },
    /// A member's data, user, grants or key have changed, or it is away or back.
    Updated {
        chain: String,
        #[serde(flatten)]
        member: RoomMember,
    },
    /// A membership has ended. `why` is `left`, `silent`, `removed` or `restarted`.
    Left { chain: String, id: String, why: String },
    /// The room has a new host. `id` and `epoch` are null once no member is left.
    Host { chain: String, id: Option<String>, epoch: Option<u64> },
    /// The room's state has a new version, which is 0 if the state was deleted.
    State { chain: String, version: u64 },
    /// The room refuses newcomers.
    Closed { chain: String },
    /// The room admits newcomers again.
    Opened { chain: String },
    /// An event that a later version has added.
    #[serde(other, skip_serializing)]
    Unknown,
}

impl WatchEvent {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Reset { .. } => "reset",
            Self::Listed => "listed",
            Self::Heartbeat => "heartbeat",
            Self::Joined { .. } => "joined",
            Self::Updated { .. } => "updated",
            Self::Left { .. } => "left",
            Self::Host { .. } => "host",
            Self::State { .. } => "state",
            Self::Closed { .. } => "closed",
            Self::Opened { .. } => "opened",
            Self::Unknown => "unknown",
        }
    }
}
