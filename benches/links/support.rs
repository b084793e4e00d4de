//! The server process, and the part of the tests' support that builds without the feature `server`.

#![allow(dead_code, unreachable_pub, reason = "the tests use the rest")]

#[path = "../../tests/support/chance.rs"]
mod chance;
#[path = "../../tests/support/finish.rs"]
mod finish;
#[path = "../../tests/support/net/mod.rs"]
pub mod net;
#[path = "../../tests/support/privileged.rs"]
mod privileged;
#[path = "../../tests/support/process.rs"]
mod process;

use std::{
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use emnetchain::clock;
use tempfile::TempDir;

pub use self::process::ChildGuard;
use self::{chance::TestRng, finish::Finish, net::Host};

/// Polls until `look` finds something, for at most 30 s.
pub fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = clock::now() + Duration::from_secs(30);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(clock::now() < deadline, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(5));
    }
}

/// An instance that introduces the nodes, and relays for those without a direct path.
#[derive(Debug)]
pub struct Server {
    pub url: String,
    child: ChildGuard,
    _data: TempDir,
}

impl Server {
    pub fn start(host: Option<&Host>, ip: IpAddr) -> Self {
        let built = option_env!("CARGO_BIN_EXE_EMNetChain").filter(|_| cfg!(feature = "server"));
        let program = std::env::var_os("LINKS_SERVER").or(built.map(Into::into));
        let program = program.expect("LINKS_SERVER names the server's binary");
        let program = std::path::absolute(program).unwrap();
        let (data, any_port) = (TempDir::new().unwrap(), SocketAddr::new(ip, 0).to_string());
        let child = host
            .map_or_else(|| Command::new(&program), |host| host.command(&program))
            .args(["-dis-addr", &any_port, "-chain-addr", &any_port])
            .args(["--http-addr", "127.0.0.1:0", "--data-dir"])
            .arg(data.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut server = Self { url: String::new(), child: ChildGuard(child), _data: data };
        // The HTTP banner is the last.
        for line in BufReader::new(server.child.stdout.as_mut().unwrap()).lines() {
            match line.unwrap().split_once(" Server listening on ") {
                Some(("EMNetChain", address)) => server.url = format!("emnet://{address}"),
                Some(("HTTP", _)) => break,
                _ => {}
            }
        }
        assert!(!server.url.is_empty(), "the server did not start");
        server
    }
}
