//! The responses of `/api/v1/chains` and `/api/v1/chain`. Ages are in milliseconds of log time.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{JoinPolicyReport, Label};
use crate::base::ids::InstanceId;

/// A list of rooms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct ChainList {
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The number of all rooms, regardless of the query. It includes rooms without a member, which
    /// have only stored data or clients that have crashed.
    pub total: u64,
    /// The number of all rooms that have a broken link, regardless of the query.
    #[serde(default)]
    pub broken: u64,
    /// Whether the list was truncated at `limit`.
    pub more: bool,
    /// The rooms.
    pub chains: Vec<Chain>,
    /// The pools that have a member, by name. `prefix` and `limit` apply to them too, and
    /// `order=broken` lists none.
    #[serde(default)]
    pub pools: Vec<PoolReport>,
    /// Whether `pools` was truncated at `limit`.
    #[serde(default)]
    pub more_pools: bool,
    /// All join policies, regardless of the query.
    #[serde(default)]
    pub terms: Vec<JoinPolicyReport>,
}

/// A room's name and totals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Chain {
    /// Its name; empty for the default room.
    pub name: String,
    /// Its totals.
    #[serde(flatten)]
    pub totals: Totals,
    /// The number of seats, if the room's name has any. Each member takes one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seats: Option<u64>,
    /// The name of its pool, if it belongs to one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
}

/// A pool, with the totals of its rooms.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolReport {
    /// Its name, which ends with `~`. The names of its rooms begin with it.
    pub name: String,
    /// The number of seats in each of its rooms.
    pub seats: u64,
    /// Its rooms that have a member.
    pub rooms: u64,
    /// The members of those rooms.
    pub members: u64,
}

/// The totals of a room. They include both the nodes and the plain JSON clients of that name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Totals {
    /// Members, as `/api/v1/room` lists them. A member that is away counts until its grace ends.
    #[serde(default)]
    pub members: u64,
    /// Plain JSON clients that are not cut off. They are never members.
    #[serde(default)]
    pub plain_clients: u64,
    /// Registered clients, including those that have crashed or are cut off.
    pub clients: u64,
    /// Clients that are cut off from the path.
    pub cut_off: u64,
    /// Sockets waiting for a partner.
    pub asks: u64,
    /// Links in the path, between its first and its last present client. A member is present unless
    /// it is away, and a plain JSON client always counts as present.
    pub links: u64,
    /// Links that are missing between those two clients. A room with such a link is broken.
    pub broken_links: u64,
}

/// Consecutive clients of a chain, with the room's totals. The nodes and the plain JSON clients
/// each have a path of their own. They are listed as one sequence, the nodes first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Window {
    /// The room's name; empty for the default room.
    pub name: String,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// The room's totals.
    #[serde(flatten)]
    pub totals: Totals,
    /// The serial of the first client of the sequence.
    #[schema(required)]
    pub first: Option<u64>,
    /// The serial of the last client of the sequence.
    #[schema(required)]
    pub last: Option<u64>,
    /// The serial of the last client of each path.
    #[serde(default)]
    pub tips: Vec<u64>,
    /// Serials of the clients that precede a broken link; 200 at most.
    pub gaps: Vec<u64>,
    /// Whether `gaps` was truncated.
    pub more_gaps: bool,
    /// Runs that are cut off from the path; 200 at most.
    pub runs_cut_off: Vec<Run>,
    /// Whether there are clients before the window.
    pub earlier: bool,
    /// Whether there are clients after the window.
    pub later: bool,
    /// The serial of the client that `at` selected.
    #[schema(required)]
    pub found: Option<u64>,
    /// The clients in the window, in chain order.
    pub window: Vec<Client>,
}

/// A run of clients that is cut off from the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Run {
    /// The serial of its first client.
    pub first: u64,
    /// The serial of its last client.
    pub last: u64,
    /// The number of its clients.
    pub clients: u64,
    /// Milliseconds since it was cut off.
    pub since_ms: u64,
    /// The cause, as text for people. The wording may change.
    #[schema(value_type = String)]
    pub why: Label,
}

/// A client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Client {
    /// A unique number assigned on joining. Clients are in this order unless a run was cut off.
    pub serial: u64,
    /// The name of its room; empty for the default room.
    pub chain: String,
    /// The socket that faces the later neighbour. An address in 100::/64 is a placeholder for one
    /// that the service could not verify.
    pub head: String,
    /// The socket that faces the earlier neighbour, or its placeholder.
    pub tail: String,
    /// The source address that owns it.
    pub source: String,
    /// `member` (in the path), `counts as first` (in the path, and no earlier client requests a
    /// partner) or `cut off`.
    #[schema(value_type = String)]
    pub standing: Label,
    /// The instance that received its last request.
    #[schema(value_type = u64)]
    pub instance: InstanceId,
    /// The id of that request: `INSTANCE-INCARNATION-CONNECTION`.
    pub request: String,
    /// Milliseconds since it joined.
    pub joined_ms: u64,
    /// Milliseconds since it was last seen.
    pub refreshed_ms: u64,
    /// The state of its head.
    pub head_side: Side,
    /// The state of its tail.
    pub tail_side: Side,
    /// Present only for a protocol 2 client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<Account>,
}

/// The additional state of a protocol 2 client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Account {
    /// The name that the client chose: up to 32 bytes of untrusted text. Escape it for display.
    pub name: String,
    /// The instance that it is connected to; null while it is disconnected.
    #[schema(value_type = Option<u64>, required)]
    pub session: Option<InstanceId>,
    /// The latest update for its head.
    pub head: LastSent,
    /// The latest update for its tail.
    pub tail: LastSent,
}

/// The latest update that the service sent a protocol 2 client about one of its sockets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LastSent {
    /// The version of the socket's state. Both ends of a link have the same.
    pub link: u64,
    /// Why the socket has no partner, as in the NONE message: `first`, `lost`, `tip`, `unreachable`
    /// or `waiting`. Null if it has a partner.
    #[schema(value_type = Option<String>, required)]
    pub why: Option<Label>,
}

/// The state of one socket of a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum Side {
    /// It is waiting for a partner.
    Asking(PendingRequest),
    /// It is linked with its neighbour.
    Linked {
        /// The neighbour's socket.
        partner: String,
        /// Milliseconds since it was linked.
        since_ms: u64,
        /// The cause of the link: `join`, `repair`, `gather` (the clients in between were
        /// unresponsive) or `again` (the same neighbours both requested a partner).
        #[schema(value_type = String)]
        by: Label,
    },
    /// It has no partner and no pending request.
    Open,
    /// It was paired by a repair id with a socket that is not its neighbour.
    Paired {
        /// That socket.
        partner: String,
        /// Milliseconds since it was paired.
        since_ms: u64,
    },
    /// Its partner reported this client as lost, and it has sent no request since.
    Reported {
        /// Milliseconds since the report.
        since_ms: u64,
    },
    /// Never sent. Stands for a state that a later version adds.
    #[serde(other)]
    Other,
}

/// A socket's pending request for a partner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PendingRequest {
    /// Milliseconds that it has waited.
    pub since_ms: u64,
    /// Milliseconds until the request expires.
    pub left_ms: u64,
    /// The instance that holds its connection.
    #[schema(value_type = u64)]
    pub instance: InstanceId,
    /// The id of the request.
    pub request: String,
    /// `CONNECT` or `RECONNECT`.
    #[schema(value_type = String)]
    pub by: Label,
    /// The repair id of a RECONNECT; null unless the HTTP request has the admin token.
    #[schema(required)]
    pub id: Option<String>,
    /// The state of the connection: `open`, `half-closed`, `offered` (the partner's address is in
    /// flight) or `detached` (its instance is gone; the client may resume).
    #[schema(value_type = String)]
    pub line: Label,
}
