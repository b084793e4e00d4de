//! Defines what the operator's views count in a chain. No rule reads these counts.
//!
//! A client that has crashed stays in its chain for up to an hour, often with a gap beside it that
//! nobody will ever close. So links and gaps count only from the first to the last *present* client
//! of the path. A node is present while it is a member and not away. A plain JSON client always is,
//! because it has no connection even when it is healthy.

use super::{
    path::Chain,
    sections::{SectionCounts, SectionId},
};
use crate::{
    base::ids::Part,
    registry::{RoomCounts, Serial},
};

impl Chain {
    /// Returns the chain's counts. Its time grows only with the logarithm of the chain's length.
    pub(in crate::registry) fn counts(&self) -> RoomCounts {
        let (path, members) = (self.path(), self.ranks.len());
        let (links, broken_links) = match path.absent {
            0 => (self.links(), self.gaps()),
            _ => self.links_and_gaps_between_present().unwrap_or_default(),
        };
        RoomCounts {
            members,
            // Before rules version 14, nodes and plain JSON clients share a chain.
            plain_clients: path.present().saturating_sub(members),
            clients: self.len(),
            cut_off: self.len() - path.clients,
            asks: self.asks.len(),
            links,
            broken_links,
        }
    }

    fn links_and_gaps_between_present(&self) -> Option<(u64, u64)> {
        let (first, last) = (self.present_end(Part::Tail)?, self.present_end(Part::Head)?);
        let between = self.counts_before(last).minus(self.counts_before(first));
        // No link is due before a client that counts as first.
        let mark = |client| u64::from(self.marked.contains(client));
        let marked = between.marked + mark(last) - mark(first);
        let unlinked = between.unlinked_heads;
        Some((between.clients - unlinked, unlinked.saturating_sub(marked)))
    }

    /// Returns whether a client of the path has a present client beyond its socket `part`.
    pub(in crate::registry) fn has_present_beyond(&self, client: Serial, part: Part) -> bool {
        let earlier = self.counts_before(client).present();
        match part {
            Part::Tail => earlier > 0,
            Part::Head => {
                earlier + u64::from(!self.absent.contains(client)) < self.path().present()
            }
        }
    }

    /// Returns the first present client of the path for `Part::Tail`, and the last one for
    /// `Part::Head`.
    fn present_end(&self, part: Part) -> Option<Serial> {
        let section = match self.sections.open() {
            Some(open) => Some(self.outermost_section_with_present(open, part)?),
            None => None,
        };
        let (first, end) = self.range(section);
        let mut low = self.clients.first_in(first..end)?;
        let mut high = self.clients.last_in(first..end)?;
        let has_present = |low: Serial, high: Serial| {
            let end = Serial(high.0 + 1);
            self.clients.count(low, end) > self.absent.count(low, end)
        };
        has_present(low, high).then_some(())?;
        // Bisect, because a walk could pass a million clients that have crashed.
        loop {
            let outermost = if part == Part::Tail { low } else { high };
            if self.clients.contains(outermost) && !self.absent.contains(outermost) {
                return Some(outermost);
            }
            let middle = low.0.midpoint(high.0);
            let (lower, upper) = ((low, Serial(middle)), (Serial(middle + 1), high));
            let (outer, inner) = if part == Part::Tail { (lower, upper) } else { (upper, lower) };
            (low, high) = if has_present(outer.0, outer.1) { outer } else { inner };
        }
    }

    fn outermost_section_with_present(&self, open: SectionId, part: Part) -> Option<SectionId> {
        let has_present = |counts: SectionCounts| counts.present() > 0;
        let (first, last) = self.sections.ends(open);
        let outermost = if part == Part::Tail { first } else { last };
        match has_present(self.sections.own(outermost)) {
            true => Some(outermost),
            false => self.sections.beyond(outermost, part == Part::Tail, has_present),
        }
    }

    /// Returns the counts over the clients that precede a client in its run.
    fn counts_before(&self, client: Serial) -> SectionCounts {
        let section = self.sections.find(client);
        let earlier = section.map_or_default(|id| self.sections.counts_before(id));
        earlier.plus(self.counts_in(self.range(section).0, client))
    }
}
