//! The queue of events from the node's task to the application. A [`Node`](crate::client::Node)'s
//! slows the senders; another handle brings its own [`EventSink`].

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use tokio::sync::{Notify, mpsc};

use crate::{
    base::{clock::Instant, ids::MemberId, limits::RELIABLE_BYTES_MAX, mutex},
    client::{core::ReaderSpace, node_event::NodeEvent},
};

/// A reader whose queue is full, and that takes nothing for this long, is skipped. Older neighbours
/// drop a link after 10 s.
const READER_TIMEOUT: Duration = Duration::from_secs(8);

/// Unread bytes at which a node's messages wait, by default.
pub(crate) const QUEUE_BYTES: usize = 2 * RELIABLE_BYTES_MAX;

/// Unread bytes beyond which unreliable messages are dropped.
const BACKLOG_BYTES: usize = 1 << 20;

/// What events that cannot wait may add to a full queue. One batch of messages fits.
const OVERFLOW_BYTES: usize = 3 * BACKLOG_BYTES + RELIABLE_BYTES_MAX;

/// The departures that are remembered. Those of the oldest ids are forgotten first.
const DEPARTED_MAX: usize = 4096;

/// What an event counts beside its payload.
const EVENT_BYTES: usize = 256;

/// What the application's reader tells the task.
#[derive(Debug, Default)]
pub(crate) struct ReaderSignals {
    pub(crate) has_read: Notify,
    unread_bytes: AtomicUsize,
    /// The members whose last event that was read is `Left`.
    departed: Mutex<Arc<BTreeSet<MemberId>>>,
}

impl ReaderSignals {
    /// Returns the members that the application knows to be gone.
    pub(crate) fn departed(&self) -> Arc<BTreeSet<MemberId>> {
        Arc::clone(&mutex::lock(&self.departed))
    }

    fn set_departed(&self, member: MemberId, has_departed: bool) {
        let mut departed = mutex::lock(&self.departed);
        let departed = Arc::make_mut(&mut departed);
        _ = if has_departed { departed.insert(member) } else { departed.remove(&member) };
        if departed.len() > DEPARTED_MAX {
            departed.pop_first();
        }
    }
}

/// Where the events of one kind of handle go.
pub(crate) trait EventSink: fmt::Debug + Send + Sync {
    /// Returns how much the queue takes. `is_overdue` if it has been full for too long.
    fn room(&mut self, is_overdue: bool, now: Instant) -> ReaderSpace;

    /// Notes that delivery has filled the room.
    fn handle_full(&mut self, _now: Instant) {}

    /// Returns when the room may grow without a read.
    fn poll_timeout(&self) -> Option<Instant> {
        None
    }

    fn emit(&mut self, event: NodeEvent, is_stalled: bool);
}

/// The task's end of the queue.
#[derive(Debug)]
pub(crate) struct EventQueue {
    sink: Box<dyn EventSink>,
    /// Since when the queue has been full without a read.
    full_since: Option<Instant>,
    is_stalled: bool,
}

impl EventQueue {
    pub(crate) fn new(sink: Box<dyn EventSink>) -> Self {
        Self { sink, full_since: None, is_stalled: false }
    }

    /// Returns how much the queue takes.
    pub(super) fn room(&mut self, now: Instant) -> ReaderSpace {
        let is_overdue = self.full_since.is_some_and(|since| since + READER_TIMEOUT <= now);
        let room = self.sink.room(is_overdue, now);
        self.full_since = self.full_since.filter(|_| room.is_full());
        self.is_stalled = room.is_stalled;
        room
    }

    /// Starts the timeouts for a reader that may never read, once the queue has filled.
    pub(super) fn handle_full(&mut self, now: Instant) {
        self.full_since.get_or_insert(now);
        self.sink.handle_full(now);
    }

    pub(super) fn handle_read(&mut self) {
        self.full_since = None;
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let stall =
            self.full_since.map(|since| since + READER_TIMEOUT).filter(|_| !self.is_stalled);
        stall.into_iter().chain(self.sink.poll_timeout()).min()
    }

    pub(crate) fn emit(&mut self, event: NodeEvent) {
        self.sink.emit(event, self.is_stalled);
    }
}

/// The sink of a `Node`.
#[derive(Debug)]
struct NodeSink {
    events: mpsc::UnboundedSender<NodeEvent>,
    signals: Arc<ReaderSignals>,
    capacity: usize,
    /// The events that the reader has yet to be told of.
    dropped: u64,
}

impl EventSink for NodeSink {
    fn room(&mut self, is_overdue: bool, _now: Instant) -> ReaderSpace {
        let mut room = ReaderSpace::UNLIMITED;
        // Otherwise the application has dropped its node, which is leaving.
        if !self.events.is_closed() {
            room.bytes = self.capacity.saturating_sub(self.unread_bytes());
            room.is_backlogged = self.unread_bytes() >= BACKLOG_BYTES;
            room.events = room.bytes.div_ceil(EVENT_BYTES);
        }
        room.is_stalled = room.is_full() && is_overdue;
        room.is_behind = room.is_full() && !is_overdue;
        if !room.is_full() && self.dropped > 0 {
            let messages = std::mem::take(&mut self.dropped);
            self.emit(NodeEvent::Gap { from: None, messages }, false);
        }
        room
    }

    fn emit(&mut self, event: NodeEvent, is_stalled: bool) {
        let cost = cost(&event);
        let is_over = self.unread_bytes() + cost > self.capacity.saturating_add(OVERFLOW_BYTES);
        // The core accepts hop-by-hop messages for a stalled reader, to keep the link.
        if (is_stalled && matches!(event, NodeEvent::Message { .. }))
            || (is_over && !matches!(event, NodeEvent::Refused(_)))
        {
            self.dropped += 1;
            return;
        }
        self.signals.unread_bytes.fetch_add(cost, Ordering::Relaxed);
        let _ = self.events.send(event);
    }
}

impl NodeSink {
    fn unread_bytes(&self) -> usize {
        self.signals.unread_bytes.load(Ordering::Relaxed)
    }
}

fn cost(event: &NodeEvent) -> usize {
    let state = if let NodeEvent::State(state) = event { state.data.len() } else { 0 };
    EVENT_BYTES + if let NodeEvent::Message { bytes, .. } = event { bytes.len() } else { state }
}

/// A `Node`'s end of the queue.
#[derive(Debug)]
pub(crate) struct NodeEventReceiver {
    events: mpsc::UnboundedReceiver<NodeEvent>,
    signals: Arc<ReaderSignals>,
}

impl NodeEventReceiver {
    /// Returns both ends of a new queue.
    pub(crate) fn channel(
        capacity: usize,
        signals: Arc<ReaderSignals>,
    ) -> (Box<dyn EventSink>, Self) {
        let (sender, events) = mpsc::unbounded_channel();
        let sink = NodeSink {
            events: sender,
            signals: Arc::clone(&signals),
            capacity: capacity.max(1),
            dropped: 0,
        };
        (Box::new(sink), Self { events, signals })
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.events.poll_recv(context).map(|event| event.inspect(|event| self.mark_read(event)))
    }

    pub(crate) fn try_next(&mut self) -> Option<NodeEvent> {
        self.events.try_recv().ok().inspect(|event| self.mark_read(event))
    }

    fn mark_read(&self, event: &NodeEvent) {
        if let NodeEvent::Left(id) | NodeEvent::Away(id) = event {
            self.signals.set_departed(*id, true);
        } else if let NodeEvent::Joined(member) = event {
            self.signals.set_departed(member.id, false);
        } else if let NodeEvent::Back(id) = event {
            self.signals.set_departed(*id, false);
        }
        self.signals.unread_bytes.fetch_sub(cost(event), Ordering::Relaxed);
        self.signals.has_read.notify_one();
    }
}

impl Drop for NodeEventReceiver {
    fn drop(&mut self) {
        self.events.close();
        self.signals.has_read.notify_one();
    }
}
