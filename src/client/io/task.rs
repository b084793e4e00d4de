//! A native node's event loop. It feeds datagrams, connection events and timeouts into the
//! [`NodeDriver`], and executes the actions that it returns. It contains no protocol logic.

use std::{
    any::Any,
    collections::BTreeMap,
    future::poll_fn,
    io,
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::Poll,
    time::Duration,
};

use tokio::{
    sync::mpsc,
    task::AbortHandle,
    time::{Instant, sleep_until},
};

use super::{
    dial::{self, Destination},
    handshakes::SlowHandshakes,
    interfaces,
    proxy::HttpProxy,
    relay::{RelayChannel, RelayReport},
    resolver::Resolver,
    tls::TlsClient,
    udp::LinkSocket,
};
use crate::{
    base::{clock, ids::Part},
    client::{
        core::{
            Input,
            action::{Action, ConnectionId},
        },
        driver::NodeDriver,
        event::Trouble,
        node_event::NodeEvent,
        url::{HostPort, ServiceUrl},
    },
};

/// The receive buffer, which holds a batch of coalesced datagrams.
const BATCH_BYTES_MAX: usize = 1 << 16;

/// Datagrams after which the core is driven, even if more are waiting.
const INPUTS_PER_TURN: usize = 128;

/// The hop limit of the datagram that opens a NAT. It passes a home router and a carrier's NAT.
const OPEN_NAT_TTL: u32 = 3;

/// The shortest time between two attempts to replace broken sockets.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

/// Requests queued per connection. Further ones are dropped; the missing reply then times the
/// connection out. It holds a whole burst of requests about members, and the others behind it.
pub(super) const REQUESTS_MAX: usize = 1024;

/// The state and sockets of a running node.
pub(super) struct NodeTask {
    pub(super) driver: NodeDriver,
    pub(super) service: Arc<ServiceUrl>,
    /// Set for `emnets://`.
    pub(super) tls: Option<TlsClient>,
    pub(super) proxy: Option<HttpProxy>,
    pub(super) tail: LinkSocket,
    pub(super) head: LinkSocket,
    pub(super) resolver: Resolver,
    pub(super) handshakes: SlowHandshakes,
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
    pub(super) async fn run(mut self) {
        let outcome = {
            let mut serving = pin!(self.serve());
            poll_fn(|context| {
                let poll = AssertUnwindSafe(|| serving.as_mut().poll(context));
                catch_unwind(poll).map_or_else(|panic| Poll::Ready(Err(panic)), |it| it.map(Ok))
            })
            .await
        };
        if let Err(panic) = outcome {
            self.report_crash(&*panic);
        }
    }

    /// Tells the application of a panic, which would otherwise look like an orderly end. The core
    /// may be in any state, so it is not used again.
    fn report_crash(&mut self, panic: &(dyn Any + Send)) {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let cause = formatted.or_else(|| panic.downcast_ref().copied()).unwrap_or("a panic");
        let text = format!("the node has crashed: {cause}");
        let trouble = Arc::new(Trouble { code: Trouble::CRASHED.into(), ..Trouble::new(text) });
        let driver = &mut self.driver;
        driver.shared.has_crashed.store(true, Ordering::Release);
        // Close first: another thread may send as soon as it has read the event.
        driver.commands.close(&driver.shared);
        driver.status.send_modify(|status| status.trouble = Some(Arc::clone(&trouble)));
        driver.events.emit(NodeEvent::Refused(trouble));
    }

    async fn serve(&mut self) {
        // The tests of each language need a crash. Optimised builds have no way to cause one.
        debug_assert!(self.service.name != "emnetchain-test-crash", "a planted crash");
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
        let mut renew_at = clock::now();
        self.drive(operations).await;
        while !self.driver.core.is_closed() {
            let mut deadline = self.driver.poll_timeout();
            if self.has_broken_socket() {
                deadline = deadline.min(renew_at);
            }
            tokio::select! {
                () = self.driver.serve_application() => {}
                Some(report) = reports.recv() => {
                    if let Input::Disconnected { connection, .. } = &report {
                        operations.connections.remove(connection);
                    } else if let Input::Connected { at, .. } = &report {
                        self.note_connected(*at);
                    }
                    self.driver.handle(report);
                }
                _ = relay_reports.recv_many(&mut relayed, INPUTS_PER_TURN) => {
                    relayed.drain(..).for_each(|report| self.handle_relay_report(report));
                }
                () = self.tail.readable() => self.receive(Part::Tail, &mut buffer),
                () = self.head.readable() => self.receive(Part::Head, &mut buffer),
                () = sleep_until(Instant::from_std(deadline)) => {}
            }
            if self.has_broken_socket() && renew_at <= clock::now() {
                renew_at = clock::now() + RENEWAL_INTERVAL;
                self.renew_sockets();
            }
            self.drive(operations).await;
        }
        // A relay's task writes the request that frees its allocation, and ends soon after its
        // channel is dropped.
        drop(running);
        self.driver.finish(async { while relay_reports.recv().await.is_some() {} }).await;
    }

    /// Lets the first connection show whether the service is private, if `join` could not tell.
    fn note_connected(&self, at: SocketAddr) {
        self.driver.shared.may_send_token.get_or_init(|| {
            let to = self.proxy.as_ref().map_or(HostPort::of(at), |proxy| proxy.target(at));
            self.service.plaintext_secret(true).is_none_or(|token| token.check(to.host).is_ok())
        });
    }

    fn has_broken_socket(&self) -> bool {
        self.tail.is_broken() || self.head.is_broken()
    }

    fn renew_sockets(&mut self) {
        for (part, socket) in [(Part::Tail, &mut self.tail), (Part::Head, &mut self.head)] {
            let port = socket.port();
            if socket.is_broken() && socket.renew().is_ok() && socket.port() != port {
                self.driver.handle(Input::Rebound { socket: part, port: socket.port() });
            }
        }
    }

    fn receive(&mut self, part: Part, buffer: &mut [u8]) {
        let socket = if part == Part::Tail { &self.tail } else { &self.head };
        let mut count = 0;
        while count < INPUTS_PER_TURN
            && socket.try_receive(buffer, |from, bytes| {
                count += 1;
                self.driver.handle(Input::Datagram { socket: part, from, bytes });
            })
        {
            // An empty datagram counts too.
            count += 1;
        }
    }

    fn handle_relay_report(&mut self, report: RelayReport) {
        match report {
            RelayReport::Received { id, bytes } => {
                self.driver.handle(Input::RelayReceived { channel: id, bytes: &bytes });
            }
            RelayReport::Closed { id, why } => {
                self.driver.handle(Input::RelayClosed { channel: id, why });
            }
        }
    }

    async fn drive(&mut self, operations: &mut NodeOperations) {
        for action in self.driver.drive() {
            self.execute(action, operations).await;
        }
        self.driver.complete_flushes();
    }

    fn socket(&self, part: Part) -> &LinkSocket {
        if part == Part::Tail { &self.tail } else { &self.head }
    }

    fn destination(
        &self,
        to: Vec<HostPort>,
        [tried, skipped]: [Vec<SocketAddr>; 2],
        is_v4: bool,
        has_token: bool,
    ) -> Destination {
        let (tls, proxy, resolver) = (self.tls.clone(), self.proxy.clone(), self.resolver.clone());
        let (secret, handshakes) =
            (self.service.plaintext_secret(has_token), self.handshakes.clone());
        Destination { to, tried, skipped, is_v4, tls, secret, proxy, resolver, handshakes }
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
            let named = |error| format!("{}: {error}", resolver.names(&service.chain));
            let found = found.await.map_err(|error| io::Error::other(named(error)));
            let _ = reporter.send(Input::Discovered(found)).await;
        });
        AbortOnDrop(task.abort_handle())
    }

    async fn execute(&mut self, action: Action, operations: &mut NodeOperations) {
        match action {
            Action::Connect { connection, to, tried, skipped, is_v4, has_token, request } => {
                let (sender, requests) = mpsc::channel(REQUESTS_MAX);
                let destination = self.destination(to, [tried, skipped], is_v4, has_token);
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
                let host = || self.resolver.host_at(&self.service.chain, server).to_owned();
                let tls = self.tls.clone().map(|tls| (tls, host()));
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
            Action::Pipe(..) => unreachable!("only a page has a browser"),
            Action::Emit(event) => self.driver.events.emit(event),
            Action::AnswerQuery { id, result } => self.driver.queries.complete(id, result),
            Action::AnswerCall { id, result } => self.driver.queries.complete_change(id, result),
        }
    }
}
