//! The task of one node: it moves datagrams, reports and time into the [`Core`], and does what the
//! core says. Nothing is decided here.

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
    tls::Trust,
    udp::LinkSocket,
};
use crate::{
    base::{clock, ids::Part, limits::LINK_DELIVERY_TIMEOUT},
    client::{
        core::{Action, CloseMode, Core, FlushMark, Input, connector::CallId},
        event::{Event, Status},
        url::ServiceUrl,
    },
};

/// Events that wait for the application; beyond them the oldest are dropped.
pub(crate) const EVENTS_MAX: usize = 1024;

/// Unread events at which backpressure begins. The rest of the queue takes the receive windows, and
/// the events that cannot be held back.
const EVENTS_HIGH_WATER: usize = EVENTS_MAX / 2;

/// A datagram of ours is smaller; of a larger one the rest is dropped, and it is refused.
const DATAGRAM_BYTES_MAX: usize = 2048;

/// Words that wait for an open call. More are dropped: the service does not answer them, which ends
/// the call.
const WORDS_MAX: usize = 16;

/// A message of the application.
#[derive(Debug)]
pub(crate) enum Errand {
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

/// All that a node owns.
pub(crate) struct NodeTask {
    pub(crate) core: Core,
    pub(crate) service: Arc<ServiceUrl>,
    /// The authorities that vouch for the service, if calls are secure.
    pub(crate) trust: Option<Trust>,
    pub(crate) tail: LinkSocket,
    pub(crate) head: LinkSocket,
    pub(crate) commands: mpsc::Receiver<Errand>,
    pub(crate) events: broadcast::Sender<Event>,
    pub(crate) status: watch::Sender<Status>,
    pub(crate) resolver: Resolver,
    /// Separate from the commands, which are not read while a send queue is full.
    pub(crate) close: oneshot::Receiver<(CloseMode, Duration)>,
    pub(crate) finished: watch::Sender<bool>,
    pub(crate) shared: Arc<NodeShared>,
}

/// A task that ends with its handle.
struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// A call to the service, with the way to say more over it.
struct OpenCall {
    words: mpsc::Sender<String>,
    _task: AbortOnDrop,
}

/// The operations that a running node has started.
struct NodeOperations {
    reporter: mpsc::Sender<Input<'static>>,
    calls: BTreeMap<CallId, OpenCall>,
    discovery: Option<AbortOnDrop>,
    flushes: Vec<(FlushMark, oneshot::Sender<()>)>,
}

impl NodeTask {
    /// Runs the node until the application has left, or the service refuses it.
    pub(crate) async fn run(mut self) {
        let (reporter, mut reports) = mpsc::channel(16);
        let (calls, flushes) = (BTreeMap::new(), Vec::new());
        let open = &mut NodeOperations { reporter, calls, discovery: None, flushes };
        let (mut from_tail, mut from_head) = ([0; DATAGRAM_BYTES_MAX], [0; DATAGRAM_BYTES_MAX]);
        self.handle(Input::Time, open).await;
        while !self.core.is_gone() {
            let is_staying = self.core.is_staying();
            let input = tokio::select! {
                Some(command) = self.commands.recv(), if is_staying && self.core.has_room() => {
                    self.handle_command(command, open).await;
                    continue;
                }
                close = &mut self.close, if is_staying => {
                    self.drain_commands(open).await;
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
                    Input::Time
                }
                () = sleep_until(Instant::from_std(self.core.wake_at())) => Input::Time,
            };
            self.handle(input, open).await;
        }
        self.drain_commands(open).await;
        self.core.abandon_queues();
        self.complete_flushes(open);
        self.finished.send_replace(true);
    }

    /// Accepts no more commands, and queues the messages that have been accepted.
    async fn drain_commands(&mut self, open: &mut NodeOperations) {
        self.commands.close();
        while let Ok(command) = self.commands.try_recv() {
            self.handle_command(command, open).await;
        }
    }

    async fn handle_command(&mut self, command: Errand, open: &mut NodeOperations) {
        match command {
            Errand::Broadcast(bytes) => self.handle(Input::Broadcast(&bytes), open).await,
            Errand::Flush(done) => {
                open.flushes.push((self.core.flush_mark(), done));
                self.handle(Input::Time, open).await;
            }
            Errand::Send { part, bytes, reliable } => {
                self.handle(Input::Send { part, bytes: &bytes, reliable }, open).await;
            }
        }
    }

    async fn handle(&mut self, input: Input<'_>, open: &mut NodeOperations) {
        if let Input::Ended { call, .. } = &input {
            open.calls.remove(call);
        }
        self.core.is_reader_behind = self.shared.backpressure.load(Ordering::Relaxed)
            && self.events.len() >= EVENTS_HIGH_WATER;
        let actions = self.core.handle(input, clock::now());
        // Before the events: an application that hears of a neighbour may write to it at once.
        let status = self.core.status();
        self.status.send_if_modified(|old| std::mem::replace(old, status.clone()) != status);
        for action in actions {
            self.execute(action, open).await;
        }
        self.complete_flushes(open);
    }

    fn complete_flushes(&mut self, open: &mut NodeOperations) {
        let complete = open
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

    async fn execute(&mut self, action: Action, open: &mut NodeOperations) {
        match action {
            Action::Call { call, to, tried, is_v4, words } => {
                let (sender, more) = mpsc::channel(WORDS_MAX);
                let (trust, resolver) = (self.trust.clone(), self.resolver.clone());
                let way = Destination { to, tried, is_v4, trust, resolver };
                let called = dial::call(way, call, words, more, open.reporter.clone());
                let task = AbortOnDrop(tokio::spawn(called).abort_handle());
                open.calls.insert(call, OpenCall { words: sender, _task: task });
            }
            Action::HangUp(call) => _ = open.calls.remove(&call),
            Action::Look { reflectors, prefers_v4 } => {
                let (service, resolver) = (self.service.clone(), self.resolver.clone());
                let reporter = open.reporter.clone();
                let task = tokio::spawn(async move {
                    let found = route::discover(&resolver, &service, &reflectors, prefers_v4).await;
                    let _ = reporter.send(Input::Surroundings(found)).await;
                });
                open.discovery = Some(AbortOnDrop(task.abort_handle()));
            }
            // If no socket can be opened, the node retries with the old one.
            Action::Rebind(part) => {
                let Ok(socket) = LinkSocket::bind() else { return };
                let Ok(report) = open.reporter.try_reserve() else { return };
                report.send(Input::Rebound { part, port: socket.port() });
                match part {
                    Part::Tail => self.tail = socket,
                    Part::Head => self.head = socket,
                }
            }
            Action::Say { call, words } => {
                if let Some(call) = open.calls.get(&call) {
                    let _ = call.words.try_send(words);
                }
            }
            Action::Send { part: Part::Tail, to, bytes } => self.tail.send(to, &bytes).await,
            Action::Send { part: Part::Head, to, bytes } => self.head.send(to, &bytes).await,
            // An application that only sends has no receiver.
            Action::Tell(event) => _ = self.events.send(event),
        }
    }
}
