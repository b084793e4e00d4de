//! `make demo` and `make demo-wifi`, with a laptop and a phone on one home network.

use serde_json::json;

use super::{
    Desk,
    browser::{Browser, Tab, build_package},
};
use crate::{
    manual::{ROOT, blocks, page},
    program,
    support::{
        eventually_eq,
        net::{Access, Host, Net},
        privileged::require,
        python::wheel_python,
    },
    terminal::Terminal,
};

const LAPTOP_IP: &str = "192.168.1.2";
const LAPTOP_URL: &str = "http://127.0.0.1:8000/demo/";
const PHONE_SCREEN: [u32; 2] = [390, 664];

const CHAT: &str = "document.getElementById('chat').textContent";

/// Lists the elements that stick out of the screen, or would have to be scrolled sideways.
const CUT_OFF: &str = "[...document.querySelectorAll('body *')].filter((element) => {
    const { left, right, bottom } = element.getBoundingClientRect();
    const isOutside = left < 0 || right > innerWidth || bottom > innerHeight;
    return isOutside || element.scrollWidth > element.clientWidth + 1 && element.clientWidth > 0;
}).map((element) => element.outerHTML)";

/// Runs `make` without its builds: the test has built the package, and has its own program.
fn make(host: &Host, arguments: &[&str]) -> Terminal {
    require(&["make", "ss", "curl"]);
    let mut make = host.command("make");
    make.args(["-C", ROOT, "--old-file=npm-package", "--old-file=program"]);
    make.arg(format!("DEMO_PROGRAM={}", program())).args(arguments);
    Terminal::start(make)
}

/// Returns the listening TCP and UDP addresses of a host that are not on loopback.
fn exposed(host: &Host) -> Vec<String> {
    let listening = host.shell("ss --no-header --listening --numeric --tcp --udp");
    let addresses = listening.lines().map(|line| line.split_whitespace().nth(4).unwrap());
    let mut exposed: Vec<_> =
        addresses.filter(|it| !it.starts_with("127.0.0.1:")).map(str::to_owned).collect();
    exposed.sort();
    exposed
}

fn http_status(host: &Host, url: &str) -> String {
    let curl = "curl --silent --path-as-is --max-time 10 --output /dev/null";
    host.shell(&format!("{curl} --write-out '%{{http_code}}' {url} || true"))
}

fn enter<'a>(browser: &'a Browser, url: &str, name: &str) -> Tab<'a> {
    let tab = browser.open(&format!("{url}?name={name}"));
    tab.expect("document.querySelector('#members li') !== null");
    tab
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin"]
fn make_demo_stays_on_loopback_and_shows_the_readmes_greeting() {
    build_package();
    wheel_python();
    let desk = Desk::new("");
    let laptop = desk.net.host(1);
    let demo = make(laptop, &["demo"]);
    demo.expect(LAPTOP_URL);
    assert_eq!(exposed(laptop), [""; 0]);

    let browser = Browser::without_site(laptop);
    let [example] = blocks(&page("README.md"), "python");
    let mut command = laptop.command(wheel_python());
    command.args(["-Iu", "-c", &example]);
    let ada = enter(&browser, LAPTOP_URL, "ada");
    let _greeter = Terminal::start(command);
    ada.expect(&format!("{CHAT}.endsWith('to you: hello, ada')"));
    // "hello, b" has as many bytes as a cursor message, and must still be shown as chat.
    let b = enter(&browser, LAPTOP_URL, "b");
    b.expect(&format!("{CHAT}.endsWith('to you: hello, b')"));
}

/// `EMNETCHAIN_TEST_PHONE_SCREENSHOT` may name a file for a picture of the phone's screen.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_phone_on_the_wifi_chats_with_the_laptops_tab() {
    build_package();
    let mut net = Net::new();
    net.add(1, Access::Home);
    net.add_to_lan(1, 3);
    let (laptop, phone) = (net.host(1), net.host(3));
    laptop.shell("ip addr add 198.18.200.2/32 dev wan");
    let mut demo = make(laptop, &["demo-wifi"]);
    demo.expect("Ctrl-C");
    let output = demo.output();
    let url_after = |text| output.split_once(text).unwrap().1.split_whitespace().next().unwrap();
    let [laptop_url, phone_url] = ["On this machine, open ", "On a phone, open "].map(url_after);
    // Neither the laptop's public address nor the status page is exposed.
    assert_eq!(exposed(laptop), [3478, 8000, 8081].map(|port| format!("{LAPTOP_IP}:{port}")));
    for (path, status) in [("", "302"), ("package.json", "404"), ("demo/../bundle.js", "404")] {
        assert_eq!(http_status(phone, &format!("http://{LAPTOP_IP}:8000/{path}")), status);
    }

    let [laptop_browser, phone_browser] = [laptop, phone].map(Browser::without_site);
    let ada = enter(&laptop_browser, laptop_url, "ada");
    let bob = enter(&phone_browser, phone_url, &"bob".repeat(10));
    assert_eq!(bob.run("isSecureContext"), false);
    bob.ask("resize", json!(PHONE_SCREEN));
    bob.ask("type", "Hello from a phone.\n");
    ada.expect(&format!("{CHAT}.endsWith('Hello from a phone.')"));
    let long_word = "w".repeat(80);
    ada.ask("type", format!("{long_word}\n"));
    bob.expect(&format!("{CHAT}.endsWith('{long_word}')"));
    bob.expect("/ ms/.test(document.getElementById('members').textContent)");
    if let Ok(path) = std::env::var("EMNETCHAIN_TEST_PHONE_SCREENSHOT") {
        bob.ask("screenshot", path);
    }
    assert_eq!(bob.run(CUT_OFF), json!([]));

    drop((laptop_browser, phone_browser));
    demo.signal("INT");
    demo.close();
    eventually_eq("the demo and its instance stop", || exposed(laptop), [""; 0]);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang"]
fn the_wifi_demo_takes_a_public_address_only_on_request() {
    build_package();
    let mut net = Net::new();
    let host = net.add(1, Access::Public);
    let mut refused = make(host, &["demo-wifi"]);
    refused.expect("no private IPv4 address on a network (it has: 198.18.1.2)");
    assert!(!refused.close().success());

    let mut demo = make(host, &["demo-wifi", "WIFI_IP=198.18.1.2"]);
    demo.expect("On a phone, open http://198.18.1.2:8000/demo/");
    demo.signal("INT");
    demo.close();
}

#[test]
#[ignore = "needs root, nft, dnsmasq, npm, clang"]
fn the_wifi_demo_stops_if_another_instance_has_its_port() {
    build_package();
    let desk = Desk::new("");
    let mut demo = make(desk.net.host(1), &["demo-wifi"]);
    demo.expect("127.0.0.1:8081");
    assert!(!demo.close().success());
    assert!(!demo.output().contains("On a phone"), "{}", demo.output());
}
