//! The network of a workload, and rooms of `member.py` processes in it.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    path::Path,
    process::{ChildStdout, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::{
    results::{Arrivals, Cost, Library},
    support::{
        ChildGuard, Server,
        net::{Access, Net},
    },
};

const MEMBER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/workloads/member.py");

/// A packet crosses two lines, so the round trip between any two sites is 40 ms.
const LINE_DELAY: Duration = Duration::from_millis(10);

/// The time that nodes get to open their shortcuts, and to move from the relay to direct paths.
const SETTLING_TIME: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Contender<'a> {
    pub(crate) library: Library,
    pub(crate) python: &'a Path,
}

/// A test network with one instance.
pub(crate) struct World {
    server: Server,
    pub(crate) net: Net,
    last_site: u8,
}

impl World {
    pub(crate) fn new() -> Self {
        let mut net = Net::new();
        net.add(1, Access::Server);
        net.delay(1, LINE_DELAY);
        Self { server: Server::start(Some(net.host(1)), net.ip(1)), net, last_site: 1 }
    }

    /// Starts a room on new sites, and waits until all members have exchanged a message. Returns
    /// `None` if the Python wheel lacks an option that the contender needs.
    pub(crate) fn room(&mut self, contender: Contender<'_>, sites: &[Access]) -> Option<Room> {
        let (transport, options) = match contender.library {
            Library::Udp => ("udp", json!({})),
            Library::Enet => ("enet", json!({})),
            Library::Baseline | Library::Current => ("room", json!({})),
            Library::WithGrace => ("room", json!({"grace": 30})),
        };
        let url = format!("{}/room{}", self.server.url, self.last_site);
        let members = sites.iter().map(|access| self.start(contender.python, *access)).collect();
        let mut room = Room { members, names: Vec::new(), streams: 0 };
        for member in &mut room.members {
            let address = self.net.ip(member.site);
            let arguments =
                json!({"transport": transport, "url": url, "address": address, "options": options});
            room.names.push(member.call::<Option<String>>("join", &arguments)?);
        }
        room.call_all::<()>("meet", &json!({"names": room.names}));
        let greetings = room.send_from_all(Messages::WORD);
        assert!(room.arrivals(&greetings, 30).is_complete(), "{contender:?} has formed no room");
        if transport == "room" {
            sleep(SETTLING_TIME);
        }
        Some(room)
    }

    fn start(&mut self, python: &Path, access: Access) -> Member {
        self.last_site += 1;
        let site = self.last_site;
        self.net.add(site, access);
        self.net.delay(site, LINE_DELAY);
        self.net.publish(site, "udp dport 7000 dnat to 192.168.1.2", false);
        let mut command = self.net.host(site).command(python);
        command.args(["-B", MEMBER]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = ChildGuard(command.spawn().unwrap());
        Member { site, answers: BufReader::new(process.stdout.take().unwrap()), process }
    }
}

struct Member {
    site: u8,
    process: ChildGuard,
    answers: BufReader<ChildStdout>,
}

impl Member {
    fn call<T: DeserializeOwned>(&mut self, command: &str, arguments: &Value) -> T {
        self.request(command, arguments);
        self.answer()
    }

    fn request(&mut self, command: &str, arguments: &Value) {
        let line = format!("{}\n", json!([command, arguments]));
        self.process.stdin.as_mut().unwrap().write_all(line.as_bytes()).unwrap();
    }

    fn answer<T: DeserializeOwned>(&mut self) -> T {
        let mut line = String::new();
        assert!(self.answers.read_line(&mut line).unwrap() > 0, "a member has exited");
        serde_json::from_str(&line).unwrap()
    }
}

/// Messages that one member sends at a fixed rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Messages {
    /// The recipient's position in the room; `None` for broadcasts.
    pub(crate) to: Option<usize>,
    pub(crate) is_reliable: bool,
    pub(crate) size: usize,
    pub(crate) count: u64,
    pub(crate) hertz: u64,
}

impl Messages {
    pub(crate) const WORD: Self =
        Self { to: None, is_reliable: true, size: 100, count: 1, hertz: 30 };
}

/// Messages that are under way.
#[derive(Debug)]
pub(crate) struct Stream {
    id: u32,
    count: u64,
    /// The members at which arrivals are measured.
    pub(crate) recipients: Vec<usize>,
}

/// The counters of a room's members at one time.
pub(crate) struct Reading {
    at: Instant,
    /// Each member's bytes sent, bytes received and CPU seconds.
    members: Vec<[f64; 3]>,
}

impl Reading {
    /// Returns the mean cost of some members since an earlier reading.
    pub(crate) fn since(&self, earlier: &Self, members: std::ops::Range<usize>) -> Cost {
        let member_seconds = (self.at - earlier.at).as_secs_f64() * members.len() as f64;
        let [sent, received, cpu] = [0, 1, 2].map(|counter| {
            let growth = |at: usize| self.members[at][counter] - earlier.members[at][counter];
            members.clone().map(growth).sum::<f64>() / member_seconds
        });
        Cost { sent, received, cpu }
    }
}

/// Members in the order of joining. Dropping the room kills them.
pub(crate) struct Room {
    members: Vec<Member>,
    names: Vec<String>,
    streams: u32,
}

impl Room {
    pub(crate) fn site(&self, member: usize) -> u8 {
        self.members[member].site
    }

    pub(crate) fn send(&mut self, from: usize, messages: Messages) -> Stream {
        let Messages { to, is_reliable, size, count, hertz } = messages;
        self.streams += 1;
        // Real players' frames are not synchronised. Multiples of the golden ratio spread the
        // senders over the frame time, reproducibly and independently of the chain's order.
        let phase = (from as f64 * 0.618).fract();
        let arguments = json!({
            "stream": self.streams, "to": to.map(|to| &self.names[to]), "reliable": is_reliable,
            "size": size, "count": count, "hertz": hertz, "phase": phase,
        });
        self.members[from].call::<()>("send", &arguments);
        let is_recipient = |member: &usize| to.map_or(*member != from, |to| *member == to);
        let recipients = (0..self.members.len()).filter(is_recipient).collect();
        Stream { id: self.streams, count, recipients }
    }

    pub(crate) fn send_from_all(&mut self, messages: Messages) -> Vec<Stream> {
        (0..self.members.len()).map(|from| self.send(from, messages)).collect()
    }

    /// Waits until the streams have arrived, but for at most `seconds`.
    pub(crate) fn arrivals(&mut self, streams: &[Stream], seconds: u64) -> Arrivals {
        let deadline = clock::now() + Duration::from_secs(seconds);
        let mut arrivals = Arrivals::default();
        for (position, member) in self.members.iter_mut().enumerate() {
            let incoming = streams.iter().filter(|it| it.recipients.contains(&position));
            let expected: u64 = incoming.clone().map(|it| it.count).sum();
            let arguments = json!({"streams": Vec::from_iter(incoming.map(|it| it.id))});
            while member.call::<u64>("count", &arguments) < expected && clock::now() < deadline {
                sleep(Duration::from_millis(100));
            }
            arrivals.add(expected as usize, member.call("delays", &arguments));
        }
        arrivals
    }

    pub(crate) fn read_counters(&mut self, net: &Net) -> Reading {
        let cpu_times = self.call_all::<f64>("cpu", &json!({}));
        let members = self.members.iter().zip(cpu_times).map(|(member, cpu)| {
            let traffic = net.traffic(member.site);
            [traffic.sent as f64, traffic.received as f64, cpu]
        });
        Reading { at: clock::now(), members: members.collect() }
    }

    fn call_all<T: DeserializeOwned>(&mut self, command: &str, arguments: &Value) -> Vec<T> {
        self.members.iter_mut().for_each(|member| member.request(command, arguments));
        self.members.iter_mut().map(Member::answer).collect()
    }
}
