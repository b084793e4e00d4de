//! The round trips that a newcomer's link takes, until it has carried 20 kB in one direction and a
//! greeting in the other. They count from WELCOME, which takes two more, or three with a WebSocket.

use super::{
    testbed::{AccessLine, Testbed},
    *,
};
use crate::client::{Congestion, LinkPath};

/// The round trip between any two sites, in milliseconds.
const ROUND_TRIP: u64 = 200;

fn testbed(has_direct_path: bool, url: &str) -> Testbed {
    let mut area = Testbed::new(has_direct_path, url);
    area.internet.paths.delay = Some(ROUND_TRIP / 2);
    area
}

fn join(area: &mut Testbed, has_udp: bool) {
    area.join(AccessLine::new(ROUND_TRIP, has_udp), |settings| {
        settings.transport.congestion = Congestion::Bbr;
    });
}

/// Lets `join` add a member and a newcomer, and returns the round trips of their first exchange.
fn first_exchange(area: &mut Testbed, join: impl Fn(&mut Testbed)) -> f64 {
    join(area);
    area.pass(Duration::from_secs(3));
    join(area);
    area.broadcast(1, &[7; 20_000]);
    area.until(|area| area.nodes[1].status().id.is_some());
    let welcomed_at = area.now;
    area.pass(Duration::from_millis(1));
    area.give(0, reliable(Some(area.id(1)), b"hello".into(), area.now));
    area.until(|area| area.heard(0) == [[7; 20_000]]);
    area.until(|area| area.heard(1) == [b"hello"]);
    (area.now - welcomed_at).as_millis() as f64 / ROUND_TRIP as f64
}

#[test]
fn a_direct_link_carries_the_first_exchange_in_four_round_trips() {
    let mut area = testbed(true, "emnet://a.test");
    let trips = first_exchange(&mut area, |area| join(area, true));
    assert!(trips <= 4.0, "{trips}");
    area.pass(Duration::from_secs(5));
    assert_eq!((area.path(), area.internet.relay_channels()), (Some(LinkPath::Direct), 0));
}

#[test]
fn a_relayed_link_carries_the_first_exchange_in_under_eight_round_trips() {
    for has_udp in [true, false] {
        let mut area = testbed(false, "emnet://a.test");
        let trips = first_exchange(&mut area, |area| join(area, has_udp));
        assert!(trips < 8.0, "{trips}, UDP {has_udp}");
        assert_eq!((area.path(), area.internet.relay_channels()), (Some(LinkPath::Relayed), 2));
    }
}

/// Ends that ask two instances get separate grants. These also lack the fields that save round
/// trips, like those of an external relay.
#[test]
fn a_link_with_two_relays_settles_on_one_and_becomes_dormant() {
    let mut area = testbed(false, "emnet://a.test");
    area.middlebox = Box::new(|_, _, action| {
        if let Action::Write { request, .. } = action {
            *request = request.replace(",\"shared\":true", "");
        }
        true
    });
    first_exchange(&mut area, |area| join(area, true));
    area.pass(Duration::from_secs(6));
    assert_eq!(area.internet.relay_channels(), 4);
    assert!(area.nodes.iter().all(|node| node.links.is_dormant()));
}

/// Returns a network for pages without WebRTC, as in Node.js. Here the handshake of TLS takes the
/// two round trips of a WebSocket's.
#[cfg(feature = "webrtc")]
fn without_pipes() -> Testbed {
    let mut area = testbed(false, "emnets://a.test");
    area.middlebox = Box::new(|_, _, action| !matches!(action, Action::Pipe(..)));
    area
}

#[test]
#[cfg(feature = "webrtc")]
fn a_link_over_websockets_carries_the_first_exchange_in_under_eight_round_trips() {
    let mut area = without_pipes();
    let trips = first_exchange(&mut area, |area| {
        area.join_page_with(AccessLine::new(ROUND_TRIP, false), |settings| {
            settings.transport.congestion = Congestion::Bbr;
        });
    });
    assert!(trips < 8.0, "{trips}");
    assert_eq!(area.internet.relay_channels(), 2);
}

#[test]
#[cfg(feature = "webrtc")]
fn a_page_closes_its_early_websocket_if_the_relay_is_off() {
    let mut area = without_pipes();
    area.internet.service = Instance::without_relay();
    (0..2).for_each(|_| area.join_page(AccessLine::new(ROUND_TRIP, false)));
    area.until(|area| area.internet.relay_channels() == 2);
    let time = area.until(|area| area.internet.relay_channels() == 0);
    assert!(time <= Duration::from_millis(2 * ROUND_TRIP), "{time:?}");
}

/// The newcomer begins its handshake on the path by which the neighbour's checks arrive.
#[test]
fn a_direct_path_that_works_in_one_direction_only_gives_way_to_the_relay() {
    let mut area = testbed(true, "emnet://a.test");
    area.filter(|_, packet| packet.from != testbed::tail(1));
    let trips = first_exchange(&mut area, |area| join(area, true));
    assert!(trips <= 10.0, "{trips}");
    assert_eq!((area.path(), area.links_lost), (Some(LinkPath::Relayed), 0));
}
