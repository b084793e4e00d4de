//! How links carry data, and the responses that include it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BanReport, Explanation, Label, Window};

/// How a link between two neighbours carries data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct TransportReport {
    /// The serial of the earlier client, whose head is linked.
    pub head_serial: u64,
    /// The serial of the later client, whose tail is linked.
    pub tail_serial: u64,
    /// `direct` or `relayed`. Null for an encrypted link until one of its ends reports a path.
    #[schema(value_type = Option<String>, required)]
    pub path: Option<Label>,
    /// Whether both ends have the capability `ice`, and so use QUIC. Other links are always direct.
    pub encrypted: bool,
}

/// Consecutive clients of a chain, with the room's totals and the transports of their links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ChainReport {
    /// The clients and totals.
    #[serde(flatten)]
    pub window: Window,
    /// Every link with at least one end in the window, in chain order.
    #[serde(default)]
    pub transports: Vec<TransportReport>,
    /// The serial of the room's host, which may lie outside the window. Null if the room has no
    /// member.
    #[serde(default)]
    pub host: Option<u64>,
    /// The clients in the window that have keys, in chain order.
    #[serde(default)]
    pub keys: Vec<KeyReport>,
    /// The clients in the window that have joined with an access token, in chain order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<UserReport>,
    /// Present if the room has a state or recent removals, or is closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub room: Option<RoomReport>,
    /// The serials of the clients in the window that have come over a WebSocket, as pages do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pages: Vec<u64>,
    /// The serials of the protocol 2 clients in the window that are absent, for example because
    /// they have crashed or are asleep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent: Vec<u64>,
    /// The number of seats, if the room's name has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seats: Option<u64>,
    /// The number of seats that members have taken. Present together with `seats`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seats_taken: Option<u64>,
}

/// Returns how many seats of a room are taken, and how many it has. This is not public API.
pub fn seats_of(report: &ChainReport) -> Option<(u64, u64)> {
    report.seats_taken.zip(report.seats)
}

/// The user that a client's access token has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UserReport {
    /// The serial of the client.
    pub serial: u64,
    /// The claim `sub`.
    pub user: String,
    /// Whether its token makes it a moderator.
    #[serde(default)]
    pub moderator: bool,
}

/// A summary of a room: its state, whether it is closed, and its bans. The state itself is at
/// `/api/v1/room/state`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RoomReport {
    /// The version of the state; 0 if there is none.
    pub version: u64,
    /// The size of the state in bytes.
    pub bytes: u64,
    /// Whether it refuses newcomers.
    pub closed: bool,
    /// The number of bans.
    pub bans: u64,
    /// The users and members that are currently banned.
    #[serde(default)]
    pub banned: Vec<BanReport>,
}

/// The key that the service has bound to a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct KeyReport {
    /// The serial of the client.
    pub serial: u64,
    /// The Ed25519 public key that it signs with: 43 characters of base64url.
    pub key: String,
    /// Whether it also links with members that are not its neighbours.
    pub direct_links: bool,
}

/// The state and recent history of a socket, with the transports of its client's links.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct SocketReport {
    /// The state and history.
    #[serde(flatten)]
    pub explanation: Explanation,
    /// The links of the client that owns the socket, in chain order.
    #[serde(default)]
    pub transports: Vec<TransportReport>,
}
