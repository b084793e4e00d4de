//! How many copies a sender in a small room sends itself, on wide and on narrow lines.

use super::{
    game::{Workload, room},
    testbed::Testbed,
};

/// 160 kbit/s from the first member.
fn snapshots(is_reliable: bool, seconds: u32) -> Workload<'static> {
    Workload { bytes: 1000, hertz: 20, seconds, ..Workload::new(&[0], is_reliable) }
}

fn limit_uplink(area: &mut Testbed, node: usize, kilobits: Option<u64>) {
    area.internet.line_of(node).kilobits = kilobits;
}

#[test]
#[ignore = "slow"]
fn a_sender_with_room_reaches_each_member_in_one_hop_and_nobody_forwards() {
    let (mut area, all) = room(8);
    for (is_reliable, bytes, hertz) in
        [(true, 600, 60), (false, 600, 60), (true, 4097, 7), (true, 16 * 1024, 2)]
    {
        let workload = Workload { bytes, hertz, seconds: 3, ..Workload::new(&[0], is_reliable) };
        // A new link's congestion window is smaller than the longest message.
        Workload { seconds: 1, ..workload }.play(&mut area);
        let game = workload.play(&mut area);
        game.assert_delivered(&[0], &all, 60);
        game.assert_uploads(&all[1..], 0.1);
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "it prints the figures")]
#[ignore = "slow"]
fn a_sender_on_a_narrow_line_adapts_within_three_seconds_and_recovers_with_its_line() {
    for is_reliable in [false, true] {
        let (mut area, all) = room(12);
        limit_uplink(&mut area, 0, Some(1000));
        let first = snapshots(is_reliable, 3).play(&mut area);
        assert!(first.share() >= 0.8, "{}", first.share());
        // This time includes a probe for more capacity.
        let game = snapshots(is_reliable, 12).play(&mut area);
        let (share, delay) = (game.share(), game.delay(99));
        eprintln!("reliable {is_reliable}: {share:.3}, p99 {delay} ms");
        assert!(share >= 0.99 && delay <= 250, "{share}, {delay} ms");

        limit_uplink(&mut area, 0, None);
        snapshots(is_reliable, 14).play(&mut area);
        snapshots(is_reliable, 1).play(&mut area).assert_delivered(&[0], &all, 21);
    }
}

#[test]
#[ignore = "slow"]
fn a_line_that_drops_instead_of_queueing_gets_fewer_copies_too() {
    let (mut area, _) = room(8);
    limit_uplink(&mut area, 3, Some(600));
    area.internet.line_of(3).queue_max = 30;
    let workload = Workload { senders: &[3], ..snapshots(false, 3) };
    workload.play(&mut area);
    let game = workload.play(&mut area);
    assert!(game.share() >= 0.95, "{}", game.share());
}

#[test]
#[ignore = "slow"]
fn neither_light_loss_nor_a_slow_member_makes_a_sender_send_fewer_copies() {
    let (mut area, _) = room(5);
    area.internet.line_of(0).loss = 5;
    area.internet.line_of(1).standing_queue = 300;
    let game = snapshots(false, 10).play(&mut area);
    let mut others = game.arrivals.iter().filter(|it| it.1 != 1);
    assert!(game.share() >= 0.9 && others.all(|it| it.2 <= 21), "{:?}", game.arrivals);
}

#[test]
#[ignore = "slow"]
fn a_transfer_of_small_messages_is_uploaded_about_once() {
    let (mut area, all) = room(5);
    limit_uplink(&mut area, 0, Some(10_000));
    let transfer = Workload { bytes: 8000, hertz: 125, seconds: 2, ..Workload::new(&[0], true) };
    let game = transfer.play(&mut area);
    game.assert_delivered(&[0], &all, 1000);
    game.assert_uploads(&all, 0.4);
}
