//! Times a reader that leaves its full queue of events unread.

use std::time::Duration;

use super::node_queue::NodeSink;
use crate::{
    base::clock::Instant,
    client::{core::ReaderSpace, node_event::NodeEvent},
};

/// A reader whose queue is full, and that takes nothing for this long, is skipped. A neighbour
/// whose messages wait for 10 s drops the link.
const READER_TIMEOUT: Duration = Duration::from_secs(8);

/// The task's end of the queue, with the timeout for its reader.
#[derive(Debug)]
pub(crate) struct EventQueue {
    sink: NodeSink,
    /// Since when the queue has been full without a read.
    full_since: Option<Instant>,
    is_stalled: bool,
}

impl EventQueue {
    pub(crate) fn new(sink: NodeSink) -> Self {
        Self { sink, full_since: None, is_stalled: false }
    }

    /// Returns how much the queue takes.
    pub(super) fn room(&mut self, now: Instant) -> ReaderSpace {
        let is_overdue = self.full_since.is_some_and(|since| since + READER_TIMEOUT <= now);
        let room = self.sink.room(is_overdue);
        self.full_since = self.full_since.filter(|_| room.is_full());
        self.is_stalled = room.is_stalled;
        room
    }

    /// Starts the timeout for a reader that may never read, once the queue has filled.
    pub(super) fn handle_full(&mut self, now: Instant) {
        self.full_since.get_or_insert(now);
    }

    pub(super) fn handle_read(&mut self) {
        self.full_since = None;
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.full_since.map(|since| since + READER_TIMEOUT).filter(|_| !self.is_stalled)
    }

    pub(crate) fn emit(&mut self, event: NodeEvent) {
        self.sink.emit(event, self.is_stalled);
    }
}
