//! Tests the package's API, and tabs that are reloaded, closed, hidden, busy or frozen.

use emnetchain_common::base::clock;
use serde_json::Value;

use super::{
    Desk,
    browser::{Browser, SITE, build_package},
    identity::join_in_duplicate,
    new_urls,
};
use crate::{
    links::{node::Node, start_service},
    support::net::Access,
};

const URL: &str = "ws://127.0.0.1:8081";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_interface_does_what_its_manual_says() {
    build_package();
    let desk = Desk::new("");
    run_cases_in_page(&Browser::start(desk.net.host(1)));
}

/// Runs `test/cases.js` against the service on the browser's host.
pub(crate) fn run_cases_in_page(browser: &Browser) {
    let tab = browser.open(&format!("{SITE}/test/"));
    let cases: Vec<String> = serde_json::from_value(tab.run("Object.keys(cases)")).unwrap();
    assert!(!cases.is_empty());
    for case in cases {
        tab.run(&format!("cases.{case}('{URL}/{case}')"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_reload_keeps_the_id_and_a_closed_tab_departs_after_3_s_or_more() {
    build_package();
    let desk = Desk::new("");
    let browser = Browser::start(desk.net.host(1));
    let mut node = Node::start(desk.net.host(1), &["127.0.0.1", "--members"]);
    node.wait_joined().unwrap();
    let [mut first, second] = [0; 2].map(|_| browser.join(URL));
    let [id, other] = [&first, &second].map(|tab| tab.run("node.id"));
    assert_ne!(id, other, "two tabs are two members");
    second.hear(&first.say());
    let key = first.run("node.key");
    let of_duplicate = join_in_duplicate(&first);
    assert!(of_duplicate != key && of_duplicate.to_string().len() == key.to_string().len());

    first.ask("reload", ());
    assert_eq!([first.join(URL), first.run("node.key")], [id, key]);
    let line = first.say();
    second.hear(&line);
    node.hear(&line).unwrap();
    first.hear(&node.say(""));

    let closed_at = clock::now();
    second.ask("close", ());
    let is_left = |event: &Value| event["event"] == "left" && event["id"] == other;
    let waited = node.wait_for(is_left).unwrap() - closed_at;
    assert!(waited.as_secs_f64() >= 2.9, "{waited:?}");
    first.wait_for(|event| is_left(event) && event["why"] == "silent").unwrap();
    eprintln!("a closed tab has left after {waited:.1?}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_hidden_busy_or_frozen_page_misses_nothing() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    hosted.add_client(12, Access::Symmetric);
    let ([native, url], browsers) = (new_urls(), [12, 11].map(|it| hosted.net.host(it)));
    let browsers = browsers.map(Browser::start);
    let [other, page] = browsers.each_ref().map(|browser| browser.join(&*url));
    let mut node = Node::start(hosted.net.host(10), &[&native]);
    page.expect_path("tail", "relayed");
    page.expect_path("head", "direct");
    let mut talk = |seconds| {
        let mut lines = Vec::new();
        for _ in 0..seconds * 4 {
            lines.extend([other.say(), node.say("")]);
            std::thread::sleep(std::time::Duration::from_millis(250));
        }
        lines
    };

    browsers[1].open("about:blank").ask("show", ());
    page.expect("document.hidden");
    talk(4).iter().for_each(|line| page.hear(line));
    assert_eq!(page.count("down"), 0, "a hidden tab stays linked");

    page.tell("evaluate", "for (const end = Date.now() + 6000; Date.now() < end; );");
    talk(6).iter().for_each(|line| page.hear(line));
    // Firefox passes a worker's WebSockets through the main thread.
    if browsers[1].version().contains("Chrome") {
        assert_eq!(page.count("down"), 0, "a busy page stays linked");
    }

    page.ask("freeze", true);
    let lines = talk(12);
    other.wait_for(|event| event["event"] == "left").expect("it is frozen");
    page.ask("freeze", false);
    lines.iter().for_each(|line| page.hear(line));
    node.hear(&page.say()).unwrap();
    assert_eq!((page.count("missed"), page.count("message")), (0, 8 * (4 + 6 + 12)));
}
