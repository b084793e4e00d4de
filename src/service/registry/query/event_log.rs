//! A bounded in-memory log of recent events, for `explain`. It is not replicated state: each
//! instance records the events of the entries that it has applied.

use std::collections::VecDeque;

use crate::{
    base::ids::{Endpoint, SessionId, Timestamp},
    registry::{Effect, Registry, RegistryEvent, RoomNotice},
};

/// The most recent events, in a ring buffer.
#[derive(Clone, Debug)]
pub struct EventLog {
    events: VecDeque<Event>,
    /// The notices with which rooms have refused or ended sessions. They say more than the
    /// `Refusal` of the event.
    room_refusals: VecDeque<(SessionId, RoomNotice)>,
    capacity: usize,
}

/// A consistent view of the registry and its event log.
#[derive(Clone, Copy, Debug)]
pub struct RegistryAndLog<'a> {
    /// The registry.
    pub registry: &'a Registry,
    /// The recent events.
    pub history: &'a EventLog,
    /// The index of the last log entry that both reflect.
    pub entry: u64,
    /// The instance's estimate of the current log time, which keeps running between entries.
    pub now: Timestamp,
}

/// An event, with its time and its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The log time of the event.
    pub at: Timestamp,
    /// The index of the log entry that caused it.
    pub entry: u64,
    /// The event.
    pub note: RegistryEvent,
}

impl EventLog {
    /// Creates a log that keeps this many events.
    pub fn new(capacity: usize) -> Self {
        Self { events: VecDeque::new(), room_refusals: VecDeque::new(), capacity }
    }

    /// Remembers the notices of an entry that end a session.
    pub(crate) fn record_room_refusals(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Room(session, notice) = effect
                && !matches!(notice, RoomNotice::Done { .. } | RoomNotice::Removed(_))
            {
                if self.room_refusals.len() >= self.capacity {
                    self.room_refusals.pop_front();
                }
                self.room_refusals.push_back((*session, notice.clone()));
            }
        }
    }

    pub(crate) fn room_refusal(&self, session: SessionId) -> Option<&RoomNotice> {
        self.room_refusals.iter().rfind(|(of, _)| *of == session).map(|(_, notice)| notice)
    }

    /// Appends the events of a log entry. When the log is full, the oldest events are dropped.
    pub fn record(&mut self, at: Timestamp, entry: u64, notes: &[RegistryEvent]) {
        for note in notes {
            if self.events.len() >= self.capacity {
                self.events.pop_front();
            }
            self.events.push_back(Event { at, entry, note: note.clone() });
        }
    }

    /// Returns the last `max` events about any of these sockets, the oldest first. Takes time in
    /// proportion to the size of the log.
    pub fn about(&self, sockets: &[Endpoint], max: usize) -> Vec<&Event> {
        let concerns = |event: &&Event| {
            event.note.about.iter().flatten().any(|socket| sockets.contains(socket))
        };
        let mut events: Vec<_> = self.events.iter().rev().filter(concerns).take(max).collect();
        events.reverse();
        events
    }

    /// Returns the number of events kept, and the capacity.
    pub fn room(&self) -> (usize, usize) {
        (self.events.len(), self.capacity)
    }

    /// Returns when the oldest event that is remembered happened.
    pub fn since(&self) -> Option<Timestamp> {
        self.events.front().map(|event| event.at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::EventKind;

    #[test]
    fn the_log_drops_its_oldest_event_and_filters_by_socket() {
        let socket = |port| Endpoint { ip: [10, 0, 0, 1].into(), port };
        let note = |port, other| RegistryEvent {
            about: [Some(socket(port)), Some(socket(other))],
            session: None,
            what: EventKind::Joined,
        };
        let mut history = EventLog::new(3);
        for (entry, ports) in [(1, (1, 2)), (2, (3, 4)), (3, (2, 3)), (4, (5, 6))] {
            history.record(Timestamp(10 * entry), entry, &[note(ports.0, ports.1)]);
        }
        let entries = |sockets: &[Endpoint], max| -> Vec<u64> {
            history.about(sockets, max).iter().map(|event| event.entry).collect()
        };
        assert_eq!(entries(&[socket(2)], 9), [3], "the first is forgotten");
        assert_eq!(entries(&[socket(3)], 9), [2, 3]);
        assert_eq!(entries(&[socket(3)], 1), [3], "the newest of too many");
        assert_eq!((history.room(), history.since()), ((3, 3), Some(Timestamp(20))));
    }
}
