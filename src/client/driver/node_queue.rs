//! The event queue of a [`Node`](crate::client::Node). Reliable messages slow their senders when it
//! is full. Unreliable messages have a limit of their own, beyond which the oldest are dropped.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker, ready},
};

use tokio::{sync::Notify, task::coop};

use crate::{
    base::{ids::MemberId, limits::RELIABLE_BYTES_MAX, mutex},
    client::{core::ReaderSpace, node_event::NodeEvent},
};

/// Unread bytes at which a node's reliable messages wait, by default.
pub(crate) const QUEUE_BYTES: usize = 2 * RELIABLE_BYTES_MAX;

/// Unread bytes of unreliable messages beyond which the oldest are dropped.
const UNRELIABLE_QUEUE_BYTES: usize = 1 << 20;

/// What events that cannot wait may add to a full queue. One batch of messages fits.
const OVERFLOW_BYTES: usize = (3 << 20) + RELIABLE_BYTES_MAX;

/// The departures that are remembered. The earliest are forgotten first.
const DEPARTED_MAX: usize = 4096;

/// What an event counts beside its payload.
const EVENT_BYTES: usize = 256;

/// What the application's reader tells the task.
#[derive(Debug, Default)]
pub(crate) struct ReaderSignals {
    pub(crate) has_read: Notify,
    /// The members whose last event that was read is `Left`, as a set and in the order of reading.
    departed: Mutex<(Arc<BTreeSet<MemberId>>, VecDeque<MemberId>)>,
}

impl ReaderSignals {
    /// Returns the members that the application knows to be gone.
    pub(crate) fn departed(&self) -> Arc<BTreeSet<MemberId>> {
        Arc::clone(&mutex::lock(&self.departed).0)
    }

    fn set_departed(&self, member: MemberId, has_departed: bool) {
        let (departed, order) = &mut *mutex::lock(&self.departed);
        let departed = Arc::make_mut(departed);
        if departed.remove(&member) {
            order.retain(|it| *it != member);
        }
        if has_departed {
            departed.insert(member);
            order.push_back(member);
        }
        if order.len() > DEPARTED_MAX {
            order.pop_front().map(|earliest| departed.remove(&earliest));
        }
    }
}

/// Unread events, each with its number in the order of arrival.
#[derive(Debug, Default)]
struct EventLane {
    events: VecDeque<(u64, NodeEvent)>,
    bytes: usize,
}

impl EventLane {
    fn push(&mut self, number: u64, event: NodeEvent) {
        self.bytes += cost(&event);
        self.events.push_back((number, event));
    }

    fn pop(&mut self) -> Option<NodeEvent> {
        let (_, event) = self.events.pop_front()?;
        self.bytes -= cost(&event);
        Some(event)
    }

    fn first_number(&self) -> u64 {
        self.events.front().map_or(u64::MAX, |(number, _)| *number)
    }
}

fn cost(event: &NodeEvent) -> usize {
    if let NodeEvent::Message { bytes, .. } | NodeEvent::Request { bytes, .. } = event {
        return EVENT_BYTES + bytes.len();
    }
    EVENT_BYTES + if let NodeEvent::State(state) = event { state.data.len() } else { 0 }
}

/// What both ends of the queue share. Unreliable messages are kept apart, so that the oldest can be
/// dropped without a search.
#[derive(Debug, Default)]
struct UnreadEvents {
    reliable: EventLane,
    unreliable: EventLane,
    arrivals: u64,
    reader: Option<Waker>,
    /// The task that waits in [`NodeEventReceiver::poll_request`].
    handler: Option<Waker>,
    has_reader: bool,
    /// Whether either end has been dropped.
    is_closed: bool,
}

impl UnreadEvents {
    /// Takes the event that has arrived first.
    fn pop(&mut self) -> Option<NodeEvent> {
        self.has_reader = true;
        let is_unreliable = self.unreliable.first_number() < self.reliable.first_number();
        if is_unreliable { self.unreliable.pop() } else { self.reliable.pop() }
    }

    /// Takes the first request that would overtake no message of its sender.
    fn pop_request(&mut self) -> Option<NodeEvent> {
        let mut senders = BTreeSet::new();
        let at = self.reliable.events.iter().position(|(_, event)| {
            if let NodeEvent::Message { from: Some(from), .. } = event
                && self.has_reader
            {
                senders.insert(from);
            }
            matches!(event, NodeEvent::Request { from, .. } if !senders.contains(from))
        })?;
        let (_, request) = self.reliable.events.remove(at)?;
        self.reliable.bytes -= cost(&request);
        Some(request)
    }
}

/// The task's end of the queue.
#[derive(Debug)]
pub(crate) struct NodeSink {
    unread: Arc<Mutex<UnreadEvents>>,
    capacity: usize,
    /// The events that the reader has yet to be told of.
    dropped: u64,
}

impl NodeSink {
    /// Returns how much the queue takes. `is_overdue` if it has been full for too long.
    pub(super) fn room(&mut self, is_overdue: bool) -> ReaderSpace {
        let mut room = ReaderSpace::UNLIMITED;
        let unread = mutex::lock(&self.unread);
        // Otherwise the application has dropped its node, which is leaving.
        if !unread.is_closed {
            room.bytes = self.capacity.saturating_sub(unread.reliable.bytes);
            room.events = room.bytes.div_ceil(EVENT_BYTES);
        }
        drop(unread);
        room.is_stalled = room.is_full() && is_overdue;
        if !room.is_full() && self.dropped > 0 {
            let messages = std::mem::take(&mut self.dropped);
            self.emit(NodeEvent::Gap { from: None, messages }, false);
        }
        room
    }

    pub(super) fn emit(&mut self, event: NodeEvent, is_stalled: bool) {
        let mut unread = mutex::lock(&self.unread);
        if unread.is_closed {
            return;
        }
        unread.arrivals += 1;
        let (number, is_request) = (unread.arrivals, matches!(event, NodeEvent::Request { .. }));
        let is_over =
            unread.reliable.bytes + cost(&event) > self.capacity.saturating_add(OVERFLOW_BYTES);
        if matches!(event, NodeEvent::Message { is_reliable: false, .. }) {
            unread.unreliable.push(number, event);
            while unread.unreliable.bytes > UNRELIABLE_QUEUE_BYTES {
                unread.unreliable.pop();
            }
        } else if (is_stalled && matches!(event, NodeEvent::Message { .. }))
            || (is_over && !matches!(event, NodeEvent::Refused(_)))
        {
            // The core accepts a neighbour's messages for a stalled reader, to keep the link.
            self.dropped += 1;
        } else {
            unread.reliable.push(number, event);
        }
        wake_readers(unread, is_request);
    }
}

impl Drop for NodeSink {
    fn drop(&mut self) {
        let mut unread = mutex::lock(&self.unread);
        unread.is_closed = true;
        wake_readers(unread, true);
    }
}

/// Unlocks the queue first, because a waker may run the application's code.
fn wake_readers(mut unread: MutexGuard<'_, UnreadEvents>, wakes_handler: bool) {
    let wakers = [unread.reader.take(), unread.handler.take_if(|_| wakes_handler)];
    drop(unread);
    wakers.into_iter().flatten().for_each(Waker::wake);
}

/// A `Node`'s end of the queue.
#[derive(Debug)]
pub(crate) struct NodeEventReceiver {
    unread: Arc<Mutex<UnreadEvents>>,
    signals: Arc<ReaderSignals>,
}

impl NodeEventReceiver {
    /// Returns both ends of a new queue.
    pub(crate) fn channel(capacity: usize, signals: Arc<ReaderSignals>) -> (NodeSink, Self) {
        let unread = Arc::default();
        let sink = NodeSink { unread: Arc::clone(&unread), capacity: capacity.max(1), dropped: 0 };
        (sink, Self { unread, signals })
    }

    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        // A reader with a long backlog must yield, because the node's task may share its thread.
        let turn = ready!(coop::poll_proceed(context));
        let mut unread = mutex::lock(&self.unread);
        let event = unread.pop();
        if event.is_none() && !unread.is_closed {
            unread.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(unread);
        turn.made_progress();
        Poll::Ready(event.inspect(|event| self.mark_read(event)))
    }

    pub(crate) fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<NodeEvent>> {
        let mut unread = mutex::lock(&self.unread);
        let request = unread.pop_request();
        if request.is_none() && !unread.is_closed {
            unread.handler = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(unread);
        Poll::Ready(request.inspect(|request| self.mark_read(request)))
    }

    pub(crate) fn try_next(&mut self) -> Option<NodeEvent> {
        let event = mutex::lock(&self.unread).pop();
        event.inspect(|event| self.mark_read(event))
    }

    fn mark_read(&self, event: &NodeEvent) {
        if let NodeEvent::Left(id) | NodeEvent::Away(id) = event {
            self.signals.set_departed(*id, true);
        } else if let NodeEvent::Joined(member) = event {
            self.signals.set_departed(member.id, false);
        } else if let NodeEvent::Back(id) = event {
            self.signals.set_departed(*id, false);
        }
        self.signals.has_read.notify_one();
    }
}

impl Drop for NodeEventReceiver {
    fn drop(&mut self) {
        *mutex::lock(&self.unread) = UnreadEvents { is_closed: true, ..UnreadEvents::default() };
        self.signals.has_read.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;
    use crate::base::ids::MemberIdExt as _;

    /// How many messages of [`message`] make 1 MiB.
    const MIB: u32 = 1024;

    fn message(number: u32, is_reliable: bool) -> NodeEvent {
        let mut bytes = number.to_be_bytes().to_vec();
        bytes.resize(1024 - EVENT_BYTES, 0);
        NodeEvent::Message {
            from: None,
            key: None,
            bytes,
            is_broadcast: true,
            is_reliable,
            part: None,
        }
    }

    fn read_all(reader: &mut NodeEventReceiver) -> Vec<NodeEvent> {
        std::iter::from_fn(|| reader.try_next()).collect()
    }

    #[test]
    fn the_newest_unreliable_messages_are_kept_in_order_with_all_other_events() {
        for count in [MIB, MIB + 1, 5 * MIB] {
            let (mut sink, mut reader) = NodeEventReceiver::channel(QUEUE_BYTES, Arc::default());
            let mut expected = Vec::new();
            for number in 0..count {
                let left = NodeEvent::Left(MemberId::from_raw(number.into()));
                let events = [message(number, false), message(number, true), left];
                expected.extend_from_slice(&events[usize::from(number < count - MIB)..]);
                events.into_iter().for_each(|event| sink.emit(event, false));
            }
            assert!(read_all(&mut reader) == expected, "{count} messages");
        }
    }

    #[test]
    fn unreliable_messages_take_no_room_and_pass_a_stalled_queue_without_a_gap() {
        let (mut sink, mut reader) = NodeEventReceiver::channel(1, Arc::default());
        sink.emit(message(0, false), false);
        assert!(!sink.room(false).is_full());
        sink.emit(message(1, true), false);
        assert!(sink.room(true).is_stalled);
        sink.emit(message(2, true), true);
        sink.emit(message(3, false), true);
        assert_eq!(read_all(&mut reader), [message(0, false), message(1, true), message(3, false)]);
        sink.room(false);
        assert_eq!(read_all(&mut reader), [NodeEvent::Gap { from: None, messages: 1 }]);
    }

    #[tokio::test]
    async fn a_reader_with_a_backlog_lets_other_tasks_run_and_then_sees_the_end() {
        let (mut sink, mut reader) = NodeEventReceiver::channel(QUEUE_BYTES, Arc::default());
        (0..MIB).for_each(|number| sink.emit(message(number, true), false));
        let task = tokio::spawn(async move { drop(sink) });
        for _ in 0..MIB {
            assert!(poll_fn(|context| reader.poll_next(context)).await.is_some());
        }
        assert!(task.is_finished());
        assert_eq!(poll_fn(|context| reader.poll_next(context)).await, None);
    }
}
