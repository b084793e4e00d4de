//! Broadcasts in rooms that are too large for a mesh: what they cost, and how their trees mend. The
//! round trip between any two sites is 40 ms.

use super::{
    game::{GameResult, Workload, chain, join},
    member_links::{SECOND, line, network},
    testbed::{AccessLine, Testbed},
    *,
};

/// Two of the members broadcast, as in a room with a host and one active player.
const SENDERS: [usize; 2] = [0, 8];

fn large_room(members: usize) -> Testbed {
    let mut area = chain(members);
    area.pass(5 * SECOND);
    area
}

fn stream(senders: &[usize], is_reliable: bool, seconds: u32) -> Workload<'_> {
    Workload { hertz: 10, seconds, ..Workload::new(senders, is_reliable) }
}

/// Plays until the links and the trees have formed, and then once more.
fn steady(area: &mut Testbed, workload: Workload<'_>) -> GameResult {
    Workload { seconds: 2, ..workload }.play(area);
    workload.play(area)
}

/// Returns the member that uploads the most for the first member, and so has the most children in
/// its tree. The first member's only neighbour is left out, because a sender needs a neighbour.
fn busiest_forwarder(game: &GameResult) -> usize {
    let others = 2..game.uploads.len();
    others.max_by(|a, b| game.uploads[*a].total_cmp(&game.uploads[*b])).unwrap()
}

#[test]
#[ignore = "slow"]
fn a_seventeenth_member_adds_no_step_to_the_cost_and_one_hop_returns_when_it_leaves() {
    let mut area = large_room(16);
    let costs = |area: &mut Testbed| {
        [false, true].map(|is_reliable| {
            let game = steady(area, stream(&SENDERS, is_reliable, 2));
            assert!(game.share() == 1.0 && game.delay(100) <= 85, "{}", game.delay(100));
            game.cost()
        })
    };
    let small = costs(&mut area);
    // Neither the change to the trees nor the change back loses a message.
    let small_room = Vec::from_iter(0..16);
    stream(&SENDERS, false, 5)
        .play_with(&mut area, |area, number| {
            if number == 4 {
                join(area);
            }
        })
        .assert_delivered(&SENDERS, &small_room, 85);
    let large = costs(&mut area);
    assert!(large[0] <= 4.0 && large[1] <= 6.0, "{large:?}");
    assert!(large[0] <= 2.0 * small[0] && large[1] <= 2.0 * small[1], "{small:?} {large:?}");

    area.give(16, close(CloseMode::Leave));
    // The chain carries a message or two, until the members have reported their neighbours.
    stream(&SENDERS, false, 4).play(&mut area).assert_delivered(&SENDERS, &small_room, 300);
    for is_reliable in [false, true] {
        let game = stream(&SENDERS, is_reliable, 1).play(&mut area);
        assert_eq!((game.share(), game.delay(100)), (1.0, 20));
    }
}

#[test]
#[ignore = "slow"]
fn a_tree_mends_when_a_forwarder_leaves_or_freezes() {
    let mut area = large_room(20);
    for (is_reliable, is_orderly) in [(false, true), (false, false), (true, false)] {
        let forwarder = busiest_forwarder(&steady(&mut area, stream(&[0], is_reliable, 1)));
        if is_orderly {
            area.give(forwarder, close(CloseMode::Leave));
        }
        area.stopped.extend((!is_orderly).then_some(forwarder));
        let game = stream(&[0], is_reliable, 3).play(&mut area);
        let missed = |node| game.sent - game.arrivals.iter().filter(|it| it.1 == node).count();
        let running =
            (1..20).filter(|it| !area.stopped.contains(it) && !area.nodes[*it].is_closed());
        let most = running.map(missed).max().unwrap();
        match (is_reliable, is_orderly) {
            (true, _) => assert!(most == 0 && game.delay(100) <= 600, "{most} {}", game.delay(100)),
            (false, true) => assert!(most <= 1, "{most}"),
            (false, false) => assert!(most <= 12, "{most}"),
        }
        area.pass(5 * SECOND);
    }
}

#[test]
#[ignore = "slow"]
fn a_forwarder_on_a_narrow_line_hands_its_children_to_other_members() {
    let mut area = large_room(20);
    let heavy = Workload { bytes: 1000, hertz: 20, ..stream(&[0], true, 3) };
    let forwarder = busiest_forwarder(&steady(&mut area, Workload { seconds: 1, ..heavy }));
    area.internet.line_of(forwarder).kilobits = Some(400);
    heavy.play(&mut area);
    let game = heavy.play(&mut area);
    assert!(game.share() == 1.0 && game.delay(99) <= 250, "{}", game.delay(99));
}

#[test]
#[ignore = "slow"]
fn members_without_direct_links_or_with_only_the_relay_are_part_of_a_tree() {
    let mut area = network();
    for node in 0..18 {
        let line = if node == 9 { AccessLine::new(40, false) } else { line() };
        area.join(line, |settings| settings.join.has_direct_links = ![0, 5, 6, 17].contains(&node));
    }
    area.pass(5 * SECOND);
    for is_reliable in [false, true] {
        let game = steady(&mut area, stream(&[0, 9], is_reliable, 1));
        assert!(game.share() == 1.0 && game.cost() <= 6.0, "{} {}", game.share(), game.cost());
    }
}

/// Checks the limits for large rooms, and prints the table of the performance page.
#[test]
#[ignore = "long"]
#[expect(clippy::print_stderr, reason = "it prints the figures")]
fn a_member_of_a_room_of_any_size_receives_a_broadcast_about_once() {
    for (members, slowest) in [(16, 20), (17, 80), (20, 80), (32, 80), (100, 100)] {
        let mut area = large_room(members);
        for (is_reliable, most) in [(false, 4.0), (true, 6.0)] {
            let game = steady(&mut area, stream(&SENDERS, is_reliable, 5));
            let (cost, delay) = (game.cost(), game.delay(100));
            eprintln!("{members} members, reliable {is_reliable}: {cost:.1} x UDP, {delay} ms");
            assert!(game.share() == 1.0 && cost <= most && delay <= slowest);
        }
        (0..members).for_each(|node| area.internet.line_of(node).loss = 5);
        for is_reliable in [false, true] {
            let game = steady(&mut area, stream(&SENDERS, is_reliable, 10));
            let (share, cost, delay) = (100.0 * game.share(), game.cost(), game.delay(99));
            eprintln!(
                "  5 % loss, reliable {is_reliable}: {share:.1} %, {cost:.1} x, p99 {delay} ms"
            );
            assert!(share >= if is_reliable { 100.0 } else { 75.0 });
        }
    }
}
