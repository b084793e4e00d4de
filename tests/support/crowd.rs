//! A concurrent workload of legacy clients, during which the service may be killed at any time. The
//! clients join, resume, repair gaps and repeat old repairs, and retry until they are answered. A
//! missing answer fails the test unless the service was really down.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering},
    thread,
};

use emnetchain_common::base::limits::PROPOSALS_IN_FLIGHT_MAX;

use super::{
    Client, Member, Service, TestRng, eventually,
    history::{Gap, History, Repair},
    reconnect, repaired,
    site::{Door, Lost, Place},
    told,
};

/// Flags that make the service's deadlines too long to pass during a test, even on a busy machine.
pub const UNHURRIED: [&str; 4] = ["--gather", "10min", "--resume-grace", "10min"];

/// The flags that enable the EMNet server.
pub const EMNET: [&str; 2] = ["--emnet-addr", "127.0.0.1:0"];

/// How many clients act at once. A single client would wait for a neighbour for ever.
const WORKERS: usize = 6;

/// How many times a joining client retries if it gets only the answer for its head, before it
/// counts as the first of the chain.
const WITHOUT_TAIL_MAX: usize = 3;

/// How many clients resume concurrently in the final check.
const ASKING_AGAIN: usize = 24;

/// Lengthens the Raft log by about `entries`, without leaving anything in the registry. The service
/// must have been started with [`EMNET`].
pub fn lengthen_log(service: &Service, entries: usize) {
    thread::scope(|scope| {
        // One thread for each proposal that can be in flight, so that each command gets its own
        // entry.
        for _ in 0..PROPOSALS_IN_FLIGHT_MAX {
            scope.spawn(|| {
                let mut client = Client::connect(service.address("EMNet"));
                // Look each id up right after adding it, because lookups of wrong ids are rate
                // limited.
                for _ in 0..entries.div_ceil(2 * PROPOSALS_IN_FLIGHT_MAX) {
                    client.send(r#"{"msg":"ADD_PEER","IP_Peer":"a"}"#);
                    let added: serde_json::Value = serde_json::from_str(&client.object()).unwrap();
                    client.send(format!(r#"{{"msg":"ASK_IP","id":{}}}"#, added["id"]));
                    let found: serde_json::Value = serde_json::from_str(&client.object()).unwrap();
                    assert_eq!(found["IP"], "a");
                }
            });
        }
    });
}

/// The server to which a request goes.
#[derive(Clone, Copy, Debug)]
enum Server {
    Chain,
    Repair,
}

/// One request on its own connection, and the answers to it.
#[derive(Debug)]
pub struct Talk<'a> {
    door: &'a dyn Door,
    place: Place,
    request: String,
    stream: TcpStream,
    read: Vec<u8>,
}

impl<'a> Talk<'a> {
    fn open(door: &'a dyn Door, server: Server, request: String) -> Result<Self, Lost> {
        let place = door.find();
        let address = match server {
            Server::Chain => place.chain,
            Server::Repair => place.repair,
        };
        let (connecting, waiting) = door.patience();
        let open = || {
            let mut stream = TcpStream::connect_timeout(&address, connecting)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(waiting))?;
            stream.write_all(door.to_wire(&request).as_bytes())?;
            Ok::<_, std::io::Error>(stream)
        };
        let stream = open().map_err(|error| door.lost(place, &format!("{request}: {error}")))?;
        Ok(Self { door, place, request, stream, read: Vec::new() })
    }

    /// Reads the next JSON object. Returns `None` if the service closes the connection.
    fn object(&mut self) -> Result<Option<String>, Lost> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'}') {
                let rest = self.read.split_off(end + 1);
                let object = std::mem::replace(&mut self.read, rest);
                let object = String::from_utf8(object).expect("answers are text");
                return Ok(Some(self.door.to_oracle(&object)));
            }
            let mut buffer = [0; 512];
            match self.stream.read(&mut buffer) {
                Ok(0) if self.read.is_empty() => return Ok(None),
                Ok(0) => return Err(self.lost("closed within an answer")),
                Ok(count) => self.read.extend_from_slice(&buffer[..count]),
                Err(error) => return Err(self.lost(&error.to_string())),
            }
        }
    }

    /// Reads all answers until the service closes the connection.
    fn rest(&mut self) -> Result<String, Lost> {
        let mut all = String::new();
        while let Some(object) = self.object()? {
            all.push_str(&object);
        }
        Ok(all)
    }

    fn lost(&self, what: &str) -> Lost {
        self.door.lost(self.place, &format!("{}: {what}", self.request))
    }
}

/// The workload's clients, and the state that their threads share.
#[derive(Debug)]
pub struct Crowd<'a> {
    /// How the clients find the service.
    pub door: &'a dyn Door,
    /// The record of the answers that they got.
    pub history: &'a History,
    next_member: AtomicU16,
    next_repair: AtomicU16,
    connects: AtomicUsize,
    active: AtomicUsize,
    stopping: AtomicBool,
}

/// Stops the workload when dropped, even if the test is panicking.
struct Stopping<'a>(&'a Crowd<'a>);

impl Drop for Stopping<'_> {
    fn drop(&mut self) {
        self.0.stopping.store(true, Ordering::SeqCst);
        if thread::panicking() {
            self.0.door.abandon();
        }
    }
}

impl<'a> Crowd<'a> {
    /// Creates a workload for a chain that is still empty.
    pub fn new(door: &'a dyn Door, history: &'a History) -> Self {
        Self {
            door,
            history,
            next_member: AtomicU16::new(0),
            next_repair: AtomicU16::new(0),
            connects: AtomicUsize::new(0),
            active: AtomicUsize::new(0),
            stopping: AtomicBool::new(false),
        }
    }

    /// Runs the workload while `drive` runs. Afterwards every client has all its answers, except
    /// the tip of the chain, which is returned with its open connection.
    pub fn work_while(&self, rng: &mut TestRng, drive: impl FnOnce()) -> (Member, Talk<'a>) {
        self.resume_while(None, rng, drive)
    }

    /// As [`Self::work_while`], beginning with the tip that an earlier call has returned.
    pub fn resume_while(
        &self,
        mut tip: Option<Member>,
        rng: &mut TestRng,
        drive: impl FnOnce(),
    ) -> (Member, Talk<'a>) {
        self.stopping.store(false, Ordering::SeqCst);
        thread::scope(|scope| {
            // Stop the clients even if the test panics here, or the scope would wait for them for
            // ever.
            let _stopping = Stopping(self);
            self.active.store(WORKERS, Ordering::SeqCst);
            for mut rng in (0..WORKERS).map(|_| rng.fork()).collect::<Vec<_>>() {
                let tip = tip.take();
                scope.spawn(move || {
                    tip.into_iter().for_each(|tip| self.await_neighbours(tip));
                    while !self.stopping.load(Ordering::SeqCst) {
                        self.act(&mut rng);
                    }
                    self.active.fetch_sub(1, Ordering::SeqCst);
                });
            }
            drive();
            self.stopping.store(true, Ordering::SeqCst);
            // Only the newest client may still be waiting, for a later neighbour.
            eventually("all others are told", || {
                (self.active.load(Ordering::SeqCst) <= 1).then_some(())
            });
            self.last()
        })
    }

    /// Returns how many CONNECTs have received all their responses.
    pub fn connects(&self) -> usize {
        self.connects.load(Ordering::SeqCst)
    }

    /// Performs one random action.
    fn act(&self, rng: &mut TestRng) {
        match rng.below(20) {
            0..11 => self.join(),
            11..16 => {
                if let Some(member) = self.history.take_any(rng) {
                    self.come_back(member);
                    self.history.release(&[member]);
                }
            }
            16..18 => {
                if let Some(gap) = self.history.take_gap(rng) {
                    self.close(gap, rng);
                }
            }
            18 => {
                if let Some(repair) = self.history.take_repair(rng) {
                    self.ask_about(&repair);
                    self.history.release(&repair.members);
                }
            }
            _ => self.pair_strangers(rng),
        }
    }

    /// Returns the sockets for a new client.
    pub fn newcomer(&self) -> Member {
        Member(self.next_member.fetch_add(1, Ordering::SeqCst))
    }

    /// A new client joins and waits until it has its neighbours.
    pub fn join(&self) {
        let member = self.newcomer();
        self.history.announce(member);
        self.await_neighbours(member);
    }

    fn await_neighbours(&self, member: Member) {
        let mut without_tail = 0;
        while self.try_join(member, &mut without_tail).is_err() {
            self.doubt(&member.head());
        }
        self.connects.fetch_add(1, Ordering::SeqCst);
        self.history.settle(member);
    }

    /// Sends one CONNECT, and reads the answers. While the earlier neighbour is disconnected, the
    /// answer for the head may come first. If the service dies just then, the client looks like the
    /// first of the chain. `without_tail` counts how often that has happened.
    fn try_join(&self, member: Member, without_tail: &mut usize) -> Result<(), Lost> {
        let mut talk = Talk::open(self.door, Server::Chain, member.connect())?;
        let mut parts = Vec::new();
        while let Some(object) = talk.object()? {
            parts.push(self.hear(member, &object));
        }
        match parts[..] {
            ["tail", "head"] => Ok(()),
            ["head"] if *without_tail == WITHOUT_TAIL_MAX || self.history.may_be_first(member) => {
                self.history.record_first(member);
                Ok(())
            }
            ["head"] => {
                *without_tail += 1;
                Err(talk.lost("told only one part"))
            }
            _ => Err(talk.lost(&format!("closed after {parts:?}"))),
        }
    }

    /// Records an answer of the chain server, and returns its part: "head" or "tail".
    fn hear(&self, member: Member, object: &str) -> &'static str {
        let (part, ip) = ["head", "tail"]
            .into_iter()
            .find_map(|part| Some((part, field(object, &told(part, "\0"))?)))
            .unwrap_or_else(|| panic!("client {} was told {object}", member.0));
        let socket = if part == "head" { member.head() } else { member.tail() };
        self.history.told(&socket, ip, &member.connect());
        part
    }

    /// Repeats the CONNECT of a linked client, and asserts that it gets the same answers again.
    pub fn come_back(&self, member: Member) {
        let expected = self.history.expected(member);
        loop {
            let Ok(mut talk) = Talk::open(self.door, Server::Chain, member.connect()) else {
                self.doubt(&member.head());
                continue;
            };
            match talk.rest() {
                Ok(answer) if answer == expected => {
                    self.connects.fetch_add(1, Ordering::SeqCst);
                    return;
                }
                // The service died midway. The answers up to then must still be correct.
                Ok(answer) if expected.starts_with(&answer) => drop(talk.lost(&answer)),
                Ok(answer) => {
                    let story = self.history.story(&[&member.head(), &member.tail()]);
                    panic!("client {} was told {answer}, not {expected}{story}", member.0)
                }
                Err(Lost) => {}
            }
            self.doubt(&member.head());
        }
    }

    /// Repairs the gap that a departed client has left. Its neighbours share one repair id, as
    /// after a clean exit, or use different ids, as after a crash.
    fn close(&self, gap: Gap, rng: &mut TestRng) {
        let number = self.next_repair.fetch_add(1, Ordering::SeqCst);
        let ids = match rng.below(3) {
            0 => [format!("a{number}"), format!("b{number}")],
            _ => [format!("c{number}"), format!("c{number}")],
        };
        let [one, other] = ids;
        let mut requests = [(one, gap.before.head()), (other, gap.after.tail())];
        if rng.below(2) == 0 {
            requests.reverse();
        }
        self.repair(Repair { requests, members: vec![gap.before, gap.after] });
    }

    /// Pairs two unknown sockets by a common repair id.
    fn pair_strangers(&self, rng: &mut TestRng) {
        let number = self.next_repair.fetch_add(1, Ordering::SeqCst);
        let id = format!("s{}", rng.next());
        let requests = [0, 2].map(|port| {
            let socket = format!("127.0.0.2:{}", 1024 + 4 * (number % 16_000) + port);
            self.history.announce_stranger(&socket);
            (id.clone(), socket)
        });
        self.repair(Repair { requests, members: Vec::new() });
    }

    /// Sends the RECONNECTs of both sides, and retries until both are answered.
    fn repair(&self, repair: Repair) {
        let mut waiting: Vec<&(String, String)> = repair.requests.iter().collect();
        while !waiting.is_empty() {
            let talks = self.ask_together(&waiting);
            let sockets = waiting.iter().map(|(_, socket)| socket);
            sockets.filter(|_| talks.is_err()).for_each(|socket| self.doubt(socket));
            let Ok(talks) = talks else { continue };
            // Both sides wait at the same time, as two real clients do. While one instance of three
            // is down, five attempts in nine fail, so a repair can need many attempts. Waiting in
            // turn would double the time of each attempt, and exceed a test's patience by chance.
            waiting = thread::scope(|scope| {
                let sides = waiting.into_iter().zip(talks).map(|(request, talk)| {
                    scope.spawn(move || {
                        let Lost = self.hear_repaired(talk, &request.1).err()?;
                        self.doubt(&request.1);
                        Some(request)
                    })
                });
                Vec::from_iter(sides).into_iter().filter_map(|side| side.join().unwrap()).collect()
            });
        }
        self.history.repaired(repair);
    }

    /// Sends all requests to the same process of the service, because a request waits until its
    /// partner's request arrives. No request is sent twice to one process, which might read the
    /// abandoned first copy after the second.
    fn ask_together(&self, waiting: &[&(String, String)]) -> Result<Vec<Talk<'_>>, Lost> {
        let ask = |(id, socket): &(String, String)| {
            Talk::open(self.door, Server::Repair, reconnect(id, socket))
        };
        let mut talks =
            waiting.iter().map(|request| ask(request)).collect::<Result<Vec<_>, _>>()?;
        let last_life = |talks: &[Talk<'_>]| talks.iter().map(|talk| talk.place.life).max();
        while let Some(at) = talks.iter().position(|talk| Some(talk.place.life) < last_life(&talks))
        {
            talks[at] = ask(waiting[at])?;
        }
        Ok(talks)
    }

    fn hear_repaired(&self, mut talk: Talk<'_>, socket: &str) -> Result<(), Lost> {
        let answer = talk.rest()?;
        match field(&answer, &repaired("\0")) {
            Some(ip) => {
                self.history.told(socket, ip, &talk.request);
                Ok(())
            }
            None if answer.is_empty() => Err(talk.lost("closed without an answer")),
            None => panic!("{socket} was told {answer}"),
        }
    }

    /// Repeats both requests of a finished repair, which must get the same answers.
    pub fn ask_about(&self, repair: &Repair) {
        for (id, socket) in &repair.requests {
            let ask = || {
                let request = reconnect(id, socket);
                self.hear_repaired(Talk::open(self.door, Server::Repair, request)?, socket)
            };
            while ask().is_err() {
                self.doubt(socket);
            }
        }
    }

    /// Records that a request for this socket got no answer, if it may still take effect later.
    fn doubt(&self, socket: &str) {
        if self.door.may_deliver_late() {
            self.history.doubt(socket);
        }
    }

    /// Joins one last client, which gives the waiting tip its later neighbour.
    pub fn last(&self) -> (Member, Talk<'a>) {
        let member = self.newcomer();
        self.history.announce(member);
        eventually("the last client is told of the one before", || {
            let mut talk = Talk::open(self.door, Server::Chain, member.connect()).ok()?;
            let object = talk.object().ok()??;
            assert_eq!(self.hear(member, &object), "tail");
            Some((member, talk))
        })
    }
}

/// Returns the part of an answer that takes the place of `\0` in a pattern.
fn field<'t>(answer: &'t str, pattern: &str) -> Option<&'t str> {
    let (before, after) = pattern.split_once('\0').expect("a pattern");
    answer.strip_circumfix(before, after)
}

/// The final check: every client gets the same answers again, the chain is one path in join order,
/// and the service's metrics count as many clients and links as the history.
pub fn assert_all_is_as_told(service: &Service, door: &dyn Door, history: &History) {
    let crowd = Crowd::new(door, history);
    let members = history.settled();
    thread::scope(|scope| {
        for share in members.chunks(members.len().div_ceil(ASKING_AGAIN).max(1)) {
            let crowd = &crowd;
            scope.spawn(move || share.iter().for_each(|member| crowd.come_back(*member)));
        }
    });
    let all = members.len() + 1;
    history.assert_one_path(all);
    assert_totals(service, history, "at the end");
}

/// Asserts that the service's metrics match the history, for a chain without gaps.
pub fn assert_totals(service: &Service, history: &History, when: &str) {
    let figure = |name: &str| service.metric(&format!("emnetchain_{name}"));
    let linked = history.settled().len() + 1;
    let expected = [
        // Clients that have left are cut off, but still in the registry.
        ("clients", linked + history.gone()),
        ("cut_off", history.gone()),
        ("links", linked - 1),
        ("broken_links", 0),
        ("repairs_pending", 0),
    ];
    for (name, expected) in expected {
        super::eventually_eq(&format!("{when}: {name}"), || figure(name), expected as f64);
    }
}
