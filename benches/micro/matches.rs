//! Compares a quick match with a join of a named room, in the registry alone. Both registries have
//! the same rooms, of two members each.

#[path = "../support/report.rs"]
#[expect(dead_code, reason = "other benchmarks use all of it")]
mod report;

use std::{hint::black_box, net::Ipv4Addr, time::Duration};

use emnetchain_common::base::{
    clock,
    ids::{
        ChainName, HeadAddr, Incarnation, InstanceId, SessionId, Socket, Source, TailAddr,
        Timestamp,
    },
    limits::ENTRY_COMMANDS_MAX,
};
use emnetchain_service::{
    registry::{Command, Policy, Profile, Proposal, Registry, Rules, SignIn},
    server::hash_of,
    storage::RunningDigest,
};
use report::{Table, median, whole};

/// The joins of one sample, and the samples of each job. The two registries take turns.
const SAMPLE: u32 = 100;
const SAMPLES: u32 = 200;

struct Bench {
    registry: Registry,
    digest: RunningDigest,
    is_pool: bool,
}

fn session(player: u32) -> SessionId {
    SessionId { instance: InstanceId(1), incarnation: Incarnation(0), connection: player.into() }
}

impl Bench {
    fn new(is_pool: bool, rooms: u32) -> Self {
        let registry = Registry::default();
        let mut bench = Self { digest: RunningDigest::of(registry.dataset()), registry, is_pool };
        let policy = Policy { clients_per_source_max: u64::MAX / 8, ..Policy::default() };
        bench.apply(vec![
            Command::UpgradeRules { rules: Rules::NEWEST },
            Command::SetPolicy(policy),
        ]);
        bench.join(0..2 * rooms, 2 * rooms);
        bench
    }

    /// Players 2n and 2n + 1 share a room. Afterwards there must be this many `clients`.
    fn join(&mut self, players: impl Iterator<Item = u32>, clients: u32) -> Duration {
        let request = |player: u32| {
            let ip = Ipv4Addr::from_bits(10 << 24 | player);
            let socket = |port| Socket::parse(&format!("{ip}:{port}")).expect("a socket");
            let name = if self.is_pool { "duel~2~".into() } else { format!("duel-{}", player / 2) };
            let chain = ChainName(name.into());
            Command::SignIn(Box::new(SignIn {
                session: session(player),
                source: Source::of(Ipv4Addr::LOCALHOST.into()),
                secret: hash_of(&chain, &player.to_string()),
                chain,
                token: None,
                needs_terms: false,
                head: HeadAddr(socket(1)),
                tail: TailAddr(socket(2)),
                seq: 1,
                profile: Profile::default(),
            }))
        };
        let took = self.apply(players.map(request).collect());
        let totals = self.registry.totals();
        assert_eq!((totals.clients, totals.chains), (clients.into(), u64::from(clients) / 2));
        took
    }

    /// Applies the commands in full log entries, and updates the digest as the storage layer does.
    fn apply(&mut self, commands: Vec<Command>) -> Duration {
        let mut took = Duration::ZERO;
        for commands in commands.chunks(ENTRY_COMMANDS_MAX) {
            let proposal = Proposal { at: Timestamp(1), batch: None, commands: commands.to_vec() };
            let began = clock::now();
            black_box(self.registry.apply(&proposal));
            self.digest.follow(&self.registry.take_changed(), self.registry.dataset());
            took += clock::now() - began;
        }
        took
    }

    /// Returns the nanoseconds that each of these players takes to join again.
    fn rejoin(&mut self, players: impl Iterator<Item = u32> + Clone, rooms: u32) -> f64 {
        self.apply(players.clone().map(|it| Command::Leave { session: session(it) }).collect());
        self.join(players, 2 * rooms).as_nanos() as f64 / f64::from(SAMPLE)
    }
}

fn main() {
    let mut table = Table::new(&["rooms", "job", "ns a join", "ns a match", "ratio"]);
    for rooms in [100, 100_000] {
        let mut benches = [false, true].map(|is_pool| Bench::new(is_pool, rooms));
        for (job, step) in [("fill a free seat", 2), ("open and fill a room", 1)] {
            let samples = Vec::from_iter((0..SAMPLES).map(|sample| {
                let first = sample * 2 * SAMPLE % (2 * rooms);
                let players = (first..).step_by(step).take(SAMPLE as usize);
                benches.each_mut().map(|bench| bench.rejoin(players.clone(), rooms))
            }));
            let [join, matched] =
                [0, 1].map(|at| median(samples.iter().map(|it| it[at]).collect()));
            let ratio = format!("{:.2}", matched / join);
            table.row(vec![whole(rooms.into()), job.into(), whole(join), whole(matched), ratio]);
        }
    }
    table.print();
}
