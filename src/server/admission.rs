//! Places for connections: caps on all of them, on those of one source address and on those
//! of one IPv6 site, which has many. A cap keeps no newcomer out: another connection *makes room*.
//! Those of one address or site hold while more than half of all places are taken, because
//! thousands of clients may be behind one address of a carrier. One that has more by then gets no
//! further place.
//!
//! - A connection is *silent* while it has no request in hand. Silence never displaces a request:
//!   where a source or a site has as many connections as it may, its own oldest silent one makes
//!   room, and elsewhere the oldest silent one of the source or site that has the most of them.
//! - Requests in hand have seven eighths of each cap, so that a newcomer always has the time to
//!   ask. Where they have them all, the oldest of that source or site makes room for a new request,
//!   and elsewhere the oldest of the source or site that has the most. Its ask ends as by a
//!   disconnect, and its client may ask again.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::{self, Notify};

use super::{
    LiveOptions, Rejection,
    connection::{Line, Order},
};
use crate::{
    base::{
        ids::{QuotaKey, Source},
        limits::{CLOSING_MAX, SILENT_SHARE, UNSEEN_MAX},
    },
    net::eviction::{Arrival, EvictionQueue},
    telemetry::metrics::Metrics,
};

/// Counts the connections of all listeners that share it.
#[derive(Debug)]
pub(super) struct Admission {
    options: LiveOptions,
    metrics: Metrics,
    state: Mutex<State>,
    /// Told whenever there may be room for a newcomer again.
    room: Notify,
    /// Listeners take turns, so that two of them do not count on the same room.
    turn: sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    silent: EvictionQueue<Arc<Line>>,
    asking: EvictionQueue<Arc<Line>>,
    /// Connections that had to make room, and have a descriptor until their tasks have run.
    closing: usize,
    /// Connections whose tasks have not run at all.
    unseen: usize,
}

impl State {
    fn placed(&self) -> usize {
        self.silent.len() + self.asking.len()
    }

    fn placed_of(&self, holder: QuotaKey) -> usize {
        self.silent.len_of(holder) + self.asking.len_of(holder)
    }
}

/// The bounds on connections.
struct Caps {
    all: usize,
    silent: usize,
    source: usize,
    network: usize,
}

impl Caps {
    fn of(&self, holder: QuotaKey) -> usize {
        match holder {
            QuotaKey::Source(_) => self.source,
            QuotaKey::Network(_) => self.network,
        }
    }

    /// Returns how many of `cap` connections may have a request in hand.
    fn asking(&self, cap: usize) -> usize {
        (cap - cap.div_ceil(SILENT_SHARE).min(self.silent)).max(1)
    }

    /// Returns how many of `cap` connections are kept for the silent.
    fn silent_of(&self, cap: usize) -> usize {
        cap.saturating_sub(self.asking(cap))
    }
}

impl Admission {
    pub(super) fn new(options: LiveOptions, metrics: Metrics) -> Self {
        Self {
            options,
            metrics,
            state: Mutex::default(),
            room: Notify::new(),
            turn: sync::Mutex::new(()),
        }
    }

    /// Gives a new connection its place; it begins silent.
    pub(super) fn admit(self: &Arc<Self>, from: IpAddr, line: &Arc<Line>) -> (Permit, Unseen) {
        let mut state = self.state();
        state.unseen += 1;
        let hold = Hold::Silent(self.fall_silent(&mut state, Source::of(from), line));
        (Permit { admission: Arc::clone(self), from, hold }, Unseen(Arc::clone(self)))
    }

    /// Waits until the tasks of earlier connections have run. The room stays the caller's for as
    /// long as it holds the guard.
    ///
    /// Those that had to make room have their descriptors until then, and a quick crowd is to take
    /// none that are others'. Those that are new may have asked long ago: if they only wait for a
    /// busy processor, they are not silent, and must not make room as if they were.
    pub(super) async fn room(&self) -> sync::MutexGuard<'_, ()> {
        let turn = self.turn.lock().await;
        loop {
            let room = self.room.notified();
            {
                let state = self.state();
                // More than the share of the silent would close each other.
                let caps = self.caps(&state, false);
                let share = caps.silent_of(caps.all.min(caps.source).min(caps.network));
                if state.closing < CLOSING_MAX && state.unseen < share.clamp(1, UNSEEN_MAX) {
                    return turn;
                }
            }
            room.await;
        }
    }

    /// Returns the bounds for a local source, or for a public one.
    fn caps(&self, state: &State, is_local: bool) -> Caps {
        let now = self.options.borrow();
        let is_scarce = state.placed() >= now.connections_max.div_ceil(2);
        let is_bound = is_scarce && (now.local_addresses_limited || !is_local);
        let (source, network) = match is_bound {
            true => (now.connections_per_address_max, now.connections_per_network_max()),
            false => (usize::MAX, usize::MAX),
        };
        Caps { all: now.connections_max, silent: now.silent_max, source, network }
    }

    /// Gives a connection a place among the silent ones, as the latest.
    fn fall_silent(&self, state: &mut State, source: Source, line: &Arc<Line>) -> Arrival {
        let caps = self.caps(state, source.is_local());
        // One that is above its cap with requests alone still has the share of the silent: else its
        // newcomers would close each other before they speak.
        let has_all = |holder: &QuotaKey| {
            let cap = caps.of(*holder);
            let share = caps.silent_of(cap);
            state.placed_of(*holder) >= cap && state.silent.len_of(*holder) >= share
        };
        let full = source.holders().find(has_all);
        let oldest = full.and_then(|holder| state.silent.oldest(holder));
        self.close_silent(state, oldest);
        while state.placed() >= caps.all && self.close_one(state) {}
        while state.silent.len() >= caps.silent && self.close_one(state) {}
        state.silent.enter(source, Arc::clone(line))
    }

    /// Gives a connection a place among those with a request in hand, as the latest.
    fn begin_to_ask(&self, state: &mut State, source: Source, line: Arc<Line>) -> Arrival {
        let caps = self.caps(state, source.is_local());
        let has_all =
            |holder: &QuotaKey| state.asking.len_of(*holder) >= caps.asking(caps.of(*holder));
        if let Some(holder) = source.holders().find(has_all) {
            let oldest = state.asking.oldest(holder);
            self.close_asking(state, oldest);
        }
        while state.asking.len() >= caps.asking(caps.all) {
            let oldest = state.asking.oldest_of_largest();
            self.close_asking(state, oldest);
        }
        state.asking.enter(source, line)
    }

    /// Closes the oldest silent connection of the source or site that has the most, or else the
    /// oldest of the one that has the most; whether there is one.
    fn close_one(&self, state: &mut State) -> bool {
        let (silent, asking) = (state.silent.oldest_of_largest(), state.asking.oldest_of_largest());
        self.close_silent(state, silent) || self.close_asking(state, asking)
    }

    fn close_silent(&self, state: &mut State, arrival: Option<Arrival>) -> bool {
        let left = arrival.and_then(|arrival| state.silent.leave(arrival));
        self.close(state, left, Rejection::Silent)
    }

    fn close_asking(&self, state: &mut State, arrival: Option<Arrival>) -> bool {
        let left = arrival.and_then(|arrival| state.asking.leave(arrival));
        self.close(state, left, Rejection::Displaced)
    }

    fn close(&self, state: &mut State, left: Option<(Source, Arc<Line>)>, why: Rejection) -> bool {
        let Some((_, line)) = left else { return false };
        state.closing += 1;
        why.count(&self.metrics);
        line.order(Order::Yield);
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no task panics while holding it")
    }
}

/// A connection whose session has not yet read what came with it; dropped when it has.
#[derive(Debug)]
pub(super) struct Unseen(Arc<Admission>);

impl Drop for Unseen {
    fn drop(&mut self) {
        self.0.state().unseen -= 1;
        self.0.room.notify_waiters();
    }
}

/// A connection's place; given back when dropped.
#[derive(Debug)]
pub(super) struct Permit {
    admission: Arc<Admission>,
    from: IpAddr,
    hold: Hold,
}

#[derive(Clone, Copy, Debug)]
enum Hold {
    /// It has no request in hand.
    Silent(Arrival),
    /// It has a request in hand.
    Asking(Arrival),
}

impl Hold {
    fn is_in(self, state: &State) -> bool {
        match self {
            Self::Silent(arrival) => state.silent.has(arrival),
            Self::Asking(arrival) => state.asking.has(arrival),
        }
    }

    /// Gives the place back, if it is still held.
    fn leave(self, state: &mut State) -> Option<Arc<Line>> {
        let left = match self {
            Self::Silent(arrival) => state.silent.leave(arrival),
            Self::Asking(arrival) => state.asking.leave(arrival),
        };
        left.map(|(_, line)| line)
    }
}

impl Permit {
    /// Returns the address that the connection comes from.
    pub(super) fn from(&self) -> IpAddr {
        self.from
    }

    /// Notes that a request is in hand; false if the place was given away before.
    pub(super) fn heard(&mut self) -> bool {
        let mut state = self.admission.state();
        if let Hold::Silent(_) = self.hold {
            let Some(line) = self.hold.leave(&mut state) else { return false };
            let arrival = self.admission.begin_to_ask(&mut state, Source::of(self.from), line);
            self.hold = Hold::Asking(arrival);
            return true;
        }
        self.hold.is_in(&state)
    }

    /// The request is done with, and another one may follow: back among the silent, as the latest.
    pub(super) fn silent_again(&mut self) {
        let mut state = self.admission.state();
        if let Some(line) = self.hold.leave(&mut state) {
            let source = Source::of(self.from);
            self.hold = Hold::Silent(self.admission.fall_silent(&mut state, source, &line));
        }
    }

    /// Returns whether it was not given away.
    pub(super) fn is_held(&self) -> bool {
        self.hold.is_in(&self.admission.state())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.admission.state();
        if self.hold.leave(&mut state).is_none() {
            state.closing -= 1;
            // A session drops its line before its permit, so the descriptor is free by now.
            self.admission.room.notify_waiters();
        }
    }
}
