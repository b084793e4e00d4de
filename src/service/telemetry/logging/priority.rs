//! Queues each log event for standard error, with its priority if the journal reads it.

use std::io::{self, Write};

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

use super::queue::LineQueue;
use crate::platform::journal;

/// The destination of formatted log events.
pub(super) struct LogOutput {
    queue: LineQueue,
    is_journal: bool,
}

impl LogOutput {
    pub(super) fn new(queue: LineQueue) -> Self {
        Self { queue, is_journal: journal::receives_stderr() }
    }
}

impl<'a> MakeWriter<'a> for LogOutput {
    type Writer = LogEventWriter<'a>;

    fn make_writer(&'a self) -> Self::Writer {
        LogEventWriter { queue: &self.queue, priority: None }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Self::Writer {
        LogEventWriter { queue: &self.queue, priority: self.is_journal.then_some(*event.level()) }
    }
}

/// Writes one event, which the formatter passes in a single call.
pub(super) struct LogEventWriter<'a> {
    queue: &'a LineQueue,
    priority: Option<Level>,
}

impl Write for LogEventWriter<'_> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        match self.priority {
            Some(level) => self.queue.put(&journal::with_priority(level, event)),
            None => self.queue.put(event),
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
