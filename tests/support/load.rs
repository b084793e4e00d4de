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

/// Where one running instance listens for clients.
#[derive(Clone, Copy, Debug)]
struct Addresses {
    chain: SocketAddr,
    emnet: SocketAddr,
}

/// The state that the test shares with the clients' thread.
#[derive(Debug, Default)]
struct Shared {
    addresses: Vec<Addresses>,
    paused: bool,
    stopped: bool,
    /// Whether the thread has noticed `paused`, and stopped sending requests.
    idle: bool,
    /// How many clients have joined the chain.
    joined: u16,
    /// The texts that EMNet has stored, by their ids.
    kept: BTreeMap<u64, String>,
}

/// A background thread in which clients join the chain one after another, and store texts with
/// EMNet. A join is retried at any running instance until it is answered.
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

    /// Resumes the load, on the instances that are running now.
    pub fn go_on(&self, cluster: &Cluster) {
        let mut shared = self.shared.lock().unwrap();
        let addresses = cluster.running().into_iter().map(|id| {
            let service = cluster.at(id);
            Addresses { chain: service.chain(), emnet: service.address("EMNet") }
        });
        shared.addresses = addresses.collect();
        shared.paused = false;
    }

    /// Pauses the load, and waits until no request is in progress.
    fn pause(&self) {
        self.shared.lock().unwrap().paused = true;
        eventually("the clients pause", || self.shared.lock().unwrap().idle.then_some(()));
    }

    /// Waits until `more` further clients have joined.
    pub fn wait_for(&self, more: u16) {
        let joined = || self.shared.lock().unwrap().joined;
        let goal = joined() + more;
        eventually("clients are served", || (joined() >= goal).then_some(()));
    }

    /// Stops the load. Returns how many clients have joined, and the texts that EMNet has stored.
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
        let addresses = || loop {
            let mut now = shared.lock().unwrap();
            now.idle = now.paused;
            if now.stopped || !now.paused {
                turn += 1;
                return (!now.stopped).then(|| now.addresses[turn % now.addresses.len()]);
            }
            drop(now);
            thread::sleep(Duration::from_millis(5));
        };
        if join(number, &mut tip, addresses).is_none() {
            return;
        }
        shared.lock().unwrap().joined = number + 1;
        let Some(instance) = shared.lock().unwrap().addresses.first().copied() else { continue };
        // No retry: the text may have been stored even if the answer is lost.
        let text = format!("text {number}");
        let ask = format!(r#"{{"msg":"ADD_PEER","IP_Peer":"{text}"}}"#);
        if let Some((answer, _)) = send_request(instance.emnet, &ask, |told| told.ends_with('\n')) {
            let answer: serde_json::Value = serde_json::from_str(&answer).unwrap();
            shared.lock().unwrap().kept.insert(answer["id"].as_u64().unwrap(), text);
        }
    }
}

/// Joins client `number`, retrying until an instance answers. Returns `None` if the load is stopped
/// first. `tip` is the connection of the previous client, which waits for this client.
fn join(
    number: u16,
    tip: &mut Option<TcpStream>,
    mut instance: impl FnMut() -> Option<Addresses>,
) -> Option<()> {
    let member = Member(number);
    let before = number.checked_sub(1).map(Member);
    loop {
        // The first client gets no answer until the second joins.
        let is_told = |heard: &str| before.is_none() || heard.contains('}');
        match send_request(instance()?.chain, &member.connect(), is_told) {
            Some((answer, stream)) => {
                let expected = before.map(|before| told("tail", &before.head()));
                assert_eq!(answer, expected.unwrap_or_default(), "the neighbour of {number}");
                *tip = Some(stream);
                return Some(());
            }
            // An instance was stopped. The tip may have been waiting there, so it reconnects too.
            None => {
                let address = instance()?.chain;
                *tip = before
                    .and_then(|before| send_request(address, &before.connect(), |_| true))
                    .map(|(_, stream)| stream);
            }
        }
    }
}

/// Sends a request, and returns the complete answer with its connection. Returns `None` after an
/// error or a timeout.
fn send_request(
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

/// Pauses the load, asserts that the replicas agree, and resumes the load.
pub fn compare(cluster: &Cluster, load: &Load) {
    cluster.wait_ready();
    load.pause();
    cluster.assert_equal_registries();
    load.go_on(cluster);
}

/// Asserts that each client gets the same neighbours again, that EMNet returns every stored text,
/// and that the replicas agree.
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
        let answer = send_request(emnet, &ask, |told| told.ends_with('\n'));
        assert!(answer.is_some_and(|(answer, _)| answer.contains(text.as_str())), "{id}: {text}");
    }
    cluster.assert_equal_registries();
}
