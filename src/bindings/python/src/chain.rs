//! The native half of `Chain`, the API of the one-file client.

use std::{sync::Arc, time::Duration};

use emnetchain_client::{
    client::{Chain, ChainSender, CloseMode, Event, Part, PeerInfo, Status},
    clock,
    limits::LINK_MESSAGE_BYTES_MAX,
};
use emnetchain_guest::ProcessLocal;
use pyo3::prelude::*;
use tokio::{
    sync::{
        Mutex, Notify,
        broadcast::{
            self,
            error::{RecvError, TryRecvError},
        },
        mpsc, watch,
    },
    task::yield_now,
    time::sleep,
};

use crate::{
    arguments::{self, Options},
    engine::{self, CloseRequest, HURRIED_LINGER},
    errors,
    events::{self, Converted},
    fork::RaiseInChild as _,
    operation::Operation,
    stall::Awaited,
};

/// As in the one-file client, a reader that is `EVENTS_HIGH` behind pauses its neighbours, and
/// after `READER_TIMEOUT` misses all but the last `EVENTS_MAX` events.
const EVENTS_MAX: usize = 1024;
const EVENTS_HIGH: usize = EVENTS_MAX - 64;
const READER_TIMEOUT: Duration = Duration::from_secs(8);

/// How often the status is refreshed during such a pause, when no event announces a change.
const PAUSE_TICK: Duration = Duration::from_millis(100);

/// Unreliable messages that may wait for the engine.
const UNRELIABLE_MAX: usize = 64;

/// A running node. Dropping it ends the node as [`Options::abandon_mode`] says.
#[pyclass(frozen, weakref, module = "emnetchain._native")]
pub(crate) struct ChainHandle(ProcessLocal<ChainChannels>);

struct ChainChannels {
    sender: ChainSender,
    unreliable: mpsc::Sender<(Part, Vec<u8>)>,
    events: Arc<Mutex<broadcast::Receiver<Event>>>,
    has_read: Arc<Notify>,
    /// Its sender is dropped when the node has ended.
    status: watch::Receiver<Status>,
    close: watch::Sender<Option<CloseRequest>>,
    abandon_mode: CloseMode,
}

/// Owns the `Chain` on the engine's thread, because waiting for its events borrows it exclusively.
struct ChainOwner {
    chain: Chain,
    unreliable: mpsc::Receiver<(Part, Vec<u8>)>,
    events: broadcast::Sender<Event>,
    has_read: Arc<Notify>,
    status: watch::Sender<Status>,
    close: watch::Receiver<Option<CloseRequest>>,
    abandon_mode: CloseMode,
}

#[pymethods]
impl ChainHandle {
    #[staticmethod]
    fn join(options: &Options) -> PyResult<Operation> {
        options.check_secret()?;
        let abandon_mode = options.abandon_mode();
        let (url, options) = (options.url.clone(), options.node.clone());
        Ok(engine::start(async move {
            let chain = Chain::join_with(&url, &options).await?;
            chain.set_backpressure(true);
            let (unreliable, unreliable_queue) = mpsc::channel(UNRELIABLE_MAX);
            let (emitter, events) = broadcast::channel(EVENTS_MAX);
            let status = watch::Sender::new(chain.status());
            let handle = ChainChannels {
                sender: chain.sender(),
                unreliable,
                events: Arc::new(Mutex::new(events)),
                has_read: Arc::default(),
                status: status.subscribe(),
                close: watch::Sender::new(None),
                abandon_mode,
            };
            let owner = ChainOwner {
                chain,
                unreliable: unreliable_queue,
                events: emitter,
                has_read: Arc::clone(&handle.has_read),
                status,
                close: handle.close.subscribe(),
                abandon_mode,
            };
            Ok((Self(ProcessLocal::new(handle)), owner.run()))
        })?)
    }

    fn try_next(&self) -> PyResult<Option<Converted<Event>>> {
        let node = self.0.get()?;
        let event = match node.events.try_lock().map(|mut events| events.try_recv()) {
            Ok(Ok(event)) => event,
            Ok(Err(TryRecvError::Lagged(count))) => Event::Missed { count },
            Ok(Err(TryRecvError::Empty | TryRecvError::Closed)) | Err(_) => return Ok(None),
        };
        node.has_read.notify_one();
        Ok(Some(Converted(event)))
    }

    fn next(&self) -> PyResult<Operation> {
        let node = self.0.get()?;
        let (events, has_read) = (Arc::clone(&node.events), Arc::clone(&node.has_read));
        let status = node.status.clone();
        Ok(Operation::new(async move {
            let event = match events.lock().await.recv().await {
                Ok(event) => event,
                Err(RecvError::Lagged(count)) => Event::Missed { count },
                Err(RecvError::Closed) => {
                    let crash = errors::crash_in(status.borrow().clone());
                    return crash.map_or(Ok(None), |_| Err(errors::crashed()));
                }
            };
            has_read.notify_one();
            Ok(Some(Converted(event)))
        }))
    }

    /// Sends to the neighbour on one side, or broadcasts.
    fn send(
        &self,
        part: Option<&str>,
        data: &Bound<'_, PyAny>,
        reliable: bool,
    ) -> PyResult<Option<Operation>> {
        let node = self.0.get()?;
        let bytes = arguments::payload(data, LINK_MESSAGE_BYTES_MAX)?;
        let part = part.map(arguments::part).transpose()?;
        if let (Some(part), false) = (part, reliable) {
            if events::neighbour(&node.status.borrow(), part).is_none() {
                return Err(errors::no_neighbour(part));
            }
            let unreliable = node.unreliable.clone();
            return Operation::unless_ready(async move {
                unreliable.send((part, bytes)).await.map_err(|_| errors::no_neighbour(part))
            });
        }
        if node.close.borrow().is_some() {
            return Err(errors::ended(None));
        }
        let (sender, status) = (node.sender.clone(), node.status.clone());
        let waiting = Operation::unless_ready(async move {
            let sent = match part {
                Some(part) => sender.send_reliable(part, bytes).await,
                None => sender.broadcast(bytes).await,
            };
            sent.map_err(|_| errors::ended(errors::crash_in(status.borrow().clone()).as_deref()))
        })?;
        Ok(waiting.map(|operation| node.awaiting(Awaited::Room, operation)))
    }

    fn flush(&self) -> PyResult<Operation> {
        let node = self.0.get()?;
        let (sender, status) = (node.sender.clone(), node.status.clone());
        let operation = Operation::new(async move {
            let result = sender.flush().await;
            result.map_err(|error| errors::undelivered(error, status.borrow().trouble.as_deref()))
        });
        Ok(node.awaiting(Awaited::Confirmation, operation))
    }

    fn neighbour(&self, part: &str) -> PyResult<Option<Converted<PeerInfo>>> {
        Ok(events::neighbour(&self.0.get()?.status.borrow(), arguments::part(part)?))
    }

    /// Returns whether this process is a forked child of the node's.
    fn is_inherited(&self) -> bool {
        self.0.is_inherited()
    }

    /// Starts to leave or detach. Only the first call of this or `abandon` has an effect.
    fn close(&self, detach: bool) -> PyResult<()> {
        self.0.get().map(|node| node.request(CloseRequest::chosen(detach)))
    }

    /// Starts to end a node whose program was interrupted, or is exiting.
    fn abandon(&self) -> PyResult<()> {
        self.0.get().map(|node| node.request(CloseRequest::hurried(node.abandon_mode)))
    }

    /// Waits until the node has closed.
    fn closed(&self) -> PyResult<Operation> {
        let node = self.0.get()?;
        let mut status = node.status.clone();
        let operation = Operation::new(async move {
            while status.changed().await.is_ok() {}
            Ok(())
        });
        Ok(node.awaiting(Awaited::Confirmation, operation))
    }
}

impl ChainChannels {
    fn awaiting(&self, awaited: Awaited, operation: Operation) -> Operation {
        let status = self.status.clone();
        operation.with_cause(move || awaited.describe(&status.borrow()))
    }

    fn request(&self, new: CloseRequest) {
        self.close.send_modify(|request| _ = request.get_or_insert(new));
    }
}

impl ChainOwner {
    async fn run(mut self) -> watch::Sender<Status> {
        let (mut behind_since, mut is_closing) = (None, false);
        loop {
            let is_behind = self.events.len() >= EVENTS_HIGH;
            behind_since = is_behind.then(|| behind_since.unwrap_or_else(clock::now));
            let is_paused = !is_closing
                && behind_since.is_some_and(|since| clock::now() - since < READER_TIMEOUT);
            tokio::select! {
                event = self.chain.next(), if !is_paused => {
                    let Some(event) = event else { break };
                    // First, because a program may send as soon as it sees `Up`.
                    self.status.send_replace(self.chain.status());
                    let _ = self.events.send(event);
                }
                Some((part, bytes)) = self.unreliable.recv() => self.send(part, bytes).await,
                _ = self.close.changed(), if !is_closing => {
                    let dropped = CloseRequest { mode: self.abandon_mode, is_hurried: false };
                    let request = self.close.borrow().unwrap_or(dropped);
                    // Each message still expires after 15 seconds without progress.
                    let linger = if request.is_hurried { HURRIED_LINGER } else { Duration::MAX };
                    while let Ok((part, bytes)) = self.unreliable.try_recv() {
                        self.send(part, bytes).await;
                    }
                    self.chain.close(request.mode, linger);
                    is_closing = true;
                }
                () = self.has_read.notified(), if is_paused => {}
                () = sleep(PAUSE_TICK), if is_paused => {
                    self.status.send_replace(self.chain.status());
                }
            }
        }
        let Status { id, trouble, .. } = self.chain.status();
        self.status.send_replace(Status { id, trouble, ..Status::default() });
        self.status
    }

    /// Drops the message if the node has no room for it even after it has had a turn.
    async fn send(&self, part: Part, bytes: Vec<u8>) {
        let turns = async {
            yield_now().await;
            yield_now().await;
        };
        tokio::select! {
            biased;
            _ = self.chain.send(part, bytes) => {}
            () = turns => {}
        }
    }
}
