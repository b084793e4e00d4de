//! A server as a process of its own: started, found by its banner lines, watched from outside
//! through `/proc` (Linux), and ended by its handle and never by its name.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, BufRead, BufReader},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    sync::mpsc,
    thread,
    time::{Duration, Instant},
};

use emnetchain::clock;
use tempfile::TempDir;

use super::{
    load::Doors,
    null::Defect,
    peers::{Peer, free_ports, wait_until},
    signalling::SignallingServer,
};

/// The argument that makes this program a null server.
pub(crate) const NULL_SERVER: &str = "null-server";

/// How long a server may take until it listens; one that replays a long log takes its time.
const START_MAX: Duration = Duration::from_secs(300);

/// How long another store, whose files are new, may take until it answers.
const PEER_START_MAX: Duration = Duration::from_secs(30);

/// The kernel counts processor time for `/proc` in hundredths of a second, on every platform.
const TICK: Duration = Duration::from_millis(10);

/// What to start.
#[derive(Clone, Debug)]
pub(crate) enum Program {
    /// This very program as a null server.
    Null(Option<Defect>),
    /// A server with the command line of EMNetChain.
    Service {
        /// The executable.
        path: PathBuf,
        /// Arguments beyond those that every run needs.
        arguments: Vec<String>,
    },
    /// Another store.
    Peer(Peer),
    /// Another signalling server.
    Signalling(SignallingServer),
    /// Three instances that are one cluster.
    Cluster {
        /// The executable.
        path: PathBuf,
        /// Arguments beyond those that every run needs.
        arguments: Vec<String>,
    },
}

/// A running server: one process, or three that are one cluster.
#[derive(Debug)]
pub(crate) struct Server {
    /// Where CONNECT is answered.
    pub(crate) chain: Doors,
    /// Where RECONNECT is answered.
    pub(crate) repair: Doors,
    /// Where operators are answered; the service alone has that.
    pub(crate) http: Doors,
    /// When its first process was started.
    pub(crate) started: Instant,
    instances: Vec<Instance>,
}

impl Server {
    /// Starts `program`, whose files are in `directory`; returns once it listens.
    ///
    /// # Errors
    /// If it does not start or ends; with the last it wrote to its standard error.
    pub(crate) fn start(program: &Program, directory: &Path) -> io::Result<Self> {
        let started = clock::now();
        let spawned: Vec<Spawned> = commands(program, directory)?
            .into_iter()
            .map(|(command, log_path, found)| Spawned::start(command, log_path, found))
            .collect::<io::Result<_>>()?;
        let instances: Vec<Instance> =
            spawned.into_iter().map(Spawned::listens).collect::<io::Result<_>>()?;
        Ok(Self {
            chain: instances.iter().map(|instance| instance.chain).collect(),
            repair: instances.iter().map(|instance| instance.repair).collect(),
            http: instances.iter().filter_map(|instance| instance.http).collect(),
            started,
            instances,
        })
    }

    /// Ends it as a power failure would.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub(crate) fn kill(mut self) -> io::Result<()> {
        self.instances.iter_mut().try_for_each(|Instance { child: Process(child), .. }| {
            child.kill()?;
            child.wait().map(drop)
        })
    }

    /// The processor time that it used so far.
    ///
    /// # Errors
    /// If it has ended.
    pub(crate) fn cpu(&self) -> io::Result<Duration> {
        self.instances.iter().map(|instance| cpu_of(&instance.child.0.id().to_string())).sum()
    }

    /// Its resident memory, in bytes.
    ///
    /// # Errors
    /// If it has ended.
    pub(crate) fn resident_bytes(&self) -> io::Result<u64> {
        self.instances.iter().map(|instance| resident_bytes(&instance.child.0)).sum()
    }
}

/// One process, ended by its handle.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// One process of a server that listens.
#[derive(Debug)]
struct Instance {
    chain: SocketAddr,
    repair: SocketAddr,
    http: Option<SocketAddr>,
    child: Process,
}

/// How a process is found.
#[derive(Clone, Copy, Debug)]
enum Found {
    /// It was told its address. A store listens before it is ready.
    At(Option<Peer>, SocketAddr),
    /// It prints its addresses, and that of this server last.
    ByBanner(&'static str),
}

/// One process of a server that was started.
struct Spawned {
    command: Command,
    log_path: PathBuf,
    found: Found,
    child: Process,
    stdout: ChildStdout,
}

impl Spawned {
    fn start(mut command: Command, log_path: PathBuf, found: Found) -> io::Result<Self> {
        command.stdout(Stdio::piped()).stderr(fs::File::create(&log_path)?);
        let mut child = command.spawn().map_err(|error| {
            io::Error::other(format!("{:?} does not start: {error}", command.get_program()))
        })?;
        let stdout = child.stdout.take().expect("it is piped");
        Ok(Self { command, log_path, found, child: Process(child), stdout })
    }

    fn listens(self) -> io::Result<Instance> {
        let Self { command, log_path, found, mut child, stdout } = self;
        let addresses = match found {
            Found::At(peer, at) => {
                thread::spawn(move || io::copy(&mut { stdout }, &mut io::sink()));
                let ready = match peer {
                    Some(peer) => peer.wait_for(at, PEER_START_MAX),
                    None => wait_until("it", PEER_START_MAX, || TcpStream::connect(at).is_ok()),
                };
                ready.is_ok().then_some((at, at, None))
            }
            Found::ByBanner(last) => banner(stdout, last),
        };
        if let Some((chain, repair, http)) = addresses {
            return Ok(Instance { chain, repair, http, child });
        }
        let _ = child.0.kill();
        let status = child.0.wait()?;
        let log = fs::read_to_string(log_path)?;
        Err(io::Error::other(format!("{command:?} does not listen ({status})\n{log}")))
    }
}

fn resident_bytes(child: &Child) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", child.id()))?;
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix("kB"));
    let kib = kib.and_then(|kib| kib.trim().parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| io::Error::other("no VmRSS"))
}

/// A directory for the files of one server, gone with the value.
///
/// # Errors
/// If it cannot be made.
pub(crate) fn fresh_directory() -> io::Result<TempDir> {
    tempfile::Builder::new().prefix("emnetchain-bench-").tempdir()
}

/// The processor time that this process used so far.
///
/// # Errors
/// If `/proc` is not there.
pub(crate) fn own_cpu() -> io::Result<Duration> {
    cpu_of("self")
}

/// How many files this process, and so a server that it starts, may open.
///
/// # Errors
/// If `/proc` is not there.
pub(crate) fn files_max() -> io::Result<usize> {
    let limits = fs::read_to_string("/proc/self/limits")?;
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next());
    match soft {
        Some("unlimited") => Ok(usize::MAX),
        Some(number) => number.parse().map_err(io::Error::other),
        None => Err(io::Error::other("no limit of open files")),
    }
}

/// The bytes of all files below `directory`.
///
/// # Errors
/// If it cannot be read.
pub(crate) fn bytes_on_disk(directory: &Path) -> io::Result<u64> {
    fs::read_dir(directory)?.try_fold(0, |sum, entry| {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let bytes = if metadata.is_dir() { bytes_on_disk(&entry.path())? } else { metadata.len() };
        Ok(sum + bytes)
    })
}

/// The command of each process, where its standard error goes, and how it is found.
fn commands(program: &Program, directory: &Path) -> io::Result<Vec<(Command, PathBuf, Found)>> {
    let log = |number: usize| directory.join(format!("stderr-{number}.log"));
    match program {
        Program::Null(defect) => {
            let mut command = Command::new(std::env::current_exe()?);
            command.arg(NULL_SERVER).stdin(Stdio::piped());
            command.args(defect.and_then(|defect| {
                Some(clap::ValueEnum::to_possible_value(&defect)?.get_name().to_owned())
            }));
            Ok(vec![(command, log(1), Found::ByBanner("EMDisi"))])
        }
        Program::Peer(peer) => {
            let nodes = (1..).zip(peer.nodes(directory)?);
            let found =
                |(number, (command, at))| (command, log(number), Found::At(Some(*peer), at));
            Ok(nodes.map(found).collect())
        }
        Program::Signalling(server) => {
            let [at] = free_ports()?;
            Ok(vec![(server.command(at), log(1), Found::At(None, at))])
        }
        Program::Service { path, arguments } => {
            let command = service(path, directory.join("data"), arguments);
            Ok(vec![(command, log(1), Found::ByBanner("HTTP"))])
        }
        Program::Cluster { path, arguments } => {
            let addresses: [SocketAddr; 3] = free_ports()?;
            let numbered = (1..).zip(&addresses);
            let members: Vec<String> = numbered.map(|(id, at)| format!("{id}={at}")).collect();
            Ok((1..)
                .zip(&addresses)
                .map(|(id, address)| {
                    let data = directory.join(format!("data-{id}"));
                    let mut command = service(path, data, arguments);
                    command.args([
                        "--node-id",
                        &id.to_string(),
                        "--raft-addr",
                        &address.to_string(),
                    ]);
                    command.args(["--initial-cluster", &members.join(",")]);
                    (command, log(id), Found::ByBanner("HTTP"))
                })
                .collect())
        }
    }
}

fn service(path: &Path, data: PathBuf, arguments: &[String]) -> Command {
    let mut command = Command::new(path);
    command.args(["-chain-addr", "127.0.0.1:0", "-dis-addr", "127.0.0.1:0"]);
    command.args(["--http-addr", "127.0.0.1:0", "--data-dir"]).arg(data);
    command.args(arguments).stdin(Stdio::null());
    command
}

/// Returns the addresses of the chain, repair and HTTP server from the banner lines up to that of
/// `last`; `None` if the output ends before. The rest of the output is read and dropped, so that
/// the server never blocks on it.
fn banner(stdout: ChildStdout, last: &str) -> Option<(SocketAddr, SocketAddr, Option<SocketAddr>)> {
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || {
        let all = BufReader::new(stdout).lines().map_while(Result::ok);
        all.for_each(|line| drop(sender.send(line)));
    });
    let mut found = BTreeMap::new();
    while !found.contains_key(last) {
        let line = lines.recv_timeout(START_MAX).ok()?;
        if let Some((server, address)) = line.split_once(" Server listening on ") {
            found.entry(server.to_owned()).or_insert(address.trim().parse().ok()?);
        }
    }
    Some((found.remove("EMNetChain")?, found.remove("EMDisi")?, found.remove("HTTP")))
}

fn cpu_of(process: &str) -> io::Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, after_name) = stat.rsplit_once(')').ok_or_else(|| io::Error::other("no stat"))?;
    // proc_pid_stat(5): utime and stime are fields 14 and 15; the name is field 2.
    let ticks = after_name.split_whitespace().skip(11).take(2).flat_map(str::parse::<u32>);
    Ok(TICK * ticks.sum::<u32>())
}
