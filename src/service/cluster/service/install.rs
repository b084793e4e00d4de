//! Verifies a snapshot that has arrived, and has raft install it.

use std::time::Duration;

use openraft::{
    Raft, RaftMetrics, errors::RaftError, raft::AppendEntriesRequest, storage::Snapshot,
    vote::RaftLeaderId as _,
};

use crate::{
    base::log,
    cluster::rpc::Response,
    storage::{
        SnapshotDraft, StateMachine, StorageError,
        fault::FaultReporter,
        raft_types::{LogId, TypeConfig, Vote},
    },
};

/// How long the installation of a snapshot waits for the log's entries to be applied. It spans many
/// heartbeats.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits, with a timeout, until every entry in the log is applied. openraft 0.10.0-alpha.37 purges
/// the log behind a snapshot at once, and panics if a purged entry of the current leader was not
/// applied: the snapshot marks it as committed, and its id is gone (openraft #2116). The next
/// heartbeat commits such entries, so they are applied before the snapshot is installed. Entries of
/// an earlier leader are never applied; they are harmless, but may make this wait until the
/// timeout.
async fn catch_up(raft: &Raft<TypeConfig, StateMachine>) {
    let is_applied = |now: &RaftMetrics<TypeConfig>| {
        now.last_log_index <= now.last_applied.as_ref().map(|last| last.index)
    };
    let waited =
        raft.wait(Some(CATCH_UP_TIMEOUT)).metrics(is_applied, "all entries are applied").await;
    if waited.is_err() {
        log::debug!("installing a snapshot in place of unapplied entries");
    }
}

/// Gives raft a heartbeat from the snapshot's sender that reports the snapshot's last entry as
/// committed. That is true of every snapshot, and raft commits only the entries that it has matched
/// with this sender. The pinned openraft responds once everything in the log is synced.
async fn commit_and_sync(
    raft: &Raft<TypeConfig, StateMachine>,
    vote: Vote,
    last: Option<LogId>,
) -> Result<(), RaftError<TypeConfig>> {
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: last };
    // A rejection means that the sender was replaced; its snapshot or its next request finds out.
    raft.append_entries(heartbeat).await.map(drop)
}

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
    let term = meta.last_log_id.map_or(0, |last| last.committed_leader_id().term);
    if term > vote.leader_id.term() {
        // openraft assumes that a snapshot is never from a later term than its sender's vote.
        return Response::Failed("the snapshot is of a later term than its sender".to_owned());
    }
    catch_up(raft).await;
    let last = meta.last_log_id;
    let installing = async {
        // openraft mishandles a snapshot that covers uncommitted entries of the same leader, and
        // `catch_up` may have timed out. If the log reaches `last`, raft now skips the snapshot.
        commit_and_sync(raft, vote, last).await?;
        let response = raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?;
        // openraft acknowledges a skipped snapshot at once, even if entries that arrived since the
        // first sync are only in memory. The leader takes the response to mean that they are
        // durable.
        commit_and_sync(raft, vote, last).await.map(|()| response)
    };
    match installing.await {
        Ok(response) => Response::Snapshot(response),
        Err(error) => Response::Failed(error.to_string()),
    }
}
