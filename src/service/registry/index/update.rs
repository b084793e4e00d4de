//! Updates the indexes when a record changes. Each index entry is a function of one record, so only
//! the entries that differ are touched.

use std::collections::BTreeMap;

use super::{Index, path::ClientFlags, sockets::sockets_of};
use crate::{
    base::ids::{ChainName, Part, RepairId},
    registry::{
        Account, Caller, ChainKey, ChainKind, Client, ConnectionState, Past, PendingRef,
        PendingRequest, Record, Request, Section, Serial,
    },
};

/// Returns the value to remove and the value to insert. Both are `None` if nothing has changed.
fn moved<T: PartialEq>(old: Option<T>, new: Option<T>) -> (Option<T>, Option<T>) {
    if old == new { (None, None) } else { (old, new) }
}

impl Index {
    /// Updates the indexes for one changed record. `old` is `None` for an insertion, and `new` for
    /// a removal. An edit never changes a record's kind or its chain.
    pub(in crate::registry) fn update(
        &mut self,
        serial: Serial,
        old: Option<&Record>,
        new: Option<&Record>,
    ) {
        // An edit never changes a client's sockets. `Registry::reindex_client` does that by
        // removing and inserting the client.
        if let (None, Some(Record::Client(client))) = (old, new) {
            let sockets = sockets_of(serial, client).into_iter();
            sockets.for_each(|(socket, serial, part)| self.sockets.insert(socket, serial, part));
        } else if let (Some(Record::Client(client)), None) = (old, new) {
            let sockets = sockets_of(serial, client).into_iter();
            sockets.for_each(|(socket, ..)| self.sockets.remove(socket));
        }
        self.update_all_but_sockets(serial, old, new);
    }

    /// Like [`Self::update`], but skips the socket index, which a rebuild fills in bulk.
    pub(in crate::registry) fn update_all_but_sockets(
        &mut self,
        serial: Serial,
        old: Option<&Record>,
        new: Option<&Record>,
    ) {
        let kept = new.map(|_| serial);
        match old.or(new) {
            Some(Record::Client(client)) => {
                self.note_change(&client.chain);
                let [old, new] = [old, new].map(|record| record.and_then(Record::client));
                self.change_client(serial, client, old, new);
            }
            Some(Record::Caller(caller)) => {
                let [old, new] = [old, new].map(|record| record.and_then(Record::caller));
                self.change_caller(serial, caller, old, new);
            }
            Some(Record::Section(section)) => {
                self.note_change(&section.chain);
                let [old, new] = [old, new].map(|record| record.and_then(Record::section));
                self.change_section(serial, &section.chain_key(), old, new);
            }
            Some(Record::Account(_)) => {
                let [old, new] = [old, new].map(|record| match record {
                    Some(Record::Account(account)) => Some(&**account),
                    Some(_) | None => None,
                });
                self.accounts.change(serial, old, new);
                self.link_paths.change(old, new);
                self.change_absence(old, new);
                self.change_rank(old, new);
                if let Some(room) = self.pools.change_account(old, new) {
                    self.update_offer(room);
                }
            }
            Some(Record::Room(room)) => {
                let [old, new] = [old, new].map(|record| record.and_then(Record::room));
                self.note_change(&room.chain);
                self.rooms.change_room(serial, old, new);
                self.pools.change_room(&room.chain, new);
                self.update_offer(&room.chain);
            }
            Some(Record::Attributes(_)) => {
                let [old, new] = [old, new].map(|record| record.and_then(Record::attributes));
                self.rooms.change_attributes(serial, old, new);
            }
            // The indexed fields of the remaining kinds never change, so only insertions and
            // removals matter.
            Some(Record::Replaced(node)) => self.rooms.change_replaced(serial, node, new.is_some()),
            Some(Record::Farewells(it)) => set_entry(&mut self.farewells, it.chain.clone(), kept),
            Some(Record::Answer(answer)) => {
                let key = (answer.socket, answer.source, answer.id.clone());
                set_entry(&mut self.answers, key, kept);
                let named = (answer.partner.endpoint(), serial);
                match (old, new) {
                    (None, Some(_)) => self.answers_by_partner.insert(named),
                    (Some(_), None) => self.answers_by_partner.remove(named),
                    (Some(_), Some(_)) | (None, None) => {}
                }
            }
            Some(Record::Peer(peer)) => set_entry(&mut self.peers, peer.id, kept),
            Some(Record::Terms(terms)) => set_entry(&mut self.terms, terms.chain.clone(), kept),
            None => {}
        }
    }

    fn update_offer(&mut self, room: &ChainName) {
        let members = self.chains.of_nodes(room).map_or_default(|chain| chain.ranks.len());
        self.pools.update(room, members);
    }

    fn change_absence(&mut self, old: Option<&Account>, new: Option<&Account>) {
        let [was, is] = [old, new].map(|account| account.is_some_and(|it| !it.is_present()));
        if let Some(account) = old.or(new).filter(|_| was != is) {
            self.note_change(&account.chain);
            let chain = self.chains.of_kind_mut(ChainKind::Nodes).get_or_make(&account.chain);
            chain.set_absent(account.client, is);
        }
    }

    fn change_rank(&mut self, old: Option<&Account>, new: Option<&Account>) {
        let rank_of = |account: Option<&Account>| Some(account?.membership?.rank);
        let (was, is) = moved(rank_of(old), rank_of(new));
        if let Some(account) = old.or(new).filter(|_| was != is) {
            self.note_change(&account.chain);
        }
        if let Some((rank, account)) = was.zip(old) {
            let ranks =
                &mut self.chains.of_kind_mut(ChainKind::Nodes).get_or_make(&account.chain).ranks;
            ranks.remove(rank);
            self.pools.update(&account.chain, ranks.len());
            self.rejoined.remove(&rank);
        }
        if let Some((rank, account)) = is.zip(new) {
            let ranks =
                &mut self.chains.of_kind_mut(ChainKind::Nodes).get_or_make(&account.chain).ranks;
            ranks.insert(rank);
            self.pools.update(&account.chain, ranks.len());
            if rank != account.client {
                self.rejoined.insert(rank, account.client);
            }
        }
    }

    /// Updates the indexes for a changed client. `client` is whichever of `old` and `new` exists.
    fn change_client(
        &mut self,
        serial: Serial,
        client: &Client,
        old: Option<&Client>,
        new: Option<&Client>,
    ) {
        let [was, is] = [old, new].map(|client| client.map_or_default(flags_of));
        if was != is {
            let chain = self.chains.of_kind_mut(client.kind).get_or_make(&client.chain);
            chain.change_flags(serial, was, is);
            // A change in the number of hold-downs alone does not require settling.
            if (ClientFlags { hold_downs: 0, ..was }) != (ClientFlags { hold_downs: 0, ..is }) {
                self.unsettled.insert((client.chain_key(), serial));
            }
        }
        if let (Some(old), Some(new), Some(_)) = (old, new, self.accounts.of(serial)) {
            let changed = [Part::Tail, Part::Head].into_iter();
            let changed = changed.filter(|part| !old.side(*part).is_same_state(new.side(*part)));
            changed.for_each(|part| self.accounts.mark_dirty(serial, part));
        }
        for part in [Part::Tail, Part::Head] {
            let [old, new] = [old, new].map(|client| client.and_then(|it| it.side(part).ask()));
            self.update_request(PendingRef::Side(serial, part), Some(client), old, new);
        }
    }

    fn update_request(
        &mut self,
        at: PendingRef,
        client: Option<&Client>,
        old: Option<&PendingRequest>,
        new: Option<&PendingRequest>,
    ) {
        // Copies of a record share each unchanged request, so equal pointers mean that nothing has
        // changed.
        if old.map(std::ptr::from_ref) == new.map(std::ptr::from_ref) {
            return;
        }
        let session = |ask: &PendingRequest| ask.session;
        let (was, is) = moved(old.map(session), new.map(session));
        was.inspect(|session| self.sessions.remove((*session, at)));
        is.inspect(|session| self.sessions.insert((*session, at)));

        let (was, is) = moved(old.and_then(id_of), new.and_then(id_of));
        if let Some(id) = was {
            self.waiting.remove((id.clone(), at));
            self.free.remove((id.clone(), client.map(Client::chain_key), at));
        }
        is.inspect(|id| self.waiting.insert((RepairId::clone(id), at)));
        if was.or(is).is_some() {
            self.unsettled_requests.insert(at);
        }

        let offered = |ask: &PendingRequest| {
            if let ConnectionState::Offered(to) = ask.line { Some(to) } else { None }
        };
        let (was, is) = moved(old.and_then(offered), new.and_then(offered));
        was.inspect(|to| _ = self.offers.remove(to));
        is.inspect(|to| _ = self.offers.insert(*to, at));
        for to in [was, is].into_iter().flatten() {
            self.unsettled_offers.extend([to, at]);
        }
    }

    fn change_caller(
        &mut self,
        serial: Serial,
        caller: &Caller,
        old: Option<&Caller>,
        new: Option<&Caller>,
    ) {
        let wait = (caller.socket.endpoint(), serial);
        match (old, new) {
            (None, Some(_)) => self.callers.insert(wait),
            (Some(_), None) => self.callers.remove(wait),
            (Some(_), Some(_)) | (None, None) => {}
        }
        let [old, new] = [old, new].map(|caller| caller.map(|caller| &caller.ask));
        self.update_request(PendingRef::Caller(serial), None, old, new);
    }

    pub(in crate::registry) fn change_section(
        &mut self,
        serial: Serial,
        chain: &ChainKey,
        old: Option<&Section>,
        new: Option<&Section>,
    ) {
        let chain = self.chains.of_kind_mut(chain.kind).get_or_make(&chain.room);
        let next = moved(old.and_then(|it| it.next), new.and_then(|it| it.next));
        let first = moved(old.map(|it| it.first), new.map(|it| it.first));
        let last = moved(old.map(|it| it.last), new.map(|it| it.last));
        // The order matters: a section must leave its run before it is removed, and must have its
        // range and counts before it joins a run.
        next.0.inspect(|_| chain.sections.unlink(serial));
        first.0.inspect(|first| chain.sections.forget_first(*first));
        match (old, new) {
            (None, Some(_)) => chain.sections.insert(serial),
            (Some(_), None) => chain.sections.remove(serial),
            (Some(_), Some(_)) | (None, None) => {}
        }
        first.1.inspect(|first| chain.sections.set_first(serial, *first));
        if let Some(last) = last.1 {
            chain.sections.set_last(serial, last);
            chain.sum_section(serial);
        }
        next.1.inspect(|next| chain.sections.link(serial, *next));
    }
}

fn id_of(ask: &PendingRequest) -> Option<&RepairId> {
    if let Request::Reconnect(id) = &ask.request { Some(id) } else { None }
}

fn flags_of(client: &Client) -> ClientFlags {
    let asks = [Part::Tail, Part::Head].map(|part| client.side(part).ask());
    let holds_down = |ask: &PendingRequest| match ask.past {
        Past::Parted(parting) => parting.hold_down_ends().is_some(),
        Past::New | Past::Lost => false,
    };
    ClientFlags {
        exists: true,
        is_head_unlinked: !client.head_side.is_linked(),
        is_marked: client.is_marked,
        asks: asks.map(|ask| ask.is_some()),
        hold_downs: asks.into_iter().flatten().filter(|ask| holds_down(ask)).count() as u64,
    }
}

/// Maps a key to a record's serial, or removes the key if the record is gone.
fn set_entry<K: Ord>(map: &mut BTreeMap<K, Serial>, key: K, serial: Option<Serial>) {
    match serial {
        Some(serial) => map.insert(key, serial),
        None => map.remove(&key),
    };
}
