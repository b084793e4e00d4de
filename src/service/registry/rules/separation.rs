//! Splits each room into a chain of nodes and a chain of plain JSON clients, when rules version 14
//! comes into force (rule 45).
//!
//! Each run becomes one run of each kind, in the same order. So two neighbours of the same kind
//! stay neighbours, and keep their link.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::ids::{ChainName, Part, PartExt as _},
    registry::{
        ChainKey, ChainKind, PendingRef, Record, Registry, Section, Serial, Side,
        index::sections::SectionId,
    },
};

impl Registry {
    /// Moves all plain JSON clients into chains of their own. This visits every record.
    pub(in crate::registry) fn separate_kinds(&mut self) {
        let (nodes, plain): (Vec<Serial>, Vec<Serial>) =
            self.all_clients().partition(|client| self.is_node(*client));
        self.conclude_mixed_offers();
        let sockets = self.all_clients().flat_map(|client| Part::BOTH.map(|part| (client, part)));
        let parted = Vec::from_iter(sockets.filter(|at| self.has_foreign_partner(*at)));
        for (client, part) in &parted {
            self.end_partnership(*client, *part, false, None);
        }
        for node in nodes {
            let sockets = self.client(node).map_or_default(|it| it.sockets());
            sockets.into_iter().flatten().for_each(|socket| self.forget_answers_naming(socket));
        }

        let rooms = plain.iter().filter_map(|client| Some(self.client(*client)?.chain.clone()));
        let rooms: BTreeSet<ChainName> = rooms.collect();
        rooms.iter().for_each(|room| self.copy_sections(room));
        // Rebuilding the index once is much faster than moving a million clients within it.
        for serial in plain {
            let Some(record) = self.dataset.records.get_mut(serial) else { continue };
            let old = record.clone();
            record.client_mut().into_iter().for_each(|client| client.kind = ChainKind::Plain);
            self.touch(serial, Some(&old));
        }
        self.rebuild_index();

        for room in &rooms {
            ChainKind::BOTH.into_iter().for_each(|kind| self.tidy(&ChainKey::new(room, kind)));
            self.update_room_retention(room);
        }
        // The new index does not know which nodes have lost a partner.
        for (client, part) in parted {
            if self.is_node(client) {
                self.index.accounts.mark_dirty(client, part);
            }
        }
    }

    fn all_clients(&self) -> impl Iterator<Item = Serial> {
        self.dataset.records.iter().filter_map(|(serial, record)| record.client().map(|_| serial))
    }

    /// Concludes each offer between a node and a plain JSON client. It may have been read, so the
    /// recipient must lose that partner like any other.
    fn conclude_mixed_offers(&mut self) {
        let is_node = |at: &PendingRef| matches!(at, PendingRef::Side(it, _) if self.is_node(*it));
        let mixed = self.index.offers.iter().filter(|(of, to)| is_node(of) != is_node(to));
        for recipient in Vec::from_iter(mixed.map(|(_, to)| *to)) {
            self.conclude_offer_to(recipient);
        }
    }

    /// Returns whether a socket's partner is of the other kind. Only a plain JSON request has a
    /// repair id, so that holds for every pair of a node, which it has kept from before it switched
    /// protocols (rule 21).
    fn has_foreign_partner(&self, (client, part): (Serial, Part)) -> bool {
        match self.client(client).map(|it| it.side(part)) {
            Some(Side::Linked { .. }) => self
                .neighbour(client, part)
                .is_some_and(|other| self.is_node(other) != self.is_node(client)),
            Some(Side::Paired { partner, .. }) => {
                self.is_node(client)
                    || self.find(partner.endpoint()).is_some_and(|(other, _)| self.is_node(other))
            }
            Some(Side::Open(_) | Side::Asking(_)) | None => false,
        }
    }

    /// Gives a room's chain of plain JSON clients the same runs as its chain of nodes.
    fn copy_sections(&mut self, room: &ChainName) {
        let originals = self.sections_of(&ChainKey::new(room, ChainKind::Nodes));
        let originals =
            originals.into_iter().filter_map(|id| Some((id, self.section(id)?.clone())));
        let originals = Vec::from_iter(originals);
        let mut copies = BTreeMap::new();
        for (id, section) in &originals {
            let copy = Section { kind: ChainKind::Plain, next: None, ..section.clone() };
            copies.insert(*id, self.insert(Record::Section(copy)));
        }
        for (id, section) in &originals {
            self.set_next(copies[id], section.next.map(|next| copies[&next]));
        }
    }

    /// Drops the sections that have only had clients of the other kind, and has the chain's first
    /// client settled, which may be new in that position.
    fn tidy(&mut self, chain: &ChainKey) {
        for id in self.sections_of(chain) {
            // Dropping an earlier section may have merged this one away.
            self.drop_if_empty(chain, self.section(id).map(|_| id));
        }
        let Some(known) = self.chain(chain) else { return };
        if known.clients.is_empty() {
            self.drop_chain(chain);
        } else if let Some((first, _)) = known.path_ends() {
            self.unsettle_client(first);
        }
    }

    fn sections_of(&self, chain: &ChainKey) -> Vec<SectionId> {
        self.chain(chain).map_or_default(|known| known.sections.ids().collect())
    }
}
