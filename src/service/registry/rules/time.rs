//! Advances log time and expires deadlines, and detaches the sessions of an instance that starts a
//! new incarnation.
//!
//! Log time never goes back. Each deadline is processed at its own time and settled before the next
//! deadline, so the result does not depend on how often the leader proposes a tick.

use super::members::FAILOVER_GRACE_MS;
use crate::{
    base::ids::{Incarnation, InstanceId, Part, SessionId, Timestamp},
    registry::{
        Asked, ConnectionState, DepartureCause, Ended, EventKind, Forgotten, PendingRef, Record,
        Registry, RegistryEvent, Request, Room, Serial, index::timers::Timer,
    },
};

/// The most times in a row that the same deadline may be due; debug builds assert this. A few
/// repeats are normal, because a deadline can stand for several things, such as a client's two
/// requests. A deadline that never went away would hang every instance that applies the entry.
const REPEATS_MAX: u32 = 100;

impl Registry {
    /// Advances log time to `at`, and processes every deadline up to then, in order.
    pub(in crate::registry) fn advance(&mut self, at: Timestamp) {
        let now = self.now().max(at);
        let (mut last, mut repeats) = (None, 0);
        while let Some(due @ (deadline, timer)) = self.next_due(now) {
            repeats = if last.replace(due) == Some(due) { repeats + 1 } else { 0 };
            debug_assert!(repeats < REPEATS_MAX, "a deadline that is carried out goes: {due:?}");
            if deadline > self.now() {
                self.dataset.meta.now = deadline;
                self.unsettle_due_heads();
            }
            // Requests that become free at this time (rule 11) do so before any other deadline of
            // the same time is processed.
            let free = self.index.timers.at(deadline, Timer::Free(crate::registry::index::LOWEST));
            for timer in free.collect::<Vec<_>>() {
                if let Timer::Free(ask) = timer {
                    self.expire_id_window(ask);
                }
            }
            match timer {
                Timer::Ask(ask) => self.expire_request(ask),
                Timer::Forget(serial) => self.expire_record(serial),
                Timer::Gather(left) => self.expire_head_window(left),
                Timer::Front(tail) => self.expire_tail_window(tail),
                // Handled by the loop above.
                Timer::Free(_) => {}
            }
            self.settle();
            self.extend_feed();
        }
        self.dataset.meta.now = now;
        self.expire_restore_recovery();
    }

    /// Marks the heads whose window or hold-down ends now as unsettled. A hold-down is over as soon
    /// as the clock reaches its end. If the two sockets were not linked until their own deadline's
    /// turn, another deadline of the same time could first tell them that their partner is lost.
    fn unsettle_due_heads(&mut self) {
        if !self.rules().settles_at_deadlines() {
            return;
        }
        let due = self.index.timers.at(self.now(), Timer::Gather(Serial(0)));
        for timer in due.collect::<Vec<_>>() {
            if let Timer::Gather(left) = timer {
                self.unsettle_client(left);
            }
        }
    }

    /// A pending request times out. A client has one deadline for both of its requests.
    fn expire_request(&mut self, at: PendingRef) {
        let at = match at {
            PendingRef::Side(serial, _) => {
                let asks = [Part::Tail, Part::Head].map(|part| PendingRef::Side(serial, part));
                let until = |at: &PendingRef| {
                    self.pending_request(*at).map_or(Timestamp(u64::MAX), |ask| ask.until)
                };
                asks.into_iter().min_by_key(until).unwrap_or(at)
            }
            PendingRef::Caller(_) => at,
        };
        let Some(ask) = self.pending_request(at) else { return };
        let why = match (&ask.line, &ask.request) {
            // The instance is still running, so it would have reported an acknowledgement. The
            // client has therefore not accepted the offer.
            (ConnectionState::Offered(_), _) if self.is_current_incarnation(ask.session) => {
                Ended::HungUp
            }
            (_, Request::Connect) => Ended::Expired(Asked::Connect),
            (_, Request::Reconnect(_)) => Ended::Expired(Asked::Reconnect),
        };
        self.end_request_and_release(at, why);
    }

    /// Returns whether a session belongs to the current incarnation of its instance.
    pub(in crate::registry) fn is_current_incarnation(&self, session: SessionId) -> bool {
        self.incarnation(session.instance) <= session.incarnation
    }

    /// Handles the expiry deadline of a record. A client that is evidently alive is refreshed
    /// instead of removed.
    fn expire_record(&mut self, serial: Serial) {
        if self.rules().settles_at_deadlines() {
            // A gap's window may count from a client's last refresh (rule 9). A replica that loads
            // a dataset computes the window anew, so a running replica must do so too.
            self.unsettle_client(serial);
        }
        if let Some(session) = self.session_of(serial) {
            // An open session shows that the client is alive.
            return self.mark_active(serial, session);
        }
        if self.is_vouched_for(serial) {
            let now = self.now();
            return self.edit_client(serial, |client| client.refreshed = now);
        }
        let (about, what) = match self.dataset.records.get(serial) {
            Some(Record::Client(client)) => {
                let about = client.sockets();
                self.forget_client(serial, DepartureCause::Expired, None);
                (about, Forgotten::Client)
            }
            Some(Record::Answer(answer)) => ([Some(answer.socket), None], Forgotten::Answer),
            Some(Record::Peer(_)) => ([None, None], Forgotten::Peer),
            Some(Record::Account(account)) => return self.time_out_member(account.client),
            Some(Record::Room(room)) => return self.expire_in_room(Room::clone(room)),
            Some(Record::Replaced(_)) => return drop(self.remove(serial)),
            // These records have no expiry deadline.
            Some(
                Record::Attributes(_)
                | Record::Caller(_)
                | Record::Farewells(_)
                | Record::Section(_)
                | Record::Terms(_),
            )
            | None => return,
        };
        self.remove(serial);
        self.note(RegistryEvent { about, session: None, what: EventKind::Forgotten(what) });
    }

    /// Starts a new incarnation of an instance, which ends the sessions of its earlier
    /// incarnations. Their requests and memberships are kept for a while, so that the clients can
    /// resume (rules 17, 28 and 29).
    pub(in crate::registry) fn start(&mut self, instance: InstanceId, incarnation: Incarnation) {
        let known = self.dataset.meta.instances.entry(instance).or_default();
        if incarnation <= known.incarnation {
            return;
        }
        let previous_incarnation = std::mem::replace(&mut known.incarnation, incarnation);
        known.batches_through = 0;
        let first = SessionId { instance, incarnation: Incarnation(0), connection: 0 };
        let asks: Vec<_> = self
            .index
            .sessions
            .from((first, crate::registry::index::LOWEST))
            .take_while(|(session, _)| session.instance == instance)
            .filter(|(session, _)| session.incarnation < incarnation)
            .map(|(_, ask)| ask)
            .collect();
        for ask in asks {
            self.detach(ask);
        }
        // An instance's first start is not a failure.
        if previous_incarnation > Incarnation(0) {
            self.begin_recovery();
        }
        let gone = self.index.accounts.sessions_of(instance, previous_incarnation);
        for (session, client) in gone.collect::<Vec<_>>() {
            self.set_may_ask_again(session, false);
            self.end_session(client, session);
            self.excuse(client, self.grace_end());
            self.limit_membership(client, FAILOVER_GRACE_MS);
        }
    }
}
