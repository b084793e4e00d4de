//! Tests the last release's npm package and pages against this version, for compatibility.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use serde_json::json;
use tempfile::TempDir;

use crate::{
    links::node::Node,
    manual::blocks,
    program,
    support::{
        backend::{keys_file, sign},
        net::{Access, Host, Net},
        process::Terminal,
        release,
    },
    web::browser::{Browser, PACKAGE, SITE, build_package},
};

/// Returns a site with the release's pages twice: in `old` and `new`, one for each package.
fn site(release: &Path) -> TempDir {
    let (site, old) = (TempDir::new().unwrap(), release.join("proto-docs/clients/web"));
    let manual = fs::read_to_string(old.join("README.md")).unwrap();
    let [example] = blocks(&manual, "html");
    for (name, package) in [("old", old.as_path()), ("new", Path::new(PACKAGE))] {
        let dir = site.path().join(name);
        fs::create_dir_all(dir.join("node_modules")).unwrap();
        fs::write(dir.join("index.html"), &example).unwrap();
        symlink(package, dir.join("node_modules/emnetchain")).unwrap();
        symlink(package.join("dist"), dir.join("dist")).unwrap();
        for pages in ["demo", "test"] {
            symlink(old.join(pages), dir.join(pages)).unwrap();
        }
    }
    site
}

/// Returns the release's program, and its [`site`].
fn build_release() -> (PathBuf, TempDir) {
    build_package();
    (release::build("program"), site(&release::build("package")))
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, the git history"]
fn released_pages_run_on_both_packages_and_share_a_room_through_either_service() {
    let (released, site) = build_release();
    for server in [released.clone(), program().into()] {
        let (mut net, data) = (Net::new(), TempDir::new().unwrap());
        net.add(1, Access::Public);
        let (host, public) = (net.host(1), net.ip(1).to_string());
        let mut command = host.command(&server);
        command.args(["-dis-addr", "127.0.0.1:8080", "-chain-addr"]);
        command.arg(format!("127.0.0.1:8081,{public}:8081"));
        command.args(["--access-keys-file", &keys_file(data.path()), "--access-tokens=optional"]);
        let service = Terminal::spawn(command.arg("--data-dir").arg(data.path().join("data")));
        service.expect("HTTP Server listening");
        let browser = Browser::serving(host, site.path());

        // In this order, each package is once the head and once the tail of a mixed link.
        let tabs = ["old", "new", "old"].map(|package| {
            let mut tab = browser.open(&format!("{SITE}/{package}/test/"));
            // The old pages also have a neighbour with a grant that they do not know.
            let claims = json!({"chain": "default", "sub": "ada", "emnet": {"write": true}});
            let is_granted = package == "new" && server != released;
            // The released example and the demo, below, run on the new package without `strict`.
            let mut options = json!({"strict": package == "new"});
            if is_granted {
                options["accessToken"] = sign(claims).into();
            }
            tab.join_with("ws://127.0.0.1:8081", options);
            tab
        });
        tabs[1..].iter().for_each(|tab| tab.expect_path("tail", "direct"));
        tabs.iter().for_each(|tab| tab.expect("node.members.size === 3"));
        for sender in &tabs {
            let line = sender.say();
            tabs.iter().filter(|tab| tab.name != sender.name).for_each(|tab| tab.hear(&line));
        }

        // Firefox does not use WebRTC on loopback.
        let ip = if browser.version().contains("Chrome") { "127.0.0.1" } else { &public };
        assert_links_in_either_role(&browser, host, ip, ("old", Path::new(program())));
        assert_links_in_either_role(&browser, host, ip, ("new", &released));

        let example = browser.open(&format!("{SITE}/new/"));
        tabs[0].hear("hello, you");
        example.expect_log(&tabs[0].say());
        let demo = browser.open(&format!("{SITE}/new/demo/?name=cy&url=ws://127.0.0.1:8081"));
        demo.expect("document.querySelector('#members li') !== null");
        demo.ask("type", "from the demo\n");
        tabs[0].hear("cy: from the demo");
    }
}

/// Puts a page on one package between two nodes of one program. Both its links must be direct.
fn assert_links_in_either_role(
    browser: &Browser,
    host: &Host,
    ip: &str,
    (package, program): (&str, &Path),
) {
    let start = || {
        let mut node = Node::start_as(|name| {
            let mut command = host.command(program);
            let url = format!("emnet://{ip}/{package}");
            command.args(["node", &url, "--json", "--stdin", "--name", name]);
            command
        });
        node.wait_joined().unwrap();
        node
    };
    let first = start();
    let mut tab = browser.open(&format!("{SITE}/{package}/test/"));
    tab.join(format!("ws://{ip}:8081/{package}"));
    for (node, part) in &mut [(first, "tail"), (start(), "head")] {
        tab.expect_path(part, "direct");
        tab.hear(&node.say(""));
        node.hear(&tab.say()).unwrap();
    }
}
