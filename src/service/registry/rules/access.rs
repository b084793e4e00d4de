//! Decides whether access tokens, bans and the closing of a room allow a client to connect
//! (rules 33 and 34).
//!
//! The instance has verified the token before proposing the CONNECT, so the registry sees only the
//! result. A recently active client may resume without a valid token. Otherwise a failover would
//! lock out every member whose token has expired.

use std::sync::Arc;

use super::members::FAILOVER_GRACE_MS;
use crate::{
    base::{ids::ChainName, limits::PRESENCE_WALK_MAX},
    registry::{
        BoundKeys, CheckedSignIn, Client, DepartureCause, Grants, ProgramRun, RefusalCause,
        Registry, RoomNotice, SecretHash, Serial, SignIn, TokenAccess,
    },
};

impl CheckedSignIn {
    /// Returns the user and the grants of a valid token.
    pub(super) fn holder(&self) -> Option<(&Arc<str>, Grants)> {
        match &self.access {
            TokenAccess::Granted { user, .. } => Some((user, self.grants)),
            TokenAccess::ResumeOnly => None,
        }
    }
}

impl Registry {
    /// Handles a CONNECT whose access token the instance has checked.
    pub(in crate::registry) fn sign_in_checked(&mut self, checked: &CheckedSignIn) {
        let is_exempt = checked.relies_on_shared_token && self.has_shared_token(&checked.request);
        self.sign_in(&checked.request, checked.keys, (!is_exempt).then_some(checked));
    }

    /// Returns whether the chain's join policy has a token, and the CONNECT presents that token.
    pub(crate) fn has_shared_token(&self, request: &SignIn) -> bool {
        request.token.is_some()
            && self.terms_of(&request.chain).is_some_and(|policy| policy.token == request.token)
    }

    /// Returns whether a secret may resume without a valid access token. Its client must exist, and
    /// must have a session or a live partner, or have been active within the retention.
    pub(crate) fn may_resume(&self, secret: &SecretHash) -> bool {
        let Some(client) = self.index.accounts.with(secret) else { return false };
        let is_recent = |refreshed| self.now().ms_since(refreshed) < self.policy().retention_ms;
        self.session_of(client).is_some()
            || self.is_vouched_for(client)
            || self.client(client).is_some_and(|it| is_recent(it.refreshed.min(self.now())))
    }

    /// Returns whether a CONNECT comes from the process of a current member, which so keeps its
    /// membership (rule 28).
    pub(crate) fn continues_membership(&self, request: &SignIn, keys: Option<BoundKeys>) -> bool {
        let client = self.index.accounts.with(&request.secret);
        client.and_then(|client| self.account_of(client)).is_some_and(|account| {
            account.membership.is_some()
                && request.chain.covers(&account.chain)
                && account.profile.is_same_program(&request.profile)
                && !account.is_restarted_by(keys)
        })
    }

    /// Returns whether an access token has ever been verified for a secret's client.
    pub(crate) fn has_user(&self, secret: &SecretHash) -> bool {
        self.index.accounts.with(secret).is_some_and(|client| self.user_of(client).is_some())
    }

    pub(crate) fn user_of(&self, client: Serial) -> Option<&Arc<str>> {
        self.attributes_of(client)?.user.as_ref()
    }

    /// Returns the notice that refuses a CONNECT, if it comes from a process that was removed or
    /// replaced.
    pub(crate) fn dismissal_of(
        &self,
        request: &SignIn,
        keys: Option<BoundKeys>,
    ) -> Option<RoomNotice> {
        let run = ProgramRun::of(&request.profile, keys.as_ref());
        if self.index.rooms.replaced_runs.contains(&(request.secret, run)) {
            return Some(RoomNotice::Replaced);
        }
        let mut removals = self.room(&request.chain)?.removals.iter();
        let removal = removals.rfind(|it| it.secret == request.secret && it.run == Some(run))?;
        Some(self.expulsion_notice(removal))
    }

    /// Returns the notice that refuses a CONNECT because of a missing access token, a ban or a
    /// closed room. `known` is the secret's client in this room. `has_seat` is true if the CONNECT
    /// resumes a client or replaces another client of its user; a closed room admits both.
    pub(super) fn access_refusal(
        &self,
        request: &SignIn,
        (known, has_seat): (Option<Serial>, bool),
        checked: Option<&CheckedSignIn>,
    ) -> Option<RoomNotice> {
        let holder = checked.and_then(CheckedSignIn::holder);
        let had_user = known.is_some_and(|client| self.user_of(client).is_some());
        let lacks_token = holder.is_none() && (checked.is_some() || had_user);
        if lacks_token && !(known.is_some() && self.may_resume(&request.secret)) {
            return Some(RoomNotice::TokenRequired);
        }
        let room = self.room(&request.chain)?;
        let grants = holder.map_or_default(|(_, grants)| grants);
        let is_closed_by_host = !room.is_held && !room.is_closed_by_moderator;
        let may_enter =
            has_seat || grants.is_moderator() || is_closed_by_host && self.outranks_host(grants);
        let is_closed =
            !may_enter && self.is_closed(&request.chain) && !self.awaits_players(&request.chain);
        self.ban_refusal(request, known, holder).or(is_closed.then_some(RoomNotice::Closed))
    }

    /// Returns whether a host without `moderate` can neither remove nor shut out a member with
    /// these grants (rule 37).
    pub(super) fn outranks_host(&self, grants: Grants) -> bool {
        grants.is_moderator() || grants.write && self.rules().ranks_grants_above_host()
    }

    /// Returns whether a room refuses newcomers. A room that a member has closed counts as open
    /// once it has no members, because nobody would be left to open it.
    pub(super) fn is_closed(&self, chain: &ChainName) -> bool {
        self.room(chain).filter(|room| room.is_closed).is_some_and(|room| {
            room.is_held || self.member_count(chain) > 0 || self.awaits_members(chain)
        })
    }

    /// Returns whether clients of this chain have recently lost their sessions to a failure or a
    /// restore. A restore ends their memberships at once, but they get the same time to return as
    /// after a crash. The search is bounded, and answers true if it reaches its bound.
    fn awaits_members(&self, chain: &ChainName) -> bool {
        let is_recent = |time| self.now().ms_since(time) < FAILOVER_GRACE_MS;
        let is_awaited =
            |it: &Client| !self.is_current_incarnation(it.session) && is_recent(it.refreshed);
        let clients =
            self.index.chains.of_nodes(chain).into_iter().flat_map(|known| known.clients.iter());
        self.rules().awaits_members_of_closed_rooms()
            && self.dataset.meta.recovery_until.is_some_and(is_recent)
            && clients.enumerate().any(|(step, client)| {
                step == PRESENCE_WALK_MAX || self.client(client).is_some_and(is_awaited)
            })
    }

    /// Refuses a newcomer if the chain already has as many members as its access token allows.
    pub(super) fn size_refusal(
        &self,
        chain: &ChainName,
        access: &TokenAccess,
    ) -> Option<RefusalCause> {
        let TokenAccess::Granted { size: Some(size), .. } = access else { return None };
        (self.member_count(chain) >= *size).then_some(RefusalCause::TokenLimit)
    }

    pub(crate) fn member_count(&self, chain: &ChainName) -> u64 {
        self.index.chains.of_nodes(chain).map_or_default(|known| known.ranks.len())
    }

    /// Clears the closed flag of a room that has no members left. Otherwise the room would count as
    /// closed again as soon as the newcomer became a member.
    pub(super) fn open_deserted_room(&mut self, chain: &ChainName) {
        if let Some(room) = self.room(chain).filter(|it| it.is_closed && !self.is_closed(chain))
            && !(self.awaits_players(chain) && self.has_nodes(chain))
        {
            let mut room = room.clone();
            room.end_closing();
            self.store_room(room);
        }
    }

    /// Updates the attributes of a client that resumes. A client with a different user counts as a
    /// restarted program. A restarted program's data reverts to the data in its CONNECT (rule 35).
    pub(super) fn resume_attributes(
        &mut self,
        client: Serial,
        holder: Option<(&Arc<str>, Grants)>,
        is_restarted: bool,
    ) {
        let (user, grants) = holder.unzip();
        let is_other = self.user_of(client).zip(user).is_some_and(|(old, new)| old != new);
        if is_other {
            self.end_membership(client, DepartureCause::Restarted);
        }
        self.edit_attributes(client, |attributes| {
            attributes.user = user.cloned().or(attributes.user.take());
            attributes.grants = grants.unwrap_or(attributes.grants);
            attributes.is_page &= !is_restarted;
            attributes.data.take_if(|_| is_restarted || is_other);
        });
    }
}
