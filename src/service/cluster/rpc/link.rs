//! The RPC client: one multiplexed connection to one member.
//!
//! A task owns the connection and dials on demand. While the member is unreachable, requests fail
//! at once with the cause; raft does the retrying. One half of the task writes queued requests and
//! flushes when the queue is empty. The other half matches responses to requests by id.
//!
//! A request may take any time, as long as the connection makes progress: responses or
//! [receipts](super::receipt) keep arriving.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use openraft::errors::{NetworkError, RPCError, Unreachable};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    Response, RpcRequest,
    frame::{self, RpcFrameError, RpcFrameReader},
    receipt,
};
use crate::{
    base::{backoff::Backoff, ids::InstanceId, log, mutex, runtime},
    cluster::rpc::transport::{Lane, Stream, Transport},
    storage::raft_types::{Member, TypeConfig},
};

/// The most requests that may be queued for writing. Further callers wait.
const QUEUE_MAX: usize = 64;

/// Requests are buffered up to this size before a write.
const WRITE_BYTES: usize = 256 * 1024;

/// The initial and the maximum backoff before an unreachable member is dialled again. The backoff
/// ends early if the member connects to this instance.
const PAUSE: Backoff = Backoff::from_millis(50, 400);

/// A connection is closed if nothing arrives for this long while a request is outstanding.
pub(in crate::cluster) const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The idle timeout is split into this many checks, which must all find the connection silent.
const SILENCE_CHECKS: u32 = 4;

/// Why a request has no response. Unless the variant says otherwise, it may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The other instance reports that the request failed.
    #[error("{0}")]
    Failed(String),
    /// The request timed out.
    #[error("no answer within {0:?}")]
    Late(Duration),
    /// The connection was lost before the answer.
    #[error("the connection was lost")]
    Lost,
    /// The answer is to another kind of request.
    #[error("the response does not match the request")]
    Mismatched,
    /// The request is too long to be sent, or a snapshot's file cannot be read. The request was not
    /// carried out.
    #[error("the request cannot be sent: {0}")]
    Unsendable(String),
    /// There is no connection, for this reason; the request was not carried out.
    #[error("cannot be reached: {0}")]
    Unreachable(String),
}

/// An RPC client for a single member and lane. Dropping it closes the connection.
#[derive(Debug)]
pub struct Link {
    target: InstanceId,
    queue: mpsc::Sender<Outgoing>,
    last_id: AtomicU64,
}

/// A queued request.
#[derive(Debug)]
struct Outgoing {
    id: u64,
    frame: Vec<u8>,
    answer: ResponseSender,
    /// Whether a response follows. If not, `answer` is dropped once the frame is written.
    has_response: bool,
}

/// Is called with the rate in each receipt.
type ReceiptHandler = Box<dyn Fn(u64) + Send + Sync>;

type ResponseSender = oneshot::Sender<Result<Response, CallError>>;

/// An answer that has not come yet.
#[derive(Debug)]
pub struct PendingAnswer {
    answer: oneshot::Receiver<Result<Response, CallError>>,
    target: InstanceId,
}

impl PendingAnswer {
    /// Waits for the response, without a timeout.
    ///
    /// # Errors
    /// If the request fails, or the connection is lost.
    pub async fn answer(self) -> Result<Response, CallError> {
        match self.answer.await {
            Ok(Ok(Response::Failed(why))) => Err(CallError::Failed(why)),
            Ok(Ok(Response::Contradicted(why))) => {
                let instance = self.target.0;
                log::warn!(instance, %why, "an instance refuses the entries of this leader");
                Err(CallError::Failed(why))
            }
            Ok(answer) => answer,
            Err(_) => Err(CallError::Lost),
        }
    }
}

impl Link {
    /// Creates a link to the member, which connects on the first request.
    pub fn new(
        transport: Arc<dyn Transport>,
        target: InstanceId,
        member: Member,
        lane: Lane,
    ) -> Self {
        Self::with_receipts(transport, target, member, lane, Box::new(|_| {}))
    }

    /// Creates a link that passes on the member's receipts.
    pub(in crate::cluster) fn with_receipts(
        transport: Arc<dyn Transport>,
        target: InstanceId,
        member: Member,
        lane: Lane,
        on_receipt: ReceiptHandler,
    ) -> Self {
        let (queue, outgoing) = mpsc::channel(QUEUE_MAX);
        let dialler = LinkTarget { transport, target, member, lane, on_receipt };
        runtime::spawn(dialler.run(outgoing));
        Self { target, queue, last_id: AtomicU64::new(0) }
    }

    /// Queues a request behind the earlier requests. Waits only for space in the queue.
    ///
    /// # Errors
    /// If the request is too large for a frame, or the link's task has ended.
    pub async fn start(&self, request: &RpcRequest) -> Result<PendingAnswer, CallError> {
        self.enqueue(request, true).await
    }

    /// Sends a request that has no response. Waits until it is written or has been dropped.
    pub(in crate::cluster) async fn notify(&self, request: &RpcRequest) {
        if let Ok(written) = self.enqueue(request, false).await {
            let _ = written.answer.await;
        }
    }

    async fn enqueue(
        &self,
        request: &RpcRequest,
        has_response: bool,
    ) -> Result<PendingAnswer, CallError> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let frame =
            frame::encode(id, request).map_err(|error| CallError::Unsendable(error.to_string()))?;
        let (answer, waiting) = oneshot::channel();
        let sent = self.queue.send(Outgoing { id, frame, answer, has_response }).await;
        sent.map_err(|_| CallError::Lost)?;
        Ok(PendingAnswer { answer: waiting, target: self.target })
    }

    /// Sends a request and waits for its response, with a timeout.
    ///
    /// # Errors
    /// If there is no response in time, or the response reports a failure.
    pub async fn call(
        &self,
        request: &RpcRequest,
        within: Duration,
    ) -> Result<Response, CallError> {
        timeout(within, self.transfer(request)).await.unwrap_or(Err(CallError::Late(within)))
    }

    /// Sends a request of any size, and waits for its response for as long as the connection makes
    /// progress.
    pub(in crate::cluster) async fn transfer(
        &self,
        request: &RpcRequest,
    ) -> Result<Response, CallError> {
        self.start(request).await?.answer().await
    }
}

/// The member that a link dials, with the transport and the lane.
struct LinkTarget {
    transport: Arc<dyn Transport>,
    target: InstanceId,
    member: Member,
    lane: Lane,
    on_receipt: ReceiptHandler,
}

impl LinkTarget {
    async fn run(self, mut queue: mpsc::Receiver<Outgoing>) {
        let mut pause = PAUSE.first;
        while let Some(first) = queue.recv().await {
            if first.answer.is_closed() {
                continue; // the caller has stopped waiting
            }
            // Subscribe before the address is looked up, so that no change is missed.
            let moved = self.transport.moved(self.target, &self.member);
            let arrival = self.transport.arrival(self.target);
            match self.transport.connect(self.target, &self.member, self.lane).await {
                Ok(stream) => {
                    pause = PAUSE.first;
                    tokio::select! {
                        biased;
                        ended = run_connection(stream, first, &mut queue, &self.on_receipt) => {
                            if let Err(error) = ended {
                                self.log_failure("connection lost", &error);
                            }
                        }
                        // The member has moved. Close the connection, because the old address may
                        // belong to another instance by now.
                        () = moved => {}
                    }
                    if self.lane == Lane::Calls {
                        self.transport.ended(self.target, !queue.is_closed());
                    }
                }
                Err(error) => {
                    self.log_failure("cannot connect", &error);
                    refuse(first, &error);
                    fail_all(&mut queue, &error, (pause, arrival)).await;
                    pause = PAUSE.next(pause);
                }
            }
        }
    }

    fn log_failure(&self, what: &str, error: &dyn std::error::Error) {
        let (target, address, lane) =
            (self.target.0, self.member.raft_addr.as_str(), self.lane.as_str());
        log::debug!(target, address, lane, %error, "{what}");
    }
}

fn refuse(outgoing: Outgoing, why: &io::Error) {
    // The caller may have stopped waiting.
    let _ = outgoing.answer.send(Err(CallError::Unreachable(why.to_string())));
}

/// Fails all requests until the backoff ends or the member connects to us.
async fn fail_all(
    queue: &mut mpsc::Receiver<Outgoing>,
    why: &io::Error,
    (pause, arrival): (Duration, impl Future<Output = ()>),
) {
    let refusing = async {
        while let Some(outgoing) = queue.recv().await {
            refuse(outgoing, why);
        }
    };
    tokio::select! {
        biased;
        () = refusing => {}
        () = sleep(pause) => {}
        () = arrival => {}
    }
}

/// The callers that wait for a response, or for their request to be written, by request id.
#[derive(Default)]
struct InFlight(Mutex<BTreeMap<u64, ResponseSender>>);

impl InFlight {
    fn guard(&self) -> MutexGuard<'_, BTreeMap<u64, ResponseSender>> {
        mutex::lock(&self.0)
    }

    fn oldest(&self) -> Option<u64> {
        self.guard().first_key_value().map(|(id, _)| *id)
    }
}

/// Sends requests and dispatches responses until the connection is lost or the link is dropped.
/// Callers that still wait then get `CallError::Lost`.
async fn run_connection(
    stream: Box<dyn Stream>,
    first: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
    on_receipt: &ReceiptHandler,
) -> Result<(), RpcFrameError> {
    let (input, output) = tokio::io::split(stream);
    let in_flight = InFlight::default();
    tokio::select! {
        biased;
        ended = dispatch_responses(input, &in_flight, on_receipt) => ended,
        ended = write(output, first, queue, &in_flight) => ended.map_err(RpcFrameError::Io),
    }
}

/// Writes have no timeout, because they block for long on a thin line. `dispatch_responses` notices
/// a connection that has stopped.
async fn write(
    mut output: impl AsyncWrite + Unpin,
    first: Outgoing,
    queue: &mut mpsc::Receiver<Outgoing>,
    in_flight: &InFlight,
) -> io::Result<()> {
    let mut next = Some(first);
    let (mut out, mut notifications) = (Vec::new(), Vec::new());
    while let Some(Outgoing { id, frame, answer, has_response }) = next {
        if !answer.is_closed() {
            out.extend(frame);
            in_flight.guard().insert(id, answer);
            notifications.extend((!has_response).then_some(id));
        }
        next = match queue.try_recv() {
            Ok(more) if out.len() < WRITE_BYTES => Some(more),
            more => {
                flush(&mut output, &mut out).await?;
                notifications.drain(..).for_each(|id| drop(in_flight.guard().remove(&id)));
                match more {
                    Ok(more) => Some(more),
                    Err(_) => queue.recv().await,
                }
            }
        };
    }
    Ok(())
}

/// Writes and flushes the buffer, and clears it.
async fn flush(output: &mut (impl AsyncWrite + Unpin), out: &mut Vec<u8>) -> io::Result<()> {
    output.write_all(out).await?;
    out.clear();
    out.shrink_to(WRITE_BYTES);
    output.flush().await
}

/// Writes a few small frames, and clears their buffer. They fit into the socket buffer of any
/// working connection, so this fails if the write blocks for `IDLE_TIMEOUT`.
pub(in crate::cluster) async fn write_out(
    output: &mut (impl AsyncWrite + Unpin),
    out: &mut Vec<u8>,
) -> io::Result<()> {
    timeout(IDLE_TIMEOUT, flush(output, out)).await.map_err(|_| io::ErrorKind::TimedOut)?
}

async fn dispatch_responses(
    input: impl AsyncRead + Unpin,
    in_flight: &InFlight,
    on_receipt: &ReceiptHandler,
) -> Result<(), RpcFrameError> {
    let mut frames = RpcFrameReader::new(input);
    let mut silent = (0, None);
    loop {
        match timeout(IDLE_TIMEOUT / SILENCE_CHECKS, frames.next()).await {
            Ok(Ok(Some(frame))) => {
                silent = (0, None);
                if let Some(rate) = receipt::decode(&frame) {
                    on_receipt(rate);
                    continue;
                }
                let response = frame::decode(&frame.body)?;
                if let Some(answer) = in_flight.guard().remove(&frame.id) {
                    // The caller may have stopped waiting.
                    let _ = answer.send(Ok(response));
                }
            }
            Ok(Ok(None)) => return Ok(()),
            Ok(Err(error)) => return Err(error),
            Err(_) => {
                // Nothing has arrived. That counts towards the timeout only if the same request was
                // already outstanding at the previous check.
                let oldest = in_flight.oldest();
                let same = oldest.is_some() && oldest == silent.1;
                silent = (if same { silent.0 + 1 } else { 0 }, oldest);
                if silent.0 >= SILENCE_CHECKS {
                    return Err(io::Error::from(io::ErrorKind::TimedOut).into());
                }
            }
        }
    }
}
/// Converts an error to openraft's type. The variant decides how soon openraft retries.
pub(in crate::cluster) fn rpc_error(error: CallError) -> RPCError<TypeConfig> {
    match error {
        CallError::Failed(_) | CallError::Lost | CallError::Late(_) => {
            RPCError::Network(NetworkError::new(&error))
        }
        CallError::Mismatched | CallError::Unreachable(_) | CallError::Unsendable(_) => {
            RPCError::Unreachable(Unreachable::new(&error))
        }
    }
}
