//! The output of `chain list`, `chain show` and `explain` at any instance, and the request ids with
//! which an operator finds a request in the logs.

use std::process::{Command, Output};

use cluster::{Cluster, chain_through, wait_for_asks, wait_for_clients};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Client, Finish as _, Member, Service, chain, cluster, eventually, identity::identified,
    reconnect, repaired,
};

fn run(service: &Service, words: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
    command.args(words).env_clear();
    command.arg("--http-addr").arg(service.address("HTTP").to_string());
    command.finish()
}

/// Runs `EMNetChain WORDS` against this instance, expects success, and returns the output.
#[track_caller]
fn ask(service: &Service, words: &[&str]) -> String {
    let output = run(service, words);
    assert_eq!(output.status.code(), Some(0), "{words:?}: {output:?}");
    assert!(output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn read(service: &Service, words: &[&str]) -> Value {
    serde_json::from_str(&ask(service, &[words, &["--json"]].concat())).unwrap()
}

/// Returns the rows of the table whose header starts with `head`, each split into words.
fn rows<'a>(page: &'a str, head: &str) -> Vec<Vec<&'a str>> {
    let lines = page.lines().skip_while(|line| !line.starts_with(head)).skip(1);
    lines
        .take_while(|line| !line.is_empty())
        .map(|line| line.split_whitespace().collect())
        .collect()
}

#[track_caller]
fn assert_says(page: &str, sentences: &[&str]) {
    for words in sentences {
        assert!(page.contains(words), "{words:?} in:\n{page}");
    }
}

#[test]
fn every_instance_shows_a_gap_its_cause_and_its_repair() {
    let cluster = Cluster::start(&["--gather", "1h"]);
    let members: Vec<Member> = (0..5).map(Member).collect();
    let mut ids = cluster.ids().cycle();
    let _tip = chain_through(&members, || cluster.at(ids.next().unwrap()));
    let places: Vec<_> = cluster.ids().map(|id| cluster.at(id)).collect();
    let everywhere = |look: &dyn Fn(&Service)| places.iter().copied().for_each(look);
    everywhere(&|service| wait_for_clients(service, 5));

    // The second client has lost the third, and the fourth has not noticed yet.
    let mut left = Client::say(places[0].repair(), reconnect("left", &members[1].head()));
    everywhere(&|service| {
        let broken = || {
            let page = ask(service, &["chain", "show"]);
            page.contains("room default: 5 plain JSON clients, 3 links, 1 broken\n").then_some(page)
        };
        let page = eventually("the gap is known", broken);
        let rows = rows(&page, "ID");
        let heads: Vec<_> = rows.iter().map(|row| row[7]).collect();
        let expected = [0, 1, 2, 3, 4].map(|n| members[n].head());
        assert_eq!(heads, expected, "{page}");
        assert_says(&page, &["BROKEN: pending for", "none (the newest)\n"]);
        assert_says(&page, &["by RECONNECT at instance 1; next tail: no request"]);
        assert_says(
            &ask(service, &["chain", "list", "--broken"]),
            &["default", "5", "0", "3", "1"],
        );

        let lost = ask(service, &["explain", &members[2].tail()]);
        assert_says(
            &lost,
            &["Its tail has no partner: its last partner", "reported this client lost"],
        );
        let third = members[2].tail();
        let waiting = ask(service, &["explain", &members[1].head()]);
        assert_says(
            &waiting,
            &[
                "is the head of a client in room \"default\"",
                "on a RECONNECT with an id that only the admin token reveals (request 1-",
                &format!("Its neighbour {third} has no pending request: they are linked"),
                "a new partner was requested for its head by RECONNECT with an id",
            ],
        );
        let silent = ask(service, &["explain", &third]);
        assert_says(&silent, &["its tail lost its partner"]);
    });

    let mut right = Client::say(places[2].repair(), reconnect("right", &members[3].tail()));
    assert_eq!(left.rest(), repaired(&members[3].tail()));
    assert_eq!(right.rest(), repaired(&members[1].head()));
    everywhere(&|service| {
        let healed = || {
            let page = ask(service, &["explain", &members[3].tail()]);
            page.contains("a repair linked them").then_some(page)
        };
        let page = eventually("the repair is known", healed);
        let linked = format!("its tail was linked with {} by a repair", members[1].head());
        assert_says(&page, &[&linked, "by RECONNECT with an id"]);
        let lost = ask(service, &["explain", &members[2].tail()]);
        let why = "its neighbours reported it lost";
        assert_says(
            &lost,
            &["It has been cut off from the path of its chain", why, "it expires in"],
        );
        let page = ask(service, &["chain", "show"]);
        assert_says(
            &page,
            &["4 plain JSON clients, 3 links, 0 broken, 1 cut off", "cut off for", why],
        );
        let shown = read(service, &["chain", "show", "--at", &members[3].head(), "--limit", "1"]);
        assert_eq!(shown["window"][0]["tail_side"]["by"], "repair");
        assert_eq!(shown["window"][0]["serial"], shown["found"]);
        assert_eq!((&shown["gaps"], &shown["broken_links"]), (&Value::from([0; 0]), &0.into()));
    });
}

/// The room has two protocol 2 clients, the second disconnected, and a plain JSON client.
#[test]
fn views_show_the_details_of_protocol_2_clients() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let members = [0, 1, 2].map(Member);
    let sign_in = |at: usize, name: &str| {
        let mut client = Client::connect(service.chain());
        let (head, tail) = (members[at].head(), members[at].tail());
        let connect = json!({
            "msg": "CONNECT", "head": head, "tail": tail, "v": 2, "secret": format!("{at:022}"),
            "seq": 1, "name": name,
        });
        client.send(identified(&connect));
        let words = [(); 4].map(|()| serde_json::from_str::<Value>(&client.object()).unwrap());
        (client, words[2]["link"].as_u64().unwrap())
    };
    let _first = sign_in(0, "ada");
    // This name has the maximum length. Printed raw, it would clear the screen and reverse text.
    let long = "x".repeat(22);
    let (second, link) = sign_in(1, &format!("\u{1b}[2J\u{202e}<b>{long}"));
    let _third = Client::say(service.chain(), members[2].connect());
    wait_for_clients(&service, 3);
    drop(second);
    service.expect_metric("emnetchain_members", 1.0);
    let page = ask(&service, &["chain", "show"]);
    let all = read(&service, &["chain", "show"]);
    let [first, second, third] = [0, 1, 2].map(|at| &all["window"][at]);
    assert_eq!(third.get("account"), None, "a legacy one looks as before");
    let [ada, away, legacy] = [first, second, third].map(|client| format!("n{}", client["serial"]));
    let counts = "1 member and 1 plain JSON client, 0 links, 0 broken";
    let summary = format!("room default: {counts}; the host is ada ({ada})\n\n");
    assert!(page.starts_with(&summary) && page.lines().count() == 6, "one table: {page}");
    let rows = rows(&page, "ID");
    assert_eq!(rows[0][..4], [&ada, "ada", "host", "1"], "{page}");
    assert_eq!(rows[1][..2], [away.clone(), format!("\u{fffd}[2J\u{fffd}<b>{long}")], "{page}");
    assert_eq!(rows[1][3], "disconnected", "{page}");
    assert_eq!(rows[2][..4], [&legacy, "-", "legacy", "1"], "{page}");
    assert_eq!(all["host"], first["serial"]);
    assert_eq!(
        &read(&service, &["room", "show", "--from", &away])["window"][0]["serial"],
        &second["serial"]
    );
    let page = ask(&service, &["explain", &members[1].tail()]);
    let known = format!("The client's link number for this state is {link}.");
    assert_says(&page, &["name is: \u{fffd}[2J\u{fffd}<b>x", "not connected", &known]);
    assert!(!page.contains(['\u{1b}', '\u{202e}']), "{page}");
}

/// Joins as a node, and returns the session and the link number of its tail.
fn join_node(service: &Service, secret: u8, head: &str, tail: &str) -> (Client, Value) {
    let connect = json!({
        "msg": "CONNECT", "head": head, "tail": tail, "v": 2, "secret": format!("{secret:022}"),
        "seq": 1,
    });
    let mut client = Client::say(service.chain(), identified(&connect));
    let replies = [(); 4].map(|()| serde_json::from_str::<Value>(&client.object()).unwrap());
    (client, replies[2]["link"].clone())
}

#[test]
fn links_are_shown_as_direct_or_relayed_and_encrypted_or_not() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let members = [0, 1, 2].map(Member);
    let _legacy = Client::say(service.chain(), members[0].connect());
    wait_for_clients(&service, 1);
    assert_says(
        &ask(&service, &["room", "show"]),
        &["room default: 1 plain JSON client, 0 links, 0 broken\n"],
    );
    let mut other_legacy = Client::say(service.chain(), members[2].connect());
    other_legacy.object();
    let _second = join_node(&service, 1, &members[1].head(), &members[1].tail());
    // The service replaces 0.0.0.0 with a placeholder.
    let (mut third, link) = join_node(&service, 2, "0.0.0.0:4001", "0.0.0.0:4002");
    let shown = read(&service, &["chain", "show"]);
    let [a, b, c, d] = [0, 1, 2, 3].map(|at| &shown["window"][at]["serial"]);
    let placeholder = shown["window"][1]["tail"].as_str().unwrap();
    for (path, cell, sentence) in [
        (None, "no path reported, encrypted", "neither end has reported a path"),
        (Some("relayed"), "relayed, encrypted", "The link is relayed and encrypted."),
        (Some("direct"), "direct, encrypted", "The link is direct and encrypted."),
    ] {
        if let Some(path) = path {
            let relayed = path == "relayed";
            let report = json!({ "msg": "PATH", "part": "tail", "link": link, "relayed": relayed });
            third.send(format!("{report}\n"));
        }
        let expected = json!([
            { "head_serial": a, "tail_serial": b, "path": path, "encrypted": true },
            { "head_serial": c, "tail_serial": d, "path": "direct", "encrypted": false },
        ]);
        eventually(cell, || {
            (read(&service, &["chain", "show"])["transports"] == expected).then_some(())
        });
        assert_says(&ask(&service, &["chain", "show"]), &["  direct, unencrypted\n", cell]);
        let explained = read(&service, &["explain", &members[1].head()]);
        assert_eq!(explained["transports"], json!([expected[0]]));
        let relay = json!({
            "links": u8::from(path == Some("relayed")), "allocations": 0, "allocations_max": 20_000,
        });
        assert_eq!(read(&service, &["cluster", "status"])["relay"], relay);
        assert_says(&ask(&service, &["explain", placeholder]), &["is a placeholder", sentence]);
    }
    let page = ask(&service, &["explain", &members[0].head()]);
    assert_says(&page, &["The link is direct and unencrypted."]);
}

#[test]
fn a_chain_can_require_encryption() {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let policy = || rows(&ask(&service, &["chain", "list"]), "JOIN POLICY")[0].join(" ");
    let done = ask(&service, &["chain", "create", "default", "--require-encryption", "yes"]);
    assert_says(&done, &["only if they encrypt their links"]);
    ask(&service, &["chain", "change", "default", "--max", "5"]);
    assert_eq!(policy(), "default no no 0 5 required");
    let _refused = Client::say(service.chain(), Member(1).connect());
    service.expect_metric(r#"emnetchain_rejected_total{reason="bad_token"}"#, 1.0);
    assert_says(&ask(&service, &["explain", &Member(1).head()]), &["requires encryption"]);
    let _admitted = join_node(&service, 2, &Member(2).head(), &Member(2).tail());

    let terms = &read(&service, &["chain", "list"])["terms"][0];
    assert_eq!(terms["require_encryption"], true);
    assert_eq!(terms["connected"], 1);
    assert_eq!(terms["legacy"], false);

    let refused = run(&service, &["chain", "change", "default", "--legacy", "yes"]);
    assert_eq!(refused.status.code(), Some(69));
    assert_says(&String::from_utf8_lossy(&refused.stderr), &["legacy clients cannot encrypt"]);
    ask(&service, &["chain", "change", "default", "--require-encryption", "no"]);
    assert_eq!(policy(), "default no yes 1 5 optional");
}

#[test]
fn explain_reports_that_the_instance_of_a_pending_request_died() {
    let mut cluster = Cluster::start(&["--resume-grace", "10min"]);
    let [dying, asked] = cluster.followers()[..] else { panic!("two follow") };
    let alone = Member(0);
    let waiting = Client::say(cluster.at(dying).chain(), alone.connect());
    wait_for_asks(cluster.at(asked), 1);
    cluster.kill(dying);
    drop(waiting);
    let given_up = || {
        let page = ask(cluster.at(asked), &["explain", &alone.head()]);
        page.contains("the instance that held its connection is gone").then_some(page)
    };
    let page = eventually("the instance is given up", given_up);
    let request = format!("(request {dying}-1-1 at instance {dying})");
    assert_says(
        &page,
        &[&request, "the grace period for resuming", "It is the newest of its room"],
    );
}

#[test]
fn the_id_of_a_request_leads_to_its_lines_in_the_log() {
    for (level, told) in [("trace", true), ("info", false)] {
        let dir = TempDir::new().unwrap();
        let mut service = Service::start(dir.path(), &["--log-level", level]);
        let members = [Member(0), Member(1)];
        let tip = chain(&service, &members);
        let explained = read(&service, &["explain", &members[1].tail()]);
        let request = explained["client"]["request"].as_str().unwrap();
        assert_eq!(request, "1-1-2");
        let lines = |word: &str| {
            let log = service.log();
            log.lines().filter(|line| line.contains(request) && line.contains(word)).count()
        };
        if told {
            eventually("both are logged", || {
                (lines("submitting a request") > 0 && lines("dispatching an effect") > 0)
                    .then_some(())
            });
        }
        service.stop();
        let log = service.log();
        let addresses = [tip.local_address().to_string(), members[1].tail()];
        assert_eq!(addresses.iter().any(|address| log.contains(address)), told, "{log}");
        assert_eq!(log.contains(request), told, "{log}");
    }
}

#[test]
fn metrics_name_no_room_unless_the_operator_asks_for_names() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("emnetchain.toml");
    std::fs::write(&file, "").unwrap();
    let service = Service::start(&dir.path().join("data"), &["--config", file.to_str().unwrap()]);
    let _client = Client::say(service.chain(), Member(0).connect());
    wait_for_clients(&service, 1);
    assert_eq!(service.metric("emnetchain_chain_clients{chain=\"_other\"}"), 1.0);
    assert!(!service.get("/metrics").1.contains("chain=\"default\""));

    std::fs::write(&file, "metrics_chain_names = \"on\"\n").unwrap();
    service.signal("HUP");
    let is_named = || service.get("/metrics").1.contains("chain_clients{chain=\"default\"} 1");
    eventually("it names chains", || is_named().then_some(()));
}
