//! The order of a chain's clients, once repairs have made it differ from the order in which they
//! joined.
//!
//! A run (a connected part of a chain) is a list of *sections*, and a section is all clients of the
//! chain in a range of serials. Records store the ranges and their successors. From them this
//! module derives a balanced tree of sections for each run ([`forest`]), with aggregate counts in
//! every node. Finding a client's run, the next section with a waiting socket or the length of a
//! run, and splitting or joining runs, are O(log n) in the worst case.

mod forest;
mod sums;

use std::collections::{BTreeMap, BTreeSet};

use crate::registry::Serial;
use forest::{Forest, Slot};
pub(super) use sums::SectionCounts;

/// The serial of a section's record.
pub(in crate::registry) type SectionId = Serial;

/// A section and its range of serials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SectionRange {
    id: SectionId,
    first: Serial,
    /// `None` if the range has no end.
    last: Option<Serial>,
}

/// The sections of a chain. Most chains are a single run in the order of serials and have no
/// sections, so this costs them only one pointer.
#[derive(Clone, Debug, Default)]
pub(in crate::registry) struct Sections(Option<Box<Runs>>);

#[derive(Clone, Debug)]
struct Runs {
    forest: Forest<SectionRange>,
    slots: BTreeMap<SectionId, Slot>,
    by_first: BTreeMap<Serial, Slot>,
    /// The last section in `by_first`, which takes newcomers. It is cached because most lookups are
    /// for it.
    open: Option<Slot>,
    /// The first section of each run.
    fronts: BTreeSet<SectionId>,
}

static NO_RUNS: Runs = Runs {
    forest: Forest::new(),
    slots: BTreeMap::new(),
    by_first: BTreeMap::new(),
    open: None,
    fronts: BTreeSet::new(),
};

/// Compares the sections and their order in runs, and ignores the shapes of the trees.
impl PartialEq for Sections {
    fn eq(&self, other: &Self) -> bool {
        let seen = |sections: &Self| -> Vec<_> {
            let Runs { forest, slots, .. } = sections.runs();
            let node = |(id, slot): (&SectionId, &Slot)| {
                (forest[*slot], forest.own(*slot), sections.after(*id))
            };
            slots.iter().map(node).collect()
        };
        self.fronts().eq(other.fronts()) && seen(self) == seen(other)
    }
}

impl Eq for Sections {}

impl Sections {
    fn runs(&self) -> &Runs {
        self.0.as_deref().unwrap_or(&NO_RUNS)
    }

    fn runs_mut(&mut self) -> &mut Runs {
        self.0.get_or_insert_with(|| Box::new(NO_RUNS.clone()))
    }

    fn forest(&self) -> &Forest<SectionRange> {
        &self.runs().forest
    }

    fn slot(&self, id: SectionId) -> Slot {
        let Runs { forest, slots, open, .. } = self.runs();
        open.filter(|open| forest[*open].id == id).unwrap_or_else(|| slots[&id])
    }

    /// Returns whether the chain has no sections, so that its clients are in the order of their
    /// serials.
    pub(in crate::registry) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::registry) fn len(&self) -> usize {
        self.runs().slots.len()
    }

    pub(in crate::registry) fn ids(&self) -> impl Iterator<Item = SectionId> + '_ {
        self.runs().slots.keys().copied()
    }

    /// Returns the section that has this serial in its range.
    pub(in crate::registry) fn find(&self, serial: Serial) -> Option<SectionId> {
        let Runs { forest, by_first, open, .. } = self.0.as_deref()?;
        let slot = match open.filter(|open| forest[*open].first <= serial) {
            Some(open) => open,
            None => *by_first.range(..=serial).next_back()?.1,
        };
        let SectionRange { id, last, .. } = forest[slot];
        last.is_none_or(|last| serial <= last).then_some(id)
    }

    /// Returns the section that newcomers are in.
    pub(in crate::registry) fn open(&self) -> Option<SectionId> {
        let Runs { forest, open, .. } = self.0.as_deref()?;
        Some(forest[(*open)?].id)
    }

    /// Returns the sections before and after the section that starts at `first`, in the order of
    /// serials.
    pub(in crate::registry) fn beside(&self, first: Serial) -> [Option<SectionId>; 2] {
        let Runs { forest, by_first, .. } = self.runs();
        let before = by_first.range(..first).next_back();
        let after = by_first.range(Serial(first.0 + 1)..).next();
        [before, after].map(|side| side.map(|(_, slot)| forest[*slot].id))
    }

    /// Returns the half-open range of a section's serials.
    pub(in crate::registry) fn range(&self, id: SectionId) -> (Serial, Serial) {
        let SectionRange { first, last, .. } = self.forest()[self.slot(id)];
        (first, last.map_or(Serial(u64::MAX), |last| Serial(last.0 + 1)))
    }

    /// Returns the counts of this section alone.
    pub(in crate::registry) fn own(&self, id: SectionId) -> SectionCounts {
        self.forest().own(self.slot(id))
    }

    /// Returns the first section of each run.
    pub(in crate::registry) fn fronts(&self) -> impl DoubleEndedIterator<Item = SectionId> + '_ {
        self.runs().fronts.iter().copied()
    }

    pub(in crate::registry) fn insert(&mut self, id: SectionId) {
        let Runs { forest, slots, fronts, .. } = self.runs_mut();
        slots.insert(id, forest.insert(SectionRange { id, first: Serial(0), last: None }));
        fronts.insert(id);
    }

    /// Removes a section, which must be a run of its own.
    pub(in crate::registry) fn remove(&mut self, id: SectionId) {
        let Runs { forest, slots, fronts, .. } = self.runs_mut();
        slots.remove(&id).inspect(|slot| forest.remove(*slot));
        fronts.remove(&id);
        if slots.is_empty() {
            self.0 = None;
        }
    }

    pub(in crate::registry) fn set_first(&mut self, id: SectionId, first: Serial) {
        let (slot, runs) = (self.slot(id), self.runs_mut());
        runs.by_first.insert(first, slot);
        runs.forest[slot].first = first;
        self.find_open();
    }

    pub(in crate::registry) fn forget_first(&mut self, first: Serial) {
        self.runs_mut().by_first.remove(&first);
        self.find_open();
    }

    fn find_open(&mut self) {
        let runs = self.runs_mut();
        runs.open = runs.by_first.last_key_value().map(|(_, slot)| *slot);
    }

    pub(in crate::registry) fn set_last(&mut self, id: SectionId, last: Option<Serial>) {
        let slot = self.slot(id);
        self.runs_mut().forest[slot].last = last;
    }

    /// Sets the counts of a section.
    pub(in crate::registry) fn set_own(&mut self, id: SectionId, own: SectionCounts) {
        let slot = self.slot(id);
        self.runs_mut().forest.set_own(slot, own);
    }

    /// Appends the run that starts with the section `first` to the run that ends with the section
    /// `last`.
    pub(in crate::registry) fn link(&mut self, last: SectionId, first: SectionId) {
        let (left, right, runs) = (self.slot(last), self.slot(first), self.runs_mut());
        runs.forest.append(left, right);
        runs.fronts.remove(&first);
    }

    /// Ends a run after the section `last`. The later sections become a run of their own.
    pub(in crate::registry) fn unlink(&mut self, last: SectionId) {
        let Some(first) = self.after(last) else { return };
        let (slot, runs) = (self.slot(last), self.runs_mut());
        runs.forest.split_after(slot);
        runs.fronts.insert(first);
    }

    /// Returns the counts over the whole run that contains a section.
    pub(in crate::registry) fn run(&self, id: SectionId) -> SectionCounts {
        self.forest().total(self.slot(id))
    }

    /// Returns the counts over the sections that precede a section in its run.
    pub(in crate::registry) fn counts_before(&self, id: SectionId) -> SectionCounts {
        self.forest().total_before(self.slot(id))
    }

    /// Returns the first and the last section of the run of a section.
    pub(in crate::registry) fn ends(&self, id: SectionId) -> (SectionId, SectionId) {
        self.forest().ends(self.slot(id)).map(|slot| self.forest()[slot].id).into()
    }

    pub(in crate::registry) fn is_one_run(&self, a: SectionId, b: SectionId) -> bool {
        a == b || self.forest().root(self.slot(a)) == self.forest().root(self.slot(b))
    }

    /// Returns the next section of the run.
    pub(in crate::registry) fn after(&self, id: SectionId) -> Option<SectionId> {
        self.beyond(id, true, |_| true)
    }

    /// Returns the previous section of the run.
    pub(in crate::registry) fn before(&self, id: SectionId) -> Option<SectionId> {
        self.beyond(id, false, |_| true)
    }

    /// Returns the nearest section of the run whose counts satisfy `has`, searching after `id` or,
    /// unless `forward`, before it.
    pub(in crate::registry) fn beyond(
        &self,
        id: SectionId,
        forward: bool,
        has: impl Fn(SectionCounts) -> bool,
    ) -> Option<SectionId> {
        Some(self.forest()[self.forest().beyond(self.slot(id), forward, has)?].id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn height(sections: &Sections, id: SectionId) -> u8 {
        sections.forest().checked_height(sections.slot(id))
    }

    /// A client that sees serials can choose the ids of its sections. The ids here are sorted by an
    /// unkeyed hash, which would degenerate a treap with that hash as its priority into a list.
    #[test]
    fn chosen_ids_do_not_unbalance_a_run() {
        let split_mix = |id: &Serial| {
            let bits = id.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            bits ^ (bits >> 31)
        };
        let rising: Vec<_> = (0..2000).map(Serial).collect();
        let mut by_hash = rising.clone();
        by_hash.sort_by_key(split_mix);
        for (ids, prepends) in [(&by_hash, false), (&by_hash, true), (&rising, false)] {
            let mut sections = Sections::default();
            ids.iter().for_each(|id| sections.insert(*id));
            let mut pairs: Vec<_> = ids.windows(2).collect();
            if prepends {
                pairs.reverse();
            }
            pairs.iter().for_each(|pair| sections.link(pair[0], pair[1]));
            // An AVL tree of height 16 has at least 2,583 nodes.
            assert!(height(&sections, ids[0]) < 16);
            for pair in pairs.into_iter().step_by(37) {
                sections.unlink(pair[0]);
                assert!(pair.iter().all(|id| height(&sections, *id) < 16));
                sections.link(pair[0], pair[1]);
            }
            let run = std::iter::successors(Some(ids[0]), |id| sections.after(*id));
            assert!(run.eq(ids.iter().copied()));
        }
    }

    /// Applies the same random operations to the trees and to plain lists, and compares the
    /// results.
    #[test]
    fn section_trees_behave_like_lists() {
        let mut sections = Sections::default();
        let mut runs: Vec<Vec<Serial>> = Vec::new();
        let mut owns = BTreeMap::<Serial, SectionCounts>::new();
        let mut bits = 1_u64;
        let mut below = |bound: usize| {
            bits = bits.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from(bits >> 33).unwrap() % bound
        };
        for n in 0..4000 {
            if n < 300 {
                let id = Serial(n * 10);
                sections.insert(id);
                sections.set_first(id, id);
                sections.set_last(id, Some(Serial(id.0 + 9)));
                runs.push(vec![id]);
                owns.insert(id, SectionCounts::default());
            }
            match below(3) {
                0 if runs.len() > 1 => {
                    let mut run = runs.swap_remove(below(runs.len()));
                    let at = below(runs.len());
                    sections.link(*runs[at].last().unwrap(), run[0]);
                    runs[at].append(&mut run);
                }
                1 => {
                    let run = below(runs.len());
                    let at = below(runs[run].len());
                    sections.unlink(runs[run][at]);
                    let rest = runs[run].split_off(at + 1);
                    runs.extend((!rest.is_empty()).then_some(rest));
                }
                _ => {
                    let run = &runs[below(runs.len())];
                    let id = run[below(run.len())];
                    let own = SectionCounts {
                        clients: below(9) as u64,
                        marked: below(9) as u64 / 8,
                        ..SectionCounts::default()
                    };
                    sections.set_own(id, own);
                    owns.insert(id, own);
                }
            }
            let run = &runs[below(runs.len())];
            let sum =
                run.iter().map(|id| owns[id]).fold(SectionCounts::default(), SectionCounts::plus);
            let at = below(run.len());
            assert_eq!(sections.run(run[at]), sum);
            let earlier = run[..at].iter().map(|id| owns[id]);
            let earlier = earlier.fold(SectionCounts::default(), SectionCounts::plus);
            assert_eq!(sections.counts_before(run[at]), earlier);
            height(&sections, run[at]);
            assert_eq!(sections.ends(run[at]), (run[0], *run.last().unwrap()));
            assert_eq!(sections.after(run[at]), run.get(at + 1).copied());
            assert_eq!(sections.before(run[at]), at.checked_sub(1).map(|at| run[at]));
            let asks = |id: &&Serial| owns[id].marked > 0;
            let (next, previous) = (run[at + 1..].iter().find(asks), run[..at].iter().rfind(asks));
            assert_eq!(sections.beyond(run[at], true, |sum| sum.marked > 0), next.copied());
            assert_eq!(sections.beyond(run[at], false, |sum| sum.marked > 0), previous.copied());
            assert_eq!(sections.find(Serial(run[at].0 + 5)), Some(run[at]));
            assert_eq!(sections.fronts().collect::<Vec<_>>(), {
                let mut fronts: Vec<_> = runs.iter().map(|run| run[0]).collect();
                fronts.sort();
                fronts
            });
        }
    }
}
