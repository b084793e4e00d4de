//! Binds keys to a client, and has its WELCOME certify them (rule 32).

use crate::{
    base::ids::ChainName,
    registry::{BoundKeys, Certification, DepartureReason, Registry, Serial},
};

impl Registry {
    /// Replaces the keys of a client that resumes. One that had others is a restarted program, and
    /// its membership ends, so that every member list gets the new key. One that had none may only
    /// have waited for the cluster's upgrade. Returns whether it has restarted.
    pub(in crate::registry) fn rebind_keys(
        &mut self,
        client: Serial,
        new: Option<BoundKeys>,
    ) -> bool {
        let old = self.account_of(client).and_then(|account| account.keys.as_deref().copied());
        if old == new {
            return false;
        }
        // A process that has joined before the cluster's upgrade gets its grace when it resumes.
        let identity = |bound: Option<BoundKeys>| bound.map(|it| it.with_grace_ms(0));
        let has_restarted = old.is_some() && identity(old) != identity(new);
        if has_restarted {
            self.end_membership(client, DepartureReason::Restarted);
        }
        self.edit_account(client, |account| account.keys = new.map(Box::new));
        self.announce_update(client);
        has_restarted
    }

    /// Has the next effect, which is a client's WELCOME, carry its certificate.
    pub(in crate::registry) fn certify(&mut self, client: Serial, chain: &ChainName) {
        let Some(issuer) = self.issuer() else { return };
        let Some(bound) = self.account_of(client).and_then(|it| it.keys.as_deref()) else { return };
        self.certifications.push(Certification {
            effect: self.applied.effects.len(),
            issuer,
            keys: bound.keys,
            at: self.now(),
            is_strict: self.is_strict(chain),
            has_grace: bound.grace_ms > 0,
        });
    }
}
