//! Pages beside a member that is slow, frozen or gone.

use serde_json::json;

use super::{
    Desk,
    browser::{Browser, SITE, build_package},
    new_urls,
};
use crate::{
    links::{node::Node, start_service},
    support::net::Access,
};

const URL: &str = "ws://127.0.0.1:8081";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_frozen_page_with_a_grace_is_away_and_stays_the_host() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let [_, url] = new_urls();
    // Use two browsers, because Firefox cannot freeze a single tab.
    let browsers = [10, 11].map(|site| Browser::start(hosted.net.host(site)));
    let [mut host, mut watcher] = browsers.each_ref().map(|it| it.open(&format!("{SITE}/test/")));
    let id = host.join_with(&*url, json!({"graceMs": 30_000}));
    watcher.join_with(&*url, json!({"watchAway": true}));
    let unaware = browsers[1].join(url);
    host.hear(&watcher.say());

    host.ask("freeze", true);
    let line = watcher.say();
    watcher.expect(&format!("node.away.has({id})"));
    host.ask("freeze", false);
    watcher.wait_for(|event| event["event"] == "back" && event["id"] == id).unwrap();
    host.hear(&line);
    assert_eq!(watcher.run("[node.away.size, node.host.id]"), json!([0, id]));
    assert_eq!(["away", "left", "host"].map(|event| watcher.count(event)), [1, 0, 1]);
    assert_eq!(["away", "back", "left"].map(|event| unaware.count(event)), [0, 0, 0]);
}

/// The sender is a page, and the recipient a native node behind the relay's quota of 10 Mbit/s.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_backlog_for_one_member_delays_no_other_send_and_is_dropped_if_the_member_restarts() {
    build_package();
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let browser = Browser::start(host);
    host.nft(
        "add table inet slow; add chain inet slow in { type filter hook input priority 0; }
         add rule inet slow in ct state established accept",
    );
    let [bystander, sender] = [0; 2].map(|_| browser.join(URL));
    // The pages keep their direct path, but no further path can open.
    sender.expect_path("tail", "direct");
    host.nft("add rule inet slow in udp dport != 3478 drop");
    let secret = desk.dir.path().join("secret");
    let start = || Node::start(host, &["127.0.0.1", "--secret-file", secret.to_str().unwrap()]);
    let slow = start();
    sender.expect_path("head", "relayed");
    sender.expect("node.members.size === 3");
    sender.run(
        "[window.bystander, , window.slow] = node.members.keys();
        for (let count = 0; count < 3; count++) node.sendTo(slow, new Uint8Array(16e6));
        node.sendTo(slow, 'old').then(() => (window.hasRoom = true));
        void node.sendTo(slow, 'old', { signal: new AbortController().signal })",
    );
    sender.run("node.sendTo(bystander, 'a word').then(() => node.flushTo(bystander))");
    bystander.hear("a word");
    bystander.hear(&sender.say());
    sender.expect("(await node.linkStats()).get(slow).queuedBytes > 32e6");
    assert_eq!(sender.run("Boolean(window.hasRoom)"), false);

    // Wait for the departure before restarting: a new node may get messages up to a second old.
    drop(slow);
    sender.wait_for(|event| event["event"] == "left").unwrap();
    bystander.hear(&sender.say());
    let mut restarted = start();
    sender.expect("node.members.has(slow)");
    sender.run("node.sendTo(slow, 'new')");
    restarted.wait_for(|event| event["text"] == "new").unwrap();
    assert_eq!(restarted.terminal.output().matches("\"private\"").count(), 1);
}
