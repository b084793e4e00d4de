//! The job `large`: compares the throughput and latency of joins in a large and a small registry,
//! and measures how metrics scrapes, searches and snapshots affect them.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpStream},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{
    fill::filling,
    load::{Chain, Outcome, Plan},
    process::{Program, Server, fresh_directory},
};

/// The number of clients in the small registry, which serves as the comparison.
const SMALL: usize = 10_000;

/// An operator's HTTP request that is repeated while joins are measured.
#[derive(Clone, Copy, Debug)]
struct Chore {
    path: &'static str,
    /// The time between a response and the next request.
    pause: Duration,
}

const SCRAPES: Chore = Chore { path: "/metrics", pause: Duration::from_millis(100) };

/// Searches without a pause. No client matches, so each search reads every record.
const SEARCHES: Chore = Chore { path: "/api/v1/find?text=nobody", pause: Duration::ZERO };

/// Requests backups without a pause. Each backup makes the instance build and send a new snapshot.
const SNAPSHOTS: Chore = Chore { path: "/api/v1/backup", pause: Duration::ZERO };

/// The cases that each round measures. The table shows each case relative to the first.
pub(crate) const CASES: [&str; 5] =
    ["large", "small", "large, scrapes", "large, searches", "large, snapshots"];

/// Fills a registry with `count` clients, and returns each round's outcomes in the order of
/// [`CASES`]. Must run on a [`tokio::task::LocalSet`].
///
/// # Errors
/// If a server does not start, violates the protocol while it fills, or fails an HTTP request.
pub(crate) async fn large(
    program: &Program,
    count: usize,
    plan: &Plan,
    rounds: usize,
) -> io::Result<Vec<[Outcome; CASES.len()]>> {
    println!("filling a registry with {count} clients");
    let large = Populated::start(program, count, plan.patience).await?;
    let mut all = Vec::new();
    for round in 0..rounds {
        // Each round sends its HTTP requests to the next instance, so the leader gets some too.
        let http = large.server.http.at(round);
        let token = large.admin_header(http)?;
        let small = Populated::start(program, SMALL, plan.patience).await?.links(plan).await;
        let quiet = large.links(plan).await;
        let (scraped, scrapes) = SCRAPES.beside(http, &token, large.links(plan)).await?;
        let (searched, searches) = SEARCHES.beside(http, &token, large.links(plan)).await?;
        let (copied, snapshots) = SNAPSHOTS.beside(http, &token, large.links(plan)).await?;
        let counts = format!("{scrapes} scrapes, {searches} searches, {snapshots} snapshots");
        println!("large, round {}: {counts}", round + 1);
        all.push([quiet, small, scraped, searched, copied]);
    }
    Ok(all)
}

/// A server with one chain of clients.
struct Populated {
    chain: Chain,
    server: Server,
    directory: TempDir,
}

impl Populated {
    async fn start(program: &Program, count: usize, patience: Duration) -> io::Result<Self> {
        let directory = fresh_directory()?;
        let server = Server::start(program, directory.path())?;
        let chain = Chain::begin(&server.chain);
        let wrongs = chain.grow(&filling(count, patience), &mut || ()).await.wrongs;
        if wrongs.total() > 0 {
            return Err(io::Error::other(format!("the server was wrong as it filled: {wrongs}")));
        }
        Ok(Self { chain, server, directory })
    }

    /// Returns the header line with the admin token that the instance at `http` has made, if any.
    fn admin_header(&self, http: SocketAddr) -> io::Result<String> {
        let data_dirs = fs::read_dir(&self.directory)?.flatten();
        let mut tokens =
            data_dirs.filter_map(|it| fs::read_to_string(it.path().join("admin.token")).ok());
        let token = tokens.find(|token| token.trim().ends_with(&format!("@{http}")));
        Ok(token.map_or_default(|it| format!("Authorization: Bearer {}\r\n", it.trim())))
    }

    async fn links(&self, plan: &Plan) -> Outcome {
        self.chain.grow(plan, &mut || ()).await
    }
}

impl Chore {
    /// Repeats the request while `load` runs. Returns the load's outcome and the request count.
    async fn beside(
        self,
        http: SocketAddr,
        token: &str,
        load: impl Future<Output = Outcome>,
    ) -> io::Result<(Outcome, usize)> {
        let (running, ended) = mpsc::channel::<()>();
        let token = token.to_owned();
        let operator = thread::spawn(move || {
            let mut done = 0;
            while ended.recv_timeout(self.pause) == Err(RecvTimeoutError::Timeout) {
                self.fetch(http, &token)?;
                done += 1;
            }
            io::Result::Ok(done)
        });
        let outcome = load.await;
        drop(running);
        Ok((outcome, operator.join().expect("it does not panic")?))
    }

    fn fetch(self, http: SocketAddr, token: &str) -> io::Result<()> {
        let (mut stream, path) = (TcpStream::connect(http)?, self.path);
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {http}\r\n{token}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let (mut answer, mut status) = (BufReader::with_capacity(1 << 16, stream), String::new());
        answer.read_line(&mut status)?;
        if !status.starts_with("HTTP/1.1 200") {
            return Err(io::Error::other(format!("{path} is answered with {status:?}")));
        }
        io::copy(&mut answer, &mut io::sink()).map(drop)
    }
}
