//! Keeps a room within its seats (rule 43), and chooses a room for a newcomer to a pool (rule 44).
//!
//! The seats limit a room's clients, not only its members. A former member can return at any time,
//! by CONNECT or by answering a probe, so it holds a seat until a newcomer displaces it.

use std::sync::Arc;

use crate::{
    base::ids::{ChainName, SessionId},
    registry::{DepartureCause, MatchOutcome, Registry, Removal, RoomNotice, Serial, SignIn},
};

/// A match examines at most this many offered rooms. It skips only rooms that have removed the
/// player, so this bounds the work for a player that many rooms have removed.
const OFFERS_EXAMINED_MAX: usize = 16;

impl Registry {
    /// Returns the number of rooms that newcomers to a pool may be matched into.
    pub(crate) fn offered_rooms(&self) -> u64 {
        self.index.pools.count_from(self.lowest_offered_number())
    }

    /// Chooses the room for a CONNECT that names a pool. `holder` is the secret's client, in
    /// whichever room of the pool. This changes nothing, because the CONNECT may yet be refused.
    pub(super) fn match_room(
        &self,
        SignIn { chain: pool, secret, .. }: &SignIn,
        holder: Option<Serial>,
        user: Option<&Arc<str>>,
    ) -> (ChainName, MatchOutcome) {
        // A seat in a backup may have gone to another player since.
        let own = holder.and_then(|client| self.account_of(client)).filter(|it| {
            it.membership.is_some()
                || self.member_count(&it.chain) > 0 && !self.awaits_players(&it.chain)
        });
        if let Some(account) = own {
            return (account.chain.clone(), MatchOutcome::Returned);
        }
        let is_own = |it: &Removal| {
            !it.is_displacement
                && (it.secret == *secret || user.is_some() && it.user.as_ref() == user)
        };
        let has_removed = |room| self.room(room).is_some_and(|it| it.removals.iter().any(is_own));
        let offers = self.index.pools.offers(pool, self.lowest_offered_number());
        if let Some(room) = offers.take(OFFERS_EXAMINED_MAX).find(|room| !has_removed(*room)) {
            return (room.clone(), MatchOutcome::Joined);
        }
        // A back end can close a room, or ban from it, before any node has joined it.
        let numbers = self.dataset.meta.next_serial.0..;
        let mut names = numbers.map(|number| ChainName(format!("{}{number}", pool.0).into()));
        let room = names.find(|name| self.room(name).is_none()).expect("the range has no end");
        (room, MatchOutcome::Created)
    }

    /// Records a match that was admitted, and makes sure that its room's number is never reused.
    pub(super) fn note_match(&mut self, room: &ChainName, outcome: MatchOutcome) {
        if let (MatchOutcome::Created, Some((_, number))) = (outcome, room.numbered()) {
            self.dataset.meta.next_serial = self.dataset.meta.next_serial.max(Serial(number + 1));
        }
        self.applied.matches.push(outcome);
    }

    /// Records whether the member of a session may have missed the answer to its request for a
    /// match. Its room then stays offered while it reconnects, so that a lost answer costs no extra
    /// room. A member with a grace never counts, because it would hold its seat for too long.
    pub(super) fn set_may_ask_again(&mut self, session: SessionId, may_ask_again: bool) {
        let Some(account) = self.account_at(session) else { return };
        let may_ask_again = may_ask_again
            && self.rules().matches_present_members()
            && account.own_grace_ms().is_none();
        if account.membership.is_some_and(|it| it.may_ask_again != may_ask_again) {
            self.edit_account(account.client, |account| {
                account.membership.iter_mut().for_each(|it| it.may_ask_again = may_ask_again);
            });
        }
    }

    /// Returns the notice that refuses a newcomer for whom a room has no seat. `is_match` is true
    /// if the newcomer has named the room's pool.
    pub(super) fn seat_refusal(&self, chain: &ChainName, is_match: bool) -> Option<RoomNotice> {
        let (seats, members) = (chain.seats()?, self.member_count(chain));
        if self.awaits_players(chain) {
            return (members >= seats).then_some(RoomNotice::Full);
        }
        if members == 0 && !is_match && chain.numbered().is_some() {
            return Some(RoomNotice::Deserted);
        }
        // Only a member with a grant gets this far in a closed room.
        let taken = if self.is_closed(chain) { self.clients_of(chain) } else { members };
        (taken >= seats).then_some(RoomNotice::Full)
    }

    /// Makes room for a newcomer that [`Self::seat_refusal`] has let pass, by removing the oldest
    /// former member if need be.
    pub(super) fn free_seat(&mut self, chain: &ChainName) {
        if chain.seats().is_none_or(|seats| self.clients_of(chain) < seats) {
            return;
        }
        let is_former =
            |it: &Serial| self.account_of(*it).is_some_and(|it| it.membership.is_none());
        let oldest = self
            .index
            .chains
            .of_nodes(chain)
            .and_then(|known| known.clients.iter().find(is_former));
        if let Some(client) = oldest.filter(|client| self.may_be_returning(*client)) {
            // Its player may be live and linked, so nobody is told to refuse it.
            let session = self.session_of(client);
            self.take_out(client, DepartureCause::Dismissed(Box::new(RoomNotice::Displaced)), None);
            return session.into_iter().for_each(|it| self.notify(it, RoomNotice::Displaced));
        }
        self.dismiss(chain, Vec::from_iter(oldest), |registry, client| {
            registry.remember_displacement(client, true);
            Some(RoomNotice::Displaced)
        });
    }
}
