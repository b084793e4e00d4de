//! The members of a chain and its host, as an application sees them.

use std::{sync::Arc, time::Duration};

use crate::base::{
    departure::DepartureReason,
    ids::MemberId,
    keys::MemberKey,
    room::{Grants, RoomError},
};

/// How long a query waits for the service. It outlasts the failover from a frozen instance that a
/// query reveals.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that the service lists as a member of the chain. Legacy clients are not members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// Its id, for [`NodeSender::send_to`](super::NodeSender::send_to).
    pub id: MemberId,
    /// The name that it chose, with control characters replaced. It need not be unique.
    pub name: String,
    /// The data that it joined with, or has [set](super::NodeSender::set_data) since.
    pub data: String,
    /// The key that it signs with, as the service has bound it; `None` for an older client, or
    /// with an older service.
    pub key: Option<MemberKey>,
    /// The user that its access token names, as the service has verified it. One user may be
    /// several members.
    pub user: Option<String>,
    /// What that token allows or denies it.
    pub grants: Grants,
    /// Whether it is silent, and is a member only because of its
    /// [grace](super::ChainBuilder::grace).
    pub is_away: bool,
}

/// The document that the host keeps for its chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoomState {
    /// Rises with each write, by any amount. It is 0 before the first.
    pub version: u64,
    /// The bytes; empty before the first write.
    pub data: Arc<[u8]>,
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

impl From<MembersError> for RoomError {
    fn from(error: MembersError) -> Self {
        match error {
            MembersError::Disabled => Self::Disabled,
            MembersError::Unsupported => Self::Unsupported,
            MembersError::Unavailable => Self::Unavailable,
            MembersError::Ended => Self::Ended,
        }
    }
}
