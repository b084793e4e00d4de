//! Partial failures: when a leader gives way and when it stays, and what operators are told.

use std::assert_matches;

use openraft::async_runtime::WatchReceiver as _;

use super::*;
use crate::{
    cluster::{
        membership::change::{Change, ChangeError},
        status::rejoin::Rejoin,
    },
    storage::sim_disk::Pace,
};

/// Starts three instances, of which instance 1 has led for long enough that all connections count
/// as steady. Returns them, and the term.
async fn led_by_the_first(wires: &Wires, seed: u64) -> (Vec<Instance>, u64) {
    runtime::follow_seed(seed);
    let three = found(wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(5.0).await;
    let term = three[0].status().term;
    (three, term)
}

fn handovers(instance: &Instance, reason: &str) -> u64 {
    instance.metrics.raft_handovers.with_label_values(&[reason]).get()
}

fn transfer(id: u64) -> Change {
    Change::TransferLeader(Some(InstanceId(id)))
}

#[tokio::test(start_paused = true)]
async fn the_voter_that_reaches_both_sides_of_a_cut_link_takes_over_and_stays() {
    let wires = Wires::default();
    let (three, term) = led_by_the_first(&wires, 81).await;
    wires.set_apart(1, 2, true);
    seconds(5.0).await;
    assert_eq!(leader(&three).await, 2);
    assert_eq!(handovers(&three[0], "fewer_instances"), 1);
    seconds(3.0).await;
    assert!(three.iter().all(|it| it.unready_reason().is_none()));

    // The fault is reported although every instance serves.
    let exported = r#"emnetchain_raft_peer_fault{fault="unreachable",peer="2"} 1"#;
    assert_says(&three[0].metrics.render(), &[exported]);
    let text = three[0].peer_faults().concat();
    assert_says(&text, &["this instance cannot connect to instance 2 at host-2:7000"]);
    assert_says(&three[2].peer_faults().concat(), &["instance 1 cannot connect to instance 2"]);
    let needed = || Vec::from_iter(three.iter().map(|it| it.is_needed_for_quorum()));
    assert_eq!(needed(), [false, false, true]);
    let refused = three[2].change(transfer(1)).await.unwrap_err().to_string();
    assert_says(&refused, &["instance 1 could serve only 2 instances instead of 3"]);

    wires.set_apart(1, 2, false);
    seconds(12.0).await;
    assert!(!three[0].metrics.render().contains(exported) && three[0].peer_faults().is_empty());
    assert_eq!(needed(), [false; 3]);
    assert_eq!((leader(&three).await, three[2].status().term), (2, term + 1));
}

#[tokio::test(start_paused = true)]
async fn a_short_cut_and_a_dead_follower_move_no_leader_and_raise_no_fault() {
    let wires = Wires::default();
    let (mut three, term) = led_by_the_first(&wires, 82).await;
    wires.set_apart(1, 2, true);
    seconds(0.8).await;
    wires.set_apart(1, 2, false);
    seconds(5.0).await;
    let disk = three.pop().unwrap().stop();
    seconds(8.0).await;
    assert!(three.iter().all(|it| it.peer_faults().is_empty() && it.is_needed_for_quorum()));
    three.push(Instance::start(&wires, Given::with(3, &[1, 2, 3]).on(disk)).await);
    seconds(8.0).await;
    assert_eq!((leader(&three).await, three[0].status().term), (0, term));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_cannot_be_dialled_gives_way_and_names_the_cause() {
    let wires = Wires::default();
    let (three, term) = led_by_the_first(&wires, 83).await;
    wires.set_cut(2, 1, true);
    wires.set_cut(3, 1, true);
    let begun = clock::now();
    three[1].write(vec![add_peer(1)]).await;
    assert!(clock::now() - begun < Duration::from_secs(3), "{:?}", clock::now() - begun);
    seconds(8.0).await;
    assert_eq!((handovers(&three[0], "no_quorum"), three[1].status().term), (1, term + 1));
    let why = three[0].unready_reason().unwrap();
    assert_says(&why, &["leads the other instances, but its heartbeats do not arrive here"]);
    let text = three[0].peer_faults().concat();
    assert_says(&text, &["instance 2 cannot connect to this instance at host-1:7000"]);
}

#[tokio::test(start_paused = true)]
async fn a_transfer_reports_success_although_the_new_leader_cannot_dial_the_old_leader() {
    let wires = Wires::default();
    let (three, _) = led_by_the_first(&wires, 84).await;
    wires.set_cut(2, 1, true);
    wires.set_cut(3, 1, true);
    seconds(0.8).await;
    assert_eq!(three[0].change(transfer(2)).await, Ok("instance 2 leads".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn a_failed_transfer_ends_and_the_leader_writes_again() {
    let wires = Wires::default();
    let (three, term) = led_by_the_first(&wires, 85).await;
    three[1].disk.set_pace("raft", Pace::Hangs);
    three[0].write(vec![add_peer(1)]).await;
    let refused = three[0].change(transfer(2)).await.unwrap_err();
    assert_matches!(&refused, ChangeError::Refused(why) if why.contains("keeps the leadership"));
    three[0].write(vec![add_peer(2)]).await;
    assert_eq!((three[0].status().role, three[0].status().term), ("leader", term));
}

#[tokio::test(start_paused = true)]
async fn of_two_transfers_at_once_only_the_first_takes_effect() {
    let wires = Wires::default();
    let (three, term) = led_by_the_first(&wires, 86).await;
    let (to_2, to_3) = tokio::join!(three[0].change(transfer(2)), three[0].change(transfer(3)));
    let winner = leader(&three).await;
    assert_eq!((to_2.is_ok(), to_3.is_ok()), (winner == 1, winner == 2));
    assert_eq!(three[winner].status().term, term + 1);
}

#[tokio::test(start_paused = true)]
async fn equally_slow_disks_keep_their_leader_even_while_the_log_is_compacted() {
    runtime::follow_seed(87);
    let bounds = LogBounds { snapshot_after_entries: 4, entries_kept: 1 };
    let three = found_with(&Wires::default(), &[1, 2, 3], |given| Given { bounds, ..given }).await;
    lead(&three, 1).await;
    seconds(2.0).await;
    let purged = || three[0].raft.metrics().borrow_watched().purged;
    let before = (three[0].status().term, purged());
    three.iter().for_each(|it| it.disk.set_pace("raft", Pace::Slow(1500, 1500)));
    for number in 0..8 {
        three[1].write((0..20).map(|it| add_peer(20 * number + it)).collect()).await;
    }
    assert!(purged() > before.1);
    assert_eq!((three[0].status().role, three[0].status().term), ("leader", before.0));
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_all_idle_disks_moves_no_leader() {
    let (three, term) = led_by_the_first(&Wires::default(), 88).await;
    // Only the leader's disk shows the stall at first, when it is next probed.
    three[0].disk.set_pace("raft", Pace::Hangs);
    let pending = three[0].metrics.disk_pending.with_label_values(&["log"]);
    until("a write is pending", || pending.get() > 0.0).await;
    three.iter().for_each(|it| it.disk.set_pace("raft", Pace::Hangs));
    seconds(8.0).await;
    three.iter().for_each(|it| it.disk.set_pace("raft", Pace::Quick));
    three[1].write(vec![add_peer(1)]).await;
    assert_eq!((handovers(&three[0], "stalled"), three[0].status().term), (0, term));
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_slow_disk_keeps_its_sessions() {
    let (three, _) = led_by_the_first(&Wires::default(), 91).await;
    three[0].write(vec![connect(2, 1)]).await;
    three[1].disk.set_pace("raft", Pace::Slow(2500, 2500));
    for number in 0..12 {
        three[1].write(vec![add_peer(number)]).await;
        seconds(0.7).await;
    }
    assert_eq!((three[0].metrics.lives_ended.get(), three[1].life()), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_answers_only_heartbeats_is_not_counted_on() {
    let (three, _) = led_by_the_first(&Wires::default(), 89).await;
    three[0].write(vec![connect(2, 1)]).await;
    three[1].disk.set_pace("raft", Pace::Hangs);
    three[0].write(vec![add_peer(1)]).await;
    seconds(4.0).await;
    assert_eq!(three[0].status().failure_tolerance(), Some(0));
    let refused = three[0].change(Change::Remove(InstanceId(3))).await.unwrap_err().to_string();
    assert_says(&refused, &["the cluster would lose its quorum"]);
    assert_eq!(three[0].metrics.lives_ended.get(), 0, "its disk may only be slow");
    seconds(2.0).await;
    assert_eq!(three[0].metrics.lives_ended.get(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_returns_is_ready_only_when_it_could_replace_another() {
    let wires = Wires::default();
    let (three, _) = led_by_the_first(&wires, 90).await;
    let mut rejoin = Rejoin::default();
    let mut check_for = async |time: f64| {
        for _ in 0..(time * 10.0) as u32 {
            rejoin.check(&three[2]);
            seconds(0.1).await;
        }
        rejoin.check(&three[2]).unwrap_or_default()
    };
    assert_eq!(check_for(1.0).await, "");
    wires.set_apart(1, 3, true);
    wires.set_apart(2, 3, true);
    wires.0.lock().unwrap().blocks_entries = true;
    three[0].write(vec![add_peer(1)]).await;
    check_for(4.0).await;

    wires.set_apart(1, 3, false);
    assert_says(&check_for(4.0).await, &["reconnecting to instance 2"]);
    assert_eq!(three[2].unready_reason(), None, "it hears the leader");
    wires.set_apart(2, 3, false);
    assert_says(&check_for(5.0).await, &["catching up"]);
    assert_says(&three[2].replication_lag().unwrap(), &["has received no log entry for"]);
    wires.0.lock().unwrap().blocks_entries = false;
    assert_eq!((check_for(2.0).await.as_str(), three[2].replication_lag()), ("", None));
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_once_took_its_leader_for_dead_protects_it_again() {
    runtime::follow_seed(78);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(5.0).await;
    let term = three[0].status().term;
    wires.0.lock().unwrap().rejected.insert((InstanceId(2), InstanceId(1)));
    wires.set_cut(2, 1, true);
    wires.set_cut(2, 1, false);
    seconds(0.9).await;
    wires.0.lock().unwrap().rejected.clear();
    seconds(10.0).await;
    wires.set_cut(1, 3, true);
    seconds(1.3).await;
    wires.set_cut(1, 3, false);
    seconds(5.0).await;
    assert!(three.iter().all(|it| it.status().term == term), "a healthy leader was deposed");
}
