//! Tests of protocol 2 sessions.

use std::assert_matches;

use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::*;
use crate::{
    base::{
        ids::Timestamp,
        keys::{MemberKey, MemberKeyExt as _, PublicKeys},
    },
    registry::{CloseReason, Notification, Policy, Proposal, Registry, Serial, SignIn},
    wire::{
        identity::{Identify, ProofSubject},
        v2::ClientMessage,
    },
};

const SECRET: &str = "0123456789012345678901";

/// Returns a valid CONNECT and its IDENTIFY.
pub(super) fn sign_in() -> String {
    sign_in_with(&json!({}))
}

/// Returns a CONNECT with these fields added or replaced, and its IDENTIFY.
fn sign_in_with(fields: &Value) -> String {
    let mut connect = json!({
        "msg": "CONNECT", "head": "127.0.0.1:1", "tail": "127.0.0.1:2", "v": 2, "secret": SECRET,
        "seq": 7, "caps": ["ice", "id"],
    });
    connect.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let chain = ChainName::parse(connect["chain"].as_str().unwrap_or_default()).unwrap();
    let (secret, seq) = (connect["secret"].as_str().unwrap(), connect["seq"].as_u64().unwrap());
    let subject = ProofSubject { chain: &chain.0, secret, seq };
    let pair = Ed25519KeyPair::from_seed_unchecked(&[2; 32]).unwrap();
    let signing = MemberKey::from_raw(pair.public_key().as_ref().try_into().unwrap());
    let sign = |bytes: &[u8]| pair.sign(bytes).as_ref().try_into().unwrap();
    let mut identify = Identify::new(PublicKeys { signing, nonce: 1 }, true, subject, sign);
    identify.wants_progress = false;
    format!("{connect}\n{}", ClientMessage::Identify(Box::new(identify)).encode())
}

/// Returns the next command, which must be a protocol 2 CONNECT.
pub(super) async fn next_sign_in(bench: &mut Bench) -> SignIn {
    let Command::SignInWithKeys(it) = bench.command().await else { panic!("not a CONNECT") };
    it.request
}

/// A client's connection, with the received bytes that it has not parsed yet.
pub(super) struct V2Client(TcpStream, Vec<u8>);

impl V2Client {
    pub(super) async fn start(bench: &Bench, first: &str) -> Self {
        let mut v2_client = Self(bench.chain().await, Vec::new());
        v2_client.say(first).await;
        assert_eq!(v2_client.hear().await["msg"], "HELLO");
        v2_client
    }

    pub(super) async fn say(&mut self, line: &str) {
        self.0.write_all(line.as_bytes()).await.unwrap();
    }

    pub(super) async fn hear(&mut self) -> Value {
        loop {
            if let Some(end) = self.1.iter().position(|byte| *byte == b'\n') {
                let rest = self.1.split_off(end + 1);
                return serde_json::from_slice(&std::mem::replace(&mut self.1, rest)).unwrap();
            }
            let mut buffer = [0; 512];
            let count = timeout(PATIENCE, self.0.read(&mut buffer)).await.unwrap().unwrap();
            assert!(count > 0, "the connection was closed");
            self.1.extend_from_slice(&buffer[..count]);
        }
    }
}

pub(super) async fn signed_in(bench: &mut Bench) -> (V2Client, SessionId) {
    let v2_client = V2Client::start(bench, &sign_in()).await;
    let request = next_sign_in(bench).await;
    assert_eq!(request.seq, 7);
    (v2_client, request.session)
}

/// An earlier node retries after BAD_ADDRESS, so its socket must not be the reason that it gets.
#[tokio::test]
async fn a_connect_without_ice_and_id_is_told_to_upgrade() {
    for caps in [json!(null), json!("ice id"), json!(["probe"]), json!(["ice"]), json!(["id"])] {
        let bench = Bench::start(ServerOptions::default());
        let first = sign_in_with(&json!({"caps": caps, "head": "nowhere"}));
        let mut v2_client = V2Client::start(&bench, &first).await;
        let error = v2_client.hear().await;
        assert_eq!([&error["code"], &error["retry"]], [&json!("IDENTITY_REQUIRED"), &json!(false)]);
        assert!(error["text"].as_str().unwrap().contains("upgrade"), "{error}");
        assert_eq!(rest(&mut v2_client.0).await, b"");
        drop(v2_client);
        bench.all_gone().await;
        assert!(bench.commands.is_empty(), "it has cost no log entry");
    }
}

#[tokio::test]
async fn a_refusal_sends_an_error_and_reports_a_disconnect() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, session) = signed_in(&mut bench).await;
    bench.refuse(session, RefusalCause::AddressTaken(Part::Tail));
    let error = v2_client.hear().await;
    assert_eq!((&error["code"], &error["field"]), (&"ADDRESS_TAKEN".into(), &"tail".into()));
    assert_eq!(rest(&mut v2_client.0).await, b"");
    assert_eq!(bench.command().await, Command::Disconnect { session });
    bench.all_gone().await;
}

/// A LEAVE that is pipelined after a CONNECT takes effect however soon the client closes, even if
/// the answer to a message between the two cannot be written.
#[tokio::test]
async fn a_pipelined_leave_keeps_its_connect_from_being_cancelled() {
    for between in ["", r#"{"msg":"PING"}"#, r#"{"msg":"PING"}{"msg":"PING"}"#] {
        let mut bench = Bench::start(ServerOptions::default());
        let mut client = bench.chain().await;
        let words = [&sign_in(), between, r#"{"msg":"LEAVE"}"#].concat();
        client.write_all(words.as_bytes()).await.unwrap();
        drop(client);
        let connect = bench.queued().await;
        let leave = bench.queued().await;
        assert_matches!(leave.command, Command::Leave { .. }, "{between}: {leave:?}");
        assert_matches!(bench.command().await, Command::Disconnect { .. });
        assert!(connect.is_wanted() && leave.is_wanted());
        drop(leave);
        assert!(!connect.is_wanted());
    }
}

#[tokio::test]
async fn a_leave_applies_after_an_error_but_not_after_another_clients_connect() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, session) = signed_in(&mut bench).await;
    v2_client.say("{\"msg\":\"LOST\",\"part\":3}\n").await;
    assert_eq!(v2_client.hear().await["msg"], "ERROR");
    v2_client.say("{\"msg\":\"LEAVE\"}\n").await;
    drop(v2_client);
    assert_eq!(bench.command().await, Command::Leave { session });
    assert_eq!(bench.command().await, Command::Disconnect { session });

    let (mut v2_client, session) = signed_in(&mut bench).await;
    let pings = "{\"msg\":\"PING\"}".repeat(10);
    let another = sign_in_with(&json!({"secret": format!("another-{SECRET}")}));
    v2_client.say(&(pings + &another + "{\"msg\":\"LEAVE\"}\n")).await;
    drop(v2_client);
    assert_eq!(bench.command().await, Command::Disconnect { session });
}

/// The client resets its connection before the server can even write HELLO.
#[tokio::test]
async fn connect_and_leave_apply_despite_an_immediate_reset() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut client = bench.chain().await;
    client.write_all([&sign_in(), r#"{"msg":"LEAVE"}"#].concat().as_bytes()).await.unwrap();
    reset(client);
    next_sign_in(&mut bench).await;
    assert_matches!(bench.command().await, Command::Leave { .. });
}

/// Writes to the closed connection fail before the server has read the client's LEAVE.
#[tokio::test]
async fn a_leave_applies_after_a_failed_write() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, session) = signed_in(&mut bench).await;
    v2_client.say("{\"msg\":\"LEAVE\"}\n").await;
    drop(v2_client);
    let news = Notification::Suspect { part: Part::Head, link: Serial(1) };
    let tell = Effect::Tell { session, message: Message::News(news), then: AfterSend::Stay };
    bench.outbox.dispatch(&[tell.clone(), tell]);
    assert_eq!(bench.command().await, Command::Leave { session });
    assert_eq!(bench.command().await, Command::Disconnect { session });
}

#[tokio::test]
async fn a_connect_without_a_chain_joins_the_ports_default_chain() {
    let mut bench = Bench::start(ServerOptions { chains_listed: true, ..Default::default() });
    bench.addresses.chains.swap(0, 1);
    let named = sign_in_with(&json!({"chain": "red", "token": "open-sesame"}));
    let unnamed = sign_in_with(&json!({"chain": "default"}));
    let mut talkers = Vec::new();
    for (first, chain, needs_terms) in
        [(sign_in(), "blue", false), (named, "red", true), (unnamed, "", false)]
    {
        talkers.push(V2Client::start(&bench, &first).await);
        let request = next_sign_in(&mut bench).await;
        assert_eq!((&*request.chain.0, request.needs_terms), (chain, needs_terms));
        assert_eq!(request.token.is_some(), needs_terms, "it is a hash");
    }
    let mut legacy = bench.chain().await;
    legacy.write_all(CONNECT).await.unwrap();
    let Command::Connect { chain, .. } = bench.command().await else { panic!("not a CONNECT") };
    assert_eq!(&*chain.0, "blue");
}

#[tokio::test]
async fn a_client_that_stops_talking_is_disconnected() {
    let ping = Duration::from_millis(50);
    let mut bench = Bench::start(ServerOptions { ping, ..ServerOptions::default() });
    let (mut v2_client, session) = signed_in(&mut bench).await;
    let node = Serial(3);
    let news = Notification::Welcome { node, chain: ChainName::default(), is_resumed: false };
    bench.outbox.dispatch(&[Effect::Tell {
        session,
        message: Message::News(news),
        then: AfterSend::Stay,
    }]);
    assert_eq!(v2_client.hear().await["node"], "n3");
    assert_eq!(bench.command().await, Command::Disconnect { session });
    assert_eq!(bench.rejected("overdue"), 1);
    bench.all_gone().await;
}

#[tokio::test]
async fn messages_beyond_the_session_burst_are_throttled() {
    let bench = Bench::start(ServerOptions::default());
    let mut v2_client = V2Client::start(&bench, "{\"msg\":\"PING\",\"v\":2}\n").await;
    let begin = clock::now();
    v2_client.say(&"{\"msg\":\"PING\"}\n".repeat(30)).await;
    for _ in 0..31 {
        assert_eq!(v2_client.hear().await["msg"], "PONG");
    }
    assert!(clock::now() - begin >= Duration::from_millis(800), "ten beyond the first twenty");
    drop(v2_client);
    bench.all_gone().await;
}

#[tokio::test]
async fn a_flood_of_whitespace_closes_the_session() {
    let bench = Bench::start(ServerOptions::default());
    let mut v2_client = V2Client::start(&bench, "{\"msg\":\"SING\",\"v\":2}\n").await;
    let flood = vec![b'\n'; 2 * JUNK_BYTES_MAX];
    let _ = v2_client.0.write_all(&flood).await; // it may be cut off meanwhile
    bench.all_gone().await;
    assert_eq!(bench.rejected("flood"), 1);
}

#[tokio::test]
async fn clients_are_told_where_to_go_when_the_instance_leaves_service() {
    let client_servers = vec!["b.example:1".to_owned()];
    let bench = Bench::start(ServerOptions { client_servers, ..ServerOptions::default() });
    let mut v2_client = V2Client::start(&bench, "{\"msg\":\"SING\",\"v\":2}\n").await;
    bench.phase.send_replace(Phase::Drained);
    let told = v2_client.hear().await;
    assert_eq!((&told["msg"], &told["servers"][0]), (&"MOVE".into(), &"b.example:1".into()));
    v2_client.say("{\"msg\":\"PING\"}\n").await;
    assert_eq!(
        v2_client.hear().await["msg"],
        "PONG",
        "it is sent once, and the client need not hurry"
    );
}

#[tokio::test]
async fn a_session_gets_each_new_list_of_instances_once() {
    let bench = Bench::start(ServerOptions::default());
    let (mut v2_client, mut plain) =
        (V2Client::start(&bench, "{\"msg\":\"SING\",\"v\":2}\n").await, bench.chain().await);
    let advertise = |servers: [&str; 2]| {
        bench.options.send_modify(|it| it.client_servers = servers.map(String::from).into());
    };
    advertise(["a:1", "b:1"]);
    let told = v2_client.hear().await;
    assert_eq!((&told["msg"], &told["servers"][1]), (&"MOVE".into(), &"b:1".into()));
    assert_eq!(told["within"], 3600);
    advertise(["b:1", "a:1"]);
    plain.write_all(b"{\"msg\":\"PING\",\"v\":2}\n").await.unwrap();
    assert_eq!(plain.read_u8().await.unwrap(), b'{', "a silent connection has stayed open");
    v2_client.say("{\"msg\":\"PING\"}\n").await;
    assert_eq!(v2_client.hear().await["msg"], "PONG", "the order does not matter");
}

/// A CONNECT that is pipelined after a LEAVE registers the closing session again. Without a
/// `Disconnect`, the registry would never end that session.
#[tokio::test]
async fn a_disconnect_is_reported_even_after_a_leave() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, session) = signed_in(&mut bench).await;
    v2_client.say(&("{\"msg\":\"LEAVE\"}\n".to_owned() + &sign_in())).await;
    assert_eq!(bench.command().await, Command::Leave { session });
    next_sign_in(&mut bench).await;
    bench.outbox.dispatch(&[Effect::Release { session, why: CloseReason::Left }]);
    assert_eq!(v2_client.hear().await["msg"], "BYE");
    assert_eq!(rest(&mut v2_client.0).await, b"");
    assert_eq!(bench.command().await, Command::Disconnect { session });
    bench.all_gone().await;
}

#[tokio::test]
async fn a_welcome_does_not_cancel_a_later_connect() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut v2_client = V2Client::start(&bench, &sign_in()).await;
    v2_client.say(&sign_in_with(&json!({"seq": 8}))).await;
    let [first, second] = [bench.queued().await, bench.queued().await];
    let session = first.command.session().unwrap();
    assert!(first.is_wanted());
    let node = Serial(3);
    let news = Notification::Welcome { node, chain: ChainName::default(), is_resumed: false };
    let then = AfterSend::Stay;
    bench.outbox.dispatch(&[Effect::Tell { session, message: Message::News(news), then }]);
    assert_eq!(v2_client.hear().await["msg"], "WELCOME");
    assert!(second.is_wanted() && !first.is_wanted(), "the client waits for the second one");
}

#[tokio::test]
async fn an_unavailable_instance_sends_move_and_an_eviction_sends_not_ready() {
    let options = ServerOptions { connections_max: 1, ..ServerOptions::default() };
    let mut bench = Bench::start(options);
    let (mut v2_client, _) = signed_in(&mut bench).await;
    bench.outbox.set_deaf(true);
    v2_client.say("{\"msg\":\"PING\"}\n").await;
    assert_eq!(
        [v2_client.hear().await["msg"].clone(), v2_client.hear().await["msg"].clone()],
        ["MOVE", "PONG"]
    );
    bench.outbox.set_deaf(false);
    v2_client.say("{\"msg\":\"PING\"}\n").await;
    assert_eq!(v2_client.hear().await["msg"], "PONG");
    let _newcomer = bench.chain().await;
    let error = v2_client.hear().await;
    assert_eq!((&error["code"], &error["after"]), (&"NOT_READY".into(), &1.into()));
    assert_eq!(rest(&mut v2_client.0).await, b"");
}

#[tokio::test]
async fn leave_status_and_lost_are_refused_before_connect() {
    let bench = Bench::start(ServerOptions::default());
    for word in ["LEAVE", "STATUS", "LOST\",\"part\":\"tail\",\"link\":3,\"x\":\""] {
        let mut v2_client =
            V2Client::start(&bench, &format!("{{\"msg\":\"{word}\",\"v\":2}}\n")).await;
        assert_eq!(v2_client.hear().await["code"], "BAD_MESSAGE");
    }
    bench.all_gone().await;
}

#[tokio::test]
async fn a_message_after_tcp_urgent_data_is_read() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, _) = signed_in(&mut bench).await;
    // No await in between, so the server gets one readiness event for all three writes.
    let socket = SockRef::from(&v2_client.0);
    socket.send(br#"{"msg":"PING"}"#).unwrap();
    socket.send_out_of_band(b"\n").unwrap();
    socket.send(br#"{"msg":"PING"}"#).unwrap();
    for _ in 0..2 {
        assert_eq!(v2_client.hear().await["msg"], "PONG");
    }
}

#[tokio::test]
async fn an_oversized_first_message_gets_too_large_only_in_protocol_2() {
    let padded = |before: &str, bytes| {
        let connect =
            r#"{"msg":"CONNECT","head":"127.0.0.1:1","tail":"127.0.0.1:2","v":2,"seq":7}"#;
        connect.replace(before, &format!(r#""data":"{}",{before}"#, "x".repeat(bytes)))
    };
    for first in [padded("\"v\"", 5000), padded("\"seq\"", 5000), padded("\"seq\"", 100_000)] {
        let bench = Bench::start(ServerOptions::default());
        let mut v2_client = V2Client::start(&bench, &first).await;
        counters::expect_error(&bench, &mut v2_client, "TOO_LARGE", "too_large").await;
        assert_eq!(rest(&mut v2_client.0).await, b"");
    }
    let mut bench = Bench::start(ServerOptions::default());
    let mut legacy = bench.chain().await;
    let oversized = padded("\"seq\"", 5000).replace("\"v\":2,", "");
    legacy.write_all(&[oversized.as_bytes(), CONNECT].concat()).await.unwrap();
    let session = bench.connected().await;
    bench.tell(session, Part::Head, AfterSend::Close);
    assert_eq!(rest(&mut legacy).await, HEAD);
}

pub(super) async fn welcomed(bench: &mut Bench) -> (V2Client, SessionId) {
    let (mut client, session) = signed_in(bench).await;
    let (node, chain) = (Serial(1), ChainName::default());
    let message = Message::News(Notification::Welcome { node, chain, is_resumed: false });
    bench.outbox.dispatch(&[Effect::Tell { session, message, then: AfterSend::Stay }]);
    assert_eq!(client.hear().await["msg"], "WELCOME");
    (client, session)
}

async fn assert_reported_after_the_longest_backoff(mut bench: Bench, session: SessionId) {
    let ended = clock::now();
    let report = timeout(6 * PATIENCE, bench.commands.recv()).await.unwrap().unwrap();
    assert_eq!(report.command, Command::Disconnect { session });
    assert!(clock::now() - ended > Duration::from_secs(10));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_client_that_was_sent_away_in_an_outage_has_time_to_return() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = welcomed(&mut bench).await;
    bench.outbox.set_deaf(true);
    client.say(r#"{"msg":"PING"}"#).await;
    assert_eq!(client.hear().await["msg"], "MOVE");
    // The client's old connection may close only after the outage has ended.
    bench.outbox.set_deaf(false);
    drop(client);
    assert_reported_after_the_longest_backoff(bench, session).await;
}

impl RegistryReader for Registry {
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp)) {
        look(self, self.now());
    }
}

#[tokio::test]
async fn the_time_to_return_is_the_configured_grace() {
    let mut registry = Registry::default();
    let policy = Policy { resume_grace_ms: 200, gather_ms: 500, ..Policy::default() };
    let commands = vec![Command::SetPolicy(policy)];
    registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
    let mut bench = Bench::with_replica(registry);
    let (mut client, session) = welcomed(&mut bench).await;
    bench.outbox.set_deaf(true);
    client.say(r#"{"msg":"PRESENCE"}"#).await;
    assert_eq!(client.hear().await["msg"], "MOVE");
    assert_eq!(client.hear().await["why"], "unavailable");
    bench.outbox.set_deaf(false);
    let ended = clock::now();
    drop(client);
    // `command` times out before the default grace ends, so this passes only with the configured
    // grace.
    assert_eq!(bench.command().await, Command::Disconnect { session });
    assert!(clock::now() - ended >= Duration::from_millis(400));
    assert_eq!(bench.metrics.v2_disconnects_deferred.get(), 1);
}

/// Behind a symmetric NAT, a node announces new sockets as soon as its STUN server dies.
#[tokio::test]
#[ignore = "slow"]
async fn a_client_whose_second_connect_timed_out_has_time_to_return() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = welcomed(&mut bench).await;
    client.say(&sign_in()).await;
    next_sign_in(&mut bench).await;
    assert_eq!(client.hear().await["code"], "NOT_READY");
    drop(client);
    assert_reported_after_the_longest_backoff(bench, session).await;
}
