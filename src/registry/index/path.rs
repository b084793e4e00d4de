//! The index of one chain: its clients, its waiting sockets, and their order.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::sections::{SectionCounts, SectionId, Sections};
use crate::{
    base::ids::{ChainName, Part},
    registry::{ChainTotals, Serial, collections::counted::CountedSet},
};

/// One chain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Chain {
    /// Its clients by their serials, over all runs.
    pub(in crate::registry) clients: CountedSet,
    pub(in crate::registry) asks: PendingSockets,
    /// The clients whose heads are not linked; the last one of a run is always among them.
    pub(in crate::registry) loose: CountedSet,
    /// Waiting sockets with a current or past hold-down. It is almost always 0, which skips the
    /// search for them.
    pub(in crate::registry) doubts: u64,
    /// The clients that count as first.
    pub(in crate::registry) marked: CountedSet,
    /// The ranks of its members.
    pub(in crate::registry) ranks: CountedSet,
    pub(in crate::registry) sections: Sections,
    /// The last clients of detached runs, if their heads are waiting.
    pub(in crate::registry) waiting_runs: BTreeSet<Serial>,
}

/// The asking sockets of a chain, in the order of the serials; a client's tail comes before its
/// head.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct PendingSockets {
    tails: CountedSet,
    heads: CountedSet,
    /// The clients that they belong to.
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

    /// Returns the first one from a client on, and before another one.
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

/// The marks of one client in its chain, at its serial.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct Presence {
    pub(in crate::registry) is_taken: bool,
    pub(in crate::registry) is_loose: bool,
    pub(in crate::registry) is_marked: bool,
    /// Whether the tail and the head are waiting.
    pub(in crate::registry) asks: [bool; 2],
    pub(in crate::registry) doubts: u64,
}

impl Chain {
    /// Returns the number of clients, cut off or not.
    pub(in crate::registry) fn len(&self) -> u64 {
        self.clients.len()
    }

    /// Returns the tip, if its head is the only waiting socket in the chain and `place` is beside
    /// newcomers. This is the fast path of a join: nothing is to be linked or cut off.
    pub(in crate::registry) fn lone_request(&self, place: Serial) -> Option<Serial> {
        let is_lone = self.asks.tails.is_empty() && self.asks.heads.len() == 1;
        let is_quiet = self.marked.is_empty() && self.waiting_runs.is_empty();
        let tip = self.clients.last().filter(|_| is_lone && is_quiet)?;
        let newest = self.sections.open().map_or(Serial(0), |open| self.sections.range(open).0);
        (self.asks.heads.contains(tip) && tip.min(place) >= newest).then_some(tip)
    }

    /// Returns the sums over all clients.
    fn sums(&self) -> SectionCounts {
        SectionCounts {
            clients: self.clients.len(),
            loose: self.loose.len(),
            marked: self.marked.len(),
            asking: self.asks.clients.len(),
        }
    }

    /// Returns the sums over the path.
    fn path(&self) -> SectionCounts {
        match self.sections.open() {
            Some(open) => self.sections.run(open),
            None => self.sums(),
        }
    }

    /// Clients that are cut off.
    pub(in crate::registry) fn cut_off(&self) -> u64 {
        self.len() - self.path().clients
    }

    /// Neighbours in the path that are not linked, and should be.
    pub(in crate::registry) fn gaps(&self) -> u64 {
        let path = self.path();
        path.loose.saturating_sub(u64::from(path.clients > 0) + path.marked)
    }

    /// Links between clients of the path.
    pub(in crate::registry) fn links(&self) -> u64 {
        let path = self.path();
        path.clients - path.loose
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

    /// Changes what there is at a serial. What all clients together have more or less is what its
    /// section has more or less, which is much cheaper than to count that again.
    pub(in crate::registry) fn change_presence(
        &mut self,
        serial: Serial,
        old: Presence,
        new: Presence,
    ) {
        let section = self.sections.find(serial).map(|section| (section, self.sums()));
        let asks = |seat: Presence| seat.asks.contains(&true);
        for (set, was, is) in [
            (&mut self.clients, old.is_taken, new.is_taken),
            (&mut self.loose, old.is_loose, new.is_loose),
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
        self.doubts = self.doubts + new.doubts - old.doubts;
        if let Some((section, before)) = section {
            let now = self.sections.own(section).plus(self.sums()).minus(before);
            self.sections.set_own(section, now);
        }
    }

    /// Counts what a section has.
    pub(in crate::registry) fn sum_section(&mut self, section: SectionId) {
        let (first, end) = self.sections.range(section);
        let own = SectionCounts {
            clients: self.clients.count(first, end),
            loose: self.loose.count(first, end),
            marked: self.marked.count(first, end),
            asking: self.asks.clients.count(first, end),
        };
        self.sections.set_own(section, own);
    }

    /// Returns the serials of the clients around `serial` in its section; all of them, if there is
    /// one run in the order of serials.
    fn range(&self, section: Option<SectionId>) -> (Serial, Serial) {
        section.map_or((Serial(0), Serial(u64::MAX)), |id| self.sections.range(id))
    }

    /// Returns the section that `serial` belongs to: `None` if it belongs to none; in a chain that
    /// has no sections, every serial belongs to the whole.
    pub(in crate::registry) fn place_of(&self, serial: Serial) -> Option<Option<SectionId>> {
        if self.sections.is_empty() { Some(None) } else { self.sections.find(serial).map(Some) }
    }

    /// Returns the next client, in the direction that a socket faces, whether there is a client at
    /// `serial` or there was one.
    pub(in crate::registry) fn neighbour(&self, serial: Serial, part: Part) -> Option<Serial> {
        let section = self.place_of(serial)?;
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

    /// Returns the first client of a section, seen from its tail, or the last one, seen from its
    /// head.
    fn end_of(&self, section: SectionId, part: Part) -> Option<Serial> {
        let (first, end) = self.sections.range(section);
        match part {
            Part::Tail => self.clients.first_in(first..end),
            Part::Head => self.clients.last_in(first..end),
        }
    }

    /// Returns the asking socket before or after this one in its run.
    pub(in crate::registry) fn next_request(
        &self,
        at: (Serial, Part),
        forward: bool,
    ) -> Option<(Serial, Part)> {
        let section = self.place_of(at.0)?;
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

    /// Returns the socket at the other end of the gap that an asking socket is one end of.
    pub(in crate::registry) fn across(&self, at: (Serial, Part)) -> Option<Serial> {
        let facing = self.next_request(at, at.1 == Part::Head)?;
        (facing.1 == at.1.opposite()).then_some(facing.0)
    }

    /// Returns the first and the last client of the run that `serial` belongs to.
    pub(in crate::registry) fn ends(&self, serial: Serial) -> Option<(Serial, Serial)> {
        let Some(section) = self.place_of(serial)? else {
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

    /// Returns the first client of a section, seen from its tail, or the last one, seen from its
    /// head; if the section has none, the nearest one beyond it in the run.
    pub(in crate::registry) fn nearest(&self, section: SectionId, part: Part) -> Option<Serial> {
        let holder = match self.sections.own(section).clients {
            0 => self.sections.beyond(section, part == Part::Tail, |sums| sums.clients > 0)?,
            _ => section,
        };
        self.end_of(holder, part)
    }

    /// Returns whether what belongs to this serial is of the path.
    pub(in crate::registry) fn is_path(&self, serial: Serial) -> bool {
        match (self.place_of(serial), self.sections.open()) {
            (Some(Some(section)), Some(open)) => self.sections.is_one_run(section, open),
            (Some(None), _) => true,
            (Some(Some(_)) | None, _) => false,
        }
    }

    /// Returns the last client of a detached run that waits for the tip.
    pub(in crate::registry) fn waiting_run(&self) -> Option<Serial> {
        self.waiting_runs.first().copied()
    }
}

/// The chains by their names.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) struct NamedChains {
    /// Without holes, so that it can shrink: the last chain moves into the slot of one that goes.
    slots: Vec<(ChainName, Chain)>,
    names: BTreeMap<ChainName, usize>,
    /// The slot that was changed last. A command accesses its chain some forty times, and this
    /// saves all lookups by name but one.
    last: usize,
}

impl PartialEq for NamedChains {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for NamedChains {}

impl NamedChains {
    pub(in crate::registry) fn len(&self) -> usize {
        self.names.len()
    }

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

    /// Returns the name as all clients of the chain share it.
    pub(in crate::registry) fn name(&self, name: &ChainName) -> ChainName {
        self.slot(name).map_or(name, |slot| &self.slots[slot].0).clone()
    }

    /// Returns a chain, which is made if there is none of that name.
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
    pub(in crate::registry) fn iter(&self) -> impl Iterator<Item = (&ChainName, &Chain)> {
        self.names.iter().map(|(name, slot)| (name, &self.slots[*slot].1))
    }

    /// Returns the chains from a name on, by their names.
    pub(in crate::registry) fn from(
        &self,
        first: ChainName,
    ) -> impl Iterator<Item = (&ChainName, &Chain)> {
        self.names.range(first..).map(|(name, slot)| (name, &self.slots[*slot].1))
    }
}
