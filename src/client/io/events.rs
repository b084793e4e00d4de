//! The queue of events from the node's task to the application, in its two forms: a
//! [`Chain`](crate::client::Chain)'s drops the oldest, and a [`Node`](crate::client::Node)'s slows
//! the senders.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tokio::sync::{Notify, broadcast, mpsc};

use super::pacing::{EVENTS_HIGH_WATER, ReaderPace};
use crate::{
    base::{ids::MemberId, limits::RELIABLE_BYTES_MAX, mutex},
    client::{core::ReaderRoom, event::Event, node_event::NodeEvent},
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

/// The task's end of the queue.
#[derive(Debug)]
pub(crate) struct EventQueue {
    sink: EventSink,
    signals: Arc<ReaderSignals>,
    /// Since when the queue has been full without a read.
    full_since: Option<Instant>,
    is_stalled: bool,
}

#[derive(Debug)]
enum EventSink {
    Chain {
        events: broadcast::Sender<Event>,
        pace: ReaderPace,
    },
    /// `dropped` counts the events that the reader has yet to be told of.
    Node {
        events: mpsc::UnboundedSender<NodeEvent>,
        capacity: usize,
        dropped: u64,
    },
}

impl EventQueue {
    pub(crate) fn of_chain(events: broadcast::Sender<Event>, signals: Arc<ReaderSignals>) -> Self {
        let sink = EventSink::Chain { events, pace: ReaderPace::default() };
        Self { sink, signals, full_since: None, is_stalled: false }
    }

    pub(crate) fn of_node(
        capacity: usize,
        signals: Arc<ReaderSignals>,
    ) -> (Self, NodeEventReceiver) {
        let (events, receiver) = mpsc::unbounded_channel();
        let receiver = NodeEventReceiver { events: receiver, signals: Arc::clone(&signals) };
        (
            Self {
                sink: EventSink::Node { events, capacity: capacity.max(1), dropped: 0 },
                signals,
                full_since: None,
                is_stalled: false,
            },
            receiver,
        )
    }

    /// Returns how much the queue takes. `has_backpressure` is a `Chain`'s option.
    pub(super) fn room(&mut self, has_backpressure: bool, now: Instant) -> ReaderRoom {
        let mut room = ReaderRoom::UNLIMITED;
        match &mut self.sink {
            EventSink::Chain { events, pace } if has_backpressure => {
                *pace = ReaderPace::default();
                room.events = EVENTS_HIGH_WATER.saturating_sub(events.len());
                room.is_behind = room.events == 0;
            }
            EventSink::Chain { events, pace } => room.events = pace.room(events.len(), now),
            // The application has dropped its node, which is leaving.
            EventSink::Node { events, .. } if events.is_closed() => {}
            &mut EventSink::Node { capacity, .. } => {
                room.bytes = capacity.saturating_sub(self.unread_bytes());
                room.is_backlogged = self.unread_bytes() >= BACKLOG_BYTES;
                room.events = room.bytes.div_ceil(EVENT_BYTES);
            }
        }
        self.full_since = self.full_since.filter(|_| room.is_full());
        room.is_stalled = self.full_since.is_some_and(|since| since + READER_TIMEOUT <= now);
        self.is_stalled = room.is_stalled;
        if let EventSink::Node { dropped, .. } = &mut self.sink {
            room.is_behind = room.is_full() && !room.is_stalled;
            if !room.is_full() && *dropped > 0 {
                let messages = std::mem::take(dropped);
                self.push(NodeEvent::Gap { from: None, messages });
            }
        }
        room
    }

    /// Starts the timeouts for a reader that may never read, once the queue has filled.
    pub(super) fn handle_full(&mut self, has_backpressure: bool, now: Instant) {
        self.full_since.get_or_insert(now);
        if let EventSink::Chain { pace, .. } = &mut self.sink
            && !has_backpressure
        {
            pace.room(EVENTS_HIGH_WATER, now);
        }
    }

    pub(super) fn handle_read(&mut self) {
        self.full_since = None;
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        let stall =
            self.full_since.map(|since| since + READER_TIMEOUT).filter(|_| !self.is_stalled);
        match &self.sink {
            EventSink::Chain { pace, .. } => stall.into_iter().chain(pace.poll_timeout()).min(),
            EventSink::Node { .. } => stall,
        }
    }

    /// Queues an event in the form that the reader takes.
    pub(super) fn emit(&mut self, event: NodeEvent) {
        match &mut self.sink {
            // An application that only sends has no receiver.
            EventSink::Chain { events, .. } => {
                _ = event.into_chain_event().map(|it| events.send(it))
            }
            // The core accepts hop-by-hop messages for a stalled reader, to keep the link.
            EventSink::Node { dropped, .. }
                if self.is_stalled && matches!(event, NodeEvent::Message { .. }) =>
            {
                *dropped += 1;
            }
            EventSink::Node { .. } => self.push(event),
        }
    }

    fn push(&mut self, event: NodeEvent) {
        let (cost, unread) = (cost(&event), self.unread_bytes());
        let EventSink::Node { events, capacity, dropped } = &mut self.sink else { return };
        if unread + cost > capacity.saturating_add(OVERFLOW_BYTES)
            && !matches!(event, NodeEvent::Refused(_))
        {
            *dropped += 1;
            return;
        }
        self.signals.unread_bytes.fetch_add(cost, Ordering::Relaxed);
        let _ = events.send(event);
    }

    fn unread_bytes(&self) -> usize {
        self.signals.unread_bytes.load(Ordering::Relaxed)
    }
}

fn cost(event: &NodeEvent) -> usize {
    EVENT_BYTES + if let NodeEvent::Message { bytes, .. } = event { bytes.len() } else { 0 }
}

/// A `Node`'s end of the queue.
#[derive(Debug)]
pub(crate) struct NodeEventReceiver {
    events: mpsc::UnboundedReceiver<NodeEvent>,
    signals: Arc<ReaderSignals>,
}

impl NodeEventReceiver {
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        self.events.poll_recv(context).map(|event| event.inspect(|event| self.mark_read(event)))
    }

    pub(crate) fn try_next(&mut self) -> Option<NodeEvent> {
        self.events.try_recv().ok().inspect(|event| self.mark_read(event))
    }

    fn mark_read(&self, event: &NodeEvent) {
        if let NodeEvent::Left(id) = event {
            self.signals.set_departed(*id, true);
        } else if let NodeEvent::Joined(member) = event {
            self.signals.set_departed(member.id, false);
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
