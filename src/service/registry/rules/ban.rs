//! Stores the bans of a room, and checks a CONNECT against them (rules 34 and 38).
//!
//! A ban is never evicted, so a ban that does not fit is refused. Each [`Authority`] has a limit of
//! its own, because otherwise a host could leave no space for an operator's ban.

use std::sync::Arc;

use crate::{
    base::{
        ids::{ChainName, Source},
        limits::BANS_MAX,
        room::RoomError,
    },
    registry::{Authority, Ban, BanTarget, Grants, Registry, RoomNotice, Serial, SignIn},
};

impl Authority {
    /// Returns the notice that tells a client of its removal, or of the rest of its ban.
    pub(super) fn notice(self, reason: &str, ban_ms: u64) -> RoomNotice {
        let reason = reason.to_owned();
        match self {
            Self::Moderator => RoomNotice::ExpelledByModerator { reason, ban_ms },
            Self::BackEnd | Self::Operator => {
                RoomNotice::Expelled { reason, is_by_operator: true, ban_ms }
            }
            Self::Host => RoomNotice::Expelled { reason, is_by_operator: false, ban_ms },
        }
    }
}

impl Registry {
    /// Returns whether a ban needs a new entry in its room, rather than extending an earlier ban.
    ///
    /// # Errors
    /// If it does, and its authority has reached the limit.
    pub(super) fn is_new_ban(&self, chain: &ChainName, ban: &Ban) -> Result<bool, RoomError> {
        let bans = self.room(chain).into_iter().flat_map(|room| &room.bans);
        let mut own = bans.filter(|it| it.by == ban.by);
        let is_full = own.clone().count() >= BANS_MAX;
        let is_new = own.all(|it| it.target != ban.target);
        if is_new && is_full { Err(RoomError::Full) } else { Ok(is_new) }
    }

    /// Stores a ban. It replaces an earlier ban of the same target by the same authority, but does
    /// not shorten it.
    pub(super) fn store_ban(&mut self, chain: &ChainName, source: Source, mut ban: Ban) {
        self.edit_room(chain, source, |room| {
            let is_same = |it: &Ban| it.by == ban.by && it.target == ban.target;
            if let Some(at) = room.bans.iter().position(is_same) {
                ban.until = ban.until.max(room.bans.remove(at).until);
            }
            room.bans.push(ban);
        });
    }

    /// Returns the notice that refuses a CONNECT because of a ban. `known` is the secret's client
    /// in this room, and `holder` has the claims of a valid access token.
    pub(super) fn ban_refusal(
        &self,
        request: &SignIn,
        known: Option<Serial>,
        holder: Option<(&Arc<str>, Grants)>,
    ) -> Option<RoomNotice> {
        let (room, now) = (self.room(&request.chain)?, self.now());
        let user = holder.map(|(user, _)| user);
        let outranks_host = holder.is_some_and(|(_, grants)| self.outranks_host(grants));
        // A user's ban does not apply to a client that already has that user. So a host can remove
        // another client of its own user and still resume.
        let new_user = user.filter(|_| user != known.and_then(|client| self.user_of(client)));
        let applies = |by, banned_secret, banned_user: Option<&Arc<str>>| {
            let is_by_host = by == Authority::Host;
            // A host's ban does not apply to a secret that has been admitted again since.
            let has_secret =
                banned_secret == Some(request.secret) && !(is_by_host && known.is_some());
            let has_user = new_user.is_some() && banned_user == new_user;
            (has_secret || has_user) && !(is_by_host && outranks_host)
        };
        let ban = room.bans.iter().find(|it| match &it.target {
            BanTarget::User(banned) => applies(it.by, None, Some(banned)),
            BanTarget::Client(_) => applies(it.by, it.secret, None),
        });
        if let Some(ban) = ban {
            return Some(ban.by.notice(&ban.reason, ban.until.ms_since(now)));
        }
        // A removal also bans the secrets of a user's clients, and holds the bans of older rules.
        let removal = room.removals.iter().rfind(|it| {
            now < it.banned_until && applies(it.authority(), Some(it.secret), it.user.as_ref())
        });
        removal.map(|it| self.expulsion_notice(it))
    }
}
