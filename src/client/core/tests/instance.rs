//! A simulated instance: the real registry and message encoding, without sockets. The registry
//! survives a kill.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use emnetchain_service::{
    registry::{
        ApplyOutcome, BoundKeys, Command, Effect, IdentifiedSignIn, IssuerSeed, LinkSignal,
        MemberChange, Message, PathReport, Proposal, Registry, Rules, Serial, SignIn, Then,
        UnlinkedReason, Why,
    },
    relay::{
        ClientTransport, CredentialIssuer, DropReason, FiveTuple, GrantKind, RelayOptions,
        TurnOutput, TurnServer, relayed_addresses,
    },
    server::{Certifier, encode, presence_at, refused, released, sign_in},
    telemetry::metrics::Metrics,
};

use super::{Answer, Open, Service, object, received};
use crate::{
    base::{
        clock::Instant,
        ids::{ChainName, Incarnation, InstanceId, MemberId, Part, SessionId, Source, Timestamp},
    },
    client::core::{Input, action::RelayTransport},
    wire::{
        AddressPolicy, Object,
        chain::ConnectRequest,
        extensions::{self, Capabilities, V2Request},
        identity::{MemberRequest, key_line, peers_line, signal_line},
        members::{ListMessage, PageEnd, PageRefusal},
        presence::PresenceReply,
        relay::{self, GrantFields},
        repair::ReconnectRequest,
        v2::{ClientMessage, Connect, ErrorReply, ServerMessage, is_asked_for},
    },
};

pub(super) struct Instance {
    registry: Registry,
    now: Timestamp,
    life: Incarnation,
    connections: u64,
    open: BTreeMap<SessionId, Open>,
    has_ice: bool,
    /// Whether it treats a grace as a service before 0.5.0 does.
    pub(super) ignores_grace: bool,
    /// The CONNECTs that wait for their IDENTIFY.
    held: BTreeMap<SessionId, SignIn>,
    /// The sessions whose next PING answers a probe.
    probed: BTreeSet<SessionId>,
    /// The sessions that have sent something since WELCOME.
    confirmed: BTreeSet<SessionId>,
    /// The sessions that watch the members, each with the first rank that it has not been sent.
    watchers: BTreeMap<SessionId, u64>,
    certifier: Certifier,
    draws: u64,
    /// Set if the bug of [`Self::with_false_hold_downs`] is planted: for each socket that has lost
    /// a neighbour, the new links that were falsely reported since.
    false_reports: Option<BTreeMap<(SessionId, Part), BTreeSet<u64>>>,
}

impl Instance {
    pub(super) fn new(has_ice: bool) -> Self {
        let (registry, now) = (Registry::default(), Timestamp::default());
        let mut instance = Self {
            registry,
            now,
            life: Incarnation(0),
            connections: 0,
            open: BTreeMap::new(),
            has_ice,
            ignores_grace: false,
            held: BTreeMap::new(),
            probed: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            watchers: BTreeMap::new(),
            certifier: Certifier::new(),
            draws: 0,
            false_reports: None,
        };
        instance.end();
        if has_ice {
            instance.apply(Command::Raise { rules: Rules::V4 });
        }
        instance
    }

    /// Returns an instance with the newest rules, which also probes its clients and certifies them.
    pub(super) fn newest() -> Self {
        let mut instance = Self::new(true);
        instance.apply(Command::Raise { rules: Rules::NEWEST });
        instance.apply(Command::SetIssuer(IssuerSeed::new([9; 32])));
        instance
    }

    /// Returns an instance with a planted bug. After a node has lost a neighbour, the instance
    /// reports that node's next two links as failed, so the registry holds a healthy pair down.
    pub(super) fn with_false_hold_downs() -> Self {
        Self { false_reports: Some(BTreeMap::new()), ..Self::newest() }
    }

    /// Is killed, and begins a new term. Log time goes on from the last entry.
    pub(super) fn restart(&mut self) {
        self.now = self.registry.now();
        self.registry.leader_changed();
        self.end();
    }

    /// Returns the time until the registry's next deadline.
    pub(super) fn idle_millis(&self) -> Option<u64> {
        Some(self.registry.next_deadline()?.0.saturating_sub(self.now.0))
    }

    /// Returns whether two members are kept apart because their link has failed twice.
    pub(super) fn has_hold_down(&self) -> bool {
        let chain = ChainName::default();
        let mut members = self.registry.chain_members(&chain, Serial(0));
        members.any(|(_, it)| {
            it.session.is_some() && it.word(Part::Head).lack == Some(UnlinkedReason::Unreachable)
        })
    }

    fn probes(&self) -> bool {
        self.registry.rules() == Rules::NEWEST
    }

    fn apply(&mut self, command: Command) -> Vec<Answer> {
        let ApplyOutcome { applied, certifications, member_changes, room_changes, .. } = self
            .registry
            .apply_all(&Proposal { at: self.now, batch: None, commands: vec![command] });
        let mut answers = Vec::new();
        for (index, effect) in applied.effects.iter().enumerate() {
            let Some(open) = self.open.get(&effect.session()).copied() else { continue };
            match effect {
                Effect::Tell { session, message, then } => {
                    let certification = certifications.iter().find(|it| it.effect == index);
                    let bytes = if let (Message::News(news), Some(it)) = (message, certification) {
                        self.certifier.welcome(news, it).unwrap()
                    } else {
                        encode(message)
                    };
                    answers.push(received(open, &bytes));
                    if *then == Then::Confirm {
                        if self.probed.insert(*session) {
                            answers.push(received(open, extensions::PROBE));
                        }
                    } else if *then == Then::Close {
                        self.open.remove(session);
                        answers.push(ended(open));
                    }
                }
                Effect::Release { session, why } => {
                    self.open.remove(session);
                    let last = match why {
                        Why::Left => ServerMessage::Bye { id: "7".to_owned() }.encode(),
                        Why::Answered | Why::Expired | Why::Superseded | Why::TakenOut => {
                            encode_error(&released(*why))
                        }
                    };
                    answers.extend([received(open, &last), ended(open)]);
                }
                Effect::Refuse { session, why } => {
                    self.open.remove(session);
                    answers.extend([received(open, &encode_error(&refused(*why))), ended(open)]);
                }
            }
        }

        self.watchers.retain(|session, _| self.open.contains_key(session));
        // Nothing but a grace changes a listed member here.
        let updated = Vec::from_iter(room_changes.iter().filter_map(|it| it.rank));
        if !member_changes.is_empty() || !updated.is_empty() {
            for (session, from) in self.watchers.clone() {
                answers.extend(self.page(session, from, &member_changes, &updated));
            }
        }
        answers
    }

    fn forward(&self, signal: &LinkSignal) -> Option<Answer> {
        let line = extensions::signal(signal.part, signal.link.0, &signal.data);
        Some(received(*self.open.get(&signal.session)?, &line))
    }

    /// Tells a watcher of departures and updates, and of the members from a rank on.
    fn page(
        &mut self,
        session: SessionId,
        from: u64,
        changes: &[MemberChange],
        updated: &[Serial],
    ) -> Vec<Answer> {
        let open = self.open[&session];
        let Some(asker) = self.registry.account_at(session) else {
            return vec![received(open, &ListMessage::Refused(PageRefusal::NotJoined).encode())];
        };
        let ended = changes.iter().filter(|it| it.has_ended && it.rank.0 < from);
        let left =
            ended.map(|it| ListMessage::Left { node: it.client.0, rank: it.rank.0, why: it.why });
        let (mut page, mut end) =
            (Vec::from_iter(left), PageEnd { next: from, has_more: false, host: None });
        for (Serial(rank), member) in self.registry.chain_members(&asker.chain, Serial(0)) {
            let (node, key) = (member.client.0, member.keys.as_ref().map(|it| it.keys.signing));
            end.host.get_or_insert((node, rank));
            if rank >= from || updated.contains(&Serial(rank)) {
                let (user, grants) = Default::default();
                page.push(ListMessage::Member {
                    node,
                    rank,
                    name: "",
                    data: "",
                    key,
                    user,
                    grants,
                    is_away: member.is_away(),
                });
                end.next = end.next.max(rank + 1);
            }
        }
        page.push(ListMessage::End(end));
        self.watchers.insert(session, end.next);
        page.iter().map(|message| received(open, &message.encode())).collect()
    }

    fn hello(&self, to: Open) -> Answer {
        let seen = [127, 0, 0, 1].into();
        let hello = ServerMessage::Hello { v: 2, ping: 20, seen, servers: &[], udp: &[] };
        let confirmed = Capabilities {
            ice: true,
            members: true,
            presence: true,
            identity: true,
            ..Capabilities::default()
        };
        received(to, &if self.probes() { confirmed.confirm_in(&hello) } else { hello.encode() })
    }

    fn connect(&mut self, from: Open, connect: Connect, caps: Capabilities) -> Vec<Answer> {
        let (local, session) = ([127, 0, 0, 1].into(), self.session(from));
        let is_first = self.registry.account_at(session).is_none();
        let mut answers = Vec::from_iter(is_first.then(|| self.hello(from)));
        let (source, own) = (Source::of(local), (&ChainName::default(), false));
        let request = sign_in(connect, caps.ice, session, source, own);
        if caps.identity {
            self.held.insert(session, request);
        } else {
            answers.extend(self.apply(Command::SignIn(Box::new(request))));
        }
        answers
    }

    fn answer_member_request(&mut self, from: Open, request: MemberRequest) -> Option<Vec<Answer>> {
        let (session, registry) = (self.session(from), &self.registry);
        let asker = registry.account_at(session)?;
        Some(match request {
            MemberRequest::Keys(members) => {
                let context = (registry.issuer()?, &asker.chain, registry.now());
                let answer = |member: MemberId| {
                    let found = registry.keys_of(asker, Serial(member.0));
                    received(
                        from,
                        &key_line(member, &self.certifier.answer(context, member, found)),
                    )
                };
                members.into_iter().map(answer).collect()
            }
            MemberRequest::Peers => {
                let (peers, count) = registry.sample_peers(asker, |below| {
                    self.draws += 1;
                    (self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % below
                });
                let peers: Vec<_> = peers.into_iter().map(|peer| MemberId(peer.0)).collect();
                vec![received(from, &peers_line(&peers, count))]
            }
            MemberRequest::Signal { to, data } => {
                let signal = registry.route_member_signal(session, Serial(to.0), data)?;
                let (sender, head) = (MemberId(signal.from.0), signal.socket.endpoint());
                let line = signal_line(sender, (head.ip, head.port).into(), &signal.data);
                vec![received(*self.open.get(&signal.session)?, &line)]
            }
            MemberRequest::Relay(_) => Vec::new(),
        })
    }

    fn session(&mut self, from: Open) -> SessionId {
        let known = self.open.iter().find(|(_, open)| **open == from).map(|(session, _)| *session);
        known.unwrap_or_else(|| {
            self.connections += 1;
            let (instance, connection) = (InstanceId(1), self.connections);
            let session = SessionId { instance, incarnation: self.life, connection };
            self.open.insert(session, from);
            session
        })
    }

    fn handle_basic(&mut self, from: Open, message: &ClientMessage) -> Vec<Answer> {
        let session = self.session(from);
        match *message {
            ClientMessage::Leave => self.apply(Command::Leave { session }),
            ClientMessage::Lost { part, link } => {
                if let Some(reports) = &mut self.false_reports {
                    reports.entry((session, part)).or_default();
                }
                self.apply(Command::Lose { session, part, link: Serial(link) })
            }
            ClientMessage::Ping => {
                let mut answers = vec![received(from, &ServerMessage::Pong.encode())];
                if self.probed.remove(&session) {
                    answers.extend(self.apply(Command::Delivered { session }));
                }
                answers
            }
            ClientMessage::Connect(_)
            | ClientMessage::Id
            | ClientMessage::Status
            | ClientMessage::Unknown => Vec::new(),
        }
    }
}

/// Returns the command of a legacy client.
fn legacy(session: SessionId, object: &Object) -> Command {
    let (policy, from) = (AddressPolicy::Any, [127, 0, 0, 1].into());
    let source = Source::of(from);
    if let Ok(ConnectRequest { head, tail }) = ConnectRequest::parse(object, policy, from) {
        return Command::Connect { session, source, chain: ChainName::default(), head, tail };
    }
    let ReconnectRequest { id, orphan } = ReconnectRequest::parse(object, policy, from).unwrap();
    Command::Reconnect { session, source, id, orphan }
}

fn encode_error(error: &ErrorReply) -> Vec<u8> {
    ServerMessage::from(error).encode()
}

fn ended((node, connection): Open) -> Answer {
    (node, Input::Disconnected { connection, why: None })
}

impl Service for Instance {
    fn handle_request(&mut self, from: Open, request: &str) -> Vec<Answer> {
        if request.lines().count() > 1 {
            return request.lines().flat_map(|line| self.handle_request(from, line)).collect();
        }
        let (local, object) = ([127, 0, 0, 1].into(), object(request.as_bytes()));
        let session = self.session(from);
        if matches!(object.text("msg"), Some("CONNECT" | "RECONNECT")) && !is_asked_for(&object) {
            return self.apply(legacy(session, &object));
        }
        if self.probes() && self.registry.account_at(session).is_some() {
            self.confirmed.insert(session);
        }
        let confirmed =
            Capabilities { ice: self.has_ice, identity: self.probes(), ..Capabilities::default() };
        let message = match V2Request::parse(&object, AddressPolicy::Any, local, confirmed).unwrap()
        {
            V2Request::Connect(connect, caps, _) => return self.connect(from, *connect, caps),
            V2Request::Identify(identify) => {
                let request = self.held.remove(&session).unwrap();
                let grace_ms = if self.ignores_grace { 0 } else { identify.grace_ms };
                let keys = BoundKeys {
                    keys: identify.keys,
                    has_direct_links: identify.has_direct_links,
                    grace_ms,
                };
                let command =
                    Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys)));
                let mut answers = self.apply(command);
                answers.extend(self.apply(Command::AcceptProbes(session)));
                return answers;
            }
            V2Request::Member(request) => {
                return self.answer_member_request(from, request).unwrap_or_default();
            }
            V2Request::Signal { part, link, data } => {
                if let Some(reports) = &mut self.false_reports
                    && let Some(links) = reports.get_mut(&(session, part))
                    && links.len() < 2
                {
                    links.insert(link);
                    return self.apply(Command::Lose { session, part, link: Serial(link) });
                }
                let signal = LinkSignal::new(session, part, Serial(link), data);
                return Vec::from_iter(
                    self.registry.route_signal(signal).and_then(|it| self.forward(&it)),
                );
            }
            V2Request::Presence(request) => {
                let answer = presence_at(&self.registry, session, request, self.now);
                return vec![received(from, &PresenceReply::encode(answer))];
            }
            V2Request::Members(request) => return self.page(session, request.from, &[], &[]),
            V2Request::Path { part, link, is_relayed } => {
                let report = PathReport::new(session, part, Serial(link), is_relayed);
                return self.apply(Command::ReportPath(report));
            }
            V2Request::Basic(ClientMessage::Ping) if is_asked_for(&object) => {
                return vec![self.hello(from)];
            }
            V2Request::Basic(message) => message,
            V2Request::Access(_) | V2Request::Room(_) | V2Request::Relay { .. } => {
                return Vec::new();
            }
        };
        self.handle_basic(from, &message)
    }

    fn handle_disconnect(&mut self, open: Open) -> Vec<Answer> {
        let session = self.session(open);
        self.open.remove(&session);
        let confirmed = self.confirmed.take(&session).map(Command::EndHandshake);
        confirmed
            .into_iter()
            .chain([Command::Disconnect { session }])
            .flat_map(|it| self.apply(it))
            .collect()
    }

    fn end(&mut self) -> Vec<Open> {
        let open = std::mem::take(&mut self.open).into_values().collect();
        self.life = Incarnation(self.life.0 + 1);
        self.apply(Command::Start { instance: InstanceId(1), incarnation: self.life });
        open
    }

    fn host(&self) -> Option<u16> {
        let (_, host) = self.registry.chain_members(&ChainName::default(), Serial(0)).next()?;
        Some(self.registry.client(host.client)?.head.0.endpoint().port)
    }

    fn pass(&mut self, time: Duration) -> Vec<Answer> {
        self.now = self.now.plus_ms(time.as_millis() as u64);
        match self.registry.next_deadline() {
            Some(deadline) if deadline <= self.now => self.apply(Command::Tick),
            _ => Vec::new(),
        }
    }
}

/// A node's index, and its channel to the relay.
type RelayEnd = (usize, u64);

/// The instance's built-in relay.
pub(super) struct SimulatedRelay {
    issuer: Arc<CredentialIssuer>,
    server: TurnServer,
}

fn five_tuple((node, socket): RelayEnd, transport: ClientTransport) -> FiveTuple {
    FiveTuple { client: ([203, 0, 113, 1], node as u16).into(), transport, socket, server: None }
}

struct RelayedMessages(Vec<(RelayEnd, Vec<u8>)>);

impl TurnOutput for RelayedMessages {
    fn may_answer(&mut self, _: &FiveTuple) -> bool {
        true
    }

    fn send(&mut self, to: &FiveTuple, parts: &[&[u8]]) -> Result<(), DropReason> {
        self.0.push(((to.client.port().into(), to.socket), parts.concat()));
        Ok(())
    }
}

impl SimulatedRelay {
    pub(super) fn new(now: Instant) -> Self {
        let issuer = Arc::new(CredentialIssuer::new(b"secret", 0, now));
        let server = TurnServer::new(issuer.clone(), RelayOptions::default(), &Metrics::new(), now);
        Self { issuer, server }
    }

    /// Forgets all allocations.
    pub(super) fn restart(&mut self, now: Instant) {
        self.server =
            TurnServer::new(self.issuer.clone(), RelayOptions::default(), &Metrics::new(), now);
    }

    /// Notices that a TCP connection has ended.
    pub(super) fn disconnect(&mut self, end: RelayEnd) {
        self.server.close(&five_tuple(end, ClientTransport::Tcp));
    }

    /// Answers a request if it is RELAY. It does not know who asks, so the two ends of a member
    /// link get different grants, as they do at different instances.
    pub(super) fn grant(&self, request: &str, now: Instant) -> Option<Vec<u8>> {
        let (source, object) = ([127, 0, 0, 1].into(), object(request.as_bytes()));
        let confirmed = Capabilities { ice: true, identity: true, ..Capabilities::default() };
        let fields = |grant: u64, kind, end: usize| {
            let ends = self.issuer.issue(grant, kind, None, Duration::from_secs(600), now);
            Ok(GrantFields {
                udp: Vec::new(),
                tcp: Vec::new(),
                port: Some(3478),
                user: ends[end].user.clone(),
                pass: ends[end].pass.clone(),
                peeruser: ends[1 - end].user.clone(),
                peerpass: ends[1 - end].pass.clone(),
                ttl: 600,
                id: Some(grant as u32),
                peeraddr: Some(relayed_addresses(grant)[1 - end]),
                issuer: None,
            })
        };
        let request = V2Request::parse(&object, AddressPolicy::Any, source, confirmed).ok()?;
        if let V2Request::Member(MemberRequest::Relay(member)) = request {
            let grant = fields(self.issuer.next_grant(), GrantKind::Members, 0);
            return Some(relay::member_answer(member, grant));
        }
        let V2Request::Relay { part, link, .. } = request else { return None };
        let (grant, end) = (self.issuer.shared_grant(link), usize::from(part == Part::Head));
        Some(relay::answer(part, link, fields(grant, GrantKind::Neighbours, end)))
    }

    /// Returns the messages that one message causes.
    pub(super) fn handle(
        &mut self,
        from: RelayEnd,
        transport: RelayTransport,
        bytes: &[u8],
        now: Instant,
    ) -> Vec<(RelayEnd, Vec<u8>)> {
        let transport = match transport {
            RelayTransport::Udp => ClientTransport::Udp,
            RelayTransport::Tcp => ClientTransport::Tcp,
            RelayTransport::Tls => ClientTransport::Tls,
        };
        let from = five_tuple(from, transport);
        let mut output = RelayedMessages(Vec::new());
        let _ = self.server.handle(&from, bytes, now, &mut output);
        output.0
    }
}
