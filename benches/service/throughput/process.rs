//! Runs servers as child processes. Their addresses come from their banner lines, and their CPU
//! time and memory from Linux's `/proc`.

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

use emnetchain_common::base::clock;
use emnetchain_test_support::cluster::{make_certificates, member_list, tls_flags};
use tempfile::TempDir;

use super::{
    load::Doors,
    null::Defect,
    peers::{Peer, free_ports, wait_until},
    signalling::SignallingServer,
};

/// The argument that makes this program a null server.
pub(crate) const NULL_SERVER: &str = "null-server";

/// The timeout for a server to start listening. It is long because replaying a large log is slow.
const START_MAX: Duration = Duration::from_secs(300);

/// The timeout for a third-party server to become ready.
const PEER_START_MAX: Duration = Duration::from_secs(30);

/// The unit of CPU time in `/proc`, which is the same on every platform.
const TICK: Duration = Duration::from_millis(10);

/// A server that the benchmark can start.
#[derive(Clone, Debug)]
pub(crate) enum Program {
    /// This executable, running as the null server.
    Null(Option<Defect>),
    /// A single instance of the service.
    Service {
        /// The executable.
        path: PathBuf,
        /// Additional command-line arguments.
        arguments: Vec<String>,
    },
    /// Redis or etcd.
    Peer(Peer),
    /// A third-party signalling server, with additional command-line arguments.
    Signalling(SignallingServer, Vec<String>),
    /// A cluster of three instances of the service.
    Cluster {
        /// The executable.
        path: PathBuf,
        /// Additional command-line arguments.
        arguments: Vec<String>,
        /// Whether the instances use TLS between each other.
        has_raft_tls: bool,
    },
}

/// A running server: one process, or three that are one cluster.
#[derive(Debug)]
pub(crate) struct Server {
    /// The addresses that accept CONNECT.
    pub(crate) chain: Doors,
    /// The addresses that accept RECONNECT.
    pub(crate) repair: Doors,
    /// The addresses of the operators' HTTP API. Empty for servers other than the service.
    pub(crate) http: Doors,
    /// When its first process was started.
    pub(crate) started: Instant,
    instances: Vec<Instance>,
}

impl Server {
    /// Starts `program` with its files in `directory`, and waits until it listens.
    ///
    /// # Errors
    /// If the program does not start or exits early. The error includes its standard error output.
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

    /// Kills all the server's processes with SIGKILL, and waits for them to exit.
    pub(crate) fn kill(mut self) -> io::Result<()> {
        self.instances.iter_mut().try_for_each(|Instance { child: Process(child), .. }| {
            child.kill()?;
            child.wait().map(drop)
        })
    }

    /// Returns the total CPU time of the server's processes. Fails if `/proc` lacks a process.
    pub(crate) fn cpu(&self) -> io::Result<Duration> {
        self.instances.iter().map(|instance| cpu_of(&instance.child.0.id().to_string())).sum()
    }

    /// Returns the total resident memory of the server's processes. Fails if a process has exited.
    pub(crate) fn resident_bytes(&self) -> io::Result<u64> {
        self.instances.iter().map(|instance| resident_bytes(&instance.child.0)).sum()
    }
}

/// A child process that is killed when dropped.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A server process that is listening, with its addresses.
#[derive(Debug)]
struct Instance {
    chain: SocketAddr,
    repair: SocketAddr,
    http: Option<SocketAddr>,
    child: Process,
}

/// How the benchmark learns a process's addresses, and that the process is ready.
#[derive(Clone, Copy, Debug)]
enum Found {
    /// The address was passed to the process. A store listens before it is ready, so it is probed.
    At(Option<Peer>, SocketAddr),
    /// The process prints a banner line for each address. The banner with this name comes last.
    ByBanner(&'static str),
}

/// A server process that has been started, but may not be listening yet.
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
    let kib = status.lines().find_map(|line| line.strip_circumfix("VmRSS:", "kB"));
    let kib = kib.and_then(|kib| kib.trim().parse::<u64>().ok());
    kib.map(|kib| kib * 1024).ok_or_else(|| io::Error::other("no VmRSS"))
}

/// Creates a temporary directory for one server's files.
pub(crate) fn fresh_directory() -> io::Result<TempDir> {
    tempfile::Builder::new().prefix("emnetchain-bench-").tempdir()
}

/// Returns the CPU time that this process has used. Fails without `/proc`.
pub(crate) fn own_cpu() -> io::Result<Duration> {
    cpu_of("self")
}

/// Returns this process's limit on open files, which its servers inherit. Fails without `/proc`.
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

/// Returns the total size of all files below `directory`.
pub(crate) fn bytes_on_disk(directory: &Path) -> io::Result<u64> {
    fs::read_dir(directory)?.try_fold(0, |sum, entry| {
        let entry = entry?;
        let metadata = entry.metadata()?;
        let bytes = if metadata.is_dir() { bytes_on_disk(&entry.path())? } else { metadata.len() };
        Ok(sum + bytes)
    })
}

/// Returns each process's command, the file for its standard error, and its readiness check.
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
        Program::Signalling(server, arguments) => {
            let [at] = free_ports()?;
            let mut command = server.command(at);
            command.args(arguments);
            Ok(vec![(command, log(1), Found::At(None, at))])
        }
        Program::Service { path, arguments } => {
            let command = service(path, directory.join("data"), arguments);
            Ok(vec![(command, log(1), Found::ByBanner("HTTP"))])
        }
        Program::Cluster { path, arguments, has_raft_tls } => {
            let addresses: [SocketAddr; 3] = free_ports()?;
            let (members, certificates) = (member_list(&addresses), directory.join("certificates"));
            if *has_raft_tls {
                make_certificates(path, &addresses, &certificates);
            }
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
                    command.args(["--initial-cluster", &members]);
                    if *has_raft_tls {
                        command.args(tls_flags(&certificates, id));
                    }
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

/// Reads banner lines up to the banner named `last`, and returns the addresses of the chain, repair
/// and HTTP servers. Returns `None` if the output ends first. Later output is read and discarded,
/// so that the server never blocks on a full pipe.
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
