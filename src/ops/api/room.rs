//! The bodies of `/api/v1/room` and `/api/v1/watch`. They name the default chain `default`, as
//! tokens do.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A member of a chain.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RoomMember {
    /// Its id, such as `n17`.
    pub(crate) id: String,
    /// The user that its access token names.
    pub(crate) user: Option<String>,
    /// The name that it chose, which is not verified.
    pub(crate) name: String,
    /// Its current data.
    pub(crate) data: String,
    /// The Ed25519 public key that it signs with.
    pub(crate) key: Option<String>,
    /// What else its access token says.
    pub(crate) grants: MemberGrants,
    /// Whether it is silent, and within its grace.
    #[serde(default)]
    pub(crate) away: bool,
}

/// The claim `emnet` of a member's access token.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct MemberGrants {
    /// Whether it may remove members and close the room; null if it may as the host.
    pub(crate) moderate: Option<bool>,
    /// Whether its user has one seat.
    pub(crate) exclusive: bool,
}

/// Somebody who is kept out of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct BanReport {
    /// The user; null for a member that had none.
    pub user: Option<String>,
    /// The id of such a member.
    pub member: Option<String>,
    /// What it is told.
    pub reason: String,
    /// What is left of the ban.
    pub seconds: u64,
}

/// A room, with one page of its members.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct RoomPage {
    /// The members, the oldest first. Crashed and sleeping nodes are listed only during their
    /// grace.
    pub(crate) members: Vec<RoomMember>,
    /// The `from` of the next page; null on the last.
    pub(crate) next: Option<u64>,
    /// The id of the host; null without a member.
    pub(crate) host: Option<String>,
    /// The epoch of the host.
    pub(crate) epoch: Option<u64>,
    /// The version of the state; 0 if there is none.
    pub(crate) version: u64,
    /// Whether it is closed.
    pub(crate) closed: bool,
    /// All bans, whoever has ordered them.
    pub(crate) bans: Vec<BanReport>,
}

/// The state of a room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct StateWrite {
    /// The chain.
    pub(crate) chain: String,
    /// The version that was read; 0 if there was no state.
    pub(crate) version: u64,
    /// Up to 16 KiB, in padded base64.
    pub(crate) data: String,
}

/// The state of a room, as it is stored.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct StateReport {
    /// Its version; 0 if there is none.
    pub(crate) version: u64,
    /// Its bytes, in padded base64.
    pub(crate) data: String,
}

/// Selects a room.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct OneRoom {
    /// The chain.
    pub(crate) chain: String,
}

/// Removes a user or a member, and keeps it out. It has one of `user` and `member`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BanRequest {
    /// The chain.
    pub(crate) chain: String,
    /// A user, present or not.
    pub(crate) user: Option<String>,
    /// A member's id, which stands for its user if it has one.
    pub(crate) member: Option<String>,
    /// What it is told, in at most 128 bytes.
    #[serde(default)]
    pub(crate) reason: String,
    /// From now on, at most a day; 0 only removes. A ban that lasts longer stays.
    pub(crate) seconds: u64,
}

/// Lifts the bans of a user or a member. It has one of `user` and `member`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UnbanRequest {
    /// The chain.
    pub(crate) chain: String,
    /// A user.
    pub(crate) user: Option<String>,
    /// The id that a member had.
    pub(crate) member: Option<String>,
}

/// The data of one event of the watch.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub(crate) enum WatchEvent {
    /// Forget everything: the present follows as events without ids. `why` is `new`, `expired` or
    /// `restored`.
    Reset { why: String },
    /// The present is complete, and changes follow.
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
    /// The chain has a new host. `id` and `epoch` are null once no member is left.
    Host { chain: String, id: Option<String>, epoch: Option<u64> },
    /// The room's state has a new version, which is 0 if the state was deleted.
    State { chain: String, version: u64 },
    /// The room refuses newcomers.
    Closed { chain: String },
    /// The room admits newcomers again.
    Opened { chain: String },
    /// One of a later version.
    #[serde(other, skip_serializing)]
    Unknown,
}

impl WatchEvent {
    pub(crate) fn name(&self) -> &'static str {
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
