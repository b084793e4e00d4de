//! The package as users get it, and the demo.

use std::{fs, path::Path, process::Command};

use serde_json::json;
use tempfile::TempDir;

use super::{
    Desk,
    browser::{Browser, PACKAGE, SITE, build_package},
};
use crate::{
    links::node::Node,
    manual::{blocks, page, quick_start},
    support::Finish as _,
    terminal::Terminal,
};

fn shell(directory: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).finish();
    assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_packed_package_runs_its_readmes_example_plainly_and_with_vite() {
    build_package();
    let [example] = blocks(&page("proto-docs/clients/web/README.md"), "html");
    assert!(example.lines().count() <= 15);
    let (desk, project) = (Desk::new(""), TempDir::new().unwrap());
    let (host, project) = (desk.net.host(1), project.path());
    shell(
        project,
        &format!("npm pack '{PACKAGE}'; echo {{}} >package.json; npm install --offline ./*.tgz"),
    );
    let files =
        "find node_modules/emnetchain/dist -name index.js -o -name worker.js -o -name '*.wasm'";
    let size = shell(project, &format!("{files} | xargs gzip -c | wc -c"));
    let size: usize = size.trim().parse().unwrap();
    eprintln!("the download is {} kB with gzip", size / 1000);
    assert!(size <= 850_000, "{size}");

    fs::write(project.join("plain.html"), &example).unwrap();
    let bundled = example.replace("./node_modules/emnetchain/dist/index.js", "emnetchain");
    fs::write(project.join("index.html"), bundled).unwrap();
    let vite = format!("{PACKAGE}/node_modules/.bin/vite");
    shell(project, &format!("'{vite}' build --base /dist/"));
    let mut server = host.command("env");
    server.arg("-C").arg(project).args([&vite, "--host", "127.0.0.1"]);
    let server = Terminal::start(server);
    server.expect("5173");

    let (browser, mut node) = (Browser::serving(host, project), Node::start(host, &["127.0.0.1"]));
    node.wait_joined().unwrap();
    let urls =
        [format!("{SITE}/plain.html"), format!("{SITE}/dist/"), "http://127.0.0.1:5173".into()];
    for (count, url) in (1..).zip(urls) {
        let tab = browser.open(&url);
        node.terminal.expect_times("hello, you", count);
        tab.expect_log(&node.say(""));
        tab.ask("close", ());
    }
}

/// `EMNETCHAIN_TEST_SCREENSHOT` may name a file for the README's picture.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_demo_chats_with_a_terminal_and_escapes_html() {
    build_package();
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let [_, _, _, chat, ..] = quick_start();
    let browser = Browser::start(host);
    let open = |name| {
        let tab = browser.open(&format!("{SITE}/demo/?name={name}"));
        tab.expect("document.querySelector('#members li') !== null");
        tab
    };
    let text = |id| format!("document.getElementById('{id}').textContent");
    let [bob, cy] = ["bob", "cy"].map(open);
    let ada = crate::terminal::open_shell(host, desk.dir.path(), &chat);
    ada.expect("you joined as ada");
    bob.ask("show", ());
    bob.expect(&format!("{} === 'bobjoinedcyjoinedadajoined'", text("chat")));
    cy.ask("show", ());
    cy.ask("type", "Hello from a tab.\n");
    cy.ask("point", json!([250, 230]));
    ada.expect("cy: Hello from a tab.");
    ada.type_line("And hello from a terminal.");
    bob.ask("show", ());
    let lines = "cyHello from a tab.adaAnd hello from a terminal.";
    bob.expect(&format!("{} === 'bobjoinedcyjoinedadajoined{lines}'", text("chat")));
    bob.ask("type", "Every line is signed, and delivered once.\n");
    bob.expect(&format!("{} === 'cy'", text("cursors")));
    bob.expect(&format!("/^bobhostyoucy(direct|relayed), [0-9]+ msada/.test({})", text("members")));
    if let Ok(path) = std::env::var("EMNETCHAIN_TEST_SCREENSHOT") {
        bob.expect(&format!("{}.includes('direct')", text("members")));
        bob.ask("screenshot", path);
    }

    cy.run("document.getElementById('name').value = 'di'");
    cy.run("setTimeout(() => document.getElementById('rename').requestSubmit())");
    ada.expect("cy left");
    ada.expect("di joined");
    bob.expect(&format!("/cyleft/.test({0}) && /dijoined/.test({0})", text("chat")));

    let markup = "<img src=x onerror=a()>";
    open(markup).ask("type", format!("{markup}\n"));
    bob.expect(&format!("{}.endsWith('{markup}{markup}')", text("chat")));
    bob.expect(&format!("{}.includes('{markup}')", text("members")));
    assert_eq!(bob.run("document.images.length"), 0);
    assert!(!ada.output().contains("* from"), "a terminal gets no cursors");
}
