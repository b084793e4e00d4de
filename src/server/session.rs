//! The life of one client connection.
//!
//! It *hears* a request: bytes are read and decoded until one is complete, within a deadline. Then
//! its buffers are freed, the command is on its way to the registry, and it *waits*, which may be
//! for days: what else the client sends is read and discarded, as the seed ignores it, so that
//! closing is a FIN and never an RST that destroys the answer. Orders come by way of the
//! [`Line`]. At the end it sends its FIN, and waits a moment for the client's.
//!
//! EMNet's conversations, which differ, are in `emnet`, and those of protocol 2 in `v2`.

use std::{
    future::poll_fn,
    io,
    sync::Arc,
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
    LiveOptions, Phase, Protocol, Rejection,
    admission::Permit,
    connection::{Line, Order},
    counters::{SessionCounters, SessionLabels, SessionProtocol},
    lookup_limit::IdGuesses,
    outbox::Seat,
    reader::{Read, RequestReader, readable, receive},
    requests::Heard,
};
use crate::{
    base::{
        clock,
        ids::{ChainName, SessionId},
        limits::{DISCARDED_BYTES_MAX, JUNK_BYTES_MAX},
    },
    net::directory::Directory,
    registry::{
        AfterSend, Command, Rules,
        queue::{Claim, Queued},
    },
    telemetry::metrics::{GaugeGuard, Metrics},
    wire::{Object, decoder::WireEvent, v2},
};

/// The first and the longest wait between two looks at unacknowledged bytes.
const CONFIRM_WAIT: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

/// The parts that all sessions share.
#[derive(Clone, Debug)]
pub(super) struct Edge {
    pub(super) commands: mpsc::Sender<Queued>,
    pub(super) options: LiveOptions,
    pub(super) metrics: Metrics,
    pub(super) counters: SessionCounters,
    pub(super) guesses: Arc<IdGuesses>,
    pub(super) phase: watch::Receiver<Phase>,
    /// The chain of the clients that name none.
    pub(super) chain: ChainName,
    pub(super) directory: watch::Receiver<Directory>,
}

/// One client connection, with its places in the outbox and among the connections.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) edge: Arc<Edge>,
    pub(super) protocol: Protocol,
    pub(super) line: Arc<Line>,
    pub(super) seat: Seat,
    pub(super) permit: Permit,
    /// How it is counted, from its first request on.
    pub(super) labels: Option<SessionLabels>,
    pub(super) _counted: GaugeGuard,
}

impl Drop for Session {
    fn drop(&mut self) {
        if let Some(labels) = self.labels {
            self.edge.counters.end(labels);
        }
    }
}

/// The stages of a session of the chain or the repair server.
enum SessionStage {
    /// It has no request in hand.
    Hears,
    /// It waits for the result of a request, which counts until the claim is dropped.
    Waits { _claim: Claim, reading: Reading },
    /// It goes on by protocol 2.
    Talks(Box<Opening>),
    /// It has ended.
    Over,
}

/// The part of a waiting client's bytes that is still read.
enum Reading {
    /// Everything, to be discarded; so much it was.
    On { discarded: usize },
    /// Nothing more: it closed its sending side, or sent too much. After its FIN a stream counts as
    /// readable for ever, so only errors are waited for: a reset, or keepalive giving up.
    Off { broken: BoxFuture<'static, ()> },
}

impl Reading {
    fn off(line: &Arc<Line>) -> Self {
        let line = Arc::clone(line);
        Self::Off { broken: Box::pin(async move { line.stream().broken().await }) }
    }
}

/// The end of a waiting client's patience, or of ours.
enum Event {
    /// There is an order.
    Order(Order),
    /// The client closed its sending side.
    HalfClosed,
    /// Its connection is broken.
    Gone,
}

/// The first message of a client of protocol 2, and what has arrived behind it.
pub(super) type Opening = (WireEvent, RequestReader);

/// The next step of a session after an order.
pub(super) enum Next {
    /// None: it waits on.
    Wait,
    /// Its end: the client cannot be reached.
    Lost,
    /// Its end: all is said.
    Over,
}

impl Session {
    /// Returns the life of the connection. Only the wait has its room in it, and all else is in
    /// boxes for a moment.
    #[expect(clippy::manual_async_fn, reason = "an `async fn` would hold the session twice")]
    pub(super) fn run(mut self) -> impl Future<Output = ()> {
        async move {
            if self.protocol == Protocol::Emnet {
                return Box::pin(self.run_by_turns()).await;
            }
            let mut stage = SessionStage::Hears;
            loop {
                stage = match stage {
                    SessionStage::Hears => Box::pin(self.ask()).await,
                    SessionStage::Waits { ref mut reading, .. } => {
                        let event = poll_fn(|context| self.poll_event(context, reading)).await;
                        Box::pin(self.see_to(event, stage)).await
                    }
                    SessionStage::Talks(first) => return Box::pin(self.talk(first)).await,
                    SessionStage::Over => return,
                };
            }
        }
    }

    /// Hears a request, and hands it to the proposer.
    async fn ask(&mut self) -> SessionStage {
        let mut reader = RequestReader::new(self.protocol);
        let deadline = self.edge.options.borrow().first_message_deadline;
        let command = match self.hear(&mut reader, deadline).await {
            Some(Heard::Command(command)) => command,
            Some(Heard::Talk(first)) => return SessionStage::Talks(Box::new((first, reader))),
            // Only EMNet answers on the spot.
            Some(Heard::Answer(_)) | None => return SessionStage::Over,
        };
        self.count_as(SessionProtocol::Legacy);
        let claim = Claim::default();
        let queued = claim.on(command).arrived_at(self.arrival());
        match self.permit.heard() && self.submit(queued).await {
            true => SessionStage::Waits { _claim: claim, reading: Reading::On { discarded: 0 } },
            false => SessionStage::Over,
        }
    }

    /// Returns when the request that was just read reached this host, if the rules in force have a
    /// use for it.
    fn arrival(&self) -> Option<Instant> {
        let has_use = self.seat.rules() >= Rules::V3;
        has_use.then(|| clock::now().checked_sub(self.line.stream().time_since_last_data()))?
    }

    /// Reads until a request is complete. `None` if none will come: the client is gone, its
    /// deadline is over, or its place is needed.
    pub(super) async fn hear(
        &self,
        reader: &mut RequestReader,
        deadline: Duration,
    ) -> Option<Heard> {
        let listen = async {
            let mut junk_bytes = 0;
            loop {
                if let Some(request) = self.next_request(reader) {
                    // The legacy protocols have no errors; closing makes a client retry.
                    if matches!(request, Heard::Command(_)) && self.has_never_served() {
                        self.reject(Rejection::NotReady);
                        return None;
                    }
                    return Some(request);
                }
                if junk_bytes > JUNK_BYTES_MAX {
                    self.reject(Rejection::Flood);
                    return None;
                }
                readable(self.line.stream()).await.ok()?;
                match receive(&self.line, |bytes| reader.take(bytes)) {
                    Ok(Read::Bytes(count)) => junk_bytes += count,
                    Ok(Read::Nothing) => {}
                    Ok(Read::End) => return None,
                    Err(error) => {
                        if error.kind() == io::ErrorKind::InvalidData {
                            self.reject(Rejection::Tls);
                        }
                        return None;
                    }
                }
            }
        };
        select! {
            biased;
            _ = self.line.next_order() => None,
            request = timeout(deadline, listen) => request.unwrap_or_else(|_| {
                self.reject(Rejection::Overdue);
                None
            }),
        }
    }

    /// Returns whether the connection was accepted only to be refused: see `Acceptor::run`.
    fn has_never_served(&self) -> bool {
        self.seat.is_deaf() && *self.edge.phase.borrow() == Phase::Starting
    }

    /// Returns the next request among the bytes received so far; faults before it are counted, and
    /// met with silence.
    fn next_request(&self, reader: &mut RequestReader) -> Option<Heard> {
        while let Some(event) = reader.next_event() {
            let decoded = match event {
                WireEvent::Message(decoded) => decoded,
                WireEvent::OversizedV2 if self.protocol == Protocol::Chain => {
                    return Some(Heard::Talk(event));
                }
                WireEvent::OversizedV2 => continue,
            };
            let request = decoded.map_err(Rejection::Wire).and_then(|object| {
                // A CONNECT at the repair server has the wrong port, and is told so.
                let is_for_us =
                    self.protocol == Protocol::Chain || object.text("msg") == Some("CONNECT");
                if is_for_us && self.protocol != Protocol::Emnet && v2::is_asked_for(&object) {
                    return Ok(Heard::Talk(WireEvent::Message(Ok(object))));
                }
                self.read(&object)
            });
            match request {
                Ok(request) => return Some(request),
                Err(rejection) => self.reject(rejection),
            }
        }
        None
    }

    /// Reads a message as the server of this port does.
    pub(super) fn read(&self, object: &Object) -> Result<Heard, Rejection> {
        let policy = self.edge.options.borrow().address_policy;
        let (session, from) = (self.session(), self.permit.from());
        match self.protocol {
            Protocol::Chain => Heard::connect(object, session, from, policy, &self.edge.chain),
            Protocol::Repair => Heard::reconnect(object, session, from, policy),
            Protocol::Emnet => Ok(Heard::emnet(object, session, from)),
        }
    }

    /// Sees to an event of a session that waits.
    async fn see_to(&mut self, event: Event, waits: SessionStage) -> SessionStage {
        let is_read = matches!(waits, SessionStage::Waits { reading: Reading::On { .. }, .. });
        let next = match event {
            // The request changed nothing, and the client may send another one.
            Event::Order(Order::Refused(_)) if is_read => {
                self.permit.silent_again();
                return SessionStage::Hears;
            }
            Event::Order(order) => self.obey(order).await,
            Event::HalfClosed => {
                self.submit(Command::HalfClose { session: self.session() }.into()).await;
                let half_closed = &self.edge.metrics.half_closed;
                half_closed.with_label_values(&[self.protocol.as_str()]).inc();
                Next::Wait
            }
            Event::Gone => Next::Lost,
        };
        match next {
            Next::Wait => waits,
            Next::Over => SessionStage::Over,
            Next::Lost => {
                drop(waits); // the request is taken back while the queue is full, too
                self.submit(Command::Disconnect { session: self.session() }.into()).await;
                SessionStage::Over
            }
        }
    }

    /// Waits for an order, or for the client to do something.
    fn poll_event(&self, context: &mut Context<'_>, reading: &mut Reading) -> Poll<Event> {
        if let Poll::Ready(order) = self.line.poll_order(context) {
            return Poll::Ready(Event::Order(order));
        }
        let stream = self.line.stream();
        loop {
            let discarded = match reading {
                Reading::On { discarded } => discarded,
                Reading::Off { broken } => {
                    return broken.poll_unpin(context).map(|()| Event::Gone);
                }
            };
            if ready!(stream.poll_readable(context)).is_err() {
                return Poll::Ready(Event::Gone);
            }
            match receive(&self.line, |_| {}) {
                Ok(Read::Bytes(count)) => *discarded += count,
                Ok(Read::Nothing) => {}
                Ok(Read::End) => {
                    *reading = Reading::off(&self.line);
                    return Poll::Ready(Event::HalfClosed);
                }
                Err(_) => return Poll::Ready(Event::Gone),
            }
            if *discarded > DISCARDED_BYTES_MAX {
                self.reject(Rejection::Flood);
                *reading = Reading::off(&self.line);
            }
        }
    }

    /// Carries one order out.
    pub(super) async fn obey(&self, order: Order) -> Next {
        tracing::trace!(?order, "obeys");
        match order {
            Order::Told(AfterSend::Stay | AfterSend::Confirm) | Order::Answered { .. } => {
                if !self.flushed().await {
                    return Next::Lost;
                }
                match order == Order::Told(AfterSend::Confirm) {
                    true => self.confirm().await,
                    false => Next::Wait,
                }
            }
            // A goodbye would take as long as the client likes, and others need the descriptor.
            Order::Broken | Order::Yield => Next::Lost,
            // A client that was refused after its FIN has nothing more to say.
            Order::Told(AfterSend::Close) | Order::Release(_) | Order::Stop | Order::Refused(_) => {
                self.finish(&mut |_| {}).await
            }
        }
    }

    /// Returns whether the socket has taken all that was told, in time. A client whose place is
    /// needed has no more time.
    pub(super) async fn flushed(&self) -> bool {
        match self.line.try_flush() {
            Ok(true) => return true,
            Ok(false) => {}
            Err(_) => return false,
        }
        let deadline = self.edge.options.borrow().write_deadline;
        let flushing = async {
            select! {
                biased;
                result = self.line.flush() => result.is_ok(),
                () = self.line.needed() => false,
            }
        };
        timeout(deadline, flushing).await.unwrap_or_else(|_| {
            self.reject(Rejection::SlowReader);
            false
        })
    }

    /// Finds out whether the half-closed client's kernel has a reader for what was told, and
    /// reports it.
    async fn confirm(&self) -> Next {
        let look = async {
            let mut pause = CONFIRM_WAIT.0;
            while !self.line.stream().is_acknowledged()? {
                // The offer is over (rule 15): read later, it would name another one's partner.
                if self.line.is_released() {
                    self.line.stream().abort();
                    return Err(io::ErrorKind::TimedOut.into());
                }
                if self.line.is_stopping() {
                    return Ok(false);
                }
                sleep(pause).await;
                pause = (pause * 2).min(CONFIRM_WAIT.1);
            }
            Ok::<_, io::Error>(true)
        };
        let deadline = self.edge.options.borrow().user_timeout;
        match timeout(deadline, look).await {
            Ok(Ok(true)) => {
                self.submit(Command::Delivered { session: self.session() }.into()).await;
                Next::Wait
            }
            Ok(Ok(false)) => Next::Wait, // the order to stop comes next
            Ok(Err(_)) | Err(_) => Next::Lost,
        }
    }

    /// Says goodbye: our FIN, then a moment for the client's. `take` is shown what the client says
    /// until then.
    pub(super) async fn finish(&self, take: &mut (impl FnMut(&[u8]) + Send)) -> Next {
        if !self.flushed().await || self.line.finish().is_err() {
            return Next::Lost;
        }
        let deadline = self.edge.options.borrow().linger_deadline;
        select! {
            biased;
            () = self.drain(deadline, take) => {}
            () = self.line.needed() => {}
        }
        Next::Over
    }

    /// Says goodbye without waiting, because the place is needed: our FIN behind what was told.
    pub(super) async fn part(&self) {
        let _ = self.line.finish();
        self.drain(Duration::ZERO, &mut |_| {}).await;
    }

    /// Reads until the client's end, at most for this time; what has arrived is read in any case.
    /// Bytes that are not read would turn the close into a reset, which destroys an answer.
    pub(super) async fn drain(&self, within: Duration, take: &mut (impl FnMut(&[u8]) + Send)) {
        let drain = async {
            let mut drained = 0;
            while drained <= DISCARDED_BYTES_MAX && readable(self.line.stream()).await.is_ok() {
                match receive(&self.line, &mut *take) {
                    Ok(Read::Bytes(count)) => drained += count,
                    Ok(Read::Nothing) => {}
                    Ok(Read::End) | Err(_) => return,
                }
            }
        };
        let _ = timeout(within, drain).await;
    }

    /// Hands a command to the proposer, and waits while its queue is full. False if it is gone.
    pub(super) fn submit(&self, queued: Queued) -> impl Future<Output = bool> {
        tracing::trace!(command = ?queued.command, "asks");
        let full = match self.edge.commands.try_send(queued) {
            Ok(()) => Ok(true),
            Err(TrySendError::Closed(_)) => Ok(false),
            // A waiting session has no room for a command.
            Err(TrySendError::Full(queued)) => Err(Box::pin(self.edge.commands.send(queued))),
        };
        async move {
            match full {
                Ok(is_sent) => is_sent,
                Err(sending) => sending.await.is_ok(),
            }
        }
    }

    pub(super) fn session(&self) -> SessionId {
        self.seat.session()
    }

    /// Counts the session under a protocol. A refused legacy client may switch to protocol 2.
    pub(super) fn count_as(&mut self, protocol: SessionProtocol) {
        match self.labels {
            Some(labels) if labels.protocol == protocol => return,
            Some(labels) => self.edge.counters.end(labels),
            None => {}
        }
        let labels = SessionLabels { protocol, is_tls: self.line.stream().is_tls() };
        self.edge.counters.start(labels);
        self.labels = Some(labels);
    }

    pub(super) fn reject(&self, rejection: Rejection) {
        let reason = rejection.as_str();
        tracing::debug!(reason, "rejected");
        rejection.count(&self.edge.metrics);
    }
}
