//! Executes the orders of an application's back end: writing a room's state, closing the room, and
//! bans (rule 38).
//!
//! An order needs neither a client nor an epoch, so it also works on an empty chain.

use std::net::Ipv4Addr;

use crate::{
    base::{
        ids::{ChainName, Source},
        room::{Expulsion, RoomError},
    },
    registry::{
        Authority, BackEndAction, BackEndCommand, Ban, BanTarget, Registry, Removal, SecretHash,
        StateWriter,
    },
};

/// Returns the source that a room created by a back end is charged to. It is a local address, which
/// has no quota.
fn back_end() -> Source {
    Source::of(Ipv4Addr::LOCALHOST.into())
}

impl Registry {
    /// Executes an order. Returns the new version if it wrote the state, and 0 for any other order.
    pub(in crate::registry) fn execute_order(
        &mut self,
        order: &BackEndCommand,
    ) -> Result<u64, RoomError> {
        let BackEndCommand { chain, id, action } = order;
        let mut version = 0;
        match action {
            BackEndAction::SetState { version: read, data } => {
                if *read != self.room(chain).map_or_default(|room| room.state.version) {
                    return Err(RoomError::Conflict);
                }
                version = self.write_state(chain, (back_end(), StateWriter::BackEnd), data, *id)?;
            }
            BackEndAction::SetClosed(is_closed) => {
                self.set_closed(chain, back_end(), *is_closed, false)?;
                self.edit_room(chain, back_end(), |room| room.is_held = *is_closed);
            }
            BackEndAction::Ban { target, reason, ban_ms } => {
                self.ban(chain, target, reason, *ban_ms)?
            }
            BackEndAction::Unban(target) => self.unban(chain, target)?,
        }
        self.restart_room_retention(chain);
        Ok(version)
    }

    /// Resolves whom a ban applies to. A client that has a user stands for that user. A client
    /// without a user is returned with its secret. Returns `None` for an unknown client.
    fn resolve_target(
        &self,
        chain: &ChainName,
        target: &BanTarget,
    ) -> Option<(BanTarget, Option<SecretHash>)> {
        let BanTarget::Client(client) = *target else { return Some((target.clone(), None)) };
        // Otherwise a user could evade a ban of its id by starting a newer node just before.
        if let Some(node) = self.recently_replaced(chain).find(|it| it.client == Some(client)) {
            return Some((BanTarget::User(node.user.clone()), None));
        }
        let present = self.account_of(client).filter(|it| it.chain == *chain);
        let (user, secret) = present.map(|it| (self.user_of(client), it.secret)).or_else(|| {
            let room = self.room(chain)?;
            let removal = room.removals.iter().find(|it| it.client == client);
            let banned = || Some((None, room.bans.iter().find(|it| it.target == *target)?.secret?));
            removal.map(|it| (it.user.as_ref(), it.secret)).or_else(banned)
        })?;
        Some(user.cloned().map_or((target.clone(), Some(secret)), |it| (BanTarget::User(it), None)))
    }

    fn ban(
        &mut self,
        chain: &ChainName,
        target: &BanTarget,
        reason: &str,
        ban_ms: u64,
    ) -> Result<(), RoomError> {
        let (target, secret) = self.resolve_target(chain, target).ok_or(RoomError::NoSuchMember)?;
        let present = match &target {
            BanTarget::User(user) => self.index.rooms.clients_of(chain, user).next(),
            // The client may have rejoined under another id, so look it up by its secret. In a
            // pool, the secret may also have moved on to another room.
            BanTarget::Client(_) => secret
                .and_then(|it| self.index.accounts.with(&it))
                .filter(|it| self.account_of(*it).is_some_and(|it| it.chain == *chain)),
        };
        if ban_ms > 0 {
            let (reason, until) = (reason.to_owned(), self.now().plus_ms(ban_ms));
            let ban = Ban { target, secret, reason, until, by: Authority::BackEnd };
            if self.is_new_ban(chain, &ban)? {
                self.check_room_capacity(chain, back_end(), Removal::BYTES)?;
            }
            self.store_ban(chain, back_end(), ban);
        }
        if let Some(client) = present {
            self.expel(&Expulsion::new(client.0, reason.to_owned(), ban_ms), None);
        }
        Ok(())
    }

    fn unban(&mut self, chain: &ChainName, target: &BanTarget) -> Result<(), RoomError> {
        let (target, secret) = self.resolve_target(chain, target).ok_or(RoomError::NoSuchMember)?;
        let now = self.now();
        self.edit_room(chain, back_end(), |room| {
            room.bans.retain(|it| it.target != target && (secret.is_none() || it.secret != secret));
            // The removals stay, because nodes that connect must still be told of them.
            let is_meant = |it: &&mut Removal| it.target() == target || Some(it.secret) == secret;
            for removal in room.removals.iter_mut().filter(is_meant) {
                removal.banned_until = removal.banned_until.min(now);
            }
        });
        Ok(())
    }
}
