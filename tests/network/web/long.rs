//! The optimised wheel sends a page so much data that the 32-bit counters of SCTP overflow.

use std::{path::Path, process::Command, thread, time::Duration};

use super::{
    browser::{Browser, SITE, build_package},
    new_urls,
};
use crate::{
    links::start_service,
    support::{
        net::Access,
        python::{PAGES, run_build_command},
    },
    terminal::Terminal,
};

const MIB: u64 = 4608;

const SENDER: &str = "
import sys, emnetchain
url, page, mib = sys.argv[1:]
with emnetchain.BlockingNode(url) as node:
    print('ready', flush=True)
    sys.stdin.readline()
    for _ in range(int(mib)):
        node.send_to(page, bytes(1 << 20))
    node.flush_to(page)
    print('sent', flush=True)
    sys.stdin.read()";

const RECEIVER: &str = "async (url) => {
    Object.assign(window, { node: await join(url), mib: 0, gaps: 0 });
    void (async () => {
        for await (const event of node) {
            if (event.type === 'message') mib += event.bytes.length / 2 ** 20;
            if (event.type === 'gap') gaps += 1;
        }
    })();
    return node.id;
}";

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, maturin"]
fn a_node_sends_a_page_more_than_4_gib_after_a_brief_partition() {
    build_package();
    let python =
        run_build_command(Command::new(Path::new(PAGES).join("native/build")).arg("release"));
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let (browser, [native, url]) = (Browser::start(hosted.net.host(10)), new_urls());
    let page = browser.open(&format!("{SITE}/test/"));
    let id = page.run(&format!("({RECEIVER})({url:?})"));
    let mut command = hosted.net.host(11).command(python);
    command.args(["-Ic", SENDER, &native, id.as_str().unwrap(), &MIB.to_string()]);
    let sender = Terminal::start(command);
    let is_direct = "[...(await node.linkStats()).values()][0]?.path === 'direct'";
    page.expect(is_direct);
    sender.type_line("");

    // Each message has its own timeout, so that a stall fails soon but a slow machine passes.
    let expect_message = |mib| page.expect(&format!("mib >= {mib}"));
    (1..=16).for_each(expect_message);
    hosted.net.separate(10, &[11]);
    thread::sleep(Duration::from_millis(500));
    [10, 11].into_iter().for_each(|site| hosted.net.heal(site));
    (17..=MIB).for_each(expect_message);
    sender.expect("sent");
    page.expect(is_direct);
    assert_eq!((page.run("mib"), page.run("gaps")), (MIB.into(), 0.into()));
    sender.succeed();
}
