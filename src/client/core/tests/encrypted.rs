//! Encrypted links between simulated nodes: what an attacker on the path achieves, and restarts.

use super::{
    lossy::Packet,
    testbed::{Testbed, head, tail},
    *,
};

fn linked(nodes: usize, seed: u64) -> Testbed {
    let mut area = Testbed::lossy(seed, 0);
    area.add_nodes(nodes);
    area.wait_for_chain();
    area.pass(Duration::from_secs(1));
    area
}

/// Replays, truncations and mutations of real packets, from the neighbour's address and a third.
#[test]
fn fuzz_packets_on_the_path_change_nothing() {
    let (mut area, mut chance) = (linked(2, 2), Seeded::new());
    let (copies, mut seen, third) = (area.eavesdrop(), Vec::new(), tail(7));
    for number in 0..150_u8 {
        area.broadcast(0, &[b"secret", &[number][..]].concat());
        seen.extend(copies.try_iter());
        for _ in 0..20 {
            let Some(Packet { from, to, mut bytes }) = chance.pick_any(&seen) else { break };
            // A mutated answer to the third address would look like one that the node has sent.
            if to == third {
                continue;
            }
            let at = chance.below(bytes.len());
            match chance.below(4) {
                0 => bytes.truncate(at),
                1 => bytes[at] = chance.next() as u8,
                2 => bytes[at..].fill(chance.pick(&[0, 255])),
                _ => {}
            }
            let from = if chance.percent(20) { third } else { from };
            let packet = Packet { from, to, bytes };
            // A mutated packet may be mutated again.
            seen.extend((!packet.bytes.is_empty()).then(|| packet.clone()));
            area.inject(50, packet);
        }
        area.pass(Duration::from_millis(20));
    }
    area.pass(Duration::from_secs(1));
    assert_eq!((area.heard(1).len(), area.losses()), (150, 0));
    assert!(!seen.iter().any(|it| it.bytes.windows(6).any(|text| text == b"secret")));
    let is_stun = |bytes: &[u8]| bytes[0] < 4;
    assert!(
        seen.iter().filter(|it| it.to == third).all(|it| is_stun(&it.bytes)),
        "it never answered"
    );
}

#[test]
fn a_link_that_one_end_has_lost_is_restarted_once() {
    let mut area = linked(2, 3);
    area.hold(Duration::from_millis(2200), head(0), tail(1));
    area.broadcast(0, b"after");
    area.wait_until("it arrives", |area| !area.heard(1).is_empty());
    area.pass(Duration::from_secs(5));
    assert_eq!((area.downs_of(0), area.downs_of(1), area.is_whole()), (1, 1, true));
}

#[test]
fn a_new_session_keeps_the_link() {
    let mut area = linked(3, 4);
    area.internet.kill_service(area.internet.now);
    area.pass(Duration::from_secs(15));
    assert!(area.nodes.iter().all(|node| node.status().trouble.is_none()));
    assert!(area.is_whole() && area.losses() == 0);
}

#[test]
fn both_ends_of_a_link_without_a_path_report_the_cause() {
    let mut area = Testbed::lossy(5, 0);
    area.internet.paths.are_all_blocked = true;
    area.add_nodes(1);
    area.add_node(|_| {});
    area.pass(Duration::from_millis(3500));
    for node in &area.nodes {
        let trouble = node.status().trouble.unwrap();
        assert!(trouble.code == Trouble::UNREACHABLE && trouble.text.contains("NAT"), "{trouble}");
    }
}
