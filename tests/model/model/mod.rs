//! The model: a second implementation of `proto-docs/protocol/chains.md`, written from that page
//! alone. It is as naive as possible: each run is a list of clients, all requests are in one list,
//! and every question is answered by a linear search.
//!
//! "Rule N" in a comment refers to that page. Two terms differ from the page's: an *ask* is a
//! socket's request for a partner, and a *stranger* is an unknown socket.

mod eviction;
mod planted;
mod protocol_2;
mod rules;
mod version11;
mod version12;
mod version13;
mod version14;
mod version15;
mod version3;
mod version4;
mod version5;
mod version6;
mod version9;
mod view;

pub(crate) use planted::Planted;
pub(crate) use view::view_of;

use std::collections::BTreeMap;

use emnetchain_common::base::ids::{
    ChainName, Endpoint, HeadAddr, Incarnation, InstanceId, Part, PeerId, RepairId, SessionId,
    Socket, Source, TailAddr, Timestamp,
};
use emnetchain_service::registry::{
    AfterSend, CloseReason, Command, DepartureReason, Effect, JoinPolicy, Message,
    OperationVerdict, Policy, ProbeState, Refusal, Rules,
};

/// The id of a client, ask or other entry. An older entry has a lower id.
type Name = u64;

#[derive(Clone, Debug, PartialEq)]
enum Partner {
    None,
    Linked(Name, Part),
    Paired(Socket),
}

/// How a socket lost its last partner, or `New` if it never had a partner.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Past {
    New,
    Lost,
    Parted(Parted),
}

/// A marker stored as a link's duration if a client's absence explains the failure (rule 7).
const EXPLAINED_MS: u64 = 1 << 31;

/// Records that a link ended because one side reported the other (rule 7).
#[derive(Clone, Copy, Debug, PartialEq)]
struct Parted {
    from: Name,
    since: Timestamp,
    /// How long the link lasted, if it was a relink. Only a relink can count as short.
    lasted_ms: Option<u64>,
    /// Whether this socket is the reported side, and has made no request since the report.
    reported: bool,
}

/// A client. Each array has the tail's value and then the head's.
#[derive(Clone, Debug)]
struct Client {
    /// The client's id, which a protocol 2 client also receives as its node id.
    name: Name,
    /// The client's room.
    chain: ChainName,
    sockets: [Socket; 2],
    partners: [Partner; 2],
    /// Since when each socket has had its partner.
    since: [Timestamp; 2],
    /// Whether each partner came from a repair, rather than from a join.
    repaired: [bool; 2],
    /// Whether each link is a relink: its two sockets had parted just before (rule 7).
    again: [bool; 2],
    pasts: [Past; 2],
    source: Source,
    joined: Timestamp,
    refreshed: Timestamp,
    counts_as_first: bool,
    is_abandoned: bool,
    /// The link number of each socket.
    links: [u64; 2],
    v2: Option<protocol_2::Protocol2State>,
}

/// One of the two chains of a room (rule 45).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Chain {
    room: ChainName,
    is_plain: bool,
}

impl Chain {
    fn of_nodes(room: &ChainName) -> Self {
        Self { room: room.clone(), is_plain: false }
    }
}

#[derive(Clone, Debug)]
struct Run {
    chain: Chain,
    /// When the run was cut off, or `None` if the run is the path.
    cut: Option<Timestamp>,
    clients: Vec<Name>,
}

/// The socket that an ask is for.
#[derive(Clone, Debug, PartialEq)]
enum Asker {
    Client(Name, Part),
    Stranger(Socket, Source),
}

/// A socket's pending request for a partner.
#[derive(Clone, Debug)]
struct Ask {
    name: Name,
    by: Asker,
    session: SessionId,
    /// Orders the asks by when they began.
    number: u64,
    since: Timestamp,
    until: Timestamp,
    id: Option<RepairId>,
    half_closed: bool,
    /// The ask whose socket has been offered to this ask (rule 15).
    offered: Option<Name>,
}

/// A cached answer to a RECONNECT (rule 14).
#[derive(Clone, Debug)]
struct Answer {
    name: Name,
    id: RepairId,
    socket: Socket,
    source: Source,
    partner: Socket,
    until: Timestamp,
}

/// The subject of a deadline. Equal deadlines are processed in the order of these variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Ask(Order, Name),
    Forget(Name),
    Gap(Name),
    Front(Name),
    Free(Order),
}

/// Request order: clients before strangers, older before newer, and a tail before its head.
type Order = (bool, Name, Option<Part>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    now: Timestamp,
    policy: Policy,
    rules: Rules,
    /// The retention of abandoned clients, if it was set.
    abandoned_ms: Option<u64>,
    last_name: Name,
    clients: Vec<Client>,
    runs: Vec<Run>,
    asks: Vec<Ask>,
    answers: Vec<Answer>,
    /// The answers that the registry still has after the current command. They only decide between
    /// equally old answers, whose order of eviction is unspecified (rule 19).
    pub(crate) kept_answers: Vec<(RepairId, Endpoint, Source)>,
    peers: BTreeMap<PeerId, (Name, Source, String, Timestamp)>,
    incarnations: BTreeMap<InstanceId, Incarnation>,
    terms: BTreeMap<ChainName, JoinPolicy>,
    removals: BTreeMap<ChainName, version15::Removals>,
    /// Whether a link is relayed, by its number.
    paths: BTreeMap<u64, bool>,
    /// The members of all chains in order, each with its deadline.
    members: Vec<(Name, Option<Timestamp>)>,
    /// The members that are away (rule 41).
    away: Vec<Name>,
    /// The memberships that the current command has ended.
    departures: Vec<(Name, DepartureReason)>,
    /// The end of the latest recovery (rule 29).
    recovery: Option<Timestamp>,
    /// When the latest recovery began, and how many members returned since its last extension
    /// (rule 39).
    failed_at: Option<Timestamp>,
    returns: u64,
    has_returned: bool,
    effects: Vec<Effect>,
    deferred: Vec<Effect>,
    verdicts: Vec<(u64, OperationVerdict)>,
    /// A planted bug, which tests that the sequences can detect it.
    planted: Planted,
    /// For each new link or pair, the indexes in `effects` of the messages to its two sockets.
    pairs: Vec<(usize, usize)>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ModelOutcome {
    /// The order of the effects matters only within each session.
    pub(crate) effects: Vec<Effect>,
    pub(crate) deferred: Vec<Effect>,
    /// For each new link or pair, the messages to its two sockets, in the required order.
    pub(crate) pairs: Vec<(Effect, Effect)>,
    /// The clients whose memberships have ended, and why (rule 28).
    pub(crate) departures: Vec<(Name, DepartureReason)>,
    /// Whether a cut-off run has returned to the path (rule 10).
    pub(crate) has_returned: bool,
    /// The id of each operation, and its verdict (rule 42).
    pub(crate) verdicts: Vec<(u64, OperationVerdict)>,
}

const PARTS: [Part; 2] = [Part::Tail, Part::Head];

/// The timeout of an offer (rule 15).
const OFFER_MS: u64 = 5_000;

/// How long an offer stays valid after its recipient has disconnected (rule 15).
const RETURN_MS: u64 = 2_000;

/// A protocol 2 client's relink is short if it is reported within this time (rule 7).
const SHORT_V2_MS: u64 = 10_000;

impl Model {
    /// Carries out one command at the given log time.
    pub(crate) fn apply(&mut self, at: Timestamp, command: &Command) -> ModelOutcome {
        self.advance(at);
        self.execute(command);
        self.settle();
        self.update_members();
        let effects = std::mem::take(&mut self.effects);
        let pairs = std::mem::take(&mut self.pairs).into_iter();
        let pairs = pairs.map(|(a, b)| (effects[a].clone(), effects[b].clone())).collect();
        let departures = std::mem::take(&mut self.departures);
        let deferred = std::mem::take(&mut self.deferred);
        let has_returned = std::mem::take(&mut self.has_returned);
        let verdicts = std::mem::take(&mut self.verdicts);
        ModelOutcome { effects, deferred, pairs, departures, has_returned, verdicts }
    }

    pub(crate) fn with(planted: Planted) -> Self {
        Self { planted, ..Self::default() }
    }

    pub(crate) fn next_deadline(&self) -> Option<Timestamp> {
        self.next_due().map(|(at, _)| at)
    }

    /// The sockets of all clients, with their owners.
    pub(crate) fn sockets(&self) -> Vec<(Endpoint, Source)> {
        let of = |client: &Client, part| (client.sockets[at(part)].endpoint(), client.source);
        self.clients.iter().flat_map(|client| PARTS.map(|part| of(client, part))).collect()
    }

    /// The heads of clients that are cut off.
    pub(crate) fn heads_cut_off(&self) -> Vec<Endpoint> {
        let runs = self.runs.iter().filter(|run| run.cut.is_some());
        let names = runs.flat_map(|run| &run.clients);
        names.map(|name| self.client(*name).sockets[at(Part::Head)].endpoint()).collect()
    }

    fn advance(&mut self, at: Timestamp) {
        let at = at.max(self.now);
        while let Some((due_at, due)) = self.next_due().filter(|(due_at, _)| *due_at <= at) {
            self.now = self.now.max(due_at);
            let released = self.released_before(due);
            self.expire(due);
            released.into_iter().for_each(|name| self.send_hold_down_end(name));
            self.settle();
            self.update_members();
        }
        self.now = at;
    }

    fn next_due(&self) -> Option<(Timestamp, Due)> {
        let mut all: Vec<(Timestamp, Due)> = self.windows();
        for client in self.clients.iter().filter(|client| self.is_silent(client.name)) {
            let ends = [self.forgotten_at(client), self.abandoned_until(client.name)];
            let end = ends.into_iter().flatten().min();
            all.extend(end.map(|end| (end, Due::Forget(client.name))));
        }
        all.extend(self.asks.iter().map(|ask| (ask.until, Due::Ask(order(ask), ask.name))));
        all.extend(self.answers.iter().map(|answer| (answer.until, Due::Forget(answer.name))));
        all.extend(self.peers.values().map(|(name, _, _, until)| (*until, Due::Forget(*name))));
        all.extend(self.member_deadlines());
        all.extend(self.removal_deadlines());
        all.into_iter().min()
    }

    /// Returns when a client is removed if it stays silent (rule 18).
    fn forgotten_at(&self, client: &Client) -> Option<Timestamp> {
        let policy = &self.policy;
        let reported = client.pasts.iter().filter_map(|past| match past {
            Past::Parted(parted) => parted.reported.then_some(parted.since),
            Past::New | Past::Lost => None,
        });
        let is_alone = client.partners.iter().all(|partner| *partner == Partner::None);
        let lost_ms = match (self.planted, policy.client_retention_ms) {
            (Planted::ReportedSoonForgotten, _) => policy.retention_ms,
            (_, 0) => policy.retention_ms.max(policy.ask_ms_max),
            (_, most) => policy.retention_ms.max(policy.ask_ms_max).min(most),
        };
        match is_alone {
            true => Some(reported.fold(client.refreshed, Timestamp::max).plus_ms(lost_ms)),
            false if policy.client_retention_ms == 0 => None,
            false => Some(client.refreshed.plus_ms(policy.client_retention_ms)),
        }
    }

    fn expire(&mut self, due: Due) {
        match due {
            Due::Ask(_, name) => match self.found(name).offered {
                Some(other) if self.is_attached(name) => self.fail_offer(name, other), // rule 15
                Some(_) | None => self.give_up(name, CloseReason::Expired),            // rule 18
            },
            Due::Forget(account) if self.owner_of(account).is_some() => {
                self.member_is_due(self.owner_of(account).expect("just found")); // rules 28 and 29
            }
            Due::Forget(name) if self.is_present(name) => {
                self.client_mut(name).refreshed = self.now; // rules 21 and 24
            }
            Due::Forget(name) => {
                if self.clients.iter().any(|client| client.name == name) {
                    self.forget(name, CloseReason::Expired);
                }
                self.expire_removals(name);
                self.answers.retain(|answer| answer.name != name);
                self.peers.retain(|_, (other, _, _, _)| *other != name);
            }
            Due::Gap(head) => self.close_gap(head), // rule 9
            Due::Front(client) => self.front(client), // rules 10 and 12
            Due::Free(_) => {}                      // rule 11
        }
    }

    /// Whether a protocol 2 client has a session or, from version 3 on, a live partner.
    fn is_present(&self, name: Name) -> bool {
        let is_its = |client: &Client| client.name == name && client.v2.is_some();
        let is_vouched_for = |client: &Client| self.is_v3() && !client.is_abandoned;
        self.session_of(name).is_some()
            || self.clients.iter().any(|it| is_its(it) && is_vouched_for(it))
    }

    fn execute(&mut self, command: &Command) {
        if command.rules() > self.rules {
            return;
        }
        match command {
            Command::AddPeer { session, source, address, candidate } => {
                self.add_peer(*session, *source, address, *candidate);
            }
            Command::AskIp { session, id } => self.ask_ip(*session, id),
            Command::Connect { session, source, chain, head, tail } => {
                self.connect(*session, *source, chain, head, tail);
            }
            Command::Delivered { session } => {
                self.end_probe(*session); // rule 23
                for ask in self.held_by(*session) {
                    if ask.offered.is_some() {
                        self.conclude_offer(ask.name);
                    }
                }
            }
            Command::Disconnect { session } => self.disconnect(*session),
            Command::HalfClose { session } => {
                let held = self.asks.iter_mut().filter(|ask| ask.session == *session);
                held.for_each(|ask| ask.half_closed = true);
            }
            Command::Reconnect { session, source, id, orphan } => {
                self.reconnect(*session, *source, id, &orphan.0);
            }
            Command::SetPolicy(policy) => self.policy = *policy,
            Command::SignIn(request) => self.sign_in(request, None),
            Command::SignInWithKeys(it) => self.sign_in(&it.request, Some(it.keys)),
            Command::Lose { session, part, link } => self.lose(*session, *part, link.0),
            Command::Leave { session } => {
                if let Some(name) = self.client_of_session(*session) {
                    self.end_member(name, DepartureReason::Left); // rule 28
                    self.forget(name, CloseReason::Left);
                }
            }
            Command::Start { instance, incarnation } => self.start(*instance, *incarnation),
            Command::SetJoinPolicy(terms) => _ = self.set_terms(terms),
            Command::DeleteJoinPolicy { chain } => drop(self.terms.remove(chain)),
            Command::UpgradeRules { rules } => self.raise(*rules),
            Command::Late(late) => self.late(late),
            Command::AcceptProbes(session) => self.accept_probes(*session),
            Command::SetAbandonedRetention(ms) => self.abandoned_ms = Some(*ms),
            Command::DropChain(chain) => self.drop_chain(chain),
            Command::Operate(operation) => self.record_verdict(operation),
            Command::EndHandshake(session) => self.end_handshake(*session),
            Command::Behind(_) => self.extend_recovery(),
            Command::TurnedAway(secret) => self.turned_away(secret),
            Command::Unresponsive(instance) => self.excuse_probed_at(*instance),
            Command::ReportPath(report) => self.report_path(*report),
            Command::Signal(signal) => self.signal(signal),
            Command::QueryStatus { .. }
            | Command::SetHistoryId { .. }
            | Command::SetIssuer(_)
            | Command::Tick => {}
            Command::SignInChecked(_)
            | Command::Room(_)
            | Command::Expel(_)
            | Command::BackEnd(_)
            | Command::Farewell(_)
            | Command::MarkPage(_) => {
                unreachable!("rooms have a model of their own")
            }
            #[cfg(feature = "test-rules")]
            Command::Mark(_) => {}
        }
    }

    fn record_verdict(&mut self, operation: &emnetchain_service::registry::OperatorCommand) {
        let verdict = self.operate(operation);
        self.verdicts.push((operation.id, verdict));
    }

    fn accept_probes(&mut self, session: SessionId) {
        if let Some(name) = self.client_of_session(session) {
            self.advance_probe(name, ProbeState::Unsupported, ProbeState::Idle);
        }
    }

    fn end_handshake(&mut self, session: SessionId) {
        if let Some(name) = self.client_of_session(session) {
            self.client_mut(name).v2.as_mut().expect("it listens").resumed = None; // rule 29
        }
    }

    fn ask_ip(&mut self, session: SessionId, id: &PeerId) {
        let message = match self.peers.remove(id) {
            Some((_, _, address, _)) => Message::PeerFound { address },
            None => Message::PeerFailed,
        };
        self.tell(session, message, AfterSend::Stay);
    }

    fn drop_chain(&mut self, chain: &ChainName) {
        while let Some(client) = self.clients.iter().find(|it| it.chain == *chain) {
            let name = client.name;
            self.end_member(name, DepartureReason::Removed); // rule 28
            self.forget(name, CloseReason::Expired); // rule 22
        }
        self.end_retention(chain);
    }

    fn add_peer(&mut self, session: SessionId, source: Source, address: &str, candidate: PeerId) {
        let mut free = (0..1_000_000).map(|n| PeerId((candidate.0 + n) % 1_000_000));
        self.evict_for_peer(source); // rule 19
        let id = free.find(|id| !self.peers.contains_key(id)).expect("few are");
        let until = self.now.plus_ms(self.policy.retention_ms);
        let entry = (self.new_name(), source, address.to_owned(), until);
        self.peers.insert(id, entry);
        self.tell(session, Message::PeerAdded { id }, AfterSend::Stay);
    }

    fn connect(
        &mut self,
        session: SessionId,
        source: Source,
        chain: &ChainName,
        head: &HeadAddr,
        tail: &TailAddr,
    ) {
        let sockets = [tail.0.clone(), head.0.clone()];
        let owners: Vec<Client> =
            self.clients.iter().filter(|c| owns_any(c, &sockets)).cloned().collect();
        let is_strange = |owner: &Client| owner.source != source || owner.v2.is_some();
        if owners
            .iter()
            .any(|owner| is_strange(owner) && !self.has_free_sockets(owner.name, source))
        {
            return self.refuse(session, Refusal::NotOwner); // rule 1
        }
        let same = |owner: &&Client| {
            owner.v2.is_none()
                && owner.chain == *chain
                && PARTS.iter().all(|p| same(&owner.sockets[at(*p)], &sockets[at(*p)]))
        };
        if let Some(known) = owners.iter().find(same) {
            return self.resume(session, known.name); // rule 2
        }
        if self
            .terms
            .get(chain)
            .is_some_and(|it| !it.takes_legacy || it.requires_encryption || it.is_strict)
        {
            return self.refuse(session, Refusal::BadToken); // rule 22
        }
        if owners.is_empty() && !self.evict_for_client(source, &self.plain_chain(chain)) {
            return self.refuse(session, Refusal::NotOwner); // only with a planted bug
        }
        let partners = match owners.is_empty() {
            // rule 4
            true => sockets.clone().map(|socket| self.partner_by_id(&socket, source, &sockets)),
            false => [None, None],
        };
        for owner in owners {
            self.forget(owner.name, CloseReason::TakenOut); // rule 3
        }
        let name = self.new_name();
        self.clients.push(Client {
            name,
            chain: chain.clone(),
            sockets,
            pasts: partners.clone().map(|it| if it.is_some() { Past::Lost } else { Past::New }),
            partners: partners.map(|partner| partner.map_or(Partner::None, Partner::Paired)),
            since: [self.now; 2],
            repaired: [false; 2],
            again: [false; 2],
            source,
            joined: self.now,
            refreshed: self.now,
            counts_as_first: false,
            is_abandoned: false,
            links: [0; 2],
            v2: None,
        });
        self.place_newcomer(&self.plain_chain(chain), name);
        self.follow_retention(chain);
        self.ask_by_connect(name, session); // rule 4
        self.tell_partners(name, session);
    }

    /// Returns the partner that a repair id gave a socket before the socket's client joined, if the
    /// pair still exists (rule 4).
    fn partner_by_id(&self, socket: &Socket, source: Source, own: &[Socket; 2]) -> Option<Socket> {
        if self.planted == Planted::JoinersForget {
            return None;
        }
        let its = |answer: &&Answer| same(&answer.socket, socket) && answer.source == source;
        let partner = &self.answers.iter().filter(its).max_by_key(|answer| answer.name)?.partner;
        let mut sides = self.clients.iter().flat_map(|client| PARTS.map(|part| (client, part)));
        let holds = match sides.find(|(client, part)| same(&client.sockets[at(*part)], partner)) {
            Some((client, part)) => {
                matches!(&client.partners[at(part)], Partner::Paired(back) if same(back, socket))
            }
            None => true,
        };
        (holds && !own.iter().any(|own| same(own, partner))).then(|| partner.clone())
    }

    fn resume(&mut self, session: SessionId, name: Name) {
        for ask in self.asks_of(name) {
            if self.find(ask).is_some_and(|ask| ask.offered.is_some()) {
                self.conclude_offer(ask); // rule 15
            }
        }
        self.client_mut(name).refreshed = self.now;
        self.ask_by_connect(name, session);
        self.tell_partners(name, session);
    }

    /// Sends a legacy client its current partners again, as answers to its CONNECT.
    fn tell_partners(&mut self, name: Name, session: SessionId) {
        let partners: Vec<(Part, Socket)> =
            PARTS.iter().filter_map(|part| Some((*part, self.partner(name, *part)?))).collect();
        for (n, (part, ip)) in partners.iter().enumerate() {
            let last = n + 1 == partners.len();
            let then = if last { self.then(session) } else { AfterSend::Stay };
            self.tell(session, Message::Link { part: *part, ip: ip.clone() }, then);
        }
    }

    /// Makes a client's sockets wait on this session if they have no partner (rule 4).
    fn ask_by_connect(&mut self, name: Name, session: SessionId) {
        for part in PARTS {
            let chain = &self.run(name).chain;
            let first = part == Part::Tail && self.path(chain).first() == Some(&name);
            let waits = self.ask_of(name, part).is_some();
            if self.partner(name, part).is_none() && (waits || !first) {
                self.ask(Asker::Client(name, part), session, None);
            }
        }
    }

    fn reconnect(&mut self, session: SessionId, source: Source, id: &RepairId, socket: &Socket) {
        if self.is_kept_by_node(socket, source) {
            return self.refuse(session, Refusal::NotOwner); // rule 45
        }
        let owner = self.legacy_owner(source, socket);
        let by = match owner {
            Some((name, part)) => Asker::Client(name, part),
            None => Asker::Stranger(socket.clone(), source),
        };
        let stranger = Asker::Stranger(socket.clone(), source);
        let before = self.asks.iter().find(|ask| is_same(ask, &stranger, id)).cloned();
        if let Some(ask) = before.filter(|ask| owner.is_some() && self.source(&ask.by) == source) {
            self.give_up(ask.name, CloseReason::Superseded); // rule 13
        }
        let waiting = self.asks.iter().find(|ask| is_same(ask, &by, id)).cloned();
        let theirs = waiting.filter(|ask| self.source(&ask.by) != source);
        let asked = |a: &Answer| a.id == *id && same(&a.socket, socket) && a.source == source;
        if let Some(n) = self.answers.iter().position(asked) {
            if let Some((name, _)) = owner.filter(|side| self.is_old_id(n, id, *side)) {
                self.client_mut(name).refreshed = self.now;
                return self.ignore(session, owner); // rule 25
            }
            let partner = self.answers[n].partner.clone(); // rule 14
            let still = |(name, part)| {
                self.partner(name, part).is_some_and(|p| same(&p, &partner))
                    && !self.is_partner_suspect(name, part)
            };
            if owner.is_none_or(still) {
                if let Some((name, _)) = owner {
                    self.client_mut(name).refreshed = self.now;
                }
                let then = self.then(session);
                return self.tell(session, Message::Repair { ip: partner }, then);
            }
            self.answers.remove(n);
        }
        if theirs.is_some() {
            return self.refuse(session, Refusal::NotOwner); // rule 13
        }
        match owner {
            Some((name, part)) => self.repair(session, id, name, part),
            None => self.wait_as_stranger(session, source, id, socket),
        }
    }

    /// Whether a socket's partner has been reported or cut off since the two became partners
    /// (rule 14).
    fn is_partner_suspect(&self, name: Name, part: Part) -> bool {
        let since = self.client(name).since[at(part)];
        let Some(partner) = self.partner(name, part) else { return false };
        let mut owners =
            self.clients.iter().filter(|c| owns_any(c, std::slice::from_ref(&partner)));
        owners.any(|owner| {
            let is_reported = |part| {
                let past = owner.pasts[at(part)];
                self.is_open(owner.name, part)
                    && matches!(past, Past::Parted(it) if it.reported && it.since >= since)
            };
            PARTS.into_iter().any(is_reported)
                || self.run(owner.name).cut.is_some_and(|cut| cut >= since)
        })
    }

    fn repair(&mut self, session: SessionId, id: &RepairId, name: Name, part: Part) {
        self.client_mut(name).refreshed = self.now;
        self.report(name, part);
        self.ask(Asker::Client(name, part), session, Some(id.clone()));
    }

    /// Handles a client's report that the partner of a socket is gone (rule 7).
    fn report(&mut self, name: Name, part: Part) {
        let client = self.client(name);
        let is_again = client.again[at(part)] || self.planted == Planted::HoldDownOnFirstReport;
        let is_again = is_again && matches!(client.partners[at(part)], Partner::Linked(..));
        let has_path = self.rules >= Rules::V8 && self.paths.contains_key(&client.links[at(part)]);
        let lasted_ms = (is_again && !has_path).then(|| self.now.ms_since(client.since[at(part)]));
        let since = self.now;
        let has_own_threshold = self.is_v3() && self.planted != Planted::WorkingLinksHeldDown;
        let is_disrupted = self.is_disrupted(client.since[at(part)]); // rule 29
        let parted = |owner: &Client, from, reported| {
            let is_quick = has_own_threshold && owner.v2.is_some();
            let lasted_ms = lasted_ms.filter(|ms| !is_quick || *ms < SHORT_V2_MS && !is_disrupted);
            Past::Parted(Parted { from, since, lasted_ms, reported })
        };
        let partner = self.partner_client(name, part);
        self.client_mut(name).partners[at(part)] = Partner::None;
        if let Some((gone, side)) = partner {
            for (owner, part, from) in [(gone, side, name), (name, part, gone)] {
                let client = self.client_mut(owner);
                client.partners[at(part)] = Partner::None;
                client.pasts[at(part)] = parted(client, from, owner == gone); // rule 7
            }
            self.begin_probe(gone); // rule 23
            self.alert_beyond(gone, side); // rule 41
            if !self.is_member(gone) {
                self.end_hold_downs(gone); // rule 7
                self.spread_probes(gone); // rule 30
            }
        }
    }

    fn wait_as_stranger(
        &mut self,
        session: SessionId,
        source: Source,
        id: &RepairId,
        socket: &Socket,
    ) {
        let by = Asker::Stranger(socket.clone(), source);
        let retry = self.asks.iter().any(|ask| is_same(ask, &by, id));
        if !retry {
            self.evict_for_stranger(source); // rule 19
        }
        self.ask(by, session, Some(id.clone()));
    }

    fn disconnect(&mut self, session: SessionId) {
        self.end_session(session, true); // rule 21
        // An offer outlasts the disconnect, because the client may have read it (rule 15).
        let stays = |ask: &Ask| ask.offered.is_some() && self.planted != Planted::ResetsFree;
        let (stay, held): (Vec<Ask>, Vec<Ask>) = self.held_by(session).into_iter().partition(stays);
        let ends = self.now.plus_ms(RETURN_MS);
        for ask in self.asks.iter_mut().filter(|ask| stay.iter().any(|it| it.name == ask.name)) {
            ask.until = ask.until.min(ends);
        }
        for ask in held {
            if ask.offered.is_none() {
                self.conclude_offer(ask.name); // rule 15
            }
            if self.find(ask.name).is_some() {
                self.end_ask(ask.name); // rule 16
            }
        }
    }

    /// Whether the instance that holds an ask is still in the same incarnation.
    fn is_attached(&self, name: Name) -> bool {
        let SessionId { instance, incarnation, .. } = self.found(name).session;
        self.incarnations.get(&instance).is_none_or(|life| *life <= incarnation)
    }

    /// Ends the ask `name`: it was offered the socket of `other`, and the offer expired (rule 15).
    fn fail_offer(&mut self, name: Name, other: Name) {
        let (silent, other) = (self.found(name), self.found(other));
        if let (Asker::Client(from, _), Asker::Client(left, part)) = (&silent.by, &other.by)
            && self.face(&silent.by, &other.by)
            && self.client(*left).pasts[at(*part)] != Past::New
            && self.planted != Planted::OffersRenew
        {
            let (from, since) = (*from, self.now);
            let is_second =
                matches!(self.client(*left).pasts[at(*part)], Past::Parted(it) if it.from == from);
            let lasted_ms = is_second.then_some(OFFER_MS);
            let parted = Parted { from, since, lasted_ms, reported: false };
            self.client_mut(*left).pasts[at(*part)] = Past::Parted(parted);
        }
        self.end_ask(name);
        self.release_if_done(silent.session, CloseReason::Answered);
    }

    fn start(&mut self, instance: InstanceId, incarnation: Incarnation) {
        let known = self.incarnations.entry(instance).or_default();
        if incarnation <= *known {
            return;
        }
        if std::mem::replace(known, incarnation) > Incarnation(0) {
            self.recover(); // rule 29
        }
        let listen = self.clients.iter().filter_map(|client| client.v2.as_ref()?.session);
        let gone = |it: &SessionId| it.instance == instance && it.incarnation < incarnation;
        for session in listen.filter(gone).collect::<Vec<_>>() {
            self.end_session(session, false); // rule 21
        }
        let grace = self.now.plus_ms(self.policy.resume_grace_ms); // rule 17
        for ask in &mut self.asks {
            if ask.session.instance == instance && ask.session.incarnation < incarnation {
                (ask.until, ask.half_closed) = (ask.until.min(grace), false);
            }
        }
    }

    /// Makes the sockets of two asks partners, or makes an offer if a session is half-closed
    /// (rule 15). Always returns true, which tells `settle` that something changed.
    fn link_or_offer(&mut self, a: Name, b: Name) -> bool {
        let (a, b) = (self.found(a), self.found(b));
        let (first, other) = match (a.half_closed, b.half_closed) {
            (false, false) => {
                self.conclude(a.name, b.name, None);
                return true;
            }
            (true, true) if order(&a) < order(&b) => (a, b),
            (true, true) | (false, true) => (b, a),
            (true, false) => (a, b),
        };
        self.tell_partner(&first, &self.socket(&other.by), AfterSend::Confirm); // rule 15
        let lasts_ms = if self.planted == Planted::OffersLast { 60_000 } else { OFFER_MS };
        let ends = if self.times_offers() { self.now.plus_ms(lasts_ms) } else { first.until };
        let ask = self.asks.iter_mut().find(|ask| ask.name == first.name).expect("just found");
        (ask.offered, ask.until) = (Some(other.name), ask.until.min(ends));
        true
    }

    /// If this ask is part of an offer, makes the two sockets of that offer partners.
    fn conclude_offer(&mut self, name: Name) {
        let part = |ask: &&Ask| ask.name == name || ask.offered == Some(name);
        let offer = self.asks.iter().filter(part).find_map(|ask| Some((ask.name, ask.offered?)));
        if let Some((offered, other)) = offer {
            self.conclude(offered, other, Some(offered));
        }
    }

    /// Whether the ask's socket lost its partner because either client was absent (rule 7).
    fn is_explained(&self, ask: &Ask) -> bool {
        let Asker::Client(name, part) = ask.by else { return false };
        let past = self.client(name).pasts[at(part)];
        matches!(past, Past::Parted(Parted { lasted_ms: Some(EXPLAINED_MS), .. }))
    }

    /// Makes the sockets of two asks partners, and notifies both. `offered` is the ask that has
    /// already got its answer as an offer.
    fn conclude(&mut self, a: Name, b: Name, offered: Option<Name>) {
        let (a, b) = (self.found(a), self.found(b));
        self.asks.retain(|ask| ask.name != a.name && ask.name != b.name);
        let linked = self.face(&a.by, &b.by);
        let a_first = match offered {
            Some(offered) => offered == a.name,
            None if !linked || a.id.is_some() && b.id.is_some() => a.number > b.number,
            None => matches!(a.by, Asker::Client(_, Part::Head)),
        };
        let told = if a_first { [(&a, &b), (&b, &a)] } else { [(&b, &a), (&a, &b)] };
        let repaired = !self.is_new(&a.by) && !self.is_new(&b.by);
        let left = |one: &Ask, other: &Ask| match (&one.by, &other.by) {
            (Asker::Client(name, part), Asker::Client(of, _)) => {
                let past = self.client(*name).pasts[at(*part)];
                matches!(past, Past::Parted(parted) if parted.from == *of)
            }
            (Asker::Client(..) | Asker::Stranger(..), _) => false,
        };
        let is_explained = self.is_explained(&a) || self.is_explained(&b);
        let again = repaired && !is_explained && (left(&a, &b) || left(&b, &a));
        for (one, other) in told {
            let socket = self.socket(&other.by);
            let (now, until) = (self.now, self.now.plus_ms(self.policy.retention_ms));
            if let Asker::Client(name, part) = one.by {
                let client = self.client_mut(name);
                client.refreshed = now;
                client.counts_as_first &= !(linked && part == Part::Tail); // rule 12
                client.since[at(part)] = now;
                client.repaired[at(part)] = repaired;
                client.again[at(part)] = again;
                client.pasts[at(part)] = Past::Lost; // takes effect when this link ends
                client.partners[at(part)] = match other.by {
                    Asker::Client(its_name, its_part) if linked => {
                        Partner::Linked(its_name, its_part)
                    }
                    Asker::Client(..) | Asker::Stranger(..) => Partner::Paired(socket.clone()),
                };
            }
            if let Some(id) = &one.id {
                let (own, source) = (self.socket(&one.by), self.source(&one.by));
                self.answers
                    .retain(|x| x.id != *id || !same(&x.socket, &own) || x.source != source);
                let (name, id) = (self.new_name(), id.clone());
                self.answers.push(Answer { name, id, socket: own, source, partner: socket, until });
                self.trim_answers(); // rule 19
            }
        }
        let ends = [&a.by, &b.by].into_iter().filter_map(|by| match by {
            Asker::Client(name, part) => Some((*name, *part)),
            Asker::Stranger(..) => None,
        });
        self.number_link(ends.collect()); // rule 21
        let place = self.effects.len();
        let v2 = [&a.by, &b.by].map(|by| self.is_v2(by));
        if offered.is_none() && v2 == [false; 2] {
            self.pairs.push((place, place + 1));
        }
        for (one, other) in told {
            match offered {
                _ if self.is_v2(&one.by) => {}
                Some(name) if name == one.name => {
                    self.release_if_done(one.session, CloseReason::Answered)
                }
                Some(_) | None => {
                    self.tell_partner(one, &self.socket(&other.by), self.then(one.session))
                }
            }
        }
    }

    fn is_v2(&self, by: &Asker) -> bool {
        matches!(by, Asker::Client(name, _) if self.client(*name).v2.is_some())
    }

    /// Whether a client's socket never had a partner.
    fn is_new(&self, by: &Asker) -> bool {
        matches!(by, Asker::Client(name, part) if self.client(*name).pasts[at(*part)] == Past::New)
    }

    /// Removes a client, ends its links and closes its sessions (rule 16).
    fn forget(&mut self, name: Name, why: CloseReason) {
        if why == CloseReason::TakenOut {
            self.end_member(name, DepartureReason::Removed); // rule 28
        }
        for ask in self.asks_of(name) {
            if self.find(ask).is_some_and(|ask| ask.offered.is_none()) {
                self.conclude_offer(ask); // rule 15: this client was offered to another ask
            }
        }
        for part in PARTS {
            if let Some((partner, side)) = self.partner_client(name, part) {
                let partner = self.client_mut(partner);
                (partner.partners[at(side)], partner.pasts[at(side)]) = (Partner::None, Past::Lost);
            }
        }
        let session_of = self.session_of(name);
        for ask in self.asks_of(name) {
            let ask = self.found(ask);
            self.asks.retain(|other| other.name != ask.name);
            self.release_if_done(ask.session, why);
        }
        self.leave(name);
        if let Some(session) = session_of {
            self.effects.push(Effect::Release { session, why }); // rule 21
        }
    }

    fn leave(&mut self, name: Name) {
        self.end_member(name, DepartureReason::Silent); // rule 28, unless it had another reason
        self.delete_answers_of(name); // rule 14
        let room = self.client(name).chain.clone();
        self.clients.retain(|client| client.name != name);
        self.follow_retention(&room);
        for run in &mut self.runs {
            run.clients.retain(|client| *client != name);
        }
        self.runs.retain(|run| !run.clients.is_empty());
    }

    /// Ends an ask as a disconnect does (rule 16).
    fn end_ask(&mut self, name: Name) {
        let (ask, is_detached) = (self.found(name), !self.is_attached(name));
        self.asks.retain(|other| other.name != name);
        if let Asker::Client(client, _) = ask.by {
            let forgets = self.planted == Planted::BreaksForget;
            let leaves = |part: &Part| {
                let is_new = self.client(client).pasts[at(*part)] == Past::New;
                let is_reported = self.is_reported(client, *part);
                self.is_open(client, *part) && (is_new || forgets && !is_reported)
            };
            let stays = self.is_v6() && self.is_member(client); // rule 29
            let stays = stays && (is_detached || self.is_excused(client));
            if PARTS.iter().all(leaves)
                && self.session_of(client).is_none()
                && !stays
                && !self.has_keys(client)
            {
                self.leave(client);
            }
        }
    }

    /// Whether a client has keys. From rules version 8 on, a client with keys is not removed when
    /// it disconnects (rule 16).
    fn has_keys(&self, name: Name) -> bool {
        self.rules >= Rules::V8 && self.client(name).v2.as_ref().is_some_and(|it| it.keys.is_some())
    }

    fn give_up(&mut self, name: Name, why: CloseReason) {
        self.conclude_offer(name); // rule 15
        if let Some(ask) = self.find(name) {
            self.end_ask(name);
            self.release_if_done(ask.session, why);
        }
    }

    /// Appends clients to the path of a chain.
    fn append(&mut self, chain: &Chain, mut clients: Vec<Name>) {
        match self.runs.iter_mut().find(|run| run.chain == *chain && run.cut.is_none()) {
            Some(path) => path.clients.append(&mut clients),
            None => self.runs.push(Run { chain: chain.clone(), cut: None, clients }),
        }
    }

    /// Makes a socket wait for a partner. If it is waiting already, its ask moves to this session.
    fn ask(&mut self, by: Asker, session: SessionId, id: Option<RepairId>) {
        let until = self.now.plus_ms(self.policy.ask_ms_max);
        let known = |ask: &&mut Ask| match &id {
            Some(id) => is_same(ask, &by, id),
            None => ask.by == by,
        };
        if let Some(ask) = self.asks.iter_mut().find(known) {
            let (old, name, offered) = (ask.session, ask.name, ask.offered.take());
            (ask.session, ask.until, ask.id, ask.half_closed) = (session, until, id, false);
            if old != session {
                self.release_if_done(old, CloseReason::Superseded);
            }
            if let Some(other) = offered {
                self.conclude(name, other, None); // rule 15
            }
        } else {
            if let Asker::Client(name, part) = by
                && let Past::Parted(parted) = self.client(name).pasts[at(part)]
                && parted.reported
            {
                let noticed_ms = self.now.ms_since(parted.since);
                let said_too = Parted {
                    since: self.now,
                    lasted_ms: parted.lasted_ms.map(|ms| ms + noticed_ms),
                    reported: false,
                    ..parted
                };
                let past = match id {
                    Some(_) => Past::Parted(said_too),
                    None if parted.was_short() && self.client(name).v2.is_some() => {
                        Past::Parted(Parted { reported: false, ..parted }) // rule 21
                    }
                    None => Past::Lost,
                };
                self.client_mut(name).pasts[at(part)] = past; // rule 7
            }
            let (name, since) = (self.new_name(), self.now);
            let (half_closed, offered) = (false, None);
            self.asks.push(Ask {
                name,
                by,
                session,
                number: name,
                since,
                until,
                id,
                half_closed,
                offered,
            });
        }
    }

    fn tell_partner(&mut self, ask: &Ask, ip: &Socket, then: AfterSend) {
        let ip = ip.clone();
        let message = match (&ask.id, &ask.by) {
            (None, Asker::Client(_, part)) => Message::Link { part: *part, ip },
            (Some(_), _) | (None, Asker::Stranger(..)) => Message::Repair { ip },
        };
        self.tell(ask.session, message, then);
    }

    fn tell(&mut self, session: SessionId, message: Message, then: AfterSend) {
        self.effects.push(Effect::Tell { session, message, then });
    }

    fn refuse(&mut self, session: SessionId, why: Refusal) {
        self.effects.push(Effect::Refuse { session, why });
    }

    fn release_if_done(&mut self, session: SessionId, why: CloseReason) {
        if self.held_by(session).is_empty() && self.client_of_session(session).is_none() {
            self.effects.push(Effect::Release { session, why });
        }
    }

    fn then(&self, session: SessionId) -> AfterSend {
        if self.held_by(session).is_empty() { AfterSend::Close } else { AfterSend::Stay }
    }

    fn held_by(&self, session: SessionId) -> Vec<Ask> {
        let mut held: Vec<Ask> =
            self.asks.iter().filter(|ask| ask.session == session).cloned().collect();
        held.sort_by_key(order);
        held
    }

    fn has_no_offer(&self, ask: &Ask) -> bool {
        ask.offered.is_none() && !self.asks.iter().any(|other| other.offered == Some(ask.name))
    }

    fn find(&self, name: Name) -> Option<Ask> {
        self.asks.iter().find(|ask| ask.name == name).cloned()
    }

    fn found(&self, name: Name) -> Ask {
        self.find(name).expect("an ask that is named was just seen")
    }

    fn ask_of(&self, client: Name, part: Part) -> Option<&Ask> {
        self.asks.iter().find(|ask| ask.by == Asker::Client(client, part))
    }

    fn asks_of(&self, client: Name) -> Vec<Name> {
        PARTS.iter().filter_map(|part| Some(self.ask_of(client, *part)?.name)).collect()
    }

    fn client(&self, name: Name) -> &Client {
        self.clients.iter().find(|client| client.name == name).expect("its asks end with it")
    }

    fn client_mut(&mut self, name: Name) -> &mut Client {
        self.clients.iter_mut().find(|client| client.name == name).expect("its asks end with it")
    }

    fn socket(&self, by: &Asker) -> Socket {
        match by {
            Asker::Client(name, part) => self.client(*name).sockets[at(*part)].clone(),
            Asker::Stranger(socket, _) => socket.clone(),
        }
    }

    fn source(&self, by: &Asker) -> Source {
        match by {
            Asker::Client(name, _) => self.client(*name).source,
            Asker::Stranger(_, source) => *source,
        }
    }

    fn partner(&self, name: Name, part: Part) -> Option<Socket> {
        match &self.client(name).partners[at(part)] {
            Partner::None => None,
            Partner::Linked(other, its) => Some(self.client(*other).sockets[at(*its)].clone()),
            Partner::Paired(socket) => Some(socket.clone()),
        }
    }

    /// Returns the client and side of this socket's partner, or `None` if there is no partner or
    /// the partner is a stranger.
    fn partner_client(&self, name: Name, part: Part) -> Option<(Name, Part)> {
        let (own, partner) = (&self.client(name).sockets[at(part)], self.partner(name, part)?);
        let sides = self.clients.iter().flat_map(|client| PARTS.map(|part| (client.name, part)));
        let is_mutual = |(other, side): &(Name, Part)| {
            same(&self.client(*other).sockets[at(*side)], &partner)
                && self.partner(*other, *side).is_some_and(|back| same(&back, own))
        };
        sides.into_iter().find(is_mutual)
    }

    fn is_silent(&self, name: Name) -> bool {
        self.asks_of(name).is_empty()
    }

    fn is_open(&self, name: Name, part: Part) -> bool {
        self.ask_of(name, part).is_none() && self.partner(name, part).is_none()
    }

    fn is_reported(&self, name: Name, part: Part) -> bool {
        let past = self.client(name).pasts[at(part)];
        self.is_open(name, part) && matches!(past, Past::Parted(parted) if parted.reported)
    }

    fn run(&self, name: Name) -> &Run {
        self.runs.iter().find(|run| run.clients.contains(&name)).expect("each client has a run")
    }

    fn path(&self, chain: &Chain) -> &[Name] {
        let path = self.runs.iter().find(|run| run.chain == *chain && run.cut.is_none());
        path.map_or_default(|path| &path.clients[..])
    }

    /// The client that a socket faces in its run.
    fn neighbour(&self, name: Name, part: Part) -> Option<Name> {
        match part {
            Part::Head => self.after(name),
            Part::Tail => {
                let mut before = self.run(name).clients.iter().copied();
                before.find(|other| self.after(*other) == Some(name))
            }
        }
    }

    /// The next client in the run.
    fn after(&self, name: Name) -> Option<Name> {
        self.run(name).clients.iter().copied().skip_while(|other| *other != name).nth(1)
    }

    /// Whether these are the head of a client and the tail of the next client, in either order.
    fn face(&self, a: &Asker, b: &Asker) -> bool {
        match (a, b) {
            (Asker::Client(a, Part::Head), Asker::Client(b, Part::Tail))
            | (Asker::Client(b, Part::Tail), Asker::Client(a, Part::Head)) => {
                self.after(*a) == Some(*b)
            }
            _ => false,
        }
    }

    fn new_name(&mut self) -> Name {
        self.last_name += 1;
        self.last_name
    }
}

fn order(ask: &Ask) -> Order {
    match ask.by {
        Asker::Client(name, part) => (false, name, Some(part)),
        Asker::Stranger(..) => (true, ask.name, None),
    }
}

fn same(a: &Socket, b: &Socket) -> bool {
    a.endpoint() == b.endpoint()
}

/// Whether a RECONNECT by this socket with this id would repeat the ask.
fn is_same(ask: &Ask, by: &Asker, id: &RepairId) -> bool {
    match (&ask.by, by) {
        (Asker::Stranger(a, _), Asker::Stranger(b, _)) => ask.id.as_ref() == Some(id) && same(a, b),
        (a, b) => a == b,
    }
}

fn owns_any(client: &Client, sockets: &[Socket]) -> bool {
    client.sockets.iter().any(|own| sockets.iter().any(|socket| same(own, socket)))
}

/// Returns a socket's index in the arrays of a [`Client`].
fn at(part: Part) -> usize {
    match part {
        Part::Tail => 0,
        Part::Head => 1,
    }
}
