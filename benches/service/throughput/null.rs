//! The null server: a minimal implementation of the plain JSON protocol, on one thread and with as
//! few system calls as possible. It has no storage, replication or limits, and ignores disconnects.
//! Its time per request is therefore the cost of TCP connections on this machine. Whatever the real
//! service needs beyond that is the cost of its guarantees.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    future,
    io::{self, Read},
    net::SocketAddr,
    rc::Rc,
};

use serde::Deserialize;
use socket2::SockRef;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    task::{LocalSet, spawn_local},
};

/// A server with a [`Defect`] misbehaves once in this many opportunities.
const DEFECT_EVERY: u64 = 100;

/// A deliberate bug, which shows that the load generator detects wrong responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Defect {
    /// Now and then an answer is not sent.
    Drop,
    /// Now and then the wrong one of two sockets is told.
    Swap,
}

/// Runs the null server until standard input closes. The benchmark holds the other end of that
/// pipe, so the server cannot outlive the benchmark. Fails if a port cannot be bound.
#[expect(clippy::print_stdout, reason = "the banner lines are how the parent finds the ports")]
pub(crate) fn main(defect: Option<Defect>) -> io::Result<()> {
    std::thread::spawn(|| {
        let _ = io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let (chain, repair) = start(defect)?;
        println!("EMNetChain Server listening on {chain}");
        println!("EMDisi Server listening on {repair}");
        future::pending().await
    })
}

/// Starts serving on this thread's [`LocalSet`]. Returns the addresses of the chain server and the
/// repair server, or an error if a port cannot be bound.
pub(crate) fn start(defect: Option<Defect>) -> io::Result<(SocketAddr, SocketAddr)> {
    let state = Rc::new(RefCell::new(State { defect, ..State::default() }));
    let (chain, repair) = (listen()?, listen()?);
    let addresses = (chain.local_addr()?, repair.local_addr()?);
    spawn_local(accept(chain, state.clone()));
    spawn_local(accept(repair, state));
    Ok(addresses)
}

/// Listens with a large backlog, because a thousand concurrent clients could overflow tokio's 1024.
fn listen() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from(([127, 0, 0, 1], 0)))?;
    socket.listen(4096)
}

async fn accept(listener: TcpListener, state: Rc<RefCell<State>>) {
    loop {
        let (stream, _) = listener.accept().await.expect("the run stays below the limit of files");
        spawn_local(serve(stream, state.clone()));
    }
}

async fn serve(stream: TcpStream, state: Rc<RefCell<State>>) {
    let mut buffer = [0; 1024];
    let mut filled = 0;
    while filled < buffer.len() && stream.readable().await.is_ok() {
        match stream.try_read(&mut buffer[filled..]) {
            Ok(0) => return,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            Err(_) => return,
        }
        if let Ok(request) = serde_json::from_slice::<Request<'_>>(&buffer[..filled]) {
            return state.borrow_mut().answer(request, stream);
        }
    }
}

#[derive(Deserialize)]
#[serde(tag = "msg")]
enum Request<'a> {
    #[serde(rename = "CONNECT")]
    Connect { head: &'a str, tail: &'a str },
    #[serde(rename = "RECONNECT")]
    Reconnect { id: &'a str, ip: &'a str },
}

#[derive(Default)]
struct State {
    tip: Option<Tip>,
    waiting: BTreeMap<String, (String, TcpStream)>,
    defect: Option<Defect>,
    answers: u64,
}

struct Tip {
    head: String,
    tail: String,
    stream: TcpStream,
}

impl State {
    fn answer(&mut self, request: Request<'_>, stream: TcpStream) {
        match request {
            Request::Connect { head, tail } => self.join(head, tail, stream),
            Request::Reconnect { id, ip } => self.pair(id, ip, stream),
        }
    }

    fn join(&mut self, head: &str, tail: &str, stream: TcpStream) {
        if let Some(tip) = self.tip.take() {
            let tip_head = if self.errs(Defect::Swap) { &tip.tail } else { &tip.head };
            let answer = format!(r#"{{"msg":"CONNECT","part":"head","ip":"{tail}"}}"#);
            self.send(&tip.stream, &answer);
            let answer = format!(r#"{{"msg":"CONNECT","part":"tail","ip":"{tip_head}"}}"#);
            self.send(&stream, &answer);
        }
        self.tip = Some(Tip { head: head.to_owned(), tail: tail.to_owned(), stream });
    }

    fn pair(&mut self, id: &str, ip: &str, stream: TcpStream) {
        let Some((other, other_stream)) = self.waiting.remove(id) else {
            self.waiting.insert(id.to_owned(), (ip.to_owned(), stream));
            return;
        };
        let (first, second) = if self.errs(Defect::Swap) { (ip, &*other) } else { (&*other, ip) };
        self.send(&stream, &format!(r#"{{"msg":"CONNECT","ip":"{first}"}}"#));
        self.send(&other_stream, &format!(r#"{{"msg":"CONNECT","ip":"{second}"}}"#));
    }

    /// Sends without blocking, because a response fits any socket buffer. Errors are ignored.
    fn send(&mut self, stream: &TcpStream, answer: &str) {
        if !self.errs(Defect::Drop) {
            let _ = SockRef::from(stream).send(answer.as_bytes());
        }
    }

    fn errs(&mut self, defect: Defect) -> bool {
        if self.defect != Some(defect) {
            return false;
        }
        self.answers += 1;
        self.answers.is_multiple_of(DEFECT_EVERY)
    }
}
