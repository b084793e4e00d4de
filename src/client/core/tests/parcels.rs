//! The first messages of a newcomer and for it, which travel through the service in parcels.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{
    member_links::SECOND,
    testbed::{AccessLine, Testbed},
    *,
};
use crate::{client::DeliveryError, wire::v2::ServerMessage};

const TRIP: Duration = Duration::from_millis(200);
const HELLO: &str = "nobody else may read this";
const GREETING: &str = "nor may anybody read this";
const PARCEL: &str = "\"PARCEL\"";

/// A room of watching members. Any two machines are a round trip apart, and so is the service.
struct Room {
    area: Testbed,
    line: AccessLine,
    has_direct_links: bool,
    /// When the last newcomer started.
    began: Instant,
}

impl Room {
    fn new(has_direct_path: bool, line: AccessLine) -> Self {
        let mut area = Testbed::new(has_direct_path, "emnet://a.test");
        area.internet.paths.delay = Some(line.round_trip.as_millis() as u64 / 2);
        Self { began: area.now, area, line, has_direct_links: true }
    }

    fn of(size: usize) -> Self {
        Self::new(true, AccessLine::new(200, true)).with(size)
    }

    fn with(mut self, size: usize) -> Self {
        for _ in 0..size {
            self.start();
            self.area.pass(SECOND);
        }
        self.area.pass(if size > 1 { 7 * SECOND } else { 2 * SECOND });
        self
    }

    /// Starts a newcomer, and returns its node.
    fn start(&mut self) -> usize {
        self.area.events.clear();
        self.began = self.area.now;
        self.area.start_node(self.line.clone(), |settings| {
            settings.join.watches_members = true;
            settings.join.has_direct_links = self.has_direct_links;
        });
        self.area.nodes.len() - 1
    }

    fn send(&mut self, node: usize, to: Option<MemberId>, text: &str) {
        self.area.give(node, reliable(to, text.into(), self.area.now));
    }

    /// Waits until a node has the newcomer's `Joined`, and returns the newcomer's id.
    fn until_joined(&mut self, node: usize) -> MemberId {
        let joined = |area: &Testbed| {
            area.events.iter().filter(|it| it.1 == node).find_map(|(.., event)| {
                let NodeEvent::Joined(member) = event else { return None };
                Some(member.id)
            })
        };
        self.area.until(|area| joined(area).is_some());
        joined(&self.area).unwrap()
    }

    /// Starts a newcomer that broadcasts at once, and is greeted by the oldest member.
    fn begin_exchange(&mut self) -> usize {
        let newcomer = self.start();
        self.send(newcomer, None, HELLO);
        let id = self.until_joined(0);
        self.send(0, Some(id), GREETING);
        newcomer
    }

    /// Returns after how many round trips the broadcast and the greeting have arrived.
    fn exchange(&mut self) -> [f64; 2] {
        let newcomer = self.begin_exchange();
        let trips = [self.trips_until(0, HELLO), self.trips_until(newcomer, GREETING)];
        self.settle();
        assert_eq!(self.read(newcomer), [GREETING]);
        assert!((0..newcomer).all(|node| self.read(node) == [HELLO]));
        trips
    }

    /// Returns after how many round trips since the newcomer's start a node has a message.
    fn trips_until(&mut self, node: usize, text: &str) -> f64 {
        let arrival = |area: &Testbed| {
            let is_it = |it: &NodeEvent| {
                matches!(it, NodeEvent::Message { bytes, key: Some(_), .. }
                    if bytes == text.as_bytes())
            };
            area.events.iter().find(|it| it.1 == node && is_it(&it.2)).map(|it| it.0)
        };
        self.area.until(|area| arrival(area).is_some());
        (arrival(&self.area).unwrap() - self.began).div_duration_f64(self.line.round_trip)
    }

    /// Waits until the links have carried everything too, and checks that every flush succeeds.
    #[track_caller]
    fn settle(&mut self) {
        self.area.pass(8 * SECOND);
        for node in &mut self.area.nodes {
            assert!(node.try_flush_end_to_end(node.end_to_end_mark()));
            assert_eq!(node.take_losses(), LossTally::default());
        }
    }

    /// Returns a node's messages and gaps since the newcomer's start.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other events are no messages")]
    fn read(&self, node: usize) -> Vec<&str> {
        let own = self.area.events.iter().filter(|it| it.1 == node);
        let texts = own.filter_map(|(.., event)| match event {
            NodeEvent::Message { bytes, .. } => str::from_utf8(bytes).ok(),
            NodeEvent::Gap { .. } => Some("a gap"),
            _ => None,
        });
        texts.collect()
    }

    /// Returns the senders and the bytes of the parcels since the newcomer's start.
    fn parcels(&self) -> Vec<(usize, Vec<u8>)> {
        let sent = self.area.member_requests("PARCEL", self.began).into_iter();
        let decode = |it: &Object| BASE64_URL_SAFE_NO_PAD.decode(it.text("data").unwrap());
        sent.map(|(_, node, request)| (node, decode(&request).unwrap())).collect()
    }

    fn senders(&self) -> Vec<usize> {
        self.parcels().into_iter().map(|it| it.0).collect()
    }

    /// Delivers a parcel as the service would.
    fn hand_over(&mut self, node: usize, sealed: &[u8]) {
        let (from, data) = (self.area.id(0), &BASE64_URL_SAFE_NO_PAD.encode(sealed));
        let line = ServerMessage::Parcel { node: from, data }.encode();
        let connection = self.area.nodes[node].service.connection().unwrap();
        self.area.give(node, received((node, connection), &line).1);
    }

    /// Returns the newcomer, which gets no link, and the greeting's parcel, which it lacks.
    fn with_undelivered_greeting(&mut self) -> (usize, Vec<u8>) {
        self.area.ignored = Some(PARCEL);
        self.area.middlebox = Box::new(|_, _, action| {
            let Action::Write { request, .. } = action else { return true };
            !request.contains("\"SIGNAL\"")
        });
        let newcomer = self.start();
        let id = self.until_joined(0);
        self.send(0, Some(id), GREETING);
        self.area.pass(TRIP + TRIP / 10);
        (newcomer, self.parcels().pop().unwrap().1)
    }
}

#[track_caller]
fn assert_within(trips: [f64; 2], bounds: [f64; 2]) {
    assert!(trips.iter().zip(bounds).all(|(trips, bound)| *trips <= bound + 0.1), "{trips:?}");
}

#[test]
fn the_first_exchange_takes_three_round_trips_on_a_direct_or_a_relayed_path() {
    for (has_direct_path, millis) in [(true, 200), (false, 200), (true, 40), (false, 600)] {
        let mut room = Room::new(has_direct_path, AccessLine::new(millis, true)).with(1);
        let newcomer = room.begin_exchange();
        assert_within([room.trips_until(0, HELLO), room.trips_until(newcomer, GREETING)], [3.0; 2]);
        assert_eq!(room.parcels().len(), 2);
    }
}

#[test]
fn without_udp_only_a_short_wait_for_stun_is_added() {
    for (millis, bound) in [(200, 3.25), (40, 3.65)] {
        let mut room = Room::new(false, AccessLine::new(millis, false)).with(1);
        assert_within(room.exchange(), [bound; 2]);
    }
}

#[test]
#[ignore = "slow"]
fn in_a_room_of_eight_the_neighbour_passes_the_broadcast_on_and_nothing_older_arrives() {
    let mut room = Room::of(7);
    room.send(0, None, "earlier");
    room.area.pass(4 * SECOND);
    assert_within(room.exchange(), [3.5, 3.0]);
    assert_eq!(room.parcels().len(), 2);
}

#[test]
fn a_host_may_greet_by_a_broadcast_but_the_other_members_copy_none() {
    let mut room = Room::of(3);
    room.send(0, None, "earlier");
    room.area.pass(SECOND / 2);
    let newcomer = room.start();
    room.until_joined(0);
    room.until_joined(1);
    room.send(0, None, GREETING);
    room.send(1, None, "later");
    assert_within([room.trips_until(newcomer, GREETING), 0.0], [3.0; 2]);
    room.settle();
    assert_eq!((room.read(newcomer), room.senders()), (vec![GREETING, "later"], vec![0]));
}

#[test]
fn a_greeting_follows_the_broadcasts_since_the_newcomers_start() {
    let mut room = Room::of(2);
    room.send(0, None, "earlier");
    room.area.pass(2 * SECOND);
    let newcomer = room.start();
    room.area.pass(TRIP);
    room.send(0, None, "owed");
    let id = room.until_joined(0);
    room.send(0, Some(id), GREETING);
    assert_within([room.trips_until(newcomer, GREETING), 0.0], [3.0; 2]);
    room.settle();
    assert_eq!(room.read(newcomer), ["owed", GREETING]);
}

#[test]
fn members_that_keep_their_addresses_private_get_parcels_too() {
    let mut room = Room::new(true, AccessLine::new(200, true));
    room.has_direct_links = false;
    assert_within(room.with(3).exchange(), [4.0, 3.0]);
}

#[test]
fn no_parcel_is_sent_without_a_small_message_or_once_the_link_is_up() {
    let mut room = Room::of(1);
    let newcomer = room.start();
    room.settle();
    room.send(0, None, GREETING);
    room.send(newcomer, Some(room.area.id(0)), HELLO);
    room.settle();
    assert_eq!(room.parcels().len(), 0);

    let newcomer = room.start();
    room.send(newcomer, None, &"x".repeat(20_000));
    room.send(newcomer, None, HELLO);
    room.settle();
    assert_eq!((room.parcels().len(), room.read(0).len()), (0, 2));
}

#[test]
fn messages_of_1700_bytes_fit() {
    let mut room = Room::of(1);
    let (newcomer, text) = (room.start(), "x".repeat(1700));
    room.send(newcomer, None, &text);
    let id = room.until_joined(0);
    room.send(0, Some(id), &text);
    assert_within([room.trips_until(0, &text), room.trips_until(newcomer, &text)], [3.0; 2]);
}

#[test]
fn a_stream_costs_four_parcels_from_a_newcomer_and_none_from_a_member() {
    let mut room = Room::of(2);
    let numbers = Vec::from_iter((0..90).map(|number| number.to_string()));
    for (step, number) in numbers.iter().enumerate() {
        if step == 30 {
            room.start();
        }
        (0..room.area.nodes.len()).for_each(|node| room.send(node, None, number));
        room.area.pass(SECOND / 30);
    }
    room.settle();
    assert_eq!(room.senders(), [2; 4]);
    assert_eq!(room.read(0).iter().filter(|it| **it == "30" || **it == "89").count(), 4);
}

#[test]
fn lost_parcels_cost_only_time_and_an_instance_or_a_node_without_them_is_as_fast_as_that() {
    let mut room = Room::of(1);
    room.area.ignored = Some(PARCEL);
    let by_link = room.exchange();
    assert!(by_link.iter().all(|trips| *trips > 4.0), "{by_link:?}");
    // The service treats a node that does not ask for parcels as an earlier instance would.
    for (old, senders) in [(&[0, 1][..], &[][..]), (&[0], &[1]), (&[1], &[0])] {
        let mut room = Room::new(true, AccessLine::new(200, true));
        room.area.middlebox = Box::new(move |_, node, action| {
            if let Action::Write { request, .. } = action
                && old.contains(&node)
            {
                *request = request.replace(",\"parcels\":true", "");
            }
            true
        });
        let mut room = room.with(1);
        assert_eq!((room.exchange(), &room.senders()[..]), (by_link, senders));
    }
}

#[test]
fn the_service_can_neither_read_nor_change_nor_redirect_nor_repeat_a_parcel() {
    let mut room = Room::of(2);
    let (newcomer, sealed) = room.with_undelivered_greeting();
    assert!(!sealed.windows(GREETING.len()).any(|it| it == GREETING.as_bytes()));
    // The first byte of an envelope only says whether a log has split it.
    for at in (1..sealed.len()).step_by(7) {
        let mut changed = sealed.clone();
        changed[at] ^= 1;
        room.hand_over(newcomer, &changed);
        room.hand_over(newcomer, &sealed[..at]);
    }
    room.hand_over(1, &sealed);
    assert_eq!([room.read(1).len(), room.read(newcomer).len()], [0, 0]);
    room.hand_over(newcomer, &sealed);
    room.hand_over(newcomer, &sealed);
    assert_eq!(room.read(newcomer), [GREETING]);
}

#[test]
fn a_late_parcel_is_dropped() {
    let mut room = Room::of(1);
    let (newcomer, sealed) = room.with_undelivered_greeting();
    room.area.pass(SECOND);
    room.hand_over(newcomer, &sealed);
    assert_eq!(room.read(newcomer).len(), 0);
}

#[test]
fn a_parcels_broadcast_reaches_a_member_that_was_away_although_its_sender_has_crashed() {
    let mut room = Room::of(2);
    room.send(0, None, "earlier");
    room.area.pass(2 * SECOND);
    let newcomer = room.start();
    room.until_joined(0);
    room.area.internet.line_of(1).offline_until = room.area.internet.now + 5000;
    room.send(0, None, GREETING);
    room.area.stopped.push(0);
    room.area.internet.close_sockets(0);
    assert_within([room.trips_until(newcomer, GREETING), 0.0], [3.0; 2]);
    assert!(room.trips_until(1, GREETING) > 25.0);
    assert_eq!(room.read(1), [GREETING]);
}

#[test]
fn a_message_that_has_left_in_a_parcel_is_not_reported_as_dropped() {
    let mut room = Room::of(1);
    room.area.ignored = Some("\"SIGNAL\"");
    let newcomer = room.start();
    room.send(newcomer, None, HELLO);
    room.trips_until(0, HELLO);
    let node = &mut room.area.nodes[newcomer];
    node.abandon_queues();
    let error = DeliveryError::check(&node.take_losses(), &<_>::default());
    assert!(matches!(error, Err(DeliveryError::NotConfirmed { .. })), "{error:?}");
}
