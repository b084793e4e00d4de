//! A relayed link with two relays. The simulated service has one instance, so the nodes' requests
//! are changed to ask for separate grants, as they would get from two instances.

use std::{cell::RefCell, rc::Rc};

use super::{
    grace::{latency, room, testbed},
    member_links::SECOND,
    testbed::Testbed,
    *,
};
use crate::client::{GRACE_MAX, LinkPath};

/// The state of one channel to the relay, in a NAT that forgets it after 30 s of silence.
struct Mapping {
    used_at: Instant,
    packets: usize,
    is_dead: bool,
}

/// By node and channel.
type Mappings = Rc<RefCell<BTreeMap<(usize, u64), Mapping>>>;

/// Returns two nodes that are linked through the relay.
fn pair(grace: Duration) -> (Testbed, Mappings) {
    let mappings = Mappings::default();
    let shared = Rc::clone(&mappings);
    let mut area = testbed(false);
    let mut first_session = None;
    area.middlebox = Box::new(move |now, node, action| {
        let mut mappings = shared.borrow_mut();
        let is_dead = mappings.values().any(|it| it.is_dead);
        if let Action::Write { connection, request } = action {
            *request = request.replace(",\"shared\":true", "");
            // The tail end asks first, so the relay in use is that of its first session's instance.
            return node == 0
                || *first_session.get_or_insert(*connection) != *connection
                || !is_dead;
        }
        let Action::WriteRelay { channel, .. } = action else { return true };
        // A relay that has failed takes no new channel either.
        let new = Mapping { used_at: now, packets: 0, is_dead };
        let mapping = mappings.entry((node, *channel)).or_insert(new);
        mapping.is_dead |= mapping.used_at + 30 * SECOND <= now;
        mapping.used_at = now;
        mapping.packets += 1;
        !mapping.is_dead
    });
    let area = room(area, 2, |_, join| join.grace = grace);
    assert_eq!((area.path(), area.internet.relay_channels()), (Some(LinkPath::Relayed), 4));
    (area, mappings)
}

/// Cuts the channel on which each node sends its messages, and the session at the same instance.
fn fail_relay_in_use(area: &mut Testbed, mappings: &Mappings) {
    mappings.borrow_mut().values_mut().for_each(|it| it.packets = 0);
    for node in [0, 1, 0, 1, 0, 1] {
        latency(area, node, None, 1 - node);
    }
    area.pass(6 * SECOND);
    for node in 0..2 {
        let mut mappings = mappings.borrow_mut();
        let own = mappings.iter_mut().filter(|(key, _)| key.0 == node);
        own.max_by_key(|(_, it)| it.packets).unwrap().1.is_dead = true;
    }
}

#[test]
fn a_dormant_link_keeps_its_standby_relay_open() {
    let (mut area, mappings) = pair(GRACE_MAX);
    area.pass(150 * SECOND);
    let is_open = |it: &Mapping| !it.is_dead && area.now < it.used_at + 30 * SECOND;
    assert_eq!(Vec::from_iter(mappings.borrow().values().map(is_open)), [true; 4]);
    assert!(area.nodes.iter().all(|it| it.links.is_dormant()));
}

#[test]
fn a_link_moves_to_its_standby_although_the_instance_of_the_standby_answers() {
    for (grace, sender) in [(Duration::ZERO, 0), (GRACE_MAX, 0), (GRACE_MAX, 1)] {
        let (mut area, mappings) = pair(grace);
        area.pass(40 * SECOND);
        fail_relay_in_use(&mut area, &mappings);
        let time = latency(&mut area, sender, None, 1 - sender);
        area.pass(10 * SECOND);
        assert!(time < 3 * SECOND && area.links_lost == 0, "{grace:?}, {sender}: {time:?}");
    }
}
