//! The grace of a member whose silence may be the service's fault (rule 29).
//!
//! Relayed links die with their instance, so after an outage the first nodes to return report
//! neighbours that are still reconnecting. Cutting a client off and ending its membership cannot be
//! undone, so both are postponed while the client is *excused*. The report still ends the link, and
//! the two are relinked as soon as the reported client is back.
//!
//! An excused client is never running, and its membership does not time out before its excuse ends.

use super::{members::REPORTED_GRACE_MS, settle::ABSENT_WINDOW_DIVISOR};
use crate::{
    base::ids::{InstanceId, SessionId, Timestamp},
    registry::{Policy, Profile, RecoveryProgress, Registry, Rules, Serial},
};

/// If a session closes within this time after resuming, the client is assumed to have given up
/// waiting for its WELCOME.
const HANDSHAKE_MS: u64 = 3_000;

impl Policy {
    /// Returns the length of the grace, 12 s by default. The resume grace (10 s) covers a client's
    /// longest backoff, and the remainder covers its handshake. By default, the grace ends three
    /// seconds before clients give up on messages that wait for a gap to close.
    pub(crate) fn grace_ms(&self) -> u64 {
        self.resume_grace_ms.saturating_add(2 * (self.gather_ms / ABSENT_WINDOW_DIVISOR))
    }
}

impl Registry {
    /// Begins a recovery because a new leader has taken over. The previous leader may have failed,
    /// along with other instances whose sessions still count as open.
    pub fn leader_changed(&mut self) {
        self.begin_recovery();
        self.settle();
        self.update_removal_orders();
        self.index.rank_changed();
    }

    /// Returns the end of a grace that begins now.
    pub(in crate::registry) fn grace_end(&self) -> Timestamp {
        self.now().plus_ms(self.policy().grace_ms())
    }

    /// Begins a *recovery*: a period in which an unanswered probe proves nothing. The client's
    /// instance may be dead and not yet declared dead, or the client may have left an instance that
    /// had no quorum.
    pub(in crate::registry) fn begin_recovery(&mut self) {
        if self.rules() < Rules::V6 {
            return;
        }
        let end = self.grace_end();
        self.dataset.meta.recovery_until = Some(end);
        if self.rules() >= Rules::V9 {
            self.dataset.meta.recovery = Some(RecoveryProgress { began: self.now(), returned: 0 });
        }
        for client in self.index.accounts.probed().collect::<Vec<_>>() {
            self.excuse(client, end);
        }
    }

    /// Returns whether the service has been failing or recovering at some time after `since`.
    pub(in crate::registry) fn was_disrupted_since(&self, since: Timestamp) -> bool {
        self.dataset.meta.recovery_until.is_some_and(|until| since < until)
    }

    pub(in crate::registry) fn excused_until(&self, client: Serial) -> Option<Timestamp> {
        self.account_of(client)?.grace.until()
    }

    pub(in crate::registry) fn is_excused(&self, client: Serial) -> bool {
        self.excused_until(client).is_some()
    }

    /// Keeps the position and the membership of a member that is not running, at least until `end`.
    pub(in crate::registry) fn excuse(&mut self, client: Serial, end: Timestamp) {
        if self.rules() >= Rules::V6 && self.is_present(client) && self.now() < end {
            self.extend_excuse(client, end);
        }
    }

    /// Extends a client's excuse, and the deadline of its membership, to at least `end`. The client
    /// need not be a member, because a restore ends memberships but keeps excuses.
    pub(in crate::registry) fn extend_excuse(&mut self, client: Serial, end: Timestamp) {
        self.edit_account(client, |account| {
            account.grace.excused_until = account.grace.excused_until.max(end);
            if let Some(membership) = &mut account.membership {
                membership.until = membership.until.map(|until| until.max(end));
            }
        });
        self.unsettle_client(client);
    }

    /// Gives a client time to answer the probe that it is about to get.
    pub(in crate::registry) fn excuse_probed(&mut self, client: Serial) {
        let end = self.now().plus_ms(self.policy().gather_ms / ABSENT_WINDOW_DIVISOR);
        self.excuse(client, self.dataset.meta.recovery_until.map_or(end, |until| until.max(end)));
    }

    /// Returns the members that have yet to answer a probe through this instance.
    pub(crate) fn probed_at(&self, instance: InstanceId) -> impl Iterator<Item = Serial> {
        self.index.accounts.probed().filter(move |client| {
            self.is_present(*client)
                && self.session_of(*client).is_some_and(|session| session.instance == instance)
        })
    }

    /// Gives the probed members of an unresponsive instance more time to answer. Their probes would
    /// otherwise time out before the instance is presumed dead, and the recovery that begins then
    /// would come too late for them.
    pub(in crate::registry) fn excuse_probed_at(&mut self, instance: InstanceId) {
        for client in self.probed_at(instance).collect::<Vec<_>>() {
            self.excuse(client, self.now().plus_ms(REPORTED_GRACE_MS));
        }
    }

    /// Records that a client has resumed on a new session, so that it is excused if it aborts the
    /// handshake. A restarted program gets no such excuse, because it had no earlier session that
    /// the service could have lost.
    pub(in crate::registry) fn begin_handshake(
        &mut self,
        client: Serial,
        old: &Profile,
        new: &Profile,
    ) {
        if self.rules() >= Rules::V6 {
            let until = old.is_same_program(new).then(|| self.now().plus_ms(HANDSHAKE_MS));
            self.edit_account(client, |account| {
                account.grace.handshake_until = until.unwrap_or_default()
            });
        }
    }

    pub(in crate::registry) fn end_handshake(&mut self, session: SessionId) {
        if let Some(client) = self.index.accounts.at(session) {
            self.edit_account(client, |it| it.grace.handshake_until = Timestamp::default());
        }
        self.set_may_ask_again(session, false);
    }

    /// Excuses a client that is closing its session because a slow service has not welcomed it.
    pub(in crate::registry) fn excuse_aborted_handshake(&mut self, client: Serial) {
        if self.account_of(client).is_some_and(|it| self.now() < it.grace.handshake_until) {
            self.excuse(client, self.grace_end());
        }
    }

    pub(in crate::registry) fn end_excuse(&mut self, client: Serial) {
        if self.is_excused(client) {
            self.edit_account(client, |account| account.grace.excused_until = Timestamp::default());
            self.unsettle_client(client);
        }
    }
}
