//! Replays the transcripts against third-party servers (`proto-docs/protocol/conformance.md`).

use std::{
    env,
    io::{self, Read as _},
    net::{Shutdown, SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{
    replay::{Host, replay},
    stage::start_program,
    tell,
    transcript::{Script, Server},
};
use crate::support::process::Terminal;
use crate::support::{SILENCE, eventually, free_address};

/// Each server, its placeholder in a command, and the environment variable that holds its address.
const SERVERS: [(Server, &str, &str); 4] = [
    (Server::Chain, "chain", "CONFORMANCE_CHAIN_ADDR"),
    (Server::Repair, "repair", "CONFORMANCE_DIS_ADDR"),
    (Server::Emnet, "emnet", "CONFORMANCE_EMNET_ADDR"),
    (Server::Udp, "udp", "CONFORMANCE_UDP_ADDR"),
];

/// How long to wait for a server that is listening to start serving.
const STARTING_MAX: Duration = Duration::from_secs(10);

/// Servers of any implementation.
pub(crate) struct Elsewhere {
    addresses: Vec<(Server, &'static str, SocketAddr)>,
    /// The command that starts the servers, or `None` if the user has started them.
    command: Option<String>,
    running: Option<Terminal>,
    /// The data directory of the running servers.
    data: TempDir,
}

impl Elsewhere {
    /// Uses the servers of `command` or of the address variables. Returns `None` if neither is set.
    pub(crate) fn new(command: Option<String>) -> Option<Self> {
        let address = |(server, name, variable): (Server, &'static str, &str)| {
            let given = env::var(variable).ok().map(|text| {
                text.parse().unwrap_or_else(|error| panic!("{variable}={text}: {error}"))
            });
            let is_named = |command: &String| command.contains(&format!("{{{name}}}"));
            let free = || command.as_ref().filter(|it| is_named(it)).map(|_| free_address());
            Some((server, name, given.or_else(free)?))
        };
        let addresses: Vec<_> = SERVERS.into_iter().filter_map(address).collect();
        let data = TempDir::new().unwrap();
        assert!(
            command.is_none() || !addresses.is_empty(),
            "CONFORMANCE_SERVER has none of {{chain}}, {{repair}}, {{emnet}} and {{udp}}"
        );
        (!addresses.is_empty()).then_some(Self { addresses, command, running: None, data })
    }

    /// Replays the transcripts one after the other, and returns the mismatches.
    pub(crate) fn replay_all(mut self, scripts: &[(String, Script)]) -> Vec<String> {
        let (held, left_out): (Vec<_>, Vec<_>) =
            scripts.iter().partition(|(_, script)| self.why_not(script).is_none());
        assert!(!held.is_empty(), "no transcript is for these servers alone");
        assert!(
            self.command.is_some() || held.len() < 2,
            "the server knows the clients of the last transcript: name its command with \
             CONFORMANCE_SERVER, or one transcript with CONFORMANCE_ONLY"
        );
        let mut faults = Vec::new();
        for (name, script) in &held {
            self.begin();
            let outcome = replay(script, &mut self);
            tell(&format!("{name}: {}", if outcome.is_ok() { "holds" } else { "DIFFERS" }));
            faults.extend(outcome.err().map(|fault| format!("{name}: {fault}")));
        }
        for (name, script) in &left_out {
            tell(&format!("{name}: left out, {}", self.why_not(script).unwrap_or_default()));
        }
        let (all, left_out) = (held.len(), left_out.len());
        tell(&format!("{} hold, {} differ, {left_out} left out", all - faults.len(), faults.len()));
        faults
    }

    /// Returns the reason why a transcript cannot run against these servers, if there is one.
    fn why_not(&self, script: &Script) -> Option<&'static str> {
        let is_known = |server: &Server| self.addresses.iter().any(|(known, ..)| known == server);
        if !script.flags.is_empty() {
            Some("because it needs a setting of this project's service")
        } else if script.restarts() && self.command.is_none() {
            Some("because it needs a server that CONFORMANCE_SERVER starts")
        } else if !script.servers().iter().all(is_known) {
            Some("because it needs a server without an address here")
        } else {
            None
        }
    }

    /// Restarts the servers with an empty data directory.
    fn begin(&mut self) {
        self.running = None;
        self.data = TempDir::new().unwrap();
        self.start();
    }

    fn start(&mut self) {
        let Some(command) = &self.command else { return };
        let command = command.replace("{data}", self.data.path().to_str().unwrap());
        let named: Vec<_> = self.addresses.iter().map(|(_, name, at)| (*name, *at)).collect();
        let listeners = || self.addresses.iter().filter(|(server, ..)| *server != Server::Udp);
        let listens = |address: &SocketAddr| TcpStream::connect(address).is_ok();
        eventually("no other program has the addresses", || {
            (!listeners().any(|(.., address)| listens(address))).then_some(())
        });
        let mut program = start_program(&command, &named);
        for (_, name, address) in listeners() {
            eventually(&format!("the {name} server listens on {address}"), || {
                let status = program.exited();
                assert!(status.is_none(), "{command}: {status:?}\n{}", program.output());
                listens(address).then_some(())
            });
            let _ = await_service(*address);
        }
        self.running = Some(program);
    }
}

/// Waits until a listening server closes a half-closed connection, which shows that it is serving.
/// Not every server does that, so the caller ignores a timeout.
fn await_service(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.shutdown(Shutdown::Write)?;
    stream.set_read_timeout(Some(STARTING_MAX))?;
    stream.read(&mut [0]).map(drop)
}

impl Host for Elsewhere {
    fn address(&self, server: Server) -> SocketAddr {
        let known = self.addresses.iter().find(|(known, ..)| *known == server);
        known.expect("others are left out").2
    }

    /// Third-party servers have no metrics to poll. A sleep suffices, as changes take microseconds.
    fn wait(&self, _: &str, _: u32) {
        thread::sleep(SILENCE);
    }

    fn restart(&mut self) {
        self.running = None;
        self.start();
    }
}
