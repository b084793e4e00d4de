//! The node's event loop. It feeds datagrams, connection events, commands and timeouts into the
//! [`Core`], and executes the actions that the core returns. It contains no protocol logic.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Notify, broadcast, mpsc, oneshot, watch},
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use super::{
    dial::{self, Destination},
    resolver::Resolver,
    route,
    tls::TlsClient,
    udp::LinkSocket,
};
use crate::{
    base::{clock, ids::Part, limits::LINK_DELIVERY_TIMEOUT},
    client::{
        core::{Action, CloseMode, Core, FlushMark, Input, connector::ConnectionId},
        event::{Event, Status},
        url::ServiceUrl,
    },
};

/// Capacity of the event queue. Beyond it, the oldest events are dropped.
pub(crate) const EVENTS_MAX: usize = 1024;

/// Unread events at which backpressure begins. The rest of the queue takes the receive windows, and
/// the events that cannot be held back.
const EVENTS_HIGH_WATER: usize = EVENTS_MAX / 2;

/// Receive buffer size. Valid datagrams are smaller; a larger one is truncated and then rejected.
const DATAGRAM_BYTES_MAX: usize = 2048;

/// Requests queued per connection. Further ones are dropped; the missing reply then times the
/// connection out.
const REQUESTS_MAX: usize = 16;

/// A command from the application.
#[derive(Debug)]
pub(crate) enum NodeCommand {
    Broadcast(Vec<u8>),
    Flush(oneshot::Sender<()>),
    Send { part: Part, bytes: Vec<u8>, reliable: bool },
}

/// State that the task shares with the application's handles.
#[derive(Debug)]
pub(crate) struct NodeShared {
    /// Dropped messages of tail and head that no flush has reported yet.
    pub(crate) undelivered: [AtomicU64; 2],
    /// Set when `undelivered` is final.
    pub(crate) finished: watch::Receiver<bool>,
    pub(crate) backpressure: AtomicBool,
    pub(crate) event_read: Notify,
}

/// The state and sockets of a running node.
pub(crate) struct NodeTask {
    pub(crate) core: Core,
    pub(crate) service: Arc<ServiceUrl>,
    /// Set for `emnets://`.
    pub(crate) tls: Option<TlsClient>,
    pub(crate) tail: LinkSocket,
    pub(crate) head: LinkSocket,
    pub(crate) commands: mpsc::Receiver<NodeCommand>,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) resolver: Resolver,
    /// Separate from the commands, which are not read while a send queue is full.
    pub(crate) close: oneshot::Receiver<(CloseMode, Duration)>,
    pub(crate) finished: watch::Sender<bool>,
    pub(crate) shared: Arc<NodeShared>,
}

/// Aborts a task when dropped.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A connection's task, and the channel for writing to it.
struct ConnectionHandle {
    requests: mpsc::Sender<String>,
    _task: AbortOnDrop,
}

/// The operations that a running node has started.
struct NodeOperations {
    reporter: mpsc::Sender<Input<'static>>,
    connections: BTreeMap<ConnectionId, ConnectionHandle>,
    discovery: Option<AbortOnDrop>,
    flushes: Vec<(FlushMark, oneshot::Sender<()>)>,
}

impl NodeTask {
    /// Runs the node until the application has left, or the service refuses it.
    pub(crate) async fn run(mut self) {
        let (reporter, mut reports) = mpsc::channel(16);
        let (connections, flushes) = (BTreeMap::new(), Vec::new());
        let operations = &mut NodeOperations { reporter, connections, discovery: None, flushes };
        let (mut from_tail, mut from_head) = ([0; DATAGRAM_BYTES_MAX], [0; DATAGRAM_BYTES_MAX]);
        self.handle(Input::Timeout, operations).await;
        while !self.core.is_closed() {
            let is_running = self.core.is_running();
            let input = tokio::select! {
                Some(command) = self.commands.recv(), if is_running && self.core.has_capacity() => {
                    self.handle_command(command, operations).await;
                    continue;
                }
                close = &mut self.close, if is_running => {
                    self.drain_commands(operations).await;
                    let (mode, linger) = close.unwrap_or((CloseMode::Leave, LINK_DELIVERY_TIMEOUT));
                    Input::Close { mode, linger }
                }
                Some(report) = reports.recv() => report,
                (from, bytes) = self.tail.receive(&mut from_tail) => {
                    Input::Datagram { part: Part::Tail, from, bytes }
                }
                (from, bytes) = self.head.receive(&mut from_head) => {
                    Input::Datagram { part: Part::Head, from, bytes }
                }
                () = self.shared.event_read.notified(), if self.core.is_reader_behind => {
                    Input::Timeout
                }
                () = sleep_until(Instant::from_std(self.core.poll_timeout())) => Input::Timeout,
            };
            self.handle(input, operations).await;
        }
        self.drain_commands(operations).await;
        self.core.abandon_queues();
        self.complete_flushes(operations);
        self.finished.send_replace(true);
    }

    /// Accepts no more commands, and queues the messages that have been accepted.
    async fn drain_commands(&mut self, operations: &mut NodeOperations) {
        self.commands.close();
        while let Ok(command) = self.commands.try_recv() {
            self.handle_command(command, operations).await;
        }
    }

    async fn handle_command(&mut self, command: NodeCommand, operations: &mut NodeOperations) {
        match command {
            NodeCommand::Broadcast(bytes) => {
                self.handle(Input::Broadcast(&bytes), operations).await
            }
            NodeCommand::Flush(done) => {
                operations.flushes.push((self.core.flush_mark(), done));
                self.handle(Input::Timeout, operations).await;
            }
            NodeCommand::Send { part, bytes, reliable } => {
                self.handle(Input::Send { part, bytes: &bytes, reliable }, operations).await;
            }
        }
    }

    async fn handle(&mut self, input: Input<'_>, operations: &mut NodeOperations) {
        if let Input::Disconnected { connection, .. } = &input {
            operations.connections.remove(connection);
        }
        self.core.is_reader_behind = self.shared.backpressure.load(Ordering::Relaxed)
            && self.events.len() >= EVENTS_HIGH_WATER;
        let actions = self.core.handle_input(input, clock::now());
        // Publish the status first: an application may send as soon as it sees `Event::Up`.
        let status = self.core.status();
        self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
        for action in actions {
            self.execute(action, operations).await;
        }
        self.complete_flushes(operations);
    }

    fn complete_flushes(&mut self, operations: &mut NodeOperations) {
        let complete = operations
            .flushes
            .extract_if(.., |(mark, done)| done.is_closed() || self.core.try_flush(*mark));
        let complete: Vec<_> = complete.collect();
        for (total, count) in self.shared.undelivered.iter().zip(self.core.take_undelivered()) {
            total.fetch_add(count, Ordering::Relaxed);
        }
        for (_, done) in complete {
            let _ = done.send(());
        }
    }

    async fn execute(&mut self, action: Action, operations: &mut NodeOperations) {
        match action {
            Action::Connect { connection, to, tried, is_v4, request } => {
                let (sender, requests) = mpsc::channel(REQUESTS_MAX);
                let (tls, resolver) = (self.tls.clone(), self.resolver.clone());
                let destination = Destination { to, tried, is_v4, tls, resolver };
                let future = dial::run_connection(
                    destination,
                    connection,
                    request,
                    requests,
                    operations.reporter.clone(),
                );
                let task = AbortOnDrop(tokio::spawn(future).abort_handle());
                operations
                    .connections
                    .insert(connection, ConnectionHandle { requests: sender, _task: task });
            }
            Action::Disconnect(connection) => _ = operations.connections.remove(&connection),
            Action::Discover { reflectors, prefers_v4 } => {
                let (service, resolver) = (self.service.clone(), self.resolver.clone());
                let reporter = operations.reporter.clone();
                let task = tokio::spawn(async move {
                    let found = route::discover(&resolver, &service, &reflectors, prefers_v4).await;
                    let _ = reporter.send(Input::Discovered(found)).await;
                });
                operations.discovery = Some(AbortOnDrop(task.abort_handle()));
            }
            // If no socket can be opened, the node retries with the old one.
            Action::Rebind(part) => {
                let Ok(socket) = LinkSocket::bind() else { return };
                let Ok(report) = operations.reporter.try_reserve() else { return };
                report.send(Input::Rebound { part, port: socket.port() });
                match part {
                    Part::Tail => self.tail = socket,
                    Part::Head => self.head = socket,
                }
            }
            Action::Write { connection, request } => {
                if let Some(connection) = operations.connections.get(&connection) {
                    let _ = connection.requests.try_send(request);
                }
            }
            Action::Transmit { part: Part::Tail, to, bytes } => self.tail.send(to, &bytes).await,
            Action::Transmit { part: Part::Head, to, bytes } => self.head.send(to, &bytes).await,
            // An application that only sends has no receiver.
            Action::Emit(event) => _ = self.events.send(event),
        }
    }
}
