//! The model's protocol 2 clients (rule 21).

use emnetchain_common::base::ids::{Part, SessionId, Source, Timestamp};
use emnetchain_service::registry::{
    AfterSend, BoundKeys, CloseReason, DepartureReason, Effect, LinkedBy, Message, Notification,
    PartnerUpdate, ProbeState, Profile, Refusal, Rules, SecretHash, Serial, SignIn, UnlinkedReason,
};

use super::{
    Asker, Chain, Client, Model, Name, PARTS, Partner, Past, Planted, Run, at, same,
    version5::{DISCONNECTED_MS, FAILOVER_MS},
    version6::HANDSHAKE_MS,
};

/// The additional state of a protocol 2 client.
#[derive(Clone, Debug)]
pub(super) struct Protocol2State {
    pub(super) secret: SecretHash,
    seq: u64,
    pub(super) session: Option<SessionId>,
    pub(super) probe: ProbeState,
    pub(super) profile: Profile,
    /// The last update for the client's tail and head: the link number, and the reason if the
    /// socket has no partner.
    last_updates: [(u64, Option<UnlinkedReason>); 2],
    /// Whether the state of both sockets must be sent again, after a resume or a spreading probe.
    pub(super) again: bool,
    /// The id of the client's account, which breaks ties between equal deadlines.
    pub(super) account: Name,
    /// Until when the client is excused, so that an outage does not end its membership (rule 29).
    pub(super) excused: Option<Timestamp>,
    /// When the client resumed on its current session. Cleared when the handshake ends (rule 29).
    pub(super) resumed: Option<Timestamp>,
    /// The keys in the client's last CONNECT (rule 32).
    pub(super) keys: Option<BoundKeys>,
}

impl Model {
    pub(super) fn sign_in(&mut self, request: &SignIn, keys: Option<BoundKeys>) {
        let SignIn { session, source, chain, secret, seq, .. } = request;
        let by_prefix = self.planted == Planted::SecretsByPrefix;
        let is_its =
            |its: &SecretHash| its == secret || by_prefix && its.0.first() == secret.0.first();
        let mut all = self.clients.iter();
        let known = all.find(|client| client.v2.as_ref().is_some_and(|it| is_its(&it.secret)));
        let known = known.cloned();
        if self.has_unchecked_token(request, keys, known.as_ref()) {
            return self.refuse(*session, Refusal::BadToken); // rule 22
        }
        if let Some(why) =
            self.policy_refusal(request, known.as_ref().is_some_and(|it| self.takes_seat(it)))
        {
            return self.refuse(*session, why); // rule 22
        }
        let is_strict = self.terms.get(chain).is_some_and(|it| it.is_strict);
        if is_strict && keys.is_none() && self.planted != Planted::StrictAdmitsAll {
            return self.deferred.push(Effect::IdentityRequired(*session)); // rule 22
        }
        if self.terms.get(chain).is_some_and(|it| it.requires_encryption)
            && !request.profile.has_ice
        {
            return self.deferred.push(Effect::EncryptionRequired(*session)); // rule 22
        }
        let newest = known.as_ref().and_then(|known| known.v2.as_ref()).map(|it| it.seq);
        let stale = newest.filter(|newest| *seq <= *newest && self.planted != Planted::OldSeqs);
        if let Some(newest) = stale {
            return self.refuse(*session, Refusal::TakenOver { newest });
        }
        let known = known.map(|known| known.name);
        let request = &self.with_placeholders(request, known); // rule 26
        let sockets = [request.tail.0.clone(), request.head.0.clone()];
        if self.client_of_session(*session).is_some_and(|name| Some(name) != known) {
            self.disconnect(*session);
        }
        let known = known.or_else(|| self.adopt(request));
        let mut holders = Vec::new();
        for part in [Part::Head, Part::Tail] {
            let owns = |client: &&Client| {
                client.sockets.iter().any(|own| same(own, &sockets[at(part)]))
                    && Some(client.name) != known
            };
            let Some(holder) = self.clients.iter().find(owns).map(|holder| holder.name) else {
                continue;
            };
            if !self.has_free_sockets(holder, *source) {
                return self.refuse(*session, Refusal::AddressTaken(part));
            }
            holders.push(holder);
        }
        if known.is_none() && holders.is_empty() {
            self.evict_for_client(*source, &Chain::of_nodes(chain));
        }
        holders.sort_unstable();
        holders.dedup();
        holders.into_iter().for_each(|holder| self.forget(holder, CloseReason::TakenOut));
        match known {
            Some(name) => {
                self.rebind(name, keys);
                self.resume_v2(name, request);
            }
            None => self.admit(request, keys),
        }
        self.list_removals(request); // rule 34
    }

    /// Replaces a client's keys with those of its new CONNECT (rule 32).
    fn rebind(&mut self, name: Name, keys: Option<BoundKeys>) {
        if keys.is_none() && self.planted == Planted::KeysStay {
            return;
        }
        let v2 = self.client_mut(name).v2.as_mut().expect("it was found by its secret");
        let before = std::mem::replace(&mut v2.keys, keys);
        let [before, keys] = [before, keys].map(|it| it.map(|it| it.with_grace_ms(0))); // rule 41
        if before.is_some() && before != keys {
            self.end_member(name, DepartureReason::Restarted); // rule 28
        }
    }

    fn admit(&mut self, request: &SignIn, keys: Option<BoundKeys>) {
        let SignIn { session, source, chain, head, tail, secret, seq, profile, .. } = request;
        let (name, account) = (self.new_name(), self.new_name());
        self.clients.push(Client {
            name,
            chain: chain.clone(),
            sockets: [tail.0.clone(), head.0.clone()],
            pasts: [Past::New; 2],
            partners: [Partner::None, Partner::None],
            since: [self.now; 2],
            repaired: [false; 2],
            again: [false; 2],
            source: *source,
            joined: self.now,
            refreshed: self.now,
            counts_as_first: false,
            is_abandoned: false,
            links: [0; 2],
            v2: Some(Protocol2State {
                secret: *secret,
                seq: *seq,
                session: Some(*session),
                probe: ProbeState::Unsupported,
                profile: profile.clone(),
                last_updates: [(0, None); 2],
                again: false,
                account,
                excused: None,
                resumed: None,
                keys,
            }),
        });
        self.place_newcomer(&Chain::of_nodes(chain), name);
        self.follow_retention(chain);
        self.welcome(name, *session, false);
        self.ask_by_connect(name, *session);
    }

    /// Whether a client's sockets are free for another client from `source` to take (rule 21).
    pub(super) fn has_free_sockets(&self, name: Name, source: Source) -> bool {
        let client = self.client(name);
        let back_until = client.refreshed.plus_ms(self.policy.resume_grace_ms);
        client.source == source
            && self.is_silent(name)
            && self.session_of(name).is_none()
            && back_until <= self.now
    }

    /// Lets a legacy client that switches to protocol 2 keep its position, before version 14.
    fn adopt(&mut self, request: &SignIn) -> Option<Name> {
        let sockets = [&request.tail.0, &request.head.0];
        let is_same = |client: &&Client| {
            client.v2.is_none()
                && client.chain == request.chain
                && PARTS.into_iter().all(|part| same(&client.sockets[at(part)], sockets[at(part)]))
        };
        let name = self.clients.iter().find(is_same)?.name;
        if self.is_v14() || !self.has_free_sockets(name, request.source) {
            return None;
        }
        let account = self.new_name();
        self.client_mut(name).v2 = Some(Protocol2State {
            secret: request.secret,
            seq: 0,
            session: None,
            probe: ProbeState::Unsupported,
            profile: Profile::default(),
            last_updates: [(0, None); 2],
            again: false,
            account,
            excused: None,
            resumed: None,
            keys: None,
        });
        Some(name)
    }

    /// Returns why the chain's join policy refuses a CONNECT, or `None` if it admits it (rule 22).
    fn policy_refusal(&self, request: &SignIn, comes_again: bool) -> Option<Refusal> {
        let Some(terms) = self.terms.get(&request.chain) else {
            return request.needs_terms.then_some(Refusal::BadToken);
        };
        if terms.token.is_some() && terms.token != request.token {
            return Some(Refusal::BadToken);
        }
        let is_there = |client: &&Client| client.chain == request.chain && self.takes_seat(client);
        let connected = self.clients.iter().filter(is_there).count() as u64;
        let is_full = terms.connected_max.is_some_and(|most| connected >= most);
        (is_full && !comes_again).then_some(Refusal::ChainFull)
    }

    fn resume_v2(&mut self, name: Name, request: &SignIn) {
        let (session, now) = (request.session, self.now);
        let until = now.plus_ms(self.policy.ask_ms_max);
        for ask in
            self.asks.iter_mut().filter(|ask| matches!(ask.by, Asker::Client(it, _) if it == name))
        {
            (ask.session, ask.until, ask.half_closed) = (session, until, false);
        }
        let sockets = [request.tail.0.clone(), request.head.0.clone()];
        if self.session_of(name) != Some(session) {
            self.note_return(name);
        }
        let is_v6 = self.is_v6();
        let client = self.client_mut(name);
        client.refreshed = now;
        let v2 = client.v2.as_mut().expect("it was found by its secret");
        let before = v2.session.replace(session);
        let answers = before == Some(session) && v2.probe != ProbeState::Unsupported;
        v2.probe = if answers { ProbeState::Idle } else { ProbeState::Unsupported }; // rule 23
        let is_there =
            PARTS.into_iter().all(|part| same(&client.sockets[at(part)], &sockets[at(part)]));
        let has_moved = !is_there || v2.profile != request.profile;
        let [old, new] = [&v2.profile, &request.profile].map(|it| (&it.key, &it.name, &it.data));
        let is_restarted = old != new;
        if before != Some(session) {
            v2.resumed = (is_v6 && !is_restarted).then_some(now); // rule 29
        }
        (v2.seq, v2.again) = (request.seq, true);
        if has_moved {
            v2.profile = request.profile.clone();
        }
        if has_moved || client.source != request.source {
            (client.source, client.sockets) = (request.source, sockets);
        }
        if is_restarted {
            self.end_member(name, DepartureReason::Restarted); // rule 28
            if self.rules >= Rules::V10 {
                self.end_hold_downs(name); // rule 7
            }
        }
        if before != Some(session) && self.rules >= Rules::V12 {
            self.end_hold_downs(name); // rule 7
            for part in PARTS {
                if let Partner::Linked(other, its) = self.client(name).partners[at(part)] {
                    self.client_mut(name).again[at(part)] = false;
                    self.client_mut(other).again[at(its)] = false;
                }
            }
        }
        if let Some(before) = before.filter(|before| *before != session) {
            self.effects.push(Effect::Release { session: before, why: CloseReason::Superseded });
        }
        self.welcome(name, session, true);
        for part in PARTS.into_iter().filter(|_| has_moved) {
            if let Some((other, its)) = self.partner_client(name, part) {
                self.number_link(vec![(name, part), (other, its)]);
            }
        }
    }

    /// Gives both ends of a link the same new link number.
    pub(super) fn number_link(&mut self, ends: Vec<(Name, Part)>) {
        let number = if self.planted == Planted::LinksGoBack { 7 } else { self.new_name() };
        for (name, part) in ends {
            self.client_mut(name).links[at(part)] = number;
        }
    }

    fn welcome(&mut self, name: Name, session: SessionId, is_resumed: bool) {
        let chain = self.client(name).chain.clone();
        self.tell_news(session, Notification::Welcome { node: Serial(name), chain, is_resumed });
    }

    pub(super) fn session_of(&self, name: Name) -> Option<SessionId> {
        self.clients.iter().find(|client| client.name == name)?.v2.as_ref()?.session
    }

    /// Returns the protocol 2 client that a session represents.
    pub(super) fn client_of_session(&self, session: SessionId) -> Option<Name> {
        let mut all = self.clients.iter().map(|client| client.name);
        all.find(|name| self.session_of(*name) == Some(session))
    }

    pub(super) fn lose(&mut self, session: SessionId, part: Part, link: u64) {
        let Some(name) = self.client_of_session(session) else { return };
        self.end_probe(session); // rule 23
        let known = self.client(name).v2.as_ref().map(|v2| v2.last_updates[at(part)]);
        if known == Some((link, None)) {
            self.client_mut(name).refreshed = self.now;
            self.report(name, part);
        }
    }

    pub(super) fn end_session(&mut self, session: SessionId, is_suspect: bool) {
        let Some(name) = self.client_of_session(session) else { return };
        let now = self.now;
        let client = self.client_mut(name);
        client.refreshed = now;
        let v2 = client.v2.as_mut().expect("it listens");
        (v2.session, v2.probe) = (None, ProbeState::Unsupported);
        let resumed = v2.resumed.take();
        if !is_suspect || resumed.is_some_and(|at| now.ms_since(at) < HANDSHAKE_MS) {
            self.excuse(name, self.grace_end()); // rule 29
        }
        self.excuse_if_extended(name); // rule 39
        self.limit_member(name, if is_suspect { DISCONNECTED_MS } else { FAILOVER_MS }); // rule 28
        for part in PARTS.into_iter().filter(|_| is_suspect) {
            if let Some((other, part)) = self.partner_client(name, part)
                && let Some(session) = self.session_of(other)
            {
                if self.planted == Planted::SuspectsTear {
                    self.report(other, part);
                }
                let link = Serial(self.client(other).links[at(part)]);
                self.tell_news(session, Notification::Suspect { part, link });
            }
        }
    }

    /// Adds a request for each socket that has no partner and whose client has a session, except
    /// for the first client's tail (rule 21). Returns whether a request was added.
    pub(super) fn ask_for_connected(&mut self) -> bool {
        let names: Vec<Name> = self.clients.iter().map(|client| client.name).collect();
        let mut found = false;
        for name in names {
            let is_probed = self.probe(name) == ProbeState::Pending; // rule 23
            let Some(session) = self.session_of(name).filter(|_| !is_probed) else { continue };
            let is_first = self.path(&self.run(name).chain).first() == Some(&name);
            for part in PARTS {
                if self.is_open(name, part) && !(is_first && part == Part::Tail) {
                    self.ask(Asker::Client(name, part), session, None);
                    found = true;
                }
            }
        }
        found
    }

    /// Once the rules have settled, sends each client with a session the updates for its sockets
    /// (rule 21).
    pub(super) fn send_updates(&mut self) {
        let names: Vec<Name> = self.clients.iter().map(|client| client.name).collect();
        for (name, part) in names.iter().flat_map(|name| PARTS.map(|part| (*name, part))) {
            self.send_update(name, part);
        }
    }

    pub(super) fn send_update(&mut self, name: Name, part: Part) {
        let client = self.client(name).clone();
        let Some(v2) = &client.v2 else { return };
        let before = v2.last_updates[at(part)];
        let partner = self.partner(name, part);
        let update = match (&partner, v2.session) {
            (Some(_), _) => (client.links[at(part)], None),
            (None, None) => return,
            (None, Some(_)) if v2.probe == ProbeState::Pending => match before {
                (_, Some(_)) => before,
                (_, None) => (self.new_name(), Some(UnlinkedReason::Lost)), // rule 23
            },
            (None, Some(_)) => match self.lack(name, part) {
                lack if before.1 == Some(lack) => before,
                lack => (self.new_name(), Some(lack)),
            },
        };
        let its = self.client_mut(name).v2.as_mut().expect("just seen");
        its.last_updates[at(part)] = update;
        its.again &= part == Part::Tail;
        let Some(session) = v2.session.filter(|_| update != before || v2.again) else {
            return;
        };
        let link = Serial(update.0);
        let news = match (update.1, partner) {
            (None, Some(ip)) => {
                let by = if client.repaired[at(part)] { LinkedBy::Repair } else { LinkedBy::Join };
                let other = self.partner_client(name, part).map(|(other, _)| self.client(other));
                let peer = other.and_then(|other| {
                    let has_ice = self.has_ice(name) && self.has_ice(other.name); // rule 26
                    let profile = other.v2.as_ref()?.profile.clone();
                    Some((Serial(other.name), Profile { has_ice, ..profile }))
                });
                Notification::Partner(Box::new(PartnerUpdate { part, ip, link, by, peer }))
            }
            (why, _) => Notification::Alone { part, link, why: why.expect("it has no partner") },
        };
        let then =
            if v2.probe == ProbeState::Pending { AfterSend::Confirm } else { AfterSend::Stay };
        self.tell(session, Message::News(news), then);
    }

    pub(super) fn tell_news(&mut self, session: SessionId, news: Notification) {
        self.tell(session, Message::News(news), AfterSend::Stay);
    }

    fn lack(&self, name: Name, part: Part) -> UnlinkedReason {
        let Run { cut, .. } = self.run(name);
        let Some(other) = self.neighbour(name, part) else {
            return match (cut, part) {
                (Some(_), _) => UnlinkedReason::Waiting,
                (None, Part::Tail) => UnlinkedReason::First,
                (None, Part::Head) => UnlinkedReason::Tip,
            };
        };
        let ends = [(name, part, other), (other, part.opposite(), name)];
        let asks = |(name, part, _)| self.ask_of(name, part).is_some();
        let holds_down =
            |(name, part, of)| self.hold_down(name, part).is_some_and(|(it, _)| it == of);
        if ends.into_iter().all(asks) && ends.into_iter().any(holds_down) {
            UnlinkedReason::Unreachable
        } else if part == Part::Tail
            && self.client(name).counts_as_first
            && self.client(other).is_abandoned
        {
            UnlinkedReason::First // rule 12
        } else if self.client(name).pasts[at(part)] == Past::New {
            UnlinkedReason::Waiting
        } else {
            UnlinkedReason::Lost
        }
    }
}
