//! What the network sees of a link.

use std::{net::UdpSocket, time::Duration};

use super::{
    Sites, add_pairs, concurrently,
    node::{Pair, converse},
    start_service,
};
use crate::{
    hosted::Hosted,
    support::{
        eventually,
        net::Access::{Home, NoUdp, Symmetric},
    },
};

const WORD: &str = "confidential";

/// Shows that a capture would reveal plaintext.
fn assert_a_plain_datagram_is_readable(hosted: &Hosted, sites: Sites) {
    let [from, to] = sites.numbers;
    let capture = hosted.net.capture(from);
    let socket = hosted.net.host(from).within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    socket.send_to(WORD.as_bytes(), (hosted.net.ip(to), 9)).unwrap();
    eventually("the capture has it", || capture.contains(WORD).then_some(()));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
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
    assert_a_plain_datagram_is_readable(&hosted, sites[0]);
}
