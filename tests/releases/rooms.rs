//! The tokens, bans and rooms of a released cluster, through its upgrade.

use emnetchain::client::{Node, NodeEvent};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Version,
    support::{
        PATIENCE, Service,
        backend::{Player, call, keys_file, sign_padded, watch},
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
    ada.id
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

#[tokio::test]
#[ignore = "needs the git history"]
async fn a_token_that_the_release_cannot_take_is_named() {
    let dir = TempDir::new().unwrap();
    let flags = vec!["--access-keys-file".to_owned(), keys_file(dir.path())];
    let service = Version::Released.serve(&dir.path().join("data"), flags);
    let start = async |bytes| {
        let token = sign_padded(json!({"chain": "default", "sub": "ada"}), bytes);
        let url = format!("emnet://{}", service.chain());
        Node::builder(&url).access_token(token).join().await.unwrap()
    };
    start(4068).await.joined().await.unwrap();
    let mut node = start(5000).await;
    let why = loop {
        let event = tokio::time::timeout(PATIENCE, node.next()).await.unwrap().unwrap();
        if let NodeEvent::Refused(why) = event {
            break why.to_string();
        }
    };
    assert!(why.contains("the access token is too large for this instance"), "{why}");
}
