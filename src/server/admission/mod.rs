//! Admission control: limits on client connections in total, per source address and per IPv6 /48.
//! At a limit, an older connection is evicted rather than the new one refused.
//!
//! The limits per source and per /48 apply only while more than half of all slots are in use,
//! because thousands of clients may share the address of a carrier-grade NAT. A source that is
//! already above its limit by then gains no further slots.
//!
//! - A connection is *silent* while it has no pending request. A silent connection never evicts a
//!   pending one. If its source or /48 is at its limit, it evicts the oldest silent connection
//!   there; at the total limit, the oldest silent one of the source or /48 that has the most.
//! - Pending requests may fill seven eighths of each limit, so a new connection always has time to
//!   send one. Beyond that, a new request evicts the oldest of its own source or /48, or, at the
//!   total limit, of the one that has the most. The evicted request ends as on a disconnect, and
//!   its client may retry.

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::{self, Notify};

use super::{
    LiveOptions, Rejection,
    connection::{Connection, SessionCommand},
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
    /// Notified whenever another connection may be admissible.
    capacity_freed: Notify,
    /// Serialises the listeners, so that two of them do not count on the same capacity.
    accept_lock: sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    silent: EvictionQueue<Arc<Connection>>,
    pending: EvictionQueue<Arc<Connection>>,
    /// Evicted connections, which hold a descriptor until their tasks have run.
    closing: usize,
    /// Connections whose sessions have not been polled yet.
    unpolled: usize,
}

impl State {
    fn total(&self) -> usize {
        self.silent.len() + self.pending.len()
    }

    fn total_of(&self, key: QuotaKey) -> usize {
        self.silent.len_of(key) + self.pending.len_of(key)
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
    fn of(&self, key: QuotaKey) -> usize {
        match key {
            QuotaKey::Source(_) => self.source,
            QuotaKey::Network(_) => self.network,
        }
    }

    /// Returns how many of `cap` connections may have a pending request.
    fn pending(&self, cap: usize) -> usize {
        (cap - cap.div_ceil(SILENT_SHARE).min(self.silent)).max(1)
    }

    /// Returns how many of `cap` slots are reserved for silent connections.
    fn silent_of(&self, cap: usize) -> usize {
        cap.saturating_sub(self.pending(cap))
    }
}

impl Admission {
    pub(super) fn new(options: LiveOptions, metrics: Metrics) -> Self {
        Self {
            options,
            metrics,
            state: Mutex::default(),
            capacity_freed: Notify::new(),
            accept_lock: sync::Mutex::new(()),
        }
    }

    /// Admits a new connection as a silent one.
    pub(super) fn admit(
        self: &Arc<Self>,
        from: IpAddr,
        connection: &Arc<Connection>,
    ) -> (Permit, UnpolledGuard) {
        let mut state = self.state();
        state.unpolled += 1;
        let position =
            QueuePosition::Silent(self.enter_silent(&mut state, Source::of(from), connection));
        (Permit { admission: Arc::clone(self), from, position }, UnpolledGuard(Arc::clone(self)))
    }

    /// Waits until the sessions of earlier connections have run. The capacity is reserved for the
    /// caller while it holds the guard.
    ///
    /// Evicted connections keep their descriptors until then, and a burst of new ones must not
    /// exceed the descriptor budget. An unpolled connection may have sent its request long ago: if
    /// it is only waiting for a busy CPU, it must not be evicted as silent.
    pub(super) async fn wait_for_capacity(&self) -> sync::MutexGuard<'_, ()> {
        let guard = self.accept_lock.lock().await;
        loop {
            let capacity_freed = self.capacity_freed.notified();
            {
                let state = self.state();
                // More unpolled connections than silent slots would evict each other.
                let caps = self.caps(&state, false);
                let share = caps.silent_of(caps.all.min(caps.source).min(caps.network));
                if state.closing < CLOSING_MAX && state.unpolled < share.clamp(1, UNSEEN_MAX) {
                    return guard;
                }
            }
            capacity_freed.await;
        }
    }

    /// Returns the bounds for a local source, or for a public one.
    fn caps(&self, state: &State, is_local: bool) -> Caps {
        let now = self.options.borrow();
        let is_scarce = state.total() >= now.connections_max.div_ceil(2);
        let is_bound = is_scarce && (now.local_addresses_limited || !is_local);
        let (source, network) = match is_bound {
            true => (now.connections_per_address_max, now.connections_per_network_max()),
            false => (usize::MAX, usize::MAX),
        };
        Caps { all: now.connections_max, silent: now.silent_max, source, network }
    }

    /// Adds a connection as the newest silent one, evicting others as needed.
    fn enter_silent(
        &self,
        state: &mut State,
        source: Source,
        connection: &Arc<Connection>,
    ) -> Arrival {
        let caps = self.caps(state, source.is_local());
        // A source that exceeds its limit with pending requests alone keeps its silent slots.
        // Otherwise its new connections would evict each other before sending anything.
        let is_full = |key: &QuotaKey| {
            let cap = caps.of(*key);
            let share = caps.silent_of(cap);
            state.total_of(*key) >= cap && state.silent.len_of(*key) >= share
        };
        let full = source.holders().find(is_full);
        let oldest = full.and_then(|key| state.silent.oldest(key));
        self.evict_silent(state, oldest);
        while state.total() >= caps.all && self.evict_one(state) {}
        while state.silent.len() >= caps.silent && self.evict_one(state) {}
        state.silent.enter(source, Arc::clone(connection))
    }

    /// Adds a connection as the newest one with a pending request, evicting others as needed.
    fn enter_pending(
        &self,
        state: &mut State,
        source: Source,
        connection: Arc<Connection>,
    ) -> Arrival {
        let caps = self.caps(state, source.is_local());
        let is_full = |key: &QuotaKey| state.pending.len_of(*key) >= caps.pending(caps.of(*key));
        if let Some(key) = source.holders().find(is_full) {
            let oldest = state.pending.oldest(key);
            self.evict_pending(state, oldest);
        }
        while state.pending.len() >= caps.pending(caps.all) {
            let oldest = state.pending.oldest_of_largest();
            self.evict_pending(state, oldest);
        }
        state.pending.enter(source, connection)
    }

    /// Evicts the oldest silent connection of the source or /48 that has the most or, if none is
    /// silent, a pending one by the same rule. Returns false if there are no connections.
    fn evict_one(&self, state: &mut State) -> bool {
        let (silent, pending) =
            (state.silent.oldest_of_largest(), state.pending.oldest_of_largest());
        self.evict_silent(state, silent) || self.evict_pending(state, pending)
    }

    fn evict_silent(&self, state: &mut State, arrival: Option<Arrival>) -> bool {
        let left = arrival.and_then(|arrival| state.silent.leave(arrival));
        self.evict(state, left, Rejection::Silent)
    }

    fn evict_pending(&self, state: &mut State, arrival: Option<Arrival>) -> bool {
        let left = arrival.and_then(|arrival| state.pending.leave(arrival));
        self.evict(state, left, Rejection::Displaced)
    }

    fn evict(
        &self,
        state: &mut State,
        left: Option<(Source, Arc<Connection>)>,
        why: Rejection,
    ) -> bool {
        let Some((_, connection)) = left else { return false };
        state.closing += 1;
        why.count(&self.metrics);
        connection.send_command(SessionCommand::Evict);
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no task panics while holding it")
    }
}

/// Held until a session can read what arrived with its connection.
#[derive(Debug)]
pub(super) struct UnpolledGuard(Arc<Admission>);

impl Drop for UnpolledGuard {
    fn drop(&mut self) {
        self.0.state().unpolled -= 1;
        self.0.capacity_freed.notify_waiters();
    }
}

/// A connection's slot, released on drop.
#[derive(Debug)]
pub(super) struct Permit {
    admission: Arc<Admission>,
    from: IpAddr,
    position: QueuePosition,
}

#[derive(Clone, Copy, Debug)]
enum QueuePosition {
    /// In the queue of silent connections.
    Silent(Arrival),
    /// In the queue of connections with a pending request.
    Pending(Arrival),
}

impl QueuePosition {
    fn is_in(self, state: &State) -> bool {
        match self {
            Self::Silent(arrival) => state.silent.has(arrival),
            Self::Pending(arrival) => state.pending.has(arrival),
        }
    }

    /// Releases the slot, unless the connection was evicted.
    fn leave(self, state: &mut State) -> Option<Arc<Connection>> {
        let left = match self {
            Self::Silent(arrival) => state.silent.leave(arrival),
            Self::Pending(arrival) => state.pending.leave(arrival),
        };
        left.map(|(_, connection)| connection)
    }
}

impl Permit {
    /// Returns the address that the connection comes from.
    pub(super) fn from(&self) -> IpAddr {
        self.from
    }

    /// Counts a silent connection under the address that its proxy has named.
    pub(super) fn set_source(&mut self, from: IpAddr) {
        self.from = from;
        self.mark_silent();
    }

    /// Records that a request is pending. Returns false if the connection was evicted.
    pub(super) fn mark_pending(&mut self) -> bool {
        let mut state = self.admission.state();
        if let QueuePosition::Silent(_) = self.position {
            let Some(connection) = self.position.leave(&mut state) else { return false };
            let arrival =
                self.admission.enter_pending(&mut state, Source::of(self.from), connection);
            self.position = QueuePosition::Pending(arrival);
            return true;
        }
        self.position.is_in(&state)
    }

    /// Records that the request has finished, making this the newest silent connection.
    pub(super) fn mark_silent(&mut self) {
        let mut state = self.admission.state();
        if let Some(connection) = self.position.leave(&mut state) {
            let source = Source::of(self.from);
            self.position =
                QueuePosition::Silent(self.admission.enter_silent(&mut state, source, &connection));
        }
    }

    /// Returns whether the connection has not been evicted.
    pub(super) fn is_held(&self) -> bool {
        self.position.is_in(&self.admission.state())
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.admission.state();
        if self.position.leave(&mut state).is_none() {
            state.closing -= 1;
            // A session drops its connection before its permit, so the descriptor is free by now.
            self.admission.capacity_freed.notify_waiters();
        }
    }
}
