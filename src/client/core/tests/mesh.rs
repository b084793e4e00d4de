//! Games in small rooms: what broadcasts cost, and that they reach the members whom their sender
//! cannot serve itself. The round trip between any two sites is 40 ms.

use std::collections::BTreeSet;

use super::{
    game::{Workload, join, room, settle},
    member_links::{SECOND, line, network},
    testbed::Testbed,
    *,
};

/// Every packet wakes its sender and its recipient, so their number decides a player's CPU time.
/// A delivery takes one packet, and would take two if each acknowledgement had its own. The
/// reliable game takes 1.53 packets, and the simulation is deterministic, so the bound is close.
#[test]
#[ignore = "slow"]
fn most_acknowledgements_of_a_game_need_no_packet_of_their_own() {
    let (mut area, all) = room(8);
    for is_reliable in [false, true] {
        let began = area.now;
        let game = Workload::new(&all, is_reliable).play(&mut area);
        let sends = area.direct_sends.iter().filter(|it| (began..began + SECOND).contains(&it.0));
        let packets = sends.count() as f64 / game.arrivals.len() as f64;
        assert!(packets < 1.55, "{packets} packets for each delivery, reliable: {is_reliable}");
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
    (0..4).for_each(|_| join(&mut area));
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
        join(&mut area);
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
#[ignore = "slow"]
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
