//! What the network sees of a link.

use std::time::Duration;

use super::{
    Sites, add_pairs, concurrently,
    node::{Node, Pair, Route, converse, new_chain},
    start_service,
};
use crate::{
    hosted::Hosted,
    support::{
        eventually,
        net::Access::{Home, NoUdp, Symmetric},
    },
    terminal::Language,
};

const WORD: &str = "confidential";

/// Shows that a capture would reveal plaintext: `emnetchain.py` does not encrypt.
fn assert_unencrypted_link_is_readable(hosted: &Hosted, sites: Sites) {
    let (url, capture) = (new_chain(), hosted.net.capture(sites.numbers[0]));
    let mut node = Node::start(hosted.net.host(sites.numbers[0]), &[&url]);
    let python = hosted.chat(sites.numbers[1], Language::Python, &url, "python");
    assert_eq!(eventually("the link is up", || node.route()), Route::Unencrypted);
    python.expect(&node.say(WORD));
    assert!(capture.contains(WORD));
}

#[test]
#[ignore = "needs root, nft, dnsmasq, python3"]
fn a_capture_holds_no_plaintext() {
    let mut hosted = start_service(&[]);
    let sites = add_pairs(&mut hosted, &[[Home, Home], [Symmetric, Symmetric], [NoUdp, Home]]);
    concurrently(sites.clone(), Duration::ZERO, |sites| {
        let captures = sites.numbers.map(|site| hosted.net.capture(site));
        let mut pair = Pair::link(&hosted, sites);
        let text = WORD.repeat(80);
        (0..10).for_each(|_| _ = converse(&mut pair.nodes, &text));
        // The first line was sent before the link had its final route.
        let first_line = format!("{}: line", pair.nodes[1].name);
        for (capture, site) in captures.iter().zip(sites.numbers) {
            assert!(capture.bytes_to(site) >= 10 * text.len(), "the capture misses the link");
            assert!(!capture.contains(WORD) && !capture.contains(&first_line), "{sites:?}");
        }
    });
    assert_unencrypted_link_is_readable(&hosted, sites[0]);
}
