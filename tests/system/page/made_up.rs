//! The status page with mocked API responses that are hard to provoke with real clients: hostile
//! names and ids, every socket state, and a thousand chains. The page's requests are checked too.

use emnetchain_common::base::sanitise::plain;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{browser::Browser, require_browser, stage::Stage};
use crate::support::Service;

/// A string that runs a script unless it is escaped. It ends with a right-to-left override.
const HOSTILE: &str =
    "\"><img src=x onerror=document.title=1><svg onload=document.title=2>\u{202e}";

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_hostile_names_are_escaped() {
    require_browser();
    let (_dir, _service, stage) = begin();
    stage.play("api/v1/chains", 200, chains(&[HOSTILE, ""], 2));
    let mut chain = chain_of(vec![client(1, asking("offered", HOSTILE), open())]);
    chain["name"] = json!(HOSTILE);
    chain["window"][0]["account"] = json!({
        "name": HOSTILE, "session": 3, "tail": { "link": 7, "why": "lost" },
        "head": { "link": 9, "why": null },
    });
    stage.play("api/v1/chain", 200, chain);
    let explanation = json!({
        "address": "10.0.0.1:1000", "part": "head", "client": null, "says": [HOSTILE],
        "events": [{ "ago_ms": 5, "entry": 1, "request": HOSTILE, "text": HOSTILE }],
        "history": { "events": 1, "capacity": 2, "since_ms": 3 },
    });
    stage.play("api/v1/explain", 200, explanation);
    let browser = Browser::open(&format!("{}#address=10.0.0.1:1000", stage.url()));
    for place in ["#list", "#chain-title", "#path", ".name", "#says", "#events"] {
        browser.until_text(place, &[&plain(HOSTILE)]);
    }
    browser
        .until_text(".account", &["connected to instance 3 · tail unlinked: its partner was lost"]);
    let terms = ["token required · no plain JSON clients · 3 of 9 connected"];
    browser.until_text("#list", &terms);
    let injected = "return document.body.querySelectorAll('main :is(img, svg[onload])').length";
    assert_eq!(browser.run(injected), json!(0));
    assert!(browser.text("title").contains("EMNetChain"));
    // The URL restores the selected chain, whatever characters its name has.
    browser.click("#list a");
    browser.until("return document.getElementById('explanation').hidden", &json!(true));
    let url = browser.run("return location.href");
    browser.go("about:blank");
    browser.go(url.as_str().unwrap());
    browser.until_text("#chain-title", &[&plain(HOSTILE)]);
    let asked = stage.asked("api/v1/chain?").pop().unwrap();
    assert!(asked.contains("%3Cimg") && asked.contains("%22"), "{asked}");
    browser.assert_readable_everywhere("hostile");
    // Even if markup were injected, the Content Security Policy would keep it from running.
    browser.run(
        "const script = document.createElement('script');
         script.textContent = 'document.title = 3';
         document.body.append(script);
         const image = document.createElement('div');
         image.innerHTML = '<img src=x onerror=document.title=4>';
         document.body.append(image);",
    );
    browser.until_text("title", &["EMNetChain"]);
    assert!(browser.complaints().iter().any(|line| line.contains("Content Security Policy")));
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_each_state_of_a_gap_is_described() {
    require_browser();
    let (_dir, _service, stage) = begin();
    stage.play("api/v1/chains", 200, chains(&[""], 1));
    let paired = json!({ "state": "paired", "partner": "10.9.9.9:9", "since_ms": 61_000 });
    let gathered =
        json!({ "state": "linked", "partner": "10.0.0.7:2000", "since_ms": 7_000, "by": "gather" });
    let window = vec![
        client(1, asking("offered", "a"), open()),
        client(2, asking("detached", "b"), asking("half-closed", "c")),
        client(3, open(), asking("open", "d")),
        client(4, paired, open()),
        client(5, open(), open()),
        client(6, gathered, open()),
        client(7, open(), open()),
    ];
    let mut chain = chain_of(window);
    stage.play("api/v1/chain", 200, chain.clone());
    let browser = Browser::open(&stage.url());
    let words: [&[&str]; 7] = [
        &["both sides are waiting", "partner offered", "connection half-closed"],
        &[
            "both sides are waiting",
            "connection or instance lost",
            "Tail has been waiting",
            "connected",
        ],
        &["neither side has requested a repair", "Head is silent", "Tail is silent"],
        &["Head is paired with 10.9.9.9:9 (not a neighbour) for 1 min 1 s"],
        &["neither side has requested a repair"],
        &["linked for 7 s, bypassing unresponsive members"],
        &["Newest member: not ready for another member"],
    ];
    for (number, words) in (1..).zip(words) {
        browser.until_text(&format!(".client:nth-child({number}) .join"), words);
    }
    browser.assert_readable_everywhere("gaps");

    // A missing link that the instance does not count is not drawn as a gap.
    chain["gaps"] = json!([]);
    stage.play("api/v1/chain", 200, chain);
    browser.until_text(".client:first-child .join", &["Not linked"]);
    assert_eq!(browser.run("return document.querySelector('[data-kind=gap]')"), Value::Null);
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_links_are_labelled_with_their_transports() {
    require_browser();
    let (_dir, _service, stage) = begin();
    let mut list = chains(&[""], 1);
    list["terms"][0]["require_encryption"] = json!(true);
    list["terms"][0]["strict"] = json!(true);
    stage.play("api/v1/chains", 200, list);
    let linked = |next: u64| {
        let partner = format!("10.0.0.{next}:2000");
        json!({ "state": "linked", "partner": partner, "since_ms": 7_000, "by": "join" })
    };
    let clients = (1..5).map(|serial| client(serial, linked(serial + 1), open()));
    let mut chain = chain_of(clients.chain([client(5, open(), open())]).collect());
    let kinds =
        [(Some("direct"), true), (Some("relayed"), true), (None, true), (Some("direct"), false)];
    let links = (1..).zip(kinds).map(|(head, (path, encrypted))| {
        json!({
            "head_serial": head, "tail_serial": head + 1, "path": path, "encrypted": encrypted,
        })
    });
    chain["transports"] = links.collect();
    stage.play("api/v1/chain", 200, chain.clone());
    let browser = Browser::open(&stage.url());
    let labels = "return [...document.querySelectorAll('.transport')]
        .map((list) => [...list.children].map((label) => label.textContent).join())";
    let (direct, plain) = ("direct,encrypted", "direct,unencrypted");
    let unknown = "no path reported,encrypted";
    browser.until(labels, &json!([direct, "relayed,encrypted", unknown, plain, ""]));
    browser.until_text("#list", &["encryption required", "strict"]);
    browser.assert_readable_everywhere("transports");

    chain["transports"][1]["path"] = json!("direct");
    chain["transports"].as_array_mut().unwrap().pop();
    stage.play("api/v1/chain", 200, chain);
    browser.until(labels, &json!([direct, direct, unknown, "", ""]));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_browser_member_is_shown_with_its_id_and_no_fault() {
    require_browser();
    let (_dir, _service, stage) = begin();
    stage.play("api/v1/chains", 200, chains(&[""], 1));
    let mut page = client(14, open(), open());
    page["head"] = json!("[100::1]:1");
    page["tail"] = json!("[100::1]:2");
    page["account"] = json!({
        "name": "ada", "session": 1, "tail": { "link": 7, "why": "lost" },
        "head": { "link": 9, "why": "tip" },
    });
    let mut chain = chain_of(vec![page]);
    chain["pages"] = json!([14]);
    stage.play("api/v1/chain", 200, chain);
    let browser = Browser::open(&stage.url());
    browser.until_text(".card", &["n14", "tail", "head"]);
    assert_eq!(browser.text("button.tail").trim(), "tail");
    assert_eq!(browser.text(".standing").trim(), "web page");
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_silent_member_an_election_a_learner_and_an_error_are_described() {
    require_browser();
    let (_dir, _service, stage) = begin();
    let members = [
        member(1, true, Some(0), Some(120)),
        member(2, true, Some(0), Some(0)),
        member(3, true, Some(77), Some(65_000)),
        member(4, false, Some(1), Some(10)),
    ];
    stage.play("status", 200, status("leader", json!(2), Value::Null, &members));
    let browser = Browser::open(&stage.url());
    browser.until_text(
        "#state",
        &["▲", "Serving · leader is this instance · 3 of 4 instances reachable"],
    );
    browser.until_text("#members", &["leader", "this instance", "77", "1 min 5 s ago", "learner"]);
    browser.assert_readable_everywhere("silent-member");

    let unknown = [1, 2, 3].map(|node| member(node, true, None, None));
    let why = json!("the cluster has no leader");
    stage.play("status", 200, status("candidate", Value::Null, why, &unknown));
    browser.until_text("#state", &["✕", "Not serving · no leader"]);
    browser
        .until_text("#trouble", &["clients: the cluster has no leader.", "may be stale", "since"]);
    browser.until_text("#members", &["voter", "candidate"]);
    browser.assert_readable_everywhere("election");

    let learner = [member(1, true, None, Some(80)), member(2, false, None, None)];
    stage.play("status", 200, status("learner", json!(1), Value::Null, &learner));
    browser.until_text("#state", &["●", "Serving · leader is instance 1"]);
    browser.until_text("#lag-note", &["see the page of instance 1"]);
    assert!(!browser.text("#members").contains('?'));
    browser.until("return document.getElementById('trouble').hidden", &json!(true));

    // The leader has restarted, and has continued its term.
    let mut resumed = status("learner", json!(1), Value::Null, &learner);
    resumed["leader_changes"] = json!([{ "leader": 1, "term": 7, "ago_ms": 7_200_000 }]);
    resumed["members"][0]["started_ms"] = json!(4000);
    stage.play("status", 200, resumed);
    browser.until_text("#leadership.news", &["last changed 2 h ago", "It restarted 4 s ago"]);
    stage.play("status", 503, json!({ "error": "too much to do" }));
    browser.until_text("#stale", &["No response since"]);
}

fn member(node: u64, voter: bool, lag: Option<u64>, silent_ms: Option<u64>) -> Value {
    let address = format!("node-{node}.emnetchain.example.org:7000");
    json!({ "node": node, "address": address, "voter": voter, "lag": lag, "silent_ms": silent_ms })
}

/// The status of instance 2.
fn status(role: &str, leader: Value, trouble: Value, members: &[Value]) -> Value {
    json!({
        "version": "0.2.0", "cluster": "ab", "node": 2, "role": role, "leader": leader, "term": 7,
        "last_log_index": 9, "applied_index": 8, "trouble": trouble, "members": members,
        "chains": { "count": 1, "members": 1, "plain_clients": 0, "clients": 1, "cut_off": 0,
                    "asks": 1, "links": 0, "broken_links": 0, "repairs_pending": 0 },
        "connections": {},
    })
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_many_chains_are_listed_in_part_and_searched_by_name() {
    require_browser();
    let (_dir, _service, stage) = begin();
    let names: Vec<String> = (0..50).map(|number| format!("chain {number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    stage.play("api/v1/chains", 200, chains(&names, 1000));
    stage.play("api/v1/chain", 200, chain_of(vec![client(1, open(), open())]));
    let browser = Browser::open(&stage.url());
    browser.until_text("#list-note", &["50 of 1,000; find others by name"]);
    browser.until_text("#list", &["chain 49"]);
    browser.click("[data-order=broken]");
    until_asked(&stage, "api/v1/chains?order=broken&limit=");
    browser.write("#prefix", "chain 4");
    until_asked(&stage, "api/v1/chains?order=name&prefix=chain+4&limit=");
    browser.assert_readable_everywhere("chains");
    browser.click("[data-order=size]");
    until_asked(&stage, "api/v1/chains?order=size&limit=");
    // Find and click the link in one script, because the list is being refreshed meanwhile.
    browser.run("document.querySelectorAll('#list a')[3].click()");
    until_asked(&stage, "api/v1/chain?name=chain+3&");

    // If the chain disappears, the page reports that and keeps updating.
    stage.play("api/v1/chain", 404, json!({ "error": "There is no such chain." }));
    browser.until_text("#summary", &["There is no such chain."]);
    browser.until_text("#pulse", &["live"]);
    assert_eq!(stage.at_once_max(), 1, "one question at a time");
}

/// Waits until the latest request for the path in `beginning` starts with `beginning`.
fn until_asked(stage: &Stage, beginning: &str) {
    let kind = beginning.split('?').next().unwrap();
    crate::support::eventually(beginning, || {
        let last = stage.asked(&format!("{kind}?")).pop()?;
        last.starts_with(beginning).then_some(())
    });
}

fn begin() -> (TempDir, Service, Stage) {
    let dir = TempDir::new().unwrap();
    let service = Service::start(dir.path(), &[]);
    let stage = Stage::before(&service);
    (dir, service, stage)
}

fn chains(names: &[&str], total: usize) -> Value {
    let chains = names.iter().map(|name| {
        json!({
            "name": name, "members": 9, "plain_clients": 0, "clients": 9, "cut_off": 0, "asks": 1,
            "links": 7, "broken_links": 1,
        })
    });
    let chains: Vec<Value> = chains.collect();
    json!({ "applied": 1, "total": total, "more": names.len() < total, "chains": chains,
        "broken": total, "pools": [], "more_pools": false,
        "terms": [{ "name": "", "token": true, "legacy": false, "max": 9, "connected": 3 }] })
}

fn chain_of(window: Vec<Value>) -> Value {
    let unlinked = window.iter().filter(|client| client["head_side"]["state"] != "linked");
    let gaps: Vec<&Value> = unlinked.map(|client| &client["serial"]).collect();
    json!({
        "name": "", "applied": 1, "clients": window.len(), "cut_off": 0, "runs_cut_off": [],
        "asks": 1, "links": 1, "broken_links": 1, "first": 1, "last": window.len(), "gaps": gaps,
        "members": window.len(), "plain_clients": 0,
        "more_gaps": false, "earlier": false, "later": false, "found": null, "window": window,
    })
}

fn client(serial: u64, head_side: Value, tail_side: Value) -> Value {
    json!({
        "serial": serial, "chain": "", "head": format!("10.0.0.{serial}:1000"),
        "tail": format!("10.0.0.{serial}:2000"), "source": "10.0.0.1", "standing": "member",
        "instance": 1, "request": "1-4-77", "joined_ms": 86_400_000, "refreshed_ms": 1200,
        "head_side": head_side, "tail_side": tail_side,
    })
}

fn open() -> Value {
    json!({ "state": "open" })
}

fn asking(line: &str, id: &str) -> Value {
    json!({
        "state": "asking", "since_ms": 1200, "left_ms": 58_000, "instance": 2,
        "request": "2-1-9", "by": "RECONNECT", "id": id, "line": line,
    })
}
