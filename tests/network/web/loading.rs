//! Loads the package from another origin, from a bundle, and under a Content Security Policy.

use super::{
    Desk,
    browser::{Browser, SITE, build_package},
    project::{Project, expect_talk},
};
use crate::{
    links::poll,
    manual::{blocks, page},
    support::Finish as _,
};

const TRUSTED_TYPES: &str = "require-trusted-types-for 'script'";

/// Evaluates to a join's outcome.
const JOIN: &str = "join('ws://127.0.0.1:8081').then(() => 'joined', (it) => `${it.code} ${it}`)";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_package_loads_from_another_origin_and_from_an_esbuild_bundle() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    project.run("esbuild src/index.js --bundle --outfile=bundle.js");
    project.write("bundle.html", "<script src=bundle.js></script>");
    let imports =
        r#"{"emnetchain": "http://127.0.0.1:8000/node_modules/emnetchain/dist/index.js"}"#;
    let map = format!(r#"<script type=importmap>{{"imports": {imports}}}</script>"#);
    project.write("cdn.html", &format!("{map}<script type=module src=src/index.js></script>"));
    let browser = Browser::serving(desk.net.host(1), project.path());
    for name in ["bundle", "cdn"] {
        expect_talk(&browser, desk.net.host(1), &format!("{SITE}/{name}.html"));
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_dials_before_it_has_its_engine_and_joins_on_that_connection() {
    build_package();
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let clients = || {
        let filter = ["-Htn", "state", "established", "dport", "8081"];
        let table = String::from_utf8(host.command("ss").args(filter).finish().stdout).unwrap();
        Vec::from_iter(table.lines().map(|it| it.split_whitespace().nth(2).unwrap().to_owned()))
    };
    let browser = Browser::start(host);
    let tab = browser.open(&format!("{SITE}/test/"));
    tab.run(&format!(
        "const [compile, held] = [WebAssembly.compile, new Promise((go) => (window.go = go))];
        WebAssembly.compile = (bytes) => held.then(() => compile(bytes));
        void (window.outcome = {JOIN})"
    ));
    let early = poll(|| Some(clients()).filter(|it| !it.is_empty())).expect("it dials");
    assert_eq!(tab.run("go(), outcome"), "joined");
    assert_eq!(clients(), early);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_documented_csp_works_and_errors_name_a_missing_directive() {
    build_package();
    let [policy] = blocks(&page("proto-docs/clients/web/README.md"), "text");
    let policy = policy.trim().replace("wss://chain.test", "ws://127.0.0.1:8081");
    let desk = Desk::new("");
    let browser = Browser::start(desk.net.host(1));
    for (policy, start, cause) in [
        (policy.clone(), "joined", ""),
        (policy.replace("connect-src 'self'", "connect-src"), "joined", ""),
        (policy.replace(":8081", ":8082"), "forbidden EMNetChainError", "connect-src"),
        (policy.replace("'wasm-unsafe-eval'", ""), "failed EMNetChainError", "'wasm-unsafe-eval'"),
        (format!("worker-src 'none'; {policy}"), "failed EMNetChainError", "worker-src"),
        (format!("{TRUSTED_TYPES}; {policy}"), "failed EMNetChainError", "a default policy"),
    ] {
        let tab = browser.open(&format!("{SITE}/~{}/test/", policy.replace('/', "%2F")));
        let outcome = tab.run(JOIN);
        let outcome = outcome.as_str().unwrap();
        assert!(outcome.starts_with(start) && outcome.contains(cause), "{policy}: {outcome}");
        tab.ask("close", ());
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_advice_for_trusted_types_works_and_a_missing_worker_is_named() {
    build_package();
    let manual = page("proto-docs/clients/web/README.md");
    let policy = manual.lines().find(|line| line.starts_with("trustedTypes.")).unwrap();
    let desk = Desk::new("");
    let browser = Browser::start(desk.net.host(1));
    for (setup, expected) in [(policy, "joined"), ("delete window.Worker;", "call join in a page")]
    {
        let tab = browser.open(&format!("{SITE}/~{TRUSTED_TYPES}/test/"));
        tab.run(&format!("(() => {{ {setup} }})()"));
        let outcome = tab.run(JOIN);
        assert!(outcome.as_str().unwrap().contains(expected), "{outcome}");
        tab.ask("close", ());
    }
}
