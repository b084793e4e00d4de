//! Verifies a snapshot that has arrived, and has raft install it.

use openraft::{Raft, storage::Snapshot, vote::RaftLeaderId as _};

use crate::{
    cluster::rpc::Response,
    storage::{
        SnapshotDraft, StateMachine, StorageError,
        fault::FaultReporter,
        raft_types::{TypeConfig, Vote},
    },
};

/// Installs the snapshot of the leader with this vote. The file is removed if that fails.
pub(super) async fn install(
    raft: &Raft<TypeConfig, StateMachine>,
    faults: &FaultReporter,
    draft: SnapshotDraft,
    vote: Vote,
) -> Response {
    let snapshot = match draft.check().await {
        Ok(snapshot) => snapshot,
        Err(error @ StorageError::Newer { .. }) => {
            return Response::Failed(faults.refuse(error).to_string());
        }
        Err(error) => return Response::Failed(error.to_string()),
    };
    let meta = snapshot.meta().clone();
    let term = meta.last_log_id.map_or_default(|last| last.committed_leader_id().term);
    if term > vote.leader_id.term() {
        // openraft assumes that a snapshot is never from a later term than its sender's vote.
        return Response::Failed("the snapshot is of a later term than its sender".to_owned());
    }
    match raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await {
        Ok(response) => Response::Snapshot(response),
        Err(error) => Response::Failed(error.to_string()),
    }
}
