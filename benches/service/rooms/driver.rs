//! Drives a registry with protocol 2 clients in small chains ("rooms"). The benchmark and
//! `tests/model/memory` share it, so that both measure the same workloads.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use emnetchain_common::base::{
    clock,
    ids::{
        ChainName, HeadAddr, Incarnation, InstanceId, SessionId, Socket, Source, TailAddr,
        Timestamp,
    },
    limits,
};
use emnetchain_service::registry::{
    BoundKeys, Command, Effect, IdentifiedSignIn, IssuerSeed, Message, Notification, Profile,
    Proposal, Registry, Rules, SecretHash, SignIn,
};

const INSTANCE: InstanceId = InstanceId(1);
const INCARNATION: Incarnation = Incarnation(1);

/// Rooms that fill at the same time, so that the serials of one room are not adjacent.
const ROOMS_AT_ONCE: u64 = 100;

/// Rooms that are open at any time during [`Driver::churn`].
const ROOMS_OPEN: usize = 500;

/// What clients send in their CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Payload {
    /// IPv4, a room name of 13 bytes, no profile.
    Plain,
    /// IPv6, and every field at its limit.
    Largest,
}

/// A registry under the newest rules. Every client has its own source address.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) registry: Registry,
    /// The number of commands applied so far.
    pub(crate) commands: u64,
    /// The time that the registry has spent applying those commands.
    pub(crate) busy: Duration,
    /// Whether clients sign in with identity keys, as the client library does.
    pub(crate) has_keys: bool,
    payload: Payload,
    clients: u64,
    rooms: u64,
}

/// A room during [`Driver::churn`]. One client joins or leaves in each second of log time.
struct OpenRoom {
    number: u64,
    to_join: u64,
    members: Vec<SessionId>,
}

impl Driver {
    pub(crate) fn new(payload: Payload) -> Self {
        let (registry, busy) = (Registry::default(), Duration::ZERO);
        let mut driver =
            Self { registry, commands: 0, busy, has_keys: true, payload, clients: 0, rooms: 0 };
        driver.apply(vec![
            Command::Start { instance: INSTANCE, incarnation: INCARNATION },
            Command::UpgradeRules { rules: Rules::NEWEST },
            Command::SetIssuer(IssuerSeed::new([1; 32])),
        ]);
        driver
    }

    /// Adds rooms of `size` clients that disconnect without LEAVE. Returns the nanoseconds per
    /// join of each batch of rooms.
    pub(crate) fn abandon(&mut self, rooms: u64, size: u64) -> Vec<f64> {
        let batches = (0..rooms).step_by(ROOMS_AT_ONCE as usize);
        let batches = batches.map(|done| {
            let before = self.busy;
            let sessions = self.fill((rooms - done).min(ROOMS_AT_ONCE), size);
            let ns_each = (self.busy - before).as_nanos() as f64 / sessions.len() as f64;
            self.apply(sessions.into_iter().map(|session| Command::Disconnect { session }));
            ns_each
        });
        batches.collect()
    }

    /// Adds rooms of `size` clients that stay connected. Returns their sessions, ordered by
    /// position in the room: every room's first client, then every room's second client, and so on.
    pub(crate) fn fill(&mut self, rooms: u64, size: u64) -> Vec<SessionId> {
        let numbers = self.rooms..self.rooms + rooms;
        self.rooms += rooms;
        let joins = (0..size).flat_map(|_| numbers.clone()).map(|room| self.join(room));
        let (sessions, commands): (Vec<_>, Vec<_>) = joins.unzip();
        self.apply(commands);
        sessions
    }

    /// Fills and empties `rooms` rooms of 2 to 8 clients. In every second room the clients
    /// disconnect without LEAVE, and their remaining neighbours report them as lost.
    pub(crate) fn churn(&mut self, rooms: u64) {
        let end = self.rooms + rooms;
        let (mut open, mut reports) = (Vec::new(), Vec::new());
        while self.rooms < end || !open.is_empty() {
            while self.rooms < end && open.len() < ROOMS_OPEN {
                let to_join = 2 + scramble(self.rooms) % 7;
                open.push(OpenRoom { number: self.rooms, to_join, members: Vec::new() });
                self.rooms += 1;
            }
            let steps = open.iter_mut().map(|room| self.step(room));
            let commands: Vec<_> = reports.into_iter().chain(steps).collect();
            open.retain(|room| !room.members.is_empty());
            reports = self.apply(commands);
            self.tick(self.registry.now().plus_ms(1000));
        }
    }

    fn step(&mut self, room: &mut OpenRoom) -> Command {
        if room.to_join > 0 {
            room.to_join -= 1;
            let (session, command) = self.join(room.number);
            room.members.push(session);
            return command;
        }
        let count = room.members.len() as u64;
        let session = room.members.remove((scramble(room.number * 8 + count) % count) as usize);
        match room.number % 2 {
            0 => Command::Leave { session },
            _ => Command::Disconnect { session },
        }
    }

    /// Advances log time from deadline to deadline until the registry is empty, and returns the
    /// elapsed log time. Returns `None` if records remain that will never expire.
    pub(crate) fn drain(&mut self) -> Option<Duration> {
        let begun = self.registry.now();
        while !self.registry.dataset().records.is_empty() {
            self.tick(self.registry.next_deadline()?);
        }
        Some(Duration::from_millis(self.registry.now().ms_since(begun)))
    }

    pub(crate) fn tick(&mut self, at: Timestamp) {
        self.apply_entry(at, vec![Command::Tick]);
    }

    /// Applies commands in full log entries, a millisecond apart. Returns the LOST commands with
    /// which clients would respond to the resulting SUSPECT messages.
    pub(crate) fn apply(&mut self, commands: impl IntoIterator<Item = Command>) -> Vec<Command> {
        let (mut commands, mut reports) = (commands.into_iter().peekable(), Vec::new());
        while commands.peek().is_some() {
            let entry = commands.by_ref().take(limits::ENTRY_COMMANDS_MAX).collect();
            for effect in self.apply_entry(self.registry.now().plus_ms(1), entry) {
                if let Effect::Tell { session, message: Message::News(news), .. } = effect
                    && let Notification::Suspect { part, link } = news
                {
                    reports.push(Command::Lose { session, part, link });
                }
            }
        }
        reports
    }

    fn apply_entry(&mut self, at: Timestamp, commands: Vec<Command>) -> Vec<Effect> {
        self.commands += commands.len() as u64;
        let proposal = Proposal { at, batch: None, commands };
        let begun = clock::now();
        let applied = self.registry.apply(&proposal);
        // Drain the changed records as the storage layer does, or they would accumulate.
        drop(self.registry.take_changed());
        self.busy += clock::now() - begun;
        applied.effects
    }

    fn join(&mut self, room: u64) -> (SessionId, Command) {
        self.clients += 1;
        let connection = self.clients;
        let session = SessionId { instance: INSTANCE, incarnation: INCARNATION, connection };
        // Multiplying by an odd number scatters the addresses and keeps them distinct.
        let host = (connection as u32).wrapping_mul(0x9e_3779) & 0xff_ffff;
        let ip = match self.payload {
            Payload::Plain => IpAddr::V4(Ipv4Addr::from_bits(11 << 24 | host)),
            Payload::Largest => {
                IpAddr::V6(Ipv6Addr::from_bits(0x2a00 << 112 | u128::from(host) << 80 | 1))
            }
        };
        let socket = |port| Socket::parse(&SocketAddr::new(ip, port).to_string()).expect("valid");
        let mut name = format!("room-{:08x}", (room as u32).wrapping_mul(0x9e37_79b1));
        let mut profile = Profile { has_ice: true, ..Profile::default() };
        if self.payload == Payload::Largest {
            name = format!("{name:_<width$}", width = limits::CHAIN_NAME_BYTES_MAX);
            profile = Profile {
                name: "n".repeat(limits::PROFILE_NAME_BYTES_MAX),
                key: "k".repeat(limits::PROFILE_KEY_BYTES_MAX),
                data: "d".repeat(limits::PROFILE_DATA_BYTES_MAX),
                head_alt: vec![socket(3000); limits::ALTERNATIVES_MAX],
                tail_alt: vec![socket(4000); limits::ALTERNATIVES_MAX],
                has_ice: true,
            };
        }
        let mut secret = [0; 32];
        secret[..8].copy_from_slice(&scramble(connection).to_be_bytes());
        let request = SignIn {
            session,
            source: Source::of(ip),
            chain: ChainName(name.into()),
            token: None,
            needs_terms: false,
            head: HeadAddr(socket(1000)),
            tail: TailAddr(socket(2000)),
            secret: SecretHash(secret),
            seq: 1,
            profile,
        };
        if !self.has_keys {
            return (session, Command::SignIn(Box::new(request)));
        }
        let keys = BoundKeys::new(secret, scramble(connection), true);
        (session, Command::SignInWithKeys(Box::new(IdentifiedSignIn::new(request, keys))))
    }
}

/// Stands in for random numbers, so that every run is the same. It is SplitMix64's finaliser.
fn scramble(number: u64) -> u64 {
    let bits = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
