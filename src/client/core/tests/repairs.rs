//! Broadcasts and the repair of a chain, on a network that loses datagrams.

use super::{
    lossy::{TICK, five},
    testbed::Testbed,
    *,
};

/// QUIC is slow without optimisation.
const SEEDS: u64 = 3;

#[test]
fn messages_to_the_chain_arrive_everywhere_once_and_in_order() {
    for seed in 0..SEEDS {
        let mut area = five(seed, 5);
        let sent: Vec<Vec<u8>> = (0..100_u8).map(|number| vec![number]).collect();
        for message in &sent {
            area.broadcast(2, message);
            area.pass(Duration::from_millis(10));
        }
        for node in [0, 1, 3, 4] {
            area.wait_until("all have arrived", |area| area.heard(node).len() >= sent.len());
            assert_eq!(area.heard(node), sent, "seed {seed}, node {node}");
        }
        assert!(area.heard(2).is_empty(), "its own messages");
    }
}

#[test]
fn a_crashed_node_is_replaced_within_two_seconds_and_no_message_of_others_is_lost() {
    for seed in 0..SEEDS {
        let mut area = five(seed, 2);
        area.kill(2);
        area.broadcast(1, b"into the gap");
        let time = area.wait_for_chain();
        assert!(time <= Duration::from_millis(2500), "seed {seed}: {time:?}");
        area.wait_until("it arrives", |area| !area.heard(4).is_empty());
        assert_eq!((area.heard(4).len(), area.losses()), (1, 2), "seed {seed}");
    }
}

/// The application waits while the next neighbour is on its way, and for no longer.
#[test]
#[ignore = "slow"]
fn no_message_is_given_up_while_a_repair_is_under_way() {
    let mut area = five(4, 2);
    let mut sent: Vec<Vec<u8>> = Vec::new();
    let mut send_for = |area: &mut Testbed, seconds| {
        let end = area.now + Duration::from_secs(seconds);
        while area.now < end {
            if area.nodes[1].has_capacity() {
                let message = sent.len().to_be_bytes();
                area.send_to_neighbour(1, Part::Head, &message);
                sent.push(message.to_vec());
            }
            area.tick();
        }
        sent.clone()
    };
    area.kill(2);
    area.wait_until("the loss is noticed", |area| area.losses() > 0);
    area.internet.kill_service(u64::MAX);
    send_for(&mut area, 1);
    area.internet.restart_service();
    let all = send_for(&mut area, 7);
    area.wait_until("all have arrived", |area| area.heard(3).len() >= all.len());
    assert_eq!(area.heard(3), all);

    area.kill(3);
    area.kill(4);
    let more = send_for(&mut area, 20).len() - all.len();
    assert!(more > 1000, "it waits for a neighbour that never comes: {more}");
}

/// Lets each socket receive about `capacity` datagrams in a tick, chosen at random.
fn limit_sockets(area: &mut Testbed, capacity: usize) {
    let (began, mut chance) = (area.now, Seeded::from_seed(area.internet.seed));
    let mut counts = BTreeMap::<(SocketAddr, u128), usize>::new();
    area.filter(move |now, packet| {
        let tick = 1 + (now - began).as_millis() / TICK.as_millis();
        let previous = counts.get(&(packet.to, tick - 1)).copied().unwrap_or(0);
        let current = counts.entry((packet.to, tick)).or_default();
        *current += 1;
        chance.below(previous.max(*current)) < capacity
    });
}

/// Checks are on the same way as the messages, and are lost with them.
#[test]
#[ignore = "long"]
fn a_neighbour_that_is_told_more_than_it_can_take_is_not_given_up() {
    let seconds = 6;
    let mut area = five(8, 0);
    limit_sockets(&mut area, 2);
    let end = area.now + Duration::from_secs(seconds);
    while area.now < end {
        for _ in 0..40 {
            area.give(1, Input::Unreliable { to: Some(area.id(2)), bytes: b"much" });
        }
        area.tick();
    }
    let heard = area.heard(2).len();
    assert!(
        area.losses() == 0 && heard as u64 > 160 * seconds,
        "{heard} were heard, {}",
        area.losses()
    );
}

#[test]
fn a_node_that_leaves_is_replaced_at_once() {
    for seed in 0..SEEDS {
        let mut area = five(seed, 0);
        area.give(3, close(CloseMode::Leave));
        let is_over = |area: &mut Testbed| area.nodes[3].is_closed() && area.is_whole();
        let time = area.wait_until("the gap is closed", is_over);
        assert!(time <= Duration::from_millis(300), "seed {seed}: {time:?}");
        assert_eq!(area.losses(), 2, "seed {seed}");
    }
}

#[test]
fn a_node_that_leaves_repeats_its_close_only_until_it_is_answered() {
    for is_answered in [true, false] {
        let mut area = five(0, 0);
        // A shortcut that is still in its handshake cannot answer.
        area.pass(Duration::from_secs(2));
        if !is_answered {
            area.kill(3);
        }
        area.give(4, close(CloseMode::Leave));
        let time = area.until(|area| area.nodes[4].is_closed());
        assert_eq!(time < Duration::from_millis(120), is_answered, "{time:?}");
    }
}

#[test]
#[ignore = "slow"]
fn without_the_service_links_stay_and_a_gap_is_closed_when_it_is_back() {
    let mut area = five(2, 2);
    area.internet.kill_service(u64::MAX);
    area.pass(Duration::from_secs(60));
    assert!(area.is_whole() && area.losses() == 0);
    area.kill(1);
    area.pass(Duration::from_secs(20));
    let trouble = area.nodes[0].status().trouble.unwrap();
    assert!(trouble.text.starts_with("no answer; "), "{trouble}");
    area.internet.restart_service();
    let time = area.wait_for_chain();
    assert!(time <= Duration::from_secs(13), "{time:?}");
    area.add_node(|_| {});
    area.wait_for_chain();
}

#[test]
fn a_program_that_starts_again_with_its_secret_takes_its_place_unless_the_gap_has_closed() {
    for (millis, order) in [(0, [0, 1, 5, 3, 4]), (1000, [0, 1, 3, 4, 5])] {
        let mut area = five(5, 0);
        area.kill(2);
        area.pass(Duration::from_millis(millis));
        area.add_node(|settings| settings.join.credentials.secret = format!("{:022}", 2));
        area.pass_until(area.now + Duration::from_secs(2), |area| area.is_chain(&order));
        assert!(area.is_chain(&order), "after {millis} ms");
    }
}
