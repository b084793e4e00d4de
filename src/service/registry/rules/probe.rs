//! Probes: evidence of whether a reported protocol 2 client is running (rule 23).
//!
//! A frozen process keeps its TCP connection, so a session alone proves nothing. When a client that
//! supports probes is reported, its pending requests are therefore cancelled until it answers the
//! probe. Meanwhile it is silent, and the ordinary rules link its neighbours past it. A probe needs
//! no timeout, and the session stays open in case the client wakes up.
//!
//! Clients that fall silent together do not report each other, so probes spread along the links of
//! a client that does not answer (rule 30).

use std::iter::successors;

use crate::{
    base::ids::{Part, SessionId},
    registry::{PendingRef, ProbeState, Registry, Rules, Serial},
};

/// A round of probes reaches this many clients for each consecutive client that is already known to
/// be silent, up to 32 × 32 = 1,024. So a long silent stretch takes few rounds, and a short stretch
/// wakes few clients.
const REACH: usize = 32;

/// A client that was active this recently is running, and reports its neighbours by itself.
const ACTIVE_WITHIN_MS: u64 = 2_000;

impl Registry {
    fn probe_of(&self, client: Serial) -> ProbeState {
        self.account_of(client).map_or_default(|account| account.probe)
    }

    pub(in crate::registry) fn accept_probes(&mut self, session: SessionId) {
        if let Some(client) = self.index.accounts.at(session)
            && self.probe_of(client) == ProbeState::Unsupported
        {
            self.edit_account(client, |account| account.probe = ProbeState::Idle);
        }
    }

    /// Suspends the pending requests of a client that was just reported. The probe itself is sent
    /// with the update about the lost link.
    pub(in crate::registry) fn begin_probe(&mut self, client: Serial) {
        if self.probe_of(client) != ProbeState::Idle {
            return;
        }
        self.edit_account(client, |account| account.probe = ProbeState::Pending);
        self.excuse_probed(client);
        // Otherwise a frozen tip would be handed to every client that joins or returns.
        for part in [Part::Tail, Part::Head] {
            if !self.conclude_offer_of(PendingRef::Side(client, part)) {
                self.cancel_request(client, part);
            }
        }
    }

    /// Rule 30: probes the clients that are still linked with an unresponsive client. If they were
    /// running, they would have reported it by now.
    pub(in crate::registry) fn probe_beyond(&mut self, client: Serial) {
        // A client may be gone without being reported, because its only neighbour may have fallen
        // silent too.
        let is_gone = || {
            self.rules().sees_unreported_absences() && !self.is_present(client)
                || self.client(client).is_some_and(|it| it.is_reported())
        };
        let is_silent = self.account_of(client).is_some_and(|account| {
            account.probe == ProbeState::Pending || account.session.is_none() && is_gone()
        });
        if self.rules() < Rules::V6 || !is_silent {
            return;
        }
        let suspects = [Part::Tail, Part::Head].map(|part| self.suspects(client, part));
        for suspect in suspects.into_iter().flatten() {
            self.begin_probe(suspect);
            self.limit_reported_membership(suspect);
            // A probe is sent with an update. This client has lost no link and so has no new
            // update; resend its current state instead.
            if self.session_of(suspect).is_some() {
                self.index.accounts.repeat(suspect);
            }
        }
    }

    /// Returns the clients to probe on one side of the unresponsive client `silent`.
    fn suspects(&self, silent: Serial, part: Part) -> Vec<Serial> {
        let along = |part| successors(Some(silent), move |at| self.linked_with(*at, part)).skip(1);
        let is_probed = |client: &Serial| self.probe_of(*client) == ProbeState::Pending;
        let is_active = |client: &Serial| {
            let until = self.client(*client).map(|it| it.refreshed.plus_ms(ACTIVE_WITHIN_MS));
            self.session_of(*client).is_some() && until > Some(self.now())
        };
        let stretch = 1 + along(part.opposite()).take(REACH - 1).take_while(is_probed).count();
        let unknown = along(part).take_while(|it| !is_probed(it) && !is_active(it));
        let is_suspect = |it: &Serial| {
            self.probe_of(*it) == ProbeState::Idle
                || self.rules().suspects_sessionless_members()
                    && self.is_present(*it)
                    && self.session_of(*it).is_none()
        };
        unknown.take(stretch * REACH).filter(is_suspect).collect()
    }

    /// Resumes the requests of a client that has answered its probe.
    pub(in crate::registry) fn end_probe(&mut self, client: Serial, session: SessionId) {
        if self.probe_of(client) != ProbeState::Pending {
            return;
        }
        self.edit_account(client, |account| account.probe = ProbeState::Idle);
        self.confirm_membership(client);
        self.mark_active(client, session);
        for part in [Part::Tail, Part::Head] {
            if self.partner(client, part).is_none() {
                self.index.accounts.mark_dirty(client, part);
            }
        }
    }
}
