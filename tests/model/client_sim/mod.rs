//! Simulates legacy clients second by second. An honest client talks to its partners, notices after
//! a delay that a partner is silent, and asks for a repair. Some clients exit, lose their
//! connections, or hang up right after an answer. Hostile clients answer no partner, and try to
//! keep their place between two honest clients.
//!
//! The checks look only at the outcome for honest clients. So they find a rule that lets one client
//! harm another client, even if the registry and the model agree on that rule.

mod scenarios;

pub(crate) use scenarios::Scenario;

use std::collections::BTreeMap;

use emnetchain_common::base::ids::{
    ChainName, Endpoint, HeadAddr, Incarnation, InstanceId, OrphanAddr, Part, RepairId, SessionId,
    Socket, Source, TailAddr, Timestamp,
};
use emnetchain_service::registry::{
    AfterSend, Command, Effect, Message, Proposal, Record, Registry, Rules,
};

use crate::{TestRng, model::Model};
use scenarios::{Behaviour, HEAD, Side, SimClient, TAIL, generate_clients};

/// The service under test: the registry, or the model with a planted bug.
pub(crate) trait Service {
    fn serve(&mut self, at: Timestamp, command: Command) -> Vec<Effect>;

    /// The heads of clients that are cut off.
    fn cut_off(&self) -> Vec<Endpoint>;
}

impl Service for Registry {
    fn serve(&mut self, at: Timestamp, command: Command) -> Vec<Effect> {
        self.apply(&Proposal { at, batch: None, commands: vec![command] }).effects
    }

    fn cut_off(&self) -> Vec<Endpoint> {
        if self.totals().cut_off == 0 {
            return Vec::new();
        }
        let is_cut = |serial| self.cut_of(serial).is_some();
        let records = self.dataset().records.iter().filter(|(serial, _)| is_cut(*serial));
        records.filter_map(|(_, it)| Record::client(it)).map(|it| it.head.0.endpoint()).collect()
    }
}

impl Service for Model {
    fn serve(&mut self, at: Timestamp, command: Command) -> Vec<Effect> {
        self.apply(at, &command).effects
    }

    fn cut_off(&self) -> Vec<Endpoint> {
        self.heads_cut_off()
    }
}

/// Returns how long an instance waits for the acknowledgement of an offer (rule 15). An instance
/// that lacks rules version 13 waits until TCP gives up.
fn acknowledgement_timeout_ms(rules: Rules) -> u64 {
    if rules >= Rules(13) { 3_000 } else { 60_000 }
}

/// The length of a scenario. The chain must have healed by its end.
const END_MS: u64 = 400_000;

const STEP_MS: u64 = 1_000;

/// One run of a scenario: the service, its clients, and the first failure.
struct World<S> {
    service: S,
    rules: Rules,
    scenario: Scenario,
    now: u64,
    clients: Vec<SimClient>,
    /// The client of each session. Connection `n` is at index `n - 1`.
    sessions: Vec<usize>,
    later: Vec<(u64, Command)>,
    /// For each honest client that is cut off, the time at which it was cut off.
    cut: BTreeMap<usize, u64>,
    /// A log of the answers that clients got, for a failure message.
    log: Vec<String>,
    failure: Option<String>,
}

/// Runs a scenario, and returns the first violation together with a text diagram of the chain.
pub(crate) fn run_scenario(
    service: impl Service,
    rules: Rules,
    seed: u64,
    scenario: Scenario,
) -> Result<(), String> {
    let mut random = TestRng::from_seed(seed);
    let mut world = World {
        service,
        rules,
        scenario,
        now: 0,
        clients: generate_clients(&mut random, scenario),
        sessions: Vec::new(),
        later: Vec::new(),
        cut: BTreeMap::new(),
        log: Vec::new(),
        failure: None,
    };
    world.apply(Command::UpgradeRules { rules });
    while world.now < END_MS && world.failure.is_none() {
        world.step();
    }
    if scenario != Scenario::Strangers && !world.is_one_path() {
        world.failure.get_or_insert("the honest are one path".to_owned());
    }
    let picture = world.picture();
    world.failure.map_or(Ok(()), |failure| Err(format!("{failure}\n{picture}")))
}

impl<S: Service> World<S> {
    fn step(&mut self) {
        self.now += STEP_MS;
        self.apply(Command::Tick);
        let due: Vec<_> = self.later.extract_if(.., |(at, _)| *at <= self.now).collect();
        due.into_iter().for_each(|(_, command)| self.apply(command));
        for who in 0..self.clients.len() {
            let client = self.clients[who].clone();
            if client.exits <= self.now {
                self.hang_up(who); // does nothing once the client's sessions are closed
            } else if self.now < client.joins {
                self.step_before_joining(who);
            } else if !client.joined {
                self.clients[who].joined = true;
                self.connect(who);
            } else {
                if client.breaks == self.now {
                    self.hang_up(who);
                }
                for part in [TAIL, HEAD] {
                    if client.behaviour == Behaviour::Honest {
                        self.step_honest(who, part)
                    } else {
                        self.step_hostile(who, part)
                    }
                }
            }
        }
        self.note_cut();
    }

    /// In [`Scenario::Strangers`], two clients are paired by a repair id before they join: the head
    /// of one client with the tail of the other.
    fn step_before_joining(&mut self, who: usize) {
        let count = self.clients.len();
        if self.scenario == Scenario::Strangers && self.now == STEP_MS {
            let part = if who == count - 1 { TAIL } else { HEAD };
            self.reconnect(who, part, "common");
        }
    }

    /// Runs one step for a socket of an honest client.
    fn step_honest(&mut self, who: usize, part: usize) {
        let answers = self.answers(who, part);
        let (now, notices) = (self.now, self.clients[who].notices);
        let side = &mut self.clients[who].sides[part];
        if side.read.is_some() {
            if side.session.is_none() {
                self.connect(who); // the client hung up after reading an offer, so it retries
            }
            return;
        }
        if side.partner.is_none() || answers {
            side.silent = None;
            let waits = side.partner.is_some() || side.session.is_some();
            return match (waits, side.had) {
                (true, _) => {}
                (false, true) => self.reconnect(who, part, ""),
                (false, false) if part == HEAD => self.connect(who),
                (false, false) => {} // the client may be the first of its chain
            };
        }
        let since = *side.silent.get_or_insert(now);
        if now >= since + notices {
            (side.partner, side.read) = (None, None);
            self.reconnect(who, part, "");
        }
    }

    /// Runs one step for a socket of a hostile client. The client requests a repair if its partner
    /// has left it. With some behaviours, it reports the partner before the partner can report it.
    fn step_hostile(&mut self, who: usize, part: usize) {
        let (behaviour, side) =
            (self.clients[who].behaviour, self.clients[who].sides[part].clone());
        if part == TAIL && matches!(behaviour, Behaviour::AsksAhead | Behaviour::Betrays) {
            return;
        }
        let is_told = side.partner.is_some() && self.now > side.since + STEP_MS;
        let is_left = side.session.is_none() && !self.is_mutual(who, part);
        let reports =
            behaviour == Behaviour::Reports || behaviour == Behaviour::Betrays && self.betrays(who);
        if is_left || is_told && reports {
            self.reconnect(who, part, "");
        } else if is_told && behaviour == Behaviour::Pairs && part == TAIL {
            self.reconnect(who, part, "own");
            let (session, id) = (self.session(who), RepairId("own".into()));
            let (source, orphan) = (source(who), OrphanAddr(socket(100 + who, part)));
            self.apply(Command::Reconnect { session, source, id, orphan });
        }
    }

    fn session(&mut self, who: usize) -> SessionId {
        self.sessions.push(who);
        let connection = self.sessions.len() as u64;
        SessionId { instance: InstanceId(1), incarnation: Incarnation(0), connection }
    }

    fn connect(&mut self, who: usize) {
        let session = self.session(who);
        for side in &mut self.clients[who].sides {
            side.session = Some(session.connection);
        }
        self.apply(Command::Connect {
            session,
            source: source(who),
            chain: ChainName::default(),
            head: HeadAddr(socket(who, HEAD)),
            tail: TailAddr(socket(who, TAIL)),
        });
        if self.scenario == Scenario::EarlyHangUps
            && self.clients[who].sides.iter().all(|it| it.read.is_none())
        {
            self.apply(Command::HalfClose { session });
        }
    }

    fn reconnect(&mut self, who: usize, part: usize, id: &str) {
        let session = self.session(who);
        let side = &mut self.clients[who].sides[part];
        (side.session, side.partner) = (Some(session.connection), None);
        let id = if id.is_empty() { session.connection.to_string() } else { id.to_owned() };
        let (source, orphan) = (source(who), OrphanAddr(socket(who, part)));
        self.apply(Command::Reconnect { session, source, id: RepairId(id.into()), orphan });
        if self.clients[who].behaviour == Behaviour::AsksDeaf {
            self.apply(Command::HalfClose { session });
        }
    }

    /// Breaks all connections of a client.
    fn hang_up(&mut self, who: usize) {
        for part in [TAIL, HEAD] {
            if let Some(connection) = self.clients[who].sides[part].session.take() {
                self.apply(Command::Disconnect { session: session_id(connection) });
            }
        }
    }

    fn apply(&mut self, command: Command) {
        for effect in self.service.serve(Timestamp(self.now), command) {
            let session = effect.session();
            let who = self.sessions[session.connection as usize - 1];
            let then = match &effect {
                Effect::Tell { message, then, .. } => {
                    self.receive(who, session, message, *then);
                    *then
                }
                Effect::Release { .. } => AfterSend::Close,
                Effect::Refuse { .. }
                | Effect::Signal(_)
                | Effect::EncryptionRequired(_)
                | Effect::IdentityRequired(_)
                | Effect::Room(..) => AfterSend::Stay,
            };
            if then == AfterSend::Close {
                let sides = self.clients[who].sides.iter_mut();
                let its = sides.filter(|side| side.session == Some(session.connection));
                its.for_each(|side| side.session = None);
            }
        }
    }

    fn receive(&mut self, who: usize, session: SessionId, message: &Message, then: AfterSend) {
        let asked = |side: &Side| side.session == Some(session.connection);
        let (part, ip) = match message {
            Message::Link { part: Part::Tail, ip } => (TAIL, ip.endpoint()),
            Message::Link { part: Part::Head, ip } => (HEAD, ip.endpoint()),
            Message::Repair { ip } => match self.clients[who].sides.iter().position(asked) {
                Some(part) => (part, ip.endpoint()),
                None => return, // the answer is for the extra socket of `Behaviour::Pairs`
            },
            Message::News(_)
            | Message::PeerAdded { .. }
            | Message::PeerFound { .. }
            | Message::PeerFailed => return,
        };
        let asked = session.connection;
        self.log.push(format!(
            "{} s: {who}.{part} is told {ip} ({then:?}, {asked})\n",
            self.now / 1000
        ));
        let (now, is_deaf) = (self.now, self.clients[who].behaviour == Behaviour::AsksDeaf);
        let is_gone = self.clients[who].exits <= now;
        if then == AfterSend::Confirm && (is_deaf || is_gone) {
            let timeout_ms = acknowledgement_timeout_ms(self.rules);
            return self.later.push((now + timeout_ms, Command::Disconnect { session }));
        }
        let side = self.clients[who].sides[part].clone();
        let other = |known: Option<Endpoint>| known.is_some_and(|known| known != ip);
        if self.clients[who].behaviour == Behaviour::Honest
            && (other(side.read) || other(side.partner) && self.answers(who, part))
        {
            let ways = format!("client {who} has {:?}, and is told {ip}", side.partner);
            self.failure.get_or_insert(ways);
        }
        let read = (then == AfterSend::Confirm).then_some(ip);
        let side = &mut self.clients[who].sides[part];
        (side.partner, side.since, side.had, side.silent) = (Some(ip), now, true, None);
        side.read = read;
        if then == AfterSend::Confirm {
            // The connection is reset before the client's kernel has acknowledged the offer.
            for side in &mut self.clients[who].sides {
                side.session = None;
            }
            self.later.push((now, Command::Disconnect { session }));
        }
    }

    /// Whether this socket's partner is alive, and has this socket as its own partner.
    fn is_mutual(&self, who: usize, part: usize) -> bool {
        let Some(partner) = self.clients[who].sides[part].partner else { return false };
        let (other, its) = owner(partner);
        let own = socket(who, part).endpoint();
        self.clients
            .get(other)
            .is_some_and(|other| other.exits > self.now && other.sides[its].partner == Some(own))
    }

    fn answers(&self, who: usize, part: usize) -> bool {
        let Some(partner) = self.clients[who].sides[part].partner else { return false };
        let (other, its) = owner(partner);
        self.is_mutual(who, part)
            && match self.clients[other].behaviour {
                Behaviour::Honest => true,
                Behaviour::Betrays => its == HEAD && !self.betrays(other),
                Behaviour::Asks
                | Behaviour::AsksAhead
                | Behaviour::AsksDeaf
                | Behaviour::Reports
                | Behaviour::Pairs => false,
            }
    }

    fn betrays(&self, who: usize) -> bool {
        self.now > END_MS / 4 || self.service.cut_off().contains(&socket(who, HEAD).endpoint())
    }

    fn living(&self) -> Vec<usize> {
        let lives = |who: &usize| {
            let client = &self.clients[*who];
            client.behaviour == Behaviour::Honest && client.exits > self.now
        };
        (0..self.clients.len()).filter(lives).collect()
    }

    /// In [`Scenario::Losses`], checks that no living honest client stays cut off for longer than
    /// the gather window.
    fn note_cut(&mut self) {
        if self.scenario != Scenario::Losses {
            return;
        }
        let cut = self.service.cut_off();
        for who in self.living() {
            if !cut.contains(&socket(who, HEAD).endpoint()) {
                self.cut.remove(&who);
            } else if *self.cut.entry(who).or_insert(self.now) + 5_000 < self.now {
                let failure = format!("client {who} is cut off for more than five seconds");
                self.failure.get_or_insert(failure);
            }
        }
    }

    /// Whether the living honest clients form one line of working links.
    fn is_one_path(&self) -> bool {
        let living = self.living();
        let mut fronts = living.iter().filter(|who| !self.answers(**who, TAIL));
        let (Some(front), None) = (fronts.next(), fronts.next()) else { return false };
        let next = |who: &usize| {
            let partner = self.clients[*who].sides[HEAD].partner;
            partner.filter(|_| self.answers(*who, HEAD)).map(|partner| owner(partner).0)
        };
        std::iter::successors(Some(*front), next).count() == living.len()
    }

    fn picture(&self) -> String {
        let one = |(who, client): (usize, &SimClient)| {
            let side = |part: usize| {
                let side = &client.sides[part];
                let partner = side.partner.map(|it| owner(it).0);
                format!("{partner:?}{}", if side.session.is_some() { "?" } else { "" })
            };
            let lives = if client.exits > self.now { "" } else { " exited" };
            format!(
                "{who} {:?}{lives}: tail {} head {}\n",
                client.behaviour,
                side(TAIL),
                side(HEAD)
            )
        };
        let clients = self.clients.iter().enumerate().map(one);
        clients.chain(self.log.iter().rev().take(40).rev().cloned()).collect()
    }
}

fn session_id(connection: u64) -> SessionId {
    SessionId { instance: InstanceId(1), incarnation: Incarnation(0), connection }
}

/// Returns a client's socket. Each client has its own IP address.
fn socket(who: usize, part: usize) -> Socket {
    Socket::parse(&format!("198.51.100.{who}:{}", 1 + part)).expect("a socket")
}

fn owner(socket: Endpoint) -> (usize, usize) {
    let std::net::IpAddr::V4(ip) = socket.ip else { unreachable!("all are IPv4") };
    (ip.octets()[3].into(), usize::from(socket.port) - 1)
}

fn source(who: usize) -> Source {
    Source::of(socket(who, TAIL).endpoint().ip)
}
