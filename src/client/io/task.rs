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
    pacing::{EVENTS_HIGH_WATER, ReaderPace},
    relay::{RelayChannel, RelayReport},
    resolver::Resolver,
    route,
    tls::TlsClient,
    udp::LinkSocket,
};
use crate::{
    base::{clock, ids::Part, limits::LINK_DELIVERY_TIMEOUT},
    client::{
        core::{Action, CloseMode, Core, FlushMark, Input, connector::ConnectionId},
        event::{Event, LinkInfo, Status},
        url::ServiceUrl,
    },
};

/// The receive buffer, which holds a batch of coalesced datagrams.
const BATCH_BYTES_MAX: usize = 1 << 16;

/// Datagrams or commands after which the core is driven, even if more are waiting.
const INPUTS_PER_TURN: usize = 128;

/// The hop limit of the datagram that opens a NAT. It passes a home router and a carrier's NAT.
const OPEN_NAT_TTL: u32 = 3;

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

/// What the task tells the application.
#[derive(Clone, Debug)]
pub(crate) enum NodeNotice {
    Event(Event),
    Link { part: Part, info: LinkInfo },
}

/// State that the task shares with the application's handles.
#[derive(Debug)]
pub(crate) struct NodeShared {
    /// Dropped messages of tail and head that no flush has reported yet.
    pub(crate) undelivered: [AtomicU64; 2],
    /// Set when `undelivered` is final.
    pub(crate) finished: watch::Receiver<bool>,
    pub(crate) links: watch::Receiver<[Option<LinkInfo>; 2]>,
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
    pub(crate) events: broadcast::Sender<NodeNotice>,
    pub(crate) reports_links: bool,
    pub(crate) links: watch::Sender<[Option<LinkInfo>; 2]>,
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
    relay_reporter: mpsc::Sender<RelayReport>,
    relays: BTreeMap<u64, RelayChannel>,
    pace: ReaderPace,
    discovery: Option<AbortOnDrop>,
    flushes: Vec<(FlushMark, oneshot::Sender<()>)>,
}

impl NodeTask {
    /// Runs the node until the application has left, or the service refuses it.
    pub(crate) async fn run(mut self) {
        let (reporter, mut reports) = mpsc::channel(16);
        let (relay_reporter, mut relay_reports) = mpsc::channel(INPUTS_PER_TURN);
        let operations = &mut NodeOperations {
            reporter,
            connections: BTreeMap::new(),
            relay_reporter,
            relays: BTreeMap::new(),
            pace: ReaderPace::default(),
            discovery: None,
            flushes: Vec::new(),
        };
        let (mut buffer, mut relayed) = (vec![0; BATCH_BYTES_MAX], Vec::new());
        self.drive(operations).await;
        while !self.core.is_closed() {
            let (is_running, deadline) = (self.core.is_running(), self.core.poll_timeout());
            let deadline = operations.pace.poll_timeout().map_or(deadline, |at| at.min(deadline));
            tokio::select! {
                Some(command) = self.commands.recv(), if is_running && self.core.has_capacity() => {
                    self.handle_commands(command, operations);
                }
                close = &mut self.close, if is_running => {
                    self.drain_commands(operations);
                    let (mode, linger) = close.unwrap_or((CloseMode::Leave, LINK_DELIVERY_TIMEOUT));
                    self.core.handle(Input::Close { mode, linger }, clock::now());
                }
                Some(report) = reports.recv() => {
                    if let Input::Disconnected { connection, .. } = &report {
                        operations.connections.remove(connection);
                    }
                    self.core.handle(report, clock::now());
                }
                _ = relay_reports.recv_many(&mut relayed, INPUTS_PER_TURN) => {
                    relayed.drain(..).for_each(|report| self.handle_relay_report(report));
                }
                () = self.tail.readable() => self.receive(Part::Tail, &mut buffer),
                () = self.head.readable() => self.receive(Part::Head, &mut buffer),
                () = self.shared.event_read.notified(), if self.core.reader_room == 0 => {}
                () = sleep_until(Instant::from_std(deadline)) => {}
            }
            self.drive(operations).await;
        }
        self.drain_commands(operations);
        self.core.abandon_queues();
        self.complete_flushes(operations);
        self.finished.send_replace(true);
    }

    fn receive(&mut self, part: Part, buffer: &mut [u8]) {
        let socket = if part == Part::Tail { &self.tail } else { &self.head };
        let (now, mut count) = (clock::now(), 0);
        while count < INPUTS_PER_TURN
            && socket.try_receive(buffer, |from, bytes| {
                count += 1;
                self.core.handle(Input::Datagram { part, from, bytes }, now);
            })
        {
            // An empty datagram counts too.
            count += 1;
        }
    }

    fn handle_relay_report(&mut self, report: RelayReport) {
        let now = clock::now();
        match report {
            RelayReport::Received { id, bytes } => {
                self.core.handle(Input::RelayReceived { channel: id, bytes: &bytes }, now);
            }
            RelayReport::Closed { id, why } => {
                self.core.handle(Input::RelayClosed { channel: id, why }, now);
            }
        }
    }

    /// Handles a command and those waiting behind it, so that their messages share packets.
    fn handle_commands(&mut self, first: NodeCommand, operations: &mut NodeOperations) {
        self.handle_command(first, operations);
        for _ in 1..INPUTS_PER_TURN {
            let next = self.core.has_capacity().then(|| self.commands.try_recv().ok());
            let Some(command) = next.flatten() else { break };
            self.handle_command(command, operations);
        }
    }

    /// Accepts no more commands, and queues the messages that have been accepted.
    fn drain_commands(&mut self, operations: &mut NodeOperations) {
        self.commands.close();
        while let Ok(command) = self.commands.try_recv() {
            self.handle_command(command, operations);
        }
    }

    fn handle_command(&mut self, command: NodeCommand, operations: &mut NodeOperations) {
        let now = clock::now();
        match command {
            NodeCommand::Broadcast(bytes) => self.core.handle(Input::Broadcast(&bytes), now),
            NodeCommand::Flush(done) => operations.flushes.push((self.core.flush_mark(), done)),
            NodeCommand::Send { part, bytes, reliable } => {
                self.core.handle(Input::Send { part, bytes: &bytes, reliable }, now);
            }
        }
    }

    /// Lets the core act on the inputs so far, and executes its actions.
    async fn drive(&mut self, operations: &mut NodeOperations) {
        let (now, unread) = (clock::now(), self.events.len());
        let has_backpressure = self.shared.backpressure.load(Ordering::Relaxed);
        if has_backpressure {
            operations.pace = ReaderPace::default();
            self.core.reader_room = EVENTS_HIGH_WATER.saturating_sub(unread);
        } else {
            self.core.reader_room = operations.pace.room(unread, now);
        }
        self.core.is_reader_behind = has_backpressure && self.core.reader_room == 0;
        let actions = self.core.drive(now);
        if !has_backpressure && self.core.reader_room == 0 {
            // Start the timeout, for a reader that never reads.
            operations.pace.room(EVENTS_HIGH_WATER, now);
        }
        // Publish the status first: an application may send as soon as it sees `Event::Up`.
        let (status, links) = (self.core.status(), self.core.links());
        self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
        self.links.send_if_modified(|old| std::mem::replace(old, links) != links);
        for action in actions {
            self.execute(action, operations).await;
        }
        self.complete_flushes(operations);
    }

    fn socket(&self, part: Part) -> &LinkSocket {
        if part == Part::Tail { &self.tail } else { &self.head }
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
                    let _ = reporter.send(Input::Interfaces(route::interfaces())).await;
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
            Action::Transmit { part, to, bytes } => self.socket(part).send(to, &bytes).await,
            Action::TransmitBatch { part, to, bytes, segment_size } => {
                self.socket(part).send_batch(to, &bytes, segment_size).await;
            }
            Action::OpenNat { part, to } => self.socket(part).send_with_ttl(to, &[0], OPEN_NAT_TTL),
            Action::OpenRelay { channel, server, transport } => {
                let tls = self.tls.clone().map(|tls| (tls, self.service.chain.host.clone()));
                let reporter = operations.relay_reporter.clone();
                let relay = RelayChannel::open(server, transport, tls, channel, reporter);
                operations.relays.insert(channel, relay);
            }
            Action::WriteRelay { channel, bytes } => {
                if let Some(relay) = operations.relays.get(&channel) {
                    relay.send(bytes);
                }
            }
            Action::CloseRelay(channel) => _ = operations.relays.remove(&channel),
            // An application that only sends has no receiver.
            Action::Emit(event) => _ = self.events.send(NodeNotice::Event(event)),
            Action::EmitLink { part, info } if self.reports_links => {
                let _ = self.events.send(NodeNotice::Link { part, info });
            }
            Action::EmitLink { .. } => {}
        }
    }
}
