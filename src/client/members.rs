//! The members of a chain and its host, as an application sees them.

use std::{sync::Arc, time::Duration};

use crate::base::{
    departure::DepartureReason,
    ids::MemberId,
    keys::MemberKey,
    room::{Grants, RoomError},
};

/// How long a query waits for the service. If the instance has frozen, this is long enough to
/// notice that and to fail over to another instance.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(15);

/// A node that the service lists as a member of the chain. Plain JSON clients are not members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    /// The member's id, for [`NodeSender::send_to`](super::NodeSender::send_to).
    pub id: MemberId,
    /// The name that the member chose, with control characters replaced. It need not be unique.
    pub name: String,
    /// The data that the member joined with, or has [set](super::NodeSender::set_data) since.
    pub data: String,
    /// The public key that verifies the member's messages, which the service has bound to its id.
    /// It is `None` only for a member of a release without keys that stored data still lists.
    pub key: Option<MemberKey>,
    /// The user named in the member's access token, which the service has verified. One user may be
    /// several members.
    pub user: Option<String>,
    /// The permissions in the member's access token.
    pub grants: Grants,
    /// Whether the member is unreachable now, and is still listed only because of its
    /// [grace](super::ChainBuilder::grace).
    pub is_away: bool,
}

/// The room's state: one document that the host writes, the service stores, and all members read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RoomState {
    /// The version, which rises with each write, but not necessarily by 1. It is 0 before the first
    /// write.
    pub version: u64,
    /// The document. It is empty before the first write.
    pub data: Arc<[u8]>,
}

/// The host of a chain: the member that has been present the longest. For a given epoch, all nodes
/// see the same host.
///
/// Nodes learn of a new host at different times, and a host that was cut off learns last. So put
/// the epoch into the host's messages, and ignore a message whose epoch is lower than the highest
/// epoch that you have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Host {
    /// The host's member id.
    pub id: MemberId,
    /// The number of this host's term of office. It rises whenever the host changes, but not
    /// necessarily by 1.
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
    /// Never returned: every service that admits a node can list members.
    #[error("the service is too old to list members; its operator must upgrade it")]
    Unsupported,
    /// The service has not answered for 15 seconds. The node keeps trying to reach it.
    #[error("the service has not listed the members for {} s", QUERY_TIMEOUT.as_secs())]
    Unavailable,
    /// The node has stopped.
    #[error("the node has ended: it has left its room, has detached, or was refused")]
    Ended,
    /// The node's task has panicked. Its last event has the cause.
    #[error("the node has crashed")]
    Crashed,
}

impl From<MembersError> for RoomError {
    fn from(error: MembersError) -> Self {
        match error {
            MembersError::Disabled => Self::Disabled,
            MembersError::Unsupported => Self::Unsupported,
            MembersError::Unavailable => Self::Unavailable,
            MembersError::Ended => Self::Ended,
            MembersError::Crashed => Self::Crashed,
        }
    }
}
