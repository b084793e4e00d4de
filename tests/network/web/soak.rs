//! Three pages, a Rust and a Python node broadcast while tabs are closed, reloaded and frozen, and
//! each instance is killed in turn.

use std::{
    thread,
    time::{Duration, Instant},
};

use emnetchain::clock;

use super::{
    browser::{Browser, Tab, build_package},
    new_urls,
};
use crate::{
    hosted::INSTANCES,
    is_soak,
    links::{FIRST_SITE, node::Node, start_service},
    lives::{Life, check_lives},
    support::{net::Access, python::wheel_python},
};

/// Every member that can sends one line in each.
const TICK: Duration = Duration::from_millis(100);

/// Each period has one fault of a page, and one of an instance.
const PERIOD_TICKS: u32 = 200;
const FAULT_TICK: u32 = 10;
const THAW_TICK: u32 = FAULT_TICK + 120;
const KILL_TICK: u32 = 90;
const RESTART_TICK: u32 = KILL_TICK + 30;

struct Page<'a> {
    tab: Tab<'a>,
    sent: Vec<(Instant, String)>,
    is_frozen: bool,
}

impl Page<'_> {
    fn end(&mut self, ended_at: Option<Instant>) -> Life {
        let (name, sent) = (self.tab.name.clone(), std::mem::take(&mut self.sent));
        Life { events: self.tab.events_of(&name), name, sent, ended_at }
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang, python3, maturin"]
fn survivors_lose_no_message_and_agree_on_the_host() {
    build_package();
    wheel_python();
    let mut hosted = start_service(&[]);
    let kinds = [Access::Home, Access::Home, Access::Symmetric, Access::OpenWrt, Access::NoUdp];
    (FIRST_SITE..).zip(kinds).for_each(|(site, access)| hosted.add_client(site, access));
    let [native, url] = new_urls();
    let browsers = [0, 1, 2].map(|slot| Browser::start(hosted.net.host(FIRST_SITE + slot)));
    let open =
        |slot: usize| Page { tab: browsers[slot].join(&*url), sent: vec![], is_frozen: false };
    let mut pages = [0, 1, 2].map(open);
    let rust = Node::start(hosted.net.host(FIRST_SITE + 3), &[&native, "--members"]);
    let python = Node::start_python(hosted.net.host(FIRST_SITE + 4), &native, &[]);
    let mut nodes = [rust, python].map(|node| (node, Vec::new()));
    nodes.iter_mut().for_each(|(node, _)| _ = node.wait_joined().expect("it joins"));

    let (mut lives, periods) = (Vec::new(), if is_soak() { 9 } else { 3 });
    for (period, tick) in (0..periods).flat_map(|it| (0..PERIOD_TICKS).map(move |tick| (it, tick)))
    {
        thread::sleep(TICK);
        for page in pages.iter_mut().filter(|page| !page.is_frozen) {
            page.sent.push((clock::now(), page.tab.say()));
        }
        nodes.iter_mut().for_each(|(node, sent)| sent.push((clock::now(), node.say(""))));
        // In the long form, each page meets each fault.
        let (slot, now) = ((period + period / 3) % 3, Some(clock::now()));
        let (page, instance) = (&mut pages[slot], INSTANCES[period % 3]);
        match (period % 3, tick) {
            (0, FAULT_TICK | THAW_TICK) => {
                page.is_frozen = !page.is_frozen;
                page.tab.ask("freeze", page.is_frozen);
            }
            (1, FAULT_TICK) => {
                let id = page.tab.run("node.id");
                page.tab.ask("reload", ());
                lives.push(page.end(now));
                assert_eq!(page.tab.join(&*url), id);
            }
            (2, FAULT_TICK) => {
                page.tab.ask("close", ());
                lives.push(page.end(now));
                *page = open(slot);
            }
            (_, KILL_TICK) => hosted.kill(instance),
            (_, RESTART_TICK) => hosted.start(instance),
            _ => {}
        }
    }
    let sent = pages.iter().map(|page| &page.sent).chain(nodes.iter().map(|(_, sent)| sent));
    for line in Vec::from_iter(sent.map(|sent| sent.last().unwrap().1.clone())) {
        let others = pages.iter().filter(|page| !line.starts_with(&page.tab.name));
        others.for_each(|page| page.tab.hear(&line));
        let others = nodes.iter_mut().filter(|(node, _)| !line.starts_with(&node.name));
        others.for_each(|(node, _)| _ = node.hear(&line).expect("the chain is whole in the end"));
    }
    lives.extend(pages.iter_mut().map(|page| page.end(None)));
    lives.extend(nodes.map(|(node, sent)| node.into_life(sent, None)));
    check_lives(&lives, 10 * periods * PERIOD_TICKS as usize);
}
