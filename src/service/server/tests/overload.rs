//! Tests of how an instance treats clients when it is full, slow, or fuller than the other
//! instances.

use std::assert_matches;

use super::{
    protocol_2::{V2Client, next_sign_in, sign_in, welcomed},
    *,
};
use crate::{
    base::ids::Timestamp,
    registry::{Proposal, Registry, Rules, tests::recovery::RestartedCrowd},
    server::recovery::RUSH_ABANDONED_MIN,
};

const PING: &str = r#"{"msg":"PING"}"#;

/// Returns the messages that precede the answer to a PING.
async fn messages_before_pong(client: &mut V2Client) -> Vec<serde_json::Value> {
    client.say(PING).await;
    let mut messages = Vec::new();
    loop {
        match client.hear().await["msg"].take() {
            message if message == "PONG" => return messages,
            message => messages.push(message),
        }
    }
}

#[tokio::test]
async fn a_full_instance_sends_the_newcomer_on_and_keeps_its_sessions() {
    let mut bench = Bench::start(ServerOptions { connections_max: 3, ..ServerOptions::default() });
    let members = [welcomed(&mut bench).await, welcomed(&mut bench).await];
    let error = V2Client::start(&bench, &sign_in()).await.hear().await;
    assert_eq!((&error["code"], &error["retry"]), (&"NOT_READY".into(), &true.into()));
    assert_eq!((bench.rejected("full"), bench.metrics.sessions_admitted.get()), (1, 2));
    assert!(bench.commands.is_empty(), "the newcomer has cost no log entry");
    for (mut member, _) in members {
        assert!(messages_before_pong(&mut member).await.is_empty());
    }
}

#[tokio::test]
async fn the_registry_hears_of_an_awaited_member_that_is_turned_away() {
    let mut earlier = Bench::start(ServerOptions::default());
    let _member = V2Client::start(&earlier, &sign_in()).await;
    let start = |life| Command::Start { instance: InstanceId(1), incarnation: Incarnation(life) };
    let raise = Command::UpgradeRules { rules: Rules::NEWEST };
    let commands = vec![raise, start(2), earlier.command().await, start(3)];
    let mut registry = Registry::default();
    registry.apply(&Proposal { at: Timestamp(0), batch: None, commands });
    let mut bench = Bench::with_replica(registry);
    bench.options.send_modify(|options| options.connections_max = 2);
    let _occupant = bench.waiting().await;
    assert_eq!(V2Client::start(&bench, &sign_in()).await.hear().await["code"], "NOT_READY");
    assert_matches!(bench.command().await, Command::TurnedAway(_));
}

#[tokio::test]
async fn a_settled_session_is_asked_to_move_once() {
    let mut bench = Bench::start(ServerOptions::default());
    let (mut client, _) = welcomed(&mut bench).await;
    bench.outbox.allow_moves(5);
    for expected in [&[][..], &[], &["MOVE"], &[]] {
        assert_eq!(messages_before_pong(&mut client).await, expected);
    }
    assert_eq!(bench.outbox.allow_moves(0), 4);
}

#[tokio::test]
async fn wait_is_sent_only_while_commits_make_progress() {
    let mut bench = Bench::start(ServerOptions::default());
    let mut unasked = V2Client::start(&bench, &sign_in()).await;
    let asking = sign_in().replace(r#""wait":false"#, r#""wait":true"#);
    let mut client = V2Client::start(&bench, &asking).await;
    for _ in 0..2 {
        next_sign_in(&mut bench).await;
    }
    bench.metrics.raft_proposals_committed.inc();
    assert_eq!(client.hear().await["msg"], "WAIT");
    // No further commit follows, so the next message is the timeout after five seconds.
    assert_eq!(client.hear().await["code"], "NOT_READY");
    assert_eq!(unasked.hear().await["code"], "NOT_READY");
}

/// Connects without letting the servers run, as if the connection had waited in the backlog.
fn send_and_close(bench: &Bench, bytes: &[u8]) {
    let mut client = std::net::TcpStream::connect(bench.addresses.chains[0].0).unwrap();
    io::Write::write_all(&mut client, bytes).unwrap();
}

fn shed_as_gone(bench: &Bench) -> u64 {
    bench.metrics.handshakes_shed.with_label_values(&["gone"]).get()
}

#[tokio::test]
async fn a_tls_client_that_has_gone_gets_no_handshake_and_a_stalled_one_holds_up_nobody() {
    let (bench, connector) = secure::start(ServerOptions::default());
    let mut stalled = Vec::new();
    for _ in 0..100 {
        let mut client = bench.chain().await;
        client.write_all(&[22, 3, 1]).await.unwrap();
        stalled.push(client);
    }
    // Had these bytes reached the TLS library, it would have rejected them.
    send_and_close(&bench, &[22; 64]);
    let _served = secure::secure(&connector, bench.chain().await).await;
    eventually("it is shed", || shed_as_gone(&bench) == 1).await;
    assert_eq!(bench.rejected("tls"), 0);
}

#[tokio::test]
async fn an_instance_that_is_behind_drops_abandoned_connects_but_no_leave() {
    let mut bench = Bench::start(ServerOptions::default());
    for _ in 0..60 {
        send_and_close(&bench, sign_in().as_bytes());
        send_and_close(&bench, [&sign_in(), r#"{"msg":"LEAVE"}"#].concat().as_bytes());
    }
    let _busy_thread = JoinSet::from_iter([async {
        loop {
            std::thread::sleep(Duration::from_millis(20));
            tokio::task::yield_now().await;
        }
    }]);
    for _ in 0..60 {
        while !matches!(bench.command().await, Command::Leave { .. }) {}
    }
    assert!(shed_as_gone(&bench) > 0);
}

/// Returns a registry in a recovery that a report would extend, because members are returning.
fn recovering_registry() -> Registry {
    let mut crowd = RestartedCrowd::new(8, Rules::NEWEST);
    crowd.sign_in(3000, 0);
    crowd.registry
}

/// The clients come one at a time, so that the instance never has a queue of handshakes.
#[tokio::test]
async fn clients_that_give_up_on_their_welcome_extend_a_recovery() {
    let mut bench = Bench::with_replica(recovering_registry());
    for _ in 0..RUSH_ABANDONED_MIN {
        let client = V2Client::start(&bench, &sign_in()).await;
        next_sign_in(&mut bench).await;
        drop(client);
        assert_matches!(bench.command().await, Command::Disconnect { .. });
    }
    assert_eq!(bench.command().await, Command::Behind(InstanceId(1)));
}

#[tokio::test]
async fn clients_that_give_up_on_tls_extend_a_recovery() {
    let (mut bench, connector) = secure::start_with(ServerOptions::default(), |servers| {
        offer_replica(servers, recovering_registry());
    });
    for _ in 0..RUSH_ABANDONED_MIN {
        drop(secure::secure(&connector, bench.chain().await).await);
    }
    assert_eq!(bench.command().await, Command::Behind(InstanceId(1)));
}
