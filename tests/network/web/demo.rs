//! `make demo` and `make demo-wifi`, with a laptop and a phone on one home network.

use serde_json::json;
use tempfile::TempDir;

use super::{
    Desk,
    browser::{Browser, SITE, Tab, build_package},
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
    terminal::{Terminal, chat, open_shell},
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

/// The only instance has the port of the second instance of `EMNetChain dev`.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_demo_keeps_an_early_line_joins_without_the_first_instance_and_shows_a_removal() {
    build_package();
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let host = net.add(1, Access::Home);
    let shell = |typed: &str| open_shell(host, dir.path(), &format!("exec EMNetChain {typed}"));
    let browser = Browser::start(host);
    let ada = browser.open(&format!("{SITE}/demo/?name=ada"));
    ada.ask("type", "early\n");

    let _service = shell("--chain-addr 127.0.0.1:8083 --dis-addr 127.0.0.1:8082");
    ada.expect("/^ada .* in the room chat$/.test(document.getElementById('status').textContent)");
    ada.ask("type", "\n");
    ada.expect(&format!("{CHAT}.endsWith('adaearly')"));

    let id = ada.run("/n[0-9]+/.exec(document.getElementById('status').textContent)[0]");
    shell(&format!("room ban chat --member {} --for 0s --reason spam", id.as_str().unwrap()))
        .succeed();
    ada.expect(&format!("{CHAT}.includes('spam')"));
    assert_eq!(ada.run("document.querySelectorAll('#members li, #line:enabled').length"), 0);
    ada.run("setTimeout(() => document.getElementById('rejoin').click())");
    // A script cannot run in the page while it reloads.
    shell("room watch chat").expect("ada");
}

/// `EMNETCHAIN_SCREENSHOTS` may name a folder for pictures of the page.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_demo_lays_out_right_to_left_text_and_leaves_a_reader_in_place() {
    const LIST: &str = "document.getElementById('chat')";
    const IS_AT_END: &str = "(({ scrollHeight, scrollTop, clientHeight }) =>
        scrollHeight - scrollTop - clientHeight < 2)(document.getElementById('chat'))";
    build_package();
    let desk = Desk::new("");
    let host = desk.net.host(1);
    let browser = Browser::start(host);
    let ada = enter(&browser, &format!("{SITE}/demo/"), "ada");
    let bob = Terminal::start(chat(host, "emnet://127.0.0.1/chat", "שרה"));
    bob.expect("you joined as");
    let say = |line: &str| {
        bob.type_line(line);
        ada.expect(&format!("{CHAT}.endsWith('{line}')"));
    };
    (1..40).for_each(|number| bob.type_line(&format!("line {number}")));
    say("👩\u{200d}👩\u{200d}👧 <b>family</b>");
    say("שלום, world!");
    assert_eq!(ada.run(&format!("{LIST}.lastChild.lastChild.matches(':dir(rtl)')")), true);
    for size in [[1280, 700], PHONE_SCREEN] {
        // The list shrinks, as it does for a phone's keyboard, and still follows.
        ada.ask("resize", json!(size));
        say(&format!("مرحبا بالعالم، هذه رسالة طويلة تمتد على أكثر من سطر واحد {}!", size[0]));
        assert_eq!(ada.run(IS_AT_END), true);
        if let Ok(folder) = std::env::var("EMNETCHAIN_SCREENSHOTS") {
            ada.ask("screenshot", format!("{folder}/demo-{}.png", size[0]));
        }
    }

    // A keyboard closes and opens again between two messages.
    for size in [[PHONE_SCREEN[0], 900], PHONE_SCREEN] {
        ada.ask("resize", json!(size));
        ada.run("new Promise((done) => requestAnimationFrame(() => setTimeout(done)))");
    }
    say("still following");
    assert_eq!(ada.run(IS_AT_END), true);

    ada.run(&format!("{LIST}.scrollTop = 50"));
    say("unread");
    assert_eq!(ada.run(&format!("{LIST}.scrollTop")), 50);
    ada.ask("type", "an answer\n");
    say("read");
    assert_eq!(ada.run(IS_AT_END), true);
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
