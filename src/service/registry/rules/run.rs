//! Cuts a run of unresponsive clients off from its chain, and reattaches it when it returns.
//!
//! Both operations split or join sections instead of moving clients, so they take O(log n) for a
//! run of any length (see [`crate::registry::index::sections`]). Once the chain has settled:
//!
//! - every client is in exactly one section;
//! - only the open section, which takes newcomers, may be empty;
//! - the first section of each cut-off run stores why the run was cut off.

use crate::{
    base::ids::Part,
    registry::{
        Cause, ChainKey, Cut, EventKind, Record, Registry, RegistryEvent, Section, Serial,
        index::{path::Chain, sections::SectionId},
    },
};

impl Registry {
    pub(in crate::registry) fn chain(&self, chain: &ChainKey) -> Option<&Chain> {
        self.index.chains.get(chain)
    }

    pub(in crate::registry) fn section(&self, id: SectionId) -> Option<&Section> {
        self.dataset.records.get(id)?.section()
    }

    fn edit_section(&mut self, id: SectionId, change: impl FnOnce(&mut Section)) {
        self.edit(id, |record| {
            if let Record::Section(section) = record {
                change(section);
            }
        });
    }

    /// Sets the section that follows `id` in its run. With `None`, the run ends at `id`.
    pub(super) fn set_next(&mut self, id: SectionId, next: Option<SectionId>) {
        if self.section(id).is_some_and(|section| section.next != next) {
            // Use two steps, so that the index splits off the old successor before it joins the new
            // successor.
            self.edit_section(id, |section| section.next = None);
            self.edit_section(id, |section| section.next = next);
        }
    }

    /// Returns the section that covers the serial `first` and has no client before it. If the
    /// covering section has earlier clients, it is split at `first`. Returns `None` if no section
    /// covers that serial.
    fn section_from(&mut self, chain: &ChainKey, first: Serial) -> Option<SectionId> {
        if self.chain(chain)?.sections.is_empty() {
            let whole = Section {
                chain: chain.room.clone(),
                kind: chain.kind,
                first: Serial(0),
                last: None,
                next: None,
                cut: None,
            };
            self.insert(Record::Section(whole));
        }
        let id = self.chain(chain)?.sections.find(first)?;
        let section = self.section(id)?.clone();
        let known = self.chain(chain)?;
        if known.clients.first_in(section.first..first).is_none() {
            return Some(id);
        }
        self.set_next(id, None);
        self.edit_section(id, |section| section.last = Some(Serial(first.0 - 1)));
        let rest = self.insert(Record::Section(Section {
            chain: chain.room.clone(),
            kind: chain.kind,
            first,
            last: section.last,
            next: None,
            cut: None,
        }));
        self.set_next(rest, section.next);
        self.set_next(id, Some(rest));
        Some(rest)
    }

    /// Cuts off the clients from `first` to `last`, which become a run of their own. Both must be
    /// in the same run, and must not be linked with the clients outside this range.
    pub(in crate::registry) fn cut(
        &mut self,
        chain: &ChainKey,
        first: Serial,
        last: Serial,
        cause: Cause,
    ) {
        let Some(begin) = self.section_from(chain, first) else { return };
        // Split the section after `last` only if the remainder has a client or is the open section.
        // Any other empty section would hide the clients beyond it, and would never be removed.
        let beyond = Serial(last.0 + 1);
        let is_within = |chain: &Chain| {
            chain.sections.find(last).is_some_and(|id| {
                let (_, end) = chain.sections.range(id);
                let is_open = chain.sections.open() == Some(id);
                is_open || chain.clients.first_in(beyond..end).is_some()
            })
        };
        let rest = match self.chain(chain).is_some_and(is_within) {
            true => self.section_from(chain, beyond),
            false => None,
        };
        let Some(known) = self.chain(chain) else { return };
        let Some(end) = known.sections.find(last) else { return };
        let (before, after) = (known.sections.before(begin), known.sections.after(end));
        debug_assert!(rest.is_none() || rest == after, "what is left of a section comes next");
        let was_cut = self.section(begin).and_then(|section| section.cut);
        self.set_next(end, None);
        if let Some(before) = before {
            self.set_next(before, after);
        }
        if let Some(after) = after.filter(|_| before.is_none()) {
            self.edit_section(after, |section| section.cut = was_cut);
        }
        // The front of a run that was already cut off keeps its original time and cause.
        if before.is_some() || was_cut.is_none() {
            let cut = Cut { since: self.now(), cause };
            self.edit_section(begin, |section| section.cut = Some(cut));
            self.note_run(chain, first, last, |clients| EventKind::CutOff { clients, cause });
        }
        let ends = [before.map(|id| (id, Part::Head)), after.map(|id| (id, Part::Tail))];
        self.unsettle_ends(chain, first, ends.into_iter().flatten());
        self.drop_if_empty(chain, after);
    }

    /// Reattaches the cut-off run that contains the client `of` behind the tip.
    pub(in crate::registry) fn reattach_run(&mut self, chain: &ChainKey, of: Serial) {
        let Some(known) = self.chain(chain) else { return };
        let (Some(section), Some(open)) = (known.sections.find(of), known.sections.open()) else {
            return;
        };
        let Some((first, last)) = known.ends(of) else { return };
        let (begin, end) = known.sections.ends(section);
        let tip = known.path_ends().map(|(_, tip)| tip);
        let before = match known.sections.own(open).clients {
            0 => known.sections.before(open),
            _ => {
                // Future newcomers must come after the returning run, so they get a new open
                // section.
                let next = self.dataset.meta.next_serial;
                self.section_from(chain, next);
                Some(open)
            }
        };
        let Some(open) = self.chain(chain).and_then(|known| known.sections.open()) else { return };
        if let Some(before) = before {
            self.set_next(before, None);
            self.set_next(before, Some(begin));
        }
        self.edit_section(begin, |section| section.cut = None);
        self.set_next(end, Some(open));
        self.note_run(chain, first, last, |clients| EventKind::Returned { clients });
        self.edit_client(first, |client| client.is_marked = false);
        for place in [Some(first), Some(last), tip].into_iter().flatten() {
            self.index.unsettled.insert((chain.clone(), place));
        }
        self.merge_beside(chain, begin);
        self.merge_beside(chain, end);
    }

    /// Marks the clients around a cut as unsettled: both ends of the run of `also`, and for each
    /// section in `ends`, its client nearest to the cut and both ends of its run.
    fn unsettle_ends(
        &mut self,
        chain: &ChainKey,
        also: Serial,
        ends: impl Iterator<Item = (SectionId, Part)>,
    ) {
        let Some(known) = self.index.chains.get(chain) else { return };
        let mut places: Vec<Serial> =
            known.ends(also).into_iter().flat_map(<[_; 2]>::from).collect();
        for (section, part) in ends {
            let (first, _) = known.sections.range(section);
            places.extend(known.nearest(section, part));
            places.extend(known.ends(first).into_iter().flat_map(<[_; 2]>::from));
        }
        self.index.unsettled.extend(places.into_iter().map(|place| (chain.clone(), place)));
    }

    /// Drops a section that has no client, unless it takes newcomers.
    pub(in crate::registry) fn drop_if_empty(
        &mut self,
        chain: &ChainKey,
        section: Option<SectionId>,
    ) {
        let Some(id) = section else { return };
        let Some(known) = self.chain(chain) else { return };
        let is_open = known.sections.open() == Some(id);
        if is_open || known.sections.own(id).clients > 0 {
            return;
        }
        let (before, after) = (known.sections.before(id), known.sections.after(id));
        let Some(gone) = self.section(id).cloned() else { return };
        self.set_next(id, None);
        if let Some(before) = before {
            self.set_next(before, after);
        } else if let Some(after) = after {
            self.edit_section(after, |section| section.cut = gone.cut);
        }
        self.remove(id);
        let ends = [before.map(|id| (id, Part::Head)), after.map(|id| (id, Part::Tail))];
        self.unsettle_ends(chain, gone.first, ends.into_iter().flatten());
        let beside = self.chain(chain).map(|known| known.sections.beside(gone.first));
        for id in beside.into_iter().flatten().flatten() {
            self.merge_beside(chain, id);
        }
    }

    /// Merges a section with each section that is adjacent to it both in the run and in the order
    /// of serials. This keeps the number of sections small.
    fn merge_beside(&mut self, chain: &ChainKey, id: SectionId) {
        let merges = |known: &Chain, id: SectionId| {
            let [_, after] = known.sections.beside(known.sections.range(id).0);
            after.filter(|after| known.sections.after(id) == Some(*after))
        };
        let Some(section) = self.section(id) else { return };
        let first = section.first;
        if let Some(after) = self.chain(chain).and_then(|known| merges(known, id)) {
            let Some(taken) = self.section(after).cloned() else { return };
            self.set_next(id, None);
            self.set_next(after, None);
            self.remove(after);
            self.edit_section(id, |section| section.last = taken.last);
            self.set_next(id, taken.next);
        }
        let Some(known) = self.chain(chain) else { return };
        let [before, _] = known.sections.beside(first);
        if known.sections.len() == 1 {
            // The chain is again a single run in the order of serials, which needs no section.
            self.remove(id);
        } else if let Some(before) = before.filter(|before| merges(known, *before) == Some(id)) {
            self.merge_beside(chain, before);
        }
    }

    /// Removes the remaining sections and the index of a chain that has no client.
    pub(in crate::registry) fn drop_chain(&mut self, chain: &ChainKey) {
        while let Some(open) = self.chain(chain).and_then(|known| known.sections.open()) {
            // A cut-off run may have left sections of its own.
            if let Some(before) = self.chain(chain).and_then(|known| known.sections.before(open)) {
                self.set_next(before, None);
            }
            self.remove(open);
        }
        self.index.chains.of_kind_mut(chain.kind).remove(&chain.room);
    }

    fn note_run(
        &mut self,
        chain: &ChainKey,
        first: Serial,
        last: Serial,
        what: impl FnOnce(u64) -> EventKind,
    ) {
        let Some(known) = self.chain(chain) else { return };
        let clients = known.sections.find(first).map(|id| known.sections.run(id).clients);
        let about = [(first, Part::Tail), (last, Part::Head)];
        let about = about
            .map(|(serial, part)| self.client(serial).map(|client| client.socket(part).endpoint()));
        self.note(RegistryEvent { about, session: None, what: what(clients.unwrap_or_default()) });
    }

    /// Returns why a client is cut off; `None` if it is in the path.
    pub fn cut_of(&self, serial: Serial) -> Option<&Cut> {
        let known = self.index.chains.of_client(self.client(serial)?)?;
        let (first, _) = known.sections.ends(known.sections.find(serial)?);
        self.section(first)?.cut.as_ref()
    }
}
