//! Clients of both protocols that join at any of three instances, while these are killed one after
//! the other. `EMNETCHAIN_JOINS=10000 cargo test --test protocol joins:: -- --nocapture` has that
//! many join.

#![allow(clippy::print_stdout, reason = "measurements are for people")]

use std::{
    collections::BTreeMap,
    fmt::Display,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use emnetchain::clock;
use serde_json::{Value, json};

use crate::support::{
    Member, Service, TestRng,
    cluster::Cluster,
    crowd::{Crowd, UNHURRIED},
    eventually,
    history::History,
    links::Links,
    site::{Door, Lost, Place},
};

/// Joins in a test of every day.
const JOINS: usize = 300;

/// An instance is killed as often as this.
const KILL_EVERY: Duration = Duration::from_secs(2);

/// Instances that are killed at least, however quick the clients are.
const KILLS_MIN: usize = 3;

/// Clients that join at one time, in each chain. The newest one waits for the next.
const WORKERS: usize = 6;

/// Clients that come back at one time when all is over.
const COMING_BACK: usize = 12;

/// How long a connection may take, and a word before a client tries another instance: more than an
/// election takes.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(300), Duration::from_millis(1500));

/// The pause before a client tries again.
const PAUSE: Duration = Duration::from_millis(20);

/// The instances that run. Clients go to any of them.
#[derive(Debug)]
struct Instances {
    places: Mutex<BTreeMap<usize, Place>>,
    chance: Mutex<TestRng>,
    is_abandoned: AtomicBool,
}

impl Instances {
    fn new(cluster: &Cluster, chance: TestRng) -> Self {
        let (places, chance) = (Mutex::default(), Mutex::new(chance));
        let instances = Self { places, chance, is_abandoned: AtomicBool::new(false) };
        cluster.ids().for_each(|id| instances.is_up(id, cluster.at(id)));
        instances
    }

    fn is_up(&self, id: usize, service: &Service) {
        let place = Place { life: 0, chain: service.chain(), repair: service.repair() };
        self.places.lock().unwrap().insert(id, place);
    }

    fn goes_down(&self, id: usize) {
        self.places.lock().unwrap().remove(&id);
    }

    fn assert_wanted(&self, what: &str) {
        assert!(!self.is_abandoned.load(Ordering::SeqCst), "the test has failed: {what}");
    }
}

impl Door for Instances {
    fn find(&self) -> Place {
        let places: Vec<Place> = self.places.lock().unwrap().values().copied().collect();
        self.chance.lock().unwrap().pick(&places)
    }

    fn lost(&self, _: Place, what: &str) -> Lost {
        self.assert_wanted(what);
        thread::sleep(PAUSE);
        Lost
    }

    fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::SeqCst);
    }

    fn may_deliver_late(&self) -> bool {
        true
    }

    fn patience(&self) -> (Duration, Duration) {
        PATIENCE
    }
}

/// Has all others give up when one panics.
struct Alarm<'a>(&'a Instances);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.abandon();
        }
    }
}

/// One chain, and what its clients were told.
struct Chain<'a> {
    name: &'static str,
    door: &'a Instances,
    history: &'a History,
    links: Mutex<Links>,
    /// The clients that speak protocol 2, with their last `seq`.
    talkers: Mutex<BTreeMap<Member, u64>>,
    /// Clients that are about to join.
    active: AtomicUsize,
}

impl<'a> Chain<'a> {
    fn new(name: &'static str, door: &'a Instances, history: &'a History) -> Self {
        let (links, talkers, active) = (Mutex::default(), Mutex::default(), AtomicUsize::new(0));
        Self { name, door, history, links, talkers, active }
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client joins by protocol 2, and comes back until it knows its neighbours; the last one
    /// has none behind it.
    fn join(&self, member: Member, is_last: bool) {
        self.history.announce(member);
        while self.talk(member, is_last).is_err() {}
        if !is_last {
            self.history.settle(member);
        }
    }

    /// Says CONNECT at any instance, and listens until it knows what it wants to. Returns whether
    /// the client was known.
    fn talk(&self, member: Member, is_last: bool) -> Result<bool, Lost> {
        let place = self.door.find();
        let lost = |why: &dyn Display| self.door.lost(place, &format!("{member:?}: {why}"));
        let (connecting, waiting) = self.door.patience();
        let stream = TcpStream::connect_timeout(&place.chain, connecting).map_err(|e| lost(&e))?;
        stream.set_read_timeout(Some(waiting)).unwrap();
        let seq = {
            let mut talkers = self.talkers.lock().unwrap();
            let seq = talkers.entry(member).or_default();
            *seq += 1;
            *seq
        };
        let (client, sockets) = (usize::from(member.0), [member.tail(), member.head()]);
        let connect = json!({
            "msg": "CONNECT", "head": sockets[1], "tail": sockets[0], "v": 2,
            "secret": format!("{client:022}"), "seq": seq, "chain": self.name,
        });
        self.links().connects(client, seq, sockets.clone());
        (&stream).write_all(format!("{connect}\n").as_bytes()).map_err(|e| lost(&e))?;
        let (mut is_known, mut is_first) = (false, false);
        let mut knows = [false, is_last];
        for line in BufReader::new(&stream).lines() {
            let line = line.map_err(|error| lost(&error))?;
            let message: Value = serde_json::from_str(&line).map_err(|error| lost(&error))?;
            let judged = self.links().hears(client, seq, &message);
            judged.unwrap_or_else(|wrong| panic!("{wrong}"));
            let part = usize::from(message["part"] == "head");
            match message["msg"].as_str() {
                Some("WELCOME") => is_known = message["resumed"] == true,
                Some("CONNECT") => {
                    let ip = message["ip"].as_str().expect("a socket");
                    self.history.told(&sockets[part], ip, &connect.to_string());
                    knows[part] = true;
                }
                Some("NONE") if part == 0 => {
                    is_first = message["why"] == "first";
                    knows[part] = is_first;
                }
                _ => {}
            }
            if knows == [true; 2] {
                if is_first {
                    self.history.record_first(member);
                }
                return Ok(is_known);
            }
        }
        Err(lost(&"closed"))
    }

    /// Has clients join one after the other, until it is enough.
    fn work(
        &self,
        crowd: &Crowd<'_>,
        chance: &mut TestRng,
        joined: &AtomicUsize,
        enough: &AtomicBool,
    ) {
        let _alarm = Alarm(self.door);
        while !enough.load(Ordering::SeqCst) {
            // Legacy clients are in the chain without a name.
            if self.name.is_empty() && chance.percent(50) {
                crowd.join();
            } else {
                self.join(crowd.newcomer(), false);
            }
            joined.fetch_add(1, Ordering::SeqCst);
        }
        self.active.fetch_sub(1, Ordering::SeqCst);
    }

    /// All come back, at any instance, and are told the same; they are one path.
    fn assert_all_is_as_told(&self, crowd: &Crowd<'_>) {
        let members = self.history.settled();
        let come_back = |member: Member| {
            if !self.talkers.lock().unwrap().contains_key(&member) {
                return crowd.come_back(member);
            }
            let is_known = std::iter::repeat_with(|| self.talk(member, false)).find_map(Result::ok);
            assert_eq!(is_known, Some(true), "{member:?} was forgotten");
        };
        thread::scope(|scope| {
            for share in members.chunks(members.len().div_ceil(COMING_BACK)) {
                scope.spawn(move || {
                    let _alarm = Alarm(self.door);
                    share.iter().copied().for_each(come_back);
                });
            }
        });
        self.history.assert_one_path(members.len() + 1);
    }
}

fn wanted() -> usize {
    std::env::var("EMNETCHAIN_JOINS").map_or(JOINS, |text| text.parse().expect("a number"))
}

#[test]
#[ignore = "long"]
fn joins_while_instances_are_killed() {
    let mut chance = TestRng::new();
    let mut cluster = Cluster::start(&UNHURRIED);
    let door = Instances::new(&cluster, chance.fork());
    let histories = [History::default(), History::default()];
    // It deals out the sockets of all, and has the legacy clients.
    let crowd = Crowd::new(&door, &histories[0]);
    let chains = [Chain::new("", &door, &histories[0]), Chain::new("blue", &door, &histories[1])];
    let (joined, enough) = (AtomicUsize::new(0), AtomicBool::new(false));
    let (began, mut kills) = (clock::now(), 0);
    thread::scope(|scope| {
        let _alarm = Alarm(&door);
        for chain in &chains {
            chain.active.store(WORKERS, Ordering::SeqCst);
            for mut chance in std::iter::repeat_with(|| chance.fork()).take(WORKERS) {
                let (crowd, joined, enough) = (&crowd, &joined, &enough);
                scope.spawn(move || chain.work(crowd, &mut chance, joined, enough));
            }
        }
        while joined.load(Ordering::SeqCst) < wanted() || kills < KILLS_MIN {
            door.assert_wanted("a client is told something wrong");
            let next = began + KILL_EVERY * u32::try_from(kills + 1).expect("few");
            thread::sleep(next.saturating_duration_since(clock::now()));
            let id = 1 + chance.below(3);
            door.goes_down(id);
            cluster.kill(id);
            cluster.start_these(&[id]);
            door.is_up(id, cluster.at(id));
            cluster.wait_ready();
            kills += 1;
        }
        enough.store(true, Ordering::SeqCst);
        for chain in &chains {
            // Only the newest client still waits, for one more to come.
            eventually("all others are told", || {
                (chain.active.load(Ordering::SeqCst) <= 1).then_some(())
            });
            chain.join(crowd.newcomer(), true);
        }
    });
    let seconds = (clock::now() - began).as_secs_f64();
    let joined = joined.into_inner();
    println!("{joined} joins and {kills} kills in {seconds:.0} s");
    chains.iter().for_each(|chain| chain.assert_all_is_as_told(&crowd));
    cluster.assert_equal_registries();
}
