//! The npm package in WebKitGTK, which shares its engine with Safari. Its driver has one tab and no
//! console, so it cannot run the other tests of [`crate::web`].

use std::path::Path;

use serde_json::json;

use crate::{
    links::node::Node,
    support::privileged::require,
    web::{
        Desk,
        browser::{Browser, PACKAGE, build_package},
        life::run_cases_in_page,
    },
};

#[test]
#[ignore = "needs root, nft, dnsmasq, webkit2gtk-driver, xvfb, npm, clang"]
fn a_page_passes_the_api_cases_is_relayed_and_catches_up_after_being_busy() {
    require(&["WebKitWebDriver", "xvfb-run"]);
    build_package();
    let desk = Desk::new("");
    let browser = Browser::of_kind("webkit", desk.net.host(1), Path::new(PACKAGE));
    eprintln!("{}", browser.version());
    run_cases_in_page(&browser);

    let mut node = Node::start(desk.net.host(1), &["127.0.0.1", "--members"]);
    node.wait_joined().unwrap();
    let tab = browser.join("ws://127.0.0.1:8081");
    let id = tab.run("node.id");
    tab.run("window.heard = []; node.addEventListener('message', (it) => heard.push(it.text))");
    node.hear(&tab.say()).unwrap();
    tab.expect("[...(await node.paths()).values()].join() === 'relayed'");

    // WebKit passes a worker's WebSockets through the main thread.
    tab.tell("evaluate", "for (const end = Date.now() + 12000; Date.now() < end; );");
    node.wait_for(|event| event["event"] == "left" && event["id"] == id).expect("it is silent");
    let line = node.say("");
    tab.expect(&format!("heard.includes({})", json!(line)));
    node.hear(&tab.say()).unwrap();
    assert_eq!(tab.run("node.id"), id);
}
