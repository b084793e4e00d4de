//! Join policies, which control who may join a room, and the request bodies of `/api/v1/chain/*`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Creates or changes a join policy. On a change, omitted fields keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct JoinPolicyRequest {
    /// The name of the room; empty for the default room.
    pub name: String,
    /// The token that clients must present: 8 to 128 visible ASCII characters other than `}`. Empty
    /// for no token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The maximum number of connected protocol 2 clients; 0 for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u64>,
    /// Whether legacy clients, which cannot present a token, may join. The default is false if the
    /// request sets a token, and otherwise true for a new policy. Barring them removes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub legacy: Option<bool>,
    /// Whether only clients that encrypt their links may join, which excludes legacy clients.
    /// For a new policy the default is false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub require_encryption: Option<bool>,
    /// The same as `require_encryption`, because every node signs and seals its messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict: Option<bool>,
}

/// Selects a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OneChain {
    /// Its name; empty for the default room.
    pub name: String,
}

/// Removes a member from its room, with all other clients of its user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RemovalRequest {
    /// The name of the room; empty for the default room.
    pub name: String,
    /// The member's id: `n` followed by its serial, such as `n17`.
    pub member: String,
    /// The reason, which the member is told; at most 128 bytes.
    #[serde(default)]
    pub reason: String,
    /// Seconds for which neither the member (identified by its secret) nor its user may rejoin; at
    /// most a day.
    pub ban_seconds: u64,
}

/// The join policy of a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinPolicy {
    /// The name of the room; empty for the default room.
    pub name: String,
    /// Whether clients need a token. The token itself is never returned.
    pub token: bool,
    /// The maximum number of connected protocol 2 clients; null for no limit.
    #[schema(required)]
    pub max: Option<u64>,
    /// The number of connected protocol 2 clients.
    pub connected: u64,
    /// Whether legacy clients may join.
    pub legacy: bool,
}

/// The join policy of a room, with its security requirements.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct JoinPolicyReport {
    /// The other settings.
    #[serde(flatten)]
    pub policy: JoinPolicy,
    /// Whether only clients that encrypt their links may join.
    #[serde(default)]
    pub require_encryption: bool,
    /// Like `require_encryption`, this excludes legacy clients.
    #[serde(default)]
    pub strict: bool,
}
