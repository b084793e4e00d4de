//! Binds keys to a client, and requests a certificate for them in its WELCOME (rule 32). The
//! registry only supplies the certificate's contents; the instance signs it.

use crate::{
    base::ids::ChainName,
    registry::{
        BoundKeys, Certification, DepartureCause, LinkedBy, Notification, Registry, Serial,
    },
};

impl Registry {
    /// Replaces the keys of a client that resumes, and returns whether it is a restarted program.
    ///
    /// A client that had different keys has restarted. Its membership ends, so that every member
    /// list gets the new key. A client that had no keys keeps its membership, because it may be the
    /// same process, which could not bind its keys before the cluster's upgrade.
    pub(in crate::registry) fn rebind_keys(
        &mut self,
        client: Serial,
        new: Option<BoundKeys>,
    ) -> bool {
        let old = self.account_of(client).and_then(|account| account.keys.as_deref().copied());
        if old == new {
            return false;
        }
        let has_restarted = self.account_of(client).is_some_and(|it| it.is_restarted_by(new));
        if has_restarted {
            self.end_membership(client, DepartureCause::Restarted);
        }
        self.edit_account(client, |account| account.keys = new.map(Box::new));
        self.announce_update(client);
        has_restarted
    }

    /// Supplies the key of a partner that a join has brought, for which the client seals parcels.
    pub(in crate::registry) fn note_introduced_key(&mut self, news: &Notification) {
        if let Notification::Partner(update) = news
            && let (LinkedBy::Join, Some((partner, _))) = (update.by, &update.peer)
            && let Some(bound) = self.account_of(*partner).and_then(|it| it.keys.as_deref())
        {
            let key = bound.keys.signing;
            self.applied.introduced_keys.insert(*partner, key);
        }
    }

    /// Requests a certificate for the next effect, which must be the client's WELCOME.
    pub(in crate::registry) fn certify(&mut self, client: Serial, chain: &ChainName) {
        let Some(issuer) = self.issuer() else { return };
        let Some(bound) = self.account_of(client).and_then(|it| it.keys.as_deref()) else { return };
        self.applied.certifications.push(Certification {
            effect: self.applied.effects.len(),
            issuer,
            keys: bound.keys,
            at: self.now(),
            is_strict: self.is_strict(chain),
            has_grace: bound.grace_ms > 0,
        });
    }
}
