//! A member's data, and the state that the host keeps for its room (rules 35 and 36).

use crate::{
    base::{
        ids::{ChainName, QuotaKey, SessionId, Source},
        limits::{ROOM_BYTES_MAX, ROOM_BYTES_PER_SOURCE_MAX},
        room::{RoomAction, RoomError, StateBytes},
    },
    registry::{
        Attributes, IceEffect, Record, Registry, Room, RoomChange, RoomCommand, RoomNotice, Serial,
        StoredState, policy::NETWORK_SHARES,
    },
};

impl Registry {
    /// Returns what the hosts of a chain have set, if anything.
    pub fn room(&self, chain: &ChainName) -> Option<&Room> {
        self.image.records.get(*self.index.rooms.by_chain.get(chain)?)?.room()
    }

    /// Returns a client's user and changed data, if it has either.
    pub fn attributes_of(&self, client: Serial) -> Option<&Attributes> {
        self.image.records.get(*self.index.rooms.attributes.get(&client)?)?.attributes()
    }

    /// Returns the number of rooms, and the bytes that they count.
    pub(crate) fn room_totals(&self) -> (u64, u64) {
        (self.index.rooms.by_chain.len() as u64, self.index.rooms.bytes)
    }

    pub(in crate::registry) fn execute_in_room(&mut self, command: &RoomCommand) {
        let RoomCommand { session, id, action } = command;
        let Some(account) = self.account_at(*session) else { return };
        let (client, chain) = (account.client, account.chain.clone());
        let epoch = self.epoch_of(client, &chain);
        let state = self.room(&chain).map(|room| &room.state).filter(|state| state.version > 0);
        let result = match action {
            RoomAction::SetData(data) => {
                self.edit_attributes(client, |it| it.data = Some(data.clone()));
                Ok(0)
            }
            // A retry, whose answer was lost. The writer may have been deposed since.
            RoomAction::SetState { data, .. }
                if state.is_some_and(|state| state.request == *id && state.data == *data) =>
            {
                Ok(state.map_or(0, |state| state.version))
            }
            RoomAction::SetState { epoch: claimed, .. } if epoch != Some(*claimed) => {
                Err(RoomError::NotHost)
            }
            RoomAction::SetState { version, .. }
                if *version != state.map_or(0, |it| it.version) =>
            {
                Err(RoomError::Conflict)
            }
            RoomAction::SetState { data, .. } => self.write_state(client, &chain, data, *id),
            RoomAction::Remove(_) | RoomAction::SetClosed(_) if epoch.is_none() => {
                Err(RoomError::NotHost)
            }
            RoomAction::Remove(order) => self.expel_by_host(client, &chain, order).map(|()| 0),
            RoomAction::SetClosed(is_closed) => self.set_closed(client, &chain, *is_closed),
        };
        self.notify(*session, RoomNotice::Done { id: *id, result });
    }

    /// Returns the epoch in which a client is the host, if it is.
    fn epoch_of(&self, client: Serial, chain: &ChainName) -> Option<u64> {
        let (rank, host) = self.chain_members(chain, Serial(0)).next()?;
        (host.client == client).then_some(rank.0)
    }

    fn write_state(
        &mut self,
        host: Serial,
        chain: &ChainName,
        data: &StateBytes,
        request: u64,
    ) -> Result<u64, RoomError> {
        let before = self.room(chain).map_or(0, |room| room.state.data.0.len());
        self.check_room_for(host, chain, data.0.len().saturating_sub(before) as u64)?;
        let version = self.next_serial().0;
        self.edit_room(host, |room| {
            room.state = StoredState { version, data: data.clone(), request }
        });
        self.room_changes.push(RoomChange { chain: chain.clone(), rank: None });
        Ok(version)
    }

    fn set_closed(
        &mut self,
        host: Serial,
        chain: &ChainName,
        is_closed: bool,
    ) -> Result<u64, RoomError> {
        if is_closed {
            self.check_room_for(host, chain, 0)?;
        }
        self.edit_room(host, |room| room.is_closed = is_closed);
        Ok(0)
    }

    /// Checks that a chain's room may grow by `bytes`, or begin with them.
    pub(super) fn check_room_for(
        &self,
        client: Serial,
        chain: &ChainName,
        bytes: u64,
    ) -> Result<(), RoomError> {
        let (source, bytes) = match (self.room(chain), self.blank_room(client)) {
            (Some(room), _) => (room.source, bytes),
            (None, Some(room)) => (room.source, bytes + room.bytes()),
            (None, None) => return Err(RoomError::NoSuchMember),
        };
        (bytes == 0 || self.has_room_bytes(source, bytes)).then_some(()).ok_or(RoomError::Full)
    }

    fn has_room_bytes(&self, source: Source, bytes: u64) -> bool {
        let total = self.index.rooms.bytes + bytes;
        let is_within_quota = |holder: QuotaKey| {
            let shares = if matches!(holder, QuotaKey::Network(_)) { NETWORK_SHARES } else { 1 };
            holder.is_local()
                || self.index.rooms.bytes_of(holder) + bytes <= shares * ROOM_BYTES_PER_SOURCE_MAX
        };
        total <= ROOM_BYTES_MAX / 2
            || total <= ROOM_BYTES_MAX && source.holders().all(is_within_quota)
    }

    fn blank_room(&self, client: Serial) -> Option<Room> {
        let client = self.client(client)?;
        Some(Room {
            chain: client.chain.clone(),
            source: client.source,
            state: StoredState::default(),
            is_closed: false,
            removals: Vec::new(),
            empty_until: None,
        })
    }

    /// Changes the room of a client's chain, which may begin or end with that.
    pub(super) fn edit_room(&mut self, client: Serial, change: impl FnOnce(&mut Room)) {
        let Some(blank) = self.blank_room(client) else { return };
        let mut room = self.room(&blank.chain).cloned().unwrap_or(blank);
        change(&mut room);
        self.store_room(room);
    }

    fn store_room(&mut self, room: Room) {
        match (self.index.rooms.by_chain.get(&room.chain).copied(), room.is_blank()) {
            (Some(serial), true) => _ = self.remove(serial),
            (Some(serial), false) => self.edit(serial, |it| *it = Record::Room(Box::new(room))),
            (None, true) => {}
            (None, false) => _ = self.insert(Record::Room(Box::new(room))),
        }
    }

    /// Follows a chain that has gained or lost a client.
    pub(in crate::registry) fn update_room_retention(&mut self, chain: &ChainName) {
        let Some(room) = self.room(chain) else { return };
        let is_empty = self.clients_of(chain) == 0;
        if is_empty != room.empty_until.is_some() {
            let empty_until = is_empty.then(|| self.now().plus_ms(self.policy().retention_ms));
            self.store_room(Room { empty_until, ..room.clone() });
        }
    }

    /// Drops what has reached its end in a room.
    pub(in crate::registry) fn expire_in_room(&mut self, mut room: Room) {
        let now = self.now();
        room.removals.retain(|removal| now < removal.until);
        if room.empty_until.take_if(|until| *until <= now).is_some() {
            (room.state, room.is_closed) = (StoredState::default(), false);
        }
        self.store_room(room);
    }

    /// Removes the state of a chain that an operator has dropped. Its bans stay.
    pub(in crate::registry) fn clear_room(&mut self, chain: &ChainName) {
        if let Some(room) = self.room(chain) {
            self.expire_in_room(Room { empty_until: Some(self.now()), ..room.clone() });
        }
    }

    /// Changes a client's attributes, and has its chain's watchers read them.
    pub(super) fn edit_attributes(&mut self, client: Serial, change: impl FnOnce(&mut Attributes)) {
        let Some(account) = self.account_of(client) else { return };
        let (chain, membership) = (account.chain.clone(), account.membership);
        let blank = Attributes { client, chain: chain.clone(), user: None, data: None };
        let old = self.attributes_of(client).unwrap_or(&blank);
        let mut new = old.clone();
        change(&mut new);
        if new == *old {
            return;
        }
        match self.index.rooms.attributes.get(&client).copied() {
            Some(serial) if new == blank => _ = self.remove(serial),
            Some(serial) => self.edit(serial, |it| *it = Record::Attributes(Box::new(new))),
            None => _ = self.insert(Record::Attributes(Box::new(new))),
        }
        self.room_changes.extend(membership.map(|it| RoomChange { chain, rank: Some(it.rank) }));
    }

    pub(super) fn notify(&mut self, session: SessionId, notice: RoomNotice) {
        self.ice_effects.push(IceEffect::Room(session, notice));
    }
}
