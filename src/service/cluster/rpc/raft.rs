//! Raft's own messages, with an encoding that does not depend on openraft's version.

use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteResponse,
};
use serde::{Deserialize, Serialize};

use crate::storage::{
    raft_codec::{self, Coded, RaftCodec},
    raft_types::{Entry, LogId, TypeConfig, Vote},
};

/// A request for a vote or pre-vote.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The vote that the candidate asks for.
    #[serde(with = "raft_codec")]
    pub vote: Vote,
    /// The candidate's last entry.
    #[serde(with = "raft_codec")]
    pub last_log_id: Option<LogId>,
    /// Whether a leader has asked the candidate to take over, which overrides the voter's lease.
    pub is_transfer: bool,
}

impl From<openraft::raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(rpc: openraft::raft::VoteRequest<TypeConfig>) -> Self {
        let is_transfer = rpc.leadership_transfer_from.is_some();
        Self { vote: rpc.vote, last_log_id: rpc.last_log_id, is_transfer }
    }
}

impl VoteRequest {
    /// Returns openraft's request for a voter whose vote is `own`. The wire does not say which
    /// leader began a transfer, so the voter takes it to be its own leader.
    pub(in crate::cluster) fn for_voter(
        self,
        own: Vote,
    ) -> openraft::raft::VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, is_transfer } = self;
        let leadership_transfer_from = is_transfer.then_some(own);
        openraft::raft::VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

/// The response to entries or a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendEntriesResponse {
    /// The follower has the request's entries.
    Success,
    /// The follower has the entries up to this one. No release sends it.
    PartialSuccess(#[serde(with = "raft_codec")] Option<LogId>),
    /// The follower lacks the entry that precedes the request's entries.
    Conflict,
    /// The follower has this vote, which is higher than the sender's.
    HigherVote(#[serde(with = "raft_codec")] Vote),
}

impl AppendEntriesResponse {
    /// Returns openraft's result for a request whose entries follow `previous` and end at `last`.
    /// Returns `None` for a conflict at the beginning of the log, which is impossible.
    pub(in crate::cluster) fn result(
        self,
        previous: Option<LogId>,
        last: Option<LogId>,
    ) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(last),
            Self::PartialSuccess(matching) => Ok(matching),
            Self::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

impl From<AppendResult<TypeConfig>> for AppendEntriesResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl RaftCodec for AppendEntriesRequest<TypeConfig> {
    type Fields = (Coded<Vote>, Coded<Option<LogId>>, Vec<Coded<Entry>>, Coded<Option<LogId>>);

    fn fields(&self) -> impl Serialize {
        let entries: Vec<_> = self.entries.iter().map(Entry::fields).collect();
        (self.vote.fields(), self.prev_log_id.fields(), entries, self.leader_commit.fields())
    }

    fn from_fields((vote, previous, entries, commit): Self::Fields) -> Option<Self> {
        let entries = entries.into_iter().map(|Coded(entry)| entry).collect();
        Some(Self { vote: vote.0, prev_log_id: previous.0, entries, leader_commit: commit.0 })
    }
}

impl RaftCodec for VoteResponse<TypeConfig> {
    type Fields = (Coded<Vote>, bool, Coded<Option<LogId>>);

    fn fields(&self) -> impl Serialize {
        (self.vote.fields(), self.vote_granted, self.last_log_id.fields())
    }

    fn from_fields((vote, is_granted, last): Self::Fields) -> Option<Self> {
        Some(Self::new(vote.0, last.0, is_granted))
    }
}

impl RaftCodec for SnapshotResponse<TypeConfig> {
    type Fields = Coded<Vote>;

    fn fields(&self) -> impl Serialize {
        self.vote.fields()
    }

    fn from_fields(Coded(vote): Self::Fields) -> Option<Self> {
        Some(Self::new(vote))
    }
}

impl RaftCodec for TransferLeaderRequest<TypeConfig> {
    type Fields = (Coded<Vote>, u64, Coded<Option<LogId>>);

    fn fields(&self) -> impl Serialize {
        (self.from_leader().fields(), self.to_node_id(), self.last_log_id().map(LogId::fields))
    }

    fn from_fields((from, to, last): Self::Fields) -> Option<Self> {
        Some(Self::new(from.0, to, last.0))
    }
}

/// Why a successor does not campaign.
#[derive(Debug, Serialize, Deserialize)]
pub enum TakeoverRefusal {
    VoteChanged { expected: Coded<Vote>, actual: Coded<Vote> },
    LogNotFlushed { expected: Coded<Option<LogId>>, actual: Coded<Option<LogId>> },
}

impl RaftCodec for TransferLeaderResponse<TypeConfig> {
    type Fields = Result<(), TakeoverRefusal>;

    fn fields(&self) -> impl Serialize {
        self.clone().map_err(|error| match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                TakeoverRefusal::VoteChanged { expected: Coded(expected), actual: Coded(actual) }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => {
                TakeoverRefusal::LogNotFlushed { expected: Coded(expected), actual: Coded(actual) }
            }
        })
    }

    fn from_fields(fields: Self::Fields) -> Option<Self> {
        Some(fields.map_err(|refusal| match refusal {
            TakeoverRefusal::VoteChanged { expected, actual } => {
                TransferLeaderError::VoteChanged { expected: expected.0, actual: actual.0 }
            }
            TakeoverRefusal::LogNotFlushed { expected, actual } => {
                TransferLeaderError::LogNotFlushed { expected: expected.0, actual: actual.0 }
            }
        }))
    }
}
