//! The request and response types of the RPC between instances.

use std::collections::BTreeMap;

use openraft::{
    raft::{
        AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
        VoteResponse,
    },
    vote::RaftLeaderId as _,
};
use serde::{Deserialize, Serialize};

use crate::{
    base::ids::{InstanceId, StoreId},
    cluster::rpc::{
        AppendEntriesResponse, VoteRequest,
        hello::{Known, PeerFacts},
    },
    registry::{
        AddressedSignal, BatchId, Command, LinkSignal, Verdict, query::search::FoundRefusal,
    },
    storage::{
        Digests, raft_codec,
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

/// A change of the cluster's membership, leader or rules version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds an instance as a learner, or changes the address of an existing member.
    Add {
        /// The instance's raft id. A new instance needs an id that was never used.
        instance: InstanceId,
        /// Its address and store.
        member: Member,
    },
    /// Promotes this learner to voter.
    Promote(InstanceId),
    /// Removes this instance from the cluster.
    Remove(InstanceId),
    /// Transfers the leadership to this voter, or with `None` to the best available voter.
    TransferLeader(Option<InstanceId>),
    /// Upgrades to the newest rules version that every member supports.
    Upgrade,
}

/// The bootstrap state of an instance, as it reports it to a peer that wants to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapAnswer {
    /// The instance's log is empty.
    Empty {
        /// Its store.
        store: StoreId,
        /// The member list that the instance was started with: addresses by raft id.
        list: BTreeMap<InstanceId, String>,
    },
    /// The instance already belongs to a cluster.
    Founded {
        /// Its store.
        store: StoreId,
        /// The status of the requester's raft id, according to the instance's log.
        known: Known,
        /// The bootstrap entry's members, as long as no later entry has changed the membership.
        first: Option<BTreeMap<InstanceId, Member>>,
    },
}

/// Signals for the clients of the instance that receives them.
#[derive(Debug, Serialize, Deserialize)]
pub struct SignalBatch {
    /// The index of the entry that must be applied before delivery, so that the recipients already
    /// know of the signals' links.
    pub(in crate::cluster) after: u64,
    /// Signals between neighbours. Each signal names its recipient's session and socket.
    pub(in crate::cluster) signals: Vec<LinkSignal>,
    /// Signals between members that need not be neighbours.
    #[serde(with = "crate::base::codec::Since::<7>")]
    pub(in crate::cluster) member_signals: Vec<AddressedSignal>,
}

/// A request to another instance. Add new variants at the end, because they are encoded by
/// position.
#[derive(Debug, Serialize, Deserialize)]
pub enum RpcRequest {
    /// Raft: entries, or a heartbeat.
    AppendEntries(#[serde(with = "raft_codec")] AppendEntriesRequest<TypeConfig>),
    /// Raft: a pre-vote request.
    PreVote(VoteRequest),
    /// Commands that a follower forwards to the leader. The leader stamps the time.
    Propose {
        /// The batch's id, which makes the commands take effect once however often they are sent.
        batch: Option<BatchId>,
        /// The commands.
        commands: Vec<Command>,
    },
    /// Raft: the start of a snapshot. The file's raw bytes follow in separate frames.
    Snapshot {
        /// The vote of the leader that sends the snapshot.
        #[serde(with = "raft_codec")]
        vote: Vote,
        /// The size of the file.
        bytes: u64,
    },
    /// Raft: take over the leadership.
    TransferLeader(#[serde(with = "raft_codec")] TransferLeaderRequest<TypeConfig>),
    /// Raft: a vote request.
    Vote(VoteRequest),
    /// Requests the recipient's bootstrap state and store id.
    Introduce,
    /// An operator's change, forwarded to the leader.
    Change(Change),
    /// The sender's current facts, which update the facts of the handshake.
    Announce(PeerFacts),
    /// Requests the registry's digests, for the consistency check.
    Digests,
    /// Signals between clients. It has no response.
    #[serde(with = "crate::base::codec::Only::<6>")]
    Signals(SignalBatch),
    /// Requests the refusals that match an operator's search. Only an instance that supports rules
    /// version 17 may be asked. The variant has no `Only`, because a release that gets a message of
    /// a newer version exits.
    Refusals(String),
    /// Asks the leader to write a mark. It belongs to the fictitious rules version 18 of test
    /// builds.
    #[cfg(feature = "test-rules")]
    #[serde(with = "crate::base::codec::Only::<18>")]
    Mark(crate::registry::Mark),
}

/// The answer to a [`RpcRequest`] of the same name.
#[derive(Debug, Serialize, Deserialize)]
pub enum Response {
    /// The response to entries or a heartbeat.
    AppendEntries(AppendEntriesResponse),
    /// The request failed, with a human-readable reason. A failed write may still take effect.
    Failed(String),
    /// The entries contradict applied entries, as the text explains. The responding instance exits.
    Contradicted(String),
    /// The proposal was applied, with this result.
    Proposed(WrittenEntry),
    /// The snapshot is installed, or the log already had its entries, unless the response carries a
    /// higher vote than the sender's.
    Snapshot(#[serde(with = "raft_codec")] SnapshotResponse<TypeConfig>),
    /// The response to a leadership transfer.
    TransferLeader(#[serde(with = "raft_codec")] TransferLeaderResponse<TypeConfig>),
    /// The response to a vote or pre-vote request.
    Vote(#[serde(with = "raft_codec")] VoteResponse<TypeConfig>),
    /// The response to [`RpcRequest::Introduce`].
    Introduced(BootstrapAnswer),
    /// The change was made. The text is for the operator.
    Changed(String),
    /// The response to an announcement: the responder's own facts.
    Announced(PeerFacts),
    /// The digests of the responder's registry.
    Digests(Digests),
    /// The responder's refusals that match a search.
    Refusals(Vec<FoundRefusal>),
}

impl RpcRequest {
    /// Returns the instance that the request claims to come from, if any. The server checks that
    /// this is the connection's peer.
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
            | Self::Refusals(_)
            | Self::Signals(_) => return None,
            #[cfg(feature = "test-rules")]
            Self::Mark(mark) => return Some(mark.by),
        };
        Some(InstanceId(*vote.leader_id.node_id()))
    }
}
