//! openraft's type configuration for this service, and aliases for its generic types. Only
//! `cluster` and `storage` need them.

use std::{fmt, net::SocketAddr, str::FromStr};

use openraft::vote::RaftLeaderId;
use serde::{Deserialize, Serialize};

use crate::{
    base::{ids::StoreId, runtime::Runtime},
    registry::{Proposal, Verdict},
};

openraft::declare_raft_types!(
    /// Our choice of types for openraft.
    pub TypeConfig:
        D = Proposal,
        R = Verdict,
        NodeId = u64,
        Node = Member,
        LeaderId = LeaderId,
        AsyncRuntime = Runtime,
);

/// One entry of the raft log.
pub type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
/// What an entry holds.
pub type Payload = <TypeConfig as openraft::RaftTypeConfig>::Payload;
/// Term and index of an entry.
pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
/// The vote that a node has given.
pub type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
/// The cluster's membership, and the id of the entry that set it.
pub type Membership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
/// The last entry that a snapshot covers, and the membership at that entry.
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// Identifies a leader or candidate, ordered by term and then by raft id. openraft allows several
/// successive leaders in one term, with increasing ids.
///
/// Term 0 has no leader. Each initial member writes the bootstrap entry itself, and it must have
/// the same id in all logs. Otherwise the first leader would truncate it and write its own, and a
/// power cut in between would leave a log that has a saved vote but no membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaderId {
    /// The term.
    pub term: u64,
    /// The raft id of the instance.
    pub node_id: u64,
}

impl RaftLeaderId for LeaderId {
    type Term = u64;
    type NodeId = u64;
    type Committed = Self;

    fn new(term: u64, node_id: u64) -> Self {
        Self { term, node_id }
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn node_id(&self) -> &u64 {
        &self.node_id
    }

    fn to_committed(&self) -> Self {
        if self.term == 0 { Self::new(0, 0) } else { *self }
    }
}

impl fmt::Display for LeaderId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-N{}", self.term, self.node_id)
    }
}

/// The address and the store id of a cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// `host:port` of its raft listener; the host is resolved at each connect.
    pub raft_addr: String,
    /// The store id of the member's log, or `None` for a learner that was not promoted yet. It
    /// never changes once set: a member that loses its disk must rejoin under a new raft id.
    pub store: Option<StoreId>,
}

impl Member {
    /// Creates a member that is reached at `raft_addr`, whose store is not known yet.
    pub fn at(raft_addr: impl Into<String>) -> Self {
        Self { raft_addr: raft_addr.into(), store: None }
    }
}

/// Why a text is not the address of a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberError {
    /// The text does not have the form `HOST:PORT`.
    #[error("{0:?} is not the address of an instance; write HOST:PORT, such as 10.0.0.1:7000")]
    NoAddress(String),
    /// The text is a wildcard address, which an instance can listen on but not connect to.
    #[error("no instance can connect to {0}; write HOST:PORT as the others reach this one")]
    Unspecified(SocketAddr),
}

/// Parses and normalises `HOST:PORT`. Host names become lower case, and ports and IPv6 addresses
/// get their shortest form.
impl FromStr for Member {
    type Err = MemberError;

    fn from_str(text: &str) -> Result<Self, MemberError> {
        let wrong = || MemberError::NoAddress(text.to_owned());
        let (host, port) = crate::base::host_port::split(text).ok_or_else(wrong)?;
        match text.parse::<SocketAddr>() {
            Ok(address) if address.ip().is_unspecified() => Err(MemberError::Unspecified(address)),
            Ok(address) => Ok(Self::at(address.to_string())),
            Err(_) if is_name(host) => {
                Ok(Self::at(format!("{}:{port}", host.to_ascii_lowercase())))
            }
            Err(_) => Err(wrong()),
        }
    }
}

/// Returns whether `host` is a valid host name. A numeric last label is rejected, because only some
/// resolvers read a name such as `127.1` as an IPv4 address.
fn is_name(host: &str) -> bool {
    let is_of_a_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    host.len() <= 253 && host.chars().all(is_of_a_name) && last.chars().any(|c| !c.is_ascii_digit())
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands at {}", self.commands.len(), self.at.0)
    }
}
