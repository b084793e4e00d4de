//! Decides whom an access token, a ban or a closed room lets in (rules 33 and 34).

use std::sync::Arc;

use crate::{
    base::ids::ChainName,
    registry::{
        DepartureReason, Refusal, Registry, RoomNotice, SecretHash, Serial, SignIn, TokenAccess,
    },
};

impl TokenAccess {
    pub(super) fn user(&self) -> Option<&Arc<str>> {
        match self {
            Self::Granted { user, .. } => Some(user),
            Self::ResumeOnly => None,
        }
    }
}

impl Registry {
    /// Returns whether a secret may resume without a valid access token: its client is known, and
    /// was there within the retention.
    pub(crate) fn may_resume(&self, secret: &SecretHash) -> bool {
        let Some(client) = self.index.accounts.with(secret) else { return false };
        let is_recent = |refreshed| self.now().ms_since(refreshed) < self.policy().retention_ms;
        self.session_of(client).is_some()
            || self.is_vouched_for(client)
            || self.client(client).is_some_and(|it| is_recent(it.refreshed.min(self.now())))
    }

    pub(crate) fn user_of(&self, client: Serial) -> Option<&Arc<str>> {
        self.attributes_of(client)?.user.as_ref()
    }

    /// Returns why the room or the lack of a token keeps a client out, if it does.
    pub(super) fn room_bars(
        &self,
        request: &SignIn,
        known: Option<Serial>,
        access: Option<&TokenAccess>,
    ) -> Option<RoomNotice> {
        let user = access.and_then(TokenAccess::user);
        let had_user = known.and_then(|client| self.user_of(client));
        let lacks_token = user.is_none() && (access.is_some() || had_user.is_some());
        if lacks_token && !self.may_resume(&request.secret) {
            return Some(RoomNotice::TokenRequired);
        }
        // A host that removes another client of its own user stays.
        let new_user = user.filter(|_| user != had_user);
        let mut removals = self.room(&request.chain)?.removals.iter().rev();
        let ban = removals.find(|it| {
            let is_same =
                it.secret == request.secret || new_user.is_some() && it.user.as_ref() == user;
            is_same && self.now() < it.banned_until
        });
        let is_closed = known.is_none() && self.is_closed(&request.chain);
        ban.map(|ban| self.expulsion_notice(ban)).or(is_closed.then_some(RoomNotice::Closed))
    }

    /// A room without a member is open, because nobody could open it.
    pub(super) fn is_closed(&self, chain: &ChainName) -> bool {
        self.room(chain).is_some_and(|room| room.is_closed) && self.member_count(chain) > 0
    }

    /// Returns the refusal for a newcomer whose token's size the chain has reached.
    pub(super) fn size_bars(&self, chain: &ChainName, access: &TokenAccess) -> Option<Refusal> {
        let TokenAccess::Granted { size: Some(size), .. } = access else { return None };
        (self.member_count(chain) >= *size).then_some(Refusal::ChainFull)
    }

    fn member_count(&self, chain: &ChainName) -> u64 {
        self.chain(chain).map_or(0, |known| known.ranks.len())
    }

    /// Follows a client that has just been added: if it has found the room closed, it is open now.
    pub(super) fn open_room_for(&mut self, client: Serial, chain: &ChainName) {
        self.update_room_retention(chain);
        if self.room(chain).is_some_and(|room| room.is_closed) {
            self.edit_room(client, |room| room.is_closed = false);
        }
    }

    /// Updates the attributes of a client that resumes. With another user it is a restarted
    /// program, and such a one has the data of its CONNECT again.
    pub(super) fn resume_attributes(
        &mut self,
        client: Serial,
        user: Option<&Arc<str>>,
        is_restarted: bool,
    ) {
        let is_other = self.user_of(client).zip(user).is_some_and(|(old, new)| old != new);
        if is_other {
            self.end_membership(client, DepartureReason::Restarted);
        }
        self.edit_attributes(client, |attributes| {
            attributes.user = user.cloned().or(attributes.user.take());
            attributes.data.take_if(|_| is_restarted || is_other);
        });
    }
}
