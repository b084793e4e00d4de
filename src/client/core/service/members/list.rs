//! A node's copy of the member list, and how it differs from what the application has been told.
//!
//! Events are derived from that difference as the reader has room. So none is dropped, a slow
//! reader costs no more memory than the list, and reading the list again reports only what changed.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeBounds,
};

use crate::{
    base::{departure::DepartureReason, ids::MemberId},
    client::{
        members::{Departure, Host, Member},
        node_event::NodeEvent,
    },
    wire::members::PageEnd,
};

#[derive(Debug, Default)]
pub(super) struct MemberList {
    by_rank: BTreeMap<u64, Member>,
    ranks: BTreeMap<MemberId, u64>,
    /// The current connection has confirmed the ranks below this one.
    cursor: u64,
    host: Option<Host>,
    /// Whether it has ever been read to its end.
    was_complete: bool,
    /// The ranks of the members that the application has yet to be told of.
    arrivals: BTreeSet<u64>,
    /// The ranks of those that it was told of, and that have changed.
    updates: BTreeSet<u64>,
    /// The ranks of the members that are away without the application knowing, or back.
    away_changes: BTreeSet<u64>,
    /// Those that it was told of, and that have left.
    departures: VecDeque<Departure>,
    /// Those of the events that were returned since [`Self::take_reported`].
    reported: Vec<Departure>,
    reported_host: Option<Host>,
    /// This node's id, and the data that it has last set on this connection. Nobody else changes
    /// that data, so a page that has other data was read before the change.
    own_data: Option<(MemberId, String)>,
}

impl MemberList {
    pub(super) fn members(&self) -> impl Iterator<Item = &Member> {
        self.by_rank.values()
    }

    pub(super) fn host(&self) -> Option<Host> {
        self.host
    }

    pub(super) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Starts to compare the list with the service's, from its beginning.
    pub(super) fn rewind(&mut self) {
        self.cursor = 0;
    }

    /// Takes this node's data as soon as the service has confirmed it, ahead of the next page.
    pub(super) fn set_own_data(&mut self, id: MemberId, data: String) {
        self.own_data = Some((id, data));
        if let Some(&rank) = self.ranks.get(&id)
            && let Some(known) = self.by_rank.get(&rank).cloned()
        {
            self.store(rank, known, false);
        }
    }

    /// Trusts the pages again, because the service may have lost the data since it confirmed it.
    pub(super) fn forget_own_data(&mut self) {
        self.own_data = None;
    }

    /// Drops a member that this node has removed, ahead of the next page. Its id never returns.
    pub(super) fn expel(&mut self, id: MemberId) {
        if let Some(&rank) = self.ranks.get(&id) {
            self.remove(rank, Some(DepartureReason::Removed));
        }
    }

    /// Takes the next member of a page, or an update of an earlier one. Those that the page has
    /// skipped have left.
    pub(super) fn insert(&mut self, rank: u64, member: Member) {
        let is_next = rank >= self.cursor;
        if is_next {
            self.remove_all(self.cursor..rank);
            self.cursor = rank + 1;
        }
        self.store(rank, member, is_next);
    }

    /// Updates the member of this rank. If it is unknown and `is_next`, adds it.
    fn store(&mut self, rank: u64, mut member: Member, is_next: bool) {
        if let Some((_, data)) = self.own_data.as_ref().filter(|(id, _)| *id == member.id) {
            member.data.clone_from(data);
        }
        if let Some(known) = self.by_rank.get_mut(&rank) {
            // A member from before the cluster's upgrade gets its key without joining again.
            known.key = known.key.or(member.key);
            if (known.id, &known.name, known.key) == (member.id, &member.name, member.key) {
                // Two changes that the application has not read cancel each other.
                if known.is_away != member.is_away && !self.away_changes.remove(&rank) {
                    self.away_changes.insert(rank);
                }
                known.is_away = member.is_away;
                if *known != member && !self.arrivals.contains(&rank) {
                    self.updates.insert(rank);
                }
                return *known = member;
            }
        }
        if !is_next {
            return;
        }
        // A service that has lost its data gives the ranks to others.
        self.remove(rank, None);
        if let Some(earlier) = self.ranks.get(&member.id).copied() {
            self.remove(earlier, None);
        }
        self.away_changes.extend(member.is_away.then_some(rank));
        self.ranks.insert(member.id, rank);
        self.by_rank.insert(rank, member);
        self.arrivals.insert(rank);
    }

    pub(super) fn remove(&mut self, rank: u64, why: Option<DepartureReason>) {
        let Some(Member { id, .. }) = self.by_rank.remove(&rank) else { return };
        self.ranks.remove(&id);
        self.updates.remove(&rank);
        self.away_changes.remove(&rank);
        if !self.arrivals.remove(&rank) {
            self.departures.push_back(Departure { id, why });
        }
    }

    fn remove_all(&mut self, ranks: impl RangeBounds<u64> + Clone) {
        while let Some((rank, _)) = self.by_rank.range(ranks.clone()).next() {
            self.remove(*rank, None);
        }
    }

    /// Returns whether a page names a host behind a member that this connection has listed.
    pub(super) fn is_behind(&self, end: PageEnd) -> bool {
        let epoch = end.epoch.unwrap_or(u64::MAX);
        self.by_rank.range(..epoch.min(self.cursor)).next().is_some()
    }

    pub(super) fn end_page(&mut self, end: PageEnd) {
        if !end.has_more {
            self.remove_all(self.cursor..);
            self.was_complete = true;
        }
        self.host = end.host.zip(end.epoch).map(|(id, epoch)| Host { id, epoch });
        // No member ranks below the host, although its LEFT may still be on its way.
        self.remove_all(..self.host.map_or(u64::MAX, |host| host.epoch));
    }

    /// Has the next page's host reported even if it is the same, to show that watching works again.
    pub(super) fn forget_host(&mut self) {
        self.host = None;
        self.reported_host = None;
    }

    pub(super) fn take_reported(&mut self) -> Vec<Departure> {
        std::mem::take(&mut self.reported)
    }

    /// Returns departures, then arrivals in order, then updates and absences if they are wanted,
    /// and then the host, which is thus a known member.
    pub(super) fn next_event(
        &mut self,
        reports_updates: bool,
        reports_away: bool,
    ) -> Option<NodeEvent> {
        if let Some(departure) = self.departures.pop_front() {
            self.reported.push(departure);
            return Some(NodeEvent::Left(departure.id));
        }
        if let Some(rank) = self.arrivals.pop_first() {
            return self.by_rank.get(&rank).cloned().map(NodeEvent::Joined);
        }
        while let Some(rank) = self.updates.pop_first() {
            if reports_updates {
                return self.by_rank.get(&rank).cloned().map(NodeEvent::Updated);
            }
        }
        while let Some(rank) = self.away_changes.pop_first() {
            if reports_away && let Some(&Member { id, is_away, .. }) = self.by_rank.get(&rank) {
                return Some(if is_away { NodeEvent::Away(id) } else { NodeEvent::Back(id) });
            }
        }
        let is_listed = |host: &Host| self.ranks.get(&host.id) == Some(&host.epoch);
        let host = self.host.filter(|host| self.was_complete && is_listed(host))?;
        let previous = self.reported_host.replace(host);
        (previous != Some(host)).then_some(NodeEvent::Host(host))
    }
}
