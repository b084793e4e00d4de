//! What rules version 3 adds: probes (rule 23), abandoned clients (rule 24) and superseded requests
//! (rule 25).

use emnetchain_common::base::ids::{Part, RepairId, SessionId, Socket, Source, Timestamp};
use emnetchain_service::registry::{
    AfterSend, CloseReason, Command, Effect, LateRequest, Message, ProbeState, Rules,
};

use super::{
    Ask, Asker, Model, Name, PARTS, Partner, Past, Planted, at, is_same, same,
    version5::{DISCONNECTED_MS, REPORTED_MS},
};

/// The default retention of abandoned clients (rule 24).
const ABANDONED_MS: u64 = 3_600_000;

/// How long a superseded repair id stays cached after its first retry (rule 25).
const SUPERSEDED_MS: u64 = 5_000;

impl Model {
    pub(super) fn is_v3(&self) -> bool {
        self.rules >= Rules::V3
    }

    pub(super) fn probe(&self, name: Name) -> ProbeState {
        self.client(name).v2.as_ref().map_or_default(|v2| v2.probe)
    }

    /// Moves a client's probe from the state `from` to `to`. Returns false if it was not in `from`.
    pub(super) fn advance_probe(&mut self, name: Name, from: ProbeState, to: ProbeState) -> bool {
        let v2 = self.client_mut(name).v2.as_mut();
        v2.filter(|v2| v2.probe == from).map(|v2| v2.probe = to).is_some()
    }

    /// Probes a reported client. The client has no pending requests until it answers (rule 23).
    pub(super) fn begin_probe(&mut self, name: Name) {
        let is_probed = self.advance_probe(name, ProbeState::Idle, ProbeState::Pending);
        if is_probed {
            self.excuse_probed(name); // rule 29
        }
        let near = self.now.plus_ms(DISCONNECTED_MS);
        let is_near =
            self.members.iter().any(|it| it.0 == name && it.1.is_some_and(|at| at <= near));
        if self.rules < Rules::V17 || !is_near {
            self.limit_member(name, REPORTED_MS); // rule 28
        }
        if !is_probed {
            return;
        }
        for ask in self.asks_of(name) {
            self.conclude_offer(ask); // rule 15
            if self.planted != Planted::ProbedTipsAsk {
                self.asks.retain(|other| other.name != ask);
            }
        }
    }

    pub(super) fn end_probe(&mut self, session: SessionId) {
        if let Some(name) = self.client_of_session(session)
            && self.advance_probe(name, ProbeState::Pending, ProbeState::Idle)
        {
            self.client_mut(name).refreshed = self.now;
            self.update_members(); // rule 28
        }
    }

    pub(super) fn is_disconnected(&self, name: Name) -> bool {
        self.client(name).v2.as_ref().is_some_and(|v2| v2.session.is_none())
    }

    /// Returns since when a protocol 2 client has been absent, seen from its side `part` (rule 9).
    pub(super) fn absent_since(&self, name: Name, part: Part) -> Option<Timestamp> {
        let client = self.client(name);
        match client.pasts[at(part)] {
            _ if !self.is_v3() || client.v2.is_none() => None,
            Past::Parted(parted) if self.is_reported(name, part) => Some(parted.since),
            Past::New | Past::Lost | Past::Parted(_) => {
                let is_running =
                    self.session_of(name).is_some() && self.probe(name) != ProbeState::Pending;
                (client.is_abandoned || self.rules >= Rules::V8 && !is_running)
                    .then_some(client.refreshed)
            }
        }
    }

    /// Updates which clients are abandoned, after all other rules have settled (rule 24).
    pub(super) fn mark_abandoned(&mut self) {
        for index in 0..self.clients.len() {
            let client = &self.clients[index];
            let is_live = |partner: &Partner| match partner {
                Partner::None => false,
                Partner::Linked(other, _) => !self.is_disconnected(*other),
                Partner::Paired(_) => true,
            };
            let is_vouched_for =
                client.partners.iter().any(is_live) && self.planted != Planted::NeighboursIgnored;
            let is_abandoned = self.is_v3() && self.is_disconnected(client.name) && !is_vouched_for;
            let client = &mut self.clients[index];
            if is_abandoned && !client.is_abandoned {
                client.refreshed = self.now;
            }
            client.is_abandoned = is_abandoned;
        }
    }

    /// Returns when an abandoned client is removed (rule 24).
    pub(super) fn abandoned_until(&self, name: Name) -> Option<Timestamp> {
        let (client, ms) = (self.client(name), self.abandoned_ms.unwrap_or(ABANDONED_MS));
        (client.is_abandoned && ms > 0).then(|| client.refreshed.plus_ms(ms))
    }

    pub(super) fn abandoned(&self) -> Vec<(Name, Source)> {
        let all = self.clients.iter().filter(|_| self.planted != Planted::AbandonedStay);
        all.filter(|client| client.is_abandoned).map(|it| (it.name, it.source)).collect()
    }

    /// Returns the legacy client of this source that owns a socket (rule 1).
    pub(super) fn legacy_owner(&self, source: Source, socket: &Socket) -> Option<(Name, Part)> {
        self.clients.iter().find_map(|client| {
            let part = PARTS.into_iter().find(|part| same(&client.sockets[at(*part)], socket))?;
            (client.source == source && client.v2.is_none()).then_some((client.name, part))
        })
    }

    /// Handles a delayed legacy request. The request is ignored if its client has made another
    /// request, or got a partner, since the delayed request reached its instance (rule 25).
    pub(super) fn late(&mut self, late: &LateRequest) {
        let age_ms = if self.planted == Planted::AgesIgnored { 0 } else { late.age_ms() };
        let arrived = Timestamp(self.now.0.saturating_sub(age_ms));
        let renewed =
            |ask: &Ask| ask.since > arrived || ask.until > arrived.plus_ms(self.policy.ask_ms_max);
        let asked = |name, part| self.ask_of(name, part).is_some_and(renewed);
        let request = late.command();
        let (is_superseded, owner) = if let Command::Connect { source, head, tail, .. } = &request {
            let mut owners =
                [&head.0, &tail.0].into_iter().filter_map(|it| self.legacy_owner(*source, it));
            let has_rejoined = |(name, _)| {
                self.client(name).joined > arrived || PARTS.iter().any(|part| asked(name, *part))
            };
            (owners.any(has_rejoined), None)
        } else if let Command::Reconnect { source, id, orphan, .. } = &request {
            let owner = self.legacy_owner(*source, &orphan.0);
            let stranger = Asker::Stranger(orphan.0.clone(), *source);
            let is_its =
                |ask: &&Ask| is_same(ask, &stranger, id) && self.source(&ask.by) == *source;
            let is_superseded = match owner {
                Some((name, part)) if self.partner(name, part).is_some() => {
                    self.client(name).since[at(part)] > arrived
                }
                Some((name, part)) => asked(name, part),
                None => self.asks.iter().find(is_its).is_some_and(renewed),
            };
            (is_superseded, owner)
        } else {
            unreachable!("only legacy requests are late");
        };
        match is_superseded {
            true => self.ignore(request.session().expect("a request has one"), owner),
            false => self.execute(&request),
        }
    }

    /// Whether a socket has moved on to another partner or repair id since the cached answer at
    /// `index`. If so, that answer's lifetime is shortened (rule 25).
    pub(super) fn is_old_id(&mut self, index: usize, id: &RepairId, side: (Name, Part)) -> bool {
        let (name, part) = side;
        let is_old = match self.partner(name, part) {
            Some(now) => {
                !same(&now, &self.answers[index].partner) && !self.is_partner_suspect(name, part)
            }
            None => self.ask_of(name, part).is_some_and(|ask| {
                ask.id.as_ref().is_some_and(|current| current != id)
                    && (self.is_attached(ask.name) || ask.offered.is_some())
            }),
        };
        let is_old = is_old && self.is_v3() && self.planted != Planted::OldIdsCount;
        if is_old {
            let until = &mut self.answers[index].until;
            *until = self.now.plus_ms(SUPERSEDED_MS).min(*until);
        }
        is_old
    }

    /// Ends the session of a superseded request (rule 25).
    pub(super) fn ignore(&mut self, session: SessionId, side: Option<(Name, Part)>) {
        match side.and_then(|(name, part)| self.partner(name, part)) {
            Some(ip) => self.tell(session, Message::Repair { ip }, AfterSend::Close),
            None => self.effects.push(Effect::Release { session, why: CloseReason::Superseded }),
        }
    }
}
