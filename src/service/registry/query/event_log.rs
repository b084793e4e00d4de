//! Bounded in-memory logs of recent events and departures, for `explain` and `room find`. They are
//! not replicated state: each instance records what the entries that it has applied brought about.

use std::{collections::VecDeque, sync::Arc};

use crate::{
    base::ids::{Endpoint, Timestamp},
    registry::{PlayerDeparture, Registry, RegistryEvent},
};

/// An instance remembers this many departures, in about 8 MiB. It forgets them in batches.
const DEPARTURES_MAX: usize = 32_768;
const DEPARTURE_BATCH: usize = 128;

/// The most recent events, in a ring buffer.
#[derive(Clone, Debug)]
pub struct EventLog {
    events: VecDeque<Event>,
    pub(super) departures: RecentDepartures,
    capacity: usize,
}

/// The most recent departures, in batches that a clone shares. They are kept apart from the events,
/// of which every join causes several, so that they reach further back.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentDepartures(VecDeque<Arc<Vec<PlayerDeparture>>>);

impl RecentDepartures {
    fn push(&mut self, departure: PlayerDeparture) {
        if let Some(batch) = self.0.back_mut().filter(|it| it.len() < DEPARTURE_BATCH) {
            return Arc::make_mut(batch).push(departure);
        }
        if self.0.len() >= DEPARTURES_MAX / DEPARTURE_BATCH {
            self.0.pop_front();
        }
        self.0.push_back(Arc::new(vec![departure]));
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &PlayerDeparture> {
        self.0.iter().flat_map(|batch| batch.iter()).rev()
    }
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
        Self { events: VecDeque::new(), departures: RecentDepartures::default(), capacity }
    }

    /// Appends the departures of a log entry.
    pub(crate) fn record_departures(&mut self, departures: Vec<PlayerDeparture>) {
        departures.into_iter().for_each(|departure| self.departures.push(departure));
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
    use crate::{
        base::ids::Source,
        registry::{DepartureCause, EventKind, Player},
    };

    #[test]
    fn departures_are_bounded_and_a_clone_keeps_its_own() {
        let player = Player::at(Source::of([10, 0, 0, 1].into()));
        let departure = |at| PlayerDeparture {
            at: Timestamp(at as u64),
            player: player.clone(),
            cause: DepartureCause::Left,
        };
        let ends = |log: &RecentDepartures| {
            [log.newest_first().last(), log.newest_first().next()].map(|it| it.unwrap().at.0)
        };
        let mut history = EventLog::new(3);
        history.record_departures((0..DEPARTURES_MAX - 1).map(departure).collect());
        let clone = history.departures.clone();
        history.record_departures((DEPARTURES_MAX - 1..=DEPARTURES_MAX).map(departure).collect());
        assert_eq!([ends(&clone), ends(&history.departures)], [[0, 32_766], [128, 32_768]]);
    }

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
