//! Client load for upgrade tests, and the check that no answer given under it was lost. The cluster
//! must be started with `--emnet-addr`.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
    thread::{self, JoinHandle},
    time::Duration,
};

use super::{Client, Member, cluster::Cluster, eventually, told};

/// How long a client waits before it asks another instance.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Where the clients find the instances that run.
#[derive(Clone, Copy, Debug)]
struct Doors {
    chain: SocketAddr,
    emnet: SocketAddr,
}

/// What clients do, and what they were told.
#[derive(Debug, Default)]
struct Shared {
    doors: Vec<Doors>,
    paused: bool,
    stopped: bool,
    /// Whether the clients do nothing.
    idle: bool,
    /// How many have joined the chain, each linked behind the one before.
    joined: u16,
    /// The addresses that were kept, by their numbers.
    kept: BTreeMap<u64, String>,
}

/// Clients that join one behind the other, and addresses that are left with EMNet, through whatever
/// instance answers.
pub struct Load {
    shared: Arc<Mutex<Shared>>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    pub fn begin(cluster: &Cluster) -> Self {
        let shared = Arc::new(Mutex::new(Shared::default()));
        let load = Self { shared: Arc::clone(&shared), thread: None };
        load.go_on(cluster);
        let thread = Some(thread::spawn(move || run(&shared)));
        Self { thread, ..load }
    }

    /// Has the clients go on, through these instances.
    pub fn go_on(&self, cluster: &Cluster) {
        let mut shared = self.shared.lock().unwrap();
        let doors = cluster.running().into_iter().map(|id| {
            let service = cluster.at(id);
            Doors { chain: service.chain(), emnet: service.address("EMNet") }
        });
        shared.doors = doors.collect();
        shared.paused = false;
    }

    /// Has them stop for a moment; what they asked for is answered then.
    fn pause(&self) {
        self.shared.lock().unwrap().paused = true;
        eventually("the clients pause", || self.shared.lock().unwrap().idle.then_some(()));
    }

    /// Waits until this number more have joined.
    pub fn wait_for(&self, more: u16) {
        let joined = || self.shared.lock().unwrap().joined;
        let goal = joined() + more;
        eventually("clients are served", || (joined() >= goal).then_some(()));
    }

    /// Ends the clients; how many have joined, and which addresses were kept.
    pub fn end(mut self) -> (u16, BTreeMap<u64, String>) {
        self.shared.lock().unwrap().stopped = true;
        self.thread.take().unwrap().join().unwrap();
        let shared = self.shared.lock().unwrap();
        (shared.joined, shared.kept.clone())
    }
}

fn run(shared: &Mutex<Shared>) {
    let mut tip = None;
    for number in 0.. {
        let mut turn = 0;
        let doors = || loop {
            let mut now = shared.lock().unwrap();
            now.idle = now.paused;
            if now.stopped || !now.paused {
                turn += 1;
                return (!now.stopped).then(|| now.doors[turn % now.doors.len()]);
            }
            drop(now);
            thread::sleep(Duration::from_millis(5));
        };
        if join(number, &mut tip, doors).is_none() {
            return;
        }
        shared.lock().unwrap().joined = number + 1;
        let Some(door) = shared.lock().unwrap().doors.first().copied() else { continue };
        // It may be kept although the answer is lost, so it is asked for once.
        let text = format!("text {number}");
        let ask = format!(r#"{{"msg":"ADD_PEER","IP_Peer":"{text}"}}"#);
        if let Some((answer, _)) = ask_of(door.emnet, &ask, |told| told.ends_with('\n')) {
            let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
            shared.lock().unwrap().kept.insert(answer["id"].as_u64().unwrap(), text);
        }
    }
}

/// Joins behind the one before, asking any instance that answers; `None` if all is over. `tip` is
/// the connection of the one before, which waits to be told of this one.
fn join(
    number: u16,
    tip: &mut Option<TcpStream>,
    mut door: impl FnMut() -> Option<Doors>,
) -> Option<()> {
    let member = Member(number);
    let before = number.checked_sub(1).map(Member);
    loop {
        // The first is told nothing before the second comes.
        let is_told = |heard: &str| before.is_none() || heard.contains('}');
        match ask_of(door()?.chain, &member.connect(), is_told) {
            Some((answer, stream)) => {
                let expected = before.map(|before| told("tail", &before.head()));
                assert_eq!(answer, expected.unwrap_or_default(), "the neighbour of {number}");
                *tip = Some(stream);
                return Some(());
            }
            // An instance was stopped, perhaps the one where the tip waits: it asks again too.
            None => {
                let address = door()?.chain;
                *tip = before
                    .and_then(|before| ask_of(address, &before.connect(), |_| true))
                    .map(|(_, stream)| stream);
            }
        }
    }
}

/// Says something, and returns the answer once it is whole; `None` if it does not come.
fn ask_of(
    address: SocketAddr,
    text: &str,
    is_whole: impl Fn(&str) -> bool,
) -> Option<(String, TcpStream)> {
    let mut stream = TcpStream::connect_timeout(&address, ANSWER_MAX).ok()?;
    stream.set_read_timeout(Some(ANSWER_MAX)).ok()?;
    stream.write_all(text.as_bytes()).ok()?;
    let (mut heard, mut buffer) = (String::new(), [0; 512]);
    loop {
        if is_whole(&heard) {
            return Some((heard, stream));
        }
        let count = stream.read(&mut buffer).ok().filter(|count| *count > 0)?;
        heard.push_str(std::str::from_utf8(&buffer[..count]).unwrap());
    }
}

/// Replicas must agree while nothing is written; then the clients go on.
pub fn compare(cluster: &Cluster, load: &Load) {
    cluster.wait_ready();
    load.pause();
    cluster.assert_equal_registries();
    load.go_on(cluster);
}

/// Each client is told the same anywhere, every address is given back, and replicas agree.
pub fn assert_nothing_is_lost(cluster: &Cluster, joined: u16, kept: &BTreeMap<u64, String>) {
    cluster.assert_equal_registries();
    for number in 1..joined - 1 {
        let service = cluster.at(usize::from(number % 3) + 1);
        let [before, member, after] = [number - 1, number, number + 1].map(Member);
        let mut again = Client::say(service.chain(), member.connect());
        assert_eq!(again.rest(), told("tail", &before.head()) + &told("head", &after.tail()));
    }
    assert!(kept.len() > 20, "EMNet was at work: {}", kept.len());
    for (turn, (id, text)) in (0_usize..).zip(kept) {
        let emnet = cluster.at(turn % 3 + 1).address("EMNet");
        let ask = format!(r#"{{"msg":"ASK_IP","id":{id}}}"#);
        let answer = ask_of(emnet, &ask, |told| told.ends_with('\n'));
        assert!(answer.is_some_and(|(answer, _)| answer.contains(text.as_str())), "{id}: {text}");
    }
    cluster.assert_equal_registries();
}
