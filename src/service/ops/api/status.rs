//! The response of `/status`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Label;
use crate::base::ids::InstanceId;

/// The status of an instance and its cluster, with warnings.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StatusReport {
    /// The status.
    #[serde(flatten)]
    pub status: Status,
    /// The partial failures of the network between the instances, and on the leader also the
    /// followers that are catching up; absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The use of the relay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<RelayReport>,
}

/// The use of the relay.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RelayReport {
    /// Links between neighbours that are reported as relayed, in the whole cluster.
    pub links: u64,
    /// Allocations in this instance's built-in relay. A relayed link has one for each end.
    pub allocations: u64,
    /// The `relay_allocations_max` of this instance; 0 if its built-in relay is off.
    pub allocations_max: u64,
}

/// The status of an instance and its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// The version of the program.
    #[schema(value_type = String)]
    pub version: Label,
    /// The cluster id: 32 hexadecimal digits.
    pub cluster: String,
    /// The id of this instance.
    #[schema(value_type = u64)]
    pub node: InstanceId,
    /// Its raft role: `leader`, `follower`, `candidate`, `learner` or `shutdown`.
    #[schema(value_type = String)]
    pub role: Label,
    /// The leader's id; null unless this instance is in contact with a leader.
    #[schema(value_type = Option<u64>, required)]
    pub leader: Option<InstanceId>,
    /// The last five elections and handovers at most, newest first; absent if there was none. The
    /// instances pass them on in memory, so they are lost only if all instances stop at once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leader_changes: Vec<LeaderChange>,
    /// The raft term.
    pub term: u64,
    /// The index of the last entry in this instance's log.
    pub last_log_index: u64,
    /// The index of the last entry that this instance has applied.
    pub applied_index: u64,
    /// Why the instance is not ready, as in `/readyz`; null if it is ready.
    #[schema(required)]
    pub trouble: Option<String>,
    /// The cluster's rules version.
    pub rules: u32,
    /// The newest rules version that this instance supports.
    pub newest_rules: u32,
    /// All members, ordered by id.
    pub members: Vec<Member>,
    /// Totals over all rooms.
    pub chains: Chains,
    /// Open client connections of this instance, by listener.
    #[schema(value_type = BTreeMap<String, u64>)]
    pub connections: BTreeMap<Label, u64>,
    /// The digest of the registry; only in `/status?digest`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry: Option<Digest>,
}

/// The start of an instance's term as the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LeaderChange {
    /// The id of the new leader. It may be the previous leader, if that was elected again.
    #[schema(value_type = u64)]
    pub leader: InstanceId,
    /// The raft term.
    pub term: u64,
    /// Milliseconds since the change.
    pub ago_ms: u64,
}

/// A digest of the registry. Instances that have applied the same entries must report the same
/// digest; otherwise their replicas have diverged, and clients have received conflicting results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Digest {
    /// The index of the last entry that the digest covers.
    pub applied: u64,
    /// The digest, in 16 hexadecimal digits.
    pub digest: String,
}

/// A cluster member, as the responding instance sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// Its instance id.
    #[schema(value_type = u64)]
    pub node: InstanceId,
    /// Its raft address; empty while there are no other members.
    pub address: String,
    /// True for a voter, false for a learner.
    pub voter: bool,
    /// The number of log entries it is behind the leader; only the leader reports it.
    #[schema(required)]
    pub lag: Option<u64>,
    /// Milliseconds since this instance last received a message from it. Even followers exchange a
    /// message every second, so above 3,000 the member is down or unreachable from this instance.
    #[schema(required)]
    pub silent_ms: Option<u64>,
    /// Milliseconds since its process started; absent until this instance has been in contact with
    /// it, and for release 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// The newest rules version that it supports. The leader knows this of the members it has
    /// queried; other instances know only their own.
    #[schema(required)]
    pub newest_rules: Option<u32>,
}

/// Totals over all rooms of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Chains {
    /// Rooms in use: those with a member or a plain JSON client.
    pub count: u64,
    /// Members, as `/api/v1/room` lists them. A member that is away counts until its grace ends.
    #[serde(default)]
    pub members: u64,
    /// Plain JSON clients that are not cut off. They are never members.
    #[serde(default)]
    pub plain_clients: u64,
    /// Registered clients, including those that have crashed or are cut off.
    pub clients: u64,
    /// Clients that are cut off from the paths of their chains.
    pub cut_off: u64,
    /// Sockets waiting for a partner.
    pub asks: u64,
    /// Links between present clients: the sum of the rooms' `links`.
    pub links: u64,
    /// Links that are missing between present clients: the sum of the rooms' `broken_links`.
    pub broken_links: u64,
    /// Pending RECONNECT requests.
    pub repairs_pending: u64,
}
