//! The node's event loop. It feeds datagrams, connection events, commands and timeouts into the
//! [`Core`], and executes the actions that the core returns. It contains no protocol logic.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use tokio::{
    sync::{mpsc, oneshot, watch},
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use super::{
    commands::NodeShared,
    dial::{self, Destination},
    events::EventQueue,
    intake::CommandIntake,
    interfaces,
    members::MemberQueries,
    proxy::HttpProxy,
    relay::{RelayChannel, RelayReport},
    resolver::Resolver,
    tls::TlsClient,
    udp::LinkSocket,
};
use crate::{
    base::{
        clock,
        ids::{Part, Sides},
        limits::LINK_DELIVERY_TIMEOUT,
        mutex,
    },
    client::{
        core::{
            CloseMode, Core, CoreOutput, Input,
            action::{Action, ConnectionId},
        },
        event::{LinkInfo, Status},
        url::{HostPort, ServiceUrl},
    },
    platform::suspend::SuspendWatch,
};

/// The receive buffer, which holds a batch of coalesced datagrams.
const BATCH_BYTES_MAX: usize = 1 << 16;

/// Datagrams after which the core is driven, even if more are waiting.
const INPUTS_PER_TURN: usize = 128;

/// The hop limit of the datagram that opens a NAT. It passes a home router and a carrier's NAT.
const OPEN_NAT_TTL: u32 = 3;

/// Requests queued per connection. Further ones are dropped; the missing reply then times the
/// connection out. It holds a whole burst of requests about members, and the others behind it.
const REQUESTS_MAX: usize = 1024;

/// The state and sockets of a running node.
pub(crate) struct NodeTask {
    pub(crate) core: Core,
    pub(crate) service: Arc<ServiceUrl>,
    /// Set for `emnets://`.
    pub(crate) tls: Option<TlsClient>,
    pub(crate) proxy: Option<HttpProxy>,
    pub(crate) tail: LinkSocket,
    pub(crate) head: LinkSocket,
    pub(crate) commands: CommandIntake,
    pub(crate) queries: MemberQueries,
    pub(crate) events: EventQueue,
    pub(crate) links: watch::Sender<Sides<Option<LinkInfo>>>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) resolver: Resolver,
    /// Separate from the commands, which are not read while a send queue is full.
    pub(crate) close: oneshot::Receiver<(CloseMode, Duration)>,
    pub(crate) finished: watch::Sender<bool>,
    pub(crate) suspends: SuspendWatch,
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
    discovery: Option<AbortOnDrop>,
}

impl NodeTask {
    /// Runs the node until the application has left, or the service refuses it.
    pub(crate) async fn run(mut self) {
        let (reporter, mut reports) = mpsc::channel(16);
        let (relay_reporter, mut relay_reports) = mpsc::channel(INPUTS_PER_TURN);
        let mut running = NodeOperations {
            reporter,
            connections: BTreeMap::new(),
            relay_reporter,
            relays: BTreeMap::new(),
            discovery: None,
        };
        let operations = &mut running;
        let (mut buffer, mut relayed) = (vec![0; BATCH_BYTES_MAX], Vec::new());
        let mut is_reader_full = self.drive(operations).await;
        while !self.core.is_closed() {
            let (is_running, deadline) = (self.core.is_running(), self.core.poll_timeout());
            let reader_deadline = self.events.poll_timeout();
            let deadline = reader_deadline.map_or(deadline, |at| at.min(deadline));
            tokio::select! {
                Some(command) = self.commands.next(&self.core), if is_running => {
                    self.note_suspend();
                    self.commands.handle_batch(command, &mut self.core);
                }
                Some(query) = self.queries.next() => {
                    self.queries.start(query, &mut self.core);
                }
                close = &mut self.close, if is_running => {
                    self.commands.drain(&mut self.core, &self.shared);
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
                () = self.shared.reader.has_read.notified(), if is_reader_full => {
                    self.events.handle_read();
                }
                () = sleep_until(Instant::from_std(deadline)) => {}
            }
            is_reader_full = self.drive(operations).await;
        }
        self.commands.drain(&mut self.core, &self.shared);
        self.core.abandon_queues();
        self.commands.complete_flushes(&mut self.core, &self.shared);
        // The process may exit next, so the requests that free the allocations must be written
        // first. A relay's task ends soon after its channel is dropped.
        drop(running);
        while relay_reports.recv().await.is_some() {}
        self.finished.send_replace(true);
    }

    /// Must precede new messages, which would otherwise age with the old ones.
    fn note_suspend(&mut self) {
        if let Some(time) = self.suspends.poll() {
            self.core.handle(Input::Suspended(time), clock::now());
        }
    }

    fn receive(&mut self, part: Part, buffer: &mut [u8]) {
        let socket = if part == Part::Tail { &self.tail } else { &self.head };
        let mut count = 0;
        while count < INPUTS_PER_TURN
            && socket.try_receive(buffer, |from, bytes| {
                count += 1;
                // A time from before a preemption would understate the round trip.
                self.core.handle(Input::Datagram { socket: part, from, bytes }, clock::now());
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

    /// Lets the core act on the inputs so far, and executes its actions. Returns whether delivery
    /// waits for the reader.
    async fn drive(&mut self, operations: &mut NodeOperations) -> bool {
        self.note_suspend();
        let now = clock::now();
        let room = self.events.room(now);
        let CoreOutput { actions, is_reader_full } = self.core.drive(room, now);
        if is_reader_full {
            self.events.handle_full(now);
        }
        // Publish the status first: an application may send as soon as it sees `Event::Up`.
        let (status, links) = (self.core.status(), self.core.links());
        self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
        self.links.send_if_modified(|old| std::mem::replace(old, links) != links);
        self.shared.departures.record(self.core.take_departures());
        if let Some(paths) = self.core.take_member_paths() {
            *mutex::lock(&self.shared.paths) = paths;
        }
        self.shared.rejected.store(self.core.rejected(), Ordering::Relaxed);
        for action in actions {
            self.execute(action, operations).await;
        }
        self.commands.complete_flushes(&mut self.core, &self.shared);
        is_reader_full
    }

    fn socket(&self, part: Part) -> &LinkSocket {
        if part == Part::Tail { &self.tail } else { &self.head }
    }

    fn discover(
        &self,
        reflectors: Vec<HostPort>,
        prefers_v4: bool,
        reporter: mpsc::Sender<Input<'static>>,
    ) -> AbortOnDrop {
        let (service, resolver, proxy) =
            (self.service.clone(), self.resolver.clone(), self.proxy.clone());
        let task = tokio::spawn(async move {
            let _ = reporter.send(Input::Interfaces(interfaces::addresses())).await;
            let found =
                interfaces::discover(&resolver, proxy.as_ref(), &service, &reflectors, prefers_v4);
            let _ = reporter.send(Input::Discovered(found.await)).await;
        });
        AbortOnDrop(task.abort_handle())
    }

    async fn execute(&mut self, action: Action, operations: &mut NodeOperations) {
        match action {
            Action::Connect { connection, to, tried, is_v4, request } => {
                let (sender, requests) = mpsc::channel(REQUESTS_MAX);
                let (tls, resolver) = (self.tls.clone(), self.resolver.clone());
                let proxy = self.proxy.clone();
                let destination = Destination { to, tried, is_v4, tls, proxy, resolver };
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
                let reporter = operations.reporter.clone();
                operations.discovery = Some(self.discover(reflectors, prefers_v4, reporter));
            }
            // If no socket can be opened, the node retries with the old one.
            Action::Rebind(part) => {
                let Ok(socket) = LinkSocket::bind() else { return };
                let Ok(report) = operations.reporter.try_reserve() else { return };
                report.send(Input::Rebound { socket: part, port: socket.port() });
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
            Action::Transmit { socket, to, bytes } => self.socket(socket).send(to, &bytes).await,
            Action::TransmitBatch { socket, to, bytes, segment_size } => {
                self.socket(socket).send_batch(to, &bytes, segment_size).await;
            }
            Action::OpenNat { socket, to } => {
                self.socket(socket).send_with_ttl(to, &[0], OPEN_NAT_TTL)
            }
            Action::OpenRelay { channel, server, transport } => {
                let tls = self.tls.clone().map(|tls| (tls, self.service.chain.host.clone()));
                let (proxy, reporter) = (self.proxy.clone(), operations.relay_reporter.clone());
                let relay = RelayChannel::open(server, transport, tls, proxy, channel, reporter);
                operations.relays.insert(channel, relay);
            }
            Action::WriteRelay { channel, bytes } => {
                if let Some(relay) = operations.relays.get(&channel) {
                    relay.send(bytes);
                }
            }
            Action::CloseRelay(channel) => _ = operations.relays.remove(&channel),
            Action::Emit(event) => self.events.emit(event),
            Action::AnswerQuery { id, result } => self.queries.complete(id, result),
            Action::AnswerCall { id, result } => self.queries.complete_change(id, result),
        }
    }
}
