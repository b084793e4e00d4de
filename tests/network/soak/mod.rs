//! Everything together: three instances with TLS and tokens; legacy clients, native nodes and pages
//! behind NATs; a watcher; a crowd of members; and a game. The cluster begins as the last release,
//! is upgraded, suffers random faults together with the nodes, and is restored from a backup.
//!
//! `make search` runs the long form. `EMNETCHAIN_TEST_SEED` repeats the faults, not the timing.

mod bystanders;
mod game;
mod gauges;
mod nat;
mod partial;
mod room;
mod service;
mod watcher;

use std::{
    collections::BTreeMap,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

use self::{
    bystanders::Bystanders,
    game::{Game, PLAYERS, PlayerFault},
    gauges::Gauges,
    nat::BehindNat,
    partial::PartialFault,
    room::{MEMBERS, MemberFault, Room},
    service::{LONG_LIVED, ServiceFault},
    watcher::Watcher,
};
use crate::{
    crowds::members::crowd_program,
    faults::name::Name,
    hosted::{Hosted, INSTANCES},
    is_soak,
    soak_oracle::check_lives,
    support::{
        Member, TestRng, crowd::Crowd, eventually, history::History, net::Access,
        python::wheel_python,
    },
    web::browser::build_package,
};

/// The ranges of a fault's start within a round, and of its length. Even after two faults in a row,
/// a member has been absent for less than the 30 s for which it is owed messages.
const BEGIN_MS: [u64; 2] = [0, 3000];
const LENGTH_MS: [u64; 2] = [300, 7000];

/// The site of all legacy clients.
const LEGACY_SITE: u8 = 8;

/// How many new responses the legacy clients must get between two rounds.
const LEGACY_ANSWERS: u64 = 10;

/// How often each member broadcasts, and a legacy client asks for its neighbours again.
const TICK: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Service(ServiceFault),
    Member(usize, MemberFault),
    Player(usize, PlayerFault),
}

struct Soak<'a> {
    hosted: Hosted,
    room: &'a Room<'a>,
    crowd: &'a Crowd<'a>,
    /// The legacy client that has yet to get a successor.
    tip: Option<Member>,
    bystanders: Bystanders,
    /// The watcher and the game start after the upgrade, because they may need its features.
    watcher: Option<Watcher>,
    game: Option<Game>,
    chance: TestRng,
    began: Instant,
    counts: BTreeMap<String, usize>,
}

impl Soak<'_> {
    /// Runs the upgrade, the faults and the restore. Returns the gauges that have grown.
    fn run(&mut self, ca: &Path, length: Duration, faults_min: usize) -> Vec<String> {
        self.settle();
        for id in INSTANCES {
            self.set(Fault::Service(ServiceFault::Upgrade(id)), true);
            self.set(Fault::Service(ServiceFault::Upgrade(id)), false);
            self.settle();
        }
        self.hosted.raise_rules();
        self.watcher = Some(Watcher::start(&mut self.hosted));
        self.game = Some(Game::start(&mut self.hosted, ca));
        self.settle();

        let mut gauges = Gauges::default();
        while clock::now() < self.began + length || self.faults() < faults_min {
            for fault in ServiceFault::one_of_each(&mut self.chance) {
                self.round(fault);
                self.read(&mut gauges);
            }
            for fault in self.chance.shuffled(&PartialFault::ALL) {
                self.round(ServiceFault::Partial(fault, service::leader(&self.hosted)));
                self.read(&mut gauges);
            }
        }

        let grown = gauges.report();
        self.bystanders.expect_connections(&self.hosted);

        // A restore ends all memberships, so departures are expected from here on.
        self.watcher.iter_mut().for_each(|it| it.excuse(self.room.names()));
        self.game.iter_mut().for_each(|it| it.is_restored = true);
        let sessions_before = self.bystanders.sessions();
        self.hosted.restore_from_backup();
        self.count("Restore");
        self.bystanders.expect_restore(sessions_before);
        self.watcher.iter_mut().for_each(Watcher::expect_restore);
        self.settle();
        self.round(ServiceFault::Kill(LONG_LIVED));
        self.expect_exact_members();
        self.game.iter_mut().for_each(Game::print_totals);
        eprintln!("{} faults in {:.0?}: {:?}", self.faults(), self.elapsed(), self.counts);
        grown
    }

    fn read(&self, gauges: &mut Gauges) {
        gauges.read_instance(&self.hosted, LONG_LIVED);
        gauges.read_process("a node", self.room.long_lived_pid());
        self.game.iter().for_each(|it| gauges.read_process("a player", it.first_pid()));
    }

    /// Overlaps a fault of the service with faults of two members and a player, and waits until all
    /// is well again.
    fn round(&mut self, service: ServiceFault) {
        let slots = self.chance.shuffled(&Vec::from_iter(0..MEMBERS.len()));
        let members = [slots[0], slots[1]].map(|slot| (slot, Room::draw(slot, &mut self.chance)));
        // If a member is missing or the chain is broken, a leaving member's flush may rightly fail.
        // So wait until the room has recovered from the previous round.
        if members.iter().any(|(_, fault)| *fault == MemberFault::Leave) {
            self.expect_exact_members();
            self.room.wait_until_chain_is_whole();
        }
        let victims = members.map(|(slot, _)| self.room.name(slot));
        self.watcher.iter_mut().for_each(|it| it.excuse(victims.clone()));

        let mut steps = Vec::new();
        let mut service_end = 0;
        let members = members.map(|(slot, fault)| Fault::Member(slot, fault));
        let player = Fault::Player(
            self.chance.pick(&Vec::from_iter(0..PLAYERS.len())),
            self.chance.pick(&[PlayerFault::Pause, PlayerFault::Unplug]),
        );
        for fault in [Fault::Service(service), player].into_iter().chain(members) {
            let [begin, length] = [BEGIN_MS, LENGTH_MS].map(|it| self.chance.between(it[0], it[1]));
            let (begin, end) = match fault {
                Fault::Service(_) => {
                    service_end = begin + length + 1;
                    (begin + 1, service_end)
                }
                Fault::Member(_, MemberFault::Leave) => (0, length),
                // End after the service's fault, because this thread blocks until the page rejoins.
                Fault::Member(_, MemberFault::Reload | MemberFault::Close) => {
                    (begin + 1, service_end.max(begin + length) + 1)
                }
                Fault::Member(..) | Fault::Player(..) => (begin + 1, begin + length),
            };
            steps.extend([(begin, fault, true), (end, fault, false)]);
        }
        steps.sort_by_key(|(at, ..)| *at);
        let start = clock::now();
        for (at, fault, is_on) in steps {
            let due = start + Duration::from_millis(at);
            thread::sleep(due.saturating_duration_since(clock::now()));
            self.set(fault, is_on);
        }
        self.settle();
    }

    fn set(&mut self, fault: Fault, is_on: bool) {
        eprintln!("{:.2?}: {fault:?} {}", self.elapsed(), if is_on { "begins" } else { "ends" });
        match (fault, is_on) {
            (Fault::Service(fault), true) => fault.begin(&mut self.hosted),
            (Fault::Service(fault), false) => {
                fault.end(&mut self.hosted);
                self.count(&format!("{fault:?}"));
            }
            (Fault::Member(slot, fault), true) => self.room.begin(&self.hosted, slot, fault),
            (Fault::Member(slot, fault), false) => {
                self.room.end(&self.hosted, slot, fault);
                self.count(&format!("Member{fault:?}"));
            }
            (Fault::Player(slot, fault), _) => {
                self.game.iter().for_each(|it| it.set(&self.hosted, slot, fault, is_on));
                if !is_on {
                    self.count(&format!("Player{fault:?}"));
                }
            }
        }
    }

    fn settle(&mut self) {
        self.hosted.wait_ready();
        self.room.wait_until_all_hear_all();
        self.room.expect_direct_path_to_page();
        self.game.iter_mut().for_each(Game::expect_all_playing);
        self.bystanders.expect_all_present();
        self.watcher.iter_mut().for_each(|it| it.expect_members(&self.room.names()));
        // Legacy clients work only between faults: their oracle does not model the gather window.
        let (crowd, enough) = (self.crowd, self.crowd.history.count() + LEGACY_ANSWERS);
        let has_enough = || (crowd.history.count() >= enough).then_some(());
        let (tip, _) = self.hosted.net.host(LEGACY_SITE).within(|| {
            crowd.resume_while(self.tip, &mut self.chance.fork(), || {
                eventually("legacy clients are answered", has_enough);
            })
        });
        self.tip = Some(tip);
    }

    fn expect_exact_members(&mut self) {
        self.watcher.iter_mut().for_each(|it| it.expect_only(&self.room.names()));
    }

    fn count(&mut self, fault: &str) {
        *self.counts.entry(fault.split('(').next().unwrap().to_owned()).or_default() += 1;
    }

    fn faults(&self) -> usize {
        self.counts.values().sum()
    }

    fn elapsed(&self) -> Duration {
        clock::now() - self.began
    }
}

/// Stops the background threads when dropped. On a failure, it also prints the members' events.
struct Stopping<'a>(&'a AtomicBool, &'a Crowd<'a>, &'a Room<'a>);

impl Drop for Stopping<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
        if thread::panicking() {
            self.1.door.abandon();
            eprintln!("{}", self.2.story());
        }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, cc, chromium, npm, clang, python3, maturin, the git history"]
fn everything_together_loses_nothing_and_does_not_grow() {
    build_package();
    wheel_python();
    crowd_program();
    let (seconds, faults_min) = if is_soak() { (3600, 500) } else { (0, 20) };
    let (mut chance, (mut hosted, ca)) = (TestRng::new(), service::start());
    hosted.add_client(LEGACY_SITE, Access::Home);
    let browsers = Room::start_browsers(&mut hosted);
    let room = Room::start(&hosted, &browsers, &ca);
    let (name, history) = (Name::new(hosted.net.dns(), chance.fork()), History::default());
    let door = BehindNat { name, public: hosted.net.ip(LEGACY_SITE) };
    let (crowd, mut asking) = (Crowd::new(&door, &history), chance.fork());
    let bystanders = Bystanders::start(&mut hosted, &ca);
    let (began, counts) = (clock::now(), BTreeMap::new());
    let mut soak = Soak {
        hosted,
        room: &room,
        crowd: &crowd,
        tip: None,
        bystanders,
        watcher: None,
        game: None,
        chance,
        began,
        counts,
    };

    let is_over = AtomicBool::new(false);
    let repeat = |work: &mut dyn FnMut()| {
        while !is_over.load(Ordering::SeqCst) {
            work();
            thread::sleep(TICK);
        }
    };
    let grown = thread::scope(|scope| {
        let _stopping = Stopping(&is_over, &crowd, &room);
        scope.spawn(|| repeat(&mut || room.talk()));
        // A thread inherits the network namespace in which it is spawned.
        soak.hosted.net.host(LEGACY_SITE).within(|| {
            scope.spawn(|| {
                repeat(&mut || {
                    let member = history.take_any(&mut asking);
                    member.into_iter().for_each(|member| crowd.come_back(member));
                    history.release(member.as_slice());
                });
            });
        });
        soak.run(&ca, Duration::from_secs(seconds), faults_min)
    });

    room.wait_until_all_hear_all();
    let settled = history.settled();
    // Check the legacy clients in parallel, because there are thousands.
    soak.hosted.net.host(LEGACY_SITE).within(|| {
        thread::scope(|scope| {
            for some in settled.chunks(settled.len().div_ceil(8)) {
                scope.spawn(|| some.iter().for_each(|member| crowd.come_back(*member)));
            }
        });
    });
    history.assert_one_path(settled.len() + 1);
    eprintln!("{} legacy clients, {} repairs", settled.len(), history.repairs());
    let mut lives = room.end_all();
    lives.extend(soak.watcher.take().map(Watcher::into_life));
    check_lives(&lives, soak.elapsed().as_secs() as usize * MEMBERS.len());
    // Only the long form checks for growth, because a short run never gets past its warm-up.
    assert!(!is_soak() || grown.is_empty(), "these grow: {grown:?}");
}
