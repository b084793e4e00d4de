//! Checks invariants on the answers that sessions get. The checks see only commands and effects,
//! and nothing of how the registry or the model computes them. The simulator uses them too, and
//! `invariant.rs` has the invariants themselves.
//!
//! An answer that gave a socket a partner is *in force* until something happens that may end that
//! link: a RECONNECT for either socket, a new client that replaces either client, the gather
//! window, or a timeout.
//!
//! Protocol 2 clients are tracked only by their sockets. A legacy client's link to such a client
//! stops being in force whenever any protocol 2 client requests a change. `tests/support/links.rs`
//! checks the messages of protocol 2 itself.

mod invariant;

use std::collections::{BTreeMap, BTreeSet};

use emnetchain_common::base::ids::{
    ChainName, Endpoint, Part, RepairId, SessionId, Socket, Source, Timestamp,
};
use emnetchain_service::registry::{
    AfterSend, Applied, CloseReason, Command, Effect, Ended, EventKind, Message, Policy,
    RegistryEvent, Rules, SignIn,
};

/// A socket and the source that sent its request. An unknown socket also has its repair id.
type Key = (Endpoint, Source, Option<RepairId>);

#[derive(Clone, Debug)]
struct Request {
    session: SessionId,
    source: Source,
    /// `None` for a RECONNECT.
    chain: Option<ChainName>,
    sockets: Vec<(Endpoint, Option<Part>)>,
    id: Option<RepairId>,
    /// Whether the request is a RECONNECT for an unknown socket.
    stranger: bool,
    /// Whether the request's session is closed or lost.
    gone: bool,
}

/// The partner that a socket was given, and the value of [`Told::clock`] at that moment.
#[derive(Clone, Debug)]
struct Fact {
    partner: Endpoint,
    at: u64,
    /// Whether a common repair id may have paired the sockets, so that they need not be neighbours.
    by_id: bool,
}

/// A legacy client, reconstructed from its requests.
#[derive(Clone, Debug, PartialEq)]
struct KnownClient {
    chain: ChainName,
    head: Endpoint,
    tail: Endpoint,
    source: Source,
    /// The logical times of the client's first and latest requests.
    first: u64,
    last: u64,
    /// Since when the client's tail has waited for a partner.
    waits: Option<Timestamp>,
    /// The latest logical time at which the client may have returned from being cut off: its tail
    /// got a partner after waiting for a whole gather window, or the registry noted its return.
    back: u64,
}

impl KnownClient {
    fn is(&self, other: &Self) -> bool {
        let name = |client: &Self| (client.chain.clone(), client.head, client.tail, client.source);
        name(self) == name(other)
    }

    fn owns(&self, socket: Endpoint) -> bool {
        self.head == socket || self.tail == socket
    }
}

/// One command and its results, as seen from outside the registry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen<'a> {
    pub(crate) command: &'a Command,
    pub(crate) applied: &'a Applied,
    /// Log time before and after the command.
    pub(crate) since: Timestamp,
    pub(crate) now: Timestamp,
    pub(crate) policy: &'a Policy,
    /// The sockets of the registry's clients after the command, each with the source that owns it.
    pub(crate) known: &'a [(Endpoint, Source)],
    /// The number of clients in the registry before and after the command.
    pub(crate) clients: (u64, u64),
}

/// Tracks requests and answers, and checks the invariants on them.
#[derive(Debug, Default)]
pub(crate) struct Told {
    /// A logical clock that orders requests and answers.
    clock: u64,
    requests: Vec<Request>,
    clients: Vec<KnownClient>,
    /// The sockets of protocol 2 clients.
    v2_sockets: BTreeSet<Endpoint>,
    facts: BTreeMap<Key, Fact>,
    /// The offers to half-closed sessions whose delivery is not confirmed yet.
    offers: BTreeMap<Key, (Endpoint, SessionId)>,
    /// The partner that each RECONNECT was offered, unless the offer expired without delivery.
    offered_repairs: BTreeMap<SessionId, (Key, Endpoint)>,
    /// When each socket's answer last stopped being in force.
    invalidated_at: BTreeMap<Key, u64>,
    /// When all answers last stopped being in force.
    all_invalidated_at: u64,
    /// The answer to each RECONNECT, and a lower bound on the time when it was first given.
    answers: BTreeMap<(RepairId, Endpoint, Source), (Endpoint, Timestamp)>,
    /// When the first superseded retry of each answered RECONNECT arrived.
    superseded: BTreeMap<(RepairId, Endpoint, Source), Timestamp>,
    /// Whether the rules in force delete the answers of a removed client (rule 14).
    deletes_answers: bool,
    /// The answers that the removal of a client may have deleted.
    deleted: BTreeSet<(RepairId, Endpoint, Source)>,
    /// [`Seen::known`] of the previous step.
    known: Vec<(Endpoint, Source)>,
    new_policy: bool,
    /// The clients that this step may remove. Answers about them in this step are not in force.
    gone: Vec<KnownClient>,
    /// Each socket that got an answer in this step, with its partner.
    said: Vec<(Endpoint, Endpoint)>,
}

/// An answer that gave a socket a partner, or repeated that partner.
struct Tell<'a> {
    me: Key,
    partner: Endpoint,
    request: &'a Request,
}

impl Told {
    /// Records one step, and checks every invariant.
    pub(crate) fn see(&mut self, seen: Seen<'_>) -> Result<(), String> {
        let request =
            if let Command::Late(late) = seen.command { Some(late.command()) } else { None };
        let seen = Seen { command: request.as_ref().unwrap_or(seen.command), ..seen };
        if let Some(session) = superseded(seen) {
            return self.see_superseded(seen, session);
        }
        self.new_policy |= matches!(seen.command, Command::SetPolicy(_));
        self.deletes_answers |=
            matches!(seen.command, Command::UpgradeRules { rules } if *rules >= Rules(13));
        // This runs before and after the step's answers, because a removal may precede or follow
        // them.
        self.delete_answers(seen);
        let refused = seen.applied.effects.iter().any(|e| matches!(e, Effect::Refuse { .. }));
        (self.gone, self.said) = (Vec::new(), Vec::new());
        if !refused {
            self.clock += 1;
            self.ask(seen)?;
        }
        self.clock += 1;
        self.return_runs(&seen.applied.notes);
        let unsure = self.unsure(seen, self.gone.len());
        let (mut fresh, mut closed) = (Vec::new(), Vec::new());
        for effect in &seen.applied.effects {
            match effect {
                Effect::Tell { session, message, then } => {
                    closed.extend((*then == AfterSend::Close).then_some(*session));
                    let Some(partner) = partner_of(message) else { continue };
                    let request = self.requests.iter().rfind(|r| r.session == *session).cloned();
                    let request = request.ok_or("S9: told one that did not ask")?;
                    let me = socket_of(&request, message).ok_or("S9: told of an alien socket")?;
                    let me = (me, request.source, request.id.clone().filter(|_| request.stranger));
                    let tell = Tell { me, partner, request: &request };
                    let new = self.told(&tell, *then, seen, unsure)?;
                    fresh.extend(new.then_some((tell.me, partner)));
                }
                Effect::Release { session, why: CloseReason::Answered } => {
                    if has_ended(seen, *session, Ended::HungUp) {
                        self.offered_repairs.remove(session);
                    }
                    closed.push(*session);
                }
                Effect::Release { session, .. } => {
                    self.offers.retain(|_, (_, other)| other != session);
                    self.close(*session);
                }
                Effect::Refuse { .. } => {}
                Effect::Signal(_)
                | Effect::EncryptionRequired(_)
                | Effect::IdentityRequired(_)
                | Effect::Room(..) => return Err(format!("{effect:?} is not deferred")),
            }
        }
        let news = !fresh.is_empty();
        for (me, partner) in fresh.into_iter().filter(|(_, it)| !self.v2_sockets.contains(it)) {
            self.invariant_s2_i2_symmetric(&me, partner)?;
        }
        closed.extend(self.hung_up(seen.command));
        self.offers.retain(|_, (_, session)| !closed.contains(session));
        closed.into_iter().for_each(|session| self.close(session));
        self.delete_answers(seen);
        seen.known.clone_into(&mut self.known);
        self.forget(seen);
        if news { self.invariant_s4_i3_paths() } else { Ok(()) }
    }

    /// Marks as deleted the cached answers that were given to, or that name, a socket of a client
    /// that this step has removed (rule 14).
    fn delete_answers(&mut self, seen: Seen<'_>) {
        let removals =
            seen.applied.notes.iter().filter(|it| matches!(it.what, EventKind::TakenOut(_)));
        let taken_out = Vec::from_iter(removals.flat_map(|note| note.about).flatten());
        if !self.deletes_answers || taken_out.is_empty() && seen.known.starts_with(&self.known) {
            return;
        }
        let known = BTreeSet::from_iter(seen.known);
        let removed =
            self.known.iter().filter(|it| taken_out.contains(&it.0) || !known.contains(it));
        for &(socket, source) in removed {
            let answers = self.answers.iter();
            let its =
                answers.filter(|(key, it)| (key.1, key.2) == (socket, source) || it.0 == socket);
            self.deleted.extend(its.map(|(key, _)| key.clone()));
        }
    }

    /// A superseded request changes nothing, and may only be answered with the socket's current
    /// partner. The step's other effects must come from deadlines.
    fn see_superseded(&mut self, seen: Seen<'_>, session: SessionId) -> Result<(), String> {
        let mut applied = seen.applied.clone();
        applied.effects.retain(|effect| effect.session() != session);
        self.see(Seen { command: &Command::Tick, applied: &applied, ..seen })?;
        let Command::Reconnect { source, id, orphan, .. } = seen.command else { return Ok(()) };
        let answered = (id.clone(), orphan.0.endpoint(), *source);
        if self.answers.contains_key(&answered) {
            self.superseded.entry(answered).or_insert(seen.now);
        }
        let key = (orphan.0.endpoint(), *source, None);
        let known = self.facts.get(&key).filter(|fact| !fact.by_id && self.in_force(&key));
        match (known, &told(seen.applied, session)[..]) {
            (Some(fact), [partner]) if fact.partner != *partner => {
                Err("S1: a socket has one partner".to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Records a client's request, and invalidates the answers that it may end.
    fn ask(&mut self, seen: Seen<'_>) -> Result<(), String> {
        match seen.command {
            Command::Connect { session, source, chain, head, tail } => {
                let (head, tail) = (head.0.endpoint(), tail.0.endpoint());
                let (chain, source, first) = (chain.clone(), *source, self.clock);
                let (waits, back, last) = (Some(seen.now), 0, first);
                let client = KnownClient { chain, head, tail, source, first, last, waits, back };
                self.invariant_s8_i1_resume(seen, *session, &client)?;
                self.gone = self.connected(*session, client);
            }
            Command::Reconnect { session, source, id, orphan } => {
                let key = (id.clone(), orphan.0.endpoint(), *source);
                self.invariant_i4_retry(seen, *session, &key)?;
                self.gone = self.reconnected(seen, key, *session);
            }
            Command::SignIn(request) => self.gone = self.signed_in(seen, request),
            Command::SignInWithKeys(it) => self.gone = self.signed_in(seen, &it.request),
            Command::Leave { .. } | Command::Lose { .. } => self.invalidate_v2_links(),
            Command::UpgradeRules { rules } if *rules >= Rules::V14 => self.separate_kinds(),
            Command::AcceptProbes(_)
            | Command::DropChain(_)
            | Command::Late(_)
            | Command::Operate(_)
            | Command::ReportPath(_)
            | Command::Room(_)
            | Command::Signal(_)
            | Command::SetAbandonedRetention(_)
            | Command::AddPeer { .. }
            | Command::AskIp { .. }
            | Command::QueryStatus { .. }
            | Command::Delivered { .. }
            | Command::Disconnect { .. }
            | Command::HalfClose { .. }
            | Command::DeleteJoinPolicy { .. }
            | Command::SetIssuer(_)
            | Command::SetPolicy(_)
            | Command::SetJoinPolicy(_)
            | Command::Start { .. }
            | Command::SetHistoryId { .. }
            | Command::UpgradeRules { .. }
            | Command::EndHandshake(_)
            | Command::Farewell(_)
            | Command::MarkPage(_)
            | Command::Behind(_)
            | Command::TurnedAway(_)
            | Command::Unresponsive(_)
            | Command::Tick => {}
            Command::SignInChecked(_) | Command::Expel(_) | Command::BackEnd(_) => {
                return Err("tokens and removals have a model of their own".to_owned());
            }
            #[cfg(feature = "test-rules")]
            Command::Mark(_) => {}
        }
        Ok(())
    }

    /// Records a legacy CONNECT. Returns the clients that it replaces.
    fn connected(&mut self, session: SessionId, client: KnownClient) -> Vec<KnownClient> {
        self.requests.push(Request {
            session,
            source: client.source,
            chain: Some(client.chain.clone()),
            sockets: vec![(client.tail, Some(Part::Tail)), (client.head, Some(Part::Head))],
            id: None,
            stranger: false,
            gone: false,
        });
        if let Some(known) = self.clients.iter_mut().find(|known| known.is(&client)) {
            known.last = client.last;
            known.waits = known.waits.or(client.waits);
            return Vec::new();
        }
        let gone = self.take_out(|known| {
            known.source == client.source && (known.owns(client.head) || known.owns(client.tail))
        });
        self.invalidate(&client);
        for socket in [client.head, client.tail] {
            self.v2_sockets.remove(&socket);
        }
        self.clients.push(client);
        gone
    }

    /// Removes and returns the clients that a newcomer replaces.
    fn take_out(&mut self, replaced: impl Fn(&KnownClient) -> bool) -> Vec<KnownClient> {
        let gone: Vec<KnownClient> = self.clients.iter().filter(|c| replaced(c)).cloned().collect();
        self.clients.retain(|known| !gone.contains(known));
        gone.iter().for_each(|client| self.invalidate(client));
        gone
    }

    /// Records a protocol 2 CONNECT. A legacy client with the same sockets is either replaced, or
    /// is switching to protocol 2.
    fn signed_in(&mut self, seen: Seen<'_>, request: &SignIn) -> Vec<KnownClient> {
        let id = u64::from_be_bytes(request.secret.0[..8].try_into().expect("eight bytes"));
        let sockets = [(Part::Head, &request.head.0), (Part::Tail, &request.tail.0)];
        let sockets = sockets.map(|(part, socket)| {
            let placeholder = Socket::placeholder(id, part).endpoint();
            let is_replaced = seen.known.iter().any(|(known, _)| *known == placeholder);
            if is_replaced { placeholder } else { socket.endpoint() }
        });
        let gone = self.take_out(|known| sockets.iter().any(|socket| known.owns(*socket)));
        self.v2_sockets.extend(sockets);
        self.invalidate_v2_links();
        gone
    }

    /// Invalidates every answer that gave a legacy client a protocol 2 partner.
    fn invalidate_v2_links(&mut self) {
        let theirs = self.facts.iter().filter(|(_, fact)| self.v2_sockets.contains(&fact.partner));
        self.invalidated_at.extend(theirs.map(|(key, _)| (key.clone(), self.clock)));
    }

    /// Ends the links with protocol 2 clients, and the cached answers that name them (rule 45).
    fn separate_kinds(&mut self) {
        self.invalidate_v2_links();
        let theirs = self.answers.iter().filter(|(_, (it, _))| self.v2_sockets.contains(it));
        self.deleted.extend(theirs.map(|(key, _)| key.clone()));
    }

    /// Records a RECONNECT, and invalidates the answers that it may end. Returns the clients that
    /// it may remove.
    fn reconnected(
        &mut self,
        seen: Seen<'_>,
        key: (RepairId, Endpoint, Source),
        session: SessionId,
    ) -> Vec<KnownClient> {
        let (id, socket, source) = key.clone();
        let known = seen.known.contains(&(socket, source)) && !self.v2_sockets.contains(&socket);
        let me = (socket, source, (!known).then(|| id.clone()));
        self.requests.push(Request {
            session,
            source,
            chain: None,
            sockets: vec![(socket, None)],
            id: Some(id),
            stranger: !known,
            gone: false,
        });
        let mine = self.clients.iter_mut().find(|c| c.owns(socket) && c.source == source);
        if let Some(client) = mine {
            client.last = self.clock;
            if client.tail == socket {
                client.waits = client.waits.or(Some(seen.now));
            }
        }
        let lost = self.facts.get(&me).map(|fact| fact.partner);
        let answer = self.answers.remove(&key);
        let remembered = answer.map(|(partner, _)| partner).filter(|_| !known);
        let told = told(seen.applied, session);
        // If the old partner is itself waiting with this id, then an answer that names the old
        // partner is a new pair, and not a cached answer to a retry.
        let waits = |request: &Request| {
            let covers = |socket| request.stranger && !request.gone && covers(request, socket);
            request.id.as_ref() == Some(&key.0) && lost.is_some_and(covers)
        };
        let same = [lost.filter(|_| !self.requests.iter().any(waits)), remembered];
        if told.iter().any(|told| same.contains(&Some(*told))) {
            self.answers.extend(answer.map(|answer| (key, answer)));
            return Vec::new(); // a retry
        }
        self.superseded.remove(&key);
        self.deleted.remove(&key);
        let partners: Vec<Key> =
            self.facts.keys().filter(|key| Some(key.0) == lost).cloned().collect();
        self.invalidated_at.extend(partners.into_iter().chain([me]).map(|key| (key, self.clock)));
        let owns = |client: &&KnownClient| lost.is_some_and(|lost| client.owns(lost));
        let gone: Vec<KnownClient> = self.clients.iter().filter(owns).cloned().collect();
        gone.iter().for_each(|client| self.invalidate(client));
        gone
    }

    /// Records and checks an answer. Returns true if it gave the socket a new partner.
    fn told(
        &mut self,
        tell: &Tell<'_>,
        then: AfterSend,
        seen: Seen<'_>,
        unsure: bool,
    ) -> Result<bool, String> {
        let (socket, source, _) = tell.me;
        let is_v2 = self.v2_sockets.contains(&tell.partner);
        let its = |known: &&mut KnownClient| known.tail == socket && known.source == source;
        if let Some(client) = self.clients.iter_mut().find(its)
            && let Some(since) = client.waits.take()
            && since.plus_ms(seen.policy.gather_ms) <= seen.now
        {
            client.back = self.clock;
        }
        let answer =
            tell.request.id.as_ref().and_then(|id| self.answers.get(&(id.clone(), socket, source)));
        let repeated = answer.is_some_and(|(partner, _)| *partner == tell.partner)
            || self.facts.get(&tell.me).is_some_and(|fact| fact.partner == tell.partner)
            || self.was_answered(&tell.me, tell.partner);
        if then == AfterSend::Confirm {
            if !is_v2 {
                self.invariant_s9_i5_no_phantom(tell)?;
            }
            self.offers.insert(tell.me.clone(), (tell.partner, tell.request.session));
            let repair = tell.request.id.clone().map(|id| (socket, source, Some(id)));
            let session = tell.request.session;
            self.offered_repairs.extend(repair.map(|key| (session, (key, tell.partner))));
            return Ok(false);
        }
        self.invariant_s7_i4_exactly_two(tell, seen)?;
        if !repeated && !is_v2 {
            self.invariant_s9_i5_no_phantom(tell)?;
        }
        if !unsure {
            self.invariant_s1_one_partner(tell)?;
        }
        if !unsure && !repeated && !is_v2 {
            self.invariant_s3_i2_injective(tell)?;
        }
        let by_id = tell.request.stranger || self.by_id(tell);
        let (at, partner) = (self.clock, tell.partner);
        if !(repeated && self.in_force(&tell.me)) {
            self.facts.insert(tell.me.clone(), Fact { partner, at, by_id });
        }
        self.said.push((tell.me.0, partner));
        self.offers.remove(&tell.me);
        let confirms = |(key, (offered, _)): &(&Key, &(Endpoint, SessionId))| {
            key.0 == partner && *offered == tell.me.0
        };
        let confirmed = self.offers.iter().filter(confirms).map(|(key, (_, s))| (key.clone(), *s));
        for (key, session) in confirmed.collect::<Vec<_>>() {
            self.offers.remove(&key);
            self.said.push((key.0, tell.me.0));
            let asked = self.requests.iter().rfind(|request| request.session == session);
            if let Some(id) = asked.and_then(|request| request.id.clone()) {
                self.answers.insert((id, key.0, key.1), (tell.me.0, seen.since));
            }
            self.facts.insert(key, Fact { partner: tell.me.0, at, by_id });
        }
        Ok(!repeated)
    }

    /// Returns the session that a disconnect ends. A session with an offer does not count, because
    /// its client may have read the offer and may return.
    fn hung_up(&self, command: &Command) -> Option<SessionId> {
        let Command::Disconnect { session } = command else { return None };
        let may_have_read = self.offers.values().any(|(_, other)| other == session);
        (!may_have_read).then_some(*session)
    }

    /// Whether a socket was paired with `partner` by a repair id before the socket's client joined.
    fn was_answered(&self, (socket, source, _): &Key, partner: Endpoint) -> bool {
        let mut answers = self.answers.iter();
        answers.any(|((_, of, by), (told, _))| (of, by, *told) == (socket, source, partner))
    }

    fn in_force(&self, key: &Key) -> bool {
        let invalidated_at =
            self.invalidated_at.get(key).copied().unwrap_or_default().max(self.all_invalidated_at);
        let over = |fact: &Fact| {
            let mut lost = self.gone.iter().flat_map(|client| [client.head, client.tail]);
            fact.at == self.clock && lost.any(|socket| socket == key.0 || socket == fact.partner)
        };
        self.facts.get(key).is_some_and(|fact| fact.at > invalidated_at && !over(fact))
    }

    /// Records the return of cut-off runs, which puts them behind all clients that have joined so
    /// far.
    fn return_runs(&mut self, notes: &[RegistryEvent]) {
        let returned = notes.iter().filter(|note| matches!(note.what, EventKind::Returned { .. }));
        for tail in returned.filter_map(|note| note.about[0]) {
            let first = self.clients.iter_mut().filter(|client| client.tail == tail);
            first.for_each(|client| client.back = self.clock);
        }
    }

    /// Whether the step may have removed more clients than `explained`, which is the number of
    /// removals that the command accounts for. If so, any earlier answer may be out of date.
    fn unsure(&self, seen: Seen<'_>, explained: usize) -> bool {
        let notes = &seen.applied.notes;
        let is_over = |note: &&RegistryEvent| {
            matches!(note.what, EventKind::Ended(Ended::Expired(_)) | EventKind::Forgotten(_))
        };
        let taken_out =
            notes.iter().filter(|note| matches!(note.what, EventKind::TakenOut(_))).count();
        let has_expired = notes.iter().any(|note| is_over(&note));
        taken_out > if seen.since < seen.now { 0 } else { explained } || has_expired
    }

    fn forget(&mut self, seen: Seen<'_>) {
        self.clock += 1;
        if self.unsure(seen, self.gone.len()) {
            self.all_invalidated_at = self.clock;
        }
        let known = |client: &KnownClient| seen.known.contains(&(client.head, client.source));
        for client in self.clients.iter().filter(|client| !known(client)) {
            for socket in [client.head, client.tail] {
                self.facts.remove(&(socket, client.source, None));
            }
        }
        self.clients.retain(known);
        for client in std::mem::take(&mut self.gone) {
            self.invalidate(&client);
        }
    }

    /// Invalidates the answers to a client's sockets, and the answers that named those sockets.
    fn invalidate(&mut self, client: &KnownClient) {
        for socket in [client.head, client.tail] {
            let others = self.facts.iter().filter(|(_, fact)| fact.partner == socket);
            self.invalidated_at.extend(others.map(|(key, _)| (key.clone(), self.clock)));
            self.invalidated_at.insert((socket, client.source, None), self.clock);
        }
    }

    fn close(&mut self, session: SessionId) {
        for request in self.requests.iter_mut().filter(|request| request.session == session) {
            request.gone = true;
        }
    }
}

/// The session of the step's request, if the registry has ignored it as superseded.
fn superseded(seen: Seen<'_>) -> Option<SessionId> {
    seen.command.session().filter(|session| has_ended(seen, *session, Ended::Superseded))
}

/// Whether the step has ended a request of this session, for this reason.
fn has_ended(seen: Seen<'_>, session: SessionId, why: Ended) -> bool {
    let ends =
        |note: &RegistryEvent| note.what == EventKind::Ended(why) && note.session == Some(session);
    seen.applied.notes.iter().any(ends)
}

/// Returns the partners that a session gets in a step.
fn told(applied: &Applied, session: SessionId) -> Vec<Endpoint> {
    let messages = applied.effects.iter().filter_map(|effect| {
        let Effect::Tell { session: to, message, .. } = effect else { return None };
        (*to == session).then_some(message)
    });
    messages.filter_map(partner_of).collect()
}

fn covers(request: &Request, socket: Endpoint) -> bool {
    request.sockets.iter().any(|(own, _)| *own == socket)
}

fn partner_of(message: &Message) -> Option<Endpoint> {
    match message {
        Message::Link { ip, .. } | Message::Repair { ip } => Some(ip.endpoint()),
        Message::News(_)
        | Message::PeerAdded { .. }
        | Message::PeerFound { .. }
        | Message::PeerFailed => None,
    }
}

fn socket_of(request: &Request, message: &Message) -> Option<Endpoint> {
    let wanted = match message {
        Message::Link { part, .. } => Some(*part),
        Message::News(_)
        | Message::Repair { .. }
        | Message::PeerAdded { .. }
        | Message::PeerFound { .. }
        | Message::PeerFailed => None,
    };
    request.sockets.iter().find(|(_, part)| *part == wanted).map(|(socket, _)| *socket)
}
