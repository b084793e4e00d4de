//! The load generator. It runs on one thread, opens a connection for each client, and verifies
//! every response.
//!
//! By default it is a closed loop. A *window* of permits limits the concurrency, and a client frees
//! its permit (`place`) once both ends of its link have a response. A failed join keeps its permit,
//! so the load on a broken server stops. At a fixed rate, latency counts from each client's
//! scheduled start, including its wait for a permit. A stall of the server thus shows in the
//! latency of every client that it delays.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    io,
    net::SocketAddr,
    rc::Rc,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::{LocalSet, spawn_local},
    time::{sleep, timeout},
};

use super::{
    ledger::{Ledger, Wrong, Wrongs},
    protocol,
};

/// The addresses of a server's instances. Clients use them round-robin, as behind one DNS name.
#[derive(Clone, Debug)]
pub(crate) struct Doors(Arc<[SocketAddr]>);

impl Doors {
    pub(crate) fn at(&self, number: usize) -> SocketAddr {
        self.0[number % self.0.len()]
    }
}

impl FromIterator<SocketAddr> for Doors {
    fn from_iter<T: IntoIterator<Item = SocketAddr>>(addresses: T) -> Self {
        Self(addresses.into_iter().collect())
    }
}

/// The parameters of a run. An *operation* is one link, repair or room.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// The maximum number of concurrent operations.
    pub(crate) clients: usize,
    /// The operations started per second. With `None`, each starts as soon as a permit is free.
    pub(crate) rate: Option<f64>,
    pub(crate) extent: Extent,
    /// The timeout after which a run without progress is abandoned.
    pub(crate) patience: Duration,
}

impl Plan {
    /// Converts a plan that counts clients into the equivalent plan that counts pairs of clients.
    pub(crate) fn in_pairs(&self) -> Self {
        let extent = match self.extent {
            Extent::Count(count) => Extent::Count(count.div_ceil(2)),
            time @ Extent::Time { .. } => time,
        };
        let (clients, rate) = (self.clients.div_ceil(2), self.rate.map(|rate| rate / 2.0));
        Self { clients, rate, extent, ..*self }
    }
}

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Extent {
    /// After this number of operations, all of which are measured.
    Count(usize),
    /// After a warm-up and a measured period.
    Time {
        /// The duration of the warm-up, whose operations are not measured.
        warm_up: Duration,
        /// The duration of the measurement.
        measured: Duration,
    },
}

/// The results of a run.
#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    /// The throughput, in completed operations per second.
    pub(crate) per_second: f64,
    /// The median latency. For a link, it runs from the later request until both responses.
    pub(crate) p50_ms: f64,
    /// The 99th percentile of the latency.
    pub(crate) p99_ms: f64,
    /// The protocol violations.
    pub(crate) wrongs: Wrongs,
}

/// Joins clients into one chain. `edge` is called at the start and at the end of the measurement.
/// The returned ledger has each client's neighbours.
pub(crate) async fn links(plan: &Plan, chain: &Doors, edge: &mut dyn FnMut()) -> (Outcome, Ledger) {
    let linking = async {
        let chain = Chain::begin(chain);
        (chain.grow(plan, edge).await, chain.ledger.take())
    };
    LocalSet::new().run_until(linking).await
}

/// Runs repairs, each between two unknown sockets with a new repair id. `edge` is as for [`links`].
pub(crate) async fn repairs(plan: &Plan, repair: &Doors, edge: &mut dyn FnMut()) -> Outcome {
    LocalSet::new().run_until(repair_all(plan, repair, edge)).await
}

/// Runs the equivalent of joins on Redis or etcd: each client swaps its number for the previous
/// client's. `request` builds a client's request. `read` parses the previous client from the
/// response, and returns `None` while the response is incomplete. `edge` is as for [`links`].
pub(crate) async fn swaps(
    plan: &Plan,
    store: &Doors,
    request: impl Fn(usize) -> Vec<u8>,
    read: impl Fn(&[u8]) -> Option<Option<usize>> + Copy + 'static,
    edge: &mut dyn FnMut(),
) -> Outcome {
    let found = Rc::new(RefCell::new(BTreeSet::new()));
    let swap = |number, turn: Turn, meter: Rc<RefCell<Meter>>| {
        let (at, request, found) = (store.at(number), request(number), Rc::clone(&found));
        async move {
            let (earlier, took) = swap(at, &request, read, turn.due).await?;
            meter.borrow_mut().record(took);
            // In a valid chain, no two clients have the same predecessor.
            if found.borrow_mut().insert(earlier) { Ok(turn.place) } else { Err(Wrong::Twice) }
        }
    };
    LocalSet::new().run_until(each(plan, edge, swap)).await
}

async fn swap(
    at: SocketAddr,
    request: &[u8],
    read: impl Fn(&[u8]) -> Option<Option<usize>>,
    due: Option<Instant>,
) -> Result<(Option<usize>, Duration), Wrong> {
    let mut stream = TcpStream::connect(at).await.map_err(|_| Wrong::NoConnection)?;
    let sent = due.unwrap_or_else(clock::now);
    stream.write_all(request).await.map_err(|_| Wrong::NoConnection)?;
    let mut answer = Vec::with_capacity(512);
    loop {
        if stream.read_buf(&mut answer).await.map_err(|_| Wrong::Reset)? == 0 {
            return Err(Wrong::ClosedEarly);
        }
        if let Some(earlier) = read(&answer) {
            return Ok((earlier, clock::now() - sent));
        }
    }
}

/// A client's connection in the plain JSON protocol, with a buffer for partial responses.
#[derive(Debug)]
pub(crate) struct Line {
    stream: TcpStream,
    buffer: [u8; 256],
    filled: usize,
}

impl Line {
    pub(crate) async fn open(server: SocketAddr) -> Result<Self, Wrong> {
        let stream = TcpStream::connect(server).await.map_err(|_| Wrong::NoConnection)?;
        Ok(Self { stream, buffer: [0; 256], filled: 0 })
    }

    pub(crate) async fn send(&mut self, request: &str) -> Result<(), Wrong> {
        self.stream.write_all(request.as_bytes()).await.map_err(|_| Wrong::NoConnection)
    }

    /// Passes the next response to `read`, or `None` if the server has closed the connection.
    ///
    /// # Errors
    /// If the connection fails or ends within a response, or the response overflows the buffer.
    pub(crate) async fn answer<T>(
        &mut self,
        read: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Result<T, Wrong> {
        loop {
            let received = &self.buffer[..self.filled];
            if let Some(end) = received.iter().position(|byte| *byte == b'}') {
                let value = read(Some(&received[..=end]));
                self.buffer.copy_within(end + 1..self.filled, 0);
                self.filled -= end + 1;
                return Ok(value);
            }
            match self.stream.read(&mut self.buffer[self.filled..]).await {
                Ok(0) if self.filled == 0 => return Ok(read(None)),
                Ok(0) => return Err(Wrong::Bytes),
                Ok(count) => self.filled += count,
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {
                    return Err(Wrong::Reset);
                }
                Err(_) => return Err(Wrong::NoConnection),
            }
        }
    }

    /// Waits for the response to a RECONNECT, and fails unless it names the socket `partner`.
    pub(crate) async fn expect_repair(&mut self, partner: usize) -> Result<(), Wrong> {
        let right = protocol::repaired(partner);
        self.answer(|answer| match answer {
            Some(bytes) if bytes == right.as_bytes() => Ok(()),
            Some(_) => Err(Wrong::Bytes),
            None => Err(Wrong::ClosedEarly),
        })
        .await?
    }

    /// Waits for the server to close the connection, and fails if more data arrives first.
    pub(crate) async fn expect_end(&mut self) -> Result<(), Wrong> {
        self.answer(|answer| answer.map_or(Ok(()), |_| Err(Wrong::Bytes))).await?
    }
}

/// Polls until `reached` returns true, or until the timeout `patience` expires.
pub(crate) async fn poll(patience: Duration, reached: impl Fn() -> bool) {
    let end = clock::now() + patience;
    while !reached() && clock::now() < end {
        sleep(Duration::from_millis(1)).await;
    }
}

/// The clients of one chain, on this thread's [`LocalSet`].
#[derive(Clone, Debug)]
pub(crate) struct Chain {
    doors: Doors,
    ledger: Rc<RefCell<Ledger>>,
    meter: Rc<RefCell<Meter>>,
}

impl Chain {
    /// Joins the first client, which gets no response until the second client joins.
    pub(crate) fn begin(doors: &Doors) -> Self {
        let chain = Self { doors: doors.clone(), ledger: Rc::default(), meter: Rc::default() };
        chain.join(None);
        chain
    }

    /// Joins more clients, and then verifies the whole chain. `edge` is as for [`links`].
    pub(crate) async fn grow(&self, plan: &Plan, edge: &mut dyn FnMut()) -> Outcome {
        run(plan, &self.meter, edge, |turn| self.join(Some(turn))).await;
        // The server closes every connection except the newest client's, which awaits a neighbour.
        poll(plan.patience, || self.ledger.borrow().open() <= 1).await;
        self.meter.take().outcome(self.ledger.borrow_mut().judge())
    }

    fn join(&self, turn: Option<Turn>) {
        let (place, due) = turn.map(|Turn { place, due }| (place, due)).unzip();
        let Self { doors, ledger, meter } = self.clone();
        let number = ledger.borrow_mut().enter(place);
        spawn_local(async move {
            let door = doors.at(number);
            if let Err(wrong) = member(number, door, due.flatten(), &ledger, &meter).await {
                ledger.borrow_mut().wrong(wrong);
            }
        });
    }
}

/// Runs one client: sends its CONNECT, and records the responses until the connection closes.
async fn member(
    number: usize,
    chain: SocketAddr,
    due: Option<Instant>,
    ledger: &RefCell<Ledger>,
    meter: &RefCell<Meter>,
) -> Result<(), Wrong> {
    let mut line = Line::open(chain).await?;
    let request = protocol::connect(number);
    ledger.borrow_mut().sent(number, due.unwrap_or_else(clock::now));
    line.send(&request).await?;
    loop {
        let link = |bytes: &[u8]| protocol::read_link(bytes).ok_or(Wrong::Bytes);
        let Some((part, partner)) = line.answer(|answer| answer.map(link).transpose()).await??
        else {
            ledger.borrow_mut().closed(number);
            return Ok(());
        };
        if let Some(took) = ledger.borrow_mut().told(number, part, partner, clock::now()) {
            meter.borrow_mut().record(took);
        }
    }
}

async fn repair_all(plan: &Plan, repair: &Doors, edge: &mut dyn FnMut()) -> Outcome {
    each(plan, edge, |number, turn, meter| pair(number, repair.clone(), turn, meter)).await
}

/// Runs independent operations according to the plan. `one` performs a single operation, and
/// returns its permit on success.
pub(crate) async fn each<F>(
    plan: &Plan,
    edge: &mut dyn FnMut(),
    one: impl Fn(usize, Turn, Rc<RefCell<Meter>>) -> F,
) -> Outcome
where
    F: Future<Output = Result<OwnedSemaphorePermit, Wrong>> + 'static,
{
    let meter = Rc::new(RefCell::new(Meter::default()));
    let wrongs = Rc::new(RefCell::new(Wrongs::default()));
    let (begun, ended) = (Cell::new(0_usize), Rc::new(Cell::new(0_usize)));
    run(plan, &meter, edge, |turn| {
        let one = one(begun.replace(begun.get() + 1), turn, meter.clone());
        let (wrongs, ended) = (wrongs.clone(), ended.clone());
        spawn_local(async move {
            match one.await {
                Ok(_place) => ended.set(ended.get() + 1),
                Err(wrong) => wrongs.borrow_mut().add(wrong),
            }
        });
    })
    .await;
    let all_ended = || ended.get() as u64 + wrongs.borrow().total() == begun.get() as u64;
    poll(plan.patience, all_ended).await;
    let mut wrongs = wrongs.take();
    wrongs.add_many(Wrong::Untold, begun.get() as u64 - ended.get() as u64 - wrongs.total());
    meter.borrow_mut().outcome(wrongs)
}

/// Performs one repair: connects two sockets, and checks that each gets the other as its partner.
async fn pair(
    number: usize,
    repair: Doors,
    Turn { place, due }: Turn,
    meter: Rc<RefCell<Meter>>,
) -> Result<OwnedSemaphorePermit, Wrong> {
    let (id, one, other) = (number.to_string(), 2 * number, 2 * number + 1);
    let answered = async {
        let mut waiter = Line::open(repair.at(one)).await?;
        waiter.send(&protocol::reconnect(&id, one)).await?;
        let mut second = Line::open(repair.at(other)).await?;
        let request = protocol::reconnect(&id, other);
        let sent = due.unwrap_or_else(clock::now);
        second.send(&request).await?;
        tokio::try_join!(waiter.expect_repair(other), second.expect_repair(one))?;
        meter.borrow_mut().record(clock::now() - sent);
        Ok((waiter, second))
    };
    let (mut waiter, mut second) = match answered.await {
        Ok(lines) => lines,
        Err(wrong) => {
            place.forget();
            return Err(wrong);
        }
    };
    tokio::try_join!(waiter.expect_end(), second.expect_end())?;
    Ok(place)
}

/// Calls `begin` for each free permit until the plan ends, then waits for the running operations.
async fn run(plan: &Plan, meter: &RefCell<Meter>, edge: &mut dyn FnMut(), begin: impl Fn(Turn)) {
    let window = Arc::new(Semaphore::new(plan.clients));
    let mut arrivals = plan.rate.map(arrivals);
    let over = Cell::new(false);
    let count_max = match plan.extent {
        Extent::Count(count) => count,
        Extent::Time { .. } => usize::MAX,
    };
    let fill = async {
        for _ in 0..count_max {
            let due = match &mut arrivals {
                Some(arrivals) => arrivals.recv().await,
                None => None,
            };
            let place = timeout(plan.patience, window.clone().acquire_owned()).await;
            match place {
                Ok(Ok(place)) if !over.get() => begin(Turn { place, due }),
                Ok(_) => break,
                Err(_) => return,
            }
        }
        let all_clients = u32::try_from(plan.clients).expect("a window is far smaller");
        let _ = timeout(plan.patience, window.acquire_many(all_clients)).await;
    };
    match plan.extent {
        Extent::Count(_) => {
            meter.borrow_mut().begin();
            edge();
            fill.await;
            meter.borrow_mut().end();
            edge();
        }
        Extent::Time { warm_up, measured } => {
            let time = async {
                sleep(warm_up).await;
                meter.borrow_mut().begin();
                edge();
                sleep(measured).await;
                meter.borrow_mut().end();
                edge();
                over.set(true);
            };
            tokio::join!(fill, time);
        }
    }
}

/// The permission to start one operation.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(crate) place: OwnedSemaphorePermit,
    /// The operation's scheduled start, if the plan has a fixed rate.
    pub(crate) due: Option<Instant>,
}

/// Returns a channel that yields each scheduled start time when it is reached. A separate thread
/// sends the times, because tokio's timers have a resolution of only one millisecond.
fn arrivals(per_second: f64) -> mpsc::UnboundedReceiver<Instant> {
    let (sender, arrivals) = mpsc::unbounded_channel();
    thread::spawn(move || {
        let begun = clock::now();
        for number in 0_u32.. {
            let due = begun + Duration::from_secs_f64(f64::from(number) / per_second);
            thread::sleep(due.saturating_duration_since(clock::now()));
            if sender.send(due).is_err() {
                return;
            }
        }
    });
    arrivals
}

/// Collects the latencies of the operations that complete during the measured period.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    begun: Option<Instant>,
    span: Duration,
    took_us: Vec<u32>,
}

impl Meter {
    fn begin(&mut self) {
        self.begun = Some(clock::now());
    }

    pub(crate) fn record(&mut self, took: Duration) {
        if self.begun.is_some() {
            self.took_us.push(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        }
    }

    fn end(&mut self) {
        let begun = self.begun.take().expect("it was begun");
        self.span = clock::now() - begun;
    }

    fn outcome(&mut self, wrongs: Wrongs) -> Outcome {
        self.took_us.sort_unstable();
        let took_ms = |share: usize| {
            let at = self.took_us.len().saturating_sub(1) * share / 100;
            f64::from(self.took_us.get(at).copied().unwrap_or_default()) / 1000.0
        };
        Outcome {
            per_second: self.took_us.len() as f64 / self.span.as_secs_f64(),
            p50_ms: took_ms(50),
            p99_ms: took_ms(99),
            wrongs,
        }
    }
}
