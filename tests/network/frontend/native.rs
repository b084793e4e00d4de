//! The speed and the cost of a direct link between a page and a Python node. The long form prints
//! the figures for the manual; the short form has a debug build of the wheel.

use std::{thread, time::Duration};

use serde_json::Value;

use super::LoneService;
use crate::{
    checks_speed, is_soak,
    manual::ROOT,
    support::{cpu_time, python::wheel_python, resident_kib},
    terminal::Terminal,
    web::{
        browser::{Browser, SITE, build_package},
        new_urls,
    },
};

/// Starts a service with a round trip of 40 ms, and adds site 12 to the LAN of site 10.
fn start() -> LoneService {
    build_package();
    wheel_python();
    let mut service = LoneService::new(Duration::from_millis(40));
    service.net.add_to_lan(10, 12);
    service
}

fn start_responder(service: &LoneService, site: u8, url: &str) -> Terminal {
    let mut command = service.net.host(site).command(wheel_python());
    command.args(["-I", &format!("{ROOT}/tests/network/frontend/responder.py"), url]);
    let responder = Terminal::start(command);
    responder.expect("joined");
    responder
}

/// Returns the median of a measurement, both as a number and as the text "median (min–max)".
fn median(samples: &[Value], key: &str) -> (f64, String) {
    let mut values = Vec::from_iter(samples.iter().map(|it| it[key].as_f64().unwrap()));
    values.sort_by(f64::total_cmp);
    let [least, median, most] = [0, values.len() / 2, values.len() - 1].map(|it| values[it]);
    (median, format!("{median:.1} ({least:.1}–{most:.1})"))
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, maturin"]
fn a_page_and_a_python_node_are_compared_with_two_pages() {
    let service = start();
    let browser = Browser::start(service.net.host(10));
    for (place, site) in [("one LAN", 12), ("two homes", 11)] {
        let ([native, with_native], [_, with_page]) = (new_urls(), new_urls());
        let _responder = start_responder(&service, site, &native);
        let other = Browser::start(service.net.host(site));
        other.open(&format!("{SITE}/test/")).run(&format!("figures.serve({with_page:?})"));
        let tab = browser.open(&format!("{SITE}/test/"));
        tab.run(&format!("figures.connect({with_page:?}).then((it) => void (window.page = it))"));
        tab.run(&format!("figures.connect({with_native:?}).then((it) => void (window.host = it))"));

        let through_service = || service.net.traffic(1).received;
        let (mut pages, mut mixed, mut bytes) = (Vec::new(), Vec::new(), 0);
        for _ in 0..if is_soak() { 5 } else { 1 } {
            pages.push(tab.run("page.measure()"));
            let before = through_service();
            mixed.push(tab.run("host.measure({ hasDownload: true })"));
            bytes += through_service() - before;
        }
        let payload: f64 = mixed.iter().map(|it| it["payloadBytes"].as_f64().unwrap()).sum();
        let share = bytes as f64 / payload;
        eprintln!("{}, {place}: {share:.4} of the payload passes the service", browser.version());
        assert!(share < 0.05);
        for (key, reference) in
            [("roundTripMs", "roundTripMs"), ("megabits", "megabits"), ("download", "megabits")]
        {
            let (ours, theirs) = (median(&mixed, key), median(&pages, reference));
            eprintln!("  {key}: {} ÷ {} of two pages = {:.2}", ours.1, theirs.1, ours.0 / theirs.0);
        }
        tab.ask("close", ());
    }
}

/// One tab runs the nodes of all 15 pages. Each node has its own worker and its own connections.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, maturin"]
fn a_python_host_serves_fifteen_pages_at_thirty_hertz() {
    const PAGES: u32 = 15;
    const TIME: Duration = Duration::from_secs(10);
    let service = start();
    let [native, url] = new_urls();
    let host = start_responder(&service, 11, &native);
    let idle_kib = resident_kib(host.pid());
    let browser = Browser::start(service.net.host(10));
    let tab = browser.open(&format!("{SITE}/test/"));
    tab.run("window.players = []");
    for _ in 0..PAGES {
        tab.run(&format!("figures.connect({url:?}).then((it) => players.push(it))"));
    }
    tab.run("players.forEach((it) => it.play(30))");
    thread::sleep(TIME / 2);

    let count = || {
        ["sent", "answered"].map(|key| {
            tab.run(&format!("players.reduce((sum, it) => sum + it.{key}, 0)")).as_f64().unwrap()
        })
    };
    let (before, cpu_before) = (count(), cpu_time(host.pid()));
    thread::sleep(TIME);
    let (after, cpu) = (count(), cpu_time(host.pid()) - cpu_before);
    let [sent, answered] = [0, 1].map(|index| after[index] - before[index]);
    let hertz = answered / TIME.as_secs_f64() / f64::from(PAGES);
    let percent = 100.0 * cpu.div_duration_f64(TIME) / f64::from(PAGES);
    let kib = resident_kib(host.pid()).saturating_sub(idle_kib) / u64::from(PAGES);
    eprintln!("each page: {hertz:.1} answers a second, {percent:.2} % of a core, {kib} KiB");
    assert!(answered >= 0.95 * sent, "{answered} of {sent}");
    // On a busy machine, the browser sends less often.
    assert!(!checks_speed() || hertz >= 28.0);
    tab.expect("(await Promise.all(players.map((it) => it.isDirect()))).every(Boolean)");
}
