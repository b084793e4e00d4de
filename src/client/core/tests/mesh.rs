//! Games in small rooms: what broadcasts cost, and that they reach the members whom their sender
//! cannot serve itself. The round trip between any two sites is 40 ms.

use std::collections::BTreeSet;

use super::{
    member_links::{SECOND, line, network},
    testbed::Testbed,
    *,
};

const PAYLOAD_BYTES: usize = 100;

/// What a plain UDP mesh sends for each message and recipient, with the IP header.
const UDP_BYTES: usize = PAYLOAD_BYTES + 28;

/// Every sender broadcasts at the same rate, each at its own moment of a frame.
#[derive(Clone, Copy)]
struct Workload<'a> {
    senders: &'a [usize],
    is_reliable: bool,
    hertz: u32,
    seconds: u32,
}

struct GameResult {
    /// How many broadcasts each sender has sent.
    sent: usize,
    /// The sender, the recipient and the delay in milliseconds of each arrival.
    arrivals: Vec<(usize, usize, u128)>,
    /// Each node's upload, as a multiple of a sender's upload in a UDP mesh.
    uploads: Vec<f64>,
}

impl<'a> Workload<'a> {
    fn new(senders: &'a [usize], is_reliable: bool) -> Self {
        Self { senders, is_reliable, hertz: 30, seconds: 1 }
    }

    /// Plays, and checks that every message that arrives is verified and is no duplicate.
    fn play(self, area: &mut Testbed) -> GameResult {
        area.events.clear();
        area.uploads.fill(0);
        let began = area.now;
        let interval = SECOND / self.hertz / self.senders.len() as u32;
        let sent = (self.hertz * self.seconds) as usize;
        let mut log = Vec::new();
        for sender in self.senders.repeat(sent) {
            let mut bytes = log.len().to_be_bytes().to_vec();
            bytes.resize(PAYLOAD_BYTES, 0);
            log.push((sender, area.now));
            if self.is_reliable {
                area.give(sender, reliable(None, bytes, area.now));
            } else {
                area.give(sender, Input::Unreliable { to: None, bytes: &bytes });
            }
            area.pass_until(began + interval * log.len() as u32, |_| false);
        }
        let mesh_bytes = (sent * (area.nodes.len() - 1) * UDP_BYTES) as f64;
        let uploads = Vec::from_iter(area.uploads.iter().map(|it| *it as f64 / mesh_bytes));
        area.pass(SECOND);
        let mut seen = BTreeSet::new();
        let mut arrivals = Vec::new();
        for (at, node, event) in &area.events {
            assert!(!matches!(event, NodeEvent::Gap { .. }), "node {node}: {event:?}");
            let NodeEvent::Message { bytes, key, .. } = event else { continue };
            let index = usize::from_be_bytes(*bytes.first_chunk().unwrap());
            assert!(key.is_some() && seen.insert((index, *node)), "node {node}: {event:?}");
            let (sender, sent_at) = log[index];
            arrivals.push((sender, *node, (*at - sent_at).as_millis()));
        }
        GameResult { sent, arrivals, uploads }
    }
}

impl GameResult {
    /// Checks that the recipients have got all broadcasts of the senders within some milliseconds.
    #[track_caller]
    fn assert_delivered(&self, senders: &[usize], recipients: &[usize], within: u128) {
        for &from in senders {
            for &to in recipients.iter().filter(|to| **to != from) {
                let pair = self.arrivals.iter().filter(|it| (it.0, it.1) == (from, to));
                let delays = Vec::from_iter(pair.map(|it| it.2));
                assert_eq!(delays.len(), self.sent, "from {from} to {to}");
                assert!(delays.iter().all(|it| *it <= within), "from {from} to {to}: {delays:?}");
            }
        }
    }

    #[track_caller]
    fn assert_uploads(&self, nodes: &[usize], most: f64) {
        assert!(nodes.iter().all(|node| self.uploads[*node] <= most), "{:.2?}", self.uploads);
    }
}

/// Lets the links of a room settle, after a greeting from each member. Returns the members.
fn settle(area: &mut Testbed) -> Vec<usize> {
    let all = Vec::from_iter(0..area.nodes.len());
    area.pass(SECOND);
    Workload { hertz: 1, ..Workload::new(&all, true) }.play(area);
    area.pass(2 * SECOND);
    all
}

fn room(members: usize) -> (Testbed, Vec<usize>) {
    let mut area = network();
    area.grow(members);
    let all = settle(&mut area);
    (area, all)
}

/// Every packet wakes its sender and its recipient, so their number decides a player's CPU time.
#[test]
#[ignore = "slow"]
fn most_acknowledgements_of_a_game_need_no_packet_of_their_own() {
    let (mut area, all) = room(8);
    for is_reliable in [false, true] {
        let began = area.now;
        let game = Workload::new(&all, is_reliable).play(&mut area);
        let sends = area.direct_sends.iter().filter(|it| (began..began + SECOND).contains(&it.0));
        let packets = sends.count() as f64 / game.arrivals.len() as f64;
        assert!(packets < 1.5, "{packets} packets for each delivery, reliable: {is_reliable}");
    }
}

#[test]
#[ignore = "slow"]
fn a_broadcast_takes_one_hop_and_crosses_the_network_once_for_each_recipient() {
    for members in [2, 8] {
        let (mut area, all) = room(members);
        for (is_reliable, most) in [(false, 2.0), (true, 4.0)] {
            let game = Workload::new(&all, is_reliable).play(&mut area);
            game.assert_delivered(&all, &all, 21);
            game.assert_uploads(&all, most);
        }
    }
}

#[test]
#[ignore = "slow"]
fn sixteen_members_form_a_mesh_and_more_do_not() {
    let (mut area, all) = room(16);
    for (is_reliable, most) in [(false, 2.2), (true, 4.0)] {
        let game = Workload { hertz: 10, ..Workload::new(&all, is_reliable) }.play(&mut area);
        game.assert_delivered(&all, &all, 21);
        game.assert_uploads(&all, most);
    }
    // The links of the mesh close when the room has outgrown it, although the sender continues.
    area.grow(4);
    let all = settle(&mut area);
    let game = Workload { hertz: 1, seconds: 80, ..Workload::new(&[0], true) }.play(&mut area);
    game.assert_delivered(&[0], &all, 120);
    assert!(area.nodes[0].links.count_member_links() <= 8);
}

#[test]
#[ignore = "slow"]
fn a_narrow_uplink_keeps_up_also_while_a_member_joins() {
    for is_reliable in [false, true] {
        let (mut area, players) = room(7);
        area.internet.line_of(1).kilobits = Some(1000);
        area.join(line(), |_| {});
        let game = Workload { seconds: 4, ..Workload::new(&players, is_reliable) }.play(&mut area);
        game.assert_delivered(&players, &players, 100);
        let all = Vec::from_iter(0..8);
        let game = Workload { seconds: 2, ..Workload::new(&all, is_reliable) }.play(&mut area);
        game.assert_delivered(&all, &all, 100);
    }
}

#[test]
fn a_lossy_member_does_not_harm_the_relayed_members_beyond_it() {
    let mut area = Testbed::new(false, "a.test/chain");
    area.grow(4);
    settle(&mut area);
    area.internet.line_of(1).loss = 20;
    for is_reliable in [false, true] {
        Workload::new(&[0], is_reliable).play(&mut area).assert_delivered(&[0], &[2, 3], 50);
    }
}

#[test]
fn a_member_without_direct_links_is_served_by_the_chain_in_any_position() {
    for position in [0, 2, 3] {
        let mut area = network();
        for node in 0..4 {
            area.join(line(), |settings| settings.join.has_direct_links = node != position);
        }
        let all = settle(&mut area);
        for is_reliable in [false, true] {
            let game = Workload { hertz: 5, ..Workload::new(&all, is_reliable) }.play(&mut area);
            game.assert_delivered(&all, &all, 65);
        }
    }
}

#[test]
fn the_chain_stands_in_for_a_link_that_has_silently_failed() {
    let (mut area, all) = room(4);
    area.internet.paths.blocked.push([0, 3]);
    let game = Workload { seconds: 2, ..Workload::new(&[0], true) }.play(&mut area);
    game.assert_delivered(&[0], &all, 300);
    // The failure has been detected by now, so that unreliable broadcasts arrive again too.
    Workload::new(&[0], false).play(&mut area).assert_delivered(&[0], &all, 65);
}

#[test]
fn a_broadcast_that_has_reached_one_member_outlives_its_sender_and_that_member() {
    let (mut area, _) = room(4);
    area.internet.paths.blocked.extend([[0, 1], [0, 2]]);
    area.events.clear();
    area.give(0, reliable(None, b"last".to_vec(), area.now));
    area.stopped.push(0);
    area.pass(Duration::from_millis(25));
    area.give(3, close(CloseMode::Leave));
    area.pass(SECOND);
    let messages = area.events.iter().filter(|it| matches!(it.2, NodeEvent::Message { .. }));
    assert_eq!(BTreeSet::from_iter(messages.map(|it| it.1)), [1, 2, 3].into());
}

#[test]
fn a_large_broadcast_is_uploaded_once_and_keeps_its_place_among_small_broadcasts() {
    let (mut area, _) = room(5);
    area.events.clear();
    area.uploads.fill(0);
    let lengths = [10, 50_000, 11];
    for length in lengths {
        area.give(0, reliable(None, vec![0; length], area.now));
    }
    area.pass(SECOND);
    for node in 1..5 {
        let got = area.events.iter().filter(|it| it.1 == node).filter_map(|(.., event)| {
            if let NodeEvent::Message { bytes, .. } = event { Some(bytes.len()) } else { None }
        });
        assert_eq!(Vec::from_iter(got), lengths);
    }
    assert!(area.uploads.iter().all(|bytes| *bytes < 62_000), "{:?}", area.uploads);
}

#[test]
fn a_sender_learns_only_its_neighbours_if_the_member_list_is_off() {
    let mut area = network();
    area.internet.service.hide_members();
    area.grow(3);
    let all = settle(&mut area);
    Workload { hertz: 1, ..Workload::new(&[0], true) }.play(&mut area).assert_delivered(
        &[0],
        &all,
        65,
    );
    assert_eq!(area.nodes[0].poll_link_stats().unwrap().len(), 1);
}
