//! Clients of both protocols join at any of three instances, while the instances are killed in
//! turn. For more joins, run `EMNETCHAIN_JOINS=10000 cargo test --test protocol joins:: --
//! --nocapture`.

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

use emnetchain_common::base::clock;
use serde_json::{Value, json};

use crate::support::{
    Member, Service, TestRng,
    cluster::Cluster,
    crowd::{Crowd, UNHURRIED},
    eventually,
    history::History,
    identity::identified,
    links::Links,
    site::{Door, Lost, Place},
};

/// The default number of joins.
const JOINS: usize = 300;

const KILL_EVERY: Duration = Duration::from_secs(2);

/// The minimum number of kills, even if the clients finish sooner.
const KILLS_MIN: usize = 3;

/// How many clients join each chain concurrently. The newest client waits for the next to join.
const WORKERS: usize = 6;

/// How many clients reconnect concurrently in the final check.
const COMING_BACK: usize = 12;

/// The connect timeout and the read timeout, after which a client tries another instance. The read
/// timeout is longer than an election.
const PATIENCE: (Duration, Duration) = (Duration::from_millis(300), Duration::from_millis(1500));

/// The delay before a retry.
const PAUSE: Duration = Duration::from_millis(20);

/// The running instances. Each connection goes to a random instance.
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

/// Makes the other threads stop when the thread that holds this guard panics.
struct Alarm<'a>(&'a Instances);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.abandon();
        }
    }
}

/// The protocol of a chain's clients.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    PlainJson,
    Protocol2,
}

/// One chain of the default room, and the responses that its clients have received.
struct Chain<'a> {
    kind: Kind,
    door: &'a Instances,
    history: &'a History,
    links: Mutex<Links>,
    /// The clients that speak protocol 2, with their last `seq`.
    talkers: Mutex<BTreeMap<Member, u64>>,
    /// The number of worker threads that are still joining clients.
    active: AtomicUsize,
}

impl<'a> Chain<'a> {
    fn new(kind: Kind, door: &'a Instances, history: &'a History) -> Self {
        let (links, talkers, active) = (Mutex::default(), Mutex::default(), AtomicUsize::new(0));
        Self { kind, door, history, links, talkers, active }
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Joins by protocol 2, and retries until the client knows both neighbours. The last client
    /// waits only for its older neighbour.
    fn join(&self, member: Member, is_last: bool) {
        self.history.announce(member);
        while self.talk(member, is_last).is_err() {}
        if !is_last {
            self.history.settle(member);
        }
    }

    /// Sends CONNECT to a random instance, and reads until the client knows its neighbours. Returns
    /// whether the service already knew the client.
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
            "secret": format!("{client:022}"), "seq": seq,
        });
        self.links().connects(client, seq, sockets.clone());
        (&stream).write_all(identified(&connect).as_bytes()).map_err(|e| lost(&e))?;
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

    /// Joins clients one after the other, until `enough` is set.
    fn work(&self, crowd: &Crowd<'_>, joined: &AtomicUsize, enough: &AtomicBool) {
        let _alarm = Alarm(self.door);
        while !enough.load(Ordering::SeqCst) {
            if self.kind == Kind::PlainJson {
                crowd.join();
            } else {
                self.join(crowd.newcomer(), false);
            }
            joined.fetch_add(1, Ordering::SeqCst);
        }
        self.active.fetch_sub(1, Ordering::SeqCst);
    }

    /// Checks that each client keeps its neighbours on reconnecting, and all form one path.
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
fn joins_form_one_consistent_chain_while_instances_are_killed() {
    let mut chance = TestRng::new();
    let mut cluster = Cluster::start(&UNHURRIED);
    let door = Instances::new(&cluster, chance.fork());
    let histories = [History::default(), History::default()];
    // The crowd assigns the socket addresses of all clients, and runs the plain JSON clients.
    let crowd = Crowd::new(&door, &histories[0]);
    let chains = [
        Chain::new(Kind::PlainJson, &door, &histories[0]),
        Chain::new(Kind::Protocol2, &door, &histories[1]),
    ];
    let (joined, enough) = (AtomicUsize::new(0), AtomicBool::new(false));
    let (began, mut kills) = (clock::now(), 0);
    // The plain JSON tip stays connected until the final check is over.
    let mut tip = None;
    thread::scope(|scope| {
        let _alarm = Alarm(&door);
        for chain in &chains {
            chain.active.store(WORKERS, Ordering::SeqCst);
            for _ in 0..WORKERS {
                let (crowd, joined, enough) = (&crowd, &joined, &enough);
                scope.spawn(move || chain.work(crowd, joined, enough));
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
            // Only the newest client is still waiting, because it has no successor yet.
            eventually("all others are told", || {
                (chain.active.load(Ordering::SeqCst) <= 1).then_some(())
            });
            match chain.kind {
                Kind::PlainJson => tip = Some(crowd.last()),
                Kind::Protocol2 => chain.join(crowd.newcomer(), true),
            }
        }
    });
    let seconds = (clock::now() - began).as_secs_f64();
    let joined = joined.into_inner();
    println!("{joined} joins and {kills} kills in {seconds:.0} s");
    chains.iter().for_each(|chain| chain.assert_all_is_as_told(&crowd));
    drop(tip);
    cluster.assert_equal_registries();
}
