//! The `ice` capability in a session: its confirmation, and the limits on signals.

use super::{
    protocol_2::{SIGN_IN, V2Client},
    *,
};
use crate::{
    base::limits::{SIGNAL_BURST, SIGNAL_BYTES_MAX, SIGNAL_INTERVAL},
    registry::{LinkSignal, Rules, Serial, SessionEffect},
};

const SIGNAL: &str = r#"{"msg":"SIGNAL","part":"tail","link":5,"data":"x"}"#;
const STATUS: &str = r#"{"msg":"STATUS"}"#;

fn ice_sign_in() -> String {
    SIGN_IN.replace('}', r#","caps":["ice"]}"#)
}

async fn ice_client(bench: &mut Bench) -> (V2Client, SessionId) {
    bench.outbox.set_rules(Rules::V4);
    let client = V2Client::start(bench, &ice_sign_in()).await;
    let Command::SignIn(request) = bench.command().await else { panic!("not a CONNECT") };
    assert!(request.profile.has_ice);
    (client, request.session)
}

fn signals(bench: &Bench, outcome: &str) -> u64 {
    bench.metrics.v2_signals.with_label_values(&[outcome]).get()
}

/// The client has been told that there is no `ice`, and a leader under older rules would refuse the
/// whole batch with one such command.
#[tokio::test]
async fn a_session_from_before_the_upgrade_has_no_ice() {
    let mut bench = Bench::start(ServerOptions::default());
    bench.outbox.set_rules(Rules::V3);
    let mut client = V2Client::start(&bench, &ice_sign_in()).await;
    assert_eq!(bench.command().await.rules(), Rules::FIRST);
    bench.outbox.set_rules(Rules::V4);
    client.say(&[&ice_sign_in(), SIGNAL, STATUS].concat()).await;
    assert!(matches!(bench.command().await, Command::SignIn(it) if !it.profile.has_ice));
    assert!(matches!(bench.command().await, Command::Count { .. }));
}

#[tokio::test]
async fn signals_beyond_their_burst_are_dropped() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = ice_client(&mut bench).await;
    let (began, sent) = (clock::now(), SIGNAL_BURST + 10);
    client.say(&(SIGNAL.repeat(sent as usize) + STATUS)).await;
    let expected = LinkSignal::new(session, Part::Tail, Serial(5), "x".to_owned());
    let mut accepted = 0;
    while let Command::Signal(signal) = bench.command().await {
        assert_eq!(*signal, expected);
        accepted += 1;
    }
    let refilled = ((clock::now() - began).as_millis() / SIGNAL_INTERVAL.as_millis()) as u32;
    assert!((SIGNAL_BURST..=SIGNAL_BURST + refilled).contains(&accepted), "{accepted}");
    let counted = [signals(&bench, "accepted"), signals(&bench, "rate")];
    assert_eq!(counted, [accepted, sent - accepted].map(u64::from));
}

#[tokio::test]
async fn signals_cannot_end_the_session_of_a_slow_reader() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = ice_client(&mut bench).await;
    let data = "x".repeat(SIGNAL_BYTES_MAX);
    let effect =
        [SessionEffect::Signal(LinkSignal::new(session, Part::Head, Serial(5), data.clone()))];
    let is_full = (0..50_000).any(|_| {
        bench.outbox.dispatch_ice(&effect);
        signals(&bench, "slow_reader") >= 20
    });
    assert!(is_full, "the socket's buffers are finite");
    client.say(r#"{"msg":"PING"}"#).await;
    for _ in 0..signals(&bench, "delivered") {
        assert_eq!(client.hear().await["data"], data);
    }
    assert_eq!(client.hear().await["msg"], "PONG");
    assert_eq!(bench.rejected("slow_reader"), 0);
}

#[tokio::test]
async fn missing_encryption_is_a_final_error() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = protocol_2::signed_in(&mut bench).await;
    bench.outbox.dispatch_ice(&[SessionEffect::EncryptionRequired(session)]);
    let error = client.hear().await;
    assert_eq!((&error["code"], &error["retry"]), (&"ENCRYPTION_REQUIRED".into(), &false.into()));
    drop(client);
    assert_eq!(bench.command().await, Command::Disconnect { session });
    bench.all_gone().await;
}
