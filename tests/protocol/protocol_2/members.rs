//! The member list with plain sockets: pages, who may read it, and the operator's switch.

use std::collections::BTreeMap;

use super::*;

/// A session in a named chain that skips the updates about its links.
struct Reader {
    client: Client,
    node: String,
}

/// The messages of one page.
struct Page {
    entries: Vec<Value>,
    end: Value,
}

fn connect(number: u16, chain: &str, data: &str) -> Value {
    json!({
        "msg": "CONNECT", "head": Member(number).head(), "tail": Member(number).tail(), "v": 2,
        "secret": format!("{number:022}"), "seq": 1, "chain": chain, "data": data,
    })
}

impl Reader {
    fn join(service: &Service, number: u16, chain: &str, data: &str) -> Self {
        let mut reader = Self { client: Client::connect(service.chain()), node: String::new() };
        reader.client.send(identified(&connect(number, chain, data)));
        reader.node = reader.next_of(&["WELCOME"])["node"].as_str().unwrap().to_owned();
        reader
    }

    fn say(&mut self, message: &Value) {
        self.client.send(format!("{message}\n"));
    }

    fn next_of(&mut self, kinds: &[&str]) -> Value {
        loop {
            let object: Value = serde_json::from_str(&self.client.object()).unwrap();
            if kinds.iter().any(|kind| object["msg"] == *kind) {
                return object;
            }
        }
    }

    fn page(&mut self) -> Page {
        let mut entries = Vec::new();
        loop {
            match self.next_of(&["MEMBER", "LEFT", "MEMBERS"]) {
                end if end["msg"] == "MEMBERS" => return Page { entries, end },
                entry => entries.push(entry),
            }
        }
    }

    fn ask(&mut self, mut request: Value) -> Page {
        request["msg"] = json!("MEMBERS");
        self.say(&request);
        self.page()
    }

    fn leave(mut self) {
        self.say(&json!({"msg": "LEAVE"}));
        self.next_of(&["BYE"]);
    }
}

impl Page {
    fn nodes(&self) -> Vec<&str> {
        self.entries.iter().map(|entry| entry["node"].as_str().unwrap()).collect()
    }
}

#[test]
fn the_member_list_comes_in_order_in_pages_of_limited_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    // JSON escapes each of these bytes as six characters, so 50 members need two pages.
    let data = "\u{1}".repeat(256);
    let mut all: Vec<_> = (0..50).map(|it| Reader::join(&service, it, "blue", &data)).collect();
    let first = all[49].ask(json!({}));
    assert!((33..50).contains(&first.entries.len()) && first.end["more"] == true, "{}", first.end);
    let second = all[49].ask(json!({"from": first.end["next"]}));
    assert_eq!((&second.end["more"], &second.end["host"]), (&json!(false), &json!(all[0].node)));
    assert!(second.entries.iter().all(|entry| entry["data"] == data));
    let nodes: Vec<_> = all.iter().map(|reader| &reader.node[..]).collect();
    assert_eq!([first.nodes(), second.nodes()].concat(), nodes);
}

#[test]
fn a_subscriber_reading_pages_under_churn_gets_the_correct_list() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut others: Vec<_> = (1..=9).map(|it| Reader::join(&service, it, "blue", "")).collect();
    let mut reader = Reader::join(&service, 0, "blue", "");
    let mut page = reader.ask(json!({"watch": true, "limit": 2}));
    let mut list = BTreeMap::new();
    // Members leave on both sides of the paging cursor, and newcomers join.
    let mut churn = [(0, 20), (6, 21), (1, 22), (7, 23)].into_iter();
    loop {
        for entry in &page.entries {
            let (rank, node) = (entry["rank"].as_u64().unwrap(), entry["node"].as_str().unwrap());
            match entry["msg"] == "MEMBER" {
                true => assert_eq!(list.insert(rank, node.to_owned()), None, "it is listed once"),
                false => drop(list.remove(&rank)),
            }
        }
        if let Some((leaver, newcomer)) = churn.next() {
            others.remove(leaver).leave();
            others.push(Reader::join(&service, newcomer, "blue", ""));
        }
        let expected: Vec<_> =
            others[0].ask(json!({})).nodes().into_iter().map(String::from).collect();
        if churn.len() == 0 && list.values().eq(&expected) {
            assert_eq!((expected.len(), &page.end["host"]), (10, &json!(others[0].node)));
            break;
        }
        page = match page.end["more"] == true {
            true => reader.ask(json!({"watch": true, "limit": 2, "from": page.end["next"]})),
            false => reader.page(),
        };
    }
    service.expect_metric("emnetchain_member_subscriptions", 1.0);
    drop(reader);
    eventually("the subscription ends with its session", || {
        (service.metric("emnetchain_member_subscriptions") == 0.0).then_some(())
    });
}

#[test]
fn a_subscriber_that_falls_behind_is_told_and_starts_over() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut reader = Reader::join(&service, 0, "blue", "");
    let stalled = reader.ask(json!({"watch": true, "limit": 0}));
    // A CONNECT with different data ends a membership, so 15 clients cause 19 departures each.
    let restart = |number| {
        let mut other = Reader::join(&service, number, "blue", "");
        for seq in 2..=20 {
            let mut request = connect(number, "blue", &seq.to_string());
            request["seq"] = json!(seq);
            other.client.send(identified(&request));
        }
        (2..=20).for_each(|_| drop(other.next_of(&["WELCOME"])));
        other
    };
    let _others: Vec<_> = (1..=15).map(restart).collect();
    let page =
        reader.ask(json!({"watch": true, "from": stalled.end["next"].as_u64().unwrap() + 1}));
    assert_eq!(page.end, json!({"msg": "MEMBERS", "why": "lagged"}));
    assert_eq!(reader.ask(json!({"watch": true})).entries.len(), 16);
    service.expect_metric(r#"emnetchain_member_pages_total{outcome="lagged"}"#, 1.0);
}

#[test]
fn many_departures_at_once_all_reach_a_subscriber() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let others: Vec<_> = (1..=120).map(|it| Reader::join(&service, it, "blue", "")).collect();
    let mut reader = Reader::join(&service, 0, "blue", "");
    // Nothing is pushed until the last page is read, so the departures pile up.
    let listed = reader.ask(json!({"watch": true, "limit": 120}));
    assert_eq!((listed.entries.len(), &listed.end["more"]), (120, &json!(true)));
    others.into_iter().for_each(Reader::leave);
    let mut entries = reader.ask(json!({"watch": true, "from": listed.end["next"]})).entries;
    while entries.len() < 121 {
        entries.extend(reader.page().entries);
    }
    let left = entries.iter().filter(|entry| entry["msg"] == "LEFT");
    assert_eq!(Vec::from_iter(left.map(|entry| &entry["node"])), listed.nodes());
}

#[test]
fn only_the_clients_of_a_chain_read_its_list() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let mut blue = Reader::join(&service, 0, "blue", "");
    let mut red = Reader::join(&service, 1, "red", "");
    assert_eq!(red.ask(json!({"chain": "blue", "watch": true})).nodes(), [&red.node]);
    assert_eq!(blue.ask(json!({"watch": true})).nodes(), [&blue.node]);

    // Each subscriber is notified only of changes in its own chain.
    let second = Reader::join(&service, 2, "blue", "");
    assert_eq!(blue.page().nodes(), [&second.node]);
    let third = Reader::join(&service, 3, "red", "");
    assert_eq!(red.page().nodes(), [&third.node]);

    // A session loses its subscription when it joins another chain.
    blue.client.send(identified(&connect(4, "green", "")));
    blue.next_of(&["WELCOME"]);
    second.leave();
    let page = blue.page();
    assert_eq!((page.entries.len(), &page.end["why"]), (0, &json!("not_joined")));

    // A MEMBERS request that is pipelined behind a refused CONNECT reveals nothing.
    let token = dir.path().join("token");
    write_token(&token, "open-sesame");
    rule(&service, &["chain", "create", "red", "--token-file", token.to_str().unwrap()]);
    let requests = identified(&connect(5, "red", "")) + "{\"msg\":\"MEMBERS\"}\n";
    let said = Client::say(service.chain(), requests).rest();
    assert!(
        said.contains("BAD_TOKEN") && !said.contains("node") && !said.contains("host"),
        "{said}"
    );
}

#[test]
fn a_request_behind_connect_is_answered_after_welcome() {
    let dir = tempfile::tempdir().unwrap();
    let service = Service::start(dir.path(), &[]);
    let first = Reader::join(&service, 1, "blue", "");
    let mut second = Reader { client: Client::connect(service.chain()), node: String::new() };
    second.client.send(identified(&connect(2, "blue", "")) + "{\"msg\":\"MEMBERS\"}\n");
    let welcome = second.next_of(&["WELCOME", "MEMBER", "MEMBERS"]);
    assert_eq!(welcome["msg"], "WELCOME");
    assert_eq!(second.page().nodes(), [&first.node, welcome["node"].as_str().unwrap()]);
}

#[test]
fn an_operator_switches_the_list_off_and_on_without_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("emnetchain.toml");
    fs::write(&file, "").unwrap();
    let service = Service::start(&dir.path().join("data"), &["--config", file.to_str().unwrap()]);
    let mut reader = Reader::join(&service, 0, "blue", "");
    assert_eq!(reader.ask(json!({"watch": true})).nodes(), [&reader.node]);

    fs::write(&file, "member_list = \"off\"\n").unwrap();
    service.signal("HUP");
    let off = json!({"msg": "MEMBERS", "why": "off"});
    assert_eq!(reader.page().end, off);
    let page = reader.ask(json!({}));
    assert_eq!((page.entries.len(), page.end), (0, off));

    fs::write(&file, "member_list = \"on\"\n").unwrap();
    service.signal("HUP");
    eventually("it is on again", || (reader.ask(json!({})).entries.len() == 1).then_some(()));
}
