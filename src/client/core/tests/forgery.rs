//! Forged, changed, replayed and delayed datagrams on links that are not encrypted.

use super::{
    lossy::{Packet, five},
    testbed::{head, tail},
    *,
};
use crate::{client::core::link::datagram::auth::LinkKey, wire::link::BroadcastId};

/// A forger knows both addresses of a link and the format, and cannot read the datagrams.
#[test]
fn forged_datagrams_change_nothing() {
    let mut area = five(Service::Legacy, 3, 0);
    let mut chance = Seeded::from_seed(3);
    area.events.clear();
    for round in 0..2000 {
        let body =
            HelloBody { from: Tag(chance.next() | 1), leave_id: LeaveId(7), time: chance.next() };
        let payload = match round % 7 {
            0 => LinkPayload::Hello(body),
            1 => LinkPayload::HelloAck(body),
            2 => LinkPayload::Leave(LeaveId(7)),
            3 => LinkPayload::Unreliable { number: round, bytes: b"forged" },
            4 => LinkPayload::Reliable { number: 0, broadcast: None, bytes: b"forged" },
            5 => LinkPayload::Ack(1),
            _ => {
                let broadcast = Some(BroadcastId { origin: 1, count: 1 });
                LinkPayload::Reliable { number: 0, broadcast, bytes: b"forged" }
            }
        };
        let to = Tag(if chance.percent(50) { 0 } else { chance.next() });
        let bytes = Datagram { to, payload }.to_bytes();
        let from = tail(3);
        area.give(2, Input::Datagram { socket: Part::Head, from, bytes: &bytes });
        area.tick();
    }
    assert_eq!(area.events, []);
    assert!(area.is_whole());
}

/// Returns what a program on the way makes of a datagram that it has read. The program has a key,
/// which is no neighbour's.
fn misuse(kind: usize, read: &Packet, key: &LinkKey, chance: &mut Seeded) -> Packet {
    let Packet { mut from, mut to, mut bytes } = read.clone();
    let other = |socket: SocketAddr| SocketAddr::new(socket.ip(), socket.port() ^ 1);
    let at = chance.below(bytes.len());
    match kind {
        0 => {} // once more
        1 => std::mem::swap(&mut from, &mut to),
        2 => to = other(to),
        3 => from = other(from),
        4 => to = tail(chance.below(3)),
        5 => bytes[at] ^= 1 << chance.below(8),
        6 => bytes[0] = chance.pick(b"?!xdmba"),
        7 => bytes.truncate(at),
        8 => bytes.push(0),
        9 => bytes[1..9].copy_from_slice(&[0; 8]),
        10 => key.sign(&mut bytes, Tag(1)),
        _ => {
            let body = HelloBody { from: Tag(7), leave_id: LeaveId(7), time: u64::MAX };
            bytes = Datagram { to: Tag::UNKNOWN, payload: LinkPayload::Hello(body) }.to_bytes();
        }
    }
    Packet { from, to, bytes }
}

/// Twelve kinds of datagrams that no neighbour has sent so, at any time after the real one.
#[test]
fn a_program_on_the_way_between_nodes_can_say_nothing() {
    let mut area = five(Service::WithoutIce, 3, 2);
    let (mut chance, copies, mut read) = (Seeded::from_seed(4), area.eavesdrop(), Vec::new());
    let [first, other] = [0, 9].map(|byte| NodeKey::new([byte; 32]));
    let key = LinkKey::new(&other, &first.public).unwrap();
    area.events.clear();
    // Node 3 speaks the legacy protocol, which has no keys.
    let is_proven = |it: &Packet| it.to.port().max(it.from.port()) < head(2).port();
    for number in 0..600_u32 {
        if number == 300 {
            area.kill(1);
        }
        let bytes = &number.to_be_bytes();
        area.wait_until("there is room", |area| area.nodes[0].has_capacity());
        area.give(0, Input::HopByHop(bytes));
        area.give(0, Input::Send { part: Part::Head, bytes, reliable: false });
        read.extend(copies.try_iter().filter(is_proven));
        for kind in 0..12 {
            let latest = read.len() - chance.below(read.len().min(100));
            let any = 1 + chance.below(read.len());
            let at = if chance.percent(50) { latest } else { any };
            area.inject(0, misuse(kind, &read[at - 1], &key, &mut chance));
        }
        area.pass(Duration::from_millis(20));
    }
    area.pass(Duration::from_secs(5));
    let (mut direct, mut broadcast) = (vec![0; 600], vec![0; 600]);
    for (node, event) in (0..5).flat_map(|node| area.events_of(node).map(move |it| (node, it))) {
        let number = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().unwrap()) as usize;
        match event {
            Event::Message { bytes, .. } => direct[number(&bytes)] += 1,
            Event::Broadcast { bytes, .. } if node == 2 => broadcast[number(&bytes)] += 1,
            Event::Down { why, .. } => assert_eq!(why, Loss::Silent, "of the node that was killed"),
            Event::Broadcast { .. } => {}
        }
    }
    assert!(direct.iter().all(|count| *count <= 1), "{direct:?}");
    assert!(
        direct.iter().sum::<u32>() > 450,
        "the others were lost, or sent to the node that died"
    );
    assert!(broadcast.iter().all(|count| *count == 1), "{broadcast:?}");
    assert!(area.is_whole());
}

/// One way is cut, so one end begins another link, and the other end keeps the old one. Then all
/// that was said on the old link comes late.
#[test]
fn words_of_an_older_link_change_nothing() {
    let mut area = five(Service::WithoutIce, 3, 0);
    let (here, there) = (head(1), tail(2));
    area.hold(Duration::from_millis(1500), here, there);
    let taken = area.intercept(&[(here, there), (there, here)]);
    for number in 0..20_u8 {
        area.give(2, Input::Send { part: Part::Tail, bytes: &[number], reliable: false });
    }
    area.pass(Duration::from_secs(1));
    let old = Vec::from_iter(taken.try_iter().filter(|it| it.to == here));
    drop(taken);
    area.pass(Duration::from_secs(12));
    assert_eq!((area.downs_of(2), area.downs_of(1), area.is_whole()), (1, 1, true));
    area.events.clear();
    for packet in old.iter().chain(&old).cloned() {
        area.inject(0, packet);
        area.give(2, Input::HopByHop(b"still here"));
        area.pass(Duration::from_millis(100));
    }
    area.pass(Duration::from_secs(1));
    let heard = Vec::from_iter(area.events_of(1));
    assert!(heard.iter().all(|it| matches!(it, Event::Broadcast { .. })), "{heard:?}");
    assert_eq!(heard.len(), 2 * old.len());
}

#[test]
fn held_back_words_of_a_dead_neighbour_keep_no_link_up() {
    let mut area = five(Service::WithoutIce, 3, 0);
    let (here, there) = (head(1), tail(2));
    let mut held = VecDeque::new();
    for second in 0..45 {
        if second == 30 {
            area.kill(2);
        }
        held.extend(area.hold(Duration::from_secs(1), there, here));
        // They come some eight seconds late.
        for Packet { from, bytes, .. } in held.drain(..held.len().div_ceil(8)) {
            area.give(1, Input::Datagram { socket: Part::Head, from, bytes: &bytes });
        }
        assert!(second >= 30 || area.downs_of(1) == 0, "at {second} s");
    }
    assert_eq!(area.downs_of(1), 1);
    assert!(area.is_whole());
}

/// Each hello has another tag, as if the neighbour began a link with it.
#[test]
fn a_neighbour_that_never_stops_beginning_hurts_no_other_link() {
    let mut area = five(Service::WithoutIce, 3, 0);
    let keys = [0, 1].map(|byte| NodeKey::new([byte; 32]));
    let key = LinkKey::new(&keys[0], &keys[1].public).unwrap();
    area.events.clear();
    let to = area.nodes[0].links.datagram_link(Part::Head).tag();
    for number in 1..2000 {
        let (from, leave_id) = (Tag(number), LeaveId(number.into()));
        let payload =
            LinkPayload::Hello(HelloBody { from, leave_id, time: u64::MAX - 2000 + number });
        let mut bytes = Datagram { to, payload }.to_bytes();
        key.sign(&mut bytes, from);
        let from = head(0);
        area.give(1, Input::Datagram { socket: Part::Tail, from, bytes: &bytes });
        if number % 4 == 0 {
            area.tick();
        }
    }
    assert_eq!(area.events, []);
    assert!(area.is_whole());
}

/// Nodes that have keys keep out one that reads every datagram, too.
#[test]
fn a_message_that_was_changed_on_its_way_is_not_taken() {
    let mut area = five(Service::WithoutIce, 3, 0);
    for (last, heard) in [(b'1', 1), (b'9', 1)] {
        area.middlebox = Box::new(move |_, _, action| {
            if let Action::Transmit { bytes, .. } = action
                && bytes.ends_with(b"pay 1")
            {
                *bytes.last_mut().unwrap() = last;
            }
            true
        });
        area.give(1, Input::Send { part: Part::Head, bytes: b"pay 1", reliable: false });
        area.pass(Duration::from_millis(100));
        let events = (0..5).flat_map(|node| area.events_of(node));
        assert_eq!(events.filter(|it| matches!(it, Event::Message { .. })).count(), heard);
    }
}
