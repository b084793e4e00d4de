//! Entries, proposals and snapshots on lines that take far longer for them than any timeout.

use std::sync::atomic::Ordering;

use futures_util::future::join_all;

use super::*;
use crate::cluster::{
    membership::change::{Change, ChangeError},
    replication::proposer::EntryWriter as _,
};

/// A line on which one entry of [`large_entry`] takes five seconds.
const VERY_THIN: u32 = 4000;
const THIN: u32 = 32_000;

/// The approximate size of [`large_entry`].
const ENTRY_BYTES: f64 = 21_500.0;

fn large_entry(number: u64) -> Vec<Command> {
    (0..100).map(|offset| add_peer(100 * number + offset)).collect()
}

async fn write_large_entries(at: &Instance, count: u64) {
    for number in 0..count {
        at.write(large_entry(number)).await;
    }
}

fn set_isolated(wires: &Wires, id: u64, is_isolated: bool) {
    (1..=3).filter(|other| *other != id).for_each(|other| wires.set_apart(id, other, is_isolated));
}

fn assert_about(what: &str, actual: f64, expected: f64) {
    assert!(actual <= 1.2 * expected, "{what}: {actual} instead of {expected}");
}

async fn promote(by: &Instance, id: u64) -> Result<String, ChangeError> {
    by.change(Change::Promote(InstanceId(id))).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_catches_up_at_the_rate_of_its_line_and_gets_each_entry_once() {
    for (rate, entries, next_leader) in [(THIN, 40, 1), (THIN, 40, 2), (2 * VERY_THIN, 10, 1)] {
        runtime::follow_seed(90);
        let wires = Wires::default();
        let three = found(&wires, &[1, 2, 3]).await;
        lead(&three, 1).await;
        write_large_entries(&three[0], 20).await;
        seconds(1.0).await;
        set_isolated(&wires, 3, true);
        for number in 20..20 + entries {
            three[0].write(large_entry(number)).await;
        }
        // A new leader must search for the end of the follower's log.
        let leader = &three[lead(&three[..2], next_leader).await];
        let (term, carried) = (leader.status().term, wires.set_rate(&[3], rate));
        set_isolated(&wires, 3, false);
        let (begun, bytes) = (clock::now(), entries as f64 * ENTRY_BYTES);
        seconds(10.0).await;
        assert_says(&three[2].replication_lag().unwrap(), &["catching up", "entries behind"]);
        assert_eq!(leader.warnings(), ["instance 3 is catching up with the log"]);
        assert_eq!(leader.failure_tolerance(), Some(0));
        assert!(leader.status().members[&three[2].id].silence < Some(Duration::from_secs(3)));
        until("it has everything", || three[2].peers() == leader.peers()).await;
        assert_about("seconds", (clock::now() - begun).as_secs_f64(), bytes / f64::from(rate));
        assert_about("bytes", carried.load(Ordering::Relaxed) as f64, bytes);
        seconds(1.0).await;
        assert_eq!((leader.warnings(), leader.failure_tolerance()), (Vec::new(), Some(1)));
        assert_eq!((leader.status().term, three[2].replication_lag()), (term, None));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn equally_thin_lines_keep_their_leader_and_no_proposal_is_repeated() {
    for (rate, entries, writer) in [(THIN, 8 * 4, 0), (THIN, 8 * 4, 1), (VERY_THIN, 4, 1)] {
        runtime::follow_seed(91);
        let wires = Wires::default();
        let three = found(&wires, &[1, 2, 3]).await;
        wires.set_rate(&[1, 2, 3], rate);
        seconds(10.0).await;
        lead(&three, 1).await;
        seconds(10.0).await;
        let (term, now) = (three[0].status().term, || three[0].view().read(|it| it.now()));
        three[0].write(vec![Command::Tick]).await;
        let (begun, log_time) = (clock::now(), now());
        let writes = (0..entries).map(|it| three[writer].router.write(None, large_entry(it)));
        for written in join_all(writes).await {
            written.unwrap();
        }
        assert!(clock::now() - begun > Duration::from_secs(20), "the lines were busy");
        assert!(three.iter().all(|it| it.status().term == term && it.life() == 1));
        three[0].write(vec![Command::Tick]).await;
        if writer == 0 {
            assert!(now().ms_since(log_time) < 4000, "the delay counts against no deadline");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_on_a_thin_line_gives_way_to_voters_on_a_fast_line() {
    runtime::follow_seed(92);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    wires.set_rate(&[1], THIN);
    seconds(10.0).await;
    lead(&three, 1).await;
    seconds(40.0).await;
    assert_eq!(leader(&three).await, 0, "the line is fast enough for an idle cluster");
    let (begun, router) = (clock::now(), three[0].router.clone());
    tokio::spawn(join_all((0..32).map(move |it| router.write(None, large_entry(it)))));
    seconds(0.1).await;
    three[1].write(vec![Command::Tick]).await;
    assert!(clock::now() - begun < Duration::from_secs(6), "{:?}", clock::now() - begun);
    assert_ne!(three[1].status().leader, Some(three[0].id));
}

/// Returns an instance whose log begins after a snapshot of about a megabyte, and a new learner.
async fn learner_that_needs_a_snapshot(
    wires: &Wires,
    free: Option<i64>,
) -> (Instance, Instance, f64) {
    let bounds = LogBounds { snapshot_after_entries: 40, entries_kept: 2 };
    let one = Instance::start(wires, Given { bounds, ..Given::alone(1) }).await;
    until("it serves", || one.serves()).await;
    write_large_entries(&one, 45).await;
    let bytes = one.backup().await.unwrap().bytes();
    seconds(3.0).await;
    let two = Instance::start(wires, Given::with(2, &[1])).await;
    if let Some(free) = free {
        two.metrics.disk_size.set(1 << 30);
        two.metrics.disk_free.set(free);
    }
    one.change(Change::Add { instance: two.id, member: Member::at(address(2)) }).await.unwrap();
    (one, two, bytes as f64)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_snapshot_resumes_after_outages_and_its_progress_is_shown() {
    runtime::follow_seed(93);
    let wires = Wires::default();
    let carried = wires.set_rate(&[2], THIN);
    let (one, two, bytes) = learner_that_needs_a_snapshot(&wires, None).await;
    let mut share = 0.0;
    for _ in 0..3 {
        seconds(4.0).await;
        let refusal = promote(&one, 2).await.unwrap_err().to_string();
        assert_says(&refusal, &["instance 2 is receiving a snapshot: ", " % of 1."]);
        assert_says(&one.warnings().concat(), &["instance 2 is receiving a snapshot: "]);
        assert_says(&two.incoming_snapshot().unwrap(), &["it is receiving a snapshot: "]);
        assert!(one.status().members[&two.id].silence < Some(Duration::from_secs(3)));
        let (recipient, now) = one.snapshot_progress().remove(0);
        assert!(recipient == "2" && now > share, "{now} after {share}");
        share = now;
        wires.set_apart(1, 2, true);
        // These entries would compact the log past the snapshot, if it were not being sent.
        for _ in 0..50 {
            one.write(vec![Command::Tick]).await;
        }
        seconds(4.0).await;
        assert_eq!((one.snapshot_progress(), two.incoming_snapshot()), (Vec::new(), None));
        wires.set_apart(1, 2, false);
    }
    until("it serves", || two.serves()).await;
    assert_about("bytes", carried.load(Ordering::Relaxed) as f64, bytes);
    assert_eq!((two.view().installed(), two.peers()), (1, one.peers()));
    assert_eq!(promote(&one, 2).await.unwrap(), "instance 2 votes");
    assert_eq!((one.warnings(), two.incoming_snapshot()), (Vec::new(), None));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_snapshot_that_does_not_fit_is_refused_with_the_cause_and_retried_later() {
    runtime::follow_seed(94);
    let wires = Wires::default();
    let carried = wires.set_rate(&[2], 10_000_000);
    let (one, two, bytes) = learner_that_needs_a_snapshot(&wires, Some(500_000)).await;
    seconds(100.0).await;
    let cause = ["cannot receive a snapshot of 1.", "its disk", "only 0.5 MB are free"];
    assert_says(&promote(&one, 2).await.unwrap_err().to_string(), &cause);
    assert_says(&one.warnings().concat(), &cause);
    assert_says(&two.incoming_snapshot().unwrap(), &cause);
    assert!((carried.load(Ordering::Relaxed) as f64) < bytes / 5.0, "the file was sent in vain");
    // The file would fit, but not the image beside it.
    two.metrics.disk_free.set(2_500_000);
    seconds(40.0).await;
    assert_says(&two.incoming_snapshot().unwrap(), &["only 2.5 MB are free, and installing it"]);
    assert!((carried.load(Ordering::Relaxed) as f64) < bytes / 5.0, "the file was sent in vain");
    two.metrics.disk_free.set(20_000_000);
    until("it serves", || two.serves()).await;
    assert_eq!(two.incoming_snapshot(), None);
    until("the leader sees that it has caught up", || one.warnings().is_empty()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_snapshot_is_not_installed_if_the_disk_has_filled_up_during_the_transfer() {
    runtime::follow_seed(97);
    let wires = Wires::default();
    wires.set_rate(&[2], THIN);
    let (_one, two, _) = learner_that_needs_a_snapshot(&wires, Some(20_000_000)).await;
    seconds(4.0).await;
    assert_says(&two.incoming_snapshot().unwrap(), &["it is receiving a snapshot: "]);
    two.metrics.disk_free.set(0);
    seconds(60.0).await;
    assert_says(&two.incoming_snapshot().unwrap(), &["only 0.0 MB are free"]);
    assert_eq!(two.view().installed(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_learner_is_not_promoted_while_a_few_large_entries_are_on_their_way() {
    runtime::follow_seed(95);
    let wires = Wires::default();
    let one = Instance::start(&wires, Given::alone(1)).await;
    until("it serves", || one.serves()).await;
    write_large_entries(&one, 30).await;
    wires.set_rate(&[2], THIN);
    let two = Instance::start(&wires, Given::with(2, &[1])).await;
    one.change(Change::Add { instance: two.id, member: Member::at(address(2)) }).await.unwrap();
    assert_says(&promote(&one, 2).await.unwrap_err().to_string(), &["entries behind"]);
    assert_says(&two.write_delay_reason(PATIENCE).unwrap(), &["it is catching up"]);
    until("it serves", || two.serves()).await;
    assert_eq!(promote(&one, 2).await.unwrap(), "instance 2 votes");
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_deposed_during_a_promotion_does_not_blame_the_learner() {
    runtime::follow_seed(96);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    write_large_entries(&three[0], 30).await;
    wires.set_rate(&[4], THIN);
    let four = Instance::start(&wires, Given::with(4, &[1, 2, 3])).await;
    let member = Member::at(address(4));
    three[0].change(Change::Add { instance: four.id, member }).await.unwrap();
    let deposing = async {
        seconds(1.0).await;
        lead(&three, 2).await
    };
    let (promoted, _) = tokio::join!(promote(&three[0], 4), deposing);
    assert_says(&promoted.unwrap_err().to_string(), &["instance 1 no longer leads; repeat this"]);
}

#[tokio::test(start_paused = true)]
async fn arriving_entries_stand_in_for_the_heartbeats_that_their_line_drops() {
    runtime::follow_seed(97);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    wires.set_rate(&[1, 2, 3], 2 * VERY_THIN);
    seconds(10.0).await;
    lead(&three, 1).await;
    seconds(10.0).await;
    let term = three[0].status().term;
    let dropping = async {
        seconds(1.0).await;
        wires.0.lock().unwrap().calls_held_until = Some(clock::now() + Duration::from_millis(1200));
        seconds(1.0).await;
        three[0].router.write(None, vec![Command::Tick]).await
    };
    let (large, small) = tokio::join!(three[0].router.write(None, large_entry(0)), dropping);
    assert!(large.is_ok() && small.is_ok(), "the leader has lost its lease: {small:?}");
    assert!(three.iter().all(|it| it.status().term == term));
}
