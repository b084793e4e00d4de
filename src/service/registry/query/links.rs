//! Looks up the encrypted links of a client, for an instance that acts on its own replica without a
//! log entry. The replica may be stale, so the results must not be used to change what the client
//! knows about its chain.

use crate::{
    base::ids::{Part, SessionId},
    registry::{Account, Registry, Serial, SignIn},
};

/// The number of a link, and its two clients: the requester and then its partner.
pub(crate) type NumberedLink = (Serial, [Serial; 2]);

impl Registry {
    /// Returns the encrypted link on one side of a session's client.
    pub(crate) fn encrypted_link_at(&self, session: SessionId, part: Part) -> Option<NumberedLink> {
        self.encrypted_link(self.account_at(session)?, part)
    }

    /// Like [`Self::encrypted_link_at`], for the client that a CONNECT would resume. Returns `None`
    /// if the CONNECT's token or `seq` would be refused.
    pub(crate) fn encrypted_link_to_resume(
        &self,
        request: &SignIn,
        part: Part,
    ) -> Option<NumberedLink> {
        let account = self.account_of(self.index.accounts.with(&request.secret)?)?;
        let has_user = self.user_of(account.client).is_some();
        // The CONNECT's own keys come later, with its IDENTIFY.
        let keys = account.keys.as_deref().copied();
        // A full chain does not end the links of its members, so it is no reason to refuse here.
        let is_admitted = self.policy_refusal(request, keys, true, has_user).is_none()
            && request.seq > account.seq;
        self.encrypted_link(account, part).filter(|_| is_admitted)
    }

    fn encrypted_link(&self, account: &Account, part: Part) -> Option<NumberedLink> {
        let transport = self.link_transport(account.client, part)?;
        let clients = [account.client, self.linked_with(account.client, part)?];
        transport.is_encrypted.then_some((account.word(part).link, clients))
    }
}
