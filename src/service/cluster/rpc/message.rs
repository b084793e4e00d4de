//! The request and response types of the RPC between instances.

use std::collections::BTreeMap;

use openraft::{
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    vote::RaftLeaderId as _,
};
use serde::{Deserialize, Serialize};

use crate::{
    base::ids::{InstanceId, StoreId},
    cluster::rpc::hello::{Known, PeerFacts},
    registry::{AddressedSignal, BatchId, Command, LinkSignal, Verdict},
    storage::{
        Digests,
        raft_types::{Member, TypeConfig, Vote},
    },
};

/// An entry that is on a majority's disks and applied where it was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenEntry {
    /// Its index in the log.
    pub index: u64,
    /// The outcome of its commands.
    pub verdict: Verdict,
}

/// A change of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Take this instance in as a learner; of a member, change the address.
    Add {
        /// Its number, which no instance ever had.
        instance: InstanceId,
        /// Its address and store.
        member: Member,
    },
    /// Let this learner vote.
    Promote(InstanceId),
    /// This instance is no longer a member.
    Remove(InstanceId),
    /// Let this member lead, or the voter that has caught up furthest.
    TransferLeader(Option<InstanceId>),
    /// Raise the rules to the newest that every member knows.
    Upgrade,
}

/// The bootstrap state of an instance, as it reports it to one that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapAnswer {
    /// Its log is empty.
    Empty {
        /// Its store.
        store: StoreId,
        /// The list that it was started with: numbers and addresses.
        list: BTreeMap<InstanceId, String>,
    },
    /// It is in a cluster.
    Founded {
        /// Its store.
        store: StoreId,
        /// What it knows about the requester's raft id.
        known: Known,
        /// The bootstrap entry's members, as long as no later entry has changed the membership.
        first: Option<BTreeMap<InstanceId, Member>>,
    },
}

/// Signals for the clients of the instance that receives them.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignalBatch {
    /// The index of an entry that must be applied first. It includes their links' introductions.
    pub(in crate::cluster) after: u64,
    /// Each names its recipient's session and socket.
    pub(in crate::cluster) signals: Vec<LinkSignal>,
    /// Those between members that need not be neighbours.
    #[serde(with = "crate::base::codec::Since::<7>")]
    pub(in crate::cluster) member_signals: Vec<AddressedSignal>,
}

/// A request to another instance. New kinds are added at the end: the encoding counts them.
#[derive(Debug, Serialize, Deserialize)]
pub enum RpcRequest {
    /// Raft: entries, or a heartbeat.
    AppendEntries(AppendEntriesRequest<TypeConfig>),
    /// Raft: would you vote for me?
    PreVote(VoteRequest<TypeConfig>),
    /// Write these commands of my clients, for you lead. The leader stamps the time.
    Propose {
        /// Their number, by which they take effect once however often they arrive.
        batch: Option<BatchId>,
        /// The commands.
        commands: Vec<Command>,
    },
    /// Raft: here is a snapshot, with its size in bytes. They follow, as they are, in frames of
    /// their own.
    Snapshot {
        /// The leader that sends it.
        vote: Vote,
        /// Its length.
        bytes: u64,
    },
    /// Raft: take over the leadership.
    TransferLeader(TransferLeaderRequest<TypeConfig>),
    /// Raft: vote for me.
    Vote(VoteRequest<TypeConfig>),
    /// My log is empty, and I want to get into the cluster: how do you stand?
    Introduce,
    /// Change the cluster, for you lead.
    Change(Change),
    /// The sender's current facts, which update those of the handshake.
    Announce(PeerFacts),
    /// Requests the registry's digests, for the consistency check.
    Digests,
    /// Signals between clients. It has no response.
    #[serde(with = "crate::base::codec::Only::<6>")]
    Signals(SignalBatch),
    /// The made-up version 13: I know it too. For the leader.
    #[cfg(feature = "rules-3")]
    #[serde(with = "crate::base::codec::Only::<13>")]
    Mark(crate::registry::Mark),
}

/// The answer to a [`RpcRequest`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// To entries.
    AppendEntries(AppendEntriesResponse<TypeConfig>),
    /// The request was not carried out, as far as is known; the reason is for people.
    Failed(String),
    /// To entries that contradict what was applied; the reason is for people. The instance that
    /// answers ends.
    Contradicted(String),
    /// To a proposal: it was applied, with this result.
    Proposed(WrittenEntry),
    /// To a snapshot: it is installed, unless the vote in here is a higher one.
    Snapshot(SnapshotResponse<TypeConfig>),
    /// To the transfer of the leadership.
    TransferLeader(TransferLeaderResponse<TypeConfig>),
    /// To either kind of vote.
    Vote(VoteResponse<TypeConfig>),
    /// The response to [`RpcRequest::Introduce`].
    Introduced(BootstrapAnswer),
    /// To a change: it is made. The sentence is for people.
    Changed(String),
    /// To an announcement: the same of the other one.
    Announced(PeerFacts),
    /// To the question what the registry has come to.
    Digests(Digests),
}

impl RpcRequest {
    /// Returns the instance in whose name it is made, if it names one. It must be the one at the
    /// other end.
    pub fn author(&self) -> Option<InstanceId> {
        let vote = match self {
            Self::AppendEntries(rpc) => &rpc.vote,
            Self::PreVote(rpc) | Self::Vote(rpc) => &rpc.vote,
            Self::Propose { batch, .. } => return batch.map(|batch| batch.instance),
            Self::Snapshot { vote, .. } => vote,
            Self::TransferLeader(rpc) => rpc.from_leader(),
            Self::Introduce
            | Self::Change(_)
            | Self::Announce(_)
            | Self::Digests
            | Self::Signals(_) => return None,
            #[cfg(feature = "rules-3")]
            Self::Mark(mark) => return Some(mark.by),
        };
        Some(InstanceId(*vote.leader_id.node_id()))
    }
}
