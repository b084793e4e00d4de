//! Generates random sequences of registry commands from a seed. It uses few clients, sockets,
//! repair ids and sources, so that they often collide. The [`Weights`] decide whether a sequence
//! resembles honest or hostile use.
//!
//! Clients are numbered from 0. Client `n` has the tail socket `2n` and the head socket `2n + 1`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use emnetchain_common::base::ids::{
    ChainName, HeadAddr, Incarnation, InstanceId, OrphanAddr, Part, PeerId, RepairId, SessionId,
    Socket, Source, TailAddr,
};
use emnetchain_service::registry::{
    AfterSend, BoundKeys, Command, Effect, IdentifiedSignIn, IssuerSeed, JoinPolicy, LinkSignal,
    Message, Notification, OperatorAction, OperatorCommand, PathReport, Policy, PolicyFields,
    Profile, Rules, SecretHash, Serial, SignIn,
};

use emnetchain_fuzz::TestRng;

/// The only chain token that the sequences use.
const TOKEN: SecretHash = SecretHash([9; 32]);

/// One command, and how it reaches the registry.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    /// How much log time passes before the command.
    pub(crate) wait_ms: u64,
    /// How far the leader's timestamp lags behind the registry's time. The registry must then keep
    /// its own time.
    pub(crate) behind_ms: u64,
    pub(crate) command: Command,
    /// Whether the replica is rebuilt from the registry's image before this step.
    pub(crate) rebuild: bool,
}

/// The relative frequency of each kind of step, and the options of a kind of sequence.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Weights {
    connect: u64,
    reconnect: u64,
    stranger: u64,
    half_close: u64,
    delivered: u64,
    disconnect: u64,
    start: u64,
    peer: u64,
    tick: u64,
    policy: u64,
    /// A client dies, and both its neighbours report it at once.
    death: u64,
    /// Two neighbours report each other, once or twice.
    flap: u64,
    /// The percentage of requests with an unusual socket, source or chain. The chance of other
    /// unusual input, such as another spelling of a socket, is derived from this percentage.
    mixed: u64,
    /// Whether the sequence begins with a policy that has small limits and short timeouts.
    tight: bool,
    /// Whether the sequence begins with a policy whose tables hold only a few entries each.
    crowd: bool,
    /// The most clients that join before any other step. The minimum is four; 0 means no joins.
    joined: u64,
    /// Whether most clients speak protocol 2: two in three, or five in six with `outages`.
    protocol_2: bool,
    /// Whether the rules are raised to version 4 or 5, and most protocol 2 clients have `ice`.
    ice: bool,
    /// With `ice`: whether the rules are raised to version 6, instead of 4 or 5.
    outages: bool,
    /// With `ice`: whether the rules are raised to version 7 or later, and most clients that have
    /// the `ice` capability also have keys.
    keys: bool,
    /// Whether the rules are raised to the newest version, whatever the fields above say.
    newest: bool,
    /// With `newest`: whether the sequence runs under version 13 until a random step.
    upgrades: bool,
}

/// The commands of honest clients and an honest operator.
pub(crate) const HONEST: Weights = Weights {
    connect: 34,
    reconnect: 20,
    stranger: 5,
    half_close: 9,
    delivered: 12,
    disconnect: 12,
    start: 3,
    peer: 1,
    tick: 6,
    policy: 0,
    death: 0,
    flap: 0,
    mixed: 1,
    tight: false,
    crowd: false,
    joined: 0,
    protocol_2: false,
    ice: false,
    outages: false,
    keys: false,
    newest: false,
    upgrades: false,
};

/// Every kind of command, often with mismatched sockets, sources and chains.
pub(crate) const ANYTHING: Weights = Weights {
    connect: 20,
    reconnect: 22,
    stranger: 14,
    half_close: 12,
    delivered: 8,
    disconnect: 8,
    start: 4,
    peer: 3,
    tick: 6,
    policy: 2,
    death: 0,
    flap: 0,
    mixed: 35,
    tight: false,
    crowd: false,
    joined: 0,
    protocol_2: false,
    ice: false,
    outages: false,
    keys: false,
    newest: false,
    upgrades: false,
};

/// Small limits and short timeouts, so that tables fill up and deadlines pass.
pub(crate) const TIGHT: Weights =
    Weights { tight: true, mixed: 10, peer: 8, tick: 14, policy: 4, ..ANYTHING };

/// A longer chain, whose runs are cut off, return and are cut off again. Neighbours report each
/// other, one source owns both ends of a run, and clients fall silent and return.
pub(crate) const RUNS: Weights = Weights {
    connect: 16,
    reconnect: 46,
    stranger: 3,
    half_close: 5,
    delivered: 4,
    disconnect: 16,
    start: 2,
    peer: 0,
    tick: 8,
    policy: 0,
    death: 14,
    flap: 0,
    mixed: 4,
    tight: false,
    crowd: false,
    joined: 8,
    protocol_2: false,
    ice: false,
    outages: false,
    keys: false,
    newest: false,
    upgrades: false,
};

/// Neighbours that repeatedly report each other, which causes hold-downs (rule 7).
pub(crate) const HOLD_DOWNS: Weights =
    Weights { reconnect: 24, disconnect: 20, death: 6, flap: 20, mixed: 8, ..RUNS };

/// More clients, unknown sockets and EMNet entries than the tables hold, which causes evictions
/// (rule 19). Some sources share an IPv6 /48, and some clients are cut off, or silent without a
/// partner.
pub(crate) const CROWD: Weights = Weights {
    connect: 34,
    reconnect: 26,
    stranger: 16,
    half_close: 4,
    delivered: 4,
    disconnect: 12,
    start: 2,
    peer: 12,
    tick: 6,
    policy: 1,
    death: 24,
    flap: 0,
    mixed: 8,
    tight: false,
    crowd: true,
    joined: 14,
    protocol_2: false,
    ice: false,
    outages: false,
    keys: false,
    newest: false,
    upgrades: false,
};

/// Protocol 2 clients among legacy clients. They report each other, change their sockets, and send
/// stale messages.
pub(crate) const PROTOCOL_2: Weights = Weights {
    connect: 30,
    reconnect: 30,
    death: 4,
    mixed: 16,
    joined: 5,
    protocol_2: true,
    ..RUNS
};

/// Mostly protocol 2 clients, whose links flap and whose sessions end.
pub(crate) const CHURN: Weights =
    Weights { disconnect: 24, delivered: 12, flap: 14, policy: 2, mixed: 6, ..PROTOCOL_2 };

/// Clients with and without `ice` that signal, report paths, and join while neighbours report each
/// other.
pub(crate) const ICE: Weights = Weights {
    connect: 40,
    reconnect: 10,
    disconnect: 8,
    flap: 24,
    policy: 4,
    ice: true,
    ..PROTOCOL_2
};

/// Instances fail, while clients resume, report each other, and answer or ignore probes.
pub(crate) const OUTAGES: Weights =
    Weights { start: 10, tick: 24, policy: 2, joined: 8, ice: true, outages: true, ..CHURN };

/// Clients bind, replace and lose keys, in ordinary chains and in one whose policy is `strict`.
pub(crate) const KEYS: Weights = Weights { mixed: 16, keys: true, ..OUTAGES };

/// The weights that generate only legacy clients.
pub(crate) const LEGACY_MIXES: &[Weights] = &[HONEST, ANYTHING, TIGHT, RUNS, HOLD_DOWNS, CROWD];

/// The weights that also generate protocol 2 clients.
pub(crate) const PROTOCOL_2_MIXES: &[Weights] = &[PROTOCOL_2, CHURN, ICE, OUTAGES, KEYS];

/// Picks one of `mixes`, and makes it use the newest rules. Most weights otherwise test an older
/// rules version, which no new cluster uses.
pub(crate) fn under_newest_rules(seed: u64, mixes: &[Weights]) -> Weights {
    Weights { newest: true, ..mixes[TestRng::from_seed(!seed).below(mixes.len())] }
}

/// Like [`under_newest_rules`], but the rooms first fill up under version 13, in which nodes and
/// plain JSON clients share a chain.
pub(crate) fn upgraded_from_13(seed: u64, mixes: &[Weights]) -> Weights {
    Weights { upgrades: true, ..under_newest_rules(seed, mixes) }
}

/// Generates the steps of one sequence. The generator observes the registry's effects, so that it
/// knows which sessions are still open.
#[derive(Debug)]
pub(crate) struct Generator {
    random: TestRng,
    weights: Weights,
    /// The number of steps that remain.
    left: u64,
    clients: u64,
    incarnations: [u64; 2],
    connections: u64,
    open: Vec<SessionId>,
    offered: Vec<SessionId>,
    /// The open protocol 2 session of each client.
    v2_sessions: BTreeMap<u64, SessionId>,
    /// Every protocol 2 session so far.
    all_v2_sessions: BTreeSet<SessionId>,
    /// The latest link number that each session got for each of its sockets.
    links: BTreeMap<(SessionId, Part), Serial>,
    seq: u64,
    first: bool,
    joining: std::ops::Range<u64>,
    /// The numbers of the clients that have died.
    dead: BTreeSet<u64>,
    /// The sockets that report their partners next.
    reports: Vec<u64>,
    /// A separate random generator for the commands of rules version 3 and later, so that a seed
    /// has the same basic steps under every version.
    extra: TestRng,
    /// The rules are raised when this many steps are left; `None` if they stay at version 2.
    raise_at: Option<u64>,
    /// With [`Weights::upgrades`], the newest rules follow when this many steps are left.
    upgrade_at: Option<u64>,
    is_raised: bool,
    has_graces: bool,
    has_operations: bool,
    /// Whether the sequence uses the oldest rules version that its weights allow: 4 with `ice`, or
    /// 7 with `keys`.
    is_frozen: bool,
    /// Extra commands that come next, and do not count as steps.
    pending: Vec<Command>,
}

impl Generator {
    pub(crate) fn new(seed: u64, weights: Weights) -> Self {
        let mut random = TestRng::from_seed(seed);
        let left = 5 + random.under(6) + if random.percent(10) { random.under(30) } else { 0 };
        let (left, clients) = match weights.joined {
            0 => (left, 2 + random.under(if left > 12 { 5 } else { 3 })),
            joined => {
                let clients = 4 + random.under(joined - 3);
                (clients + left + random.under(8), clients)
            }
        };
        let mut extra = TestRng::from_seed(!seed);
        let raise_at = match extra.under(4) {
            _ if weights.upgrades => Some(left),
            0 if !weights.newest => None,
            1 => Some(extra.under(left)),
            _ => Some(left),
        };
        Self {
            upgrade_at: weights.upgrades.then(|| extra.under(left)),
            extra,
            raise_at,
            is_raised: false,
            has_graces: false,
            has_operations: false,
            is_frozen: seed % 3 == 2,
            pending: Vec::new(),
            random,
            weights,
            left,
            clients,
            incarnations: [0; 2],
            connections: 0,
            open: Vec::new(),
            offered: Vec::new(),
            v2_sessions: BTreeMap::new(),
            all_v2_sessions: BTreeSet::new(),
            links: BTreeMap::new(),
            seq: 0,
            first: true,
            joining: if weights.joined > 0 { 0..clients } else { 0..0 },
            dead: BTreeSet::new(),
            reports: Vec::new(),
        }
    }

    /// Updates the open sessions, offers and link numbers from the registry's effects.
    pub(crate) fn observe(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Tell {
                session,
                message: Message::News(Notification::Partner(partner)),
                ..
            } = effect
            {
                self.links.insert((*session, partner.part), partner.link);
            }
            let closed = match effect {
                Effect::Tell { session, then: AfterSend::Confirm, .. } => {
                    self.offered.push(*session);
                    false
                }
                Effect::Tell { then, .. } => *then == AfterSend::Close,
                Effect::Release { .. } => true,
                Effect::Refuse { .. }
                | Effect::Signal(_)
                | Effect::EncryptionRequired(_)
                | Effect::IdentityRequired(_)
                | Effect::Room(..) => false,
            };
            if closed {
                self.forget(effect.session());
            }
        }
    }

    fn forget(&mut self, session: SessionId) {
        self.open.retain(|open| *open != session);
        self.offered.retain(|open| *open != session);
        self.v2_sessions.retain(|_, open| *open != session);
    }

    /// Returns the rules version to which the sequence raises its registry.
    fn raised_rules(&self) -> Rules {
        match self.weights {
            Weights { upgrades: true, .. } => Rules::V13,
            Weights { newest: true, .. } => Rules::NEWEST,
            Weights { ice: false, .. } => Rules::V3,
            Weights { keys: true, .. } if self.is_frozen => Rules::V7,
            Weights { keys: true, .. } => match self.left % 5 {
                0 => Rules::V8,
                1 => Rules::V9,
                2 => Rules::V10,
                3 => Rules::V11,
                _ => Rules::V12,
            },
            Weights { outages: true, .. } => Rules::V6,
            _ if self.is_frozen => Rules::V4,
            _ => Rules::V5,
        }
    }

    /// Returns the next step, or `None` at the end of the sequence.
    pub(crate) fn step(&mut self) -> Option<Step> {
        if self.raise_at.take_if(|at| *at == self.left).is_some() {
            self.is_raised = true;
            let rules = self.raised_rules();
            self.has_graces = rules >= Rules::V11;
            self.has_operations = rules >= Rules::V12;
            self.pending.push(Command::UpgradeRules { rules });
        }
        if self.upgrade_at.take_if(|at| *at == self.left).is_some() {
            self.pending.push(Command::UpgradeRules { rules: Rules::NEWEST });
        }
        if let Some(command) = self.pending.pop() {
            return Some(Step { wait_ms: 0, behind_ms: 0, command, rebuild: false });
        }
        self.left = self.left.checked_sub(1)?;
        let wait_ms = match self.random.under(100) {
            0..65 => 0,
            65..80 => self.random.under(6_000),
            80..90 => self.random.pick(&[1_000, 4_999, 5_000, 10_000]),
            90..97 => self.random.under(20_000),
            97..99 => self.random.under(1_300_000),
            _ => self.random.under(4 * 24 * 3_600_000),
        };
        let command = self.command();
        let command = if self.is_raised { self.extend(command) } else { command };
        let command =
            if self.is_raised && self.weights.ice { self.add_ice(command) } else { command };
        let command =
            if self.is_raised && self.weights.keys { self.add_keys(command) } else { command };
        while self.has_operations && self.extra.percent(40) {
            let operation = self.operation();
            self.pending.push(Command::Operate(Box::new(operation)));
        }
        let late = wait_ms == 0 && self.random.percent(4);
        let behind_ms = if late { 1 + self.random.under(20_000) } else { 0 };
        Some(Step { wait_ms, behind_ms, command, rebuild: self.random.percent(8) })
    }

    /// Adds the features of rules version 3: delayed requests, probes, and new operator commands.
    /// With `keys`, it also adds the events that excuse members after outages (rules 29 and 39).
    fn extend(&mut self, command: Command) -> Command {
        let extra = &mut self.extra;
        if let Command::SignIn(request) = &command {
            if self.weights.keys && !self.is_frozen && extra.percent(10) {
                return Command::TurnedAway(Box::new(request.secret));
            }
            self.pending
                .extend(extra.percent(70).then_some(Command::AcceptProbes(request.session)));
            if self.weights.keys && !self.is_frozen && extra.percent(50) {
                self.pending.push(Command::EndHandshake(request.session));
            }
        } else if matches!(command, Command::SetPolicy(_)) {
            let ms = extra.pick(&[0, 3_000, 20_000, 3_600_000]);
            self.pending.push(Command::SetAbandonedRetention(ms));
        } else if extra.under(300) == 0 {
            self.pending.push(Command::DropChain(ChainName(extra.pick(&["", "blue"]).into())));
        } else if self.weights.keys && !self.is_frozen && extra.percent(15) {
            self.pending.push(Command::Unresponsive(InstanceId(1 + extra.under(2))));
        } else if self.weights.keys && !self.is_frozen && extra.percent(25) {
            self.pending.push(Command::Behind(InstanceId(1)));
        }
        if extra.percent(15) { command.delayed(extra.under(12_000)) } else { command }
    }

    /// Adds the features of rules version 4: the `ice` capability, placeholders, signals and paths.
    fn add_ice(&mut self, mut command: Command) -> Command {
        let extra = &mut self.extra;
        if let Command::SignIn(request) = &mut command {
            request.profile.has_ice = extra.percent(80);
            let (head, tail) = (&mut request.head.0, &mut request.tail.0);
            for (socket, part) in [(head, Part::Head), (tail, Part::Tail)] {
                if request.profile.has_ice && extra.percent(15) {
                    *socket = Socket::placeholder(0, part);
                }
            }
        } else if let Command::SetJoinPolicy(terms) = &mut command {
            terms.requires_encryption = extra.percent(70);
        }
        if self.links.is_empty() || extra.percent(40) {
            return command;
        }
        let links: Vec<_> = self.links.iter().map(|(end, link)| (*end, *link)).collect();
        let ((session, part), link) = extra.pick(&links);
        let link = if extra.percent(15) { extra.pick(&links).1 } else { link };
        self.pending.push(match extra.percent(50) {
            true => Command::Signal(Box::new(LinkSignal::new(session, part, link, "x".to_owned()))),
            false => Command::ReportPath(PathReport::new(session, part, link, extra.percent(50))),
        });
        command
    }

    /// Adds the features of rules version 7: keys, the certificate issuer and strict chains.
    fn add_keys(&mut self, command: Command) -> Command {
        let extra = &mut self.extra;
        if extra.percent(3) {
            self.pending.push(Command::SetIssuer(IssuerSeed::new([extra.pick(&[1, 2]); 32])));
            self.pending.push(Command::SetJoinPolicy(Box::new(JoinPolicy {
                chain: ChainName(Arc::from("blue")),
                token: None,
                connected_max: None,
                takes_legacy: true,
                requires_encryption: extra.percent(30),
                is_strict: extra.percent(80),
            })));
        }
        if let Command::SignIn(request) = &command
            && request.profile.has_ice
            && extra.percent(85)
        {
            let (nonce, is_direct) = (extra.percent(10).into(), extra.percent(95));
            let grace_ms = if self.has_graces { extra.pick(&[0, 1, 5_000, 30_000]) } else { 0 };
            let keys = BoundKeys::new(request.secret.0, nonce, is_direct).with_grace_ms(grace_ms);
            let request = IdentifiedSignIn::new((**request).clone(), keys);
            return Command::SignInWithKeys(Box::new(request));
        }
        command
    }

    fn command(&mut self) -> Command {
        if std::mem::take(&mut self.first) && (self.weights.tight || self.weights.crowd) {
            return Command::SetPolicy(self.policy());
        }
        if let Some(client) = self.joining.next() {
            return self.join(client);
        }
        if let Some(socket) = self.reports.pop() {
            return self.report(socket);
        }
        let w = self.weights;
        let kinds = [
            w.connect,
            w.reconnect,
            w.stranger,
            w.half_close,
            w.delivered,
            w.disconnect,
            w.start,
            w.peer,
            w.tick,
            w.policy,
            w.death,
            w.flap,
        ];
        let mut drawn = self.random.under(kinds.iter().sum());
        let kind = kinds.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            here
        });
        match kind {
            Some(0) => self.connect(),
            Some(1) => self.reconnect(),
            Some(2) => self.stranger(),
            Some(3) => self.half_close(),
            Some(4) => self.delivered(),
            Some(5) => self.disconnect(),
            Some(6) => self.start(),
            Some(7) => self.peer(),
            Some(9) => Command::SetPolicy(self.policy()),
            Some(10) => self.death(),
            Some(11) => self.flap(),
            Some(_) | None => Command::Tick,
        }
    }

    fn speaks_2(&self, client: u64) -> bool {
        self.weights.protocol_2
            && if self.weights.outages { client % 6 != 4 } else { client % 3 != 1 }
    }

    /// Returns a protocol 2 CONNECT. Sometimes it has other sockets, a stale `seq`, or another
    /// client's secret.
    fn sign_in(&mut self, client: u64) -> Command {
        // Sometimes reuse an open session, even another client's session.
        let any = self.random.under(self.clients);
        let v2_sessions =
            self.v2_sessions.get(if self.random.percent(70) { &client } else { &any }).copied();
        let session = v2_sessions.filter(|_| self.random.percent(20));
        if self.random.percent(1) {
            return self.join_policy();
        }
        let session = session.unwrap_or_else(|| self.session());
        let token = self.random.percent(70).then_some(TOKEN);
        let (mut head, mut tail, mut source) = (client * 2 + 1, client * 2, self.source_of(client));
        let (mut secret, mut chain, mut key) = (client, "", "");
        self.seq += 1;
        let mut seq = self.seq;
        if self.random.percent(self.weights.mixed) {
            match self.random.under(7) {
                0 => head = 20 + self.random.under(4),
                1 => (head, tail) = (30 + client, 40 + client),
                2 => seq = self.random.under(self.seq + 1),
                3 => source = self.any_source(),
                4 => secret = self.random.under(self.clients),
                5 => key = "k",
                _ => chain = "blue",
            }
        }
        let mut hash = [u8::try_from(secret / 2).expect("few"); 32];
        hash[7] = u8::try_from(secret).expect("few");
        self.v2_sessions.retain(|_, open| *open != session);
        self.v2_sessions.insert(client, session);
        self.all_v2_sessions.insert(session);
        Command::SignIn(Box::new(SignIn {
            session,
            source: Source::of(source),
            chain: ChainName(Arc::from(chain)),
            token,
            needs_terms: false,
            head: HeadAddr(self.socket(head)),
            tail: TailAddr(self.socket(tail)),
            secret: SecretHash(hash),
            seq,
            profile: Profile { key: key.to_owned(), ..Profile::default() },
        }))
    }

    /// Returns a random operation of the operator (rule 42), which the registry may refuse.
    fn operation(&mut self) -> OperatorCommand {
        let (extra, mut fields) = (&mut self.extra, PolicyFields::default());
        fields.token = extra.pick(&[None, None, Some(None), Some(Some(TOKEN))]);
        fields.connected_max = extra.pick(&[None, None, Some(None), Some(Some(2))]);
        let mut flag = || extra.pick(&[None, None, Some(false), Some(true)]);
        (fields.takes_legacy, fields.requires_encryption, fields.is_strict) =
            (flag(), flag(), flag());
        let (chain, action) = match extra.under(20) {
            0 => (extra.pick(&["", "blue"]), OperatorAction::DropClients),
            1..5 => ("blue", OperatorAction::DeletePolicy),
            5..11 => ("blue", OperatorAction::CreatePolicy(fields)),
            _ => ("blue", OperatorAction::ChangePolicy(fields)),
        };
        OperatorCommand::new(ChainName(chain.into()), extra.next(), action)
    }

    /// Sets or drops the join policy of the chain "blue". The default chain never has a policy.
    fn join_policy(&mut self) -> Command {
        let chain = ChainName(Arc::from("blue"));
        if self.random.percent(20) {
            return Command::DeleteJoinPolicy { chain };
        }
        Command::SetJoinPolicy(Box::new(JoinPolicy {
            chain,
            token: self.random.percent(50).then_some(TOKEN),
            connected_max: self.random.percent(30).then(|| self.random.under(3)),
            takes_legacy: self.random.percent(50),
            requires_encryption: false,
            is_strict: false,
        }))
    }

    /// Returns a LOST, which sometimes names the wrong link, or occasionally a LEAVE.
    fn lose(&mut self, client: u64, part: Part) -> Command {
        let Some(session) = self.v2_sessions.get(&client).copied() else {
            return self.sign_in(client);
        };
        if self.random.percent(5) {
            return Command::Leave { session };
        }
        let link = self.links.get(&(session, part)).copied();
        let any = self.links.values().next().copied();
        let link = if self.random.percent(5) { any } else { link };
        link.map_or(Command::Tick, |link| Command::Lose { session, part, link })
    }

    fn join(&mut self, client: u64) -> Command {
        if self.speaks_2(client) {
            return self.sign_in(client);
        }
        Command::Connect {
            session: self.session(),
            source: Source::of(self.source_of(client)),
            chain: ChainName::default(),
            head: HeadAddr(self.socket(client * 2 + 1)),
            tail: TailAddr(self.socket(client * 2)),
        }
    }

    fn connect(&mut self) -> Command {
        let mut client = self.random.under(self.clients);
        if self.weights.ice && self.clients < 10 && self.random.percent(50) {
            (client, self.clients) = (self.clients, self.clients + 1);
        }
        if self.speaks_2(client) {
            return self.sign_in(client);
        }
        let session = self.session();
        let (mut head, mut tail) = (client * 2 + 1, client * 2);
        let (mut source, mut chain) = (self.source_of(client), "");
        if self.random.percent(self.weights.mixed) {
            match self.random.under(5) {
                0 => head = self.random.under(self.clients) * 2 + 1,
                1 => tail = self.random.under(self.clients) * 2,
                2 => std::mem::swap(&mut head, &mut tail),
                3 => source = self.any_source(),
                _ => chain = "blue",
            }
        }
        Command::Connect {
            session,
            source: Source::of(source),
            chain: ChainName(Arc::from(chain)),
            head: HeadAddr(self.socket(head)),
            tail: TailAddr(self.socket(tail)),
        }
    }

    fn reconnect(&mut self) -> Command {
        let client = self.random.under(self.clients);
        let source = match self.random.percent(self.weights.mixed / 2) {
            true => self.any_source(),
            false => self.source_of(client),
        };
        let part = self.random.under(2);
        if self.speaks_2(client) && !self.random.percent(self.weights.mixed / 2) {
            return self.lose(client, if part == 0 { Part::Tail } else { Part::Head });
        }
        let socket = self.socket(client * 2 + part);
        self.request(source, socket)
    }

    /// Kills a client, and makes both of its living neighbours report it. Repeated deaths create
    /// runs of clients that did not join consecutively, which random reports rarely achieve.
    fn death(&mut self) -> Command {
        let client = self.random.under(self.clients);
        let living = |other: &u64| !self.dead.contains(other);
        let (Some(left), Some(right)) =
            ((0..client).rfind(living), (client + 1..self.clients).find(living))
        else {
            return Command::Tick;
        };
        self.dead.insert(client);
        self.reports = vec![left * 2 + 1, right * 2];
        if self.random.percent(50) {
            self.reports.reverse();
        }
        self.reports.pop().map_or(Command::Tick, |socket| self.report(socket))
    }

    fn flap(&mut self) -> Command {
        let left = self.random.under(self.clients - 1);
        let both = [left * 2 + 1, left * 2 + 2];
        self.reports = both.repeat(1 + self.random.under(2) as usize);
        self.reports.pop().map_or(Command::Tick, |socket| self.report(socket))
    }

    fn report(&mut self, socket: u64) -> Command {
        if self.speaks_2(socket / 2) {
            return self
                .lose(socket / 2, if socket.is_multiple_of(2) { Part::Tail } else { Part::Head });
        }
        let (source, socket) = (self.source_of(socket / 2), self.socket(socket));
        self.request(source, socket)
    }

    fn stranger(&mut self) -> Command {
        let source = self.any_source();
        let number = 100 + self.random.under(3);
        let socket = self.socket(number);
        self.request(source, socket)
    }

    fn request(&mut self, source: IpAddr, socket: Socket) -> Command {
        let id = RepairId(Arc::from(["1", "2", "3", "4", "5"][self.random.under(5) as usize]));
        Command::Reconnect {
            session: self.session(),
            source: Source::of(source),
            id,
            orphan: OrphanAddr(socket),
        }
    }

    fn half_close(&mut self) -> Command {
        // Only legacy sessions half-close: in protocol 2, a FIN ends the session.
        match self.any_open().filter(|session| !self.all_v2_sessions.contains(session)) {
            Some(session) => Command::HalfClose { session },
            None => Command::Tick,
        }
    }

    fn delivered(&mut self) -> Command {
        let lost = self.random.percent(self.weights.mixed / 4);
        let session = if lost { self.any_open() } else { self.offered.pop() };
        session.map_or(Command::Tick, |session| Command::Delivered { session })
    }

    fn disconnect(&mut self) -> Command {
        let session = match self.random.percent(30) {
            true => self.offered.last().copied(),
            false => self.any_open(),
        };
        let Some(session) = session else { return Command::Tick };
        self.forget(session);
        Command::Disconnect { session }
    }

    fn start(&mut self) -> Command {
        let n = self.random.under(2) as usize;
        self.incarnations[n] += 1;
        let instance = InstanceId(n as u64 + 1);
        self.open.retain(|session| session.instance != instance);
        self.offered.retain(|session| session.instance != instance);
        Command::Start { instance, incarnation: Incarnation(self.incarnations[n]) }
    }

    fn peer(&mut self) -> Command {
        let id = PeerId(self.random.pick(&[0, 1, 2, 999_999]));
        let session = self.fresh();
        match self.random.percent(60) {
            true => Command::AddPeer {
                session,
                source: Source::of(self.any_source()),
                address: format!("{}", self.left),
                candidate: id,
            },
            false => Command::AskIp { session, id },
        }
    }

    fn policy(&mut self) -> Policy {
        // Sequences with `ice` also get the default timeouts. With short timeouts, a wait of days
        // would renew each session's requests 100,000 times.
        let crowd = self.weights.crowd || self.weights.ice;
        let r = &mut self.random;
        if crowd {
            return Policy {
                gather_ms: r.pick(&[0, 2_000, 5_000]),
                clients_max: 2 + r.under(9),
                clients_per_source_max: 1 + r.under(4),
                repairs_max: 1 + r.under(4),
                repairs_per_source_max: 1 + r.under(2),
                peers_max: 1 + r.under(4),
                peers_per_source_max: 1 + r.under(2),
                ..Policy::default()
            };
        }
        Policy {
            resume_grace_ms: r.pick(&[0, 3_000, 10_000]),
            gather_ms: r.pick(&[0, 2_000, 5_000]),
            ask_ms_max: r.pick(&[1_000, 6_000, 60_000, 86_400_000]),
            retention_ms: r.pick(&[0, 500, 5_000, 600_000]),
            client_retention_ms: r.pick(&[0, 4_000, 30_000, 86_400_000]),
            clients_max: r.pick(&[1, 3, 5, 100]),
            clients_per_source_max: r.pick(&[0, 1, 2, 100]),
            repairs_max: r.pick(&[0, 1, 2, 3, 100]),
            repairs_per_source_max: r.pick(&[0, 1, 2, 100]),
            peers_max: r.pick(&[0, 1, 2, 100]),
            peers_per_source_max: r.pick(&[0, 1, 2, 100]),
        }
    }

    fn session(&mut self) -> SessionId {
        let session = self.fresh();
        self.open.push(session);
        session
    }

    fn fresh(&mut self) -> SessionId {
        let n = self.random.under(2) as usize;
        self.connections += 1;
        SessionId {
            instance: InstanceId(n as u64 + 1),
            incarnation: Incarnation(self.incarnations[n]),
            connection: self.connections,
        }
    }

    fn any_open(&mut self) -> Option<SessionId> {
        (!self.open.is_empty()).then(|| self.random.pick(&self.open))
    }

    /// Returns a client's source address. Usually there are two private addresses, which have no
    /// quota, and one public address. With `crowd` there is one private address, two public IPv4
    /// addresses, and five sources in one IPv6 /48.
    fn source_of(&self, client: u64) -> IpAddr {
        let few = ["10.0.0.1", "192.0.2.1", "10.0.0.2"];
        let many = [
            "2001:db8::1",
            "192.0.2.1",
            "2001:db8:0:1::1",
            "2001:db8:0:2::1",
            "10.0.0.1",
            "2001:db8:0:3::1",
            "2001:db8:0:4::1",
            "198.51.100.1",
        ];
        let sources = if self.weights.crowd { &many[..] } else { &few[..] };
        sources[(client % sources.len() as u64) as usize].parse().expect("an address")
    }

    fn any_source(&mut self) -> IpAddr {
        let client = self.random.under(if self.weights.crowd { 8 } else { 3 });
        self.source_of(client)
    }

    /// Returns the socket with this number, sometimes spelled as an IPv4-mapped IPv6 address.
    fn socket(&mut self, number: u64) -> Socket {
        let (ip, port) = (format!("198.51.100.{}", number / 2), 1000 + number);
        let text = match self.random.percent(self.weights.mixed / 3) {
            true => format!("[::ffff:{ip}]:{port}"),
            false => format!("{ip}:{port}"),
        };
        Socket::parse(&text).expect("a socket")
    }
}
