//! The channel on loopback sockets, and together with an allocation against coturn.

use std::{
    assert_matches, fs,
    process::{Child, Command, Stdio},
};

use tokio::net::TcpListener;

use super::*;
use crate::{base::clock, client::core::link::turn::Allocation};

const PATIENCE: Duration = Duration::from_secs(30);

fn open(server: SocketAddr, over: RelayTransport) -> (RelayChannel, mpsc::Receiver<RelayReport>) {
    let (sender, reports) = mpsc::channel(16);
    (RelayChannel::open(server, over, None, None, 7, sender), reports)
}

#[tokio::test]
async fn a_full_queue_drops_data_but_no_request_and_the_rest_is_written_after_a_drop() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (channel, mut reports) = open(listener.local_addr().unwrap(), RelayTransport::Tcp);
    // The task has not run yet, so nothing leaves the queue.
    (0..2 * QUEUE_MESSAGES_MAX).for_each(|_| channel.send(b"abc".to_vec()));
    let refresh = "\0\u{4}\0";
    channel.send(refresh.into());
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut received = vec![0; 3 * QUEUE_MESSAGES_MAX + refresh.len()];
    stream.read_exact(&mut received).await.unwrap();
    channel.send(b"last".to_vec());
    drop(channel);
    stream.read_to_end(&mut received).await.unwrap();
    assert_eq!(received, ("abc".repeat(QUEUE_MESSAGES_MAX) + refresh + "last").as_bytes());
    assert!(reports.recv().await.is_none());
}

#[tokio::test]
async fn a_closed_port_or_connection_is_reported() {
    // Connected to itself, the socket holds the port but refuses everybody else.
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(socket.local_addr().unwrap()).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let udp = open(socket.local_addr().unwrap(), RelayTransport::Udp);
    let tcp = open(listener.local_addr().unwrap(), RelayTransport::Tcp);
    drop(listener.accept().await);
    for (channel, mut reports) in [udp, tcp] {
        channel.send(vec![0]);
        let report = timeout(PATIENCE, reports.recv()).await.unwrap();
        assert_matches!(report, Some(RelayReport::Closed { id: 7, .. }));
    }
}

/// coturn on loopback. Its nonces go stale after a second.
struct Coturn {
    child: Child,
    at: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Coturn {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (path, port) = (dir.path().display(), at.port());
        let users: String = (0..4).map(|user| format!("user=u{user}:pass\n")).collect();
        let config = format!(
            "listening-ip=127.0.0.1\nrelay-ip=127.0.0.1\nlistening-port={port}\nrelay-threads=0\n\
             allow-loopback-peers\nno-cli\nno-tls\nno-dtls\nno-rfc5780\nlt-cred-mech\nrealm=test\n\
             stale-nonce=1\nfingerprint\nlog-file=stdout\npidfile={path}/pid\nuserdb={path}/db\n\
             {users}"
        );
        let file = dir.path().join("turnserver.conf");
        fs::write(&file, config).unwrap();
        let child = Command::new("turnserver").arg("-c").arg(file).stdout(Stdio::null()).spawn();
        let coturn = Self { child: child.expect("coturn is installed"), at, _dir: dir };
        let listens = async {
            while TcpStream::connect(at).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(PATIENCE, listens).await.expect("coturn listens");
        coturn
    }
}

impl Drop for Coturn {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

struct CoturnClient {
    allocation: Allocation,
    channel: RelayChannel,
    reports: mpsc::Receiver<RelayReport>,
    received: Vec<Vec<u8>>,
}

impl CoturnClient {
    fn new(server: SocketAddr, transport: RelayTransport, user: &str, pass: &str) -> Self {
        let (channel, reports) = open(server, transport);
        let allocation = Allocation::new(server, transport, user, pass, clock::now());
        Self { allocation, channel, reports, received: Vec::new() }
    }

    fn transmit(&mut self) {
        while let Some(message) = self.allocation.poll_transmit(clock::now()) {
            self.channel.send(message);
        }
    }

    async fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let deadline = clock::now() + PATIENCE;
        while !is_done(self) {
            assert!(clock::now() < deadline, "{:?}", self.allocation);
            self.transmit();
            match timeout(Duration::from_millis(50), self.reports.recv()).await {
                Ok(Some(RelayReport::Received { bytes, .. })) => {
                    let keep = |payload: &[u8]| self.received.push(payload.to_vec());
                    self.allocation.handle_bytes(&bytes, clock::now(), keep);
                }
                Ok(report) => panic!("{report:?}"),
                Err(_) => {}
            }
        }
    }

    /// Runs until no request is open: the next deadline is then a keepalive or a refresh, or there
    /// is none.
    async fn settle(&mut self) {
        let is_far = |at| at > clock::now() + Duration::from_secs(20);
        self.run_until(|it| it.allocation.poll_timeout().is_none_or(is_far)).await;
    }

    async fn send_to(&mut self, other: &mut Self, payload: &[u8]) {
        self.allocation.send(payload, clock::now());
        self.transmit();
        other.run_until(|it| !it.received.is_empty()).await;
        assert_eq!(std::mem::take(&mut other.received), [payload]);
    }
}

#[tokio::test]
#[ignore = "needs coturn"]
async fn coturn_relays_between_two_allocations_over_udp_and_tcp() {
    let coturn = Coturn::start().await;
    let mut a = CoturnClient::new(coturn.at, RelayTransport::Tcp, "u0", "pass");
    a.settle().await;
    let mut b = CoturnClient::new(coturn.at, RelayTransport::Udp, "u1", "pass");
    b.settle().await;
    let relayed = [&a, &b].map(|it| it.allocation.relayed().expect("allocated"));
    b.allocation.set_peer(relayed[0], clock::now());
    b.settle().await;
    a.allocation.set_peer(relayed[1], clock::now());
    a.settle().await;
    for length in [1, 2, 3, 4, 1201, 1452] {
        a.send_to(&mut b, &vec![1; length]).await;
        b.send_to(&mut a, &vec![2; length]).await;
    }

    // A new peer needs a new channel, and by now a new nonce.
    sleep(Duration::from_millis(2500)).await;
    let mut c = CoturnClient::new(coturn.at, RelayTransport::Udp, "u2", "pass");
    c.settle().await;
    a.allocation.set_peer(c.allocation.relayed().unwrap(), clock::now());
    a.settle().await;
    c.allocation.set_peer(relayed[0], clock::now());
    c.settle().await;
    c.send_to(&mut a, b"from a new peer").await;
    for client in [&mut a, &mut b, &mut c] {
        client.allocation.release(clock::now());
        client.settle().await;
        assert_eq!(client.allocation.failure(), None);
    }

    for transport in [RelayTransport::Udp, RelayTransport::Tcp] {
        let mut stranger = CoturnClient::new(coturn.at, transport, "u3", "wrong");
        stranger.settle().await;
        assert!(stranger.allocation.failure().unwrap().contains("TURN error 401"));
    }
}
