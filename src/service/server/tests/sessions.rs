//! Tests of legacy and EMNet sessions: the bytes that a client gets, and the commands for the
//! registry.

use std::{
    assert_matches,
    io::{Read, Write},
    net::TcpStream as StdStream,
    process::{Command as Process, Stdio},
};

use tokio::{io::Interest, net::TcpSocket, runtime::Handle};

use std::{
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;

use super::*;
use crate::{
    base::{
        ids::{PeerId, Source},
        limits::DISCARDED_BYTES_MAX,
    },
    registry::CloseReason,
};

#[tokio::test]
async fn a_request_may_be_split_at_every_byte() {
    let mut bench = Bench::start(ServerOptions::default());
    for at in 1..CONNECT.len() {
        let mut client = bench.chain().await;
        client.write_all(&CONNECT[..at]).await.unwrap();
        tokio::task::yield_now().await;
        client.write_all(&CONNECT[at..]).await.unwrap();
        let session = bench.connected().await;
        bench.tell(session, Part::Head, AfterSend::Close);
        assert_eq!(rest(&mut client).await, HEAD, "split at {at}");
    }
}

#[tokio::test]
async fn commands_carry_the_session_the_source_and_the_request() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut client = connect(bench.addresses.repair).await;
    client.write_all(RECONNECT).await.unwrap();
    let Command::Reconnect { session, source, id, orphan } = bench.command().await else {
        panic!("not a RECONNECT")
    };
    assert_eq!((session.instance, session.incarnation), (InstanceId(1), Incarnation(2)));
    assert_eq!(source, Source::of(client.local_addr().unwrap().ip()));
    assert_eq!((&*id.0, orphan.0.to_string().as_str()), ("7", "127.0.0.1:1"));
    let ip = Socket::parse("127.0.0.1:8").unwrap();
    let message = Message::Repair { ip };
    bench.outbox.dispatch(&[Effect::Tell { session, message, then: AfterSend::Close }]);
    assert_eq!(rest(&mut client).await, br#"{"msg":"CONNECT","ip":"127.0.0.1:8"}"#);
    bench.all_gone().await;
}

#[tokio::test]
async fn junk_is_ignored_and_a_later_request_is_accepted() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut client = bench.chain().await;
    client.write_all(b"hello\n{\"msg\":\"connect\"}").await.unwrap();
    client.write_all(RECONNECT).await.unwrap();
    client.write_all(CONNECT).await.unwrap();
    let session = bench.connected().await;
    assert_eq!((bench.rejected("junk"), bench.rejected("unknown_message")), (1, 2));
    bench.tell(session, Part::Head, AfterSend::Close);
    assert_eq!(rest(&mut client).await, HEAD);
}

#[tokio::test]
async fn a_refused_request_leaves_the_connection_open_for_another_one() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.waiting().await;
    bench.refuse(session, RefusalCause::NotOwner);
    assert_eq!(bench.rejected("not_owner"), 1);
    eventually("the session hears again", || {
        client.try_write(CONNECT).unwrap() == CONNECT.len() && !bench.commands.is_empty()
    })
    .await;
    assert_eq!(bench.connected().await, session);
    bench.tell(session, Part::Tail, AfterSend::Close);
    assert_eq!(rest(&mut client).await, TAIL);
}

#[tokio::test]
async fn extra_input_after_a_request_causes_no_reset() {
    let mut bench = Bench::start(ServerOptions::default());
    for extra in [&b"\n"[..], CONNECT, &[b'x'; 100_000]] {
        let (mut client, session) = bench.waiting().await;
        client.write_all(extra).await.unwrap();
        bench.tell(session, Part::Tail, AfterSend::Stay);
        assert_eq!(read(&mut client, TAIL.len()).await, TAIL);
        client.write_all(extra).await.unwrap();
        bench.tell(session, Part::Head, AfterSend::Close);
        client.write_all(extra).await.unwrap();
        assert_eq!(rest(&mut client).await, HEAD);
    }
    assert!(bench.commands.is_empty(), "a second request is not heard");
    bench.all_gone().await;
}

#[tokio::test]
async fn input_after_our_fin_does_not_destroy_the_answer() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.waiting().await;
    bench.tell(session, Part::Head, AfterSend::Close);
    while !client.ready(Interest::READABLE).await.unwrap().is_read_closed() {
        tokio::task::yield_now().await;
    }
    for _ in 0..10 {
        client.write_all(CONNECT).await.unwrap();
    }
    assert_eq!(rest(&mut client).await, HEAD);
    client.shutdown().await.unwrap();
    bench.all_gone().await;
    assert!(client.take_error().unwrap().is_none(), "no reset to the very end");
}

/// Beyond the limit the server stops reading, so it does not even see the client's FIN.
#[tokio::test]
async fn a_waiting_client_may_send_a_megabyte_and_no_byte_more() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.waiting().await;
    client.write_all(&vec![b'x'; DISCARDED_BYTES_MAX]).await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(bench.command().await, Command::HalfClose { session });
    assert_eq!(bench.rejected("flood"), 0);
    let (mut client, _) = bench.waiting().await;
    client.write_all(&vec![b'x'; DISCARDED_BYTES_MAX + 1]).await.unwrap();
    eventually("it is a flood", || bench.rejected("flood") == 1).await;
}

#[tokio::test]
async fn a_released_client_gets_a_fin_and_no_byte() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.waiting().await;
    bench.outbox.dispatch(&[Effect::Release { session, why: CloseReason::Superseded }]);
    assert_eq!(rest(&mut client).await, b"");
}

#[tokio::test]
async fn effects_for_unknown_sessions_are_dropped() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.waiting().await;
    for stranger in [
        SessionId { instance: InstanceId(9), ..session },
        SessionId { incarnation: Incarnation(1), ..session },
        SessionId { connection: 999, ..session },
    ] {
        bench.tell(stranger, Part::Tail, AfterSend::Close);
    }
    bench.tell(session, Part::Head, AfterSend::Close);
    assert_eq!(rest(&mut client).await, HEAD);
}

#[tokio::test]
async fn delivery_to_a_half_closed_client_is_confirmed() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = bench.half_closed().await;
    bench.tell(session, Part::Head, AfterSend::Confirm);
    assert_eq!(bench.command().await, Command::Delivered { session });
    bench.outbox.dispatch(&[Effect::Release { session, why: CloseReason::Answered }]);
    assert_eq!(rest(&mut client).await, HEAD);
    bench.all_gone().await;
}

#[tokio::test]
async fn bytes_are_acknowledged_only_when_the_clients_kernel_has_taken_them() {
    let port = Port::open();
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(1).unwrap(); // the least that the kernel allows
    let mut client = socket.connect(port.0.local_addr().unwrap()).await.unwrap();
    let (mut stream, _) = port.0.accept().await.unwrap();
    let bytes = HEAD.repeat(200);
    stream.write_all(&bytes).await.unwrap();
    sleep(Duration::from_millis(200)).await;
    assert!(!stream.is_acknowledged().unwrap());
    assert_eq!(read(&mut client, bytes.len()).await, bytes);
    eventually("acknowledged", || stream.is_acknowledged().unwrap()).await;
}

#[tokio::test]
async fn writing_an_answer_detects_a_client_that_has_exited() {
    let mut bench = Bench::start(ServerOptions::default());
    for _ in 0..20 {
        let (client, session) = bench.waiting().await;
        drop(client); // the same FIN as a half-close, but no process reads any more
        assert_eq!(bench.command().await, Command::HalfClose { session });
        bench.tell(session, Part::Head, AfterSend::Confirm);
        assert_eq!(bench.command().await, Command::Disconnect { session });
    }
    bench.all_gone().await;
}

#[tokio::test]
#[ignore = "needs Linux"]
async fn writing_an_answer_detects_a_killed_client_process() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut client = Process::new("bash")
        .args([
            "-c",
            r#"exec 3<>"/dev/tcp/127.0.0.1/$1"; printf %s "$2" >&3; exec cat <&3"#,
            "client",
        ])
        .arg(bench.addresses.chains[0].0.port().to_string())
        .arg(std::str::from_utf8(CONNECT).unwrap())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let session = bench.connected().await;
    client.kill().unwrap();
    client.wait().unwrap();
    assert_eq!(bench.command().await, Command::HalfClose { session });
    bench.tell(session, Part::Tail, AfterSend::Confirm);
    assert_eq!(bench.command().await, Command::Disconnect { session });
}

#[tokio::test]
async fn a_reset_is_noticed_in_every_phase() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut mid_message = bench.chain().await;
    mid_message.write_all(&CONNECT[..20]).await.unwrap();
    eventually("accepted", || bench.outbox.sessions() == 1).await;
    reset(mid_message);
    bench.all_gone().await;

    let (waiting, session) = bench.waiting().await;
    reset(waiting);
    assert_eq!(bench.command().await, Command::Disconnect { session });

    let (half_closed, session) = bench.half_closed().await;
    reset(half_closed);
    assert_eq!(bench.command().await, Command::Disconnect { session });

    let (flooding, session) = bench.waiting().await;
    let chunk = vec![b' '; 65536];
    eventually("no more of it is read", || {
        let _ = flooding.try_write(&chunk);
        bench.rejected("flood") == 1
    })
    .await;
    reset(flooding);
    assert_eq!(bench.command().await, Command::Disconnect { session });
    bench.all_gone().await;
    assert!(bench.commands.is_empty());
}

#[tokio::test]
async fn a_half_closed_client_does_not_keep_the_loop_busy() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(bench.half_closed().await);
    }
    let busy = || Handle::current().metrics().worker_total_busy_duration(0);
    // The busy time also counts time in which the thread was preempted, so a single quiet interval
    // is enough to pass.
    let mut spent = Duration::MAX;
    for _ in 0..50 {
        let before = busy();
        sleep(Duration::from_millis(300)).await;
        spent = spent.min(busy() - before);
        if spent < Duration::from_millis(100) {
            return;
        }
    }
    panic!("busy for {spent:?} of 300 ms at least");
}

#[tokio::test]
async fn effects_are_written_in_order_across_connections() {
    let mut bench = Bench::start(ServerOptions::default());
    for round in 0..200 {
        let (earlier, first) = bench.waiting().await;
        let (mut later, second) = bench.waiting().await;
        bench.outbox.dispatch(&[
            link(first, Part::Head, AfterSend::Close),
            link(second, Part::Tail, AfterSend::Close),
        ]);
        // No await lies between dispatch and here: the first message must be there already.
        let early = earlier.into_std().unwrap();
        let mut bytes = [0; HEAD.len()];
        (&early).read_exact(&mut bytes).unwrap_or_else(|error| panic!("round {round}: {error}"));
        assert_eq!(bytes, HEAD);
        assert_eq!(read(&mut later, TAIL.len()).await, TAIL);
    }
}

#[tokio::test]
async fn emnet_answers_one_request_after_the_other() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut client = bench.emnet().await;
    let requests =
        br#"{"msg":"ADD_PEER","IP_Peer":"x"}{"msg":"NO"}nonsense{"msg":"ASK_IP","id":5}"#;
    client.write_all(requests).await.unwrap();
    client.shutdown().await.unwrap();
    let Command::AddPeer { session, address, .. } = bench.command().await else { panic!() };
    assert_eq!(address, "x");
    eventually("the second waits for the first", || bench.commands.is_empty()).await;
    let tell = |message| Effect::Tell { session, message, then: AfterSend::Stay };
    bench.outbox.dispatch(&[tell(Message::PeerAdded { id: PeerId(5) })]);
    assert_eq!(bench.command().await, Command::AskIp { session, id: PeerId(5) });
    bench.outbox.dispatch(&[tell(Message::PeerFound { address: "x".into() })]);
    let expected: &[u8] = b"{\"id\":5,\"msg\":\"SUCCESS\"}\n{\"msg\":\"FAILED\"}\n\
                            {\"IP\":\"x\",\"msg\":\"SUCCESS\"}\n";
    assert_eq!(rest(&mut client).await, expected);
    bench.all_gone().await;
    assert!(bench.commands.is_empty(), "nothing else is said of EMNet's clients");
}

/// A request that is still in the proposer's queue is cancelled when its client disconnects.
#[tokio::test]
async fn a_disconnect_cancels_the_queued_request() {
    let deadline = Duration::from_millis(50);
    let mut bench =
        Bench::start(ServerOptions { idle_deadline: deadline, ..ServerOptions::default() });
    let mut client = bench.chain().await;
    client.write_all(CONNECT).await.unwrap();
    let request = bench.queued().await;
    client.shutdown().await.unwrap();
    let half_close = bench.queued().await;
    assert_matches!(half_close.command, Command::HalfClose { .. });
    assert!(request.is_wanted() && half_close.is_wanted(), "it may still read");
    reset(client);
    let disconnect = bench.queued().await;
    assert_matches!(disconnect.command, Command::Disconnect { .. });
    bench.all_gone().await;
    assert!(!request.is_wanted());
    assert!(disconnect.is_wanted() && half_close.is_wanted(), "the session's end is told");

    // An EMNet connection is closed when its answer times out, which cancels the queued request
    // too.
    let mut client = bench.emnet().await;
    client.write_all(br#"{"msg":"ASK_IP","id":5}"#).await.unwrap();
    let request = bench.queued().await;
    assert!(request.is_wanted());
    assert_eq!(rest(&mut client).await, b"");
    assert!(!request.is_wanted());
}

#[tokio::test]
async fn pipelined_emnet_requests_do_not_starve_other_tasks() {
    let requests = 1024;
    let bench = Bench::start(ServerOptions::default());
    let mut client = StdStream::connect(bench.addresses.emnet.unwrap()).unwrap();
    client.write_all(&b"{}".repeat(requests)).unwrap();
    client.set_nonblocking(true).unwrap();
    let mut buffer = vec![0; requests * FAILED.len()];
    let mut answered = 0;
    let began = clock::now();
    while answered < requests * FAILED.len() {
        // The test shares its thread with the session, so each read returns the output of at most
        // two polls of the session.
        tokio::task::yield_now().await;
        let turn = client.read(&mut buffer).unwrap_or(0);
        assert!(turn <= 256 * FAILED.len(), "{turn} bytes before another task had a turn");
        assert!(clock::now() - began < PATIENCE, "only {answered} bytes");
        answered += turn;
    }
}

#[tokio::test]
async fn an_instance_drains_and_stops() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut waiting, session) = bench.waiting().await;
    let mut silent = bench.chain().await;
    eventually("both are there", || bench.outbox.sessions() == 2).await;
    bench.phase.send_replace(Phase::Drained);
    let address = bench.addresses.chains[0].0;
    eventually("no client is accepted", || StdStream::connect(address).is_err()).await;
    bench.tell(session, Part::Tail, AfterSend::Stay);
    assert_eq!(read(&mut waiting, TAIL.len()).await, TAIL);
    bench.phase.send_replace(Phase::Stopping);
    assert_eq!(rest(&mut waiting).await, b"");
    assert_eq!(rest(&mut silent).await, b"");
    drop((waiting, silent));
    while let Some(ended) = timeout(PATIENCE, bench.tasks.join_next()).await.expect("in time") {
        ended.unwrap().unwrap();
    }
    assert!(bench.commands.recv().await.is_none(), "clients keep their asks");
    assert_eq!(bench.outbox.sessions(), 0);
}

#[tokio::test]
async fn a_bind_error_names_the_server_and_its_address() {
    let bench = Bench::start(ServerOptions::default());
    let taken = bench.addresses.repair;
    let free = ("127.0.0.1:0".parse().unwrap(), ChainName::default());
    let wanted = Addresses { chains: vec![free], ..bench.addresses };
    let (_options, live) = watch::channel(ServerOptions::default());
    let error = Servers::bind(&wanted, live).unwrap_err();
    assert_eq!(error.to_string(), format!("the repair server cannot listen on {taken}"));
}

/// The size of a session's future matters, because a session may wait for days.
#[tokio::test]
async fn a_waiting_session_is_small() {
    let bench = Bench::start(ServerOptions::default());
    let (commands, _queue) = mpsc::channel(1);
    let options = bench.options.subscribe();
    let factory = SessionFactory::new(
        commands,
        Arc::clone(&bench.outbox),
        options,
        bench.metrics.clone(),
        bench.phase.subscribe(),
    );
    let (stream, peer) = (Box::new(Port::open().connect().await.1), "127.0.0.1:9".parse().unwrap());
    let session = factory.enter(Protocol::Chain, stream, peer);
    assert!(size_of_val(&session) <= 280, "{} bytes", size_of_val(&session));
}

/// A stream that discards all writes, and records whether it was aborted.
#[derive(Debug)]
struct DiscardingStream {
    tcp: TcpStream,
    is_aborted: Arc<AtomicBool>,
    /// How many more polls find the written bytes unacknowledged.
    polls_left: AtomicU32,
}

impl ClientStream for DiscardingStream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        ClientStream::try_read(&self.tcp, buffer)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Ok(bytes.len())
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_readable(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp.poll_writable(context)
    }

    fn broken(&self) -> BoxFuture<'_, ()> {
        self.tcp.broken()
    }

    fn finish(&self) -> io::Result<()> {
        ClientStream::finish(&self.tcp)
    }

    fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
        self.tcp.abort();
    }

    fn is_acknowledged(&self) -> io::Result<bool> {
        Ok(self.polls_left.fetch_sub(1, Ordering::Relaxed) == 0)
    }
}

/// A session that has written an offer to its half-closed client.
struct Offered {
    client: TcpStream,
    id: SessionId,
    session: tokio::task::JoinHandle<()>,
    outbox: Arc<Outbox>,
    queue: mpsc::Receiver<Queued>,
    is_aborted: Arc<AtomicBool>,
    _senders: (watch::Sender<ServerOptions>, watch::Sender<Phase>),
}

impl Offered {
    async fn acknowledged_after(polls: u32) -> Self {
        let (mut client, tcp) = Port::open().connect().await;
        let peer = client.local_addr().unwrap();
        let (commands, mut queue) = mpsc::channel(8);
        let outbox = Arc::new(Outbox::new(InstanceId(1), Metrics::new()));
        outbox.begin(Incarnation(2));
        let (options, live) = watch::channel(ServerOptions::default());
        let (phases, phase) = watch::channel(Phase::Serving);
        let factory =
            SessionFactory::new(commands, Arc::clone(&outbox), live, Metrics::new(), phase);
        let is_aborted = Arc::new(AtomicBool::new(false));
        let stream =
            DiscardingStream { tcp, is_aborted: Arc::clone(&is_aborted), polls_left: polls.into() };
        let session = tokio::spawn(factory.enter(Protocol::Chain, Box::new(stream), peer));
        client.write_all(CONNECT).await.unwrap();
        client.shutdown().await.unwrap();
        let id = queue.recv().await.unwrap().command.session().unwrap();
        assert_eq!(queue.recv().await.unwrap().command, Command::HalfClose { session: id });
        outbox.dispatch(&[link(id, Part::Head, AfterSend::Confirm)]);
        Self { client, id, session, outbox, queue, is_aborted, _senders: (options, phases) }
    }
}

#[tokio::test]
async fn an_offer_that_is_acknowledged_late_is_delivered() {
    let mut offered = Offered::acknowledged_after(3).await;
    let next = timeout(PATIENCE, offered.queue.recv()).await.unwrap().unwrap();
    assert_eq!(next.command, Command::Delivered { session: offered.id });
    assert!(!offered.is_aborted.load(Ordering::Relaxed));
}

/// The connection is reset, because the network could otherwise deliver the answer after the
/// offered partner has been linked to another client (rule 15).
#[tokio::test]
async fn an_expired_offer_resets_the_connection() {
    expect_reset_after_an_offer(Some(CloseReason::Expired)).await;
}

#[tokio::test]
async fn an_offer_that_is_never_acknowledged_resets_the_connection() {
    expect_reset_after_an_offer(None).await;
}

async fn expect_reset_after_an_offer(released: Option<CloseReason>) {
    let mut offered = Offered::acknowledged_after(u32::MAX).await;
    let Offered { client, id, session, outbox, queue, is_aborted, .. } = &mut offered;
    let id = *id;
    outbox.dispatch(released.map(|why| Effect::Release { session: id, why }).as_slice());
    timeout(PATIENCE, session).await.unwrap().unwrap();
    assert!(is_aborted.load(Ordering::Relaxed));
    let commands = Vec::from_iter(std::iter::from_fn(|| Some(queue.try_recv().ok()?.command)));
    assert!(!commands.contains(&Command::Delivered { session: id }));
    assert!(released.is_some() || commands.contains(&Command::Disconnect { session: id }));
    assert!(client.read(&mut [0]).await.is_err(), "it is reset");
}
