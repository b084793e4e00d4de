//! Probes: evidence of whether a reported protocol 2 client is running (rule 23).
//!
//! A frozen process keeps its TCP connection, so a session alone proves nothing. A client that
//! answers probes therefore stops asking when it is reported, and asks again when it has answered.
//! Meanwhile it is silent, and the ordinary rules link its neighbours past it. No timeout is
//! needed, and the session stays open for the moment that the client wakes up.

use crate::{
    base::ids::{Part, SessionId},
    registry::{PendingRef, ProbeState, Registry, Serial},
};

impl Registry {
    fn probe_of(&self, client: Serial) -> ProbeState {
        self.account_of(client).map(|account| account.probe).unwrap_or_default()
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
        // Otherwise a frozen tip would be handed to every client that joins or returns.
        for part in [Part::Tail, Part::Head] {
            if !self.conclude_offer_of(PendingRef::Side(client, part)) {
                self.cancel_request(client, part);
            }
        }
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
