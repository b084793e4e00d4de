//! A tab's identity after a React remount, a crash, a duplication and a visit to another page.

use std::path::Path;

use super::{
    Desk,
    browser::{Browser, PACKAGE, SITE, Tab, build_package},
    project::Project,
};
use crate::links::node::Node;

const URL: &str = "ws://127.0.0.1:8081";

const STRICT_APP: &str = r#"import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import Room from "./app/page.js";
const root = createRoot(document.querySelector("main"));
window.mount = (key) => root.render(<StrictMode><Room key={key} /></StrictMode>);"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_hook_stays_one_member_under_reacts_strict_mode() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    project.write("main.jsx", STRICT_APP);
    project.write("index.html", "<main></main><script type=module src=main.js></script>");
    let bundle = "esbuild main.jsx --bundle --format=esm --jsx=automatic --outfile=main.js";
    project.run(&format!("NODE_PATH='{PACKAGE}/node_modules' {bundle}"));
    let mut node = Node::start(desk.net.host(1), &["127.0.0.1", "--members"]);
    node.wait_joined().unwrap();
    let browser = Browser::serving(desk.net.host(1), project.path());
    let tab = browser.open(SITE);
    let [first, remounted, reloaded] = [1, 2, 3].map(|count| {
        if count == 3 {
            tab.ask("reload", ());
        }
        tab.run(&format!("mount({count})"));
        node.terminal.expect_times("\"loaded\"", count);
        tab.expect_log(&node.say(""));
        tab.run("document.body.innerText").as_str().unwrap().to_owned()
    });
    assert_eq!([&remounted, &reloaded], [&first; 2]);
    let joined = node.events().iter().filter(|(_, event)| event["event"] == "joined");
    let mut others = Vec::from_iter(joined.skip(1).map(|(_, event)| event["id"].as_str()));
    others.dedup();
    assert_eq!(others, [first.split(' ').next()]);
}

/// Only Chromium's driver can crash a tab.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_cached_or_crashed_tab_may_rejoin_a_closed_room() {
    build_package();
    let desk = Desk::new("");
    let browser = Browser::of_kind("chromium", desk.net.host(1), Path::new(PACKAGE));
    let [host, mut tab] = [0; 2].map(|_| browser.join(URL));
    host.hear(&tab.say());
    host.run("node.setClosed(true)");
    let member = tab.run("[node.id, node.key]");

    // A browser is free not to cache a page, or to evict it. The member must return then too.
    for attempt in 1.. {
        tab.run("node.detach()");
        // A closed WebRTC connection briefly blocks the cache, and no event says for how long.
        tab.run(&format!("new Promise((resolve) => setTimeout(resolve, 500 * {attempt}))"));
        tab.ask("visit", format!("{SITE}/LICENSE"));
        if tab.run("typeof node") == "object" {
            break;
        }
        let why =
            tab.run("performance.getEntriesByType('navigation')[0].notRestoredReasons?.toJSON()");
        assert!(attempt < 10, "the page never comes from the back-forward cache: {why}");
        tab.expect("'start' in window");
        tab.join(URL);
        assert_eq!(tab.run("[node.id, node.key]"), member);
    }
    assert_eq!(join_in_duplicate(&tab), "room_closed");
    for has_crashed in [false, true] {
        if has_crashed {
            tab.ask("crash", ());
        }
        tab.join(URL);
        assert_eq!(tab.run("[node.id, node.key]"), member);
        host.hear(&tab.say());
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn without_web_locks_a_live_tab_stores_no_secret() {
    build_package();
    let desk = Desk::new("");
    let browser = Browser::start(desk.net.host(1));
    let mut tab = browser.open(&format!("{SITE}/test/"));
    let [first, reloaded, after_leave] = [false, true, false].map(|leaves| {
        tab.run("delete Navigator.prototype.locks");
        tab.join(URL);
        assert_eq!(tab.run("sessionStorage.length"), 0);
        let key = tab.run("node.key");
        if leaves {
            tab.run("node.leave()");
        }
        tab.ask("reload", ());
        key
    });
    assert!(first == reloaded && first != after_leave);
}

/// Returns the key that a copy of the tab joins with, or the code of its error.
pub(super) fn join_in_duplicate(tab: &Tab<'_>) -> serde_json::Value {
    tab.run("void (window.copy = open(location.href))");
    tab.expect("'join' in copy && copy.sessionStorage.length === 1");
    let key = "(node) => node.leave().then(() => node.key)";
    tab.run(&format!("copy.join('{URL}').then({key}, (it) => it.code).finally(() => copy.close())"))
}
