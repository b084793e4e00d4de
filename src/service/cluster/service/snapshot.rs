//! Receives a snapshot into a temporary file, one frame at a time. The whole file is verified
//! before raft installs it, and is removed on failure.

use std::{io, time::Duration};

use openraft::{
    Raft, RaftMetrics, errors::RaftError, raft::AppendEntriesRequest, storage::Snapshot,
    vote::RaftLeaderId as _,
};
use tokio::{
    io::{AsyncRead, AsyncWriteExt as _},
    time::timeout,
};

use super::{ServeError, ServiceOptions, check_author};
use crate::{
    base::{ids::InstanceId, limits::SNAPSHOT_BYTES_MAX, log, runtime::spawn},
    cluster::rpc::{
        Response, RpcFrameError, RpcFrameReader, RpcRequest, frame, link::write_out,
        transport::Stream,
    },
    storage::{
        SnapshotDraft, SnapshotInbox, StateMachine, StorageError,
        fault::FaultReporter,
        raft_types::{LogId, TypeConfig, Vote},
    },
};

/// The largest chunk of a snapshot that is accepted in a frame.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// How long the receiver waits for the next frame.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the installation of a snapshot waits for the log's entries to be applied. It spans many
/// heartbeats.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Receives one snapshot, has it installed, and answers.
pub(super) async fn receive(
    options: &ServiceOptions,
    stream: Box<dyn Stream>,
    peer: InstanceId,
) -> Result<(), ServeError> {
    let (input, mut output) = tokio::io::split(stream);
    let mut frames = RpcFrameReader::new(input);
    let Some(first) = frames.next().await? else { return Ok(()) };
    let request = frame::decode(&first.body)?;
    check_author(&request, peer)?;
    let RpcRequest::Snapshot { vote, bytes } = request else { return Err(ServeError::WrongLane) };
    if bytes > SNAPSHOT_BYTES_MAX {
        return Err(RpcFrameError::Length(usize::try_from(bytes).unwrap_or(usize::MAX)).into());
    }
    let (raft, faults) = (options.raft.clone(), options.faults.clone());
    let response = match receive_draft(&options.inbox, peer, bytes, &mut frames).await {
        // Install in a separate task, so that the temporary file exists for as long as Raft needs
        // it, even if the connection ends.
        Ok(draft) => match spawn(install(raft, faults, draft, vote)).await {
            Ok(response) => response,
            Err(_) => return Err(ServeError::Stopped),
        },
        Err(Unfilled::Connection(error)) => return Err(error.into()),
        Err(Unfilled::File(error)) => Response::Failed(format!("it cannot be stored: {error}")),
    };
    let mut out = frame::encode(first.id, &response)?;
    write_out(&mut output, &mut out).await.map_err(RpcFrameError::Io)?;
    output.shutdown().await.map_err(RpcFrameError::Io)?;
    Ok(())
}

/// Why a snapshot could not be received into its temporary file.
enum Unfilled {
    Connection(RpcFrameError),
    File(io::Error),
}

impl From<io::Error> for Unfilled {
    fn from(error: io::Error) -> Self {
        Self::File(error)
    }
}

async fn receive_draft(
    inbox: &SnapshotInbox,
    peer: InstanceId,
    bytes: u64,
    frames: &mut RpcFrameReader<impl AsyncRead + Unpin>,
) -> Result<SnapshotDraft, Unfilled> {
    let mut draft = inbox.begin(peer).await?;
    let mut at = 0;
    while at < bytes {
        let next = timeout(CHUNK_TIMEOUT, frames.next()).await;
        let frame = next.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()));
        let frame = frame.map_err(Unfilled::Connection)?;
        let cut = || RpcFrameError::Io(io::ErrorKind::UnexpectedEof.into());
        let chunk = frame.ok_or_else(cut).map_err(Unfilled::Connection)?.body;
        let length = chunk.len() as u64;
        if chunk.is_empty() || chunk.len() > CHUNK_BYTES_MAX || length > bytes - at {
            return Err(Unfilled::Connection(RpcFrameError::Length(chunk.len())));
        }
        draft = draft.write(chunk).await?;
        at += length;
    }
    Ok(draft)
}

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

async fn install(
    raft: Raft<TypeConfig, StateMachine>,
    faults: FaultReporter,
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
    catch_up(&raft).await;
    let last = meta.last_log_id;
    let installing = async {
        // openraft mishandles a snapshot that covers uncommitted entries of the same leader, and
        // `catch_up` may have timed out. If the log reaches `last`, raft now skips the snapshot.
        commit_and_sync(&raft, vote, last).await?;
        let response = raft.install_full_snapshot(vote, Snapshot { meta, snapshot }).await?;
        // openraft acknowledges a skipped snapshot at once, even if entries that arrived since the
        // first sync are only in memory. The leader takes the response to mean that they are
        // durable.
        commit_and_sync(&raft, vote, last).await.map(|()| response)
    };
    match installing.await {
        Ok(response) => Response::Snapshot(response),
        Err(error) => Response::Failed(error.to_string()),
    }
}
