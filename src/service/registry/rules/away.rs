//! The grace that a node asks for (rule 41).
//!
//! When the membership of such a node would time out, the node becomes *away* instead. It keeps its
//! rank, and with that its place in the list, its seat and the host role. The rules about links and
//! presence treat it like any absent client, so the chain closes around it and no sender waits.
//!
//! This differs from the grace of rule 29, which the service grants after a failure of its own, and
//! which also keeps a client's position in the chain.

use std::iter::successors;

use crate::{
    base::ids::{Part, Timestamp},
    registry::{Absence, Account, DepartureCause, Notification, Registry, Serial},
};

/// How many clients beyond a reported client are told to check their links.
const ALERTED_MAX: usize = 32;

impl Registry {
    /// Returns the number of members that are away, over all chains.
    pub(crate) fn away_members(&self) -> u64 {
        self.index.accounts.away()
    }

    /// Handles a member that has not shown in time that it is running.
    pub(super) fn begin_absence(&mut self, client: Serial) {
        match self.account_of(client).and_then(Account::own_grace_ms) {
            Some(grace_ms) => {
                self.keep_away_until(client, self.now().plus_ms(grace_ms.into()));
                self.announce_update(client);
            }
            None => self.end_absent_membership(client),
        }
    }

    /// Ends the membership of a client whose grace is over. During a recovery, the client may be
    /// running and still backing off from the failed service, so it stays away until the recovery
    /// ends.
    pub(super) fn time_out_away_member(&mut self, client: Serial) {
        match self.dataset.meta.recovery_until.filter(|end| self.now() < *end) {
            Some(end) => self.keep_away_until(client, end),
            None => self.end_absent_membership(client),
        }
    }

    fn end_absent_membership(&mut self, client: Serial) {
        let how = if self.session_of(client).is_some() {
            Absence::Unresponsive
        } else if self.client(client).is_some_and(|it| self.is_current_incarnation(it.session)) {
            Absence::Disconnected
        } else {
            Absence::InstanceGone
        };
        let grace_ms = self.account_of(client).and_then(Account::own_grace_ms).unwrap_or_default();
        self.end_membership(client, DepartureCause::Absent { how, grace_ms });
    }

    fn keep_away_until(&mut self, client: Serial, end: Timestamp) {
        self.edit_account(client, |account| {
            if let Some(membership) = &mut account.membership {
                membership.is_away = true;
                membership.until = Some(end);
            }
        });
    }

    /// Tells the clients with a grace beyond a reported client that the link at its `part` has
    /// failed, so that they check their own links. A gap closes only when both of its ends have
    /// reported. Without this alert the far end would be slow to report, because it may check an
    /// idle link only rarely.
    pub(super) fn alert_beyond(&mut self, reported: Serial, part: Part) {
        let Some(link) = self.account_of(reported).map(|it| it.word(part).link) else { return };
        let beyond = successors(Some(reported), |at| self.linked_with(*at, part.opposite()));
        let accounts = beyond.skip(1).take(ALERTED_MAX).filter_map(|it| self.account_of(it));
        for session in Vec::from_iter(accounts.filter_map(|it| it.own_grace_ms().and(it.session))) {
            self.send_notification(session, Notification::Suspect { part, link });
        }
    }
}
