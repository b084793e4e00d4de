//! Encrypted links between simulated nodes: what an attacker on the path achieves, and restarts.

use super::*;
use crate::client::LinkPath;

fn linked(nodes: usize, seed: u64) -> World {
    let mut world = World::new(SERVICES[2](), seed, 0);
    (0..nodes).for_each(|_| world.join());
    world.until("they are one chain", World::is_whole);
    world.pass(Duration::from_secs(1));
    world
}

#[test]
fn only_the_links_of_a_legacy_node_are_unencrypted() {
    let world = five(SERVICES[2], 1, 0);
    let head = |node: &Option<Core>| node.as_ref().unwrap().links()[Part::Head];
    let links = Vec::from_iter(world.nodes.iter().filter_map(head));
    assert!(links.iter().all(|link| link.path == LinkPath::Direct));
    assert_eq!(Vec::from_iter(links.iter().map(|it| it.is_encrypted)), [true, true, false, false]);
}

/// Replays, truncations and mutations of real packets, from the neighbour's address and a third.
#[test]
fn fuzz_packets_on_the_path_change_nothing() {
    let (mut world, mut chance) = (linked(2, 2), Seeded::new());
    let (mut seen, third) = (Vec::<Flying>::new(), socket(7, Part::Tail));
    for number in 0..150_u8 {
        world.give(0, Input::HopByHop(&[b"secret", &[number][..]].concat()));
        seen.extend(world.flying.iter().filter(|it| !it.3.is_empty()).cloned());
        for _ in 0..20 {
            let Some((_, to, from, mut bytes)) = chance.pick_any(&seen) else { break };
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
            world.flying.push((world.now + Duration::from_millis(50), to, from, bytes));
        }
        world.pass(Duration::from_millis(20));
    }
    world.pass(Duration::from_secs(1));
    assert_eq!((world.heard(1).len(), world.losses()), (150, 0));
    assert!(!seen.iter().any(|it| it.3.windows(6).any(|text| text == b"secret")));
    let is_stun = |bytes: &[u8]| bytes[0] < 4;
    assert!(seen.iter().filter(|it| it.1 == third).all(|it| is_stun(&it.3)), "it never answered");
}

#[test]
fn a_link_that_one_end_has_lost_is_restarted_once() {
    let mut world = linked(2, 3);
    world.hold(Duration::from_millis(2200), &[(socket(0, Part::Head), socket(1, Part::Tail))]);
    world.give(0, Input::HopByHop(b"after"));
    world.until("it arrives", |world| !world.heard(1).is_empty());
    world.pass(Duration::from_secs(5));
    assert_eq!((world.downs_of(0), world.downs_of(1), world.is_whole()), (1, 1, true));
}

#[test]
fn a_new_session_keeps_the_link() {
    let mut world = linked(3, 4);
    world.kill_service();
    world.is_down = false;
    world.pass(Duration::from_secs(15));
    assert!(world.nodes.iter().flatten().all(|node| node.status().trouble.is_none()));
    assert!(world.is_whole() && world.losses() == 0);
}

#[test]
fn both_ends_of_a_link_without_a_path_report_the_cause() {
    let mut world = World::new(SERVICES[2](), 5, 0);
    world.room = 0;
    (0..2).for_each(|_| world.join());
    world.pass(Duration::from_millis(3500));
    for node in world.nodes.iter().flatten() {
        let trouble = node.status().trouble.unwrap();
        assert!(trouble.code == Trouble::UNREACHABLE && trouble.text.contains("NAT"), "{trouble}");
    }
}
