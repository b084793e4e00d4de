//! Removes a member by order of the host or an operator, and keeps it out for a time (rule 34).

use crate::{
    base::{
        ids::{ChainName, SessionId},
        limits::REMOVALS_MAX,
        room::{Expulsion, RoomError},
    },
    registry::{Cause, DepartureReason, Registry, Removal, RoomNotice, Serial},
};

impl Registry {
    pub(super) fn expel_by_host(
        &mut self,
        host: Serial,
        chain: &ChainName,
        order: &Expulsion,
    ) -> Result<(), RoomError> {
        let target = Serial(order.member);
        // A retry, whose answer was lost.
        if self.room(chain).is_some_and(|room| room.removals.iter().any(|it| it.client == target)) {
            return Ok(());
        }
        if target == host || self.account_of(target).is_none_or(|it| it.chain != *chain) {
            return Err(RoomError::NoSuchMember);
        }
        self.check_room_for(host, chain, Removal::BYTES)?;
        self.expel(order, Some(host));
        Ok(())
    }

    /// Removes a client and all others of its user, except the `host` that has ordered it. Without
    /// one, an operator has. It looks at every client of the chain.
    pub(in crate::registry) fn expel(&mut self, order: &Expulsion, host: Option<Serial>) {
        let target = Serial(order.member);
        let Some(chain) = self.account_of(target).map(|it| it.chain.clone()) else { return };
        let user = self.user_of(target).cloned();
        let mut clients =
            user.as_ref().map_or(vec![target], |user| self.index.rooms.clients_of(&chain, user));
        clients.retain(|client| Some(*client) != host);
        let banned_until = self.now().plus_ms(order.ban_ms);
        let until = banned_until.max(self.now().plus_ms(self.policy().retention_ms));
        for &client in &clients {
            let Some(account) = self.account_of(client) else { continue };
            let (secret, session) = (account.secret, account.session);
            let (user, reason, is_by_operator) =
                (user.clone(), order.reason.clone(), host.is_none());
            let removal =
                Removal { client, secret, user, reason, is_by_operator, banned_until, until };
            let notice = self.expulsion_notice(&removal);
            self.edit_room(host.unwrap_or(client), |room| {
                if room.removals.len() >= REMOVALS_MAX {
                    // A host must not push out an operator's ban with removals of its own.
                    let rank = |it: &Removal| (it.is_by_operator, it.until);
                    let first = (0..room.removals.len()).min_by_key(|at| rank(&room.removals[*at]));
                    room.removals.remove(first.unwrap_or_default());
                }
                room.removals.push(removal);
            });
            self.take_out(client, Cause::Forgotten, DepartureReason::Removed, None);
            session.into_iter().for_each(|session| self.notify(session, notice.clone()));
        }
        clients.truncate(REMOVALS_MAX);
        let others = self.chain(&chain).into_iter().flat_map(|known| known.clients.iter());
        for session in Vec::from_iter(others.filter_map(|client| self.session_of(client))) {
            self.notify(session, RoomNotice::Removed(clients.clone()));
        }
    }

    pub(super) fn expulsion_notice(&self, removal: &Removal) -> RoomNotice {
        RoomNotice::Expelled {
            reason: removal.reason.clone(),
            is_by_operator: removal.is_by_operator,
            ban_ms: removal.banned_until.ms_since(self.now()),
        }
    }

    /// Tells a client that has connected of the removals that it may have missed.
    pub(super) fn list_removals(&mut self, session: SessionId, chain: &ChainName) {
        let Some(room) = self.room(chain).filter(|room| !room.removals.is_empty()) else { return };
        let clients = room.removals.iter().map(|removal| removal.client).collect();
        self.notify(session, RoomNotice::Removed(clients));
    }
}
