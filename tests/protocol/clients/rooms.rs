//! Member data, room state and removal, as the manual states them.

use std::{assert_matches, time::Duration};

use emnetchain::client::{
    self, ChainBuilder, DepartureReason, NodeEvent, Part, RoomError, Trouble,
};
use serde_json::json;
use tokio::time::timeout;

use super::{
    messaging::{Stage, wait_for_link},
    *,
};
use crate::support::{Client, PATIENCE, identity::identified};

/// Reads events until `find` returns a value.
pub(super) async fn find<T>(
    node: &mut client::Node,
    mut find: impl FnMut(NodeEvent) -> Option<T>,
) -> T {
    loop {
        let event = timeout(4 * PATIENCE, node.next()).await.expect("the event comes");
        if let Some(found) = find(event.expect("the node is running")) {
            return found;
        }
    }
}

pub(super) async fn refusal(node: &mut client::Node) -> Arc<Trouble> {
    find(node, |event| if let NodeEvent::Refused(why) = event { Some(why) } else { None }).await
}

pub(super) async fn refusal_of(builder: ChainBuilder) -> Arc<Trouble> {
    refusal(&mut builder.join().await.unwrap()).await
}

/// Returns the room state that a newcomer receives before its first `Host` event.
async fn first_state(node: &mut client::Node) -> Vec<u8> {
    let mut state = None;
    find(node, |event| {
        if let NodeEvent::State(new) = &event {
            state = Some(new.data.to_vec());
        }
        matches!(event, NodeEvent::Host(_)).then(|| state.take().expect("the state comes first"))
    })
    .await
}

fn watching(builder: ChainBuilder) -> ChainBuilder {
    builder.watch_room(true)
}

/// Joins with raw protocol 2 messages, bypassing the checks of the client library.
fn raw_member(service: &Service, port: u16) -> Client {
    let (head, tail) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", port + 1));
    let connect = json!({
        "msg": "CONNECT", "v": 2, "head": head, "tail": tail, "seq": 1,
        "secret": format!("{port:022}"),
    });
    let mut client = Client::say(service.chain(), identified(&connect));
    hear(&mut client, "WELCOME");
    client
}

fn hear(client: &mut Client, name: &str) -> Value {
    let mut all =
        std::iter::repeat_with(|| serde_json::from_str::<Value>(&client.object()).unwrap());
    all.find(|message| message["msg"] == name).unwrap()
}

#[tokio::test]
async fn state_written_by_the_host_reaches_watchers_readers_and_newcomers() {
    let stage = Stage::new();
    let [mut host, mut other] = stage.chain_with(watching).await;
    assert_eq!((first_state(&mut host).await, first_state(&mut other).await), (vec![], vec![]));
    let epoch = host.host().await.unwrap().epoch;
    let large = Vec::from_iter((0..16 * 1024).map(|at| (at % 251) as u8));
    let first = host.set_state(epoch, 0, "small").await.unwrap();
    assert_eq!(host.state().await.unwrap().version, first, "it reads its own write");
    let version = host.set_state(epoch, first, &large).await.unwrap();
    assert!(version > first);
    find(&mut other, |it| matches!(it, NodeEvent::State(it) if *it.data == large).then_some(()))
        .await;

    assert_eq!(host.set_state(epoch, first, "x").await, Err(RoomError::Conflict));
    assert_eq!(host.set_state(epoch + 1, version, "x").await, Err(RoomError::NotHost));
    assert_eq!(other.set_state(epoch, version, "x").await, Err(RoomError::NotHost));
    let too_large = host.set_state(epoch, version, vec![0; large.len() + 1]).await;
    assert_eq!(too_large, Err(RoomError::TooLarge));
    let read = stage.join().await.state().await.unwrap();
    assert_eq!((read.version, &*read.data), (version, &large[..]));

    // The state is kept after every member has left.
    host.leave().await.unwrap();
    let is_heir = |it| matches!(it, NodeEvent::Host(it) if it.epoch > epoch);
    find(&mut other, |event| is_heir(event).then_some(())).await;
    other.set_state(other.host().await.unwrap().epoch, version, "heir").await.unwrap();
    other.leave().await.unwrap();
    assert_eq!(first_state(&mut stage.join_with(watching).await).await, b"heir");
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_made_while_the_service_is_down_arrive_and_the_host_stays() {
    let mut stage = Stage::new();
    let [host, mut other] = stage.chain_with(watching).await;
    let before = host.host().await.unwrap();
    let version = host.set_state(before.epoch, 0, "one").await.unwrap();
    host.set_data("waiting").await.unwrap();
    stage.service.kill();
    let sender = host.sender();
    let changes = tokio::spawn(async move {
        tokio::join!(sender.set_data("ready"), sender.set_state(before.epoch, version, "two"))
    });
    stage.start_again();
    let (data, state) = changes.await.unwrap();
    // The calls may time out during a slow restart, but the member data must still be set.
    assert_matches!(data, Ok(()) | Err(RoomError::Unconfirmed));
    find(&mut other, |event| {
        assert!(!matches!(event, NodeEvent::Left(_) | NodeEvent::Down { .. }), "{event:?}");
        matches!(event, NodeEvent::Updated(it) | NodeEvent::Joined(it) if it.data == "ready")
            .then_some(())
    })
    .await;
    assert_eq!(other.host().await, Ok(before));
    let read = stage.join().await.state().await.unwrap();
    assert!(state.is_err() || (Ok(read.version), &*read.data) == (state, b"two"), "{read:?}");
}

#[tokio::test]
async fn room_events_are_opt_in_and_old_version_clients_see_data_as_of_joining() {
    let stage = Stage::new();
    let host = stage.join_with(|it| it.data("joined")).await;
    let mut plain = stage.join_with(|it| it.watch_members(true)).await;
    let mut watcher = stage.join_with(watching).await;
    first_state(&mut watcher).await;
    host.set_data("changed").await.unwrap();
    host.set_state(host.host().await.unwrap().epoch, 0, "state").await.unwrap();
    assert_eq!(host.set_data("x".repeat(257)).await, Err(RoomError::TooLarge));
    let updated =
        find(&mut watcher, |it| if let NodeEvent::Updated(it) = it { Some(it) } else { None })
            .await;
    assert_eq!((Some(updated.id), updated.data.as_str()), (host.id(), "changed"));
    assert_eq!(host.members().await.unwrap()[0].data, "changed");

    let mut old = raw_member(&stage.service, 40_000);
    old.send(r#"{"msg":"MEMBERS","watch":true}"#);
    assert_eq!(hear(&mut old, "MEMBER")["data"], "joined");
    let mut joined = 0;
    find(&mut plain, |event| {
        assert!(
            !matches!(event, NodeEvent::State(_) | NodeEvent::Updated(_) | NodeEvent::Left(_)),
            "{event:?}"
        );
        joined += usize::from(matches!(event, NodeEvent::Joined(_)));
        (joined == 4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_removed_member_learns_the_reason_and_cannot_rejoin_with_its_secret() {
    let (stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let secret = dir.path().join("secret");
    let mut host = stage.join_with(watching).await;
    let mut cheat = stage.join_with(|it| it.secret_file(&secret)).await;
    let mut third = stage.join().await;
    wait_for_link(&third, Part::Tail).await;
    let (id, minute) = (cheat.id().unwrap(), Duration::from_secs(60));
    find(&mut host, |it| matches!(it, NodeEvent::Joined(it) if it.id == id).then_some(())).await;
    assert_eq!(third.remove_member(id, "", minute).await, Err(RoomError::NotHost));
    assert_eq!(
        host.remove_member(host.id().unwrap(), "", minute).await,
        Err(RoomError::NoSuchMember)
    );
    assert_eq!(host.remove_member(id, "", minute * 1441).await, Err(RoomError::TooLarge));
    host.remove_member(id, "loaded \x1b[2J dice", minute).await.unwrap();

    let told = refusal(&mut cheat).await;
    assert_eq!(told.code, "REMOVED");
    assert!(
        told.text.starts_with("the host") && told.text.ends_with("60 s: loaded \u{fffd}[2J dice"),
        "{told}"
    );
    find(&mut host, |event| (event == NodeEvent::Left(id)).then_some(())).await;
    assert_eq!(host.why_left(id), Some(DepartureReason::Removed));
    let again = refusal_of(client::Node::builder(&stage.url).secret_file(&secret)).await;
    assert_eq!(again.code, "REMOVED");
    host.broadcast("on we go").await.unwrap();
    find(&mut third, |it| matches!(it, NodeEvent::Message { .. }).then_some(())).await;

    let (code, said) = run(
        &stage.service,
        &["chain", "remove", "default", &host.id().unwrap().to_string(), "--reason", "bye"],
    );
    assert_eq!(code, 0, "{said}");
    assert!(refusal(&mut host).await.text.starts_with("an operator"));
    assert_eq!(third.host().await.map(|it| it.id).ok(), third.id());
    let (code, said) = run(&stage.service, &["chain", "remove", "default", "n999"]);
    assert!(code != 0 && said.contains("no such member"), "{said}");
}

#[tokio::test]
async fn a_closed_room_refuses_newcomers_until_it_is_opened() {
    let stage = Stage::new();
    let [host, other] = stage.chain().await;
    assert_eq!(other.set_closed(true).await, Err(RoomError::NotHost));
    host.set_closed(true).await.unwrap();
    assert_eq!(refusal_of(client::Node::builder(&stage.url)).await.code, "ROOM_CLOSED");
    assert!(run(&stage.service, &["chain", "show", "default"]).1.contains("room: closed"));
    host.set_closed(false).await.unwrap();
    stage.join().await;
    stage.service.expect_metric("emnetchain_rooms", 0.0);
}

#[tokio::test]
async fn a_watcher_reads_its_own_data_and_removals_at_once() {
    let stage = Stage::new();
    let [mut host, other] = stage.chain_with(watching).await;
    let id = other.id().unwrap();
    find(&mut host, |it| matches!(it, NodeEvent::Joined(it) if it.id == id).then_some(())).await;
    // Changes are pushed only ten times a second, so most of these reads precede the push.
    for data in ["a", "b", "a", "c"] {
        host.set_data(data).await.unwrap();
        assert_eq!(host.members().await.unwrap()[0].data, data);
    }
    host.remove_member(id, "", Duration::ZERO).await.unwrap();
    assert_eq!(host.members().await.unwrap().len(), 1);
    find(&mut host, |event| (event == NodeEvent::Left(id)).then_some(())).await;
    assert_eq!(host.why_left(id), Some(DepartureReason::Removed));
}

#[tokio::test]
async fn every_member_reads_whether_its_room_is_closed() {
    let stage = Stage::new();
    let (host, other) = (stage.join_with(watching).await, stage.join().await);
    assert_eq!(other.is_closed().await, Ok(false));
    for is_closed in [true, false, true] {
        host.set_closed(is_closed).await.unwrap();
        assert_eq!([host.is_closed().await, other.is_closed().await], [Ok(is_closed); 2]);
    }
}

#[tokio::test]
async fn member_data_works_while_room_state_is_disabled() {
    let stage = Stage::with(&["--room-state", "off"]);
    let host = stage.join_with(watching).await;
    let epoch = host.host().await.unwrap().epoch;
    assert_eq!(host.state().await, Err(RoomError::Disabled));
    assert_eq!(host.set_state(epoch, 0, "x").await, Err(RoomError::Disabled));
    assert_eq!(host.set_data("ready").await, Ok(()));
}

#[test]
fn oversized_or_too_frequent_changes_are_refused_and_the_session_stays_open() {
    let stage = Stage::new();
    let mut client = raw_member(&stage.service, 40_000);
    let part = json!({
        "msg": "SET_STATE", "id": 1, "epoch": 1, "version": 0, "data": "A".repeat(2728),
        "more": true,
    });
    (0..9).for_each(|_| client.send(part.to_string()));
    client.send(r#"{"msg":"SET_STATE","id":1,"epoch":1,"version":0,"data":""}"#);
    assert_eq!(hear(&mut client, "DONE"), json!({"msg": "DONE", "id": 1, "why": "too_large"}));
    client.send(r#"{"msg":"SET_DATA","id":2,"data":"x"}"#.repeat(60));
    let answers = Vec::from_iter((0..60).map(|_| hear(&mut client, "DONE")["why"].clone()));
    assert!(answers.contains(&json!("busy")) && answers.contains(&Value::Null), "{answers:?}");
}
