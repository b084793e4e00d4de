//! Seats, quick match and the grant `write`, as the manual states them.

use std::time::Duration;

use emnetchain::client::{self, ChainBuilder, NodeEvent, RoomError};
use serde_json::json;

use super::{
    messaging::{Stage, receive},
    rooms::{find, refusal, refusal_of},
    *,
};
use crate::support::backend::{call, keys_file, sign};

fn duel(builder: ChainBuilder) -> ChainBuilder {
    builder.room("duel").seats(2).quick_match(true)
}

fn room_of(node: &client::Node) -> String {
    node.room().expect("it has joined").to_owned()
}

fn guarded(dir: &TempDir) -> Stage {
    Stage::with(&["--access-keys-file", &keys_file(dir.path()), "--access-tokens", "required"])
}

#[tokio::test]
async fn two_players_meet_and_the_third_gets_another_room() {
    let stage = Stage::new();
    let [ada, mut bob] = stage.chain_with(duel).await;
    let (room, cy) = (room_of(&ada), stage.join_with(duel).await);
    assert!(room.starts_with("duel~2~") && room_of(&bob) == room && room_of(&cy) != room);
    ada.broadcast("hello").await.unwrap();
    assert_eq!(receive(&mut bob).await.1, b"hello");
    let shown = run(&stage.service, &["room", "show", &room]).1;
    assert!(shown.contains("2 of 2 seats taken"), "{shown}");
    stage.service.expect_metric("emnetchain_offered_rooms", 1.0);
    stage.service.expect_metric("emnetchain_matches_total{outcome=\"created\"}", 2.0);

    let friend = || client::Node::builder(&stage.url).room(&room);
    assert_eq!(refusal_of(friend()).await.code, "ROOM_FULL");
    bob.leave().await.unwrap();
    let dee = stage.join_with(|_| friend()).await;
    assert_eq!(room_of(&dee), room);
    for node in [ada, dee] {
        node.leave().await.unwrap();
    }
    assert_eq!(refusal_of(friend()).await.code, "ROOM_CLOSED");
    assert_eq!(room_of(&stage.join_with(duel).await), room_of(&cy));
}

#[tokio::test]
async fn only_equal_names_and_seats_meet() {
    let stage = Stage::new();
    let first = stage.join_with(|it| it.room("K7QF").seats(1)).await;
    assert_eq!(room_of(&first), "K7QF~1");
    let second = client::Node::builder(&format!("{}/K7QF", stage.url)).seats(1);
    assert_eq!(refusal_of(second).await.code, "ROOM_FULL");
    assert_eq!(room_of(&stage.join_with(|it| it.room("K7QF").seats(2)).await), "K7QF~2");
    assert_eq!(room_of(&stage.join_with(|it| it.room("K7QF")).await), "K7QF");
    assert_eq!(room_of(&stage.join().await), "default");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_player_returns_to_its_closed_room_after_its_own_restart_and_the_services() {
    let (mut stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let returning = |builder| duel(builder).secret_file(dir.path().join("secret"));
    let (host, player) = (stage.join_with(duel).await, stage.join_with(returning).await);
    let (room, id) = (room_of(&player), player.id());
    host.set_closed(true).await.unwrap();
    player.detach().await.unwrap();
    stage.service.kill();
    stage.start_again();
    let stranger = stage.join_with(duel).await;
    let player = stage.join_with(returning).await;
    assert_eq!((room_of(&player), player.id()), (room.clone(), id));
    assert_ne!(room_of(&stranger), room);
}

#[tokio::test]
async fn a_newcomer_takes_the_seat_of_a_former_member() {
    let (stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let returning = |builder| duel(builder).secret_file(dir.path().join("secret"));
    let mut host = stage.join_with(|it| duel(it).watch_members(true)).await;
    stage.join_with(returning).await.detach().await.unwrap();
    find(&mut host, |event| matches!(event, NodeEvent::Left(_)).then_some(())).await;
    let newcomer = stage.join_with(duel).await;
    assert_eq!(room_of(&newcomer), room_of(&host));
    assert_ne!(room_of(&stage.join_with(returning).await), room_of(&host));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_players_meet_although_a_waiting_player_has_just_closed_its_tab() {
    for grace in [30, 0].map(Duration::from_secs) {
        let stage = Stage::new();
        let player = |it| duel(it).grace(grace).watch_members(true);
        let mut gone = stage.join_with(player).await;
        find(&mut gone, |event| matches!(event, NodeEvent::Host(_)).then_some(())).await;
        stage.service.expect_metric("emnetchain_offered_rooms", 1.0);
        let room = room_of(&gone);
        gone.detach().await.unwrap();
        stage.service.expect_metric("emnetchain_offered_rooms", 0.0);
        let (ada, bob) = (stage.join_with(player).await, stage.join_with(player).await);
        assert!(room_of(&ada) == room_of(&bob) && room_of(&ada) != room);
    }
}

#[tokio::test]
async fn a_seat_is_offered_again_after_a_removal_without_a_ban() {
    let stage = Stage::new();
    let (host, mut idle) = (stage.join_with(duel).await, stage.join_with(duel).await);
    host.remove_member(idle.id().unwrap(), "idle", Duration::ZERO).await.unwrap();
    assert_eq!(refusal(&mut idle).await.code, "REMOVED");
    assert_eq!(room_of(&stage.join_with(duel).await), room_of(&host));
}

#[tokio::test]
async fn a_token_for_a_pool_covers_its_rooms_and_nobody_is_matched_into_a_ban() {
    let dir = TempDir::new().unwrap();
    let stage = guarded(&dir);
    let token = |chain: &str, user: &str| sign(json!({"chain": chain, "sub": user}));
    let player = |user| move |it| duel(it).access_token(token("duel~2~", user));
    let (ada, mut eve) =
        (stage.join_with(player("ada")).await, stage.join_with(player("eve")).await);
    let room = room_of(&ada);
    ada.remove_member(eve.id().unwrap(), "", Duration::from_secs(60)).await.unwrap();
    assert_eq!(refusal(&mut eve).await.code, "REMOVED");
    assert_ne!(room_of(&stage.join_with(player("eve")).await), room);

    let builder = || client::Node::builder(&stage.url);
    for (builder, chain) in [
        (duel(builder()), &*room),
        (duel(builder()).seats(3), "duel~2~"),
        (builder().room("duel").seats(2), "duel~2~"),
    ] {
        let refusal = refusal_of(builder.access_token(token(chain, "bob"))).await;
        assert_eq!(refusal.code, "BAD_ACCESS_TOKEN");
    }
    let friend = |it: ChainBuilder| it.room(&room).access_token(token("duel~2~", "bob"));
    let mut bob = stage.join_with(friend).await;
    ada.send_to(bob.id().unwrap(), "sealed").await.unwrap();
    assert_eq!(receive(&mut bob).await.1, b"sealed");
    let order = json!({"chain": "duel~2~", "version": 0, "data": ""});
    assert_eq!(call(&stage.service, "/state", &order).0, 400);
}

#[tokio::test]
async fn a_pools_join_policy_applies_to_each_of_its_rooms() {
    let (stage, dir) = (Stage::with(&["--chains", "listed"]), TempDir::new().unwrap());
    let builder = || client::Node::builder(&stage.url);
    assert_eq!(refusal_of(duel(builder())).await.code, "BAD_TOKEN");
    let file = dir.path().join("token");
    write_token(&file, "a-shared-token");
    let create = ["room", "create", "duel~2~", "--token-file", file.to_str().unwrap()];
    assert_eq!(run(&stage.service, &create).0, 0);
    let ada = stage.join_with(|it| duel(it).token("a-shared-token")).await;
    let room = room_of(&ada);
    assert_eq!(refusal_of(builder().room(&room)).await.code, "BAD_TOKEN");
    stage.join_with(|it| it.room(&room).token("a-shared-token")).await;
    for (words, advice) in [
        (&["create", &room][..], "name the pool"),
        (&["change", "duel~2~", "--max", "1"], "fewer seats"),
        (&["drop", "duel~2~"], "name one of its rooms"),
        (&["members", "duel~2~"], "name one of its rooms"),
        (&["show", "other~2~"], "name one of its rooms"),
    ] {
        let (code, text) = run(&stage.service, &[&["room"], words].concat());
        assert!(code != 0 && text.contains(advice), "{words:?}: {text}");
    }
    assert!(run(&stage.service, &["room", "show", "duel~2~"]).1.contains("this is a pool"));
}

#[tokio::test]
async fn the_grant_write_lets_a_member_save_by_compare_and_swap() {
    let dir = TempDir::new().unwrap();
    let stage = guarded(&dir);
    let join = async |user: &str, write: bool| {
        let token = sign(json!({"chain": "default", "sub": user, "emnet": {"write": write}}));
        stage.join_with(|it| it.access_token(&token)).await
    };
    let (host, server, other) =
        (join("ada", false).await, join("server", true).await, join("bob", false).await);
    let epoch = host.host().await.unwrap().epoch;
    let first = server.set_state(0, 0, "saved").await.unwrap();
    assert_eq!(server.set_state(0, 0, "stale").await, Err(RoomError::Conflict));
    assert_eq!(other.set_state(epoch, first, "x").await, Err(RoomError::NotHost));
    assert_eq!(server.set_closed(true).await, Err(RoomError::NotHost));
    assert_eq!(host.set_state(epoch, first, "the host's").await, Err(RoomError::Forbidden));
    server.set_state(0, first, "saved again").await.unwrap();
    let members = other.members().await.unwrap();
    assert_eq!(Vec::from_iter(members.iter().map(|it| it.grants.write)), [false, true, false]);
}
