//! Receives a snapshot into a temporary file, one frame at a time. If the connection fails, the
//! file is kept, so that the sender's next attempt continues where this attempt has ended.

use std::{convert::Infallible, io, sync::Arc};

use openraft::{Raft, raft::SnapshotResponse};
use tokio::{
    io::{AsyncWriteExt as _, ReadHalf, WriteHalf},
    sync::{Mutex, oneshot},
    time::timeout,
};

use super::{ServeError, ServiceOptions, check_author, install::install};
use crate::{
    base::{clock, ids::InstanceId, limits::SNAPSHOT_BYTES_MAX, log, runtime::spawn},
    cluster::{
        liveness::transfers::{SnapshotProgress, Transfers, megabytes},
        rpc::{
            Response, RpcFrame, RpcFrameError, RpcFrameReader, RpcRequest,
            frame::{self, ReadStep},
            link::{IDLE_TIMEOUT, write_out},
            receipt::{self, RECEIPT_INTERVAL},
            transport::Stream,
        },
    },
    storage::{
        SnapshotDraft, SnapshotInbox, StateMachine,
        fault::FaultReporter,
        raft_types::{TypeConfig, Vote},
    },
    telemetry::metrics::Metrics,
};

/// The largest chunk of a snapshot that is accepted in a frame.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// Receives snapshots, one at a time. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct SnapshotReceiver {
    me: InstanceId,
    raft: Raft<TypeConfig, StateMachine>,
    inbox: SnapshotInbox,
    faults: FaultReporter,
    transfers: Arc<Transfers>,
    metrics: Metrics,
    /// What the last attempt has left. An attempt holds the lock for as long as it runs.
    kept: Arc<Mutex<Option<(Offer, Kept)>>>,
}

/// Identifies the file that a sender offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Offer {
    sender: InstanceId,
    /// The id of the request, which the sender derives from the last entry of the snapshot.
    id: u64,
    bytes: u64,
}

#[derive(Debug)]
enum Kept {
    /// The start of the file.
    Draft(SnapshotDraft),
    /// The response to the sender with this vote, in case it was lost.
    Installed(Vote, SnapshotResponse<TypeConfig>),
}

/// Why a snapshot could not be received into its temporary file.
enum Unfilled {
    Connection(RpcFrameError),
    File(io::Error),
}

/// The connection of one attempt.
struct Attempt {
    offer: Offer,
    vote: Vote,
    frames: RpcFrameReader<ReadHalf<Box<dyn Stream>>>,
    output: WriteHalf<Box<dyn Stream>>,
    /// Closes when the connection must end, as when the sender has opened a newer connection.
    closed: oneshot::Receiver<Infallible>,
}

impl SnapshotReceiver {
    pub(super) fn new(options: &ServiceOptions) -> Self {
        Self {
            me: options.greeter.me(),
            raft: options.raft.clone(),
            inbox: options.inbox.clone(),
            faults: options.faults.clone(),
            transfers: Arc::clone(options.network.transfers()),
            metrics: options.metrics.clone(),
            kept: Arc::default(),
        }
    }

    /// Removes the remains of an interrupted transfer. Call this when the log accepts entries,
    /// which shows that it needs no snapshot.
    pub(super) fn discard(&self) {
        if let Ok(mut kept) = self.kept.try_lock() {
            *kept = None;
            self.transfers.end_snapshot(self.me);
        }
    }

    /// Receives one snapshot, has it installed, and answers.
    pub(super) async fn receive(
        &self,
        stream: Box<dyn Stream>,
        sender: InstanceId,
    ) -> Result<(), ServeError> {
        let (input, output) = tokio::io::split(stream);
        let mut frames = RpcFrameReader::new(input);
        let Some(RpcFrame { id, body }) = frames.next().await? else { return Ok(()) };
        let request = frame::decode(&body)?;
        check_author(&request, sender)?;
        let RpcRequest::Snapshot { vote, bytes } = request else {
            return Err(ServeError::WrongLane);
        };
        if bytes > SNAPSHOT_BYTES_MAX {
            return Err(RpcFrameError::Length(usize::try_from(bytes).unwrap_or(usize::MAX)).into());
        }
        // The attempt is a task of its own, because dropping it in the middle of a write or of the
        // installation would remove the file.
        let (_open, closed) = oneshot::channel();
        let attempt = Attempt { offer: Offer { sender, id, bytes }, vote, frames, output, closed };
        Ok(spawn(self.clone().run(attempt)).await.map_err(|_| ServeError::Stopped)??)
    }

    async fn run(self, mut attempt: Attempt) -> Result<(), RpcFrameError> {
        let response = self.store_and_install(&mut attempt).await?;
        let Attempt { offer, output, .. } = &mut attempt;
        if let Response::Failed(why) = &response {
            let (sender, failure) = (offer.sender.0, Some(why.clone()));
            let progress = SnapshotProgress { stored: 0, bytes: offer.bytes, failure };
            log::warn!(sender, "this instance {progress}");
            self.transfers.record_snapshot(self.me, progress);
        } else {
            self.transfers.end_snapshot(self.me);
        }
        write_out(output, &mut frame::encode(offer.id, &response)?).await?;
        output.shutdown().await?;
        // Closing a connection with unread bytes resets it, and the sender could lose the response.
        while attempt.next_arrival().await.is_ok() {}
        Ok(())
    }

    async fn store_and_install(&self, attempt: &mut Attempt) -> Result<Response, RpcFrameError> {
        let (offer, mut kept) = (attempt.offer, self.kept.lock().await);
        let mut draft = match kept.take().filter(|(old, _)| *old == offer) {
            Some((_, Kept::Installed(vote, response))) if vote == attempt.vote => {
                return Ok(Response::Snapshot(response));
            }
            Some((_, Kept::Draft(draft))) => Some(draft),
            Some((_, Kept::Installed(..))) | None => None,
        };
        let whole = match self.fill(&mut draft, attempt).await {
            Ok(whole) => whole,
            Err(Unfilled::Connection(error)) => {
                *kept = draft.map(|draft| (offer, Kept::Draft(draft)));
                return Err(error);
            }
            Err(Unfilled::File(error)) => return Ok(unstorable(&error)),
        };
        // The disk may have filled up during the transfer, or may not have been measured before it.
        if let Err(error) = self.expect_space(offer.bytes, offer.bytes) {
            return Ok(unstorable(&error));
        }
        let response = install(&self.raft, &self.faults, whole, attempt.vote).await;
        if let Response::Snapshot(installed) = &response {
            *kept = Some((offer, Kept::Installed(attempt.vote, installed.clone())));
        }
        Ok(response)
    }

    /// Receives the rest of the file, and returns the whole file. If the connection fails, `draft`
    /// holds the part that has arrived.
    async fn fill(
        &self,
        draft: &mut Option<SnapshotDraft>,
        attempt: &mut Attempt,
    ) -> Result<SnapshotDraft, Unfilled> {
        let (Offer { sender, bytes, .. }, mut reported_at) = (attempt.offer, None);
        if draft.is_none() {
            self.expect_space(bytes, 0).map_err(Unfilled::File)?;
            *draft = Some(self.inbox.begin(sender).await.map_err(Unfilled::File)?);
        }
        loop {
            let (stored, now) = (draft.as_ref().map_or_default(SnapshotDraft::bytes), clock::now());
            if stored == bytes || reported_at.is_none_or(|at| now - at >= RECEIPT_INTERVAL) {
                reported_at = Some(now);
                let progress = SnapshotProgress { stored, bytes, failure: None };
                self.transfers.record_snapshot(self.me, progress);
                let sent = write_out(&mut attempt.output, &mut receipt::encode(stored)).await;
                sent.map_err(|error| Unfilled::Connection(error.into()))?;
            }
            if let Some(whole) = draft.take_if(|_| stored == bytes) {
                return Ok(whole);
            }
            let arrived = attempt.next_arrival().await.map_err(Unfilled::Connection)?;
            let Some(RpcFrame { body: chunk, .. }) = arrived else { continue };
            let length = chunk.len();
            if length == 0 || length > CHUNK_BYTES_MAX || length as u64 > bytes - stored {
                return Err(Unfilled::Connection(RpcFrameError::Length(length)));
            }
            if let Some(file) = draft.take() {
                *draft = Some(file.write(chunk).await.map_err(Unfilled::File)?);
            }
        }
    }

    /// Fails if a snapshot of `bytes`, of which the disk holds `stored` already, would fill the
    /// disk: the next write to the log or the image would then end the instance.
    fn expect_space(&self, bytes: u64, stored: u64) -> io::Result<()> {
        // The size is zero if the disk has not been measured yet, or reports none.
        let is_known = self.metrics.disk_size.get() > 0;
        let free = u64::try_from(self.metrics.disk_free.get()).unwrap_or_default();
        let needed = SnapshotInbox::space_needed(bytes) - stored;
        if is_known && free < needed {
            let (free, needed) = (megabytes(free), megabytes(needed));
            let why = format!("only {free} are free, and installing it needs {needed}");
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }
        Ok(())
    }
}

fn unstorable(error: &io::Error) -> Response {
    Response::Failed(format!("its disk cannot store it ({error})"))
}

impl Attempt {
    /// Waits for more bytes, and returns a frame if they complete it.
    async fn next_arrival(&mut self) -> Result<Option<RpcFrame>, RpcFrameError> {
        let arrival = tokio::select! {
            biased;
            _ = &mut self.closed, if !self.closed.is_terminated() => ReadStep::End,
            arrival = timeout(IDLE_TIMEOUT, self.frames.advance()) => {
                arrival.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??
            }
        };
        match arrival {
            ReadStep::Frame(frame) => Ok(Some(frame)),
            ReadStep::Part => Ok(None),
            ReadStep::End => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        }
    }
}
