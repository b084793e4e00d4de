//! Tests of the limits that keep a client from harming other clients.

use super::*;
use crate::wire::AddressPolicy;

#[tokio::test]
async fn silent_connections_block_no_client_and_the_oldest_are_evicted() {
    let options = ServerOptions { silent_max: 100, ..ServerOptions::default() };
    let mut bench = Bench::start(options);
    let mut silent = Vec::new();
    for round in 0..10 {
        for _ in 0..100 {
            silent.push(bench.chain().await);
        }
        let (mut client, session) = bench.waiting().await;
        bench.tell(session, Part::Head, AfterSend::Close);
        assert_eq!(rest(&mut client).await, HEAD, "round {round}");
    }
    // New connections have evicted the oldest connections, so 99 or 100 remain.
    let kept = silent.split_off(silent.len() - 99);
    for client in &mut silent[..900] {
        assert_eq!(rest(client).await, b"");
    }
    assert!(kept.iter().all(is_open), "the latest are kept");
    assert!(bench.rejected("silent") >= 900);
}

/// Returns whether the client has received no FIN, RST or data.
fn is_open(client: &TcpStream) -> bool {
    let read = client.try_read(&mut [0; 1]);
    read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// A client that has sent its request is not evicted as silent while the server is too busy to read
/// the request.
#[tokio::test]
async fn no_client_in_a_burst_of_requests_is_evicted_as_silent() {
    let usual = ServerOptions { local_addresses_limited: true, ..ServerOptions::default() };
    for options in [
        ServerOptions { silent_max: 40, ..usual.clone() },
        ServerOptions { silent_max: 1, ..usual.clone() },
        ServerOptions { connections_max: 24, ..usual.clone() },
        ServerOptions { connections_max: 100, connections_per_address_max: 16, ..usual },
    ] {
        let mut bench = Bench::start(options);
        let ports = [(bench.addresses.chains[0].0, CONNECT), (bench.addresses.repair, RECONNECT)];
        let ask = |(port, request): &(SocketAddr, &[u8])| {
            let mut client = std::net::TcpStream::connect(port).unwrap();
            io::Write::write_all(&mut client, request).unwrap();
            client
        };
        let (mut clients, mut heard) = (Vec::new(), 0);
        // In the later bursts, all listeners are already waiting, and earlier requests hold the
        // slots.
        for (ports, count) in [(&ports[..1], 100), (&ports[..], 50), (&ports[..], 50)] {
            // The clients connect with blocking calls, so the server cannot run in between.
            clients.extend(ports.iter().cycle().take(count).map(ask));
            while heard + bench.rejected("silent") < clients.len() as u64 {
                let command = bench.command().await;
                heard += u64::from(matches!(
                    command,
                    Command::Connect { .. } | Command::Reconnect { .. }
                ));
            }
        }
        assert_eq!(bench.rejected("silent"), 0);
    }
}

/// An evicted connection without a request is closed without waiting for the client's FIN. It has
/// no answer to lose, the client could prolong the wait, and new connections need the descriptor.
#[tokio::test]
async fn idle_emnet_connections_do_not_block_new_clients() {
    let hour = Duration::from_secs(3600);
    let options =
        ServerOptions { silent_max: 10, linger_deadline: hour, ..ServerOptions::default() };
    let mut bench = Bench::start(options);
    let mut idle = Vec::new();
    for _ in 0..60 {
        idle.push(bench.emnet().await);
    }
    let (mut client, session) = bench.waiting().await;
    bench.tell(session, Part::Head, AfterSend::Close);
    assert_eq!(rest(&mut client).await, HEAD);
    for client in &mut idle[..50] {
        assert_eq!(rest(client).await, b"");
    }
}

const PUBLIC: &[u8] = br#"{"msg":"CONNECT","head":"203.0.113.1:5000","tail":"203.0.113.1:5001"}"#;

/// A test harness whose loopback connections appear to come from any chosen address.
struct MultiSourceBench {
    bench: Bench,
    factory: SessionFactory,
    port: Port,
    commands: mpsc::Receiver<Queued>,
    /// The number of `Disconnect` commands received so far.
    gone: usize,
    crowd: Vec<TcpStream>,
    sessions: JoinSet<()>,
    _options: watch::Sender<ServerOptions>,
}

impl MultiSourceBench {
    fn start(options: ServerOptions) -> Self {
        let bench = Bench::start(options.clone());
        let (sender, commands) = mpsc::channel(1000);
        let (_options, live) = watch::channel(options);
        let factory = SessionFactory::new(
            sender,
            Arc::clone(&bench.outbox),
            live,
            bench.metrics.clone(),
            bench.phase.subscribe(),
        );
        let port = Port::open();
        let (crowd, sessions) = (Vec::new(), JoinSet::new());
        Self { bench, factory, port, commands, gone: 0, crowd, sessions, _options }
    }

    /// Fills half of the 100 connections from unrelated addresses, which activates the per-address
    /// limit.
    async fn crowded(options: ServerOptions) -> Self {
        let mut harness = Self::start(options);
        for number in 0..50 {
            let client = harness.silent(&format!("198.18.0.{number}")).await;
            harness.crowd.push(client);
        }
        harness
    }

    /// Opens a connection that sends nothing.
    async fn silent(&mut self, from: &str) -> TcpStream {
        self.enter(Protocol::Chain, from).await
    }

    async fn enter(&mut self, protocol: Protocol, from: &str) -> TcpStream {
        let (client, stream) = self.port.connect().await;
        self.let_in(protocol, stream, from);
        client
    }

    fn let_in(&mut self, protocol: Protocol, stream: TcpStream, from: &str) {
        let stream = Box::new(stream);
        let from = SocketAddr::new(from.parse().unwrap(), 5000);
        self.sessions.spawn(self.factory.enter(protocol, stream, from));
    }

    /// Sends a CONNECT, and waits until its command is queued.
    async fn ask(&mut self, client: &mut TcpStream) {
        client.write_all(PUBLIC).await.unwrap();
        self.heard().await;
    }

    async fn heard(&mut self) {
        while !matches!(self.command().await, Command::Connect { .. }) {}
    }

    async fn command(&mut self) -> Command {
        let queued = timeout(PATIENCE, self.commands.recv()).await.expect("in time").unwrap();
        let command = queued.command;
        self.gone += usize::from(matches!(command, Command::Disconnect { .. }));
        command
    }

    /// Opens a connection with a pending CONNECT.
    async fn asking(&mut self, from: &str) -> TcpStream {
        let mut client = self.silent(from).await;
        self.ask(&mut client).await;
        client
    }

    /// Opens `count` connections with pending CONNECTs from the same address, oldest first.
    async fn all_asking(&mut self, from: &str, count: usize) -> Vec<TcpStream> {
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(self.asking(from).await);
        }
        all
    }

    /// Asserts that `count` pending requests were displaced, and waits for their `Disconnect`
    /// commands.
    async fn assert_displaced(&mut self, count: usize) {
        assert_eq!(self.bench.rejected("displaced"), count as u64);
        while self.gone < count {
            self.command().await;
        }
    }
}

fn of_site(subnet: usize) -> String {
    format!("2001:db8:7:{subnet:x}::1")
}

/// Returns options that allow 100 connections in total, 10 per address, and thus 25 per /48.
fn small_limits() -> ServerOptions {
    ServerOptions {
        connections_max: 100,
        connections_per_address_max: 10,
        address_policy: AddressPolicy::Any,
        ..ServerOptions::default()
    }
}

/// One customer has a /48, and so 65,536 sources.
#[tokio::test]
async fn one_ipv6_site_cannot_take_all_slots() {
    let mut harness = MultiSourceBench::crowded(small_limits()).await;
    let mut others = Vec::new();
    for other in ["2001:db8:8::1", "203.0.113.9", "127.0.0.1"] {
        others.push(harness.asking(other).await);
    }
    let mut open = Vec::new();
    for subnet in 0..200 {
        open.push(harness.asking(&of_site(subnet)).await);
    }
    // The /48 has 21 slots: seven eighths of its 25 connections.
    for client in &mut open[..179] {
        assert_eq!(rest(client).await, b"");
    }
    harness.assert_displaced(179).await;
    assert!(open[179..].iter().chain(&others).all(is_open), "no other made room");
}

/// When a source or a /48 is at its limit, a new connection evicts its oldest silent connection.
#[tokio::test]
async fn silent_connections_do_not_lock_out_their_own_network() {
    for (attackers, neighbour, limit) in [(1, of_site(0), 10), (3, of_site(9), 25)] {
        let mut harness = MultiSourceBench::crowded(small_limits()).await;
        let mut silent = Vec::new();
        for number in 0..limit {
            silent.push(harness.silent(&of_site(number % attackers)).await);
        }
        let mut client = harness.silent(&neighbour).await;
        assert_eq!(rest(&mut silent[0]).await, b"", "the oldest made room");
        harness.ask(&mut client).await;
        assert_eq!(harness.bench.rejected("silent"), 1, "and no other");
    }
}

/// A new client is served however many requests are pending from its address. A new request
/// displaces the oldest request, but a silent connection never does.
#[tokio::test]
async fn pending_requests_do_not_lock_out_their_own_address() {
    let mut harness = MultiSourceBench::crowded(small_limits()).await;
    let elsewhere = harness.asking("203.0.113.8").await;
    let mut asking = harness.all_asking("203.0.113.7", 8).await;
    let mut silent = Vec::new();
    for _ in 0..5 {
        silent.push(harness.silent("203.0.113.7").await);
    }
    assert_eq!((harness.bench.rejected("silent"), harness.gone), (3, 0));
    assert!(asking.iter().all(is_open));
    for (newcomer, oldest) in silent[3..].iter_mut().zip(&mut asking) {
        harness.ask(newcomer).await;
        assert_eq!(rest(oldest).await, b"");
    }
    harness.assert_displaced(2).await;
    assert!(asking[2..].iter().chain(&silent[3..]).chain([&elsewhere]).all(is_open));
}

/// A carrier-grade NAT may be far above the per-address limit by the time that limit applies.
#[tokio::test]
async fn an_address_above_its_limit_loses_one_request_per_new_request() {
    let mut harness = MultiSourceBench::start(small_limits());
    let old = harness.all_asking("203.0.113.7", 40).await;
    for number in 0..20 {
        let client = harness.silent(&format!("198.18.0.{number}")).await;
        harness.crowd.push(client);
    }
    let newcomers = harness.all_asking("203.0.113.7", 5).await;
    harness.assert_displaced(5).await;
    assert!(old[5..].iter().chain(&newcomers).chain(&harness.crowd).all(is_open));
}

/// Each client pauses between connecting and sending its request, as a TLS client does.
#[tokio::test]
async fn newcomers_of_an_address_above_its_bound_do_not_close_each_other() {
    let mut harness = MultiSourceBench::start(small_limits());
    let mut old = harness.all_asking("203.0.113.7", 50).await;
    for _ in 0..5 {
        let mut both = [harness.silent("203.0.113.7").await, harness.silent("203.0.113.7").await];
        for client in &mut both {
            harness.ask(client).await;
        }
        old.extend(both);
    }
    harness.assert_displaced(10).await;
    assert!(old[10..].iter().all(is_open) && harness.bench.rejected("silent") == 0);
}

/// When all slots are taken, a new request displaces a request of the source that has the most.
#[tokio::test]
async fn a_few_addresses_cannot_take_all_slots() {
    let mut harness =
        MultiSourceBench::start(ServerOptions { connections_max: 32, ..small_limits() });
    let mut honest = vec![harness.asking("198.51.100.1").await];
    let mut crowd = Vec::new();
    for number in 0..32 {
        crowd.push(harness.asking(&format!("203.0.113.{}", number % 4)).await);
    }
    for number in 2..=9 {
        honest.push(harness.asking(&format!("198.51.100.{number}")).await);
    }
    // There are 28 slots: seven eighths of the 32 connections.
    harness.assert_displaced(9 + 32 - 28).await;
    assert!(honest.iter().all(is_open), "none of them made room");
}

/// A client that sends its request slowly is not evicted while another source floods the server
/// with silent connections.
#[tokio::test]
async fn silent_connections_are_evicted_from_the_busiest_source_or_site() {
    let options =
        ServerOptions { silent_max: 20, connections_per_address_max: 50, ..small_limits() };
    for crowd in [|_| "203.0.113.66".to_owned(), of_site] {
        let mut harness = MultiSourceBench::start(options.clone());
        let mut slow = harness.silent("198.51.100.2").await;
        slow.write_all(&PUBLIC[..20]).await.unwrap();
        let mut silent = Vec::new();
        for number in 0..50 {
            silent.push(harness.silent(&crowd(number)).await);
        }
        eventually("room was made", || harness.bench.rejected("silent") == 31).await;
        slow.write_all(&PUBLIC[20..]).await.unwrap();
        harness.heard().await;
    }
}

const ASK: &[u8] = br#"{"msg":"ASK_IP","id":7}"#;

fn stay(session: SessionId, message: Message) -> Effect {
    Effect::Tell { session, message, then: AfterSend::Stay }
}

/// Wrong ids are rate-limited, because a correct guess consumes another client's entry.
#[tokio::test]
#[ignore = "needs Linux"]
async fn guesses_of_emnet_ids_have_a_rate_per_source() {
    let mut bench = Bench::start(ServerOptions::default());
    let began = clock::now();
    let mut guesser = bench.emnet().await;
    let mut asked = 0_u32;
    while asked < 1000 && clock::now() - began < Duration::from_secs(2) {
        guesser.write_all(ASK).await.unwrap();
        let session = bench.asked().await;
        asked += 1;
        bench.outbox.dispatch(&[stay(session, Message::PeerFailed)]);
        assert_eq!(read(&mut guesser, FAILED.len()).await, FAILED);
    }
    let seconds = (clock::now() - began).as_secs() as u32 + 1;
    assert!(asked <= 400 + 10 * seconds, "{asked} guesses in {seconds} s");
    assert!(asked >= 300, "{asked}: a local source may err at times");
    let missed = bench.metrics.emnet_asks.with_label_values(&["missed"]);
    eventually("all are counted", || missed.get() == u64::from(asked)).await;

    // Lookups from another source are not delayed, and successful lookups cost no token.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let mut other = socket.connect(bench.addresses.emnet.unwrap()).await.unwrap();
    for _ in 0..1000 {
        other.write_all(ASK).await.unwrap();
        let (session, message) = (bench.asked().await, Message::PeerFound { address: "x".into() });
        let answer = encode(&message);
        bench.outbox.dispatch(&[stay(session, message)]);
        assert_eq!(read(&mut other, answer.len()).await, answer);
    }
}

/// An EMNet client counts as silent after its answer, or if its request is invalid. So it is
/// evicted before any pending request.
#[tokio::test]
async fn emnet_clients_count_as_silent_after_an_answer_or_an_invalid_request() {
    let mut harness = MultiSourceBench::crowded(small_limits()).await;
    let asks = [harness.asking("203.0.113.7").await, harness.asking("203.0.113.7").await];
    let mut idle = Vec::new();
    for number in 0..8 {
        let mut client = harness.enter(Protocol::Emnet, "203.0.113.7").await;
        client.write_all(if number < 4 { b"{}" } else { ASK }).await.unwrap();
        if number >= 4 {
            let Command::AskIp { session, .. } = harness.command().await else { panic!() };
            harness.bench.outbox.dispatch(&[stay(session, Message::PeerFailed)]);
        }
        assert_eq!(read(&mut client, FAILED.len()).await, FAILED);
        idle.push(client);
    }
    let mut newcomers = Vec::new();
    for client in &mut idle {
        newcomers.push(harness.silent("203.0.113.7").await);
        assert_eq!(rest(client).await, b"", "the oldest makes room");
    }
    assert_eq!((harness.bench.rejected("silent"), harness.bench.rejected("displaced")), (8, 0));
    assert!(asks.iter().chain(&newcomers).all(is_open));
}

/// An answer that was written still arrives if the connection is evicted with unread input.
#[tokio::test]
async fn an_answer_arrives_despite_an_immediate_eviction() {
    let options = ServerOptions { connections_max: 1, ..small_limits() };
    let mut harness = MultiSourceBench::start(options);
    let mut client = harness.enter(Protocol::Emnet, "203.0.113.7").await;
    client.write_all(ASK).await.unwrap();
    let Command::AskIp { session, .. } = harness.command().await else { panic!() };
    client.write_all(&b" ".repeat(6000)).await.unwrap(); // it is not read before the answer
    let (_newcomer, accepted) = harness.port.connect().await;
    harness.bench.outbox.dispatch(&[stay(session, Message::PeerFailed)]);
    harness.let_in(Protocol::Chain, accepted, "203.0.113.7");
    assert_eq!(rest(&mut client).await, FAILED);
}

#[tokio::test]
async fn limits_may_change_while_clients_wait() {
    let mut bench = Bench::start(ServerOptions::default());
    let (first, one) = bench.waiting().await;
    let mut silent = [bench.chain().await, bench.chain().await];
    bench.options.send_modify(|options| (options.connections_max, options.silent_max) = (3, 1));
    let (second, _) = bench.waiting().await;
    for client in &mut silent {
        assert_eq!(rest(client).await, b"", "the second waiting client takes the last place");
    }
    let (third, _) = waiting_in_place_of(&mut bench, one).await;
    bench.options.send_modify(|options| options.connections_max = 4);
    let (fourth, _) = bench.waiting().await;
    assert!(!is_open(&first) && [&second, &third, &fourth].into_iter().all(is_open));
    let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    udp.connect(bench.addresses.reflectors[0]).await.unwrap();
    let asked = async || {
        udp.send(b"?").await.unwrap();
        timeout(PATIENCE, udp.recv(&mut [0; 64])).await.unwrap().unwrap()
    };
    asked().await;
    bench.options.send_modify(|options| options.datagrams_in_all = 10);
    asked().await; // the new rate limiter starts with a full bucket
    let dropped = bench.metrics.udp_dropped.with_label_values(&["rate"]);
    for _ in 0..100 {
        udp.send(b"?").await.unwrap();
    }
    eventually("more are too many", || dropped.get() > 0).await;
}

/// Connects a waiting client, and asserts that it displaces the session `gone`.
async fn waiting_in_place_of(bench: &mut Bench, gone: SessionId) -> (TcpStream, SessionId) {
    let mut client = bench.chain().await;
    client.write_all(CONNECT).await.unwrap();
    match [bench.command().await, bench.command().await] {
        [Command::Disconnect { session }, Command::Connect { session: newcomer, .. }]
        | [Command::Connect { session: newcomer, .. }, Command::Disconnect { session }] => {
            assert_eq!(session, gone);
            (client, newcomer)
        }
        commands => panic!("{commands:?}"),
    }
}

#[tokio::test]
async fn the_per_address_limit_applies_only_when_connections_are_scarce() {
    // The per-address limit applies only once half of all connections are in use.
    let limited = ServerOptions {
        connections_max: 4,
        connections_per_address_max: 3,
        local_addresses_limited: true,
        ..ServerOptions::default()
    };
    for (options, kept) in [
        (ServerOptions { connections_max: 3, ..ServerOptions::default() }, 2),
        (limited.clone(), 2),
        (ServerOptions { connections_per_address_max: 1, ..limited.clone() }, 2),
        (ServerOptions { connections_max: 100, ..limited.clone() }, 4),
        (ServerOptions { connections_max: 5, local_addresses_limited: false, ..limited }, 4),
    ] {
        let mut bench = Bench::start(options);
        let mut clients = Vec::new();
        for number in 0..4 {
            if number < kept {
                clients.push(bench.waiting().await);
            } else {
                let (oldest, session) = &mut clients[number - kept];
                let newcomer = waiting_in_place_of(&mut bench, *session).await;
                assert_eq!(rest(oldest).await, b"");
                clients.push(newcomer);
            }
        }
        assert_eq!(bench.rejected("displaced"), 4 - kept as u64);
        assert!(clients[4 - kept..].iter().all(|(client, _)| is_open(client)));
    }
}

#[tokio::test]
async fn trickling_bytes_does_not_extend_the_first_request_timeout() {
    let deadline = Duration::from_millis(200);
    let options = ServerOptions { first_message_deadline: deadline, ..ServerOptions::default() };
    let bench = Bench::start(options);
    let began = clock::now();
    let mut client = bench.chain().await;
    let (mut reading, mut writing) = client.split();
    let drip = async {
        loop {
            let _ = writing.write_all(b" {").await;
            sleep(Duration::from_millis(10)).await;
        }
    };
    let mut nothing = Vec::new();
    select_first(drip, reading.read_to_end(&mut nothing)).await.unwrap_or_default();
    assert!(nothing.is_empty() && clock::now() - began >= deadline);
    assert_eq!(bench.rejected("overdue"), 1);
    bench.all_gone().await;
}

/// Polls both futures until `ending` completes.
async fn select_first<T>(endless: impl Future<Output = ()>, ending: impl Future<Output = T>) -> T {
    tokio::select! {
        () = endless => unreachable!("endless"),
        value = timeout(PATIENCE, ending) => value.expect("in time"),
    }
}

#[tokio::test]
async fn an_endless_stream_of_junk_is_cut_off() {
    let bench = Bench::start(ServerOptions::default());
    let mut client = bench.chain().await;
    let junk = vec![b'x'; 1024 * 1024];
    let written = timeout(PATIENCE, client.write_all(&junk)).await.expect("in time");
    eventually("it is cut off", || bench.rejected("flood") == 1).await;
    drop(written);
    bench.all_gone().await;
}

#[tokio::test]
async fn an_idle_emnet_client_is_closed() {
    let idle_deadline = Duration::from_millis(50);
    let mut bench = Bench::start(ServerOptions { idle_deadline, ..ServerOptions::default() });
    let mut client = bench.emnet().await;
    client.write_all(ASK).await.unwrap();
    let session = bench.asked().await;
    bench.outbox.dispatch(&[stay(session, Message::PeerFailed)]);
    assert_eq!(rest(&mut client).await, FAILED);
}

#[tokio::test]
async fn a_slow_reader_is_cut_off_and_others_do_not_wait_for_it() {
    let write_deadline = Duration::from_millis(200);
    let bench = Bench::start(ServerOptions { write_deadline, ..ServerOptions::default() });
    let mut slow = bench.emnet().await;
    SockRef::from(&slow).set_recv_buffer_size(4096).unwrap();
    let flood = async {
        // This client never reads. The loop ends when the server resets the connection.
        while slow.write_all(&b"{}".repeat(2048)).await.is_ok() {}
    };
    let others = async {
        while bench.rejected("slow_reader") == 0 {
            let mut other = bench.emnet().await;
            other.write_all(b"{}").await.unwrap();
            assert_eq!(read(&mut other, FAILED.len()).await, FAILED);
        }
    };
    timeout(PATIENCE, async { tokio::join!(flood, others) }).await.expect("in time");
    bench.all_gone().await;
}

#[tokio::test]
async fn a_client_that_ignores_our_fin_is_let_go() {
    let linger_deadline = Duration::from_millis(100);
    let mut bench = Bench::start(ServerOptions { linger_deadline, ..ServerOptions::default() });
    let (mut client, session) = bench.waiting().await;
    bench.tell(session, Part::Head, AfterSend::Close);
    assert_eq!(rest(&mut client).await, HEAD);
    bench.all_gone().await; // though the client has not closed
}

/// The test blocks the server's thread, as a busy processor would, while the requests arrive.
#[tokio::test]
async fn requests_that_waited_in_the_backlog_are_not_evicted_as_silent() {
    let mut bench = Bench::start(ServerOptions { silent_max: 4, ..ServerOptions::default() });
    let send = |_| {
        let mut client = std::net::TcpStream::connect(bench.addresses.chains[0].0).unwrap();
        io::Write::write_all(&mut client, CONNECT).unwrap();
        client
    };
    let clients: Vec<_> = (0..100).map(send).collect();
    for _ in &clients {
        bench.connected().await;
    }
}
