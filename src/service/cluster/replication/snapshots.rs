//! Sends a snapshot to a follower: resumes an interrupted transfer, records its progress, and backs
//! off while the follower refuses it. openraft repeats a failed attempt.

use std::time::Duration;

use openraft::raft::SnapshotResponse;
use tokio::time::timeout;

use crate::{
    base::{backoff::Backoff, ids::InstanceId, log},
    cluster::{
        liveness::transfers::{SnapshotProgress, Transfers},
        rpc::{
            CallError, snapshot,
            transport::{Lane, Transport},
        },
    },
    storage::{
        SnapshotFile,
        raft_types::{Member, TypeConfig, Vote},
    },
};

/// The initial and the maximum pause after the follower has refused a snapshot, for example because
/// its disk is full.
const BACKOFF: Backoff = Backoff::from_millis(1000, 30_000);

/// One attempt to send a snapshot.
pub(super) struct SnapshotSender<'a> {
    pub(super) transport: &'a dyn Transport,
    pub(super) transfers: &'a Transfers,
    pub(super) target: InstanceId,
    pub(super) member: &'a Member,
    /// The pause after the previous refusal; zero if there was none.
    pub(super) backoff: &'a mut Duration,
}

impl SnapshotSender<'_> {
    /// Sends the part of the file that the follower lacks, and waits until it is installed.
    pub(super) async fn send(
        self,
        vote: Vote,
        file: &SnapshotFile,
    ) -> Result<SnapshotResponse<TypeConfig>, CallError> {
        let Self { transport, transfers, target, member, backoff } = self;
        let connected = transport.connect(target, member, Lane::Snapshot).await;
        let stream = connected.map_err(|error| CallError::Unreachable(error.to_string()))?;
        let progress = |stored, failure| SnapshotProgress { stored, bytes: file.bytes(), failure };
        let on_stored = |stored| transfers.record_snapshot(target, progress(stored, None));
        let sent = snapshot::send(stream, vote, file, on_stored).await;
        match &sent {
            Ok(_) => transfers.end_snapshot(target),
            Err(CallError::Failed(why)) => {
                *backoff = BACKOFF.next(*backoff);
                let refused = progress(0, Some(why.clone()));
                log::warn!(peer = target.0, retry_in = ?backoff, "instance {} {refused}", target.0);
                transfers.record_snapshot(target, refused);
                // A follower that connects anew may have been restarted on a larger disk.
                drop(timeout(*backoff, transport.arrival(target)).await);
            }
            Err(error) => log::debug!(peer = target.0, %error, "a snapshot was interrupted"),
        }
        sent
    }
}
