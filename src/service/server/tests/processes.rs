//! Servers in a process of their own, whose descriptors and memory can be limited and counted.

#![expect(clippy::print_stdout, reason = "the child process speaks to its parent")]

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream as StdStream,
    process::{Child, Command as Process, Stdio},
};

use super::*;
use crate::platform::process::of::{cpu_ticks, resident_kib};

/// Set when a test has re-executed itself to run its servers.
const CHILD: &str = "EMNETCHAIN_TEST_CHILD";

/// The child process: runs servers until its input ends.
#[tokio::main(flavor = "current_thread")]
async fn serve_for_parent() {
    let mut bench = Bench::start(ServerOptions { connections_max: 100_000, ..Default::default() });
    println!("\nlisten {} {}", bench.addresses.chains[0].0, bench.addresses.emnet.unwrap());
    let mut commands = std::mem::replace(&mut bench.commands, mpsc::channel(1).1);
    tokio::spawn(async move { while commands.recv().await.is_some() {} });
    let (asks, mut asked) = mpsc::channel(1);
    std::thread::spawn(move || {
        io::stdin().lines().all(|line| asks.blocking_send(line.unwrap()).is_ok())
    });
    while asked.recv().await.is_some() {
        let pauses = ["chain", "emnet"]
            .map(|server| bench.metrics.accept_pauses.with_label_values(&[server]).get());
        let open = bench.metrics.connections.with_label_values(&["chain"]).get();
        println!("\nstate {} {} {open}", bench.outbox.sessions(), pauses[0] + pauses[1]);
    }
}

/// Servers in a process of their own.
struct ChildServers {
    process: Child,
    output: BufReader<std::process::ChildStdout>,
    chain: SocketAddr,
    emnet: SocketAddr,
}

impl ChildServers {
    /// Re-executes the calling test. In the child, this call serves and does not return.
    fn start(descriptors: usize) -> Self {
        if std::env::var_os(CHILD).is_some() {
            serve_for_parent();
            panic!("the parent test is gone");
        }
        // This process holds the other end of each connection.
        raise_descriptor_limit().unwrap();
        let mut process = Process::new("bash")
            .args(["-c", r#"ulimit -n "$1"; exec "$2" --ignored --exact --nocapture "$3""#, "bash"])
            .arg(descriptors.to_string())
            .arg(std::env::current_exe().unwrap())
            .arg(std::thread::current().name().expect("a test thread has the name of its test"))
            .env(CHILD, "1")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let words = words_of(&mut output, "listen");
        let (chain, emnet) = (words[1].parse().unwrap(), words[2].parse().unwrap());
        Self { process, output, chain, emnet }
    }

    /// Returns the child's numbers of sessions, accept pauses and open chain connections.
    fn state(&mut self) -> [usize; 3] {
        self.process.stdin.as_mut().unwrap().write_all(b"\n").unwrap();
        let words = words_of(&mut self.output, "state");
        [1, 2, 3].map(|at| words[at].parse().unwrap())
    }

    fn wait_for_sessions(&mut self, count: usize) {
        let began = clock::now();
        loop {
            let [sessions, _, open] = self.state();
            if (sessions, open) == (count, count) {
                return;
            }
            assert!(clock::now() - began < PATIENCE, "{sessions} sessions, not {count}");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn cpu_ticks(&self) -> u64 {
        cpu_ticks(self.process.id())
    }
}

impl Drop for ChildServers {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn words_of(output: &mut impl BufRead, first: &str) -> Vec<String> {
    for line in output.lines() {
        let words: Vec<String> = line.unwrap().split_whitespace().map(str::to_owned).collect();
        if words.first().is_some_and(|word| word == first) {
            return words;
        }
    }
    panic!("the child said nothing of {first}");
}

#[test]
#[ignore = "needs Linux"]
fn out_of_descriptors_the_accept_loop_pauses_and_recovers() {
    let mut servers = ChildServers::start(64);
    let mut clients = Vec::new();
    for _ in 0..80 {
        let mut client = StdStream::connect(servers.chain).unwrap(); // the backlog takes them
        client.write_all(CONNECT).unwrap();
        clients.push(client);
    }
    let began = clock::now();
    while servers.state()[1] < 3 {
        assert!(clock::now() - began < PATIENCE, "it never paused");
        std::thread::sleep(Duration::from_millis(10));
    }
    let before = servers.cpu_ticks();
    std::thread::sleep(Duration::from_millis(500));
    let spent = servers.cpu_ticks() - before;
    assert!(spent <= 5, "{spent} ticks of 50 while full");
    clients.into_iter().for_each(reset);
    let mut client = StdStream::connect(servers.emnet).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    client.write_all(b"{}").unwrap();
    let mut answer = [0; FAILED.len()];
    client.read_exact(&mut answer).unwrap();
    assert_eq!(answer, FAILED);
}

#[test]
#[ignore = "needs Linux"]
fn a_waiting_connection_costs_about_a_kibibyte() {
    let count = 4000;
    let mut servers = ChildServers::start(count + 64);
    let mut clients = Vec::new();
    let mut open = |servers: &mut ChildServers, until: usize| {
        while clients.len() < until {
            let mut client = StdStream::connect(servers.chain).unwrap();
            client.write_all(CONNECT).unwrap();
            clients.push(client);
        }
        servers.wait_for_sessions(until);
        resident_kib(servers.process.id())
    };
    let before = open(&mut servers, count / 4);
    let after = open(&mut servers, count);
    let each = (after - before) * 1024 / (count - count / 4);
    println!("{each} bytes of resident memory for each waiting connection");
    assert!(each < 2048, "{each} bytes for each waiting connection");
}

#[test]
#[ignore = "needs Linux"]
fn ten_thousand_connects_and_disconnects_leave_nothing_behind() {
    let mut servers = ChildServers::start(10_064);
    let mut churn = |clients: usize| {
        for number in 0..clients {
            let mut client = StdStream::connect(servers.chain).unwrap();
            client
                .write_all(&CONNECT[..[0, 30, CONNECT.len(), CONNECT.len()][number % 4]])
                .unwrap();
            if number % 4 == 3 {
                client.shutdown(std::net::Shutdown::Write).unwrap();
            }
            reset(client);
            // Otherwise thousands of connections pile up in the listen backlog, and on a busy
            // machine the last wait times out while the servers are still accepting them.
            if (number + 1) % 500 == 0 {
                servers.wait_for_sessions(0);
            }
        }
        resident_kib(servers.process.id())
    };
    let before = churn(500); // warm up, to exclude one-time allocations
    let grown = churn(10_000).saturating_sub(before);
    assert!(grown < 16 * 1024, "{grown} KiB more than before");
}
