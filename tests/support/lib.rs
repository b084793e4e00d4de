//! Shared code for tests of the whole service. It runs the real program as a child process, and
//! provides clients that are plain sockets. The system picks the ports, data lives in temporary
//! directories, every wait has a timeout, and every process is killed by the handle that started
//! it.

#![cfg(unix)]
#![allow(missing_docs, missing_debug_implementations, reason = "only tests use this crate")]
#![allow(
    clippy::unwrap_used,
    clippy::print_stderr,
    reason = "a test fails by panicking, and says why"
)]

pub mod backend;
pub mod cluster;
pub mod crowd;
pub mod dashboards;
mod finish;
pub mod history;
pub mod identity;
pub mod legacy;
pub mod links;
pub mod load;
pub mod mount;
#[cfg(target_os = "linux")]
pub mod net;
pub mod operator;
pub mod privileged;
pub mod process;
pub mod proofs;
pub mod python;
pub mod release;
pub mod site;
pub mod slow;
pub mod strangers;

pub use emnetchain_fuzz::TestRng;
pub use finish::{Finish, output_of};

use std::{
    assert_matches,
    collections::BTreeSet,
    fmt::Debug,
    io::{BufRead, BufReader, ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use emnetchain_common::base::clock;

/// The timeout for anything that a test waits for. It is long, because machines can be busy.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// How long to listen before concluding that nothing was sent.
pub const SILENCE: Duration = Duration::from_millis(300);

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

/// Returns the path of the program under test. Cargo names it only when it runs a test, not when
/// it compiles this crate.
fn program() -> PathBuf {
    std::env::var_os("CARGO_BIN_EXE_EMNetChain").expect("Cargo runs the test").into()
}

/// Returns whether `EMNETCHAIN_SOAK=1` asks for the long form of a test.
pub fn is_soak() -> bool {
    std::env::var_os("EMNETCHAIN_SOAK").is_some_and(|value| value == "1")
}

/// Returns whether `EMNETCHAIN_CHECK_SPEED=1` asks for the assertions of a time or a rate. They
/// hold only on an idle machine, so only `make performance` sets it.
pub fn checks_speed() -> bool {
    std::env::var_os("EMNETCHAIN_CHECK_SPEED").is_some_and(|value| value == "1")
}

/// Returns a free loopback address, for an instance that keeps it across restarts. The port is
/// below the ephemeral range, so the system does not give it to another socket meanwhile.
pub fn free_address() -> SocketAddr {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // nextest runs each test in a process of its own, and numbers the processes that run at once.
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").map(|it| it.parse::<u32>().unwrap());
    let (first, count) = slot.map_or((10_000, 20_000), |it| (10_000 + it % 20 * 1000, 1000));
    let tried = || {
        let number = NEXT.fetch_add(1, Ordering::Relaxed) + std::process::id() * 37;
        let port = u16::try_from(first + number % count).expect("in range");
        // The probe must not listen. A child process that another thread is starting holds a copy
        // of the socket for a moment, and a listening copy would block the port.
        let probe = tokio::net::TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind(([127, 0, 0, 1], port).into()).ok()?;
        probe.local_addr().ok()
    };
    std::iter::repeat_with(tried).take(20_000).flatten().next().expect("a port is free")
}

/// The service as a child process with its data in a folder.
#[derive(Debug)]
pub struct Service {
    child: Child,
    data_dir: PathBuf,
    arguments: Vec<String>,
    banners: Vec<(String, SocketAddr)>,
    log: Arc<Mutex<String>>,
    log_reader: thread::JoinHandle<()>,
}

impl Service {
    /// Starts the service on free ports and waits for its banner lines.
    pub fn start(data_dir: &Path, arguments: &[&str]) -> Self {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        Self::try_start(data_dir, arguments).unwrap_or_else(|(status, log)| {
            panic!("the service ended at once with {status}:\n{log}");
        })
    }

    /// Starts the service with a limit on its open files.
    pub fn start_with_files_max(data_dir: &Path, files_max: usize, arguments: &[&str]) -> Self {
        let arguments: Vec<String> = arguments.iter().map(|text| (*text).to_owned()).collect();
        let files_max = files_max.to_string();
        let limited = ["/bin/sh", "-c", r#"ulimit -n "$1"; shift; exec "$@""#, "sh", &files_max];
        Self::try_start_through(&limited, data_dir, arguments).unwrap_or_else(|(status, log)| {
            panic!("the service ended at once with {status}:\n{log}");
        })
    }

    /// Starts the service. Returns its exit status and log if it exits before it listens.
    pub fn try_start(
        data_dir: &Path,
        arguments: Vec<String>,
    ) -> Result<Self, (ExitStatus, String)> {
        Self::try_start_through(&[], data_dir, arguments)
    }

    /// As [`Self::try_start`], through a wrapper program. The wrapper gets the service's command
    /// line as its last arguments and must `exec` it, so that signals and exit codes are the
    /// service's own.
    pub fn try_start_through(
        wrapper: &[&str],
        data_dir: &Path,
        arguments: Vec<String>,
    ) -> Result<Self, (ExitStatus, String)> {
        Self::try_start_at(ANYWHERE, wrapper, data_dir, arguments)
    }

    /// As [`Self::try_start_through`], with the addresses of the chain server, the repair server
    /// and HTTP.
    pub fn try_start_at(
        addresses: [&str; 3],
        wrapper: &[&str],
        data_dir: &Path,
        arguments: Vec<String>,
    ) -> Result<Self, (ExitStatus, String)> {
        let command = command_at(addresses, wrapper, data_dir, &arguments);
        Self::try_start_as(command, data_dir, arguments)
    }

    /// Starts the service with the test's own command. [`Self::start_again`] does not reuse that
    /// command, so it works only if `arguments` also suit [`Self::try_start`].
    pub fn try_start_as(
        mut command: Command,
        data_dir: &Path,
        arguments: Vec<String>,
    ) -> Result<Self, (ExitStatus, String)> {
        // The caller's environment selects the scheduler of every instance.
        let threads = "TOKIO_WORKER_THREADS";
        if command.get_envs().all(|(name, _)| name != threads) {
            command.envs(std::env::var_os(threads).map(|count| (threads, count)));
        }
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program can be started");
        let log = Arc::new(Mutex::new(String::new()));
        let log_reader = follow(child.stderr.take().expect("piped"), Arc::clone(&log));
        let lines = lines_of(child.stdout.take().expect("piped"));
        let mut banners = Vec::new();
        // The HTTP server's banner is printed last.
        while banners.last().is_none_or(|(name, _)| name != "HTTP") {
            let line = match lines.recv_timeout(PATIENCE) {
                Ok(line) => line,
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    let status = child.wait().expect("it can be waited for");
                    log_reader.join().expect("the reader does not panic");
                    return Err((status, log.lock().unwrap().clone()));
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    let _ = child.kill();
                    let _ = child.wait();
                    panic!("neither serves nor ends:\n{}", log.lock().unwrap());
                }
            };
            let (name, address) = line.split_once(" Server listening on ").expect("a banner");
            banners.push((name.to_owned(), address.parse().expect("a bound address")));
        }
        let data_dir = data_dir.to_owned();
        Ok(Self { child, data_dir, arguments, banners, log, log_reader })
    }

    /// Returns the address that the banner line of this server announced, such as for `HTTP`.
    pub fn address(&self, server: &str) -> SocketAddr {
        self.banners.iter().find(|(name, _)| name == server).expect("it is announced").1
    }

    /// Whether it printed a banner line for this server.
    pub fn announces(&self, server: &str) -> bool {
        self.banners.iter().any(|(name, _)| name == server)
    }

    /// Where clients send CONNECT.
    pub fn chain(&self) -> SocketAddr {
        self.address("EMNetChain")
    }

    /// Where clients send RECONNECT.
    pub fn repair(&self) -> SocketAddr {
        self.address("EMDisi")
    }

    /// The process id, for looking into `/proc`.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        self.log.lock().unwrap().clone()
    }

    /// Kills it with SIGKILL. Panics if it had already exited.
    pub fn kill(&mut self) {
        self.child.kill().expect("it runs");
        let status = self.child.wait().expect("it can be waited for");
        self.wait_for_log();
        assert_eq!(status.signal(), Some(9), "it ended by itself:\n{}", self.log());
    }

    /// Kills it unless it has already exited, and returns its exit status.
    pub fn end(&mut self) -> ExitStatus {
        let _ = self.child.kill();
        let status = self.child.wait().expect("it can be waited for");
        self.wait_for_log();
        status
    }

    /// Kills it, and starts it again with the same data directory.
    pub fn kill_and_restart(mut self) -> Self {
        self.kill();
        self.start_again()
    }

    /// Starts a new process with the same data directory and arguments. The old process must have
    /// exited.
    pub fn start_again(&self) -> Self {
        Self::try_start(&self.data_dir, self.arguments.clone())
            .unwrap_or_else(|(status, log)| panic!("it does not start again: {status}\n{log}"))
    }

    /// Sends SIGTERM, and waits for it to exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal("TERM");
        self.wait()
    }

    /// Sends a signal by name.
    pub fn signal(&self, name: &str) {
        process::signal(&self.child, name);
    }

    /// Waits for it to exit by itself.
    pub fn wait(&mut self) -> ExitStatus {
        let ended = || self.child.try_wait().expect("it can be waited for");
        let status = eventually("the service ends", ended);
        self.wait_for_log();
        status
    }

    /// Waits up to 2 s until the log of an exited process has been read completely. The limit is
    /// for a wrapper that keeps the pipe open for longer, without writing to it.
    fn wait_for_log(&self) {
        let deadline = clock::now() + Duration::from_secs(2);
        while !self.log_reader.is_finished() && clock::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns its exit status if it exits by itself within `time`.
    pub fn wait_within(&mut self, time: Duration) -> Option<ExitStatus> {
        let deadline = clock::now() + time;
        loop {
            let status = self.child.try_wait().expect("it can be waited for");
            if status.is_some() {
                self.wait_for_log();
            }
            if status.is_some() || clock::now() >= deadline {
                return status;
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    /// Returns the file of its own admin token, if a mount namespace hides that from the commands.
    fn hidden_token_file(&self) -> Option<PathBuf> {
        let file = self.data_dir.join("admin.token");
        let inside = PathBuf::from(format!("/proc/{}/root{}", self.pid(), file.display()));
        (!file.exists() && inside.exists()).then_some(inside)
    }

    /// Returns the admin token that it has made; empty for a release that makes none.
    pub fn admin_token(&self) -> String {
        let file = self.hidden_token_file().unwrap_or_else(|| self.data_dir.join("admin.token"));
        std::fs::read_to_string(file).unwrap_or_default().trim().to_owned()
    }

    /// Returns the header line with [`Self::admin_token`], if there is such a token.
    pub fn admin_header(&self) -> String {
        let token = self.admin_token();
        if token.is_empty() { token } else { format!("authorization: Bearer {token}\r\n") }
    }

    /// Sends a GET to its HTTP server, and returns the status code and the body. Only a request for
    /// a room carries the admin token.
    pub fn get(&self, path: &str) -> (u16, String) {
        let mut client = Client::connect(self.address("HTTP"));
        let token =
            if path.starts_with("/api/v1/room") { self.admin_header() } else { String::new() };
        client.send(format!(
            "GET {path} HTTP/1.1\r\nhost: localhost\r\n{token}connection: close\r\n\r\n"
        ));
        let answer = client.rest();
        let (head, body) = answer.split_once("\r\n\r\n").expect("an HTTP answer");
        let code = head.split(' ').nth(1).expect("a status line").parse().expect("a code");
        (code, body.to_owned())
    }

    /// Returns a sample of `/metrics` by its name with labels, or 0 if the sample is missing.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.get("/metrics");
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.map_or_default(|value| value.parse().expect("a number"))
    }

    /// Returns the sum of an integer metric over all its labels.
    pub fn metric_total(&self, name: &str) -> usize {
        let sample = |line: &str| {
            let rest = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<usize>().ok()
        };
        self.get("/metrics").1.lines().filter_map(sample).sum()
    }

    /// Waits until a sample of `/metrics` has this value. Waiting is necessary because a client may
    /// get its answer before the metric is updated.
    #[track_caller]
    pub fn expect_metric(&self, name: &str, expected: f64) {
        eventually_eq(name, || self.metric(name), expected);
    }

    /// Waits until it has logged this text, and returns the log. Lines keep their order, so the log
    /// then has all earlier lines too.
    pub fn expect_log(&self, text: &str) -> String {
        eventually(&format!("it logs {text:?}"), || Some(self.log()).filter(|it| it.contains(text)))
    }

    /// Waits until `/readyz` reports it as ready, which happens shortly after it starts to serve.
    #[track_caller]
    pub fn wait_ready(&self) {
        eventually_eq("/readyz", || self.get("/readyz"), (200, "ready\n".to_owned()));
    }

    /// Resident memory, in KiB.
    pub fn resident_kib(&self) -> u64 {
        resident_kib(self.pid())
    }

    /// Open file descriptors.
    pub fn descriptors(&self) -> usize {
        descriptors(self.pid())
    }

    /// What its descriptors refer to, such as `socket:[1234]` or a path.
    pub fn open_files(&self) -> BTreeSet<PathBuf> {
        let entries = std::fs::read_dir(format!("/proc/{}/fd", self.pid())).unwrap();
        entries.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok()).collect()
    }

    /// Waits until everything that it opened since `before` is closed again, except in its data
    /// directory, where background threads open the image and log segments at their own pace.
    pub fn expect_no_leak(&self, before: &BTreeSet<PathBuf>) {
        let deadline = clock::now() + PATIENCE;
        loop {
            let mut leaked = &self.open_files() - before;
            leaked.retain(|file| !file.starts_with(&self.data_dir));
            if leaked.is_empty() {
                return;
            }
            assert!(clock::now() < deadline, "still open: {leaked:?}");
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            eprintln!("--- log of the service\n{}", self.log());
        }
    }
}

/// Free ports on loopback.
const ANYWHERE: [&str; 3] = ["127.0.0.1:0"; 3];

/// The command that starts the service, through a wrapper if there is one.
pub fn command(wrapper: &[&str], data_dir: &Path, arguments: &[String]) -> Command {
    command_at(ANYWHERE, wrapper, data_dir, arguments)
}

fn command_at(
    [chain, repair, http]: [&str; 3],
    wrapper: &[&str],
    data_dir: &Path,
    arguments: &[String],
) -> Command {
    let program = program();
    let mut command = match wrapper.split_first() {
        Some((first, rest)) => {
            let mut command = Command::new(first);
            command.args(rest).arg(program);
            command
        }
        None => Command::new(program),
    };
    command
        .args(["-dis-addr", repair, "-chain-addr", chain])
        .args(["--http-addr", http, "--data-dir"])
        .arg(data_dir)
        .args(arguments)
        .env_clear();
    command
}

/// Reads a stream in a thread, and returns a channel that yields its lines.
fn lines_of(stream: impl Read + Send + 'static) -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    lines
}

/// Appends everything from a stream to a string, in a thread.
fn follow(
    mut stream: impl Read + Send + 'static,
    into: Arc<Mutex<String>>,
) -> thread::JoinHandle<()> {
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(count @ 1..) = stream.read(&mut buffer) {
            into.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..count]));
        }
    })
}

/// A client that is a plain TCP socket.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    read: Vec<u8>,
}

impl Client {
    /// Connects without sending anything.
    pub fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect_timeout(&address, PATIENCE).expect("it can be reached");
        stream.set_nodelay(true).unwrap();
        Self { stream, read: Vec::new() }
    }

    /// Connects and sends a text.
    pub fn say(address: SocketAddr, text: impl AsRef<[u8]>) -> Self {
        let mut client = Self::connect(address);
        client.send(text);
        client
    }

    /// Returns the connection's local address.
    pub fn local_address(&self) -> SocketAddr {
        self.stream.local_addr().expect("it is connected")
    }

    /// Sends bytes.
    pub fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).expect("it can be written to");
    }

    /// Closes the sending side.
    pub fn half_close(&self) {
        self.stream.shutdown(std::net::Shutdown::Write).expect("it is open");
    }

    /// Resets the connection, as the kernel of a rebooted machine does.
    pub fn reset(self) {
        let socket = socket2::SockRef::from(&self.stream);
        socket.set_linger(Some(Duration::ZERO)).expect("an option of every socket");
    }

    /// The next JSON object; panics at the end of the stream, a reset, or after [`PATIENCE`].
    pub fn object(&mut self) -> String {
        let deadline = clock::now() + PATIENCE;
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'}') {
                let rest = self.read.split_off(end + 1);
                let object = std::mem::replace(&mut self.read, rest);
                return String::from_utf8(object).expect("answers are text");
            }
            assert!(self.fill(deadline) > 0, "the connection was closed instead of an answer");
        }
    }

    /// The next JSON object, or `None` if the other side closes or resets instead.
    pub fn object_or_end(&mut self) -> Option<String> {
        let closed = |client: &Self| matches!(client.stream.peek(&mut [0]), Ok(0) | Err(_));
        self.stream.set_read_timeout(Some(PATIENCE)).unwrap();
        if self.read.is_empty() && closed(self) { None } else { Some(self.object()) }
    }

    /// Everything until the other side closes; panics on a reset, or after [`PATIENCE`].
    pub fn rest(&mut self) -> String {
        let deadline = clock::now() + PATIENCE;
        while self.fill(deadline) > 0 {}
        String::from_utf8(std::mem::take(&mut self.read)).expect("answers are text")
    }

    /// Returns everything that arrives until the other side closes or resets, or is silent when
    /// `time` has passed.
    pub fn hear_for(&mut self, time: Duration) -> String {
        let deadline = clock::now() + time;
        let mut buffer = [0; 4096];
        loop {
            let left = deadline.saturating_duration_since(clock::now());
            self.stream.set_read_timeout(Some(left.max(Duration::from_millis(1)))).unwrap();
            match self.stream.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
                Ok(count) => self.read.extend_from_slice(&buffer[..count]),
            }
        }
        String::from_utf8_lossy_owned(std::mem::take(&mut self.read))
    }

    /// Asserts that the other side closes without a further byte.
    pub fn expect_end(&mut self) {
        assert_eq!(self.rest(), "", "nothing more was expected");
    }

    /// Asserts that no data arrives for [`SILENCE`], and that the connection stays open.
    pub fn expect_silence(&mut self) {
        self.stream.set_read_timeout(Some(SILENCE)).unwrap();
        let mut buffer = [0; 64];
        match self.stream.read(&mut buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => self.expect_silence(),
            Ok(count) => panic!("silence was expected, not {:?}", &buffer[..count]),
            Err(error) => assert_matches!(
                error.kind(),
                ErrorKind::WouldBlock,
                "silence was expected, not {error}"
            ),
        }
    }

    /// Polls two connections until either has data, and returns whether this connection was first.
    /// It is polled after `later`, so that data which reaches both between two polls causes no
    /// false failure.
    pub fn hears_before(&mut self, later: &mut Self) -> bool {
        let deadline = clock::now() + PATIENCE;
        loop {
            let (later, first) = (later.has_bytes(), self.has_bytes());
            if first || later {
                return first;
            }
            assert!(clock::now() < deadline, "neither was told anything");
        }
    }

    fn has_bytes(&self) -> bool {
        self.stream.set_nonblocking(true).unwrap();
        let has = self.stream.peek(&mut [0]).is_ok_and(|count| count > 0);
        self.stream.set_nonblocking(false).unwrap();
        has
    }

    /// Reads once, and returns the number of bytes.
    fn fill(&mut self, deadline: Instant) -> usize {
        let mut buffer = [0; 4096];
        loop {
            let left = deadline.saturating_duration_since(clock::now());
            self.stream.set_read_timeout(Some(left.max(Duration::from_millis(1)))).unwrap();
            match self.stream.read(&mut buffer) {
                Ok(count) => {
                    self.read.extend_from_slice(&buffer[..count]);
                    return count;
                }
                // A machine that sleeps, or is frozen, interrupts a read that has a timeout.
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    panic!("{error} after {:?}", String::from_utf8_lossy(&self.read));
                }
            }
        }
    }
}

/// A legacy client's two sockets. Member `n` has its head at `127.0.0.1`, port `1024 + 2n`, and its
/// tail at the next port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member(pub u16);

impl Member {
    /// Returns the address of its head.
    pub fn head(self) -> String {
        format!("127.0.0.1:{}", 1024 + 2 * self.0)
    }

    /// Returns the address of its tail.
    pub fn tail(self) -> String {
        format!("127.0.0.1:{}", 1025 + 2 * self.0)
    }

    /// Returns its CONNECT request.
    pub fn connect(self) -> String {
        format!(r#"{{"msg":"CONNECT","head":"{}","tail":"{}"}}"#, self.head(), self.tail())
    }
}

/// Returns a RECONNECT request.
pub fn reconnect(id: &str, ip: &str) -> String {
    format!(r#"{{"msg":"RECONNECT","id":"{id}","ip":"{ip}"}}"#)
}

/// Returns the answer by which the chain server gives the socket `part` the partner `ip`.
pub fn told(part: &str, ip: &str) -> String {
    format!(r#"{{"msg":"CONNECT","part":"{part}","ip":"{ip}"}}"#)
}

/// Returns the answer by which the repair server gives a socket the partner `ip`.
pub fn repaired(ip: &str) -> String {
    format!(r#"{{"msg":"CONNECT","ip":"{ip}"}}"#)
}

/// Joins legacy clients in order and checks their answers. Returns the last client's connection,
/// which still waits for a later neighbour.
pub fn chain(service: &Service, members: &[Member]) -> Client {
    let mut tip: Option<(Member, Client)> = None;
    for member in members {
        let registered = service.metric("emnetchain_clients");
        let mut client = Client::say(service.chain(), member.connect());
        match tip.take() {
            Some((before, mut waiting)) => {
                assert_eq!(client.object(), told("tail", &before.head()));
                assert_eq!(waiting.rest(), told("head", &member.tail()));
            }
            // The first client gets no answer yet, so only the metric shows that it has joined.
            None => eventually("it is registered", || {
                (service.metric("emnetchain_clients") > registered).then_some(())
            }),
        }
        tip = Some((*member, client));
    }
    tip.expect("at least one member").1
}

/// Ticks per second in `/proc/PID/stat`, on every Linux.
const TICKS: u64 = 100;

/// Returns the CPU time that a process has used since its start.
pub fn cpu_time(process: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let ticks: u64 = [11, 12].map(|at: usize| fields[at].parse::<u64>().unwrap()).iter().sum();
    Duration::from_millis(ticks * 1000 / TICKS)
}

/// A process's resident memory, in KiB.
pub fn resident_kib(process: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.split_whitespace().next().unwrap().parse().unwrap()
}

/// The number of a process's open file descriptors.
pub fn descriptors(process: u32) -> usize {
    std::fs::read_dir(format!("/proc/{process}/fd")).unwrap().count()
}

/// Polls until `look` returns a value, and returns that. Panics after [`PATIENCE`].
#[track_caller]
pub fn eventually<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(look) else { panic!("it never came true that {what}") };
    found
}

/// `assert_eq!` for a value that another thread or process updates. It polls until the value is as
/// expected, and panics with the last value after [`PATIENCE`].
#[track_caller]
pub fn eventually_eq<T: PartialEq<U> + Debug, U: Debug>(
    what: &str,
    mut look: impl FnMut() -> T,
    expected: U,
) {
    let mut last = None;
    if poll(|| (*last.insert(look()) == expected).then_some(())).is_none() {
        panic!("{what} is {:?}, and never became {expected:?}", last.unwrap());
    }
}

fn poll<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = clock::now() + PATIENCE;
    let mut pause = Duration::from_millis(2);
    loop {
        let found = look();
        if found.is_some() || clock::now() >= deadline {
            return found;
        }
        thread::sleep(pause);
        pause = (pause * 2).min(Duration::from_millis(50)); // each poll costs the service CPU
    }
}

/// Copies a directory to a path that does not exist yet.
pub fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() { copy_dir(&from, &to) } else { _ = std::fs::copy(from, to).unwrap() }
    }
}

/// Makes a named pipe.
#[expect(unsafe_code, reason = "rustix has no such call on macOS")]
pub fn make_fifo(path: &Path) {
    let path = std::ffi::CString::new(path.as_os_str().as_encoded_bytes()).unwrap();
    // SAFETY: the path ends with a null byte, and outlives the call.
    assert_eq!(unsafe { libc::mkfifo(path.as_ptr(), 0o600) }, 0);
}

/// Builds an example as `cargo harness` does, and returns its path. `--test NAME` leaves it out.
pub fn build_example(name: &str) -> PathBuf {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--quiet", "--profile=test", "--example", name]);
    cargo.args(["--config=.cargo/harness.toml", "--features=extra-tests"]);
    cargo.arg("--message-format=json-render-diagnostics").current_dir(repository());
    let messages = python::run_build_command(&mut cargo);
    let path_in = |line: &str| {
        let message: serde_json::Value = serde_json::from_str(line).unwrap();
        message["executable"].as_str().filter(|_| message["target"]["name"] == name).map(Into::into)
    };
    messages.lines().find_map(path_in).expect("Cargo has built it")
}
