//! A room keeps its privacy and its state under the default settings.

use std::{fs, time::Duration};

use emnetchain::client::{self, ChainBuilder, NodeEvent, RoomError};
use serde_json::json;

use super::{
    messaging::Stage,
    rooms::{find, refusal, refusal_of},
    *,
};
use crate::support::{
    Client, Member,
    backend::{keys_file, sign},
    chain,
};

const TOKEN: &str = "a-shared-token";

/// Runs `EMNetChain room WORDS`, expects this exit code, and returns the output. The word `FILE`
/// stands for a file that holds [`TOKEN`].
#[track_caller]
fn room(stage: &Stage, words: &str, expected: i32) -> String {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("file");
    write_token(&file, TOKEN);
    let words = words.split(' ').map(|it| if it == "FILE" { file.to_str().unwrap() } else { it });
    let (code, said) = run(&stage.service, &Vec::from_iter(["room"].into_iter().chain(words)));
    assert_eq!(code, expected, "{said}");
    said
}

fn with_optional_tokens(dir: &TempDir) -> Stage {
    Stage::with(&["--access-keys-file", &keys_file(dir.path()), "--access-tokens", "optional"])
}

fn as_user(builder: ChainBuilder, user: &str, write: bool) -> ChainBuilder {
    builder.access_token(sign(json!({"chain": "default", "sub": user, "emnet": {"write": write}})))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_nothing_would_check_is_refused() {
    let stage = Stage::new();
    room(&stage, "create blue --token-file FILE", 0);
    room(&stage, "create limited --max 5", 0);
    for name in ["bleu", "blue~4", "blue~4~", "limited", "default"] {
        let why = refusal_of(client::Node::builder(&stage.url).room(name).token(TOKEN)).await;
        assert!(why.code == "BAD_TOKEN" && why.text.contains("room create"), "{name}: {why:?}");
    }
    stage.join_with(|it| it.room("blue").token(TOKEN)).await;
    stage.join_with(|it| it.room("bleu")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_an_opened_room_resumes_with_its_token() {
    let mut stage = Stage::new();
    room(&stage, "create default --token-file FILE", 0);
    let node = stage.join_with(|it| it.token(TOKEN)).await;
    let host = node.host().await.unwrap();
    room(&stage, "change default --token-file none", 0);
    stage.service.kill();
    stage.start_again();
    node.set_state(host.epoch, 0, "still the host").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_known_secret_does_not_excuse_an_access_token_that_nothing_would_check() {
    let (stage, dir) = (Stage::new(), TempDir::new().unwrap());
    let [first, copy] = ["first", "copy"].map(|name| dir.path().join(name));
    let _known = stage.join_with(|it| it.secret_file(&first)).await;
    fs::copy(&first, &copy).unwrap();
    let builder = || as_user(client::Node::builder(&stage.url), "ada", false);
    for builder in [builder(), builder().secret_file(&copy)] {
        assert_eq!(refusal_of(builder).await.code, "BAD_ACCESS_TOKEN");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_removes_every_client_without_a_user() {
    let dir = TempDir::new().unwrap();
    let stage = with_optional_tokens(&dir);
    room(&stage, "create default", 0);
    let ada = stage.join_with(|it| as_user(it, "ada", false)).await;
    let mut stranger = stage.join().await;
    let mut plain = chain(&stage.service, &[Member(0)]);

    let said = room(&stage, "change default --token-file FILE", 0);
    assert!(said.contains("no legacy clients; removed 2 clients"), "{said}");
    assert_eq!(ada.members().await.unwrap().len(), 1);
    let why = refusal(&mut stranger).await;
    assert!(why.code == "BAD_TOKEN" && why.text.contains("new token"), "{why:?}");
    plain.expect_end();
    let _newcomer = Client::say(stage.service.chain(), Member(1).connect());
    stage.service.expect_metric("emnetchain_rejected_total{reason=\"bad_token\"}", 1.0);

    // Repeating the command is harmless.
    let bob = stage.join_with(|it| it.token(TOKEN)).await;
    assert!(!room(&stage, "change default --token-file FILE", 0).contains("removed"));
    assert_eq!(bob.members().await.unwrap().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_room_keeps_its_policy_while_it_has_a_client_or_a_state() {
    let stage = Stage::new();
    room(&stage, "create blue --token-file FILE", 0);
    let node = stage.join_with(|it| it.room("blue").token(TOKEN)).await;
    let said = room(&stage, "delete blue", 69);
    let ways_out = ["room drop blue`", "room change blue --token-file none`"];
    assert!(ways_out.iter().all(|it| said.contains(it)), "{said}");
    room(&stage, "set-state blue FILE --if-version 0", 0);
    node.leave().await.unwrap();
    room(&stage, "delete blue", 69);
    room(&stage, "drop blue", 0);
    room(&stage, "delete blue", 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visitor_can_neither_ban_the_rooms_program_nor_shut_it_out() {
    let dir = TempDir::new().unwrap();
    let stage = with_optional_tokens(&dir);
    let visitor = stage.join_with(|it| as_user(it, "visitor", false)).await;
    visitor.set_closed(true).await.unwrap();
    let program = stage.join_with(|it| as_user(it, "server", true)).await;
    let day = Duration::from_secs(24 * 3600);
    let removal = visitor.remove_member(program.id().unwrap(), "", day).await;
    assert_eq!(removal, Err(RoomError::Forbidden));
    let other = as_user(client::Node::builder(&stage.url), "bob", false);
    assert_eq!(refusal_of(other).await.code, "ROOM_CLOSED");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_hosts_state_in_a_passing_room_ends_with_the_retention() {
    let stage = Stage::with(&["--retention", "1s"]);
    room(&stage, "create created", 0);
    room(&stage, "set-state ordered FILE --if-version 0", 0);
    for name in ["created", "passing"] {
        let host = stage.join_with(|it| it.room(name)).await;
        host.set_state(host.host().await.unwrap().epoch, 0, "the score").await.unwrap();
        host.leave().await.unwrap();
    }
    eventually("the last state expires", || {
        room(&stage, "state passing", 0).is_empty().then_some(())
    });
    assert_eq!(room(&stage, "state created", 0), "the score");
    assert_eq!(room(&stage, "state ordered", 0).trim(), TOKEN);
    assert!(stage.service.metric("emnetchain_kept_state_bytes") > 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_sees_a_higher_version_after_a_restore() {
    let (mut stage, dir) = (Stage::with(&["--node-id", "9"]), TempDir::new().unwrap());
    let (backup, data) = (dir.path().join("backup"), dir.path().join("data"));
    let mut node = stage.join_with(|it| it.watch_room(true)).await;
    let epoch = node.host().await.unwrap().epoch;
    let saved = node.set_state(epoch, 0, "saved").await.unwrap();
    assert_eq!(run(&stage.service, &["backup", backup.to_str().unwrap()]).0, 0);
    let lost = node.set_state(epoch, saved, "lost").await.unwrap();
    let state = |event| if let NodeEvent::State(it) = event { Some(it) } else { None };
    while find(&mut node, state).await.version != lost {}

    stage.service.kill();
    let mut restore = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    restore.arg("restore").arg(&backup).arg("--data-dir").arg(&data).env_clear();
    assert!(restore.finish().status.success());
    let addresses = [&stage.url, "127.0.0.1:0", "127.0.0.1:0"];
    let _service = Service::try_start_at(addresses, &[], &data, Vec::new()).unwrap();
    let restored = find(&mut node, state).await;
    assert!(*restored.data == *b"saved" && restored.version > lost, "{restored:?}");
}
