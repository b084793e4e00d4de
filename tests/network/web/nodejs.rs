//! The package in Node.js.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use serde_json::Value;

use super::{
    Desk,
    browser::{Browser, PACKAGE, build_package},
    project::Project,
};
use crate::{
    links::node::Node,
    manual::{blocks, page},
    support::{net::Host, privileged::require, python::run_build_command},
};

const BOT: &str = r#"import { join } from "emnetchain";
const node = await join("ws://127.0.0.1:8081", { identityFile: "bot.id" });
console.log(JSON.stringify([node.id, node.key]));
await node.broadcast({ json: [process.argv[2], "ü"] });
await node[process.argv[2]]();"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_bot_keeps_its_identity_in_a_file_and_its_process_exits() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    let (host, file) = (desk.net.host(1), project.path().join("bot.id"));
    project.write("bot.js", BOT);
    let mut node = Node::start(host, &["127.0.0.1"]);
    node.wait_joined().unwrap();
    let browser = Browser::start(host);
    let tab = browser.join("ws://127.0.0.1:8081");
    let [first, resumed, anew] = ["detach", "leave", "leave"].map(|end| {
        let output = project.start(host, &format!("node bot.js {end}")).succeed().output();
        let json = format!(r#"["{end}","ü"]"#);
        node.hear(&json).unwrap();
        tab.hear(&json);
        output.parse::<Value>().expect(&output)
    });
    assert_eq!(first, resumed);
    assert!(anew[0] != first[0] && anew[1] == first[1], "{first} {anew}");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    project.write("bot.id", "notes");
    let mut refused = project.start(host, "node bot.js leave");
    refused.expect("it holds something else");
    assert!(!refused.close().success());
    assert_eq!(fs::read_to_string(file).unwrap(), "notes");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang"]
fn the_readmes_quick_match_fills_a_room_and_opens_the_next() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    let [program] = blocks(&page("README.md"), "js");
    project.write("duel.js", &program);
    let players = [(); 3].map(|()| {
        let player = project.start(desk.net.host(1), "node duel.js");
        player.expect("duel~2~");
        player
    });
    let [first, second, third] = players.each_ref().map(|player| player.output());
    assert!(first == second && first != third, "{first}{second}{third}");
}

/// Simulates a WebAssembly panic: a malformed message also throws an uncaught error in the worker.
const CRASHING_BOT: &str = r#"import assert from "node:assert";
import { once } from "node:events";
import { join } from "emnetchain";
const [[thread], node] = await Promise.all([once(process, "worker"), join("ws://127.0.0.1:8081")]);
thread.postMessage(null);
const crash = { code: "failed", message: /the node has crashed/ };
await assert.rejects(async () => { for await (const event of node); }, crash);
for (const call of ["broadcast", "flush", "leave"]) {
    await assert.rejects(async () => node[call](call === "broadcast" ? "hello" : undefined), crash);
}"#;

#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang"]
fn a_worker_exception_fails_the_iterator_and_every_call() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    project.write("bot.js", CRASHING_BOT);
    project.start(desk.net.host(1), "node bot.js").succeed();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang"]
fn nodejs_passes_the_api_cases_of_a_web_page() {
    let (project, desk) = (Project::new(""), Desk::new(""));
    run_cases_in_nodejs(&project, desk.net.host(1));
}

#[test]
#[ignore = "needs openssl, npm, clang"]
fn the_package_obeys_the_proxies_trust_and_permissions_of_its_process() {
    run_test_file("test/nodejs.test.ts");
}

/// Runs one of the package's files for Node.js's test runner.
pub(super) fn run_test_file(file: &str) {
    require(&["openssl"]);
    build_package();
    let mut node = Command::new("node");
    node.args(["--test", "--test-reporter=tap", file]).current_dir(PACKAGE);
    let report = run_build_command(node.env("EMNETCHAIN_BINARY", crate::program()));
    let count = |name: &str| -> u32 {
        let line = report.lines().find_map(|line| line.strip_prefix(&format!("# {name} ")));
        line.expect(&report).parse().unwrap()
    };
    // A file that declares no test counts as one test that has passed.
    assert!(count("tests") > 1 && count("pass") == count("tests"), "{report}");
}

/// Runs `test/cases.js` with the project's package, against the service on the host.
pub(crate) fn run_cases_in_nodejs(project: &Project, host: &Host) {
    let cases = fs::read_to_string(format!("{PACKAGE}/test/cases.js")).unwrap();
    project.write("cases.js", &cases.replace("../dist/index.js", "emnetchain"));
    let run = "for (const [name, run] of Object.entries(await import('./cases.js'))) {
        await run(`ws://127.0.0.1:8081/${name}`);
        console.log('passed', name);
    }";
    project.write("run.js", run);
    let process = project.start(host, "node run.js");
    for count in 1..=cases.matches("export async function").count() {
        process.expect_times("passed", count);
    }
    process.succeed();
}
