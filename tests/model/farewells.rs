//! A model of farewells: a second implementation of rule 46. It keeps every message of every
//! farewell, and checks that a client is told of each, unless a newer forgotten message stands for
//! it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, and names its seed")]

use std::collections::BTreeMap;

use emnetchain_common::base::{
    farewell::HeldMessage,
    ids::{
        ChainName, HeadAddr, Incarnation, InstanceId, SessionId, Socket, Source, TailAddr,
        Timestamp,
    },
};
use emnetchain_fuzz::memory::allocated;
use emnetchain_service::registry::{
    Command, Farewell, Profile, Proposal, Registry, Rules, SecretHash, Serial, SignIn,
};

use crate::{TestRng, memory::budget};

/// The clock starts late, so that every message has a date.
const START_MS: u64 = 100_000;

/// A message in a farewell, and the clients that the room had then.
struct Named {
    message: HeldMessage,
    sent_at: u64,
    clients: Vec<u64>,
}

#[derive(Default)]
struct World {
    registry: Registry,
    now: u64,
    connections: u64,
    /// The session of each client, by its id.
    clients: BTreeMap<u64, SessionId>,
    named: Vec<Named>,
}

fn room() -> ChainName {
    ChainName("room".into())
}

impl World {
    fn new(rules: Rules) -> Self {
        let mut world = Self { now: START_MS, ..Self::default() };
        world.apply(Command::UpgradeRules { rules });
        world.apply(Command::Start { instance: InstanceId(1), incarnation: Incarnation(1) });
        world
    }

    fn apply(&mut self, command: Command) {
        let (at, commands) = (Timestamp(self.now), vec![command]);
        self.registry.apply(&Proposal { at, batch: None, commands });
        self.registry.check().unwrap();
    }

    fn join(&mut self) {
        self.connections += 1;
        let (instance, incarnation, number) = (InstanceId(1), Incarnation(1), self.connections);
        let session = SessionId { instance, incarnation, connection: number };
        let socket = |port| Socket::parse(&format!("10.0.0.1:{}", 2 * number + port)).unwrap();
        let mut secret = [0; 32];
        secret[..8].copy_from_slice(&number.to_le_bytes());
        self.apply(Command::SignIn(Box::new(SignIn {
            session,
            source: Source::of([10, 0, 0, 1].into()),
            chain: room(),
            token: None,
            needs_terms: false,
            head: HeadAddr(socket(0)),
            tail: TailAddr(socket(1)),
            secret: SecretHash(secret),
            seq: 1,
            profile: Profile::default(),
        })));
        let (_, newest) = self.registry.chain_members(&room(), Serial(0)).last().unwrap();
        self.clients.insert(newest.client.0, session);
    }

    fn say_farewell(&mut self, client: u64, held: Vec<HeldMessage>) {
        if self.clients.len() > 1 {
            let clients = Vec::from_iter(self.clients.keys().copied());
            let sent_at = |it: &HeldMessage| self.now - it.age_ms;
            let named =
                |it: &_| Named { message: *it, sent_at: sent_at(it), clients: clients.clone() };
            self.named.extend(held.iter().map(named));
        }
        self.apply(Command::Farewell(Box::new(Farewell { session: self.clients[&client], held })));
    }

    fn leave(&mut self, client: u64) {
        let session = self.clients.remove(&client).unwrap();
        self.apply(Command::Leave { session });
        if self.clients.is_empty() {
            self.named.clear();
        }
    }

    /// Returns how many messages a forgotten message has had to stand for.
    fn check(&self) -> usize {
        let Some(farewells) = self.registry.farewells_of(&room()) else {
            assert!(self.named.is_empty());
            return 0;
        };
        assert!(!self.named.is_empty() && farewells.messages.len() <= 16);
        let mut covered = 0;
        for (_, account) in self.registry.chain_members(&room(), Serial(0)) {
            let id = account.client.0;
            let (held, forgotten) = self.registry.farewells_for(account, Timestamp(self.now));
            let is_for = |it: &HeldMessage| it.sender != id && it.to.is_none_or(|to| to == id);
            let named = || self.named.iter().filter(|it| it.clients.contains(&id));
            for Named { message, sent_at, .. } in named().filter(|it| is_for(&it.message)) {
                let is_as_new = |it: &HeldMessage| *sent_at <= self.now - it.age_ms;
                let is_listed = |it: &HeldMessage| {
                    it.has_same_route(message) && message.count <= it.count && is_as_new(it)
                };
                if !held.iter().any(is_listed) {
                    assert!(forgotten.as_ref().is_some_and(is_as_new), "n{id} lacks {message:?}");
                    covered += 1;
                }
            }
            for it in &held {
                assert!(is_for(it) && named().any(|named| named.message.has_same_route(it)));
            }
        }
        covered
    }
}

#[test]
fn a_client_is_told_of_every_message_in_a_farewell_since_its_join() {
    let mut covered = 0;
    for seed in 0..200 {
        let (mut world, mut random) = (World::new(Rules::V15), TestRng::from_seed(seed));
        let logs = random.pick(&[3, 40]);
        for _ in 0..40 {
            world.now += random.between(0, 300);
            let clients = Vec::from_iter(world.clients.keys().copied());
            if clients.is_empty() || random.percent(40) {
                world.join();
                continue;
            }
            let mut message = || {
                let (log, count) = (random.between(1, logs), random.between(1, 9));
                // Every holder gives a message the same date, and a log's dates rise.
                let age_ms = world.now - (START_MS - 9000 + 97 * log + 400 * count);
                let to = random.percent(30).then(|| random.pick(&clients));
                HeldMessage { log, sender: log % 8, to, count, age_ms }
            };
            let mut held = Vec::from_iter((0..17).map(|_| message()));
            held.truncate(random.pick(&[0, 1, 3, 17]));
            let client = random.pick(&clients);
            world.say_farewell(client, held);
            if random.percent(70) {
                world.leave(client);
            }
            covered += world.check();
        }
    }
    assert!(covered > 0, "no list has overflowed");
}

#[test]
fn earlier_rules_ignore_a_farewell() {
    let mut world = World::new(Rules::V14);
    world.join();
    world.join();
    let (before, client) = (world.registry.clone(), *world.clients.keys().next().unwrap());
    let message = HeldMessage { log: 1, sender: client, to: None, count: 1, age_ms: 0 };
    world.say_farewell(client, vec![message]);
    assert_eq!(world.registry, before);
}

/// The budget has 20 % for the allocator's overhead.
#[test]
fn a_full_list_fits_its_documented_budget() {
    let mut world = World::new(Rules::V15);
    world.join();
    world.join();
    let session = *world.clients.values().next().unwrap();
    let message = |log| HeldMessage { log, sender: 1, to: None, count: 1, age_ms: 0 };
    let held = Vec::from_iter((0..17).map(message));
    world.apply(Command::Farewell(Box::new(Farewell { session, held })));
    let before = allocated();
    let copy = Box::new(world.registry.farewells_of(&room()).unwrap().clone());
    let (record, index_entry) = (u64::try_from(allocated() - before).unwrap(), 250);
    assert!(copy.forgotten.is_some() && (record + index_entry) * 6 / 5 <= budget("farewells"));
}
