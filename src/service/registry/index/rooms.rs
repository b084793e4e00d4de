//! The indexes of rooms, of clients' attributes and users, and of replaced nodes. It also sums the
//! rooms' bytes for the storage limits.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    base::ids::{ChainName, QuotaKey, Timestamp},
    registry::{Attributes, ProgramRun, ReplacedNode, Room, SecretHash, Serial},
};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct RoomIndex {
    pub(in crate::registry) by_chain: BTreeMap<ChainName, Serial>,
    pub(in crate::registry) bytes: u64,
    /// The bytes of the rooms of each source and network, by [`QuotaKey::number`].
    bytes_by_holder: BTreeMap<u64, u64>,
    /// The rooms whose state is kept beyond the retention, in the order in which they expire.
    pub(in crate::registry) kept: BTreeSet<(Timestamp, ChainName)>,
    pub(in crate::registry) kept_bytes: u64,
    /// Maps a client's serial to the serial of its attributes record.
    pub(in crate::registry) attributes: BTreeMap<Serial, Serial>,
    users: ByUser,
    /// The records of replaced nodes, the oldest first.
    pub(in crate::registry) replaced: BTreeSet<Serial>,
    replaced_by_user: ByUser,
    replaced_by_chain: BTreeSet<(ChainName, Serial)>,
    pub(in crate::registry) replaced_runs: BTreeSet<(SecretHash, ProgramRun)>,
}

type ByUser = BTreeSet<(ChainName, Arc<str>, Serial)>;

fn serials_of<'a>(
    all: &'a ByUser,
    chain: &ChainName,
    user: &Arc<str>,
) -> impl Iterator<Item = Serial> + use<'a> {
    let key = |serial| (chain.clone(), Arc::clone(user), Serial(serial));
    all.range(key(0)..key(u64::MAX)).map(|(.., serial)| *serial)
}

impl RoomIndex {
    /// Updates the index for a changed room. `old` is `None` for an insertion, and `new` for a
    /// removal.
    pub(super) fn change_room(&mut self, serial: Serial, old: Option<&Room>, new: Option<&Room>) {
        let Some(room) = old.or(new) else { return };
        match new {
            Some(_) => self.by_chain.insert(room.chain.clone(), serial),
            None => self.by_chain.remove(&room.chain),
        };
        let [was, is] = [old, new].map(|it| Some((it?.kept_until?, room.chain.clone())));
        was.inspect(|kept| _ = self.kept.remove(kept));
        self.kept.extend(is);
        let [was, is] = [old, new].map(|room| room.map_or_default(Room::kept_bytes));
        self.kept_bytes = self.kept_bytes + is - was;
        let [was, is] = [old, new].map(|room| room.map_or_default(Room::bytes));
        self.bytes = self.bytes + is - was;
        let [was, is] =
            [old, new].map(|room| room.map_or_default(|it| it.bytes() - it.kept_bytes()));
        for holder in room.source.holders() {
            match self.bytes_of(holder) + is - was {
                0 => self.bytes_by_holder.remove(&holder.number()),
                bytes => self.bytes_by_holder.insert(holder.number(), bytes),
            };
        }
    }

    pub(super) fn change_attributes(
        &mut self,
        serial: Serial,
        old: Option<&Attributes>,
        new: Option<&Attributes>,
    ) {
        let user_of = |it: &Attributes| Some((it.chain.clone(), it.user.clone()?, it.client));
        if let Some(old) = old {
            self.attributes.remove(&old.client);
            user_of(old).inspect(|user| _ = self.users.remove(user));
        }
        if let Some(new) = new {
            self.attributes.insert(new.client, serial);
            self.users.extend(user_of(new));
        }
    }

    pub(in crate::registry) fn bytes_of(&self, holder: QuotaKey) -> u64 {
        self.bytes_by_holder.get(&holder.number()).copied().unwrap_or_default()
    }

    /// Returns the clients that a user has in a chain.
    pub(in crate::registry) fn clients_of(
        &self,
        chain: &ChainName,
        user: &Arc<str>,
    ) -> impl Iterator<Item = Serial> + use<'_> {
        serials_of(&self.users, chain, user)
    }

    /// Returns the records of a user's replaced nodes, the oldest first.
    pub(in crate::registry) fn replaced_of(
        &self,
        chain: &ChainName,
        user: &Arc<str>,
    ) -> impl Iterator<Item = Serial> + use<'_> {
        serials_of(&self.replaced_by_user, chain, user)
    }

    /// Returns the records of a chain's replaced nodes, the oldest first.
    pub(in crate::registry) fn replaced_in(
        &self,
        chain: &ChainName,
    ) -> impl DoubleEndedIterator<Item = Serial> + use<'_> {
        let key = |serial| (chain.clone(), Serial(serial));
        self.replaced_by_chain.range(key(0)..key(u64::MAX)).map(|(_, serial)| *serial)
    }

    pub(super) fn change_replaced(&mut self, serial: Serial, node: &ReplacedNode, is_there: bool) {
        let (user, run) =
            ((node.chain.clone(), Arc::clone(&node.user), serial), (node.secret, node.run));
        if is_there {
            self.replaced.insert(serial);
            self.replaced_by_user.insert(user);
            self.replaced_by_chain.insert((node.chain.clone(), serial));
            self.replaced_runs.insert(run);
        } else {
            self.replaced.remove(&serial);
            self.replaced_by_user.remove(&user);
            self.replaced_by_chain.remove(&(node.chain.clone(), serial));
            self.replaced_runs.remove(&run);
        }
    }
}
