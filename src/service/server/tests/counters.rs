//! Metrics of sessions and of protocol 2.

use super::{
    protocol_2::{V2Client, sign_in, signed_in},
    *,
};
use crate::registry::{CloseReason, Notification, Serial};

/// Returns the exported series with this prefix that are not zero, without the prefix.
fn nonzero(bench: &Bench, prefix: &str) -> Vec<String> {
    let text = bench.metrics.render();
    let series = text.lines().filter_map(|line| line.strip_prefix(prefix));
    series.filter(|line| !line.ends_with(" 0")).map(str::to_owned).collect()
}

#[tokio::test]
async fn sessions_are_counted_by_protocol_and_tls_until_they_end() {
    let (mut bench, connector) = secure::start(ServerOptions::default());
    let silent = bench.chain().await;
    let (legacy, _) = bench.waiting().await;
    let (plain, _) = signed_in(&mut bench).await;
    let mut tls = secure::secure(&connector, bench.chain().await).await;
    tls.write_all(sign_in().as_bytes()).await.unwrap();
    bench.command().await;
    let mut emnet = bench.emnet().await;
    emnet.write_all(b"{}{}").await.unwrap();
    read(&mut emnet, 2 * FAILED.len()).await;
    let expected = [
        r#"protocol="2",tls="false"} 1"#,
        r#"protocol="2",tls="true"} 1"#,
        r#"protocol="emnet",tls="false"} 1"#,
        r#"protocol="legacy",tls="false"} 1"#,
    ];
    assert_eq!(nonzero(&bench, "emnetchain_sessions{"), expected);
    reset(legacy);
    drop((silent, plain, tls, emnet));
    bench.all_gone().await;
    assert_eq!(nonzero(&bench, "emnetchain_sessions{"), [""; 0]);
    assert_eq!(nonzero(&bench, "emnetchain_sessions_started_total{"), expected);
}

#[tokio::test]
async fn protocol_2_messages_are_counted_by_the_instance_of_the_session() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut v2_client, session) = signed_in(&mut bench).await;
    let welcome = |is_resumed| Notification::Welcome {
        node: Serial(1),
        chain: ChainName::default(),
        is_resumed,
    };
    let suspect = Notification::Suspect { part: Part::Head, link: Serial(2) };
    for news in [welcome(false), welcome(true), welcome(true), suspect] {
        for session in [session, SessionId { instance: InstanceId(9), ..session }] {
            let message = Message::News(news.clone());
            bench.outbox.dispatch(&[Effect::Tell { session, message, then: AfterSend::Stay }]);
        }
        v2_client.hear().await;
    }
    let lost = r#"{"msg":"LOST","part":"head","link":2}"#;
    for message in [lost, lost, lost, r#"{"msg":"LEAVE"}"#] {
        v2_client.say(message).await;
        bench.command().await;
    }
    bench.phase.send_replace(Phase::Drained);
    assert_eq!(v2_client.hear().await["msg"], "MOVE");
    let expected = [
        "joins_total 1",
        "leaves_total 1",
        "lost_total 3",
        "moves_total 1",
        "resumes_total 2",
        "suspects_total 1",
    ];
    assert_eq!(nonzero(&bench, "emnetchain_v2_"), expected);
}

/// Expects an ERROR that is counted exactly once by its code, and once as a rejection.
pub(super) async fn expect_error(
    bench: &Bench,
    v2_client: &mut V2Client,
    code: &str,
    reason: &str,
) {
    assert_eq!(v2_client.hear().await["code"], code);
    assert_eq!(nonzero(bench, "emnetchain_v2_errors_total"), [format!("{{code={code:?}}} 1")]);
    assert_eq!(nonzero(bench, "emnetchain_rejected_total"), [format!("{{reason={reason:?}}} 1")]);
}

#[tokio::test]
async fn each_protocol_2_refusal_is_counted_once() {
    for (first, code, reason) in [
        (sign_in().replace("127.0.0.1:1", "nowhere"), "BAD_ADDRESS", "bad_address"),
        (sign_in().replace(":7", ":-7"), "BAD_MESSAGE", "bad_message"),
        (sign_in().replace("CONNECT", "LEAVE"), "BAD_MESSAGE", "bad_message"),
        (sign_in() + "junk", "BAD_MESSAGE", "junk"),
        (sign_in().replace(r#","id""#, ""), "IDENTITY_REQUIRED", "identity_required"),
    ] {
        let bench = Bench::start(ServerOptions::default());
        expect_error(&bench, &mut V2Client::start(&bench, &first).await, code, reason).await;
    }
    let evict = |bench: &Bench, session| {
        bench.outbox.dispatch(&[Effect::Release { session, why: CloseReason::TakenOut }]);
    };
    let ends: [(fn(&Bench, _), _); 2] = [
        (|bench, session| bench.refuse(session, RefusalCause::TokenWrong), "BAD_TOKEN"),
        (evict, "TOO_MANY"),
    ];
    for (end, code) in ends {
        let mut bench = Bench::start(ServerOptions::default());
        let (mut v2_client, session) = signed_in(&mut bench).await;
        end(&bench, session);
        expect_error(&bench, &mut v2_client, code, &code.to_lowercase()).await;
    }
}
