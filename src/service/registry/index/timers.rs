//! The ordered set of all deadlines. Every disconnected client has a deadline, so each entry is
//! packed into 16 bytes.

use crate::{
    base::ids::{Part, Timestamp},
    registry::{PendingRef, Serial, collections::sorted::SortedSet},
};

/// The subject of a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::registry) enum Timer {
    /// A pending request times out. A client has one such timer for the earlier of its two
    /// requests, and that timer always names the tail.
    Ask(PendingRef),
    /// A record expires. For an account, its excuse ends if it has one, and otherwise its
    /// membership.
    Forget(Serial),
    /// The window of this client's waiting head ends. The silent clients after it are cut off, up
    /// to a waiting tail or the tip. This timer also marks the end of a hold-down.
    Gather(Serial),
    /// The window of this client's waiting tail ends. The client then counts as first or, if it is
    /// cut off, its run is split before it.
    Front(Serial),
    /// A request may now be paired by its repair id with a socket that it does not face.
    Free(PendingRef),
}

/// All deadlines, ordered by time and then by [`Timer`]. The order of that enum's variants is
/// therefore part of the rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Timers(SortedSet<(Timestamp, Packed)>);

/// A [`Timer`] packed into a number that sorts in the same order. From the highest bits down, it
/// holds the kind, a flag for a caller, the serial, and a flag for a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Packed(u64);

const KIND_SHIFT: u32 = 61;
const CALLER: u64 = 1 << 60;

impl From<Timer> for Packed {
    fn from(timer: Timer) -> Self {
        let ask = |ask| match ask {
            PendingRef::Side(serial, part) => serial.0 << 1 | u64::from(part == Part::Head),
            PendingRef::Caller(serial) => CALLER | serial.0 << 1,
        };
        let (kind, subject) = match timer {
            Timer::Ask(at) => (0, ask(at)),
            Timer::Forget(serial) => (1, serial.0 << 1),
            Timer::Gather(serial) => (2, serial.0 << 1),
            Timer::Front(serial) => (3, serial.0 << 1),
            Timer::Free(at) => (4, ask(at)),
        };
        Self(kind << KIND_SHIFT | subject)
    }
}

impl From<Packed> for Timer {
    fn from(Packed(bits): Packed) -> Self {
        let serial = Serial((bits & (CALLER - 1)) >> 1);
        let ask = || match (bits & CALLER, bits & 1) {
            (0, 0) => PendingRef::Side(serial, Part::Tail),
            (0, _) => PendingRef::Side(serial, Part::Head),
            _ => PendingRef::Caller(serial),
        };
        match bits >> KIND_SHIFT {
            0 => Self::Ask(ask()),
            1 => Self::Forget(serial),
            2 => Self::Gather(serial),
            3 => Self::Front(serial),
            _ => Self::Free(ask()),
        }
    }
}

impl Timers {
    pub(in crate::registry) fn insert(&mut self, at: Timestamp, timer: Timer) {
        self.0.insert((at, timer.into()));
    }

    pub(in crate::registry) fn remove(&mut self, at: Timestamp, timer: Timer) {
        self.0.remove((at, timer.into()));
    }

    /// Returns the next deadline.
    pub(in crate::registry) fn first(&self) -> Option<(Timestamp, Timer)> {
        self.0.first().map(|(at, timer)| (at, timer.into()))
    }

    /// Returns the timers that are due exactly at `at`, starting with `from`.
    pub(in crate::registry) fn at(
        &self,
        at: Timestamp,
        from: Timer,
    ) -> impl Iterator<Item = Timer> + '_ {
        let later = self.0.from((at, from.into()));
        later.take_while(move |(other, _)| *other == at).map(|(_, timer)| timer.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_timers_keep_their_order_and_round_trip() {
        let serials = [Serial(0), Serial(1), Serial(1 << 58)];
        let asks = serials.map(|serial| PendingRef::Side(serial, Part::Tail)).into_iter();
        let asks = asks.chain(serials.map(|serial| PendingRef::Side(serial, Part::Head)));
        let asks: Vec<_> = asks.chain(serials.map(PendingRef::Caller)).collect();
        let of_asks = asks.iter().flat_map(|ask| [Timer::Ask(*ask), Timer::Free(*ask)]);
        let kinds = [Timer::Forget, Timer::Gather, Timer::Front];
        let others = serials.iter().flat_map(|serial| kinds.map(|kind| kind(*serial)));
        let mut timers: Vec<Timer> = of_asks.chain(others).collect();
        timers.sort();
        let numbers: Vec<Packed> = timers.iter().map(|timer| (*timer).into()).collect();
        assert!(numbers.is_sorted());
        assert!(numbers.into_iter().map(Timer::from).eq(timers));
    }
}
