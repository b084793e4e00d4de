//! What rules version 6 adds: excused members (rule 29), spreading probes (rule 30) and cutting off
//! the lost end of the path (rule 31).

use emnetchain_common::base::ids::{InstanceId, Part, Timestamp};
use emnetchain_service::registry::{ProbeState, Rules};

use super::{Ask, Due, Model, Name, PARTS, Partner, Past, Planted, at};

/// A session that closes within this time of resuming leaves its client excused (rule 29).
pub(super) const HANDSHAKE_MS: u64 = 3_000;

/// Probes spread this many clients further for each probed client. At most this many probed clients
/// are counted (rule 30).
const REACH: usize = 32;

/// Probes stop at a client that was active within this time (rule 30).
const ACTIVE_MS: u64 = 2_000;

impl Model {
    pub(super) fn is_v6(&self) -> bool {
        self.rules >= Rules::V6
    }

    /// Whether a client is a member for the rules about links, where a member that is away does not
    /// count (rule 41).
    pub(super) fn is_member(&self, name: Name) -> bool {
        self.is_listed(name) && !self.away.contains(&name)
    }

    pub(super) fn grace_end(&self) -> Timestamp {
        self.now.plus_ms(self.policy.resume_grace_ms + self.policy.gather_ms / 5 * 2)
    }

    pub(super) fn excused_until(&self, name: Name) -> Option<Timestamp> {
        let is_running = self.session_of(name).is_some() && self.probe(name) != ProbeState::Pending;
        self.client(name).v2.as_ref()?.excused.filter(|_| !is_running)
    }

    pub(super) fn is_excused(&self, name: Name) -> bool {
        self.excused_until(name).is_some()
    }

    pub(super) fn excuse(&mut self, name: Name, end: Timestamp) {
        if !self.is_v6() || !self.is_member(name) || end <= self.now {
            return;
        }
        let v2 = self.client_mut(name).v2.as_mut().expect("it is a member");
        v2.excused = v2.excused.max(Some(end));
        for (_, until) in self.members.iter_mut().filter(|it| it.0 == name && it.1.is_some()) {
            *until = Some(end).max(*until);
        }
    }

    pub(super) fn excuse_probed(&mut self, name: Name) {
        self.excuse(name, self.now.plus_ms(self.policy.gather_ms / 5));
        self.excuse(name, self.recovery.unwrap_or_default());
    }

    /// Excuses the probed clients of an instance that the leader finds unresponsive (rule 29).
    pub(super) fn excuse_probed_at(&mut self, instance: InstanceId) {
        for name in Vec::from_iter(self.clients.iter().map(|client| client.name)) {
            let is_there = self.session_of(name).is_some_and(|it| it.instance == instance);
            if is_there && self.probe(name) == ProbeState::Pending {
                self.excuse(name, self.now.plus_ms(2_000));
            }
        }
    }

    /// Begins a recovery: the period after a failure in which members are excused (rule 29).
    pub(super) fn recover(&mut self) {
        self.recovery = self.is_v6().then(|| self.grace_end());
        self.failed_at = (self.rules >= Rules::V9).then_some(self.now);
        self.returns = 0;
        for name in Vec::from_iter(self.clients.iter().map(|client| client.name)) {
            if self.probe(name) == ProbeState::Pending {
                self.excuse(name, self.grace_end());
            }
        }
    }

    /// Whether a link that was made at `since` predates the end of the latest recovery (rule 29).
    pub(super) fn is_disrupted(&self, since: Timestamp) -> bool {
        Some(since) < self.recovery
    }

    /// Returns the deadlines of all excuses and memberships.
    pub(super) fn member_deadlines(&self) -> Vec<(Timestamp, Due)> {
        let ends = self.members.iter().flat_map(|(name, until)| {
            let account = self.client(*name).v2.as_ref().expect("it is a member").account;
            [self.excused_until(*name), *until].map(|end| Some((end?, Due::Forget(account))))
        });
        ends.flatten().collect()
    }

    pub(super) fn owner_of(&self, account: Name) -> Option<Name> {
        let mut all = self.clients.iter();
        Some(all.find(|it| it.v2.as_ref().is_some_and(|it| it.account == account))?.name)
    }

    pub(super) fn member_is_due(&mut self, name: Name) {
        if self.away.contains(&name) {
            return self.go_away_or_leave(name); // rule 41
        }
        if self.rules >= Rules::V8 && self.is_excused(name) && self.is_disrupted(self.now) {
            return self.excuse(name, self.recovery.unwrap_or_default());
        }
        if self.client_mut(name).v2.as_mut().and_then(|it| it.excused.take()).is_none() {
            self.go_away_or_leave(name);
            self.end_hold_downs(name);
            let pasts = self.client(name).pasts;
            let is_unused =
                |part: &Part| self.is_open(name, *part) && pasts[at(*part)] == Past::New;
            if self.is_v6()
                && self.session_of(name).is_none()
                && PARTS.iter().all(is_unused)
                && !self.has_keys(name)
            {
                return self.leave(name); // rule 16
            }
        }
        self.spread_probes(name);
    }

    /// Ends the hold-downs around a client that has turned out to be absent. The absence explains
    /// why its links failed, so they do not count as short (rule 7).
    pub(super) fn end_hold_downs(&mut self, name: Name) {
        let applies = self.rules >= Rules::V8 && self.client(name).v2.is_some();
        let explained = (self.rules >= Rules::V11).then_some(super::EXPLAINED_MS);
        for part in PARTS {
            let former = self.clients.iter().map(|it| it.name).find(|other| {
                let past = self.client(name).pasts[at(part)];
                self.rules >= Rules::V10 && matches!(past, Past::Parted(it) if it.from == *other)
            });
            let others = self.neighbour(name, part).into_iter().chain(former).filter(|_| applies);
            let ends = others.map(|it| [(name, part, it), (it, part.opposite(), name)]);
            for (owner, part, from) in ends.flatten() {
                if let Past::Parted(parted) = &mut self.client_mut(owner).pasts[at(part)]
                    && parted.from == from
                {
                    parted.lasted_ms = explained;
                }
            }
        }
    }

    /// Returns the clients that the links lead to from one socket, the nearest client first.
    pub(super) fn linked_from(&self, mut name: Name, part: Part) -> Vec<Name> {
        let mut all = Vec::new();
        while let Partner::Linked(next, _) = self.client(name).partners[at(part)] {
            all.push(next);
            name = next;
        }
        all
    }

    pub(super) fn spread_probes(&mut self, name: Name) {
        let mut disconnected = Vec::new();
        let is_probed = |name: &Name| self.probe(*name) == ProbeState::Pending;
        let is_reported = PARTS.into_iter().any(|part| self.is_reported(name, part));
        let is_suspect = is_probed(&name)
            || self.is_disconnected(name)
                && (is_reported || self.rules >= Rules::V8 && !self.is_member(name));
        if !self.is_v6() || !is_suspect || self.planted == Planted::ProbesStop {
            return;
        }
        let mut found = Vec::new();
        for part in PARTS {
            let behind = self.linked_from(name, part.opposite()).into_iter().take_while(is_probed);
            let reach = REACH * (1 + behind.count()).min(REACH);
            for other in self.linked_from(name, part).into_iter().take(reach) {
                let is_active = self.now.ms_since(self.client(other).refreshed) < ACTIVE_MS;
                if is_probed(&other) || is_active && self.session_of(other).is_some() {
                    break;
                }
                disconnected.extend(
                    (self.rules >= Rules::V8 && self.is_disconnected(other)).then_some(other),
                );
                found.extend((self.probe(other) == ProbeState::Idle).then_some(other));
            }
        }
        disconnected.into_iter().for_each(|other| self.begin_probe(other));
        for other in found {
            self.begin_probe(other);
            self.client_mut(other).v2.as_mut().expect("it is probed").again = true;
        }
    }

    /// If the path's last waiting socket is a head, returns when the clients behind that head are
    /// cut off (rule 31).
    pub(super) fn lost_end(&self, name: Name, ask: &Ask) -> Option<Timestamp> {
        let next = self.after(name).filter(|_| self.planted != Planted::LostEndsStay)?;
        let is_gone = self.absent_since(next, Part::Tail).is_some() && !self.is_excused(next);
        (self.is_v6() && is_gone && self.has_no_offer(ask))
            .then(|| ask.since.plus_ms(self.policy.gather_ms))
    }
}
