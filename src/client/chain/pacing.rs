//! Paces a fast link to the application's reader.
//!
//! A link can deliver thousands of messages in one burst, more than the event queue holds. Delivery
//! therefore waits for a reader that is working through them. It does not wait for a slow or absent
//! one, which must not stall the chain, and gets [`Event::Missed`](crate::client::Event::Missed).

use std::time::Duration;

use crate::base::clock::Instant;

/// Capacity of the event queue. Beyond it, the oldest events are dropped.
pub(super) const EVENTS_MAX: usize = 1024;

/// Unread events at which delivery pauses. The rest of the queue takes the receive windows, and the
/// events that cannot be held back.
pub(super) const EVENTS_HIGH_WATER: usize = EVENTS_MAX / 2;

/// The time in which a reader must take half of those events.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// How the reader is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ReaderPace {
    #[default]
    KeepingUp,
    CatchingUp {
        until: Instant,
    },
    /// It is not waited for until it has emptied the queue.
    TooSlow,
}

impl ReaderPace {
    /// Returns how many messages may be delivered while `unread` events are queued.
    pub(super) fn room(&mut self, unread: usize, now: Instant) -> usize {
        *self = match *self {
            Self::KeepingUp if unread >= EVENTS_HIGH_WATER => {
                Self::CatchingUp { until: now + CATCH_UP_TIMEOUT }
            }
            Self::CatchingUp { .. } if unread <= EVENTS_HIGH_WATER / 2 => Self::KeepingUp,
            Self::CatchingUp { until } if until <= now => Self::TooSlow,
            Self::TooSlow if unread == 0 => Self::KeepingUp,
            pace @ (Self::KeepingUp | Self::CatchingUp { .. } | Self::TooSlow) => pace,
        };
        match self {
            Self::KeepingUp => EVENTS_HIGH_WATER - unread,
            Self::CatchingUp { .. } => 0,
            Self::TooSlow => usize::MAX,
        }
    }

    pub(super) fn poll_timeout(self) -> Option<Instant> {
        if let Self::CatchingUp { until } = self { Some(until) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_working_reader_is_waited_for_and_an_absent_one_is_not() {
        let (mut pace, now) = (ReaderPace::default(), clock::now());
        let rooms = [12, 512, 300, 256, 512].map(|unread| pace.room(unread, now));
        assert_eq!(rooms, [500, 0, 0, 256, 0]);
        let later = pace.poll_timeout().unwrap();
        let rooms = [512, 100, 0].map(|unread| pace.room(unread, later));
        assert_eq!(rooms, [usize::MAX, usize::MAX, 512]);
    }
}
