//! The response of `GET /api/v1/find?text=TEXT`, which searches for players.
//!
//! `text` has 1 to 256 bytes, and matches part of a name, a user or an origin in any case, an id
//! such as `n17`, an IP address, an `IP:PORT`, or a room's whole name. Any other length gets 400.
//! The route needs the rights of the status page, and waits at most 2 s for the other instances.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Label;

/// The players that match a search.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FindReport {
    /// The members first, and then the departures and refusals, newest first. At most 50 of each
    /// kind.
    pub results: Vec<Finding>,
    /// Whether more results match than are listed.
    pub truncated: bool,
    /// The ids of the instances that did not answer, so that their refusals are missing.
    pub unanswered: Vec<u64>,
    /// Sentences to show below the results: that nothing matches, that more matches, and which
    /// instances did not answer. The wording may change.
    pub notes: Vec<String>,
}

/// A player that is in a room, has left one, or was refused.
///
/// Clients choose `name`, `user`, `origin` and `message`, so show them as text, and isolate their
/// writing direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Finding {
    /// `member`, `left` or `refused`.
    #[schema(value_type = String)]
    pub kind: Label,
    /// The room, which is `default` for the default room; null if the connection was refused before
    /// it named one.
    #[schema(required)]
    pub room: Option<String>,
    /// The client's id, such as `n17`; null if it was refused before it had joined.
    #[schema(required)]
    pub id: Option<String>,
    /// The name that it chose, which is not verified; null if it has none.
    #[schema(required)]
    pub name: Option<String>,
    /// The user that its access token names, if the token's signature was valid.
    #[schema(required)]
    pub user: Option<String>,
    /// The IP address that it connected from. Of an IPv6 address, it is the /64.
    pub address: String,
    /// Its head socket, for `/api/v1/explain` and the `around` of `/api/v1/chain`; null for a
    /// refusal.
    #[schema(required)]
    pub socket: Option<String>,
    /// The origin of the web page that was refused.
    #[schema(required)]
    pub origin: Option<String>,
    /// The instance that the member is connected to, or that refused the player.
    #[schema(required)]
    pub instance: Option<u64>,
    /// Milliseconds since it joined, left or was last refused.
    pub ago_ms: u64,
    /// How often it was refused in the same way; otherwise 1.
    pub count: u64,
    /// The member's state, the cause of the departure, or the `reason` under which
    /// `emnetchain_rejected_total` counts the refusal.
    #[schema(value_type = String)]
    pub reason: Label,
    /// The reason that the host, a moderator or an operator gave for a removal or a ban.
    #[schema(required)]
    pub message: Option<String>,
    /// Where it is, or when and why it left or was refused, as sentences for people. They quote
    /// nothing of a client but the names of rooms. The wording may change.
    pub says: String,
}
