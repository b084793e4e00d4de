//! Congestion control, the floor and overload, in virtual time.

use super::*;

const LOSSY: LineShape = LineShape { loss_percent: 1, ..CLEAN };
const SLOW: LineShape = LineShape { megabits: 5, ..CLEAN };
const BBR: TransportOptions = TransportOptions { congestion: Congestion::Bbr, ..CUBIC };
const UNLIMITED: TransportOptions = TransportOptions { unreliable_rate: u64::MAX, ..CUBIC };

/// 20 Mbit/s of 1,200-byte messages.
const VIDEO: u64 = 2083;

fn delivered(shape: LineShape, options: TransportOptions, per_second: u64, millis: u64) -> f64 {
    let mut pair = TransportPair::established(shape, options);
    let mut traffic = Traffic { unreliable_per_second: per_second, ..Traffic::default() };
    traffic.run(&mut pair, millis);
    traffic.finish(&mut pair)
}

#[test]
fn the_floor_keeps_the_offered_rate_at_random_loss() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let percent = delivered(LOSSY, TransportOptions { congestion, ..UNLIMITED }, VIDEO, 3000);
        assert!(percent >= 98.0, "{congestion:?}: {percent}");
    }
    let without = delivered(LOSSY, CUBIC, VIDEO, 3000);
    assert!(without < 50.0, "{without}");
}

#[test]
fn the_floor_holds_when_the_task_is_woken_late() {
    let mut pair = TransportPair::established(LOSSY, UNLIMITED);
    pair.wake_interval = ms(20);
    let mut traffic = Traffic { unreliable_per_second: VIDEO, ..Traffic::default() };
    traffic.run(&mut pair, 2000);
    let percent = traffic.finish(&mut pair);
    assert!(percent >= 98.0, "{percent}");
}

#[test]
fn the_floor_ends_at_the_stated_rate() {
    let options = TransportOptions { unreliable_rate: 10_000_000, ..CUBIC };
    let percent = delivered(LineShape { loss_percent: 5, ..CLEAN }, options, VIDEO, 3000);
    assert!((45.0..55.0).contains(&percent), "{percent}");
}

#[test]
fn the_floor_does_not_speed_up_a_transfer() {
    let [with, without] = [UNLIMITED, CUBIC].map(|options| {
        let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
        traffic.run(&mut TransportPair::established(LOSSY, options), 1000);
        traffic.transferred
    });
    assert!(with == without && with > 0, "{with}, {without}");
}

#[test]
fn heavy_loss_suspends_the_floor() {
    let mut pair = TransportPair::established(SLOW, UNLIMITED);
    let mut traffic = Traffic { unreliable_per_second: 1000, ..Traffic::default() };
    let sent_in_a_second = [1500, 1000].map(|pause| {
        pair.capture = Some(Default::default());
        traffic.run(&mut pair, 1000);
        let sent = pair.capture.take().unwrap()[CLIENT].len();
        traffic.run(&mut pair, pause);
        sent
    });
    // The line carries 490 full packets a second.
    assert!(sent_in_a_second[0] > 900 && sent_in_a_second[1] < 650, "{sent_in_a_second:?}");
}

#[test]
fn overload_keeps_messages_fresh_and_starves_no_stream() {
    for options in [CUBIC, UNLIMITED] {
        let mut pair = TransportPair::established(SLOW, options);
        let mut traffic =
            Traffic { unreliable_per_second: VIDEO, has_transfer: true, ..Traffic::default() };
        traffic.run(&mut pair, 3000);
        let before = traffic.transferred;
        pair.ends[CLIENT].send_ack(7);
        traffic.run(&mut pair, 1000);
        assert_eq!(pair.ends[SERVER].poll_ack(), Some(7));
        assert!(traffic.transferred > before + 20, "{before}, {}", traffic.transferred);
        assert!(traffic.finish(&mut pair) > 12.0, "{}", traffic.delays.len());
        assert!(traffic.delay_percentile(99) < 250, "{}", traffic.delay_percentile(99));
    }
}

#[test]
fn the_spare_rate_yields_before_a_deep_queue_is_full() {
    let shape = LineShape { megabits: 1, queue: ms(1000), ..CLEAN };
    let mut pair = TransportPair::established(shape, BBR);
    let mut traffic = Traffic { unreliable_per_second: 200, ..Traffic::default() };
    traffic.run(&mut pair, 8000);
    assert!(traffic.finish(&mut pair) > 35.0, "{}", traffic.delays.len());
    assert!(traffic.delay_percentile(100) < 600, "{}", traffic.delay_percentile(100));
}

#[test]
fn sixty_hertz_passes_a_transfer() {
    let shape = LineShape { megabits: 10, ..CLEAN };
    let mut pair = TransportPair::established(shape, UNLIMITED);
    let mut traffic =
        Traffic { unreliable_per_second: 60, has_transfer: true, ..Traffic::default() };
    traffic.run(&mut pair, 5000);
    let (transferred, percent) = (traffic.transferred, traffic.finish(&mut pair));
    assert!(percent >= 95.0 && transferred > 3500, "{percent} %, {transferred}");
    assert!(traffic.delay_percentile(95) < 100, "{}", traffic.delay_percentile(95));
}

#[test]
fn a_new_path_restarts_congestion_control_and_is_used_at_once() {
    for congestion in [Congestion::Cubic, Congestion::Bbr] {
        let options = TransportOptions { congestion, unreliable_rate: 0 };
        let mut pair = TransportPair::established(SLOW, options);
        let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
        traffic.run(&mut pair, 1000);
        assert!(pair.ends[CLIENT].window() > 20_000);
        pair.shape.loss_percent = 100;
        traffic.run(&mut pair, 4000);
        pair.shape.loss_percent = 0;
        pair.ends.iter_mut().for_each(|end| end.path_changed(pair.now));
        assert!((10_000..15_000).contains(&pair.ends[CLIENT].window()));
        let before = traffic.transferred;
        traffic.run(&mut pair, 500);
        assert!(traffic.transferred > before + 100, "{congestion:?}: {before}, {traffic:?}");
    }
}

#[test]
fn transfers_in_both_directions_share_a_line() {
    let mut pair = TransportPair::established(SLOW, CUBIC);
    let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
    let mut returned = 0;
    for _ in 0..300 {
        while pair.ends[SERVER].send_message(&message(0)) {}
        traffic.run(&mut pair, 10);
        returned += std::iter::from_fn(|| pair.ends[CLIENT].take_payload()).count();
    }
    assert!(traffic.transferred > 900 && returned > 900, "{}, {returned}", traffic.transferred);
}

/// Runs a load under BBR and a CUBIC transfer through one queue. Returns the messages that each
/// delivered, and the packets that the queue dropped during the slow starts and after them.
fn compete(shape: LineShape, load: Traffic, millis: u64) -> ([u32; 2], [u32; 2]) {
    const SLOW_START_MILLIS: u64 = 500;
    let mut flows = [(BBR, load), (CUBIC, Traffic { has_transfer: true, ..Traffic::default() })]
        .map(|(options, traffic)| (TransportPair::established(shape, options), traffic));
    let start = flows[0].0.now.max(flows[1].0.now);
    let mut busy_until = [start; 2];
    flows.iter_mut().for_each(|(pair, _)| pair.now = start);
    let mut overflows = [0; 2];
    for milli in 0..millis {
        // Neither flow is always the first to reach the queue.
        for turn in [milli, milli + 1] {
            let (pair, traffic) = &mut flows[turn as usize % 2];
            pair.busy_until = busy_until;
            traffic.run(pair, 1);
            busy_until = pair.busy_until;
            overflows[usize::from(milli >= SLOW_START_MILLIS)] +=
                std::mem::take(&mut pair.overflows);
        }
    }
    (flows.map(|(_, traffic)| traffic.transferred + traffic.delays.len() as u32), overflows)
}

/// BBR's probes are timed at random, and the library takes no seed. So the bounds of this test and
/// the next two are wide. The slow starts precede the first probe, and overflow alike in every run.
#[test]
fn bbr_shares_a_line_with_cubic() {
    for (has_transfer, unreliable_per_second) in [(true, 0), (false, 800)] {
        let load = Traffic { has_transfer, unreliable_per_second, ..Traffic::default() };
        let ([bbr, cubic], [at_start, later]) = compete(SLOW, load, 10_000);
        assert!(bbr.min(cubic) * 6 > bbr + cubic, "{has_transfer}: {bbr}, {cubic}");
        assert!(at_start <= 110 && later * 20 < bbr + cubic, "{has_transfer}: {at_start}, {later}");
    }
}

/// Returns the goodput of BBR in Mbit/s, after a warm-up.
fn goodput(shape: LineShape, warm_up: u64, millis: u64) -> f64 {
    let mut pair = TransportPair::established(shape, BBR);
    let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
    traffic.run(&mut pair, warm_up);
    let before = traffic.transferred;
    traffic.run(&mut pair, millis);
    f64::from(traffic.transferred - before) * 9.6 / millis as f64
}

#[test]
fn bbr_keeps_its_estimate_at_random_loss() {
    let megabits = goodput(LineShape { megabits: 15, loss_percent: 3, ..CLEAN }, 6000, 8000);
    assert!(megabits > 7.5, "{megabits}");
}

#[test]
fn bbr_fills_a_long_path_soon() {
    let shape = LineShape { megabits: 10, delay: ms(150), queue: ms(300), loss_percent: 0 };
    let megabits = goodput(shape, 3000, 1500);
    assert!(megabits > 5.0, "{megabits}");
}

#[test]
fn a_short_break_at_the_start_of_a_transfer_costs_little_more_than_its_length() {
    let shape = LineShape { megabits: 10, delay: ms(20), ..CLEAN };
    for congestion in [Congestion::Bbr, Congestion::Cubic] {
        for (start, length) in [(0, 60), (0, 700), (90, 100), (90, 400)] {
            let mut pair =
                TransportPair::established(shape, TransportOptions { congestion, ..BBR });
            let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
            traffic.run(&mut pair, start);
            pair.shape.loss_percent = 100;
            traffic.run(&mut pair, length);
            pair.shape.loss_percent = 0;
            // The retransmission backoff can double the break.
            traffic.run(&mut pair, length + 1500);
            // The line carries 980 full packets a second.
            let count = traffic.transferred;
            assert!(count > 1100, "{congestion:?}, {start}, {length}: {count}");
        }
    }
}

#[test]
fn a_quiet_spell_does_not_slow_the_next_transfer() {
    let shape = LineShape { megabits: 10, delay: ms(10), ..CLEAN };
    let mut pair = TransportPair::established(shape, BBR);
    let mut traffic = Traffic::default();
    for when in ["before the first transfer", "between two"] {
        for _ in 0..100 {
            pair.ends[CLIENT].send_unreliable(b"small", pair.now);
            pair.run(100);
            assert!(pair.ends[SERVER].poll_unreliable().is_some());
        }
        let before = traffic.transferred;
        traffic.has_transfer = true;
        traffic.run(&mut pair, 500);
        // The line carries 490 full packets in that time.
        assert!(traffic.transferred > before + 250, "{when}: {before}, {}", traffic.transferred);
        while traffic.transferred < traffic.sent {
            traffic.finish(&mut pair);
        }
    }
}

#[test]
fn bbr_keeps_its_rate_when_the_task_is_woken_late() {
    let shape = LineShape { megabits: 10, delay: ms(10), ..CLEAN };
    let mut pair = TransportPair::established(shape, BBR);
    pair.wake_interval = ms(20);
    let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
    traffic.run(&mut pair, 3000);
    let before = traffic.transferred;
    traffic.run(&mut pair, 3000);
    // The line carries 2,930 full packets in that time.
    assert!(traffic.transferred > before + 2000, "{before}, {}", traffic.transferred);
}

#[test]
fn bbr_stops_overflowing_the_queue_of_a_line_that_has_slowed() {
    let mut pair =
        TransportPair::established(LineShape { megabits: 10, delay: ms(40), ..CLEAN }, BBR);
    let mut traffic = Traffic { has_transfer: true, ..Traffic::default() };
    traffic.run(&mut pair, 2000);
    pair.shape = LineShape { megabits: 1, queue: ms(250), ..pair.shape };
    traffic.run(&mut pair, 10_000);
    let before = traffic.transferred;
    pair.overflows = 0;
    traffic.run(&mut pair, 10_000);
    // The line carries 980 full packets in that time.
    let delivered = traffic.transferred - before;
    assert!(pair.overflows < 100 && delivered > 700, "{}, {delivered}", pair.overflows);
}
