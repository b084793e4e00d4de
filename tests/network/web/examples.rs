//! The example pages: the shared editor, and the download from a Python device.

use std::fs;

use tempfile::NamedTempFile;

use super::{
    Desk,
    browser::{Browser, PACKAGE, SITE, Tab, build_package},
    new_urls,
};
use crate::{
    links::start_service,
    support::{
        net::Access,
        python::{PAGES, wheel_python},
    },
    terminal::Terminal,
};

fn expect_status(tab: &Tab<'_>, text: &str) {
    tab.expect(&format!("document.getElementById('status').textContent === '{text}'"));
}

fn value(element: &str) -> String {
    format!("document.querySelector('{element}').value")
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn the_editor_merges_edits_and_shows_a_late_joiner_the_text_and_the_cursors() {
    build_package();
    let desk = Desk::new("");
    let mut vite = desk.net.host(1).command("env");
    vite.args(["-C", PACKAGE, "node_modules/.bin/vite", "--host", "127.0.0.1"]);
    let vite = Terminal::start(vite);
    vite.expect("5173");
    let browser = Browser::start(desk.net.host(1));
    let open = |name| {
        let tab = browser.open(&format!("http://127.0.0.1:5173/examples/editor.html?name={name}"));
        expect_status(&tab, "Online");
        tab
    };
    let edit = |tab: &Tab<'_>, old: &str, new: &str| {
        let script = format!(
            "{{ const area = document.querySelector('textarea'), at = area.value.indexOf('{old}');
            area.setRangeText('{new}', at, at + '{old}'.length, 'end');
            area.dispatchEvent(new Event('input')); }}"
        );
        tab.tell("evaluate", script);
    };
    let expect =
        |tab: &Tab<'_>, element, text| tab.expect(&format!("{} === '{text}'", value(element)));

    let ada = open("ada");
    edit(&ada, "", "one two");
    let bob = open("bob");
    expect(&bob, "textarea", "one two");
    edit(&bob, "two", "second");
    edit(&ada, "one", "first");
    let cy = open("cy");
    for tab in [&ada, &bob, &cy] {
        expect(tab, "textarea", "first second");
        expect(tab, "output", "ada at 5, bob at 12, cy at 0");
    }
    ada.ask("close", ());
    edit(&cy, "first", "a");
    expect(&bob, "textarea", "a second");
    expect(&bob, "output", "bob at 8, cy at 1");
}

/// Requests the uptime, and returns the fraction of the file that arrives before the response.
const PROGRESS_DURING_COMMAND: &str = "new Promise((resolve) => {
    const [bar, output] = ['progress', 'output'].map((name) => document.querySelector(name));
    const before = bar.value;
    output.value = ''; // The same uptime again would be no mutation.
    new MutationObserver(() => resolve(bar.value - before)).observe(output, { childList: true });
    document.getElementById('uptime').click();
})";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, maturin"]
fn a_download_from_the_device_shows_progress_can_be_cancelled_and_delays_no_command() {
    const SIZE: usize = 2_000_000;
    build_package();
    wheel_python();
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, Vec::from_iter((0..SIZE).map(|index| (index % 251) as u8))).unwrap();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let [native, url] = new_urls();
    let mut device = hosted.net.host(10).command(wheel_python());
    device.args(["-IB", &format!("{PAGES}/examples/device.py"), &native]).arg(file.path());
    let device = Terminal::start(device);
    let browser = Browser::start(hosted.net.host(11));
    let tab = browser.open(&format!("{SITE}/examples/download.html?url={url}"));
    let click = |id| tab.run(&format!("document.getElementById('{id}').click()"));
    expect_status(&tab, "The device is online");

    click("get");
    tab.expect(&format!("{} > 0.05", value("progress")));
    let overtaking = tab.run(PROGRESS_DURING_COMMAND).as_f64().unwrap() * SIZE as f64;
    assert!(overtaking < 100_000.0, "{overtaking} bytes came before the answer");
    click("cancel");
    device.expect("cancelled");
    tab.run(PROGRESS_DURING_COMMAND);
    assert!(device.output().ends_with("cancelled\n"), "{}", device.output());

    click("get");
    expect_status(&tab, "Done");
    device.expect(&format!("has {SIZE} of {SIZE} bytes"));
    tab.expect(&format!(
        "fetch(document.querySelector('a').href).then((it) => it.bytes()).then((bytes) =>
            bytes.length === {SIZE} && bytes.every((byte, index) => byte === index % 251))"
    ));

    drop(file);
    click("get");
    tab.expect("document.getElementById('status').textContent.includes('No such file')");
}
