//! Keeps the seats of live players while they return from a restore (rule 47).
//!
//! A backup does not know who has a seat now. Games have begun since, and players have been
//! replaced. But a live player names its room, whereas a newcomer names the pool. So until the
//! recovery ends, an older room admits those who name it, up to its seats, and gets no matches.
//!
//! Its closing does not apply meanwhile. The room may have been opened and closed again since the
//! backup, and its new host may close it before the other players are back.

use crate::{
    base::ids::{ChainName, Timestamp},
    registry::{Registry, Serial, SignIn},
};

impl Registry {
    /// Begins the recovery from a restore. The serials have already been advanced.
    pub(in crate::registry) fn begin_restore_recovery(&mut self) {
        if self.rules().keeps_seats_through_restores() {
            self.dataset.meta.restored_at = Some(self.dataset.meta.next_serial);
            self.begin_recovery();
        }
    }

    /// Forgets the restore once its recovery has ended, so that no later recovery renews it.
    pub(super) fn expire_restore_recovery(&mut self) {
        if self.dataset.meta.restored_at.is_some() && !self.is_recovering(self.now()) {
            self.dataset.meta.restored_at = None;
        }
    }

    /// Returns the lowest number that an offered room may have.
    pub(super) fn lowest_offered_number(&self) -> u64 {
        self.dataset.meta.restored_at.map_or_default(|first| first.0)
    }

    /// Returns whether a room has seats that may belong to players who have yet to return.
    pub(super) fn awaits_players(&self, chain: &ChainName) -> bool {
        let Some(first) = self.dataset.meta.restored_at else { return false };
        match chain.numbered() {
            // A kept state shows that the game had ended before the backup. It stays private.
            Some((_, number)) => {
                number < first.0 && self.room(chain).is_none_or(|it| it.kept_until.is_none())
            }
            None => chain.seats().is_some() && !chain.is_pool(),
        }
    }

    /// Returns whether a client is from the backup, and the recovery is under way.
    pub(super) fn may_be_returning(&self, client: Serial) -> bool {
        self.dataset.meta.restored_at.is_some_and(|first| client < first)
    }

    /// Counts a CONNECT that is about to make a player a member again. As after any outage, returns
    /// let an overloaded service extend the recovery (rule 39).
    pub(super) fn count_returning_player(&mut self, chain: &ChainName, known: Option<Serial>) {
        if self.awaits_players(chain)
            && !self.is_member(known)
            && let Some(recovery) = &mut self.dataset.meta.recovery
        {
            recovery.returned += 1;
        }
    }

    /// Returns whether a CONNECT must wait for the end of the recovery, if its process says that it
    /// has not been in the room. It could take a live player's seat, or enter a closed room.
    pub(crate) fn postpones_newcomer(&self, request: &SignIn, now: Timestamp) -> bool {
        let SignIn { chain, secret, .. } = request;
        if !self.awaits_players(chain) || !self.is_recovering(now) {
            return false;
        }
        let known = self.index.accounts.with(secret);
        if chain.numbered().is_some() {
            return !self.is_member(known);
        }
        // Without a number, a new room cannot be told from an older room, and must not wait.
        known.is_none()
            && (self.is_closed(chain) || self.clients_of(chain) > self.member_count(chain))
    }

    fn is_member(&self, client: Option<Serial>) -> bool {
        client.and_then(|it| self.account_of(it)).is_some_and(|it| it.membership.is_some())
    }
}
