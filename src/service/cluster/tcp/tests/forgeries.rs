//! Tests that unauthorised connections are closed and counted by reason, and never reach Raft.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpSocket, TcpStream},
};
use tokio_rustls::{TlsConnector, rustls};

use super::*;
use crate::{
    base::limits::RPC_STRANGERS_MAX,
    cluster::{
        rpc::{
            RpcFrameReader, RpcRequest, frame,
            hello::{self, Hello, Known, PeerFacts},
            progress::Progress,
        },
        tcp::certs::forge,
    },
    platform::tls_provider::tls_provider,
    storage::raft_types::Vote,
};

/// Returns a vote request with a huge term, which would depose any leader if it were accepted.
fn greatest_vote(node: u64) -> Vec<u8> {
    let rpc = openraft::raft::VoteRequest::new(Vote::new(1 << 63, node), None);
    frame::encode(1, &RpcRequest::Vote(rpc.into())).unwrap()
}

/// Returns the facts of a member without data.
fn facts() -> PeerFacts {
    PeerFacts {
        history: None,
        store: StoreId(7),
        run: 1,
        progress: Progress::default(),
        acknowledged: None,
        rules: Rules::NEWEST,
        known: Known::Unknown,
        remembered: None,
    }
}

/// Returns a hello, and a verdict that accepts any answer.
fn hello(from: NodeName, to: u64) -> Vec<u8> {
    let hello = Hello { lane: Lane::Calls, from, to: InstanceId(to), facts: facts() };
    [hello.encode(&Default::default()), verdict()].concat()
}

fn verdict() -> Vec<u8> {
    let (mut bytes, facts) = (Vec::new(), facts());
    let sent = hello::send(&mut bytes, hello::VERSION, None, Some(&facts));
    futures_util::FutureExt::now_or_never(sent).expect("a vector takes all").unwrap();
    bytes
}

/// Sends the bytes, and returns everything that is received until the connection closes.
async fn send_and_read(mut stream: impl Stream, bytes: &[u8]) -> Vec<u8> {
    // The other end may close before everything is written.
    let _ = stream.write_all(bytes).await;
    let _ = stream.flush().await;
    let mut answer = Vec::new();
    let _ = within("the connection is closed", stream.read_to_end(&mut answer)).await;
    answer
}

struct Victim {
    world: World,
    node: Node,
    _dir: TempDir,
}

impl Victim {
    async fn new() -> Self {
        let (world, dir) = (World::new(3), tempfile::tempdir().unwrap());
        let node = world.start(1, dir.path()).await;
        node.found_alone().await;
        node.write(0..1).await;
        Self { world, node, _dir: dir }
    }

    async fn tcp(&self) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.node.port)).await.unwrap()
    }

    /// Returns a connection with the given certificate, trusting the victim's.
    async fn tls(
        &self,
        (certificate, key): (std::path::PathBuf, std::path::PathBuf),
        as_: NodeName,
    ) -> Option<impl Stream> {
        let ca = self.world.files(1).ca;
        let tls = Tls::load_forged(TlsFiles { ca, certificate, key }, as_).unwrap();
        tls.connect(self.tcp().await, name(1)).await.ok()
    }

    fn certificate(&self, node: u64) -> (std::path::PathBuf, std::path::PathBuf) {
        let files = self.world.files(node);
        (files.certificate, files.key)
    }

    /// Asserts that `count` connections were refused for `reason`, and that the term and the leader
    /// are unchanged.
    async fn assert_refused(&self, reason: &str, count: u64) {
        until(reason, || self.node.refused(reason) >= count).await;
        assert_eq!(self.node.refused(reason), count, "{reason}");
        assert_eq!((self.node.term(), self.node.leader()), (1, Some(self.node.id)), "{reason}");
    }
}

#[tokio::test]
async fn nothing_without_a_certificate_of_the_cluster_gets_in() {
    let victim = Box::pin(Victim::new()).await;
    let attack = [hello(name(2), 1), greatest_vote(2)].concat();

    // Plaintext is refused on a TLS port.
    let answer = send_and_read(victim.tcp().await, &attack).await;
    assert!(answer.len() < 20, "at most an alert: {answer:?}");
    victim.assert_refused("tls", 1).await;

    // TLS without a client certificate is refused.
    let mut roots = rustls::RootCertStore::empty();
    use rustls::pki_types::{CertificateDer, ServerName, pem::PemObject as _};
    roots.add(CertificateDer::from_pem_file(victim.world.files(1).ca).unwrap()).unwrap();
    let provider = Arc::new(tls_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let server = ServerName::try_from(name(1).dns_name()).unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(server, victim.tcp().await).await;
    assert_eq!(send_and_read(stream.unwrap(), &attack).await, b"");
    victim.assert_refused("tls", 2).await;

    // A certificate with the right name from another CA is refused.
    let other = World::new(3);
    let files = other.files(2);
    if let Some(stream) = victim.tls((files.certificate, files.key), name(2)).await {
        assert_eq!(send_and_read(stream, &attack).await, b"");
    }
    victim.assert_refused("tls", 3).await;

    // An expired certificate from the right CA is refused.
    let expired = forge::make(victim.world.certs.path(), CLUSTER, name(2), true);
    if let Some(stream) = victim.tls(expired, name(2)).await {
        assert_eq!(send_and_read(stream, &attack).await, b"");
    }
    victim.assert_refused("tls", 4).await;

    // A replay of an accepted connection is refused.
    let recorded = Box::pin(record(&victim)).await;
    assert!(recorded.len() > 500);
    send_and_read(victim.tcp().await, &recorded).await;
    victim.assert_refused("tls", 5).await;
}

/// Returns the bytes that a legitimate instance sends on a connection.
async fn record(victim: &Victim) -> Vec<u8> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = Tls::load(victim.world.files(2), name(2)).unwrap();
    let rightful = async {
        let stream = TcpStream::connect(address).await.unwrap();
        let mut stream = tls.connect(stream, name(1)).await.unwrap();
        stream.write_all(&hello(name(2), 1)).await.unwrap();
        hello::receive(&mut stream).await.unwrap();
        stream.shutdown().await.unwrap();
    };
    let between = async {
        let (from, to) = (listener.accept().await.unwrap().0, victim.tcp().await);
        let (mut from_in, mut from_out) = from.into_split();
        let (mut to_in, mut to_out) = to.into_split();
        let recording = async {
            let mut recorded = Vec::new();
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = from_in.read(&mut buffer).await {
                recorded.extend(&buffer[..length]);
                to_out.write_all(&buffer[..length]).await.unwrap();
            }
            recorded
        };
        let back = tokio::io::copy(&mut to_in, &mut from_out);
        tokio::select! {
            recorded = recording => recorded,
            _ = async { let _ = back.await; std::future::pending::<()>().await } => unreachable!(),
        }
    };
    let both = Box::pin(async { tokio::join!(rightful, between).1 });
    within("a rightful connection", both).await
}

#[tokio::test]
async fn an_instance_is_let_in_under_its_own_name_only() {
    let victim = Box::pin(Victim::new()).await;
    let dir = victim.world.certs.path();
    let elsewhere = NodeName { cluster: ClusterId(99), node: InstanceId(2) };

    // The peer claims to be instance 2, but has the certificate of instance 3.
    let stream = victim.tls(victim.certificate(3), name(3)).await.unwrap();
    let attack = [hello(name(2), 1), greatest_vote(2)].concat();
    assert_eq!(send_and_read(stream, &attack).await.get(10), Some(&3));
    victim.assert_refused("identity", 1).await;

    // The peer has a certificate for another cluster. Its hello first names that cluster, and then
    // this cluster.
    let foreign = forge::make(dir, CLUSTER, elsewhere, false);
    let stream = victim.tls(foreign.clone(), elsewhere).await.unwrap();
    assert_eq!(
        send_and_read(stream, &[hello(elsewhere, 1), greatest_vote(2)].concat()).await.get(10),
        Some(&1)
    );
    victim.assert_refused("cluster", 1).await;
    let stream = victim.tls(foreign, elsewhere).await.unwrap();
    send_and_read(stream, &attack).await;
    victim.assert_refused("identity", 2).await;

    // Three more peers are refused: the first expects another instance, the second sends nothing,
    // and the third uses another protocol.
    let tls = || async { victim.tls(victim.certificate(2), name(2)).await.unwrap() };
    send_and_read(tls().await, &[hello(name(2), 3), greatest_vote(2)].concat()).await;
    victim.assert_refused("target", 1).await;
    assert_eq!(send_and_read(tls().await, b"").await, b"");
    victim.assert_refused("timeout", 1).await;
    send_and_read(tls().await, &[b'G'; 100]).await;
    victim.assert_refused("preamble", 1).await;

    // After a valid handshake, the peer sends a vote in another instance's name, an oversized
    // frame, or a corrupt frame.
    let [request, rest @ ..] = [greatest_vote(3), u32::MAX.to_le_bytes().to_vec(), {
        let mut changed = greatest_vote(2);
        *changed.last_mut().unwrap() ^= 1;
        changed
    }];
    send_and_read(tls().await, &[hello(name(2), 1), request].concat()).await;
    victim.assert_refused("forged", 1).await;
    for (count, request) in (1..).zip(rest) {
        send_and_read(tls().await, &[hello(name(2), 1), request].concat()).await;
        victim.assert_refused("frame", count).await;
    }

    // A valid request still gets a response afterwards.
    let mut stream = tls().await;
    let rpc = openraft::raft::VoteRequest::new(Vote::new(0, 2), None);
    let request = frame::encode(5, &RpcRequest::Vote(rpc.into())).unwrap();
    stream.write_all(&[hello(name(2), 1), request].concat()).await.unwrap();
    hello::receive(&mut stream).await.unwrap();
    let answer = within("an answer", RpcFrameReader::new(stream).next()).await.unwrap().unwrap();
    assert_eq!(answer.id, 5);
    victim.assert_refused("frame", 2).await;
}

/// Unauthenticated connections share a few slots, and evict each other. A flood from one address
/// evicts neither a member with a slow handshake nor an established connection.
#[tokio::test]
#[ignore = "needs Linux"]
async fn an_unauthenticated_flood_does_not_lock_out_members() {
    let victim = Box::pin(Victim::new()).await;
    let flood = async |count: usize| {
        let mut open = Vec::new();
        for _ in 0..count {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
            open.push(socket.connect(([127, 0, 0, 1], victim.node.port).into()).await.unwrap());
        }
        open
    };
    let introduced = async || {
        let mut stream = victim.tls(victim.certificate(2), name(2)).await.unwrap();
        stream.write_all(&hello(name(2), 1)).await.unwrap();
        hello::receive(&mut stream).await.unwrap();
        stream
    };
    let mut early = introduced().await;
    let slow = victim.tcp().await;
    let strangers = flood(300).await;
    let made_room = 300 + 1 - RPC_STRANGERS_MAX as u64;
    until("room was made", || victim.node.refused("crowded") >= made_room).await;
    assert_eq!(
        send_and_read(strangers.into_iter().next().unwrap(), b"").await,
        b"",
        "the oldest is closed"
    );
    assert!(slow.try_read(&mut [0]).is_err_and(|it| it.kind() == io::ErrorKind::WouldBlock));
    let rpc = openraft::raft::VoteRequest::new(Vote::new(0, 2), None);
    early.write_all(&frame::encode(5, &RpcRequest::Vote(rpc.into())).unwrap()).await.unwrap();
    let answer = within("an answer", RpcFrameReader::new(early).next()).await.unwrap().unwrap();
    assert_eq!(answer.id, 5);
    drop(introduced().await);
}
