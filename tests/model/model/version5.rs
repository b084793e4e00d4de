//! What rules version 5 adds: members and the host (rule 28).

use std::collections::BTreeMap;

use emnetchain_common::base::ids::{ChainName, Endpoint, Part, Timestamp};
use emnetchain_service::registry::{DepartureReason, ProbeState, Rules};

use super::{Model, Name, Planted, at};

pub(super) const REPORTED_MS: u64 = 2_000;
pub(super) const DISCONNECTED_MS: u64 = 3_000;
pub(super) const FAILOVER_MS: u64 = 30_000;

/// The members of each chain in order, each with its head and the deadline of its membership.
pub(super) type MemberLists = BTreeMap<ChainName, Vec<(Endpoint, Option<Timestamp>)>>;

impl Model {
    fn is_running(&self, name: Name) -> bool {
        self.session_of(name).is_some() && self.probe(name) != ProbeState::Pending
    }

    /// Makes every running client a member, and clears its deadline.
    pub(super) fn update_members(&mut self) {
        let names: Vec<Name> = self.clients.iter().map(|client| client.name).collect();
        for name in names {
            if self.rules < Rules::V5 || !self.is_running(name) {
                continue;
            }
            self.client_mut(name).v2.as_mut().expect("it listens").excused = None; // rule 29
            self.away.retain(|it| *it != name); // rule 41
            match self.members.iter_mut().find(|(member, _)| *member == name) {
                Some((_, until)) => *until = None,
                None => self.members.push((name, None)),
            }
        }
        if self.planted == Planted::HostsComeBack {
            self.members.sort_unstable();
        }
    }

    /// Lets a member that is not running time out within `ms`, but not before its excuse ends.
    pub(super) fn limit_member(&mut self, name: Name, ms: u64) {
        if self.away.contains(&name) {
            return; // rule 41
        }
        let (end, is_running) = (self.now.plus_ms(ms), self.is_running(name));
        let end = end.max(self.excused_until(name).unwrap_or_default()); // rule 29
        for (_, until) in self.members.iter_mut().filter(|it| it.0 == name && !is_running) {
            *until = Some(until.map_or(end, |until| until.min(end)));
        }
    }

    pub(super) fn end_member(&mut self, name: Name, why: DepartureReason) {
        self.away.retain(|it| *it != name);
        if self.is_listed(name) {
            self.departures.push((name, why));
        }
        self.members.retain(|(member, _)| *member != name);
    }

    pub(super) fn member_lists(&self) -> MemberLists {
        let mut lists = MemberLists::new();
        for (name, until) in &self.members {
            let client = self.client(*name);
            let head = client.sockets[at(Part::Head)].endpoint();
            lists.entry(client.chain.clone()).or_default().push((head, *until));
        }
        lists
    }
}
