//! The index of one chain: its clients, its waiting sockets, and their order.
//!
//! Clients are kept in sets of serials. In a chain without sections, the order of serials is the
//! order of the chain, so a client's neighbour is simply the next serial in the set. In a chain
//! with sections, a search looks within the client's section first, and then asks [`Sections`] for
//! the next section of the run that has a match.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::sections::{SectionCounts, SectionId, Sections};
use crate::{
    base::ids::{ChainName, Part},
    registry::{
        ChainKey, ChainKind, ChainTotals, Client, RoomCounts, Serial,
        collections::counted::CountedSet,
    },
};

/// The index of one chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Chain {
    /// Its clients by their serials, over all runs.
    pub(in crate::registry) clients: CountedSet,
    /// Its waiting sockets.
    pub(in crate::registry) asks: PendingSockets,
    /// The clients whose heads are not linked. They always include the last client of each run.
    pub(in crate::registry) unlinked_heads: CountedSet,
    /// The clients that count as first (rule 12).
    pub(in crate::registry) marked: CountedSet,
    /// The ranks of its members.
    pub(in crate::registry) ranks: CountedSet,
    /// The nodes that are not members, or are away. Only the operator's counts depend on it.
    pub(in crate::registry) absent: CountedSet,
    pub(in crate::registry) sections: Sections,
    /// `None` while it would be empty, as it is in almost every chain. That saves memory.
    repairs: Option<Box<ChainRepairs>>,
}

/// What a chain has only while it is being repaired.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ChainRepairs {
    /// The number of waiting sockets with a current or past hold-down.
    hold_downs: u64,
    /// The last clients of cut-off runs, if their heads are waiting.
    waiting_runs: BTreeSet<Serial>,
}

/// The waiting sockets of a chain, in the order of serials. A client's tail comes before its head.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct PendingSockets {
    tails: CountedSet,
    heads: CountedSet,
    /// The clients with at least one waiting socket.
    clients: CountedSet,
}

impl PendingSockets {
    pub(in crate::registry) fn len(&self) -> u64 {
        self.tails.len() + self.heads.len()
    }

    pub(in crate::registry) fn contains(&self, (serial, part): &(Serial, Part)) -> bool {
        match part {
            Part::Tail => self.tails.contains(*serial),
            Part::Head => self.heads.contains(*serial),
        }
    }

    /// Returns the clients with a waiting socket.
    pub(in crate::registry) fn clients(&self) -> impl Iterator<Item = Serial> + '_ {
        self.clients.iter()
    }

    /// Returns the first waiting socket of the clients in `first..end`.
    fn from(&self, first: Serial, end: Serial) -> Option<(Serial, Part)> {
        let next = self.clients.first_in(first..end)?;
        Some((next, if self.tails.contains(next) { Part::Tail } else { Part::Head }))
    }

    fn after(&self, (serial, part): (Serial, Part), end: Serial) -> Option<(Serial, Part)> {
        if part == Part::Tail && self.heads.contains(serial) {
            return Some((serial, Part::Head));
        }
        self.from(Serial(serial.0 + 1), end)
    }

    fn before(&self, (serial, part): (Serial, Part), first: Serial) -> Option<(Serial, Part)> {
        if part == Part::Head && self.tails.contains(serial) {
            return Some((serial, Part::Tail));
        }
        let previous = self.clients.last_in(first..serial)?;
        Some((previous, if self.heads.contains(previous) { Part::Head } else { Part::Tail }))
    }
}

/// What one client contributes to the index of its chain. The default value stands for no client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct ClientFlags {
    pub(in crate::registry) exists: bool,
    pub(in crate::registry) is_head_unlinked: bool,
    pub(in crate::registry) is_marked: bool,
    /// Whether the tail and the head are waiting.
    pub(in crate::registry) asks: [bool; 2],
    pub(in crate::registry) hold_downs: u64,
}

impl Chain {
    /// Returns the number of clients, cut off or not.
    pub(in crate::registry) fn len(&self) -> u64 {
        self.clients.len()
    }

    /// Returns the tip, if its head is the chain's only waiting socket, and both the tip and
    /// `place` are in the section that takes newcomers. This is the fast path of a join: there is
    /// nothing to link or cut off.
    pub(in crate::registry) fn sole_waiting_tip(&self, place: Serial) -> Option<Serial> {
        let is_lone = self.asks.tails.is_empty() && self.asks.heads.len() == 1;
        let is_quiet = self.marked.is_empty() && self.waiting_run().is_none();
        let tip = self.clients.last().filter(|_| is_lone && is_quiet)?;
        let newest = self.sections.open().map_or(Serial(0), |open| self.sections.range(open).0);
        (self.asks.heads.contains(tip) && tip.min(place) >= newest).then_some(tip)
    }

    /// Returns the counts over all clients.
    fn sums(&self) -> SectionCounts {
        SectionCounts {
            clients: self.clients.len(),
            unlinked_heads: self.unlinked_heads.len(),
            marked: self.marked.len(),
            asking: self.asks.clients.len(),
            absent: self.absent.len(),
        }
    }

    /// Returns the counts over the path.
    pub(super) fn path(&self) -> SectionCounts {
        match self.sections.open() {
            Some(open) => self.sections.run(open),
            None => self.sums(),
        }
    }

    /// Returns the number of clients that are cut off.
    pub(in crate::registry) fn cut_off(&self) -> u64 {
        self.len() - self.path().clients
    }

    /// Returns the number of neighbours in the path that are not linked, and should be.
    pub(in crate::registry) fn gaps(&self) -> u64 {
        let path = self.path();
        // An unlinked head is not a broken link if it is the tip's, or precedes a client that
        // counts as first.
        path.unlinked_heads.saturating_sub(u64::from(path.clients > 0) + path.marked)
    }

    /// Returns the number of links in the path.
    pub(in crate::registry) fn links(&self) -> u64 {
        let path = self.path();
        path.clients - path.unlinked_heads
    }

    pub(in crate::registry) fn totals(&self) -> ChainTotals {
        ChainTotals {
            clients: self.len(),
            cut_off: self.cut_off(),
            asks: self.asks.len(),
            links: self.links(),
            broken_links: self.gaps(),
        }
    }

    /// Updates the sets for a client whose flags have changed. Its section's counts change by the
    /// same amount as the whole chain's, and applying that difference is much cheaper than
    /// recounting the section.
    pub(in crate::registry) fn change_flags(
        &mut self,
        serial: Serial,
        old: ClientFlags,
        new: ClientFlags,
    ) {
        let section = self.sections.find(serial).map(|section| (section, self.sums()));
        let asks = |flags: ClientFlags| flags.asks.contains(&true);
        for (set, was, is) in [
            (&mut self.clients, old.exists, new.exists),
            (&mut self.unlinked_heads, old.is_head_unlinked, new.is_head_unlinked),
            (&mut self.marked, old.is_marked, new.is_marked),
            (&mut self.asks.tails, old.asks[0], new.asks[0]),
            (&mut self.asks.heads, old.asks[1], new.asks[1]),
            (&mut self.asks.clients, asks(old), asks(new)),
        ] {
            match (was, is) {
                (false, true) => set.insert(serial),
                (true, false) => set.remove(serial),
                (true, true) | (false, false) => {}
            }
        }
        if old.hold_downs != new.hold_downs {
            self.edit_repairs(|it| it.hold_downs = it.hold_downs + new.hold_downs - old.hold_downs);
        }
        if let Some((section, before)) = section {
            let now = self.sections.own(section).plus(self.sums()).minus(before);
            self.sections.set_own(section, now);
        }
    }

    /// Marks a present node as absent, or the reverse.
    pub(super) fn set_absent(&mut self, client: Serial, is_absent: bool) {
        match is_absent {
            true => self.absent.insert(client),
            false => self.absent.remove(client),
        }
        if let Some(section) = self.sections.find(client) {
            let own = self.sections.own(section);
            let absent = if is_absent { own.absent + 1 } else { own.absent - 1 };
            self.sections.set_own(section, SectionCounts { absent, ..own });
        }
    }

    /// Recounts the clients of a section.
    pub(in crate::registry) fn sum_section(&mut self, section: SectionId) {
        let (first, end) = self.sections.range(section);
        self.sections.set_own(section, self.counts_in(first, end));
    }

    /// Returns the counts over the clients in `first..end`.
    pub(super) fn counts_in(&self, first: Serial, end: Serial) -> SectionCounts {
        SectionCounts {
            clients: self.clients.count(first, end),
            unlinked_heads: self.unlinked_heads.count(first, end),
            marked: self.marked.count(first, end),
            asking: self.asks.clients.count(first, end),
            absent: self.absent.count(first, end),
        }
    }

    /// Returns the half-open range of serials of a section. `None` stands for a chain without
    /// sections, and gives all serials.
    pub(super) fn range(&self, section: Option<SectionId>) -> (Serial, Serial) {
        section.map_or((Serial(0), Serial(u64::MAX)), |id| self.sections.range(id))
    }

    /// Returns the section that covers `serial`. The result is `Some(None)` if the chain has no
    /// sections, and `None` if it has sections but none covers this serial.
    pub(in crate::registry) fn section_of(&self, serial: Serial) -> Option<Option<SectionId>> {
        if self.sections.is_empty() { Some(None) } else { self.sections.find(serial).map(Some) }
    }

    /// Returns the next client of the run in the direction that the socket `part` faces. This also
    /// works if the client at `serial` has been removed.
    pub(in crate::registry) fn neighbour(&self, serial: Serial, part: Part) -> Option<Serial> {
        let section = self.section_of(serial)?;
        let (first, end) = self.range(section);
        let here = match part {
            Part::Head => self.clients.first_in(Serial(serial.0 + 1)..end),
            Part::Tail => self.clients.last_in(first..serial),
        };
        here.or_else(|| {
            let forward = part == Part::Head;
            let beyond = self.sections.beyond(section?, forward, |sums| sums.clients > 0)?;
            self.end_of(beyond, part.opposite())
        })
    }

    /// Returns the first client of a section for `Part::Tail`, and its last client for
    /// `Part::Head`.
    fn end_of(&self, section: SectionId, part: Part) -> Option<Serial> {
        let (first, end) = self.sections.range(section);
        match part {
            Part::Tail => self.clients.first_in(first..end),
            Part::Head => self.clients.last_in(first..end),
        }
    }

    /// Returns the next waiting socket in the run after `at` or, unless `forward`, before it.
    pub(in crate::registry) fn next_request(
        &self,
        at: (Serial, Part),
        forward: bool,
    ) -> Option<(Serial, Part)> {
        let section = self.section_of(at.0)?;
        let (first, end) = self.range(section);
        let here = match forward {
            true => self.asks.after(at, end),
            false => self.asks.before(at, first),
        };
        here.or_else(|| {
            let beyond = self.sections.beyond(section?, forward, |sums| sums.asking > 0)?;
            let (first, end) = self.sections.range(beyond);
            match forward {
                true => self.asks.from(first, end),
                false => self.asks.before((end, Part::Tail), first),
            }
        })
    }

    /// Returns the client at the other end of the gap, if the waiting socket `at` is an end of a
    /// gap.
    pub(in crate::registry) fn across_gap(&self, at: (Serial, Part)) -> Option<Serial> {
        let facing = self.next_request(at, at.1 == Part::Head)?;
        (facing.1 == at.1.opposite()).then_some(facing.0)
    }

    /// Returns the first and the last client of the run that `serial` belongs to.
    pub(in crate::registry) fn ends(&self, serial: Serial) -> Option<(Serial, Serial)> {
        let Some(section) = self.section_of(serial)? else {
            return Some((self.clients.first()?, self.clients.last()?));
        };
        self.run_ends(section)
    }

    /// Returns the first and the last client of the path.
    pub(in crate::registry) fn path_ends(&self) -> Option<(Serial, Serial)> {
        self.ends(Serial(u64::MAX))
    }

    fn run_ends(&self, section: SectionId) -> Option<(Serial, Serial)> {
        let (first, last) = self.sections.ends(section);
        let first = self.nearest(first, Part::Tail)?;
        Some((first, self.nearest(last, Part::Head)?))
    }

    /// Like [`Self::end_of`], but for an empty section it searches on through the run: forwards for
    /// `Part::Tail`, and backwards for `Part::Head`.
    pub(in crate::registry) fn nearest(&self, section: SectionId, part: Part) -> Option<Serial> {
        let holder = match self.sections.own(section).clients {
            0 => self.sections.beyond(section, part == Part::Tail, |sums| sums.clients > 0)?,
            _ => section,
        };
        self.end_of(holder, part)
    }

    /// Returns whether the position `serial` is in the path.
    pub(in crate::registry) fn is_path(&self, serial: Serial) -> bool {
        match (self.section_of(serial), self.sections.open()) {
            (Some(Some(section)), Some(open)) => self.sections.is_one_run(section, open),
            (Some(None), _) => true,
            (Some(Some(_)) | None, _) => false,
        }
    }

    /// Returns the last client of a cut-off run whose last head is waiting. Of several such
    /// clients, it returns the oldest.
    pub(in crate::registry) fn waiting_run(&self) -> Option<Serial> {
        self.repairs.as_ref()?.waiting_runs.first().copied()
    }

    /// Records whether a client ends a cut-off run and has a waiting head.
    pub(in crate::registry) fn set_waiting_run(&mut self, last: Serial, is_waiting: bool) {
        if is_waiting {
            self.edit_repairs(|it| _ = it.waiting_runs.insert(last));
        } else if self.repairs.is_some() {
            self.edit_repairs(|it| _ = it.waiting_runs.remove(&last));
        }
    }

    /// Returns whether a waiting socket has a current or past hold-down. That is rare, so the rules
    /// can usually skip the search for hold-downs.
    pub(in crate::registry) fn has_hold_downs(&self) -> bool {
        self.repairs.as_ref().is_some_and(|it| it.hold_downs > 0)
    }

    fn edit_repairs(&mut self, edit: impl FnOnce(&mut ChainRepairs)) {
        edit(self.repairs.get_or_insert_default());
        self.repairs.take_if(|it| **it == ChainRepairs::default());
    }
}

/// All chains, by kind and by room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Chains([NamedChains; 2]);

impl Chains {
    pub(in crate::registry) fn of_kind(&self, kind: ChainKind) -> &NamedChains {
        &self.0[kind as usize]
    }

    pub(in crate::registry) fn of_kind_mut(&mut self, kind: ChainKind) -> &mut NamedChains {
        &mut self.0[kind as usize]
    }

    pub(in crate::registry) fn get(&self, key: &ChainKey) -> Option<&Chain> {
        self.of_kind(key.kind).get(&key.room)
    }

    /// Returns the chain that a client is in.
    pub(in crate::registry) fn of_client(&self, client: &Client) -> Option<&Chain> {
        self.of_kind(client.kind).get(&client.chain)
    }

    /// Returns a room's chain of nodes.
    pub(in crate::registry) fn of_nodes(&self, room: &ChainName) -> Option<&Chain> {
        self.of_kind(ChainKind::Nodes).get(room)
    }

    /// Returns the chains that a room has, the chain of nodes first.
    pub(in crate::registry) fn of_room(&self, room: &ChainName) -> impl Iterator<Item = &Chain> {
        self.0.iter().filter_map(|chains| chains.get(room))
    }

    /// Returns the sum over a room's chains.
    pub(in crate::registry) fn totals(&self, room: &ChainName) -> ChainTotals {
        self.of_room(room).map(Chain::totals).fold(ChainTotals::default(), ChainTotals::plus)
    }

    /// Returns the sum of the operator's counts over a room's chains.
    pub(in crate::registry) fn counts(&self, room: &ChainName) -> RoomCounts {
        self.of_room(room).map(Chain::counts).fold(RoomCounts::default(), RoomCounts::plus)
    }

    pub(in crate::registry) fn iter(&self) -> impl Iterator<Item = (ChainKey, &Chain)> {
        ChainKind::BOTH.into_iter().flat_map(move |kind| {
            self.of_kind(kind).iter().map(move |(room, chain)| (ChainKey::new(room, kind), chain))
        })
    }
}

/// The chains of one kind, by the names of their rooms.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) struct NamedChains {
    /// The chains, stored without holes so that the vector can shrink. Removing a chain moves the
    /// last chain into its slot.
    slots: Vec<(ChainName, Chain)>,
    names: BTreeMap<ChainName, usize>,
    /// The slot that was changed last. A command accesses its chain about forty times, and this
    /// cache saves all lookups by name except the first.
    last: usize,
}

impl PartialEq for NamedChains {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for NamedChains {}

impl NamedChains {
    pub(in crate::registry) fn get(&self, name: &ChainName) -> Option<&Chain> {
        Some(&self.slots[self.slot(name)?].1)
    }

    pub(in crate::registry) fn get_mut(&mut self, name: &ChainName) -> Option<&mut Chain> {
        let slot = self.slot(name)?;
        Some(&mut self.slots[slot].1)
    }

    fn slot(&self, name: &ChainName) -> Option<usize> {
        match self.slots.get(self.last) {
            Some((last, _)) if Arc::ptr_eq(&last.0, &name.0) || last == name => Some(self.last),
            Some(_) | None => self.names.get(name).copied(),
        }
    }

    /// Returns the stored copy of a chain's name, so that all its clients share one allocation.
    pub(in crate::registry) fn name(&self, name: &ChainName) -> ChainName {
        self.slot(name).map_or(name, |slot| &self.slots[slot].0).clone()
    }

    /// Returns a chain, and creates it if it does not exist.
    pub(in crate::registry) fn get_or_make(&mut self, name: &ChainName) -> &mut Chain {
        self.last = self.slot(name).unwrap_or_else(|| {
            let slot = self.slots.len();
            // Doubling would leave up to half of the capacity unused.
            if slot == self.slots.capacity() {
                self.slots.reserve_exact(slot / 8 + 1);
            }
            self.slots.push((name.clone(), Chain::default()));
            self.names.insert(name.clone(), slot);
            slot
        });
        &mut self.slots[self.last].1
    }

    pub(in crate::registry) fn remove(&mut self, name: &ChainName) {
        let Some(slot) = self.names.remove(name) else { return };
        self.slots.swap_remove(slot);
        if let Some((moved, _)) = self.slots.get(slot) {
            self.names.insert(moved.clone(), slot);
        }
        if self.slots.len() < self.slots.capacity() / 2 {
            self.slots.shrink_to(self.slots.len() * 9 / 8);
        }
    }

    /// Returns all chains, by their names.
    fn iter(&self) -> impl Iterator<Item = (&ChainName, &Chain)> {
        self.names.iter().map(|(name, slot)| (name, &self.slots[*slot].1))
    }

    /// Returns the names in order, starting at `first`.
    pub(in crate::registry) fn names_from(
        &self,
        first: ChainName,
    ) -> impl Iterator<Item = &ChainName> {
        self.names.range(first..).map(|(name, _)| name)
    }
}
