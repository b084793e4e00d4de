//! `deploy/web.md`: origins, TLS, nginx, and the loss of instances.

use std::{fs, thread, time::Duration};

use serde_json::json;

use super::{
    Desk,
    browser::{Browser, SITE, build_package},
    new_urls,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    links::{node::Node, start_service},
    manual::{blocks, page},
    program,
    support::{Finish as _, eventually, net::Access, privileged::require},
};

/// The origin that replaces the manual's example. The browser's own host serves the page.
const ORIGIN: &str = "http://host10.test:8000";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_of_a_forbidden_origin_gets_an_error_that_names_web_origins() {
    build_package();
    let desk = Desk::new("--web-origins https://game.example");
    let browser = Browser::start(desk.net.host(1));
    let tab = browser.open(&format!("{SITE}/test/"));
    let error =
        tab.run("join('ws://127.0.0.1:8081').catch((error) => [error.code, error.message])");
    assert_eq!(error[0], "forbidden");
    assert!(error[1].as_str().unwrap().contains("--web-origins"), "{error}");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_survives_the_freeze_of_each_instance() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let (browser, [native, url]) = (Browser::start(hosted.net.host(10)), new_urls());
    let at = |id: u8| url.replace("chain.test", &format!("host{id}.test"));
    // The page is given only instance 1, which must tell it about the other instances.
    let page = browser.join(at(1));
    let mut node = Node::start(hosted.net.host(11), &[&native, "--members"]);
    node.wait_joined().unwrap();
    for id in INSTANCES {
        hosted.signal(id, "STOP");
        page.hear(&node.say(""));
        node.hear(&page.say()).unwrap();
        let newcomer = browser.join(INSTANCES.map(at).to_vec());
        page.hear(&newcomer.say());
        newcomer.run("node.leave()");
        newcomer.ask("close", ());
        hosted.signal(id, "CONT");
        hosted.wait_ready();
    }
    page.expect("node.members.size === 2 && node.trouble === null");
    assert_eq!((page.count("missed"), page.count("message")), (0, 6));
}

/// Applies a block of settings from `deploy/web.md` on every host.
fn configure(hosted: &Hosted, settings: &str) {
    let settings = settings.replace("https://game.test", ORIGIN);
    for id in INSTANCES {
        let file = "/etc/emnetchain/emnetchain.toml";
        hosted.run(id, &format!("sed -i /^web_/d {file}; cat >> {file} <<END\n{settings}END"));
        let reloads = || hosted.at(id, |instance| instance.log().matches("was reloaded").count());
        let before = reloads();
        hosted.signal(id, "HUP");
        eventually("it has the settings", || (reloads() > before).then_some(()));
    }
}

/// Runs `doctor` on `endpoint`. Then a page talks to a native node while each instance is killed.
fn follow(hosted: &mut Hosted, browser: &Browser, endpoint: &str) {
    let [native, _] = new_urls();
    let url = format!("{endpoint}{}", native.rsplit('/').next().unwrap());
    let mut doctor = hosted.net.host(11).command(program());
    doctor.args(["doctor", &url, "--origin", ORIGIN, "--ca"]);
    let report = doctor.arg(hosted.home(1).join("fullchain.pem")).finish().stdout;
    let report = String::from_utf8(report).unwrap();
    assert!(report.contains("0 with a warning, 0 failed") && report.contains("host3"), "{report}");

    let mut page = browser.open(&format!("{ORIGIN}/test/"));
    page.join(json!(url));
    let mut node = Node::start(hosted.net.host(11), &[&native]);
    node.wait_joined().unwrap();
    for id in INSTANCES {
        hosted.kill(id);
        page.hear(&node.say(""));
        node.hear(&page.say()).unwrap();
        hosted.start(id);
        hosted.wait_ready();
        // Give the link time to set up its standby relay before the next kill.
        thread::sleep(Duration::from_secs(1));
    }
    page.run("node.leave()");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, nginx"]
fn pages_join_by_tls_with_and_without_nginx() {
    build_package();
    require(&["nginx"]);
    let manual = page("deploy/web.md");
    let ([direct, proxied], [site, limits]) = (blocks(&manual, "toml"), blocks(&manual, "nginx"));
    let mut hosted = start_service(&[]);
    hosted.enable_tls();
    hosted.add_client(10, Access::Public);
    hosted.add_client(11, Access::Home);
    // Block the direct path, so that the page must also reach the relay by these URLs.
    hosted.net.separate(10, &[11]);
    let browser = Browser::start(hosted.net.host(10));
    configure(&hosted, &direct);
    follow(&mut hosted, &browser, "wss://chain.test:8081/");

    let _proxies = INSTANCES.map(|id| {
        let main = "daemon off; master_process off; user root; pid nginx.pid;";
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|name| format!("{name}_temp_path {name};")).concat();
        let text = format!("{main} {limits} http {{ access_log off; {temporary} {site} }}");
        fs::write(hosted.home(id).join("nginx.conf"), text).unwrap();
        let host = hosted.net.host(id);
        host.nft("insert rule inet firewall in tcp dport 443 accept");
        let nginx = "exec /usr/sbin/nginx -e stderr -p $PWD -c nginx.conf";
        let nginx = crate::terminal::open_shell(host, &hosted.home(id), nginx);
        eventually("nginx listens", || host.shell("ss -ltn").contains(":443").then_some(()));
        nginx
    });
    let tab = browser.open(&format!("{ORIGIN}/test/"));
    let error = tab.run("join('wss://chain.test/emnet/blue').catch((error) => error.message)");
    assert!(error.as_str().unwrap().contains("--web-proxies"), "{error}");
    configure(&hosted, &proxied);
    // Block port 8081, so that the page can reach the service only through nginx.
    hosted.net.host(10).nft(
        "add table inet web; add chain inet web out { type filter hook output priority 0; }
         add rule inet web out tcp dport 8081 reject",
    );
    follow(&mut hosted, &browser, "wss://chain.test/emnet/");
}
