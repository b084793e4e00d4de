//! A chain whose nodes are behind home routers, each on a thread of its own.

use std::{
    sync::mpsc::{self, Receiver, Sender},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use emnetchain::client::{LinkPath, MemberId, Node, NodeEvent, NodeSender, Part};
use emnetchain_common::base::clock;
use tokio::{runtime::Runtime, sync::oneshot};

use emnetchain_test_support::{eventually, net::Net};

/// The network site of the first node. Each further node gets the next site number.
pub(crate) const FIRST_SITE: u8 = 2;

const START_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout for a join or a message. It is long because 10 MB take 90 s on the slowest line.
const PATIENCE: Duration = Duration::from_secs(240);

/// A message begins with its 8-byte number, and a byte that says whether it requests a response.
const HEADER_BYTES: usize = 9;

/// A message's number, and when a node read it.
type Arrival = (u64, Instant);

/// A node. It crashes when dropped.
pub(crate) struct Peer {
    pub(crate) site: u8,
    pub(crate) id: MemberId,
    sender: NodeSender,
    /// Dropping this stops the thread from running the node, but leaves the node's sockets open.
    freeze: Option<oneshot::Sender<()>>,
    /// Dropping this ends the thread.
    end: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Peer {
    pub(crate) fn freeze(&mut self) {
        self.freeze = None;
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        (self.freeze, self.end) = (None, None);
        let _ = self.thread.take().unwrap().join();
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Starts a node. The returned function waits until it has joined.
fn start(net: &Net, site: u8, url: &str, log: Sender<Arrival>) -> impl FnOnce() -> Peer + use<> {
    let ((freeze, frozen), (end, ended)) = (oneshot::channel(), mpsc::channel());
    let (builder, (joined, has_joined)) = (Node::builder(url), mpsc::channel());
    let run = move || {
        let runtime = runtime();
        let mut node = runtime.block_on(builder.join()).unwrap();
        let read = async {
            joined.send((node.joined().await.unwrap(), node.sender())).unwrap();
            while let Some(event) = node.next().await {
                let NodeEvent::Message { from, bytes, .. } = event else { continue };
                if bytes[8] == 0 {
                    let _ =
                        log.send((u64::from_be_bytes(*bytes.first_chunk().unwrap()), clock::now()));
                } else {
                    node.send_to(from.unwrap(), [&bytes[..8], &[0]].concat()).await.unwrap();
                }
            }
        };
        runtime.block_on(async {
            tokio::select! {
                _ = frozen => {}
                () = read => {}
            }
        });
        let _ = ended.recv();
    };
    let thread = Some(net.host(site).within(|| thread::spawn(run)));
    move || {
        let (id, sender) = has_joined.recv_timeout(PATIENCE).expect("the node joins");
        Peer { site, id, sender, freeze: Some(freeze), end: Some(end), thread }
    }
}

/// A message that is on its way.
#[derive(Clone, Copy)]
pub(crate) struct Sent {
    number: u64,
    at: Instant,
    addressees: usize,
}

pub(crate) struct Crowd {
    /// In the order of the chain.
    pub(crate) peers: Vec<Peer>,
    log: Receiver<Arrival>,
    arrivals: Vec<Arrival>,
    count: u64,
    runtime: Runtime,
}

impl Crowd {
    /// Returns once every node has a direct link to its neighbours.
    pub(crate) fn start(net: &Net, url: &str, size: u8) -> Self {
        let (writer, log) = mpsc::channel();
        let starting = Vec::from_iter((FIRST_SITE..FIRST_SITE + size).map(|site| {
            thread::sleep(START_INTERVAL);
            start(net, site, url, writer.clone())
        }));
        let mut peers = Vec::from_iter(starting.into_iter().map(|joined| joined()));
        let runtime = runtime();
        let members = runtime.block_on(peers[0].sender.members()).unwrap();
        peers.sort_by_key(|peer| members.iter().position(|member| member.id == peer.id));
        let is_direct = |peer: &Peer, part| {
            peer.sender.link(part).is_some_and(|it| it.path == LinkPath::Direct)
        };
        let is_linked =
            |two: &[Peer]| is_direct(&two[0], Part::Head) && is_direct(&two[1], Part::Tail);
        eventually("the chain is whole", || peers.windows(2).all(is_linked).then_some(()));
        Self { peers, log, arrivals: Vec::new(), count: 0, runtime }
    }

    pub(crate) fn last(&self) -> usize {
        self.peers.len() - 1
    }

    pub(crate) fn broadcast(&mut self, from: usize, bytes: usize) -> Sent {
        self.submit(from, None, bytes, false)
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, bytes: usize) -> Sent {
        self.submit(from, Some(to), bytes, false)
    }

    /// Sends a request. It counts as arrived when the sender has received the response.
    pub(crate) fn ask(&mut self, from: usize, to: usize, bytes: usize) -> Sent {
        self.submit(from, Some(to), bytes, true)
    }

    fn submit(&mut self, from: usize, to: Option<usize>, bytes: usize, is_question: bool) -> Sent {
        self.count += 1;
        let mut message = vec![0; bytes.max(HEADER_BYTES)];
        message[..8].copy_from_slice(&self.count.to_be_bytes());
        message[8] = is_question.into();
        let (sender, at) = (&self.peers[from].sender, clock::now());
        match to {
            Some(to) => self.runtime.block_on(sender.send_to(self.peers[to].id, message)).unwrap(),
            None => self.runtime.block_on(sender.broadcast(message)).unwrap(),
        }
        Sent { number: self.count, at, addressees: if to.is_some() { 1 } else { self.last() } }
    }

    /// Waits until all recipients have received a message, and returns its latency.
    pub(crate) fn wait(&mut self, sent: Sent) -> Duration {
        loop {
            let mut arrivals = self.arrivals.iter().filter(|(number, _)| *number == sent.number);
            if let Some((_, at)) = arrivals.nth(sent.addressees - 1) {
                return *at - sent.at;
            }
            self.arrivals.push(self.log.recv_timeout(PATIENCE).expect("the message arrives"));
        }
    }

    /// Sends a message with `send`, waits for its delivery, and returns its latency.
    pub(crate) fn time(&mut self, send: impl FnOnce(&mut Self) -> Sent) -> Duration {
        let sent = send(self);
        self.wait(sent)
    }
}
