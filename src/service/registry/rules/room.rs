//! Handles members' requests about their room, and stores its record: member data, the room's state
//! and its closing (rules 34 to 36).
//!
//! A write of the state must name the current version. Without the grant `write`, a member must
//! also be the host and name its epoch, so a deposed host cannot overwrite newer state. Once a
//! member with that grant has written, being the host is not enough. Versions are serials, and are
//! never reused. A room with nothing to store has no record.

use crate::{
    base::{
        ids::{ChainName, QuotaKey, SessionId, Source},
        limits::{ROOM_BYTES_MAX, ROOM_BYTES_PER_SOURCE_MAX},
        room::{Grants, MemberAction, RoomError, StateBytes},
    },
    registry::{
        Attributes, Effect, FeedEvent, MemberCommand, Record, Registry, Room, RoomChange,
        RoomNotice, Serial, StateWriter, StoredState, policy::NETWORK_QUOTA_FACTOR,
    },
};

impl Registry {
    /// Returns the room of a chain, if it has a state, is closed, or remembers a removal or a ban.
    pub fn room(&self, chain: &ChainName) -> Option<&Room> {
        self.dataset.records.get(*self.index.rooms.by_chain.get(chain)?)?.room()
    }

    /// Returns a client's user and changed data, if it has either.
    pub fn attributes_of(&self, client: Serial) -> Option<&Attributes> {
        self.dataset.records.get(*self.index.rooms.attributes.get(&client)?)?.attributes()
    }

    /// Returns the chains that have a room, in name order, starting at `first`.
    pub(crate) fn rooms_from(&self, first: &str) -> impl Iterator<Item = &ChainName> + use<'_> {
        self.index.rooms.by_chain.range(ChainName(first.into())..).map(|(chain, _)| chain)
    }

    /// Returns the number of rooms, and the bytes that they count towards the storage limit.
    pub(crate) fn room_totals(&self) -> (u64, u64) {
        (self.index.rooms.by_chain.len() as u64, self.index.rooms.bytes)
    }

    pub(in crate::registry) fn execute_in_room(&mut self, command: &MemberCommand) {
        let MemberCommand { session, id, action } = command;
        let Some(account) = self.account_at(*session) else { return };
        let (client, chain) = (account.client, account.chain.clone());
        let Some(source) = self.client(client).map(|it| it.source) else { return };
        if let Some(version) = self.earlier_result(client, command) {
            return self.notify(*session, RoomNotice::Done { id: *id, result: Ok(version) });
        }
        let epoch = self.host_of(&chain).filter(|(host, _)| *host == client).map(|it| it.1);
        let Grants { moderate, write, .. } = self.grants_of(client);
        let is_held = self.room(&chain).is_some_and(|room| room.is_held);
        let state = self.room(&chain).map(|room| &room.state).filter(|state| state.version > 0);
        let result = match action {
            MemberAction::SetData(data) => {
                self.edit_attributes(client, |it| it.data = Some(data.clone()));
                Ok(0)
            }
            // The retry of the latest write needs no receipt. Rules before version 10 keep none.
            MemberAction::SetState { data, .. }
                if state.is_some_and(|state| state.request == *id && state.data == *data) =>
            {
                Ok(state.map_or_default(|state| state.version))
            }
            MemberAction::SetState { epoch: claimed, .. } if !write && epoch != Some(*claimed) => {
                Err(RoomError::NotHost)
            }
            MemberAction::SetState { .. }
                if !write && state.is_some_and(|it| it.writer == StateWriter::Granted) =>
            {
                Err(RoomError::Forbidden)
            }
            MemberAction::SetState { version, .. }
                if *version != state.map_or_default(|it| it.version) =>
            {
                Err(RoomError::Conflict)
            }
            MemberAction::SetState { data, .. } => {
                let writer = if write { StateWriter::Granted } else { StateWriter::Host };
                self.write_state(&chain, (source, writer), data, *id)
            }
            MemberAction::Remove(_) | MemberAction::SetClosed(_) if moderate == Some(false) => {
                Err(RoomError::Forbidden)
            }
            MemberAction::Remove(_) | MemberAction::SetClosed(_)
                if moderate.is_none() && epoch.is_none() =>
            {
                Err(RoomError::NotHost)
            }
            MemberAction::Remove(order) => {
                self.expel_by_member((client, source), &chain, order).map(|()| 0)
            }
            MemberAction::SetClosed(false) if is_held && moderate.is_none() => {
                Err(RoomError::Forbidden)
            }
            MemberAction::SetClosed(is_closed) => {
                self.set_closed(&chain, source, *is_closed, moderate.is_some()).map(|()| 0)
            }
            _ => unreachable!("clippy refuses this arm if it matches a variant"),
        };
        if let Ok(version) = result {
            self.keep_receipt(client, command, version);
        }
        self.notify(*session, RoomNotice::Done { id: *id, result });
    }

    pub(super) fn write_state(
        &mut self,
        chain: &ChainName,
        (source, writer): (Source, StateWriter),
        data: &StateBytes,
        request: u64,
    ) -> Result<u64, RoomError> {
        let before = self.room(chain).map_or_default(|room| room.state.data.0.len());
        self.check_room_capacity(chain, source, data.0.len().saturating_sub(before) as u64)?;
        // Version 0 means "no state", and a back end may write before any serial was issued. So
        // skip serial 0.
        self.dataset.meta.next_serial = self.dataset.meta.next_serial.max(Serial(1));
        let version = self.next_serial().0;
        let writer = if self.rules().keeps_states() { writer } else { StateWriter::Host };
        self.edit_room(chain, source, |room| {
            let writer = writer.max(room.state.writer);
            room.state = StoredState { version, data: data.clone(), request, writer }
        });
        self.applied.room_changes.push(RoomChange { chain: chain.clone(), rank: None });
        Ok(version)
    }

    pub(super) fn set_closed(
        &mut self,
        chain: &ChainName,
        source: Source,
        is_closed: bool,
        is_by_moderator: bool,
    ) -> Result<(), RoomError> {
        if is_closed {
            self.check_room_capacity(chain, source, 0)?;
        }
        let is_by_moderator = is_by_moderator && self.rules().ranks_grants_above_host();
        self.edit_room(chain, source, |room| {
            room.is_closed = is_closed;
            room.is_closed_by_moderator =
                is_closed && (is_by_moderator || room.is_closed_by_moderator);
            room.is_held = is_closed && room.is_held;
        });
        Ok(())
    }

    /// Checks that the storage limits allow a chain's room to grow by `bytes`. If the room does not
    /// exist yet, it would be charged to `source`.
    pub(super) fn check_room_capacity(
        &self,
        chain: &ChainName,
        source: Source,
        bytes: u64,
    ) -> Result<(), RoomError> {
        let (source, bytes) = match self.room(chain) {
            Some(room) => (room.source, bytes),
            None => (source, bytes + Room::blank(chain.clone(), source).bytes()),
        };
        (bytes == 0 || self.has_room_bytes(source, bytes)).ok_or(RoomError::Full)
    }

    /// Returns whether `bytes` more fit. As in the other tables, the quota of a source applies only
    /// once half of the total limit is used.
    fn has_room_bytes(&self, source: Source, bytes: u64) -> bool {
        let total = self.index.rooms.bytes + bytes;
        let is_within_quota = |holder: QuotaKey| {
            let shares =
                if matches!(holder, QuotaKey::Network(_)) { NETWORK_QUOTA_FACTOR } else { 1 };
            holder.is_local()
                || self.index.rooms.bytes_of(holder) + bytes <= shares * ROOM_BYTES_PER_SOURCE_MAX
        };
        total <= ROOM_BYTES_MAX / 2
            || total <= ROOM_BYTES_MAX && source.holders().all(is_within_quota)
    }

    /// Changes a chain's room. A missing room is created and charged to `source`, and a room that
    /// is left blank is deleted.
    pub(super) fn edit_room(
        &mut self,
        chain: &ChainName,
        source: Source,
        change: impl FnOnce(&mut Room),
    ) {
        let mut room =
            self.room(chain).cloned().unwrap_or_else(|| Room::blank(chain.clone(), source));
        change(&mut room);
        self.store_room(room);
    }

    pub(super) fn store_room(&mut self, room: Room) {
        let events = FeedEvent::of_room(self.room(&room.chain), &room);
        self.feed.of_rooms.extend(events);
        match (self.index.rooms.by_chain.get(&room.chain).copied(), room.is_blank()) {
            (Some(serial), true) => _ = self.remove(serial),
            (Some(serial), false) => self.edit(serial, |it| *it = Record::Room(Box::new(room))),
            (None, true) => {}
            (None, false) => _ = self.insert(Record::Room(Box::new(room))),
        }
    }

    /// Returns whether a room's chain of nodes has a client.
    pub(in crate::registry) fn has_nodes(&self, chain: &ChainName) -> bool {
        self.index.chains.of_nodes(chain).is_some_and(|known| !known.clients.is_empty())
    }

    /// Changes a client's attributes, and notifies the chain's watchers if they can see the change.
    pub(super) fn edit_attributes(&mut self, client: Serial, change: impl FnOnce(&mut Attributes)) {
        let Some(account) = self.account_of(client) else { return };
        let blank = Attributes::blank(client, account.chain.clone());
        let old = self.attributes_of(client).unwrap_or(&blank);
        let mut new = old.clone();
        change(&mut new);
        if new == *old {
            return;
        }
        let is_news = (&new.user, &new.data, new.grants) != (&old.user, &old.data, old.grants);
        match self.index.rooms.attributes.get(&client).copied() {
            Some(serial) if new == blank => _ = self.remove(serial),
            Some(serial) => self.edit(serial, |it| *it = Record::Attributes(Box::new(new))),
            None => _ = self.insert(Record::Attributes(Box::new(new))),
        }
        if is_news {
            self.announce_update(client);
        }
    }

    pub(in crate::registry) fn mark_page(&mut self, session: SessionId) {
        if let Some(client) = self.index.accounts.at(session) {
            self.edit_attributes(client, |attributes| attributes.is_page = true);
        }
    }

    /// Tells the watchers of a member's chain that the member has changed.
    pub(super) fn announce_update(&mut self, client: Serial) {
        let Some(account) = self.account_of(client) else { return };
        let (chain, membership) = (account.chain.clone(), account.membership);
        self.applied
            .room_changes
            .extend(membership.map(|it| RoomChange { chain, rank: Some(it.rank) }));
    }

    pub(in crate::registry) fn notify(&mut self, session: SessionId, notice: RoomNotice) {
        self.applied.deferred.push(Effect::Room(session, notice));
    }
}
