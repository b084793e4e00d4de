//! The direct path between a page and a native node.

use std::{thread, time::Duration};

use super::{
    browser::{Browser, SITE, Tab, build_package},
    new_urls,
};
use crate::{
    hosted::Hosted,
    links::{
        node::{Node, Route},
        poll, start_service,
    },
    support::{eventually_eq, net::Access},
};

/// A page and a native node in a chain of their own.
struct MixedPair<'a> {
    page: Tab<'a>,
    node: Node,
    url: String,
}

impl<'a> MixedPair<'a> {
    /// Joins in either order, which decides the ends' roles in DTLS and QUIC.
    fn link(hosted: &Hosted, browser: &'a Browser, site: u8, is_page_first: bool) -> Self {
        let [native, url] = new_urls();
        let first = is_page_first.then(|| browser.join(&*url));
        let mut node = Node::start(hosted.net.host(site), &[&native]);
        node.wait_joined().unwrap();
        let page = first.unwrap_or_else(|| browser.join(&*url));
        let mut pair = Self { page, node, url };
        pair.expect(Route::Direct);
        pair
    }

    /// Waits until both ends report this route.
    #[track_caller]
    fn expect(&mut self, route: Route) {
        let path = format!("{route:?}").to_lowercase();
        self.page.expect(&format!("[...(await node.linkStats()).values()][0]?.path === {path:?}"));
        assert!(poll(|| self.node.route().filter(|it| *it == route)).is_some(), "not {route:?}");
    }

    /// Has both ends send four lines a second, and checks that all arrive.
    #[track_caller]
    fn talk(&mut self, seconds: u32) {
        let lines = Vec::from_iter((0..4 * seconds).map(|_| {
            thread::sleep(Duration::from_millis(250));
            // The node's lines fill several packets.
            [self.page.say(), self.node.say(&"x".repeat(4000))]
        }));
        for [from_page, from_node] in lines {
            assert!(self.node.hear(&from_page).is_some(), "the node misses {from_page}");
            self.page.hear(&from_node);
        }
        assert_eq!(self.page.count("missed"), 0);
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_and_a_node_on_one_lan_link_directly_and_talk_while_the_internet_is_down() {
    build_package();
    let mut hosted = start_service(&[]);
    hosted.add_client(10, Access::Home);
    hosted.net.add_to_lan(10, 12);
    let browser = Browser::start(hosted.net.host(10));
    // The two links also show that one browser accepts two nodes' certificates at once.
    let mut pairs = [true, false].map(|is_first| MixedPair::link(&hosted, &browser, 12, is_first));
    let shown = || hosted.metric(1, "links_by_path{path=\"direct\"}");
    eventually_eq("the status page has both paths", shown, 2.0);
    hosted.net.unplug(10);
    pairs.iter_mut().for_each(|pair| pair.talk(5));
    pairs.iter_mut().for_each(|pair| pair.expect(Route::Direct));
}

/// No member can learn its public address. The first and third members use a member link.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn pages_and_a_node_link_directly_on_a_lan_whose_router_blocks_udp() {
    build_package();
    let mut hosted = start_service(&[]);
    hosted.add_client(10, Access::NoUdp);
    hosted.net.add_to_lan(10, 12);
    let browsers = [10, 12].map(|site| Browser::start(hosted.net.host(site)));
    let [native, url] = new_urls();
    let mut node = Node::start(hosted.net.host(12), &[&native]);
    node.wait_joined().unwrap();
    let [second, third] = [1, 0].map(|index| browsers[index].join(&*url));
    assert!(node.hear(&third.say()).is_some());
    for page in [&second, &third] {
        page.expect("[...(await node.paths()).values()].join() === 'direct,direct'");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_remote_page_that_claims_the_nodes_public_address_learns_no_private_address() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    let browser = Browser::start(hosted.net.host(10));
    let mut page = browser.open(&format!("{SITE}/test/"));
    page.run(&format!("addCandidate('{}')", hosted.net.ip(11)));
    let ([native, url], capture) = (new_urls(), hosted.net.capture(10));
    let mut node = Node::start(hosted.net.host(11), &[&native]);
    node.wait_joined().unwrap();
    page.join(&*url);
    let mut pair = MixedPair { page, node, url };
    pair.expect(Route::Direct);
    pair.talk(1);
    assert!(capture.contains("fingerprint"), "the capture misses the node's description");
    assert!(!capture.contains("192.168."));
}

/// The page is the DTLS client. Firefox's first ClientHello is lost, and resent in smaller pieces.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_that_joins_second_links_directly_on_a_path_that_drops_large_packets() {
    build_package();
    let mut hosted = start_service(&[]);
    [10, 11].into_iter().for_each(|site| hosted.add_client(site, Access::Home));
    hosted.net.lose_large(1420, 10, 11);
    let browser = Browser::start(hosted.net.host(10));
    MixedPair::link(&hosted, &browser, 11, false).talk(1);
}

#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn nothing_is_lost_when_the_direct_path_fails_the_node_moves_or_the_page_freezes_or_reloads() {
    build_package();
    let mut hosted = start_service(&[]);
    for site in [10, 11] {
        hosted.add_client(site, Access::Home);
        hosted.net.limit_mtu(site, 1280);
    }
    let browser = Browser::start(hosted.net.host(10));
    let mut pair = MixedPair::link(&hosted, &browser, 11, true);
    pair.talk(1);

    hosted.net.separate(10, &[11]);
    pair.talk(1);
    pair.expect(Route::Relayed);
    [10, 11].into_iter().for_each(|site| hosted.net.heal(site));
    pair.talk(1);
    pair.expect(Route::Direct);

    hosted.net.renumber(11, 77);
    pair.talk(1);
    pair.expect(Route::Direct);

    // Freeze the page for 6 s, which is long enough for the node to drop the link.
    pair.page.ask("freeze", true);
    let lines = Vec::from_iter((0..24).map(|_| {
        thread::sleep(Duration::from_millis(250));
        pair.node.say(&"x".repeat(4000))
    }));
    pair.page.ask("freeze", false);
    lines.iter().for_each(|line| pair.page.hear(line));
    pair.talk(1);
    pair.expect(Route::Direct);

    let id = pair.page.run("node.id");
    pair.page.ask("reload", ());
    assert_eq!(pair.page.join(&*pair.url), id);
    pair.expect(Route::Direct);
    pair.talk(1);
}
