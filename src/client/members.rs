//! The members of a chain and its host, as an application sees them.

use std::time::Duration;

use crate::base::{departure::DepartureReason, ids::MemberId, keys::MemberKey};

/// How long a query waits for the service. It outlasts the failover from a frozen instance that a
/// query reveals.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that the service counts as present in the chain. Legacy clients are not members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its id, for [`NodeSender::send_to`](super::NodeSender::send_to).
    pub id: MemberId,
    /// The name that it chose, with control characters replaced. It need not be unique.
    pub name: String,
    /// The data that it joined with, unchanged.
    pub data: String,
    /// The key that it signs with, as the service has bound it; `None` for an older client, or
    /// with an older service.
    pub key: Option<MemberKey>,
}

/// The member that has been present the longest. All nodes get the same host for one epoch.
///
/// Nodes learn of a change at different times, and a host that was cut off learns last. So put the
/// epoch into the host's messages, and ignore those of a lower one than you have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Host {
    /// Its id.
    pub id: MemberId,
    /// Rises with each change of host, by any amount.
    pub epoch: u64,
}

/// The end of a membership, with its reason if the service has sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) id: MemberId,
    pub(crate) why: Option<DepartureReason>,
}

/// Why the members or the host of a chain are not known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembersError {
    /// The service's operator has switched the member list off.
    #[error("the service's operator has switched the member list off (--member-list)")]
    Disabled,
    /// The service is too old, or its cluster is not upgraded to rules version 5 yet.
    #[error("the service is too old to list members; it needs rules version 5")]
    Unsupported,
    /// The service has not answered for 15 seconds. The node keeps trying to reach it.
    #[error("the service has not listed the members for {} s", QUERY_TIMEOUT.as_secs())]
    Unavailable,
    /// The node has stopped.
    #[error("the node has ended")]
    Ended,
}
