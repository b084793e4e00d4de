//! Each way to be refused.

use tungstenite::{Message, client::IntoClientRequest as _};

use super::*;
use crate::support::{Client, reconnect};

impl Scene {
    /// Expects that a search for the player's name finds its refusal, and returns that.
    #[track_caller]
    fn expect_refused(&self, name: &str, reason: &str, room: &str, cause: &str) -> Value {
        let found = self.expect(name, ["refused", reason], room, cause);
        assert_eq!([&found["name"], &found["address"]], [name, "127.0.0.1"]);
        assert_eq!(found["instance"], 1);
        found
    }

    fn rejected(&self, reason: &str) -> f64 {
        self.cluster.at(1).metric(&format!("emnetchain_rejected_total{{reason=\"{reason}\"}}"))
    }
}

#[test]
fn a_rooms_refusal_is_found_with_its_one_cause_and_is_counted_once() {
    let scene = Scene::start(&["--log-level", "debug"]);
    scene.give_token("private");
    scene.operate(&["room", "create", "small", "--max", "1"]);
    scene.operate(&["room", "close", "shut"]);
    scene.operate(&["room", "ban", "bar", "u-1", "--for", "1h", "--reason", "cheating"]);
    let _members = [(1, "small"), (2, "duel~1"), (3, "sized")]
        .map(|(number, room)| scene.join(number, "member", room, json!({})));
    let (none, wrong) = (json!({}), json!({"token": "a-token-that-is-not-the-rooms"}));
    let user = |room: &str| access(json!({"chain": room, "sub": "u-1"}));
    let sized = access(json!({"chain": "sized", "sub": "u-1", "size": 1}));
    let expired = access(json!({"chain": "blue", "sub": "u-1", "exp": 1}));
    let forged = json!({"access": sign(json!({"chain": "blue", "sub": "u-1"})) + "AAAA"});
    let stale = json!({"secret": format!("secret{:016}", 3), "seq": 1});
    let cases = [
        ("private", none.clone(), "bad_token", "it sent none"),
        ("private", wrong.clone(), "bad_token", "is not the room's token"),
        ("blue", wrong, "bad_token", "no room of this exact name has one"),
        ("small", none.clone(), "chain_full", "limit of its join policy"),
        ("sized", sized, "chain_full", "size in its access token"),
        ("shut", none.clone(), "room_closed", "the room is closed"),
        ("duel~2~9", none.clone(), "room_closed", "has no members"),
        ("duel~1", none, "room_full", "every seat"),
        ("bar", user("bar"), "banned", "an operator banned it"),
        ("blue", user("red"), "bad_access_token", "is for the room \"red\""),
        ("blue", expired, "token_expired", "has expired"),
        ("blue", forged, "bad_access_token", "no key of this service has signed"),
        ("blue", json!({"head": "nowhere"}), "bad_address", "head must be ip:port"),
        ("blue", json!({"data": 7}), "bad_message", "data must be a string"),
        ("sized", stale, "taken_over", "same secret"),
    ];
    let mut seen = String::new();
    for (number, (room, fields, reason, cause)) in (10..).zip(cases.clone()) {
        let (name, before) = (format!("player {number}"), scene.rejected(reason));
        let is_signed = fields["access"].is_string() && !cause.contains("no key");
        assert_eq!(scene.knock(number, &name, room, fields).answer["msg"], "ERROR", "{cause}");
        let found = scene.expect_refused(&name, reason, room, cause);
        assert_eq!(found["user"].as_str(), is_signed.then_some("u-1"), "{found}");
        assert_eq!(found["message"].as_str(), (reason == "banned").then_some("cheating"));
        assert_eq!(scene.rejected(reason), before + 1.0, "{cause}");
        let line = scene.cluster.at(1).expect_log(&format!("name=\"{name}\""));
        assert!([room, reason, cause, "127.0.0.1"].iter().all(|it| line.contains(it)), "{line}");
        seen += &found.to_string();
    }
    seen += &scene.cluster.at(1).log();
    let sent = cases.iter().flat_map(|it| [&it.1["access"], &it.1["token"]]);
    for secret in sent.filter_map(Value::as_str).chain(["secret0000"]) {
        assert!(!seen.contains(secret), "{secret}");
    }
}

#[test]
fn a_refused_page_is_found_with_its_origin_and_its_address_behind_a_proxy() {
    let scene = Scene::start(&["--web-proxies", "127.0.0.1"]);
    let visit = |headers: &[(&'static str, &str)], lines: String| {
        let address = scene.cluster.at(1).chain();
        let mut request = format!("ws://{address}/").into_client_request().unwrap();
        for (name, value) in headers {
            request.headers_mut().append(*name, value.parse().unwrap());
        }
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let (mut page, _) = tungstenite::client(request, stream).unwrap();
        page.send(Message::text(lines)).unwrap();
        while !page.read().unwrap().is_close() {}
    };
    let [foreign, own] = ["https://other.example", "http://localhost:5173"];
    let from = |origin| [("origin", origin), ("x-forwarded-for", "203.0.113.7")];
    visit(&from(foreign), greeting(1, "ada", "blue", json!({})));
    for text in ["ada", "203.0.113.7", "other.example"] {
        let found = scene.expect(text, ["refused", "origin"], "blue", "--web-origins");
        let facts = [&found["name"], &found["origin"], &found["address"]];
        assert_eq!(facts, ["ada", foreign, "203.0.113.7"]);
    }
    visit(&from(own), greeting(2, "bob", "blue", json!({"token": ROOM_TOKEN})));
    assert_eq!(scene.expect("bob", ["refused", "bad_token"], "blue", "token")["origin"], own);
    visit(&[("origin", own)], greeting(3, "eve", "blue", json!({})));
    scene.expect_refused("eve", "proxy", "blue", "X-Forwarded-For");
}

#[test]
fn a_client_that_names_no_player_is_found_by_its_address() {
    let scene = Scene::start(&[]);
    let (service, ip) = (scene.cluster.at(1), "127.0.0.1");
    let _hello = Client::say(service.chain(), b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03{}");
    scene.expect(ip, ["refused", "tls_off"], "", "--client-tls-cert");
    assert_eq!((scene.rejected("tls_off"), scene.rejected("junk")), (1.0, 0.0));
    scene.operate(&["room", "close", "default"]);
    let _plain = Client::say(service.chain(), Member(1).connect());
    scene.expect(ip, ["refused", "bad_token"], "default", "the room is closed");
    let _node = scene.join(2, "ada", "blue", json!({}));
    let _repair = Client::say(service.repair(), reconnect("7", &Member(2).head()));
    scene.expect(ip, ["refused", "not_owner"], "", "belongs to another client");
}

#[test]
fn a_refusal_by_an_instances_settings_is_found() {
    let scene = Scene::start(&["--chains", "listed", "--connections-max", "8"]);
    scene.knock(1, "ada", "blue", json!({}));
    scene.expect_refused("ada", "bad_token", "blue", "--chains listed");
    let old = greeting(2, "bob", "default", json!({})).replace(r#","id""#, "");
    Visitor::send(scene.cluster.at(1), &old);
    scene.expect_refused("bob", "identity_required", "default", "too old");
    let _members = Vec::from_iter((3..10).map(|n| scene.join(n, "member", "default", json!({}))));
    scene.knock(10, "eve", "default", json!({}));
    scene.expect_refused("eve", "full", "default", "--connections-max");
}

#[test]
fn a_player_without_a_required_access_token_is_found() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::start(&["--access-keys-file", &keys_file(dir.path())]);
    let scene = Scene { cluster, dir };
    (1..=3).for_each(|number| drop(scene.knock(number, "ada", "blue", json!({}))));
    let found = scene.expect_refused("ada", "bad_access_token", "blue", "requires an access token");
    assert!(found["count"] == 3 && found["says"].as_str().unwrap().contains("3 times"), "{found}");
}
