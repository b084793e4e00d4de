//! Decides how long the state of a room without nodes lasts (rule 36).
//!
//! Such a room first waits for the retention. Then a host's state is deleted, and the state of a
//! created room stays for good. Any other state is an application's, and is *kept* for a further
//! time. Kept states have a limit of their own, so only another kept state can evict one.

use crate::{
    base::{
        ids::ChainName,
        limits::{KEPT_STATE_BYTES_MAX, KEPT_STATE_MS},
    },
    registry::{EventKind, Forgotten, Registry, RegistryEvent, Room, StateWriter},
};

impl Registry {
    /// Returns the bytes that the kept states count towards their limit.
    pub(crate) fn kept_state_bytes(&self) -> u64 {
        self.index.rooms.kept_bytes
    }

    /// Returns whether a room's state lasts until the room is dropped. A pool's policy does not
    /// count, because a pool has new rooms without end.
    pub(in crate::registry) fn is_created(&self, chain: &ChainName) -> bool {
        self.rules().keeps_states() && self.index.terms.contains_key(chain)
    }

    /// Starts the retention of a room whose chain of nodes has become empty, or cancels it if that
    /// chain has a client again.
    pub(in crate::registry) fn update_room_retention(&mut self, chain: &ChainName) {
        let Some(room) = self.room(chain) else { return };
        if self.has_nodes(chain) == room.empty_until.or(room.kept_until).is_some() {
            self.restart_room_retention(chain);
        }
    }

    /// Counts the lifetime of a room's state from now, if the room has no node.
    pub(super) fn restart_room_retention(&mut self, chain: &ChainName) {
        let Some(room) = self.room(chain) else { return };
        let end = self.now().plus_ms(self.policy().retention_ms);
        let empty_until = (!self.has_nodes(chain)).then_some(end);
        self.store_room(Room { empty_until, kept_until: None, ..room.clone() });
    }

    /// Deletes whatever has expired in a room.
    pub(in crate::registry) fn expire_in_room(&mut self, mut room: Room) {
        let now = self.now();
        room.removals.retain(|removal| now < removal.until);
        room.bans.retain(|ban| now < ban.until);
        if room.kept_until.is_some_and(|until| until <= now) {
            room.delete_state();
            self.note_state(EventKind::Forgotten(Forgotten::State));
        }
        if room.empty_until.take_if(|until| *until <= now).is_some() {
            room.end_closing();
            match room.state.writer {
                _ if self.is_created(&room.chain) => {}
                StateWriter::Host => room.delete_state(),
                StateWriter::BackEnd | StateWriter::Granted => {
                    room.kept_until = Some(now.plus_ms(KEPT_STATE_MS));
                }
            }
        }
        self.store_room(room);
        self.evict_kept_states();
    }

    /// Deletes the kept states that would expire first, until the others fit their limit.
    fn evict_kept_states(&mut self) {
        while self.kept_state_bytes() > KEPT_STATE_BYTES_MAX
            && let Some((_, oldest)) = self.index.rooms.kept.first()
            && let Some(mut room) = self.room(oldest).cloned()
        {
            room.delete_state();
            self.store_room(room);
            self.note_state(EventKind::MadeRoom(Forgotten::State));
        }
    }

    fn note_state(&mut self, what: EventKind) {
        self.note(RegistryEvent { about: [None, None], session: None, what });
    }

    /// Deletes the state of a room that an operator has dropped, and opens it. Its bans stay.
    pub(in crate::registry) fn clear_room(&mut self, chain: &ChainName) {
        if let Some(room) = self.room(chain) {
            let mut room = Room { empty_until: Some(self.now()), is_held: false, ..room.clone() };
            room.delete_state();
            self.expire_in_room(room);
        }
    }
}
