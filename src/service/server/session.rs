//! Drives one client connection from accept to close.
//!
//! A session reads and decodes until a request is complete, within a timeout. It then frees its
//! buffers, submits the command to the registry and waits, possibly for days. Further input is read
//! and discarded, as the original implementation ignores it: unread bytes would turn the close into
//! an RST, which can destroy the answer. Results arrive as [`SessionCommand`]s through the
//! [`Connection`]. Finally the session sends its FIN and waits briefly for the client's.
//!
//! EMNet sessions continue in `emnet`, protocol 2 sessions in `v2`, and TURN sessions in `turn`. A
//! browser's session begins anew after its handshake in `upgrade`.

use std::{
    future::poll_fn,
    io,
    ops::ControlFlow,
    sync::{Arc, atomic::AtomicU8},
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    select,
    sync::{
        mpsc::{self, error::TrySendError},
        watch,
    },
    time::{sleep, timeout},
};

use super::{
    LiveOptions, Phase, Protocol, Rejection, SignalForwarder,
    admission::{Applicant, Permit, UnpolledGuard},
    connection::{Connection, SessionCommand},
    counters::{SessionCounters, SessionLabels, SessionProtocol},
    handshakes::HandshakePacer,
    lookup_limit::LookupLimiter,
    members::MemberLists,
    outbox::Registration,
    parcel_limit::ParcelLimiter,
    proxy,
    reader::{Read, RequestReader, readable, receive},
    relay::RelayService,
    requests::ClientRequest,
    rooms::RoomService,
    web::WebOptions,
};
use crate::{
    base::{
        backoff::Backoff,
        clock,
        ids::{ChainName, SessionId, Timestamp},
        limits::{DISCARDED_BYTES_MAX, JUNK_BYTES_MAX},
        log,
    },
    net::directory::Directory,
    registry::{
        AfterSend, Command, Registry,
        queue::{Claim, Queued},
    },
    relay::framing::opens_turn,
    telemetry::metrics::{GaugeGuard, Metrics},
    wire::{Object, decoder::WireEvent, v2},
};

/// The initial and the maximum interval between polls for unacknowledged bytes.
const CONFIRM_BACKOFF: Backoff = Backoff::from_millis(1, 100);

/// How long a half-closed client's kernel has to acknowledge an offer (chain rule 15). On a line
/// with a short round trip, TCP sends the offer four times meanwhile.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// The state that all sessions of a listener share.
#[derive(Clone, Debug)]
pub(super) struct ServerContext {
    pub(super) commands: mpsc::Sender<Queued>,
    pub(super) options: LiveOptions,
    pub(super) metrics: Metrics,
    pub(super) counters: SessionCounters,
    pub(super) lookups: Arc<LookupLimiter>,
    pub(super) parcels: Arc<ParcelLimiter>,
    pub(super) handshakes: Arc<HandshakePacer>,
    pub(super) phase: watch::Receiver<Phase>,
    /// The chain of the clients that name none.
    pub(super) chain: ChainName,
    pub(super) directory: watch::Receiver<Directory>,
    pub(super) relay: Option<Arc<RelayService>>,
    pub(super) members: Option<Arc<MemberLists>>,
    pub(super) signals: Option<Arc<dyn SignalForwarder>>,
    pub(super) rooms: Arc<RoomService>,
    pub(super) web: watch::Receiver<WebOptions>,
}

impl ServerContext {
    /// Reads this instance's replica and its log time. Raft cannot apply entries meanwhile.
    pub(super) fn read_replica<T>(
        &self,
        mut look: impl FnMut(&Registry, Timestamp) -> Option<T>,
    ) -> Option<T> {
        let mut found = None;
        let replica = self.members.as_ref()?.replica();
        replica.read_registry(&mut |registry, now| found = look(registry, now));
        found
    }
}

/// One client connection, with its outbox registration and its admission permit.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) server: Arc<ServerContext>,
    pub(super) protocol: Protocol,
    pub(super) connection: Arc<Connection>,
    pub(super) registration: Registration,
    pub(super) permit: Permit,
    /// Its metric labels, from its first request on.
    pub(super) labels: Option<SessionLabels>,
    /// How often the handshake has asked the pacer for a turn. Only the session's task changes
    /// this.
    pub(super) handshake_steps: AtomicU8,
    pub(super) _counted: GaugeGuard,
}

impl Drop for Session {
    fn drop(&mut self) {
        // A fault ends the session, whichever of its stages has read the frame.
        if let Some(fault) = self.connection.web().fault() {
            self.reject(Rejection::Frame(fault));
        }
        if let Some(labels) = self.labels {
            self.server.counters.end(labels);
        }
    }
}

/// The stages of a session of the chain or the repair server.
enum SessionStage {
    /// Reading a request.
    Reading,
    /// Waiting for the result of a request. Dropping the claim cancels the request.
    Waiting { _claim: Claim, input: InputState },
    /// Switching to protocol 2.
    V2(Box<V2Start>),
    /// Switching to TURN, with the bytes received so far.
    Turn(Vec<u8>),
    /// Switching to WebSocket, with the bytes received so far.
    Upgrade(Vec<u8>),
    /// The client speaks TLS, which this instance does not offer.
    TlsOff,
    /// Finished.
    Closed,
}

/// Whether a waiting client's input is still read.
enum InputState {
    /// Input is read, counted and discarded.
    On { discarded: usize },
    /// The client has half-closed or sent too much. After a FIN the stream stays readable, so the
    /// session waits only for an error: a reset or a keepalive timeout.
    Off { broken: BoxFuture<'static, ()> },
}

impl InputState {
    fn off(connection: &Arc<Connection>) -> Self {
        let connection = Arc::clone(connection);
        Self::Off { broken: Box::pin(async move { connection.stream().broken().await }) }
    }
}

/// An event that wakes a waiting session.
enum Event {
    /// A command has arrived.
    Command(SessionCommand),
    /// The client closed its sending side.
    HalfClosed,
    /// Its connection is broken.
    Gone,
}

/// The first message of a protocol 2 client, and the bytes received after it.
pub(super) type V2Start = (WireEvent, RequestReader);

/// What a session does after handling an event.
pub(super) enum Next {
    /// Keep waiting.
    Continue,
    /// End the session: the client is unreachable.
    Lost,
    /// End the session gracefully.
    Close,
}

impl Session {
    /// Returns the future that drives the connection. Only the waiting state is stored inline and
    /// the short-lived states are boxed, to keep waiting sessions small.
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would hold the session twice")]
    pub(super) fn run(mut self, unpolled: UnpolledGuard) -> impl Future<Output = ()> {
        async move {
            // The runtime's first report of a socket says that it is writable, and whether a
            // request has arrived. Until then the client must not be evicted for having sent
            // nothing.
            let _ = poll_fn(|context| self.connection.stream().poll_writable(context)).await;
            drop(unpolled);
            if self.protocol == Protocol::Emnet {
                return Box::pin(self.run_emnet()).await;
            }
            let mut stage = SessionStage::Reading;
            loop {
                stage = match stage {
                    SessionStage::Reading => Box::pin(self.submit_next_request()).await,
                    SessionStage::Waiting { ref mut input, .. } => {
                        let event = poll_fn(|context| self.poll_event(context, input)).await;
                        Box::pin(self.handle_event(event, stage)).await
                    }
                    SessionStage::V2(first) => return Box::pin(self.run_v2(first)).await,
                    SessionStage::Turn(first) => return Box::pin(self.run_turn(first)).await,
                    SessionStage::Upgrade(first) => match Box::pin(self.upgrade(first)).await {
                        true => SessionStage::Reading,
                        false => SessionStage::Closed,
                    },
                    SessionStage::TlsOff => return Box::pin(self.refuse_tls()).await,
                    SessionStage::Closed => return,
                };
            }
        }
    }

    /// Reads a request and submits it to the proposer.
    async fn submit_next_request(&mut self) -> SessionStage {
        let mut reader = RequestReader::new(self.protocol);
        let deadline = self.server.options.borrow().first_message_deadline;
        let mut is_undecided = self.protocol == Protocol::Chain;
        let opening = self.read_until(&mut reader, deadline, |reader| {
            if is_undecided && let Some(stage) = self.other_protocol(reader.unread())? {
                return Some(ControlFlow::Break(stage));
            }
            is_undecided = false;
            self.next_request(reader).map(ControlFlow::Continue)
        });
        let request = match opening.await {
            Some(ControlFlow::Break(stage)) => return stage,
            Some(ControlFlow::Continue(request)) => self.unless_not_ready(request),
            None => {
                self.end_unfinished_handshake();
                None
            }
        };
        let command = match request {
            Some(ClientRequest::Command(command)) => command,
            Some(ClientRequest::V2(first)) => {
                if !self.may_begin_v2(&mut reader).await {
                    return SessionStage::Closed;
                }
                return SessionStage::V2(Box::new((first, reader)));
            }
            // Only EMNet answers without the registry.
            Some(ClientRequest::Answer(_)) | None => return SessionStage::Closed,
        };
        self.count_as(SessionProtocol::Legacy);
        let claim = Claim::default();
        let queued = claim.on(command).arrived_at(self.arrival());
        match self.permit.take_slot(Applicant::Request) && self.submit(queued).await {
            true => SessionStage::Waiting { _claim: claim, input: InputState::On { discarded: 0 } },
            false => SessionStage::Closed,
        }
    }

    /// Detects TLS, TURN or HTTP from a stream's first bytes, and returns the stage for it.
    /// Returns `Some(None)` for any other stream, and `None` if more bytes are needed to tell.
    fn other_protocol(&self, bytes: &[u8]) -> Option<Option<SessionStage>> {
        const GET: &[u8] = b"GET ";
        let bytes = &bytes[proxy::header_length(bytes).unwrap_or_default()..];
        // A handshake record that holds a ClientHello (RFC 8446, 5.1 and 4).
        if matches!(bytes, [22, 3, _, _, _, 1, ..]) && self.server.options.borrow().tls.is_none() {
            return Some(Some(SessionStage::TlsOff));
        }
        if self.server.relay.as_ref().is_some_and(|relay| relay.is_on()) && opens_turn(bytes)? {
            return Some(Some(SessionStage::Turn(bytes.to_vec())));
        }
        let is_http = bytes.starts_with(GET) && !self.connection.web().is_websocket();
        (bytes.len() >= GET.len() || !GET.starts_with(bytes))
            .then(|| is_http.then(|| SessionStage::Upgrade(bytes.to_vec())))
    }

    /// Returns when the request that was just read reached this host.
    fn arrival(&self) -> Option<Instant> {
        clock::now().checked_sub(self.connection.stream().time_since_last_data())
    }

    /// Reads until a request is complete. Returns `None` if the session must end: because
    /// `read_until` has failed, or because the instance has not been able to start serving.
    pub(super) async fn read_request(
        &self,
        reader: &mut RequestReader,
        deadline: Duration,
    ) -> Option<ClientRequest> {
        let request = self.read_until(reader, deadline, |reader| self.next_request(reader)).await?;
        self.unless_not_ready(request)
    }

    /// Rejects a legacy request if the instance is still starting and cannot reach a leader. The
    /// legacy protocols have no errors; closing makes a client retry.
    fn unless_not_ready(&self, request: ClientRequest) -> Option<ClientRequest> {
        if matches!(request, ClientRequest::Command(_)) && self.has_never_served() {
            self.reject(Rejection::NotReady);
            return None;
        }
        Some(request)
    }

    /// Reads until `find` returns something. Returns `None` if the session must end: on a
    /// disconnect, a read error, a timeout, too much input, overload, an eviction or a stop.
    pub(super) async fn read_until<T>(
        &self,
        reader: &mut RequestReader,
        deadline: Duration,
        mut find: impl FnMut(&mut RequestReader) -> Option<T>,
    ) -> Option<T> {
        let read = async {
            let mut junk_bytes = 0;
            loop {
                if let Some(found) = find(reader) {
                    return Some(found);
                }
                if junk_bytes > JUNK_BYTES_MAX {
                    self.reject(Rejection::Flood);
                    return None;
                }
                readable(self.connection.stream()).await.ok()?;
                if !self.wait_for_turn_to_read().await {
                    return None;
                }
                match receive(&self.connection, |bytes| reader.push(bytes)) {
                    Ok(Read::Bytes(count)) => junk_bytes += count,
                    Ok(Read::Nothing) => {}
                    Ok(Read::End) => return None,
                    Err(error) => {
                        if error.kind() == io::ErrorKind::InvalidData {
                            self.reject(Rejection::Tls);
                        } else if error.kind() == io::ErrorKind::ConnectionAborted {
                            self.count_shed("gone");
                        }
                        return None;
                    }
                }
            }
        };
        select! {
            biased;
            _ = self.connection.next_command() => None,
            request = timeout(deadline, read) => request.unwrap_or_else(|_| {
                self.reject(Rejection::Overdue);
                None
            }),
        }
    }

    /// Returns whether the instance is still starting and cannot reach a leader. It then accepts
    /// connections only to refuse them: see `Acceptor::run`.
    fn has_never_served(&self) -> bool {
        self.registration.is_unavailable() && *self.server.phase.borrow() == Phase::Starting
    }

    /// Returns the next request in the buffered bytes. Invalid input before it is counted and not
    /// answered.
    fn next_request(&self, reader: &mut RequestReader) -> Option<ClientRequest> {
        while let Some(event) = reader.next_event() {
            let decoded = match event {
                WireEvent::Message(decoded) => decoded,
                WireEvent::RejectedV2(_) if self.protocol == Protocol::Chain => {
                    return Some(ClientRequest::V2(event));
                }
                WireEvent::RejectedV2(_) => continue,
            };
            let request = decoded.map_err(Rejection::Wire).and_then(|object| {
                // Accept a protocol 2 CONNECT at the repair server too, so that it gets an error
                // that names the right port.
                let is_for_us =
                    self.protocol == Protocol::Chain || object.text("msg") == Some("CONNECT");
                if is_for_us && self.protocol != Protocol::Emnet && v2::is_asked_for(&object) {
                    return Ok(ClientRequest::V2(WireEvent::Message(Ok(object))));
                }
                self.parse_request(&object)
            });
            match request {
                Ok(request) => return Some(request),
                Err(rejection) => self.reject(rejection),
            }
        }
        None
    }

    /// Parses a message by the protocol of this listener.
    pub(super) fn parse_request(&self, object: &Object) -> Result<ClientRequest, Rejection> {
        let policy = self.server.options.borrow().address_policy;
        let (session, from) = (self.session(), self.permit.from());
        match self.protocol {
            // A legacy client has no way to show a token.
            Protocol::Chain | Protocol::Repair if self.server.rooms.options().requires_token => {
                Err(Rejection::PlainWithoutToken)
            }
            Protocol::Chain => {
                ClientRequest::connect(object, session, from, policy, &self.server.chain)
            }
            Protocol::Repair => ClientRequest::reconnect(object, session, from, policy),
            Protocol::Emnet => Ok(ClientRequest::emnet(object, session, from)),
        }
    }

    /// Handles an event of a waiting session.
    async fn handle_event(&mut self, event: Event, waiting: SessionStage) -> SessionStage {
        let is_read = matches!(waiting, SessionStage::Waiting { input: InputState::On { .. }, .. });
        let next = match event {
            // The request changed nothing, and the client may send another one.
            Event::Command(SessionCommand::Refused(_)) if is_read => {
                self.permit.mark_silent();
                return SessionStage::Reading;
            }
            Event::Command(command) => self.handle_command(command).await,
            Event::HalfClosed => {
                self.submit(Command::HalfClose { session: self.session() }.into()).await;
                let half_closed = &self.server.metrics.half_closed;
                half_closed.with_label_values(&[self.protocol.as_str()]).inc();
                Next::Continue
            }
            Event::Gone => Next::Lost,
        };
        match next {
            Next::Continue => waiting,
            Next::Close => SessionStage::Closed,
            Next::Lost => {
                drop(waiting); // cancels the request even if the queue is full
                self.submit(Command::Disconnect { session: self.session() }.into()).await;
                SessionStage::Closed
            }
        }
    }

    /// Polls for a command, or for a half-close or error of the connection.
    fn poll_event(&self, context: &mut Context<'_>, input: &mut InputState) -> Poll<Event> {
        if let Poll::Ready(command) = self.connection.poll_command(context) {
            return Poll::Ready(Event::Command(command));
        }
        let stream = self.connection.stream();
        loop {
            let discarded = match input {
                InputState::On { discarded } => discarded,
                InputState::Off { broken } => {
                    return broken.poll_unpin(context).map(|()| Event::Gone);
                }
            };
            if ready!(stream.poll_readable(context)).is_err() {
                return Poll::Ready(Event::Gone);
            }
            match receive(&self.connection, |_| {}) {
                Ok(Read::Bytes(count)) => *discarded += count,
                Ok(Read::Nothing) => {}
                Ok(Read::End) => {
                    *input = InputState::off(&self.connection);
                    return Poll::Ready(Event::HalfClosed);
                }
                Err(_) => return Poll::Ready(Event::Gone),
            }
            if *discarded > DISCARDED_BYTES_MAX {
                self.reject(Rejection::Flood);
                *input = InputState::off(&self.connection);
            }
        }
    }

    /// Handles a command from the outbox or from admission control.
    pub(super) async fn handle_command(&self, command: SessionCommand) -> Next {
        log::trace!(?command, "handling a session command");
        match command {
            SessionCommand::Sent(AfterSend::Stay | AfterSend::Confirm)
            | SessionCommand::Answered { .. } => {
                if !self.flushed().await {
                    return Next::Lost;
                }
                match command == SessionCommand::Sent(AfterSend::Confirm) {
                    true => self.confirm().await,
                    false => Next::Continue,
                }
            }
            // The client could delay a graceful close, and its file descriptor is needed.
            SessionCommand::Broken | SessionCommand::Evict => Next::Lost,
            SessionCommand::Overflowed => {
                self.reject(Rejection::SlowReader);
                Next::Lost
            }
            // A client that was refused after its FIN cannot send another request.
            SessionCommand::Sent(AfterSend::Close)
            | SessionCommand::Release(_)
            | SessionCommand::Stop
            | SessionCommand::Refused(_) => self.close(&mut |_| {}).await,
        }
    }

    /// Flushes buffered output. Returns false on error, write timeout or eviction.
    pub(super) async fn flushed(&self) -> bool {
        match self.connection.try_flush() {
            Ok(true) => return true,
            Ok(false) => {}
            Err(_) => return false,
        }
        let deadline = self.server.options.borrow().write_deadline;
        let flushing = async {
            select! {
                biased;
                result = self.connection.flush() => result.is_ok(),
                () = self.connection.evicted() => false,
            }
        };
        timeout(deadline, flushing).await.unwrap_or_else(|_| {
            self.reject(Rejection::SlowReader);
            false
        })
    }

    /// Waits until a half-closed client's kernel acknowledges the message, which shows that a
    /// process can still read it, and reports the delivery to the registry.
    async fn confirm(&self) -> Next {
        let stream = self.connection.stream();
        let deadline = clock::now() + CONFIRM_TIMEOUT;
        let mut pause = CONFIRM_BACKOFF.first;
        loop {
            match stream.is_acknowledged() {
                Ok(true) => break,
                Ok(false) => {}
                Err(_) => return Next::Lost,
            }
            // Reset the connection. Delivered later, the message would name a partner that is
            // linked to another client by then.
            if self.connection.is_released() || clock::now() >= deadline {
                stream.abort();
                return Next::Lost;
            }
            if self.connection.is_stopping() {
                return Next::Continue; // `Stop` or `Evict` is queued
            }
            sleep(pause).await;
            pause = CONFIRM_BACKOFF.next(pause);
        }
        self.submit(Command::Delivered { session: self.session() }.into()).await;
        Next::Continue
    }

    /// Closes gracefully: sends the FIN, then lingers for the client's. `take` receives the input
    /// until then.
    pub(super) async fn close(&self, take: &mut (impl FnMut(&[u8]) + Send)) -> Next {
        if !self.flushed().await || self.connection.finish().is_err() {
            return Next::Lost;
        }
        let deadline = self.server.options.borrow().linger_deadline;
        select! {
            biased;
            () = self.drain(deadline, take) => {}
            () = self.connection.evicted() => {}
        }
        Next::Close
    }

    /// Sends the FIN without lingering, because the connection was evicted.
    pub(super) async fn close_now(&self) {
        let _ = self.connection.finish();
        self.drain(Duration::ZERO, &mut |_| {}).await;
    }

    /// Reads until the client's FIN or the timeout; bytes that have arrived are always read. Unread
    /// bytes would turn the close into a reset, which can destroy an answer.
    pub(super) async fn drain(&self, within: Duration, take: &mut (impl FnMut(&[u8]) + Send)) {
        let drain = async {
            let mut drained = 0;
            while drained <= DISCARDED_BYTES_MAX && readable(self.connection.stream()).await.is_ok()
            {
                match receive(&self.connection, &mut *take) {
                    Ok(Read::Bytes(count)) => drained += count,
                    Ok(Read::Nothing) => {}
                    Ok(Read::End) | Err(_) => return,
                }
            }
        };
        let _ = timeout(within, drain).await;
    }

    /// Submits a command, waiting while the proposer's queue is full. Returns false if the proposer
    /// has stopped.
    pub(super) fn submit(&self, queued: Queued) -> impl Future<Output = bool> {
        log::trace!(command = ?queued.command, "submitting a request");
        let full = match self.server.commands.try_send(queued) {
            Ok(()) => Ok(true),
            Err(TrySendError::Closed(_)) => Ok(false),
            // Boxed, so that the command does not enlarge every waiting session.
            Err(TrySendError::Full(queued)) => Err(Box::pin(self.server.commands.send(queued))),
        };
        async move {
            match full {
                Ok(is_sent) => is_sent,
                Err(sending) => sending.await.is_ok(),
            }
        }
    }

    pub(super) fn session(&self) -> SessionId {
        self.registration.session()
    }

    /// Counts the session under a protocol. A refused legacy client may switch to protocol 2.
    pub(super) fn count_as(&mut self, protocol: SessionProtocol) {
        match self.labels {
            Some(labels) if labels.protocol == protocol => return,
            Some(labels) => self.server.counters.end(labels),
            None => {}
        }
        let labels = SessionLabels { protocol, is_tls: self.connection.stream().is_tls() };
        self.server.counters.start(labels);
        self.labels = Some(labels);
    }
}
