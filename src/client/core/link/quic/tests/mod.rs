//! Tests of the transport: authentication, hostile packets, delivery and closing.

mod game;
mod light;
mod line;
mod load;

use std::assert_matches;

use self::line::*;
use super::*;
use crate::{
    base::clock,
    fuzz::{Target, TestRng},
};

impl QuicTransport {
    /// Sends a datagram whose kind no clock reading has.
    fn send_unreliable(&mut self, bytes: &[u8], now: Instant) {
        self.send_datagram([b"u", bytes].concat().into(), now);
    }

    fn poll_unreliable(&mut self) -> Option<Vec<u8>> {
        Some(self.poll_datagram()?[1..].to_vec())
    }

    fn take_payload(&mut self) -> Option<Vec<u8>> {
        match self.take_message()? {
            NeighbourMessage::Payload(bytes) => Some(bytes),
            NeighbourMessage::Unsigned => panic!("no node sends unsigned broadcasts"),
        }
    }
}

/// BBR draws random numbers of its own, so most tests use CUBIC.
const CUBIC: TransportOptions =
    TransportOptions { congestion: Congestion::Cubic, unreliable_rate: 0 };

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn failed(why: &str) -> TransportEnd {
    TransportEnd::Failed(why.into())
}

fn unconnected(seed: u8) -> TransportPair {
    TransportPair::new([key(1), key(2)], CUBIC, seed)
}

/// Returns what each end sent over the whole life of a link between the same two keys.
fn earlier_link(seed: u8) -> [Vec<Vec<u8>>; 2] {
    let mut pair = unconnected(seed);
    pair.capture = Some(Default::default());
    pair.establish();
    assert!(pair.ends[CLIENT].send_message(&message(9)));
    pair.run(100);
    pair.ends[CLIENT].close(0, pair.now);
    pair.run(100);
    pair.capture.unwrap()
}

fn assert_works(pair: &mut TransportPair) {
    pair.establish();
    for end in &mut pair.ends {
        assert!(end.send_message(&message(1)));
    }
    pair.run_until(|pair| pair.ends.iter_mut().all(|end| end.peek_message().is_some()));
    for end in &mut pair.ends {
        assert_eq!((end.take_payload(), end.end()), (Some(message(1)), None));
    }
}

/// Returns whether the packet counts as a sign of life.
fn is_authentic(end: &mut QuicTransport, packet: &[u8], now: Instant) -> bool {
    end.poll_activity();
    end.handle_packet(packet, now);
    end.poll_activity()
}

#[test]
fn the_client_sends_after_one_round_trip_and_the_server_after_one_and_a_half() {
    let mut pair = unconnected(1);
    assert!(!pair.ends[CLIENT].send_message(&message(0)));
    let took = pair.run_until(|pair| pair.ends[CLIENT].is_established());
    assert!(took < ms(55), "{took:?}");
    assert!(pair.ends[CLIENT].send_message(&message(0)));
    let took = pair.run_until(|pair| pair.ends[SERVER].peek_message().is_some());
    assert!(took < ms(30), "{took:?}");
    assert!((ms(50)..ms(55)).contains(&pair.ends[SERVER].round_trip()));
}

#[test]
fn a_wrong_key_gets_no_link() {
    let wrong = failed("the neighbour presented the wrong key");
    let mut pair = TransportPair::new([key(3), key(2)], CUBIC, 1);
    pair.run(1000);
    assert_eq!(pair.ends[CLIENT].end(), Some(&failed("the neighbour refused this node's key")));
    assert_eq!(pair.ends[SERVER].end(), Some(&wrong));
    assert!(!pair.ends[SERVER].is_established());

    let mut pair = TransportPair::new([key(1), key(3)], CUBIC, 1);
    pair.run(1000);
    assert_eq!(pair.ends[CLIENT].end(), Some(&wrong));
    assert!(!pair.ends.iter().any(QuicTransport::is_established));
}

#[test]
fn the_right_key_without_its_secret_gets_no_link() {
    let impostor = |number| key(3).claiming(key(number).public());
    for (keys, honest) in [([impostor(1), key(2)], SERVER), ([key(1), impostor(2)], CLIENT)] {
        let mut pair = TransportPair::new(keys, CUBIC, 1);
        pair.run(1000);
        assert_matches!(pair.ends[CLIENT].end(), Some(TransportEnd::Failed(_)));
        assert!(!pair.ends[honest].is_established());
    }
}

#[test]
fn full_size_messages_arrive_and_no_packet_shows_them() {
    let mut pair = unconnected(1);
    pair.capture = Some(Default::default());
    pair.establish();
    let sent = message(0);
    for end in &mut pair.ends {
        assert!(end.send_message(&sent));
        end.send_unreliable(&sent, pair.now);
        end.send_unreliable(b"", pair.now);
    }
    pair.run(100);
    for end in &mut pair.ends {
        assert_eq!(end.take_payload().as_ref(), Some(&sent));
        assert_eq!(end.poll_unreliable(), Some(sent.clone()));
        assert_eq!(end.poll_unreliable(), Some(Vec::new()));
    }
    let wire = pair.capture.unwrap().concat().concat();
    assert!(wire.len() > 4 * 1200);
    for secret in [&sent[4..12], &key(1).public(), &key(2).public()] {
        assert!(!wire.windows(secret.len()).any(|window| window == secret));
    }
}

#[test]
fn only_a_new_and_authentic_packet_is_a_sign_of_life() {
    let mut pair = TransportPair::established(CLEAN, CUBIC);
    pair.run(500);
    let (now, [client, server]) = (pair.now, &mut pair.ends);
    client.ping();
    let (ping, _) = client.poll_transmit(now, 1).unwrap();
    let mut forged = ping.clone();
    *forged.last_mut().unwrap() ^= 1;
    assert_eq!(
        [&forged, &ping, &ping].map(|it| is_authentic(server, it, now)),
        [false, true, false]
    );
    server.handle_timeout(now + ms(30));
    let (ack, _) = server.poll_transmit(now + ms(30), 1).unwrap();
    assert!(is_authentic(client, &ack, now + ms(30)));
}

#[test]
fn packets_of_earlier_links_are_ignored_at_every_stage() {
    let stale = [7, 8].map(earlier_link);
    for stage in [0, 10, 30, 60, 90, 200] {
        let mut pair = unconnected(1);
        pair.run(stage);
        for [from_client, from_server] in &stale {
            for (to, packets) in [(SERVER, from_client), (CLIENT, from_server)] {
                assert!(!packets.iter().any(|it| is_authentic(&mut pair.ends[to], it, pair.now)));
            }
        }
        assert_works(&mut pair);
    }
}

#[test]
fn a_server_bounds_its_handshakes_and_outlasts_aborted_ones() {
    let mut pair = unconnected(1);
    for seed in 10..20 {
        let [mut stranger, _] = unconnected(seed).ends;
        for _ in 0..2 {
            let (packet, _) = stranger.poll_transmit(pair.now, 1).unwrap();
            pair.ends[SERVER].handle_packet(&packet, pair.now);
            if seed % 2 == 0 {
                break;
            }
            stranger.close(0, pair.now);
        }
        assert!(pair.ends[SERVER].connections.len() <= HANDSHAKES_MAX);
    }
    assert_works(&mut pair);
}

#[test]
fn a_forged_version_negotiation_does_not_end_the_handshake() {
    let mut pair = unconnected(1);
    pair.run(1);
    pair.ends[CLIENT].handle_packet(b"\xc0\0\0\0\0\0\0\x0a\x1a\x2a\x3a", pair.now);
    assert_works(&mut pair);
}

/// Mutated packets of another link disturb neither a handshake nor a connection.
#[test]
fn fuzz() {
    let mut pairs = [unconnected(1), TransportPair::established(CLEAN, CUBIC)];
    Target::new("quic", 1 << 20).with(earlier_link(7).concat()).run(1000, |input, _| {
        for pair in &mut pairs {
            assert!(!pair.ends.iter_mut().any(|end| is_authentic(end, input, pair.now)));
        }
        endpoint::is_expected(input)
    });
    pairs.iter_mut().for_each(assert_works);
}

#[test]
fn a_version_negotiation_behind_another_packet_ends_no_handshake() {
    let mut pair = unconnected(1);
    let (handshake, negotiation) = (b"\xe0\0\0\0\x01\0\0\x01x", b"\xc0\0\0\0\0\0\0none");
    let forged = [&handshake[..], negotiation].concat();
    assert!(endpoint::is_expected(handshake) && !endpoint::is_expected(&forged));
    pair.ends[CLIENT].handle_packet(&forged, pair.now);
    assert_works(&mut pair);
}

#[test]
fn unread_messages_block_the_sender_but_not_its_acknowledgements() {
    let shape = LineShape { megabits: 1000, delay: ms(1), ..CLEAN };
    let mut pair = TransportPair::established(shape, CUBIC);
    let mut sent = 0;
    for _ in 0..300 {
        while pair.ends[CLIENT].send_message(&message(sent)) {
            sent += 1;
        }
        pair.tick();
    }
    assert!((3400..3600).contains(&sent), "{sent}");
    [1, 2, u32::MAX].into_iter().for_each(|count| pair.ends[CLIENT].send_ack(count));
    pair.run(5);
    assert_eq!([(); 2].map(|()| pair.ends[SERVER].poll_ack()), [Some(u32::MAX), None]);
    let mut traffic = Traffic { sent, ..Traffic::default() };
    traffic.run(&mut pair, 50);
    assert_eq!(traffic.transferred, sent);
}

#[test]
fn a_close_carries_an_acknowledgement_and_leaves_messages_readable() {
    for (closer, other, ack) in [(CLIENT, SERVER, 0), (SERVER, CLIENT, u32::MAX)] {
        let mut pair = TransportPair::established(CLEAN, CUBIC);
        assert!(pair.ends[closer].send_message(&message(4)));
        pair.run(5);
        pair.ends[closer].close(ack, pair.now);
        assert!(!pair.ends[closer].send_message(&message(5)));
        pair.run(5000);
        assert_eq!(pair.ends[other].end(), Some(&TransportEnd::Closed { ack: Some(ack) }));
        assert_eq!(pair.ends[other].take_payload(), Some(message(4)));
        assert_eq!(pair.ends[closer].end(), None);
        assert!(pair.ends.iter().all(|end| end.poll_timeout().is_none()));
    }
}

#[test]
fn a_close_does_not_wait_for_the_pacer() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let mut pair = TransportPair::established(CLEAN, TransportOptions { congestion, ..CUBIC });
        Traffic { has_transfer: true, ..Traffic::default() }.run(&mut pair, 60);
        let (now, [client, server]) = (pair.now, &mut pair.ends);
        while client.poll_transmit(now, 1).is_some() {}
        client.close(3, now);
        server.handle_packet(&client.poll_transmit(now, 1).unwrap().0, now);
        assert_eq!(server.end(), Some(&TransportEnd::Closed { ack: Some(3) }));
    }
}

#[test]
fn a_malformed_stream_fails_both_ends() {
    let mut pair = TransportPair::established(CLEAN, CUBIC);
    let oversized = [0; 1201];
    assert!(pair.ends[CLIENT].send_message(&oversized));
    pair.run(50);
    assert_eq!(pair.ends[SERVER].take_payload(), None);
    pair.run(50);
    assert_eq!(pair.ends[SERVER].end(), Some(&failed("the neighbour sent a malformed message")));
    assert_matches!(pair.ends[CLIENT].end(), Some(TransportEnd::Failed(_)));
}

#[test]
fn an_idle_connection_neither_sends_nor_expires() {
    let mut pair = TransportPair::established(CLEAN, CUBIC);
    pair.run(5000);
    assert!(pair.ends.iter().all(|end| end.poll_timeout().is_none()));
    pair.now += Duration::from_secs(3600);
    assert_works(&mut pair);
}
