//! STUN answers of the service, beside coturn's if `turnserver` is installed. `benches/README.md`
//! tells more.

#![expect(clippy::print_stdout, reason = "progress is printed as it is made")]
#![expect(clippy::unwrap_used, reason = "a benchmark that cannot go on ends")]

#[path = "../support/report.rs"]
#[expect(dead_code, reason = "the other benchmark uses all of it")]
mod report;
#[path = "../../tests/support/mod.rs"]
mod support;

use std::{
    net::{SocketAddr, UdpSocket},
    process::{Child, Command, Stdio},
    time::Duration,
};

use clap::Parser;
use emnetchain::clock;
use report::{Table, median, ratio, whole};
use support::{PATIENCE, Service, cpu_time, eventually, free_address};

/// A binding request (RFC 8489, 5). A client has one under way, so all may be the same.
const REQUEST: [u8; 20] = *b"\x00\x01\x00\x00\x21\x12\xa4\x42EMNetChain..";

/// Measures STUN.
#[derive(Debug, Parser)]
#[command(name = "stun")]
struct Options {
    /// Clients that ask in turn; each has one request under way.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// How often the servers take turns.
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// How long one figure is measured, in seconds.
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Passed by `cargo bench`.
    #[arg(long, hide = true)]
    bench: bool,
}

/// One figure of one server.
struct Figure {
    per_second: f64,
    /// Processor time for one answer.
    microseconds: f64,
}

fn main() {
    let options = Options::parse();
    let room = tempfile::tempdir().unwrap();
    let bounds =
        ["--udp-answers-max", "--udp-answers-per-address-max", "--udp-burst-per-address-max"];
    let lifted = bounds.iter().flat_map(|bound| [*bound, "10000000"]);
    let arguments: Vec<&str> = ["--udp-addr", "127.0.0.1:0"].into_iter().chain(lifted).collect();
    let service = Service::start(room.path(), &arguments);
    let mut servers = vec![("service", service.address("EMUDP"), service.pid(), Vec::new())];
    let coturn = Coturn::start();
    match &coturn {
        Some(Coturn(child, at)) => servers.push(("coturn", *at, child.id(), Vec::new())),
        None => println!("turnserver is not installed, and is left out"),
    }
    for round in 1..=options.rounds {
        for (name, at, process, figures) in &mut servers {
            let figure = measure(&options, *at, *process);
            println!("round {round}: {name} {}/s", whole(figure.per_second));
            figures.push(figure);
        }
    }
    let mut table =
        Table::new(&["server", "clients", "answers per s", "µs each", "µs ÷ service's"]);
    for (name, _, _, figures) in &servers {
        let rounds = figures.iter().zip(&servers[0].3);
        let dearer: Vec<f64> =
            rounds.map(|(it, service)| it.microseconds / service.microseconds).collect();
        table.row(vec![
            (*name).to_owned(),
            options.clients.to_string(),
            whole(median(figures.iter().map(|it| it.per_second).collect())),
            format!("{:.2}", median(figures.iter().map(|it| it.microseconds).collect())),
            ratio(&dearer),
        ]);
    }
    table.print();
}

fn measure(options: &Options, at: SocketAddr, process: u32) -> Figure {
    let clients: Vec<UdpSocket> = (0..options.clients).map(|_| client(at)).collect();
    clients.iter().for_each(|client| _ = client.send(&REQUEST).unwrap());
    let (began, busy) = (clock::now(), cpu_time(process));
    let (length, mut answers, mut answer) = (Duration::from_secs_f64(options.seconds), 0, [0; 128]);
    while clock::now() - began < length {
        for client in &clients {
            let bytes = client.recv(&mut answer).expect("an answer comes in time");
            assert!(bytes > 20 && answer[..2] == [1, 1] && answer[8..20] == REQUEST[8..]);
            client.send(&REQUEST).unwrap();
        }
        answers += clients.len();
    }
    let (took, busy) = (clock::now() - began, cpu_time(process) - busy);
    let answers = answers as f64;
    let microseconds = busy.as_secs_f64() * 1e6 / answers;
    Figure { per_second: answers / took.as_secs_f64(), microseconds }
}

fn client(of: SocketAddr) -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(of).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    socket
}

struct Coturn(Child, SocketAddr);

impl Coturn {
    /// Starts it for STUN alone; `None` if it is not there.
    fn start() -> Option<Self> {
        let at = free_address();
        let mut command = Command::new("turnserver");
        command.args(["-n", "--stun-only", "--no-tls", "--no-dtls", "--no-cli", "--no-tcp"]);
        command.args(["--listening-ip", "127.0.0.1", "--listening-port", &at.port().to_string()]);
        command.args(["--log-file", "stdout", "--pidfile", "/dev/null"]);
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().ok()?;
        let coturn = Self(child, at);
        let socket = client(at);
        socket.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        eventually("coturn answers", || {
            socket.send(&REQUEST).ok()?;
            socket.recv(&mut [0; 128]).ok()
        });
        Some(coturn)
    }
}

impl Drop for Coturn {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
