//! Pages behind every kind of NAT.

use super::{
    browser::{Browser, SITE, build_package},
    new_urls,
};
use crate::{
    is_soak,
    links::{FIRST_SITE, KINDS, can_be_direct, node::Node, start_service},
    support::net::Access,
};

/// A page in each kind of network links with a page and a native node behind a home router, or in
/// the long form in each kind of network. Its path to the native node must be direct wherever two
/// native nodes or two pages would have a direct path.
#[test]
#[ignore = "needs root, nft, dnsmasq, chromium, npm, clang"]
fn a_page_links_with_a_page_and_a_native_node_over_every_kind_of_network() {
    build_package();
    let mut hosted = start_service(&[]);
    let site = |kind: usize, end: u8| FIRST_SITE + 2 * kind as u8 + end;
    for (kind, (access, _)) in KINDS.into_iter().enumerate() {
        (0..2).for_each(|end| hosted.add_client(site(kind, end), access));
    }
    let start = |site| Browser::start(hosted.net.host(site));
    let home = KINDS.iter().position(|(access, _)| *access == Access::Home).unwrap();
    let partners = if is_soak() { Vec::from_iter(0..KINDS.len()) } else { vec![home] };
    let browsers = Vec::from_iter(partners.iter().map(|it| start(site(*it, 1))));
    let test_page = format!("{SITE}/test/");
    let mut firsts = Vec::from_iter(browsers.iter().map(|it| it.open(&test_page)));
    let (mut pairs, mut with_node, mut with_page) = (0, 0, 0);
    for (kind, (access, name)) in KINDS.into_iter().enumerate() {
        let browser = start(site(kind, 0));
        let mut page = browser.open(&test_page);
        for (other, first) in partners.iter().zip(&mut firsts) {
            let [native, url] = new_urls();
            first.join(&*url);
            page.join(&*url);
            let mut node = Node::start(hosted.net.host(site(*other, 1)), &[&native]);
            node.wait_joined().unwrap();
            let line = page.say();
            first.hear(&line);
            assert!(node.hear(&line).is_some(), "{name} does not reach a native node");
            page.hear(&first.say());
            page.hear(&node.say(""));
            let is_direct = can_be_direct([access, KINDS[*other].0]);
            eprintln!("a page in {name} and a native node in {}", KINDS[*other].1);
            page.expect_path("head", if is_direct { "direct" } else { "relayed" });
            if [access, KINDS[*other].0] == [Access::Home; 2] {
                page.expect_path("tail", "direct");
            }
            if is_soak() {
                std::thread::sleep(std::time::Duration::from_secs(1));
                let path = page.run("node.paths().then((paths) => paths.get(node.host.id))");
                eprintln!("  and a page there: {path}");
                assert!(is_direct || path != "direct", "only the two pages have a direct path");
                with_page += usize::from(path == "direct");
            }
            with_node += usize::from(is_direct);
            pairs += 1;
            [&page, first].iter().for_each(|tab| _ = tab.run("node.leave()"));
        }
    }
    let version = browsers[0].version();
    eprintln!("{pairs} pairs of networks link, in {version}; {with_node} directly to the node");
    if is_soak() {
        eprintln!("in {with_page} of these, two pages have a direct path too");
    }
}
