//! Tries every credential on every route and room call. The manual must show the resulting table.

use std::{collections::BTreeSet, fmt::Write as _};

use emnetchain::client::{self, Grants, NodeEvent, RoomError};

use super::*;
use crate::support::{PATIENCE, proofs::write_token};

const ADMIN: &str = "the-admin-token";

/// Returns whether a token may use the routes of room blue, of room red, and other guarded routes.
fn routes_of(service: &Service, description: &Value, token: &str) -> [&'static str; 3] {
    let mut verdicts = [(); 3].map(|()| BTreeSet::new());
    for (path, methods) in description["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let is_open = operation["description"].as_str().is_none_or(|it| !it.contains("Needs"));
            let ask = |query: &str, body: &Value| {
                let request = format!("{} {path}{query}", method.to_uppercase());
                Reply::to(service.address("HTTP"), &request, token, "", body).status
            };
            if !path.contains("/room") && !path.contains("/watch") {
                // Without a body, nothing is changed.
                verdicts[2].extend((!is_open).then(|| ask("", &Value::Null) != 403));
                continue;
            }
            for (chain, verdict) in ["blue", "red"].into_iter().zip(&mut verdicts) {
                let status = match (&**method, path.rsplit('/').next().unwrap()) {
                    ("get", _) => ask(&format!("?chain={chain}"), &Value::Null),
                    (_, "state") => ask("", &json!({"chain": chain, "version": 0, "data": ""})),
                    (_, "ban") => ask("", &json!({"chain": chain, "user": "eve", "seconds": 9})),
                    (_, "unban") => ask("", &json!({"chain": chain, "user": "eve"})),
                    _ => ask("", &json!({"chain": chain})),
                };
                assert!([200, 403, 409].contains(&status), "{method} {path}: {status}");
                verdict.insert(status != 403);
            }
        }
    }
    verdicts.map(|all| {
        assert_eq!(all.len(), 1, "all routes of a column agree");
        if all.contains(&true) { "yes" } else { "no" }
    })
}

/// Returns whether a node may remove a member, close the room, remove a moderator, reopen a room
/// that the back end has closed, and write the state. Returns `None` if the node cannot join.
fn calls_of(service: &Service, room: u32, claims: &Value, is_host: bool) -> Option<[bool; 5]> {
    let chain = format!("room{room}");
    let enter = |number: u32, mut claims: Value| {
        claims["chain"] = json!(chain);
        Player::join(service.chain(), 10 * room + number, claims).ok()
    };
    let _host = (!is_host).then(|| enter(1, json!({"sub": "host"})));
    let mut node = enter(2, claims.clone())?;
    let member = enter(3, json!({"sub": "member"})).unwrap();
    let _moderator = enter(4, json!({"sub": "mod", "emnet": {"moderate": true}}));
    let its_other_node = enter(5, json!({"sub": "mod"})).unwrap();
    let epoch = call(service, &format!("?chain={chain}"), &Value::Null).1["epoch"].take();
    assert_eq!(call(service, "/close", &json!({"chain": chain})).0, 200);
    let requests = [
        json!({"msg": "REMOVE", "node": member.id, "reason": "", "ban": 0}),
        json!({"msg": "CLOSE", "closed": true}),
        json!({"msg": "REMOVE", "node": its_other_node.id, "reason": "", "ban": 0}),
        json!({"msg": "CLOSE", "closed": false}),
        json!({"msg": "SET_STATE", "epoch": epoch, "version": 0, "data": ""}),
    ];
    Some(requests.map(|request| node.ask(request).unwrap()["why"].is_null()))
}

#[test]
fn each_credential_may_do_what_the_manual_says_and_no_more() {
    let secrets = TempDir::new().unwrap();
    let file = secrets.path().join("admin");
    write_token(&file, ADMIN);
    let (service, _dir) = start(&["--admin-token-file", file.to_str().unwrap()]);
    let description = service.get("/api/v1/openapi.json").1.parse().unwrap();
    let user = |grants| json!({"chain": "blue", "sub": "ada", "emnet": grants});
    let rows = [
        ("a user's token", user(json!({}))),
        ("`moderate: true`", user(json!({"moderate": true}))),
        ("`moderate: false`", user(json!({"moderate": false}))),
        ("`write: true`", user(json!({"write": true}))),
        ("`manage`, one room", json!({"chain": "blue", "emnet": {"manage": true}})),
        ("`manage`, `*`", json!({"chain": "*", "emnet": {"manage": true}})),
    ];
    let mut table = String::new();
    for (room, (name, claims)) in (1..).step_by(2).zip(rows) {
        let [host, guest] = [0, 1].map(|n| calls_of(&service, room + n, &claims, n == 0));
        let [removes, closes, ousts, opens, writes] = std::array::from_fn(|at| {
            match host.zip(guest).map(|(host, guest)| (host[at], guest[at])) {
                None => "–",
                Some((true, true)) => "yes",
                Some((true, false)) => "as host",
                Some((false, false)) => "no",
                Some((false, true)) => "unless host",
            }
        });
        assert_eq!((removes, ousts), (closes, opens), "{name}");
        let routes = routes_of(&service, &description, &sign(claims)).join(" | ");
        writeln!(table, "| {name} | {writes} | {removes} | {ousts} | {routes} |").unwrap();
    }
    let manual = include_str!("../../../proto-docs/reference/tokens.md");
    assert!(manual.contains(&table), "\n{table}");
    assert_eq!(routes_of(&service, &description, ADMIN), ["yes"; 3]);
    let expired = sign(json!({"chain": "*", "emnet": {"manage": true}, "exp": 1}));
    for token in ["", &expired, &sign(user(json!({"manage": true}))), &(manage("*") + "A")] {
        assert_eq!(routes_of(&service, &description, token), ["no"; 3], "{token}");
    }
}

#[test]
fn a_token_for_one_chain_learns_nothing_of_another_and_open_views_show_no_room() {
    let (service, _dir) = start(&["--http-open", "views,readyz"]);
    let red = join(&service, 1, "red", "rita").unwrap();
    let mut stream = watch(&service, "blue", "");
    let ask =
        |request, token: &str, body| Reply::to(service.address("HTTP"), request, token, "", &body);
    let [known, unknown] = [&*red.id, "n999"].map(|id| {
        let body = json!({"chain": "blue", "member": id, "seconds": 9});
        ask("POST /api/v1/room/ban", &manage("blue"), body).json()
    });
    assert_eq!((known.0, &known), (404, &unknown));
    red.leave().unwrap();
    call(&service, "/close", &json!({"chain": "blue"}));
    drop(["reset", "listed", "closed"].map(|name| stream.expect(name)));
    for request in ["GET /api/v1/watch", "GET /api/v1/room/state?chain=red"] {
        assert_eq!(ask(request, "", Value::Null).status, 403);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_see_and_use_their_grants() {
    let (service, dir) = start(&[]);
    let join = async |arguments: &str| {
        let mut token = program();
        token.args(["token", "blue"]).args(arguments.split(' '));
        let token = token.args(["--access-keys-file", &keys_file(dir.path())]).output().unwrap();
        let builder = client::Node::builder(&format!("emnet://{}/blue", service.chain()));
        let node =
            builder.access_token(String::from_utf8(token.stdout).unwrap()).watch_members(true);
        let node = node.join().await.unwrap();
        tokio::time::timeout(PATIENCE, node.joined()).await.unwrap().unwrap();
        node
    };
    let end_of = async |mut node: client::Node| loop {
        if let NodeEvent::Refused(why) =
            tokio::time::timeout(PATIENCE, node.next()).await.unwrap().unwrap()
        {
            return why;
        }
    };
    let host = join("ada --moderate no --exclusive").await;
    let moderator = join("bob --moderate yes").await;
    let grants = Vec::from_iter(moderator.members().await.unwrap().iter().map(|it| it.grants));
    assert_eq!(grants, [Grants::new(Some(false), true), Grants::new(Some(true), false)]);
    assert_eq!(host.set_closed(true).await, Err(RoomError::Forbidden));
    moderator.set_closed(true).await.unwrap();

    assert_eq!(moderator.state().await.unwrap().version, 0);
    call(&service, "/state", &json!({"chain": "blue", "version": 0, "data": "aGk="}));
    let pushed = async {
        while *moderator.state().await.unwrap().data != *b"hi" {
            tokio::time::sleep(PATIENCE / 1000).await;
        }
    };
    tokio::time::timeout(PATIENCE, pushed).await.unwrap();

    let newer = join("ada --exclusive --size 2").await;
    assert_eq!(end_of(host).await.code, "REPLACED");
    moderator.remove_member(newer.id().unwrap(), "", PATIENCE).await.unwrap();
    assert!(end_of(newer).await.text.starts_with("a moderator has removed"));
}
