//! Clients of protocol 2 beside legacy ones, at one instance as it is shipped: how fast they come
//! back, and are linked past one that leaves. `benches/README.md` tells more.

#![expect(clippy::print_stderr, reason = "progress is printed as it is made")]

#[path = "../support/protocol.rs"]
#[allow(dead_code, reason = "the other benchmark uses the rest")]
mod protocol;
#[path = "../support/report.rs"]
#[allow(dead_code, reason = "the other benchmark uses the rest")]
mod report;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::{
    cell::{Cell, RefCell},
    io,
    net::SocketAddr,
    rc::Rc,
    time::{Duration, Instant},
};

use clap::{Parser, ValueEnum};
use emnetchain::{
    client::{Chain, Event},
    clock,
};
use report::{Table, median, milliseconds, ratio, whole};
use support::Service;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    net::{TcpStream, UdpSocket},
    task::{LocalSet, spawn_local},
};

/// Measures clients of protocol 2 beside legacy ones.
#[derive(Debug, Parser)]
#[command(name = "talks")]
struct Options {
    /// What to measure.
    #[arg(value_enum, default_values_t = Job::value_variants().to_vec())]
    jobs: Vec<Job>,
    /// Clients at work at once; one figure for each.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 64, 1024])]
    clients: Vec<usize>,
    /// How often the two protocols take turns.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// How long one figure is measured, in seconds.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Job {
    /// Clients that ask again, until they are told both neighbours.
    Returns,
    /// Two that lost the one between them, until both are told each other.
    Repairs,
    /// Messages between two nodes of the client kit, beside plain datagrams.
    Link,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Legacy,
    Second,
}

const PROTOCOLS: [Protocol; 2] = [Protocol::Legacy, Protocol::Second];

fn main() -> io::Result<()> {
    let options = Options::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let run = |job| LocalSet::new().block_on(&runtime, measure(&options, job));
    options.jobs.iter().try_for_each(|job| run(*job))
}

async fn measure(options: &Options, job: Job) -> io::Result<()> {
    match job {
        Job::Repairs | Job::Returns => rates(options, job).await,
        Job::Link => messages(options).await,
    }
}

/// One client's connection.
#[derive(Debug)]
struct Client {
    stream: BufReader<TcpStream>,
}

/// The text of a client's CONNECT. Its sockets follow from its number.
fn connect(number: usize, protocol: Protocol, chain: &str, seq: usize) -> String {
    let legacy = protocol::connect(number);
    match protocol {
        Protocol::Legacy => legacy,
        Protocol::Second => {
            let fields = legacy.trim_end_matches('}');
            format!("{fields},\"v\":2,\"secret\":\"{number:022}\",\"seq\":{seq}{chain}}}\n")
        }
    }
}

impl Client {
    async fn open(door: SocketAddr, request: &str) -> io::Result<Self> {
        let mut stream = TcpStream::connect(door).await?;
        stream.write_all(request.as_bytes()).await?;
        Ok(Self { stream: BufReader::with_capacity(512, stream) })
    }

    async fn say(&mut self, text: &str) -> io::Result<()> {
        self.stream.write_all(text.as_bytes()).await
    }

    /// Waits until this side (or any) is told its partner, or that it is the first and has none.
    async fn told(&mut self, part: &str) -> io::Result<()> {
        loop {
            let mut object = Vec::new();
            self.stream.read_until(b'}', &mut object).await?;
            let text = String::from_utf8_lossy(&object);
            if text.is_empty() || text.contains("ERROR") {
                return Err(io::Error::other(format!(
                    "instead of a partner of {part:?}: {text:?}"
                )));
            }
            let is_partner = text.contains(r#""ip":"#) || text.contains(r#""why":"first""#);
            if is_partner && text.contains(part) {
                return Ok(());
            }
        }
    }
}

/// The clients of a run, and the times that they took.
#[derive(Debug, Default)]
struct Run {
    next: Cell<usize>,
    seq: Cell<usize>,
    took: RefCell<Vec<f64>>,
}

impl Run {
    fn number(&self) -> usize {
        self.next.replace(self.next.get() + 1)
    }

    fn seq(&self) -> usize {
        self.seq.set(self.seq.get() + 1);
        self.seq.get()
    }

    fn record(&self, begun: Instant) {
        self.took.borrow_mut().push((clock::now() - begun).as_secs_f64() * 1000.0);
    }
}

async fn rates(options: &Options, job: Job) -> io::Result<()> {
    let mut table =
        Table::new(&["job", "protocol", "clients", "per s", "p50 ms", "p99 ms", "legacy/it"]);
    for clients in &options.clients {
        let mut figures = [Vec::new(), Vec::new()];
        for round in 1..=options.rounds {
            for (protocol, figures) in PROTOCOLS.into_iter().zip(&mut figures) {
                let figure = rate(options, job, *clients, protocol).await?;
                eprintln!("{job:?} {clients:>5}, round {round}: {protocol:?} {:>8.0}/s", figure[0]);
                figures.push(figure);
            }
        }
        for (protocol, own) in PROTOCOLS.into_iter().zip(&figures) {
            let middle = |at: usize| median(own.iter().map(|figure| figure[at]).collect());
            let slower = figures[0].iter().zip(own).map(|(legacy, own)| legacy[0] / own[0]);
            table.row(vec![
                format!("{job:?}").to_lowercase(),
                format!("{protocol:?}").to_lowercase(),
                clients.to_string(),
                whole(middle(0)),
                milliseconds(middle(1)),
                milliseconds(middle(2)),
                ratio(&slower.collect::<Vec<_>>()),
            ]);
        }
    }
    table.print();
    Ok(())
}

/// Returns the rate, the median and the 99th percentile of one run, at a fresh instance.
async fn rate(
    options: &Options,
    job: Job,
    clients: usize,
    protocol: Protocol,
) -> io::Result<[f64; 3]> {
    let directory = TempDir::new()?;
    let service = Service::start(directory.path(), &[]);
    let (chain, repair, run) = (service.chain(), service.repair(), Rc::new(Run::default()));
    let mut first = Client::open(chain, &connect(run.number(), protocol, "", 1)).await?;
    while service.metric("emnetchain_clients") < 1.0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    if job == Job::Returns {
        joined(chain, protocol, &run, (first, 2 * clients + 100)).await?;
    } else {
        spawn_local(async move { first.told("head").await });
    }
    work(clients, options, &run, |worker, end| {
        let run = Rc::clone(&run);
        async move {
            match (job, protocol) {
                (Job::Returns, _) => come_back(chain, protocol, &run, (worker, clients), end).await,
                (_, Protocol::Legacy) => pair(repair, &run, end).await,
                (_, Protocol::Second) => leave(chain, &run, worker, end).await,
            }
        }
    })
    .await
}

/// Has this many clients at work until the time is up. Returns how often one was done in a second,
/// and the median and the 99th percentile of the times, in milliseconds.
async fn work<F: Future<Output = io::Result<()>> + 'static>(
    clients: usize,
    options: &Options,
    run: &Run,
    begin: impl Fn(usize, Instant) -> F,
) -> io::Result<[f64; 3]> {
    let begun = clock::now();
    let end = begun + Duration::from_secs_f64(options.seconds);
    let workers: Vec<_> = (0..clients).map(|worker| spawn_local(begin(worker, end))).collect();
    for worker in workers {
        worker.await??;
    }
    let seconds = (clock::now() - begun).as_secs_f64();
    let mut took = run.took.take();
    took.sort_unstable_by(f64::total_cmp);
    let rank = |share: f64| took[(took.len() as f64 * share) as usize];
    Ok([took.len() as f64 / seconds, rank(0.5), rank(0.99)])
}

/// Has this many clients join behind the first one.
async fn joined(
    door: SocketAddr,
    protocol: Protocol,
    run: &Run,
    (mut before, count): (Client, usize),
) -> io::Result<()> {
    for _ in 0..count {
        let mut client =
            Client::open(door, &connect(run.number(), protocol, "", run.seq())).await?;
        client.told("tail").await?;
        before.told("head").await?;
        before = client;
    }
    Ok(())
}

async fn come_back(
    door: SocketAddr,
    protocol: Protocol,
    run: &Run,
    (worker, clients): (usize, usize),
    end: Instant,
) -> io::Result<()> {
    // Each has clients of its own, of those that have both neighbours.
    let own =
        (1..run.next.get() - 1).filter(|number| number % clients == worker).collect::<Vec<_>>();
    for number in own.iter().cycle() {
        let begun = clock::now();
        if begun >= end {
            break;
        }
        let mut client = Client::open(door, &connect(*number, protocol, "", run.seq())).await?;
        client.told("").await?;
        client.told("").await?;
        run.record(begun);
    }
    Ok(())
}

/// Pairs two legacy clients that have lost the one between them, by its id.
async fn pair(door: SocketAddr, run: &Run, end: Instant) -> io::Result<()> {
    while clock::now() < end {
        let [first, second] = [run.number(), run.number()];
        let id = first.to_string();
        let mut one = Client::open(door, &protocol::reconnect(&id, first)).await?;
        let begun = clock::now();
        let mut other = Client::open(door, &protocol::reconnect(&id, second)).await?;
        one.told("").await?;
        other.told("").await?;
        run.record(begun);
    }
    Ok(())
}

/// Has the middle one of three leave, and another one join behind them.
async fn leave(door: SocketAddr, run: &Run, worker: usize, end: Instant) -> io::Result<()> {
    let chain = format!(r#","chain":"w{worker}""#);
    let open = async || {
        let request = connect(run.number(), Protocol::Second, &chain, 1);
        let mut client = Client::open(door, &request).await?;
        client.told("tail").await?;
        Ok::<_, io::Error>(client)
    };
    let (mut first, mut middle) = (open().await?, open().await?);
    first.told("head").await?;
    while clock::now() < end {
        let mut last = open().await?;
        middle.told("head").await?;
        let begun = clock::now();
        middle.say("{\"msg\":\"LEAVE\"}\n").await?;
        first.told("head").await?;
        last.told("tail").await?;
        run.record(begun);
        middle = last;
    }
    Ok(())
}

/// Sender and receiver share one thread, so the figures are for one processor.
async fn messages(options: &Options) -> io::Result<()> {
    let directory = TempDir::new()?;
    let service = Service::start(directory.path(), &[]);
    let url = format!("emnet://{}", service.chain());
    let join = async || Chain::join(&url).await.map_err(io::Error::other);
    let (mut from, mut to) = (join().await?, join().await?);
    // Either of them may have come first.
    let part = loop {
        if let Some(Event::Up { part, .. }) = from.next().await {
            break part;
        }
    };
    while !matches!(to.next().await, Some(Event::Up { .. })) {}
    let heard = Rc::new(Cell::new(0));
    let count = Rc::clone(&heard);
    spawn_local(async move {
        while let Some(event) = to.next().await {
            count.set(count.get() + usize::from(matches!(event, Event::Message { .. })));
        }
    });
    let [one, other] =
        [UdpSocket::bind("127.0.0.1:0").await?, UdpSocket::bind("127.0.0.1:0").await?];
    one.connect(other.local_addr()?).await?;
    let count = Rc::clone(&heard);
    spawn_local(async move {
        let mut buffer = [0; 2048];
        while other.recv(&mut buffer).await.is_ok() {
            count.set(count.get() + 1);
        }
    });
    let mut table = Table::new(&["job", "over", "bytes", "sent per s", "heard per s"]);
    for bytes in [64, 1200] {
        let message = vec![7; bytes];
        for is_plain in [true, false] {
            heard.set(0);
            let (begun, mut sent) = (clock::now(), 0);
            while clock::now() - begun < Duration::from_secs_f64(options.seconds) {
                for _ in 0..16 {
                    match is_plain {
                        true => _ = one.send(&message).await?,
                        false => from.send(part, &message[..]).await.map_err(io::Error::other)?,
                    }
                    sent += 1;
                }
                tokio::task::yield_now().await;
            }
            let seconds = (clock::now() - begun).as_secs_f64();
            let [sent, heard] = [sent, heard.get()].map(|count| whole(count as f64 / seconds));
            let over = if is_plain { "plain UDP" } else { "a link" };
            table.row(vec!["link".into(), over.into(), bytes.to_string(), sent, heard]);
        }
    }
    table.print();
    Ok(())
}
