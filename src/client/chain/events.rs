//! Turns the core's events into a `Chain`'s, and queues them. The queue drops the oldest.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::sync::broadcast;

use super::pacing::{EVENTS_HIGH_WATER, EVENTS_MAX, ReaderPace};
use crate::{
    base::clock::Instant,
    client::{core::ReaderSpace, driver::events::EventSink, event::Event, node_event::NodeEvent},
};

/// A `Chain`'s end of the queue.
#[derive(Debug)]
pub(in crate::client) struct ChainReader {
    pub(super) events: broadcast::Receiver<Event>,
    pub(super) has_backpressure: Arc<AtomicBool>,
}

impl ChainReader {
    /// Returns both ends of a new queue.
    pub(in crate::client) fn channel() -> (Box<dyn EventSink>, Self) {
        let ((sender, events), has_backpressure) = (broadcast::channel(EVENTS_MAX), Arc::default());
        let sink = ChainSink {
            events: sender,
            has_backpressure: Arc::clone(&has_backpressure),
            pace: ReaderPace::default(),
            is_behind: false,
        };
        (Box::new(sink), Self { events, has_backpressure })
    }
}

#[derive(Debug)]
struct ChainSink {
    events: broadcast::Sender<Event>,
    has_backpressure: Arc<AtomicBool>,
    pace: ReaderPace,
    /// Whether the queue was full under backpressure at the start of this turn.
    is_behind: bool,
}

impl EventSink for ChainSink {
    fn room(&mut self, is_overdue: bool, now: Instant) -> ReaderSpace {
        let mut room = ReaderSpace::UNLIMITED;
        if self.has_backpressure.load(Ordering::Relaxed) {
            self.pace = ReaderPace::default();
            room.events = EVENTS_HIGH_WATER.saturating_sub(self.events.len());
            room.is_behind = room.events == 0;
        } else {
            room.events = self.pace.room(self.events.len(), now);
        }
        self.is_behind = room.is_behind;
        ReaderSpace { is_stalled: is_overdue && room.is_full(), ..room }
    }

    fn handle_full(&mut self, now: Instant) {
        if !self.has_backpressure.load(Ordering::Relaxed) {
            self.pace.room(EVENTS_HIGH_WATER, now);
        }
    }

    fn poll_timeout(&self) -> Option<Instant> {
        self.pace.poll_timeout()
    }

    fn emit(&mut self, event: NodeEvent, is_stalled: bool) {
        // In this queue, an unreliable message could push out a reliable message.
        if (self.is_behind || is_stalled)
            && matches!(event, NodeEvent::Message { is_reliable: false, .. })
        {
            return;
        }
        if let Some(event) = event.into_chain_event() {
            // An application that only sends has no receiver.
            let _ = self.events.send(event);
        }
    }
}

impl NodeEvent {
    /// Returns the event as a `Chain` gets it, if it does.
    pub(in crate::client) fn into_chain_event(self) -> Option<Event> {
        Some(match self {
            // A `Chain` cannot send to itself, so its messages all have a side.
            Self::Message { bytes, is_broadcast: true, part, .. } => {
                Event::Broadcast { part: part?, bytes }
            }
            Self::Message { bytes, part, .. } => Event::Message { part: part?, bytes },
            Self::Gap { messages, .. } => Event::Missed { count: messages },
            Self::Up { part, peer } => Event::Up { part, peer },
            Self::Down { part, why } => Event::Down { part, why },
            Self::Status(status) => Event::Status(status),
            Self::Refused(trouble) => Event::Refused(trouble),
            Self::Link { .. }
            | Self::Joined(_)
            | Self::Left(_)
            | Self::Away(_)
            | Self::Back(_)
            | Self::Host(_)
            | Self::Updated(_)
            | Self::State(_)
            | Self::Unreached { .. }
            | Self::WatchFailed(_) => return None,
        })
    }
}
