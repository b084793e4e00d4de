//! Admission control: limits on client connections in total, per source address and per IPv6 /48.
//!
//! The limits per source and per /48 apply only while at least half of all connections are in use,
//! because thousands of clients may share the address of a carrier-grade NAT.
//!
//! - A connection is *silent* while it has neither a session nor a pending request. A new
//!   connection is always accepted, as a silent one. If its source or /48 is at its limit, it
//!   evicts the oldest silent connection there; at the total limit, the oldest silent connection of
//!   the source or /48 that has the most.
//! - Sessions and pending requests need a *slot*, by the rules of [`slots`]. Seven eighths of each
//!   limit are slots, so a new connection always has time to send its request, and to read where
//!   else it can go.

mod slots;

use std::{
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use tokio::sync::{self, Notify};

pub(super) use self::slots::Applicant;
use self::slots::{OccupiedSlot, SlotTable, Vacancy};
use super::{
    LiveOptions, RefusalLog, Rejection, ServerOptions,
    connection::{Connection, SessionCommand},
    handshakes::HandshakePacer,
};
use crate::{
    base::{
        ids::{QuotaKey, Source},
        limits::{CLOSING_MAX, SILENT_SHARE, UNSEEN_MAX},
    },
    net::eviction::{Arrival, EvictionQueue},
    registry::Player,
    telemetry::metrics::Metrics,
};

/// Counts the connections of all listeners together, and enforces their limits.
#[derive(Debug)]
pub(super) struct Admission {
    options: LiveOptions,
    metrics: Metrics,
    handshakes: Arc<HandshakePacer>,
    refusals: Arc<RefusalLog>,
    state: Mutex<State>,
    /// Notified whenever another connection may be admissible.
    capacity_freed: Notify,
    /// Serialises the listeners, so that two of them do not count on the same capacity.
    accept_lock: sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    silent: EvictionQueue<Arc<Connection>>,
    slots: SlotTable<Arc<Connection>>,
    /// Evicted connections, which hold a descriptor until their tasks have run.
    closing: usize,
    /// Connections whose sessions have not been polled yet.
    unpolled: usize,
    /// Whether members are returning after an outage.
    awaits_members: bool,
}

impl State {
    fn total(&self) -> usize {
        self.silent.len() + self.slots.len()
    }

    fn export(&self, metrics: &Metrics) {
        let optional = self.slots.optional_links();
        metrics.sessions_admitted.set((self.slots.len() - optional) as i64);
        metrics.optional_links_admitted.set(optional as i64);
    }

    fn total_of(&self, key: QuotaKey) -> usize {
        self.silent.len_of(key) + self.slots.len_of(key)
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

    /// Returns how many of `cap` connections may have a slot, which every session and every pending
    /// request needs.
    fn slots(&self, cap: usize) -> usize {
        slots_among(cap, self.silent)
    }

    /// Returns how many of `cap` connections are reserved for silent connections, which have
    /// neither a session nor a pending request.
    fn silent_of(&self, cap: usize) -> usize {
        cap.saturating_sub(self.slots(cap))
    }
}

fn slots_among(connections: usize, silent_max: usize) -> usize {
    (connections - connections.div_ceil(SILENT_SHARE).min(silent_max)).max(1)
}

impl ServerOptions {
    /// Returns how many sessions and pending requests fit into an instance.
    pub(crate) fn sessions_max(&self) -> usize {
        slots_among(self.connections_max, self.silent_max)
    }
}

impl Admission {
    pub(super) fn new(
        options: LiveOptions,
        metrics: Metrics,
        handshakes: Arc<HandshakePacer>,
        refusals: Arc<RefusalLog>,
    ) -> Self {
        Self {
            options,
            metrics,
            handshakes,
            refusals,
            state: Mutex::default(),
            capacity_freed: Notify::new(),
            accept_lock: sync::Mutex::new(()),
        }
    }

    /// Admits a new connection. It starts out silent: without a session or a pending request.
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
    /// Evicted connections keep their descriptors until their sessions run, and a burst of new
    /// connections must not exceed the descriptor budget. An unpolled connection may have sent its
    /// request long ago: if it is only waiting for a busy CPU, it must not be evicted as silent.
    ///
    /// The same holds for a handshake that is queued in the pacer, so a short burst stays in the
    /// kernel's backlog and loses nothing. But that backlog is first in, first out. Once handshakes
    /// have kept the instance busy for `BEHIND_AFTER`, connections are accepted while the pacer's
    /// queue has room, and the pacer chooses among them.
    pub(super) async fn wait_for_capacity(&self) -> sync::MutexGuard<'_, ()> {
        let guard = self.accept_lock.lock().await;
        loop {
            let capacity_freed = self.capacity_freed.notified();
            let next_round = self.handshakes.next_round();
            {
                let state = self.state();
                // More unpolled connections than the limits allow would evict each other.
                let caps = self.caps(&state, false);
                let share = caps.silent_of(caps.all.min(caps.source).min(caps.network));
                let mut unread = state.unpolled;
                let mut has_room = state.closing < CLOSING_MAX;
                if self.handshakes.is_behind() {
                    // Queued handshakes may fill only half of the room for silent connections. The
                    // other half is for handshakes that have begun and wait for their clients,
                    // which new connections would otherwise evict within a round trip.
                    let silent_room = caps.silent.min(caps.all.saturating_sub(state.slots.len()));
                    has_room &= self.handshakes.make_room((silent_room / 2).max(1));
                } else {
                    unread += self.handshakes.waiting();
                }
                if has_room && unread < share.clamp(1, UNSEEN_MAX) {
                    return guard;
                }
            }
            tokio::select! {
                biased;
                () = capacity_freed => {}
                () = next_round => {}
            }
        }
    }

    /// Records whether members are returning after an outage. The limits per source and per /48
    /// then evict no connection that has yet to send its request: the members behind a large NAT
    /// all return at once, and would evict each other before any of them has shown that it is a
    /// member.
    pub(super) fn set_awaits_members(&self, awaits_members: bool) {
        self.state().awaits_members = awaits_members;
    }

    /// Returns the current limits for a local or a public source.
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

    /// Appends a connection to the queue of silent connections, which have neither a session nor a
    /// pending request. It first evicts other connections as the limits require.
    fn enter_silent(
        &self,
        state: &mut State,
        source: Source,
        connection: &Arc<Connection>,
    ) -> Arrival {
        let caps = self.caps(state, source.is_local());
        // Even a source whose sessions and pending requests alone exceed its limit may keep a share
        // of silent connections. Otherwise its new connections would evict each other before
        // sending anything.
        let is_full = |key: &QuotaKey| {
            let cap = caps.of(*key);
            let share = caps.silent_of(cap);
            state.total_of(*key) >= cap && state.silent.len_of(*key) >= share
        };
        let full = source.holders().find(is_full).filter(|_| !state.awaits_members);
        let oldest = full.and_then(|key| state.silent.oldest(key));
        self.evict_silent(state, oldest);
        while state.total() >= caps.all && self.evict_one(state) {}
        while state.silent.len() >= caps.silent && self.evict_one(state) {}
        state.silent.enter(source, Arc::clone(connection))
    }

    /// Evicts the oldest silent connection of the source or /48 that has the most. Only if no
    /// connection is silent does it evict a connection with a session or a pending request. Returns
    /// false if there are no connections.
    fn evict_one(&self, state: &mut State) -> bool {
        self.handshakes.note_eviction();
        let silent = state.silent.oldest_of_largest();
        self.evict_silent(state, silent)
            || state.slots.first_to_go().is_some_and(|slot| self.displace(state, slot))
    }

    fn evict_silent(&self, state: &mut State, arrival: Option<Arrival>) -> bool {
        let left = arrival.and_then(|arrival| state.silent.leave(arrival));
        self.evict(state, left, Rejection::Silent)
    }

    fn displace(&self, state: &mut State, slot: OccupiedSlot) -> bool {
        let left = state.slots.leave(slot);
        state.export(&self.metrics);
        let is_optional = matches!(slot, OccupiedSlot::OptionalLink(_));
        self.evict(
            state,
            left,
            if is_optional { Rejection::OptionalLink } else { Rejection::Displaced },
        )
    }

    fn evict(
        &self,
        state: &mut State,
        left: Option<(Source, Arc<Connection>)>,
        why: Rejection,
    ) -> bool {
        let Some((source, connection)) = left else { return false };
        state.closing += 1;
        self.reject(source, &connection, &why);
        connection.send_command(SessionCommand::Evict);
        true
    }

    fn reject(&self, source: Source, connection: &Connection, why: &Rejection) {
        let player = connection.applicant().unwrap_or_else(|| Player::at(source));
        self.refusals.record(connection, player, why);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no task panics while holding it")
    }
}

/// Counts a connection as unpolled, until its session can read the bytes that have already arrived.
#[derive(Debug)]
pub(super) struct UnpolledGuard(Arc<Admission>);

impl Drop for UnpolledGuard {
    fn drop(&mut self) {
        self.0.state().unpolled -= 1;
        self.0.capacity_freed.notify_waiters();
    }
}

/// A connection's place under the limits, released on drop.
#[derive(Debug)]
pub(super) struct Permit {
    admission: Arc<Admission>,
    from: IpAddr,
    position: QueuePosition,
}

#[derive(Clone, Copy, Debug)]
enum QueuePosition {
    /// The connection has neither a session nor a pending request.
    Silent(Arrival),
    /// The connection has a session or a pending request, and so is in the table of slots.
    Slot(OccupiedSlot),
}

impl QueuePosition {
    fn is_in(self, state: &State) -> bool {
        match self {
            Self::Silent(arrival) => state.silent.has(arrival),
            Self::Slot(slot) => state.slots.has(slot),
        }
    }

    /// Gives up the position, unless the connection was evicted.
    fn leave(self, state: &mut State, metrics: &Metrics) -> Option<Arc<Connection>> {
        let left = match self {
            Self::Silent(arrival) => state.silent.leave(arrival),
            Self::Slot(slot) => {
                let left = state.slots.leave(slot);
                state.export(metrics);
                left
            }
        };
        left.map(|(_, connection)| connection)
    }
}

impl Permit {
    /// Returns the address that the connection comes from.
    pub(super) fn from(&self) -> IpAddr {
        self.from
    }

    /// Counts the connection under the client's address, which a proxy may have named. Call it
    /// before the first request, because the connection re-enters the silent queue.
    pub(super) fn set_source(&mut self, from: IpAddr) {
        self.from = from;
        self.mark_silent();
    }

    /// Takes a slot (the right to hold a session or a pending request), unless the connection
    /// already has a slot. Returns false if the connection was evicted, or if it is refused a slot
    /// and so stays in the silent queue.
    pub(super) fn take_slot(&mut self, applicant: Applicant) -> bool {
        let Self { admission, from, position } = self;
        let mut state = admission.state();
        if !position.is_in(&state) {
            return false;
        }
        let QueuePosition::Silent(arrival) = *position else { return true };
        let (source, connection) = state.silent.leave(arrival).expect("it is in that queue");
        debug_assert_eq!(source, Source::of(*from));
        let caps = admission.caps(&state, source.is_local());
        match state.slots.vacancy(source, applicant, &caps) {
            Vacancy::Free => {}
            Vacancy::InPlaceOf(slot) => _ = admission.displace(&mut state, slot),
            Vacancy::None => {
                let is_optional = applicant == Applicant::OptionalLink;
                let why = if is_optional { Rejection::OptionalLink } else { Rejection::Full };
                admission.reject(source, &connection, &why);
                *position = QueuePosition::Silent(state.silent.enter(source, connection));
                return false;
            }
        }
        *position = QueuePosition::Slot(state.slots.enter(source, applicant, connection));
        state.export(&admission.metrics);
        true
    }

    /// Records that the connection has no pending request: frees its slot, if any, and makes it the
    /// newest silent connection. Does nothing if the connection was evicted.
    pub(super) fn mark_silent(&mut self) {
        let mut state = self.admission.state();
        if let Some(connection) = self.position.leave(&mut state, &self.admission.metrics) {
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
        if self.position.leave(&mut state, &self.admission.metrics).is_none() {
            state.closing -= 1;
            // A session drops its connection before its permit, so the descriptor is free by now.
            self.admission.capacity_freed.notify_waiters();
        }
    }
}
