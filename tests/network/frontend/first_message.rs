//! Measures the time from `join` until another member has the first message, alternating between
//! this version and the last release. `EMNETCHAIN_TEST_ROUND_TRIP_MS` replaces the round trip of 40
//! ms. A long round trip lets you count round trips even on a busy machine.

use std::{path::Path, time::Duration};

use emnetchain_common::base::clock;

use super::LoneService;
use crate::{
    hosted::Hosted,
    is_soak,
    links::node::Node,
    released::build_release,
    support::net::{Access, Net},
    web::{
        browser::{Browser, SITE},
        new_urls,
    },
};

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, the git history"]
fn time_to_first_message_is_compared_with_the_last_release() {
    let (released, site) = build_release();
    let given = std::env::var("EMNETCHAIN_TEST_ROUND_TRIP_MS");
    let millis = given.map_or(40, |text| text.parse().unwrap());
    let round_trip = Duration::from_millis(millis);
    let measure = |service: &str, net: &Net| {
        let browsers = [10, 11].map(|it| Browser::serving(net.host(it), site.path()));
        let names = ["pages, a new tab", "pages, a further join"];
        compare(service, names, round_trip, ["old", "new"], |it| pages(&browsers, it));
        // Both are debug builds.
        let programs = [released.as_path(), Path::new(env!("CARGO_BIN_EXE_EMNetChain"))];
        let releases = [("old", programs[0]), ("new", programs[1])];
        let names = ["a page to a native node", "a native node to a page"];
        compare(service, names, round_trip, releases, |it| mixed(net, &browsers[1], it));
        drop(browsers);
        compare(service, ["native nodes"], round_trip, programs, |it| [natives(net, it)]);
    };
    measure("one instance", &LoneService::new(round_trip).net);
    let mut hosted = Hosted::with(millis, &[]);
    for site in [10, 11] {
        hosted.net.add(site, Access::Home);
        hosted.net.delay(site, round_trip / 4);
    }
    measure("three instances", &hosted.net);
}

/// Prints the medians of the released and the current version.
fn compare<T: Copy, const N: usize>(
    service: &str,
    names: [&str; N],
    round_trip: Duration,
    versions: [T; 2],
    sample: impl Fn(T) -> [Duration; N],
) {
    let count = if is_soak() { 5 } else { 3 };
    // Discard the first sample, which only warms the caches.
    let samples = Vec::from_iter((0..=count).map(|_| versions.map(&sample))).split_off(1);
    for (index, name) in names.into_iter().enumerate() {
        let [old, new] = [0, 1].map(|version| {
            let mut times = Vec::from_iter(samples.iter().map(|it| it[version][index]));
            *times.select_nth_unstable(count / 2).1
        });
        let show = |it: Duration| {
            format!("{} ms ({:.1} round trips)", it.as_millis(), it.div_duration_f64(round_trip))
        };
        let ratio = new.div_duration_f64(old);
        eprintln!("{service}, {name}: {} ÷ {} = {ratio:.2}", show(new), show(old));
    }
}

/// Measures two joins in one tab. The browsers' timestamps are comparable: they share a machine.
fn pages(browsers: &[Browser; 2], package: &str) -> [Duration; 2] {
    let tabs = browsers.each_ref().map(|it| it.open(&format!("{SITE}/{package}/test/")));
    let times = [0; 2].map(|_| {
        let [_, url] = new_urls();
        let join = format!("window.node = await join({url:?})");
        let heard =
            "new Promise((done) => node.addEventListener('message', () => done(Date.now())))";
        tabs[0].run(&format!("(async () => {{ {join}; window.heard = {heard}; }})()"));
        let send = format!("const at = Date.now(); {join}; await node.broadcast('first')");
        let began = tabs[1].run(&format!("(async () => {{ {send}; return at; }})()"));
        let time = tabs[0].run("heard").as_u64().unwrap() - began.as_u64().unwrap();
        tabs.iter().rev().for_each(|tab| _ = tab.run("node.leave()"));
        Duration::from_millis(time)
    });
    tabs.iter().for_each(|tab| _ = tab.ask("close", ()));
    times
}

fn start_native(net: &Net, site: u8, program: &Path, url: &str) -> Node {
    Node::start_as(|name| {
        let mut command = net.host(site).command(program);
        command.args(["node", url, "--json", "--stdin", "--name", name]);
        command
    })
}

fn natives(net: &Net, program: &Path) -> Duration {
    let [url, _] = new_urls();
    let mut first = start_native(net, 10, program, &url);
    first.wait_joined().unwrap();
    let (began, mut second) = (clock::now(), start_native(net, 11, program, &url));
    first.hear(&second.say("")).unwrap() - began
}

fn mixed(net: &Net, browser: &Browser, (package, program): (&str, &Path)) -> [Duration; 2] {
    let [native, url] = new_urls();
    let mut node = start_native(net, 10, program, &native);
    node.wait_joined().unwrap();
    let mut tab = browser.open(&format!("{SITE}/{package}/test/"));
    let began = clock::now();
    tab.run(&format!("join({url:?}).then((node) => node.broadcast('first'))"));
    let to_node = node.hear("first").unwrap() - began;

    let [native, url] = new_urls();
    tab.join(url);
    let (began, mut node) = (clock::now(), start_native(net, 10, program, &native));
    let line = node.say("");
    let to_page = tab.wait_for(|event| event["text"] == line).unwrap() - began;
    tab.ask("close", ());
    [to_node, to_page]
}
