//! Access tokens, as the manual states them.

use std::{fs, path::PathBuf, time::Duration};

use emnetchain::client::{self, ChainBuilder, NodeEvent};
use serde_json::json;
use tokio::time::timeout;

use super::{
    messaging::Stage,
    rooms::{find, refusal, refusal_of},
    *,
};
use crate::support::{
    Client, Finish as _, Member, PATIENCE,
    backend::{keys_file, sign_padded},
};

const SECRETS: [&str; 2] =
    ["the first secret, of enough length", "the second secret, of enough length"];

/// A service that requires tokens, and its file of keys.
struct Guarded {
    stage: Stage,
    keys: PathBuf,
    dir: TempDir,
}

impl Guarded {
    fn new(more: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let keys = dir.path().join("keys");
        write_token(&keys, SECRETS[0]);
        let flags = ["--access-keys-file", keys.to_str().unwrap(), "--access-tokens", "required"];
        Self { stage: Stage::with(&[&flags[..], more].concat()), keys, dir }
    }

    fn token(&self, arguments: &[&str]) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        command.arg("token").args(arguments).arg("--access-keys-file").arg(&self.keys);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn builder(&self, token: &str) -> ChainBuilder {
        client::Node::builder(&self.stage.url).access_token(token)
    }

    async fn join(&self, token: &str) -> client::Node {
        self.stage.join_with(|builder| builder.access_token(token)).await
    }

    fn rotate(&self) {
        write_token(&self.keys, SECRETS[1]);
        self.stage.service.signal("HUP");
        self.stage.service.expect_log("access_keys_file");
    }
}

#[tokio::test]
async fn members_see_user_names_and_a_ban_covers_every_node_of_a_user() {
    let guarded = Guarded::new(&["--log-level", "trace"]);
    let [ada, bob] = ["ada", "bob"].map(|user| guarded.token(&["default", user]));
    let (host, mut first, mut second) =
        (guarded.join(&ada).await, guarded.join(&bob).await, guarded.join(&bob).await);
    let users = Vec::from_iter(host.members().await.unwrap().into_iter().filter_map(|it| it.user));
    assert_eq!(users, ["ada", "bob", "bob"]);
    let shown = run(&guarded.stage.service, &["chain", "show", "default"]).1;
    assert!(shown.contains("USER") && shown.contains("bob"), "{shown}");

    host.remove_member(first.id().unwrap(), "", Duration::from_secs(60)).await.unwrap();
    for told in [
        refusal(&mut first).await,
        refusal(&mut second).await,
        refusal_of(guarded.builder(&bob)).await,
    ] {
        assert_eq!(told.code, "REMOVED");
    }
    let log = guarded.stage.service.log() + &shown + &format!("{:?}", guarded.builder(&ada));
    for secret in [ada.trim().rsplit('.').next().unwrap(), SECRETS[0]] {
        assert!(!log.contains(secret));
    }
}

#[tokio::test]
async fn an_invalid_token_is_refused_with_the_reason_and_adds_no_raft_log_entry() {
    let guarded = Guarded::new(&[]);
    let service = &guarded.stage.service;
    let old = guarded.token(&["default", "ada"]);
    let unsigned = format!("eyJhbGciOiJub25lIn0.{}.", old.split('.').nth(1).unwrap());
    guarded.rotate();
    let expired = guarded.token(&["default", "ada", "--valid-for", "0s"]);
    let foreign = guarded.token(&["red", "ada"]);
    tokio::time::sleep(Duration::from_millis(1100)).await;
    let before = service.metric("emnetchain_raft_applied_index");
    for (token, code, text) in [
        ("", "BAD_ACCESS_TOKEN", "requires an access token"),
        ("nonsense", "BAD_ACCESS_TOKEN", "not a JWT"),
        (&unsigned, "BAD_ACCESS_TOKEN", "not a JWT"),
        (&old, "BAD_ACCESS_TOKEN", "no key"),
        (&foreign, "BAD_ACCESS_TOKEN", r#"room "red", but the node joins "default""#),
        (&format!("Bearer {old}"), "BAD_ACCESS_TOKEN", "begins with `Bearer`"),
        (&format!("{}=", old.trim()), "BAD_ACCESS_TOKEN", "padding"),
        (&expired, "TOKEN_EXPIRED", "expired"),
    ] {
        let told = refusal_of(guarded.builder(token)).await;
        assert!(told.code == code && told.text.contains(text), "{told}");
    }
    Client::say(service.chain(), Member(1).connect()).expect_silence();
    service.expect_metric("emnetchain_rejected_total{reason=\"bad_token\"}", 1.0);
    service.expect_metric("emnetchain_access_tokens_total{outcome=\"malformed\"}", 4.0);
    assert_eq!(service.metric("emnetchain_raft_applied_index"), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_stays_after_access_key_rotation_and_service_restart() {
    let mut guarded = Guarded::new(&[]);
    let token = guarded.token(&["default", "ada"]);
    let node = guarded.join(&token).await;
    let before = node.host().await.unwrap();
    guarded.rotate();
    guarded.stage.service.kill();
    guarded.stage.start_again();
    let members = node.members().await.unwrap();
    assert_eq!((node.host().await, members[0].user.as_deref()), (Ok(before), Some("ada")));

    // Reloading an invalid key file keeps the previous keys in force.
    fs::write(&guarded.keys, "short").unwrap();
    guarded.stage.service.signal("HUP");
    guarded.stage.service.expect_log("line 1: a secret must have at least 32");
    write_token(&guarded.keys, SECRETS[1]);
    guarded.join(&guarded.token(&["default", "bob"])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_the_service_has_forgotten_waits_for_a_new_token() {
    let mut guarded = Guarded::new(&[]);
    let mut node = guarded.join(&guarded.token(&["default", "ada"])).await;
    guarded.rotate();
    guarded.stage.service.kill();
    guarded.stage.wipe();
    guarded.stage.start_again();
    find(&mut node, |event| {
        assert!(!matches!(event, NodeEvent::Refused(_)), "{event:?}");
        let NodeEvent::Status(status) = event else { return None };
        status.trouble.filter(|trouble| trouble.is_about_access_token())
    })
    .await;
    node.set_access_token(guarded.token(&["default", "ada"])).await.unwrap();
    assert_eq!(node.members().await.unwrap()[0].user.as_deref(), Some("ada"));
}

#[tokio::test]
async fn an_access_token_limits_the_room_size_and_a_shared_token_still_admits() {
    let guarded = Guarded::new(&[]);
    let token = guarded.token(&["default", "ada", "--size", "1"]);
    let _first = guarded.join(&token).await;
    let mut second = guarded.builder(&token).join().await.unwrap();
    let trouble = |event| if let NodeEvent::Status(it) = event { it.trouble } else { None };
    assert_eq!(find(&mut second, trouble).await.code, "CHAIN_FULL");

    let file = guarded.dir.path().join("token");
    write_token(&file, "shared-token");
    let words = ["chain", "create", "red", "--token-file", file.to_str().unwrap()];
    assert_eq!(run(&guarded.stage.service, &words).0, 0);
    let red = client::Node::builder(&format!("{}/red", guarded.stage.url));
    let node = red.clone().token("shared-token").join().await.unwrap();
    timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
    assert_eq!(refusal_of(red.token("wrong-token")).await.code, "BAD_ACCESS_TOKEN");
}

#[tokio::test]
async fn a_token_for_a_name_without_its_seats_is_told_both_rooms() {
    let guarded = Guarded::new(&[]);
    let builder = |room| guarded.builder(&guarded.token(&[room, "ada"])).room("duel").seats(2);
    for (is_match, joined) in [(false, "duel~2"), (true, "duel~2~")] {
        let told = refusal_of(builder("duel").quick_match(is_match)).await;
        let both = format!(r#"room "duel", but the node joins "{joined}""#);
        assert!(told.text.contains(&both), "{told}");
        let node = builder(joined).quick_match(is_match).join().await.unwrap();
        timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_of_8_kib_works_and_a_larger_one_is_refused_in_the_call() {
    let dir = TempDir::new().unwrap();
    let keys = keys_file(dir.path());
    let mut stage = Stage::with(&["--access-keys-file", &keys, "--udp-addr", "127.0.0.1:0"]);
    let token = |user, bytes| sign_padded(json!({"chain": "default", "sub": user}), bytes);
    let node = stage.join_with(|builder| builder.access_token(token("ada", 8192))).await;
    node.set_access_token(token("bob", 8192)).await.unwrap();

    let (large, cause) = (token("eve", 8193), "the access token has more than 8192 bytes");
    assert!(node.set_access_token(&large).await.unwrap_err().to_string().contains(cause));
    let join = client::Node::builder(&stage.url).access_token(&large).join().await;
    assert!(join.unwrap_err().to_string().contains(cause));

    // A service that has lost its data knows the user only from the token.
    stage.service.kill();
    stage.wipe();
    stage.start_again();
    assert_eq!(node.members().await.unwrap()[0].user.as_deref(), Some("bob"));

    let url = format!("emnet://{}?udp={}", stage.url, stage.service.address("EMUDP"));
    let file = dir.path().join("token");
    for (token, cause) in [(token("cy", 8192), ""), (large, "the access token has 8193 bytes")] {
        write_token(&file, &token);
        let mut doctor = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        let doctor = doctor.args(["doctor", &url, "--join", "--access-token-file"]);
        let output = doctor.arg(&file).env_clear().finish();
        assert_eq!(output.status.success(), cause.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
    }
}
