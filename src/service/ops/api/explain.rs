//! The response of `/api/v1/explain`. Ages are in milliseconds of log time.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Client, Label, PendingRequest};

/// The state and recent history of a socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    /// The socket.
    pub address: String,
    /// `head` or `tail`, if a client owns it.
    #[schema(value_type = Option<String>, required)]
    pub part: Option<Label>,
    /// The client that owns it; null if it is in no room.
    #[schema(required)]
    pub client: Option<Client>,
    /// Its pending RECONNECT requests, if it is in no room.
    pub waits: Vec<PendingRequest>,
    /// The state as text for people. The wording may change.
    pub says: Vec<String>,
    /// The last 100 events of the client or socket at most, oldest first.
    pub events: Vec<HistoryEvent>,
    /// How far back this instance's event log goes.
    pub history: EventLogStats,
}

/// An event from the event log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HistoryEvent {
    /// Milliseconds since the event.
    pub ago_ms: u64,
    /// The index of the log entry that caused it.
    pub entry: u64,
    /// The id of the request that it concerns.
    #[schema(required)]
    pub request: Option<String>,
    /// The event as text for people. The wording may change.
    pub text: String,
}

/// The size of an instance's in-memory event log, which all rooms share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventLogStats {
    /// The number of events in the log.
    pub events: usize,
    /// The maximum number of events.
    pub capacity: usize,
    /// Milliseconds since the oldest event; null if there is none.
    #[schema(required)]
    pub since_ms: Option<u64>,
}
