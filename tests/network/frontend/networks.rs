//! Pages on a slow line, in a service outage, in a large room and on one LAN.

use std::{path::Path, thread, time::Duration};

use emnetchain_common::base::clock;

use super::LoneService;
use crate::{
    checks_speed,
    links::node::Node,
    support::net::Bottleneck,
    web::{
        browser::{Browser, PACKAGE, SITE, build_package},
        new_urls,
    },
};

fn start() -> (LoneService, [String; 2]) {
    build_package();
    (LoneService::new(Duration::from_millis(40)), new_urls())
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_first_visit_on_a_slow_line_joins_with_one_download() {
    let (service, [_, url]) = start();
    let [_site, browser] = [1, 10].map(|site| Browser::start(service.net.host(site)));
    // At this rate the download alone outlasts the timeout of a join.
    let queue = Duration::from_millis(500);
    service.net.throttle(10, Bottleneck { bits_per_second: 300_000, queue, loss: 0.0 });
    let mut tab = browser.open("http://host1.test:8000/test/");
    tab.run("real = fetch; fetch = (...all) => (fetches++, real(...all)); fetches = 0");
    let early = format!("join({url:?}, {{signal: AbortSignal.timeout(1000)}})");
    assert_eq!(tab.run(&format!("{early}.catch((it) => it.name)")), "TimeoutError");
    tab.join(url);
    assert_eq!(tab.run("fetches"), 1);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn an_abort_signal_overrides_the_join_timeout_whose_error_mentions_local_network_access() {
    let (mut service, [_, url]) = start();
    service.instance = None;
    let browser = Browser::start(service.net.host(1));
    let tab = browser.open("http://host1.test:8000/test/");
    tab.run(&format!(
        "void (window.patient = join({url:?}, {{signal: AbortSignal.timeout(1e5)}}))"
    ));
    let error = tab.run("join('ws://127.0.0.1:8081').catch((it) => [it.code, it.message])");
    assert_eq!(error[0], "unavailable");
    assert!(error[1].as_str().unwrap().contains("local network access"), "{error}");
    service.start();
    assert_eq!(tab.run("patient.then((node) => node.members.size)"), 1);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, firefox, npm, clang"]
fn firefox_stays_host_through_long_service_outages() {
    assert_page_survives_outages("firefox", &[60, 140]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn chromium_stays_host_through_a_long_service_outage() {
    assert_page_survives_outages("chromium", &[140]);
}

/// The outages are long, because a browser delays new WebSockets only after many have failed.
fn assert_page_survives_outages(browser_kind: &str, outages_in_seconds: &[u64]) {
    let (mut service, [native, url]) = start();
    let browser = Browser::of_kind(browser_kind, service.net.host(10), Path::new(PACKAGE));
    let tab = browser.join(url);
    let mut node = Node::start(service.net.host(11), &[&native, "--members"]);
    tab.hear(&node.say(""));
    let before = tab.run("[node.id, node.host]");
    for &seconds in outages_in_seconds {
        service.instance = None;
        thread::sleep(Duration::from_secs(seconds));
        tab.expect("node.trouble !== null");
        service.start();
        let started_at = clock::now();
        tab.expect("node.trouble === null");
        eprintln!("after {seconds} s, it is back in {:.1?}", clock::now() - started_at);
        node.hear(&tab.say()).unwrap();
        assert_eq!(tab.run("[node.id, node.host]"), before);
        assert!(node.events().iter().all(|(_, event)| event["event"] != "left"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, firefox, npm, clang"]
fn firefox_reconnects_promptly_after_many_websockets_have_broken() {
    /// A delayed WebSocket would take longer: the page retries only after its timeout of 8 s.
    const HELD_BACK: Duration = Duration::from_secs(6);
    let (mut service, [_, url]) = start();
    let browser = Browser::of_kind("firefox", service.net.host(10), Path::new(PACKAGE));
    let tab = browser.join(&*url);
    // These WebSockets simulate relayed links and other tabs.
    let open = format!("new WebSocket(new URL('.', {url:?}))");
    tab.run(&format!("others = Array.from({{ length: 15 }}, () => {open}), null"));
    tab.expect("others.every((it) => it.readyState === WebSocket.OPEN)");
    service.instance = None;
    tab.expect("others.every((it) => it.readyState === WebSocket.CLOSED)");
    service.start();
    let started_at = clock::now();
    tab.expect("node.setData('back').then(() => true, () => false)");
    let time = clock::now() - started_at;
    eprintln!("it is back in {time:.1?}");
    assert!(time < HELD_BACK);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn chromium_reaches_the_relay_although_many_sockets_have_failed() {
    /// After this time, a node reports a new neighbour that it cannot reach through the relay.
    const LINK_TIMEOUT: Duration = Duration::from_secs(8);
    let (mut service, [native, url]) = start();
    service.net.separate(10, &[11]);
    let browser = Browser::of_kind("chromium", service.net.host(10), Path::new(PACKAGE));
    let tab = browser.join(&*url);
    service.instance = None;
    // Simulate the retries of a long outage. Chromium then delays each new WebSocket by 1 to 5 s.
    tab.run(&format!("others = Array.from({{ length: 200 }}, () => new WebSocket({url:?})), null"));
    tab.expect("others.every((it) => it.readyState === WebSocket.CLOSED)");
    service.start();
    tab.expect("node.trouble === null");
    // The delay is random, so a single link could come up by luck.
    for _ in 0..6 {
        let mut node = Node::start(service.net.host(11), &[&native]);
        let joined_at = node.wait_joined().unwrap();
        let time = node.wait_for(|event| event["event"] == "up").unwrap() - joined_at;
        eprintln!("the link is up after {time:.1?}");
        assert!(time < LINK_TIMEOUT);
        tab.hear(&node.say(""));
        assert!(node.terminal.close().success());
        tab.expect("node.members.size === 1");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_links_with_thirty_relayed_members() {
    let (service, [native, url]) = start();
    service.net.separate(10, &[11]);
    let mut nodes = [0; 30].map(|_| {
        let mut node = Node::start(service.net.host(11), &[&native]);
        node.wait_joined().unwrap();
        node
    });
    let browser = Browser::start(service.net.host(10));
    let (tab, began) = (browser.join(url), clock::now());
    // Keep sending: if a link times out on a busy machine, only a new message triggers a retry.
    let send = "node.members.forEach(({ id }) => id === node.id || node.sendTo(id, 'to you'))";
    tab.run(&format!("{send}; setInterval(() => {send}, 1000)"));
    tab.expect("(await node.paths()).size === 30");
    let time = clock::now() - began;
    eprintln!("30 relayed links are up after {time:.1?}");
    assert!(!checks_speed() || time <= Duration::from_secs(10));
    nodes.iter_mut().for_each(|node| _ = node.hear("to you").unwrap());
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn microphone_permission_lets_lan_pages_link_directly() {
    let (mut service, [_, url]) = start();
    service.net.add_to_lan(10, 12);
    let start = |site| Browser::of_kind("chromium", service.net.host(site), Path::new(PACKAGE));
    let browsers = [10, 12].map(start);
    let [first, second] = browsers.each_ref().map(|browser| {
        let mut tab = browser.open(&format!("{SITE}/test/"));
        tab.ask("permit", "microphone");
        tab.join(&*url);
        tab
    });
    second.expect_path("tail", "direct");
    first.hear(&second.say());
}
