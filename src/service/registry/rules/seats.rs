//! Keeps a room within its seats (rule 43), and chooses a room for a newcomer to a pool (rule 44).
//!
//! The seats limit a room's clients, not only its members. A former member can return at any time,
//! by CONNECT or by answering a probe, so it holds a seat until a newcomer displaces it.

use crate::{
    base::ids::ChainName,
    registry::{MatchOutcome, Registry, RoomNotice, Serial},
};

impl Registry {
    /// Returns the number of rooms that newcomers to a pool may be matched into.
    pub(crate) fn offered_rooms(&self) -> u64 {
        self.index.pools.len()
    }

    /// Chooses the room for a CONNECT that names a pool. `holder` is the secret's client, in
    /// whichever room of the pool. This changes nothing, because the CONNECT may yet be refused.
    pub(super) fn match_room(
        &self,
        pool: &ChainName,
        holder: Option<Serial>,
    ) -> (ChainName, MatchOutcome) {
        let own = holder.and_then(|client| self.account_of(client)).map(|it| &it.chain);
        if let Some(room) = own.filter(|room| self.member_count(room) > 0) {
            return (room.clone(), MatchOutcome::Returned);
        }
        if let Some(room) = self.index.pools.oldest(pool) {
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

    /// Returns the notice that refuses a newcomer for whom a room has no seat. `is_match` is true
    /// if the newcomer has named the room's pool.
    pub(super) fn seat_refusal(&self, chain: &ChainName, is_match: bool) -> Option<RoomNotice> {
        let (seats, members) = (chain.seats()?, self.member_count(chain));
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
        self.dismiss(chain, Vec::from_iter(oldest), |registry, client| {
            registry.remember_displacement(client, true);
            Some(RoomNotice::Displaced)
        });
    }
}
