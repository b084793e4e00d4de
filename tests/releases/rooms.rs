//! The tokens, bans and rooms of a released cluster, through its upgrade.

use serde_json::{Value, json};

use crate::{
    Version::{Current, Released},
    support::{
        Client, Service,
        backend::{Player, call, keys_file, sign, watch},
        process::Terminal,
        proofs::write_token,
    },
};

fn join(service: &Service, number: u32, user: &str, grants: &Value) -> Result<Player, String> {
    Player::join(service.chain(), number, json!({"chain": "game", "sub": user, "emnet": grants}))
}

/// Creates a closed room with a state and a ban. Returns the id of the host, which disconnects.
pub(crate) fn play(released: &Service) -> String {
    let [mut ada, eve] = [(901, "ada"), (902, "eve")]
        .map(|(n, user)| join(released, n, user, &Value::Null).unwrap());
    let epoch: u64 = ada.id[1..].parse().unwrap();
    for request in [
        json!({"msg": "SET_STATE", "epoch": epoch, "version": 0, "data": "aGk="}),
        json!({"msg": "REMOVE", "node": eve.id, "reason": "spam", "ban": 3600}),
        json!({"msg": "CLOSE", "closed": true}),
    ] {
        assert_eq!(ada.ask(request).unwrap()["why"], Value::Null);
    }
    let manager = json!({"chain": "game", "emnet": {"manage": true}});
    assert_eq!(Player::join(released.chain(), 903, manager).unwrap_err(), "BAD_ACCESS_TOKEN");
    ada.id
}

/// Under rules version 7, token grants and a back end's commands are refused, not ignored.
pub(crate) fn assert_grants_wait(current: &Service) {
    assert_eq!(join(current, 904, "bob", &json!({"moderate": false})).unwrap_err(), "NOT_READY");
    assert_eq!(call(current, "/open", &json!({"chain": "game"})).0, 501);
    assert_eq!(join(current, 905, "eve", &Value::Null).unwrap_err(), "REMOVED");
}

/// Before rules version 13, a quick match is refused, and does not lead into a shared room.
pub(crate) fn assert_seats_wait(current: &Service) {
    let connect = json!({
        "msg": "CONNECT", "v": 2, "head": "127.0.3.1:1", "tail": "127.0.3.1:2", "seq": 1,
        "secret": "0".repeat(22), "chain": "duel~2~",
    });
    let answer = Client::say(current.chain(), format!("{connect}\n")).rest();
    assert!(answer.contains("NOT_READY") && answer.contains("rules version 13"), "{answer}");
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_quick_match_at_the_released_service_is_a_clear_error() {
    let (service, _dir) = Released.serve_alone();
    let mut command = Current.chat(&format!("emnet://{}/duel", service.chain()), "ada");
    Terminal::spawn(command.args(["--seats", "2", "--quick-match"])).exits(69, &["too old"]);
    assert_eq!(service.metric("emnetchain_clients"), 0.0);
}

#[test]
#[ignore = "needs the released binary: tests/releases/run"]
fn a_released_node_lists_a_member_that_has_the_grant_write() {
    let dir = tempfile::TempDir::new().unwrap();
    let flags = vec!["--access-keys-file".to_owned(), keys_file(dir.path())];
    let service = Current.serve(&dir.path().join("data"), flags);
    let url = format!("emnet://{}/game", service.chain());
    let old = Terminal::named("ada", Released.chat(&url, "ada").arg("--members"));
    old.expect("is the host");
    let file = dir.path().join("token");
    write_token(&file, &sign(json!({"chain": "game", "sub": "bob", "emnet": {"write": true}})));
    let new =
        Terminal::named("bob", Current.chat(&url, "bob").arg("--access-token-file").arg(&file));
    old.expect(&Released.member_line("ada", "bob"));
    new.type_line("saved");
    old.expect("bob: saved");
}

/// Asserts that the upgrade kept the room's host, state and ban. The host then leaves.
pub(crate) fn assert_kept(upgraded: &Service, host: &str) {
    let mut stream = watch(upgraded, "game", "");
    let ada = join(upgraded, 901, "ada", &json!({"exclusive": true})).unwrap();
    assert_eq!(ada.id, host);
    assert!((0..10).any(|_| stream.event().unwrap().1["grants"]["exclusive"] == true));
    assert_eq!(call(upgraded, "/state?chain=game", &Value::Null).1["data"], "aGk=");
    assert_eq!(call(upgraded, "?chain=game", &Value::Null).1["bans"][0]["reason"], "spam");
    assert_eq!(join(upgraded, 905, "eve", &Value::Null).unwrap_err(), "REMOVED");
    assert_eq!(call(upgraded, "/unban", &json!({"chain": "game", "user": "eve"})).0, 200);
    assert_eq!(join(upgraded, 905, "eve", &Value::Null).unwrap_err(), "ROOM_CLOSED");
    ada.leave().unwrap();
}
