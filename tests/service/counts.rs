//! The operator's counts of members, rooms and pools agree with `room members`.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Client, Member, Service, identity::identified, operator::run};

/// Joins a room or a pool. Returns the session, the room and the link number of the tail.
fn join(service: &Service, number: u16, room: &str) -> (Client, String, Value) {
    let member = Member(number);
    let connect = json!({
        "msg": "CONNECT", "head": member.head(), "tail": member.tail(), "v": 2, "seq": 1,
        "secret": format!("{number:022}"), "chain": room,
    });
    let mut client = Client::say(service.chain(), identified(&connect));
    let replies = [(); 4].map(|()| serde_json::from_str::<Value>(&client.object()).unwrap());
    (client, replies[1]["chain"].as_str().unwrap().to_owned(), replies[2]["link"].clone())
}

/// Returns the lines that a command prints, with single spaces between the columns.
fn lines(service: &Service, words: &[&str]) -> Vec<String> {
    let (code, said) = run(service, words);
    assert_eq!(code, 0, "{said}");
    said.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect()
}

#[test]
fn a_duel_whose_players_close_their_tabs_is_empty_and_not_broken() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let (host, ..) = join(&service, 1, "duel~2");
    let (mut guest, _, link) = join(&service, 2, "duel~2");
    let list = || lines(&service, &["room", "list"]);
    assert_eq!(list(), ["ROOM MEMBERS SEATS LINKS BROKEN", "duel~2 2 2 1 0"]);

    drop(host);
    guest.send(format!("{}\n", json!({ "msg": "LOST", "part": "tail", "link": link })));
    service.expect_metric("emnetchain_members", 1.0);
    assert_eq!(list()[1], "duel~2 1 2 0 0");

    drop(guest);
    service.expect_metric("emnetchain_members", 0.0);
    assert_eq!(list()[1], "duel~2 0 2 0 0");
    assert_eq!(lines(&service, &["room", "members", "duel~2"]), ["ID ROLE USER NAME"]);
    let shown = lines(&service, &["room", "show", "duel~2"]);
    assert!(shown[0].starts_with("room duel~2: 0 members, 0 links, 0 broken"), "{shown:?}");
    assert!(!shown.concat().to_lowercase().contains("broken after"), "{shown:?}");
    assert!(!shown.concat().contains("BROKEN"), "{shown:?}");
    for gauge in ["chains", "links", "broken_links", "longest_broken_seconds"] {
        assert_eq!(service.metric(&format!("emnetchain_{gauge}")), 0.0, "{gauge}");
    }
}

#[test]
fn the_list_gives_seats_and_pools_and_counts_rooms_that_have_only_a_state() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let state = dir.path().join("state");
    std::fs::write(&state, "saved").unwrap();
    let players = [1, 2, 3].map(|number| join(&service, number, "duel~2~"));
    let (_alone, ..) = join(&service, 4, "trio~3~");
    let [full, _, waiting] = players.each_ref().map(|(_, room, _)| room.as_str());
    for room in ["a", "b", "c", "d", full] {
        lines(&service, &["room", "set-state", room, state.to_str().unwrap(), "--if-version", "0"]);
    }
    let expected = [
        "ROOM MEMBERS SEATS LINKS BROKEN",
        &format!("{full} 2 2 1 0"),
        &format!("{waiting} 1 2 0 0"),
        "",
        "7 rooms in all; --limit N shows more",
        "",
        "POOL MEMBERS ROOMS SEATS IN EACH",
        "duel~2~ 3 2 2",
        "trio~3~ 1 1 3",
    ];
    assert_eq!(lines(&service, &["room", "list", "--limit", "2"]), expected);
    let one = lines(&service, &["room", "list", "--limit", "1"]);
    assert_eq!(one.last().unwrap(), "there are more pools; --limit N shows more");

    drop(players);
    service.expect_metric("emnetchain_members", 1.0);
    let list: Value = serde_json::from_str(&service.get("/api/v1/chains").1).unwrap();
    assert_eq!(list["pools"], json!([{"name": "trio~3~", "seats": 3, "rooms": 1, "members": 1}]));
    assert_eq!(list["chains"][0]["pool"], "trio~3~", "rooms with members come first");
    assert_eq!(list["total"], list["chains"].as_array().unwrap().len());
}
