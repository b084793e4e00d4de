//! The task's end of the queue of events. It times a reader that does not read, and leaves the
//! queueing to the [`EventSink`] of each kind of handle.

use std::{fmt, time::Duration};

use crate::{
    base::clock::Instant,
    client::{core::ReaderSpace, node_event::NodeEvent},
};

/// A reader whose queue is full, and that takes nothing for this long, is skipped. Older neighbours
/// drop a link after 10 s.
const READER_TIMEOUT: Duration = Duration::from_secs(8);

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
