//! Links between a page and a native node, which are both behind firewalls. Each test runs with the
//! page in both roles.

use super::{
    histories::internet::public_address,
    member_links::{SECOND, line, network},
    testbed::{Testbed, head},
    *,
};
use crate::client::LinkPath::{Direct, Relayed};

/// Returns two nodes, of which one is a page, before they have linked.
fn pair(page: usize, has_direct_path: bool) -> Testbed {
    let mut area = network();
    area.internet.paths.are_all_blocked = !has_direct_path;
    for node in 0..2 {
        if node == page { area.join_page(line()) } else { area.join(line(), |_| {}) }
    }
    area
}

fn direct(page: usize) -> Testbed {
    let mut area = pair(page, true);
    area.until(|area| area.path() == Some(Direct));
    area
}

/// Numbered broadcasts of both nodes.
#[derive(Default)]
struct Talk {
    sent: [u32; 2],
}

impl Talk {
    /// Has each node that runs send ten messages a second, each of three packets.
    fn go_on(&mut self, area: &mut Testbed, seconds: u32) {
        for _ in 0..10 * seconds {
            for node in Vec::from_iter((0..2).filter(|it| !area.stopped.contains(it))) {
                let mut bytes = self.sent[node].to_be_bytes().to_vec();
                bytes.resize(3000, 0);
                self.sent[node] += 1;
                area.give(node, reliable(None, bytes, area.now));
            }
            area.pass(SECOND / 10);
        }
    }

    #[track_caller]
    fn assert_nothing_is_lost(&self, area: &mut Testbed) {
        area.pass(SECOND);
        let mut heard = [Vec::new(), Vec::new()];
        for (_, node, event) in &area.events {
            assert!(!matches!(event, NodeEvent::Gap { .. }), "node {node}: {event:?}");
            if let NodeEvent::Message { bytes, .. } = event {
                heard[1 - node].push(u32::from_be_bytes(*bytes.first_chunk().unwrap()));
            }
        }
        assert_eq!(heard, self.sent.map(|count| Vec::from_iter(0..count)));
    }
}

#[test]
fn a_page_and_a_native_node_link_directly_and_release_the_relay() {
    for page in 0..2 {
        let mut area = pair(page, true);
        let time = area.until(|area| area.path() == Some(Direct));
        assert!(time < SECOND, "{time:?}");
        assert_eq!(area.internet.early_arrivals, 0, "a check has reached a closed NAT");
        let mut talk = Talk::default();
        talk.go_on(&mut area, 5);
        talk.assert_nothing_is_lost(&mut area);
        assert_eq!((area.path(), area.links_lost), (Some(Direct), 0));
        assert_eq!((area.internet.relay_channels(), area.browsers[&page].opened), (0, 1));
    }
}

#[test]
#[ignore = "slow"]
fn they_link_without_a_relay_and_talk_without_the_service() {
    for page in 0..2 {
        let mut area = network();
        area.ignored = Some("RELAY");
        for node in 0..2 {
            if node == page { area.join_page(line()) } else { area.join(line(), |_| {}) }
        }
        assert!(area.until(|area| area.path() == Some(Direct)) < SECOND);
        area.pass(SECOND);
        area.internet.kill_service(area.internet.now + 60_000);
        let mut talk = Talk::default();
        talk.go_on(&mut area, 10);
        talk.assert_nothing_is_lost(&mut area);
    }
}

#[test]
#[ignore = "slow"]
fn a_pipe_that_fails_early_gives_way_to_the_standby_relay() {
    for page in 0..2 {
        let mut area = direct(page);
        let mut talk = Talk::default();
        talk.go_on(&mut area, 1);
        area.internet.paths.are_all_blocked = true;
        talk.go_on(&mut area, 3);
        assert_eq!(area.path(), Some(Relayed));
        area.internet.paths.are_all_blocked = false;
        talk.go_on(&mut area, 10);
        talk.assert_nothing_is_lost(&mut area);
        assert_eq!((area.path(), area.links_lost), (Some(Direct), 0));
    }
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_when_a_settled_pipe_fails_and_returns() {
    for page in 0..2 {
        let mut area = direct(page);
        let mut talk = Talk::default();
        talk.go_on(&mut area, 4);
        area.internet.paths.are_all_blocked = true;
        talk.go_on(&mut area, 6);
        assert_eq!(area.path(), Some(Relayed));
        area.internet.paths.are_all_blocked = false;
        talk.go_on(&mut area, 8);
        talk.assert_nothing_is_lost(&mut area);
        assert_eq!(area.path(), Some(Direct));
    }
}

#[test]
#[ignore = "slow"]
fn a_panic_in_a_pipe_loses_nothing_and_the_link_becomes_direct_again() {
    for (page, seconds) in [(0, 1), (0, 6), (1, 1), (1, 6)] {
        let mut area = direct(page);
        let mut talk = Talk::default();
        talk.go_on(&mut area, seconds);
        crate::client::webrtc::tests::PANICS_NEXT.set(true);
        talk.go_on(&mut area, 15);
        talk.assert_nothing_is_lost(&mut area);
        assert_eq!(area.path(), Some(Direct));
        assert!(area.browsers[&page].opened > 1);
    }
}

#[test]
fn a_later_round_has_a_new_pipe() {
    for page in 0..2 {
        let mut area = pair(page, false);
        area.pass(10 * SECOND);
        assert_eq!(area.path(), Some(Relayed));
        area.internet.paths.are_all_blocked = false;
        area.until(|area| area.path() == Some(Direct));
        assert_eq!((area.links_lost, area.browsers[&page].opened), (0, 2));
    }
}

#[test]
#[ignore = "slow"]
fn nothing_is_lost_when_either_end_changes_its_address() {
    for (page, mover) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        let mut area = direct(page);
        let mut talk = Talk::default();
        talk.go_on(&mut area, 4);
        area.internet.change_address(mover, 'x');
        if mover == page {
            area.move_browser(page, public_address('x', page, Part::Head));
        }
        talk.go_on(&mut area, 12);
        area.until(|area| area.path() == Some(Direct));
        talk.assert_nothing_is_lost(&mut area);
    }
}

#[test]
fn a_reloaded_page_links_directly_again() {
    for page in 0..2 {
        let mut area = direct(page);
        area.pass(5 * SECOND);
        area.reload(page);
        let time = area.until(|area| area.path() == Some(Direct));
        assert!(time < 4 * SECOND, "{time:?}");
        let mut talk = Talk::default();
        talk.go_on(&mut area, 1);
        talk.assert_nothing_is_lost(&mut area);
    }
}

#[test]
fn a_frozen_page_is_noticed_although_its_browser_answers_checks() {
    for page in 0..2 {
        let mut area = direct(page);
        area.pass(5 * SECOND);
        area.stopped.push(page);
        let time = area.until(|area| area.links_lost > 0);
        assert!(time < 3 * SECOND, "{time:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_page_has_a_direct_member_link_whichever_end_wants_it() {
    for (page, wanting) in [(0, 0), (0, 2), (2, 0), (2, 2)] {
        let mut area = network();
        area.ignored = Some("PEERS");
        for node in 0..3 {
            if node == page {
                area.join_page(line())
            } else {
                area.join(line(), |_| {})
            }
            area.pass(SECOND);
        }
        area.want(wanting, 2 - wanting);
        let time = area.until(|area| area.path_between(0, 2) == Some(Direct));
        assert!(time < SECOND, "{time:?}");
        // The link becomes idle, and its NAT mappings must last.
        area.pass(50 * SECOND);
        assert_eq!(area.path_between(0, 2), Some(Direct));
    }
}

#[test]
fn only_a_source_that_has_authenticated_can_start_a_handshake() {
    use crate::client::webrtc::{DtlsIdentity, tests::BrowserChannel};
    // The native node is the DTLS server, and has the page's description, but no check arrives.
    let mut area = pair(0, false);
    area.until(|area| area.path() == Some(Relayed));
    let identity = DtlsIdentity::generate().unwrap();
    let hello = BrowserChannel::new(&identity, "", true, area.now).poll(area.now).remove(0);
    let stranger = "198.51.100.7:9".parse().unwrap();
    for (from, socket) in [head(0), stranger].into_iter().flat_map(|it| Part::BOTH.map(|p| (it, p)))
    {
        area.pass(SECOND / 2);
        let input = Input::Datagram { socket, from, bytes: &hello };
        let actions = area.nodes[1].handle_input(input, area.now);
        let is_dtls = |it: &Action| matches!(it, Action::Transmit { bytes, .. } if bytes[0] == 22);
        assert!(!actions.iter().any(is_dtls), "{from}");
    }
}
