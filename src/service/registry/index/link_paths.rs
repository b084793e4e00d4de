//! Counts encrypted links by their reported paths, for monitoring. No rule reads it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::ids::Part,
    registry::{Account, Serial},
};

/// Counts of the encrypted links of connected clients. A disconnected client is left out, because
/// its account may still describe a link that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::registry) struct LinkPaths {
    /// Links that are reported as direct, counted at their tails.
    pub(in crate::registry) direct: u64,
    /// Links that are reported as relayed, counted at their tails.
    pub(in crate::registry) relayed: u64,
    /// The `ice` clients at the ends of links without a report, by link number.
    unreported: BTreeMap<(Serial, Part), Serial>,
    /// The links with both ends in `unreported`. If only one end is there, the link is unencrypted
    /// and never gets a report, or its other client is disconnected.
    pathless: BTreeSet<Serial>,
}

/// One end of a link.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LinkEnd {
    client: Serial,
    link: Serial,
    is_relayed: Option<bool>,
}

impl LinkEnd {
    fn of(account: &Account, part: Part) -> Option<Self> {
        let word = account.word(part);
        // A new account has no link number until its first update.
        let is_linked = word.lack.is_none() && word.link != Serial::default();
        let end = Self { client: account.client, link: word.link, is_relayed: word.is_relayed };
        (is_linked && account.profile.has_ice && account.session.is_some()).then_some(end)
    }
}

impl LinkPaths {
    /// Updates the counts for a changed account. `old` is `None` for an insertion, and `new` for a
    /// removal.
    pub(super) fn change(&mut self, old: Option<&Account>, new: Option<&Account>) {
        for part in [Part::Tail, Part::Head] {
            let [was, is] = [old, new].map(|account| LinkEnd::of(account?, part));
            if was != is {
                was.inspect(|end| self.remove(*end, part));
                is.inspect(|end| self.insert(*end, part));
            }
        }
    }

    fn insert(&mut self, end: LinkEnd, part: Part) {
        if let Some(is_relayed) = end.is_relayed {
            *self.reported(is_relayed) += u64::from(part == Part::Tail);
            return;
        }
        self.unreported.insert((end.link, part), end.client);
        if self.unreported.contains_key(&(end.link, part.opposite())) {
            self.pathless.insert(end.link);
        }
    }

    fn remove(&mut self, end: LinkEnd, part: Part) {
        if let Some(is_relayed) = end.is_relayed {
            *self.reported(is_relayed) -= u64::from(part == Part::Tail);
            return;
        }
        self.unreported.remove(&(end.link, part));
        self.pathless.remove(&end.link);
    }

    fn reported(&mut self, is_relayed: bool) -> &mut u64 {
        if is_relayed { &mut self.relayed } else { &mut self.direct }
    }

    /// Returns the numbers of the encrypted links without a path.
    pub(in crate::registry) fn pathless(&self) -> &BTreeSet<Serial> {
        &self.pathless
    }

    /// Returns the clients at the ends of the encrypted links without a path, the oldest link
    /// first.
    pub(in crate::registry) fn pathless_clients(&self) -> impl Iterator<Item = Serial> {
        let ends = self.pathless.iter().flat_map(|link| [(*link, Part::Tail), (*link, Part::Head)]);
        ends.filter_map(|end| self.unreported.get(&end).copied())
    }
}
