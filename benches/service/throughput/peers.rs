//! Redis and etcd as comparisons (*peers*) for the job `links`. A new client atomically replaces
//! the stored newest client, and gets the previous value back. The service does more: it also
//! notifies the previous client, detects disconnects and, unlike Redis here, can replicate.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
    process::Command,
    time::Duration,
};

use serde_json::{Value, json};

/// The client number that the readiness check uses.
const PROBE: usize = 99_999_999;

/// A Lua script that stores the new client as the newest, and links the previous client to it.
const REDIS_LINK: &str = "local earlier = redis.call('GETSET', 'newest', ARGV[1]) \
                          if earlier then redis.call('SET', earlier, ARGV[1]) end return earlier";

/// A store that is measured beside the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    /// A cluster of three etcd processes, used through their HTTP API.
    Etcd,
    /// One Redis process that fsyncs every write.
    Redis,
}

impl Peer {
    pub(crate) const ALL: [Self; 2] = [Self::Redis, Self::Etcd];

    /// Returns the name of the store's executable.
    pub(crate) fn program(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Redis => "redis-server",
        }
    }

    /// Returns each store process's command, and where it listens for clients.
    pub(crate) fn nodes(self, directory: &Path) -> io::Result<Vec<(Command, SocketAddr)>> {
        match self {
            Self::Redis => {
                let [at] = free_ports()?;
                let mut command = Command::new(self.program());
                command.args(["--port", &at.port().to_string(), "--bind", "127.0.0.1"]);
                command.args(["--save", "", "--appendonly", "yes", "--appendfsync", "always"]);
                command.arg("--dir").arg(directory);
                Ok(vec![(command, at)])
            }
            Self::Etcd => {
                let clients: [_; 3] = free_ports()?;
                let raft: [_; 3] = free_ports()?;
                let named = raft.iter().enumerate().map(|(n, at)| format!("n{n}=http://{at}"));
                let cluster = named.collect::<Vec<_>>().join(",");
                let nodes = clients.into_iter().zip(raft).enumerate().map(|(n, (at, raft))| {
                    let (client_url, raft_url) = (format!("http://{at}"), format!("http://{raft}"));
                    let mut command = Command::new(self.program());
                    command.args(["--name", &format!("n{n}"), "--log-level", "error"]);
                    command.arg("--data-dir").arg(directory.join(format!("etcd-{n}")));
                    command.args(["--listen-client-urls", &client_url]);
                    command.args(["--advertise-client-urls", &client_url]);
                    command.args(["--listen-peer-urls", &raft_url]);
                    command.args(["--initial-advertise-peer-urls", &raft_url]);
                    command.args(["--initial-cluster", &cluster]);
                    (command, at)
                });
                Ok(nodes.collect())
            }
        }
    }

    /// Returns the request of client `number`.
    pub(crate) fn request(self, number: usize) -> Vec<u8> {
        match self {
            Self::Redis => {
                let words = ["EVAL", REDIS_LINK, "0", &format!("{number:08}")];
                let bulk = words.map(|word| format!("${}\r\n{word}\r\n", word.len()));
                format!("*{}\r\n{}", bulk.len(), bulk.concat()).into_bytes()
            }
            Self::Etcd => {
                // etcd expects base64. Eight letters or digits are already valid base64.
                let put =
                    json!({"key": "newest00", "value": format!("{number:08}"), "prev_kv": true});
                let put = put.to_string();
                let head = "POST /v3/kv/put HTTP/1.1\r\nhost: localhost\r\nconnection: close";
                format!("{head}\r\ncontent-length: {}\r\n\r\n{put}", put.len()).into_bytes()
            }
        }
    }

    /// Parses a response into the previous client, if there was any. The outer `None` means that
    /// the response is incomplete.
    pub(crate) fn read(self, answer: &[u8]) -> Option<Option<usize>> {
        let answer = std::str::from_utf8(answer).ok()?;
        match self {
            Self::Redis if answer == "$-1\r\n" => Some(None),
            Self::Redis => answer.strip_circumfix("$8\r\n", "\r\n")?.parse().ok().map(Some),
            Self::Etcd => {
                let (_, body) = answer.split_once("\r\n\r\n")?;
                let body = &body[body.find('{')?..=body.rfind('}')?];
                let body: Value = serde_json::from_str(body).ok()?;
                body.get("header")?;
                Some(body["prev_kv"]["value"].as_str().and_then(|number| number.parse().ok()))
            }
        }
    }

    /// Waits until the process at this address completes a request.
    pub(crate) fn wait_for(self, at: SocketAddr, patience: Duration) -> io::Result<()> {
        let ask = || -> io::Result<bool> {
            let mut stream = TcpStream::connect(at)?;
            stream.set_read_timeout(Some(patience))?;
            stream.write_all(&self.request(PROBE))?;
            let (mut answer, mut buffer) = (Vec::new(), [0; 1024]);
            loop {
                match stream.read(&mut buffer)? {
                    0 => return Ok(false),
                    count => answer.extend_from_slice(&buffer[..count]),
                }
                if self.read(&answer).is_some() {
                    return Ok(true);
                }
            }
        };
        wait_until(self.program(), patience, || ask().unwrap_or(false))
    }
}

/// Polls until a newly started program is ready. Fails after the timeout `patience`.
pub(crate) fn wait_until(
    program: &str,
    patience: Duration,
    is_ready: impl Fn() -> bool,
) -> io::Result<()> {
    let end = emnetchain_common::base::clock::now() + patience;
    while !is_ready() {
        if emnetchain_common::base::clock::now() > end {
            return Err(io::Error::other(format!("{program} is not ready in time")));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

/// Returns ports of this machine that were free a moment ago.
pub(crate) fn free_ports<const N: usize>() -> io::Result<[SocketAddr; N]> {
    let listeners: Vec<_> =
        (0..N).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<io::Result<_>>()?;
    let ports: Vec<_> = listeners.iter().map(TcpListener::local_addr).collect::<io::Result<_>>()?;
    Ok(ports.try_into().expect("as many as were asked for"))
}
