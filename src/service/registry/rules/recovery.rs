//! Extends a recovery while the service is behind (rule 39).
//!
//! The grace of rule 29 assumes that a member is served as soon as it reconnects. After a large
//! outage that is false: 100,000 TLS handshakes take minutes. So an instance reports when it is
//! behind with its handshakes, and the registry then waits longer for the members that have no
//! session.
//!
//! Waiting has a price, because a dead member keeps its place and its host role meanwhile. An
//! extension therefore needs two independent signs. An instance must be behind, which a trickle of
//! returning members does not cause. And members from before the failure must be returning, which
//! a flood of connections does not cause.

use super::members::FAILOVER_GRACE_MS;
use crate::{
    base::ids::{InstanceId, Timestamp},
    registry::{Registry, SecretHash, Serial},
};

/// The time that each returning member adds to a recovery. So a recovery runs out when fewer than
/// ten members return in a second, which is far below the capacity of any working instance.
const CREDIT_PER_RETURN_MS: u64 = 100;

/// No recovery is extended beyond this time after the failure. It is below the default retention,
/// which is how long a member may resume with an expired access token (rule 33).
const RECOVERY_MAX_MS: u64 = 5 * 60 * 1000;

impl Registry {
    /// Counts a member that resumes for the first time since the latest failure. Resuming refreshes
    /// the client, so a member that reconnects again and again counts only once.
    pub(in crate::registry) fn count_return(&mut self, client: Serial) {
        let refreshed =
            self.client(client).filter(|_| self.is_present(client)).map(|it| it.refreshed);
        if let Some(recovery) = &mut self.dataset.meta.recovery
            && refreshed.is_some_and(|refreshed| refreshed <= recovery.began)
        {
            recovery.returned += 1;
        }
    }

    /// Handles an instance's report that it is behind.
    pub(in crate::registry) fn extend_recovery(&mut self) {
        let Some(end) = self.extended_recovery_end(self.now()) else { return };
        self.dataset.meta.recovery_until = Some(end);
        if let Some(recovery) = &mut self.dataset.meta.recovery {
            recovery.returned = 0;
        }
        // An existing excuse is renewed when it expires within the recovery. Leaving it until then
        // writes each awaited member's record once per grace, instead of once per report.
        for client in self.index.accounts.awaited_without_excuse().collect::<Vec<_>>() {
            self.excuse(client, end);
        }
    }

    /// Excuses a member whose session ends during an extended recovery. It may have given up on a
    /// slow instance, and has to get through the same rush as the members that are still awaited.
    pub(in crate::registry) fn excuse_in_extended_recovery(&mut self, client: Serial) {
        if let Some(end) = self.dataset.meta.recovery_until
            && self.recovery_extension_ms() > 0
        {
            self.excuse(client, end);
        }
    }

    /// Gives a member another grace, because a full instance has turned it away. The member is
    /// alive, but may back off for ten seconds before it tries an instance that has room.
    pub(in crate::registry) fn excuse_turned_away(&mut self, secret: &SecretHash) {
        if let Some((client, end)) = self.excuse_if_turned_away(secret, self.now()) {
            self.excuse(client, end);
        }
    }

    /// If the member with this secret has no session, returns it and the end of the excuse that it
    /// would get for being turned away at `now`.
    pub(crate) fn excuse_if_turned_away(
        &self,
        secret: &SecretHash,
        now: Timestamp,
    ) -> Option<(Serial, Timestamp)> {
        let client = self.index.accounts.with(secret)?;
        let latest = self.dataset.meta.recovery?.began.plus_ms(RECOVERY_MAX_MS);
        let end = now.plus_ms(self.policy().grace_ms()).min(latest);
        let is_awaited = self.is_present(client) && self.session_of(client).is_none();
        (is_awaited && now < end).then_some((client, end))
    }

    /// Returns the end that a report at `now` would give the recovery, if that is an extension.
    pub(crate) fn extended_recovery_end(&self, now: Timestamp) -> Option<Timestamp> {
        let recovery = self.dataset.meta.recovery.filter(|_| self.is_recovering(now))?;
        let current_end = self.dataset.meta.recovery_until?.max(now);
        let earned = current_end.plus_ms(recovery.returned.saturating_mul(CREDIT_PER_RETURN_MS));
        // A client that is turned away now retries within one grace, so a longer extension is not
        // needed.
        let needed = now.plus_ms(self.policy().grace_ms());
        let end = earned.min(needed).min(recovery.began.plus_ms(RECOVERY_MAX_MS));
        (end > current_end).then_some(end)
    }

    /// Returns whether members may still be returning from the latest failure. The clients of a
    /// frozen instance notice it late, so their rush can begin after the grace has ended.
    pub(crate) fn is_recovering(&self, now: Timestamp) -> bool {
        let meta = &self.dataset.meta;
        let noticed_by = meta.recovery.map(|recovery| recovery.began.plus_ms(FAILOVER_GRACE_MS));
        Some(now) < meta.recovery_until.max(noticed_by)
    }

    /// Returns for how long the latest recovery was extended beyond its grace.
    pub(crate) fn recovery_extension_ms(&self) -> u64 {
        let meta = &self.dataset.meta;
        meta.recovery.zip(meta.recovery_until).map_or_default(|(recovery, end)| {
            end.ms_since(recovery.began).saturating_sub(self.policy().grace_ms())
        })
    }

    /// Returns the number of members that have no session, and may still resume.
    pub(crate) fn awaited_members(&self) -> u64 {
        self.index.accounts.awaited()
    }

    /// Returns the number of protocol 2 clients that have their session at an instance.
    pub(crate) fn session_count(&self, instance: InstanceId) -> u64 {
        self.index.accounts.session_count(instance)
    }

    /// Returns the client with this secret if it is a member, or has lost its session to a failure
    /// of the service. The second case covers a restore, which ends all memberships.
    pub(crate) fn returning_client(&self, secret: &SecretHash) -> Option<Serial> {
        self.index.accounts.with(secret).filter(|client| {
            self.account_of(*client).is_some_and(|it| it.membership.is_some())
                || self.client(*client).is_some_and(|it| !self.is_current_incarnation(it.session))
        })
    }
}
