//! The server process, and the parts of the tests' support that these benchmarks use.

use std::{
    io::{BufRead as _, BufReader},
    net::{IpAddr, SocketAddr},
    process::{Command, Stdio},
};

use emnetchain_test_support::net::Host;
pub(crate) use emnetchain_test_support::{net, process::ChildGuard};
use tempfile::TempDir;

/// An instance of the service. It introduces the nodes, and relays if they have no direct path.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) url: String,
    child: ChildGuard,
    _data: TempDir,
}

impl Server {
    pub(crate) fn start(host: Option<&Host>, ip: IpAddr) -> Self {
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
        // The HTTP server's banner is printed last.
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
