//! The limits on a session's signals.

use super::{protocol_2::signed_in, *};
use crate::{
    base::limits::{SIGNAL_BURST, SIGNAL_BYTES_MAX, SIGNAL_INTERVAL},
    registry::{Effect, LinkSignal, Serial},
};

const SIGNAL: &str = r#"{"msg":"SIGNAL","part":"tail","link":5,"data":"x"}"#;
const STATUS: &str = r#"{"msg":"STATUS"}"#;

fn signals(bench: &Bench, outcome: &str) -> u64 {
    bench.metrics.v2_signals.with_label_values(&[outcome]).get()
}

#[tokio::test]
async fn signals_beyond_their_burst_are_dropped() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, session) = signed_in(&mut bench).await;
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
    let (mut client, session) = signed_in(&mut bench).await;
    let data = "x".repeat(SIGNAL_BYTES_MAX);
    let effect = [Effect::Signal(LinkSignal::new(session, Part::Head, Serial(5), data.clone()))];
    let is_full = (0..50_000).any(|_| {
        bench.outbox.dispatch(&effect);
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
