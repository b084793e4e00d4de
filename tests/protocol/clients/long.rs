//! Long-running nodes as real processes, with a slow clock or in a room that has had many visitors.

use std::time::Duration;

use emnetchain::client::Part;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    messaging::{Stage, receive, wait_for_link},
    *,
};
use crate::support::{PATIENCE, cpu_time, privileged::slow_clock, resident_kib};

const PROGRAM: &str = env!("CARGO_BIN_EXE_EMNetChain");

fn start_resident(mut program: Command, url: &str) -> Node {
    program.args(["node", url, "--stdin", "--details", "--name", "resident"]);
    let node = Node::start(program);
    node.hears("knows this node");
    node
}

/// Lets visitors join one after the other. Each broadcasts once and leaves.
async fn have_visitors(url: &str, count: usize) {
    for _ in 0..count {
        let visit = async {
            let visitor = emnetchain::client::Node::builder(url).join().await.unwrap();
            visitor.linked().await.unwrap();
            visitor.broadcast("a visit").await.unwrap();
            visitor.leave().await
        };
        assert_eq!(timeout(4 * PATIENCE, visit).await, Ok(Ok(())));
    }
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn a_newcomer_gets_the_broadcast_of_a_member_whose_clock_has_lost_12_s() {
    let stage = Stage::new();
    let mut slow = Command::new(PROGRAM);
    slow_clock(&mut slow);
    let mut resident = start_resident(slow, &stage.url);
    let maps = std::fs::read_to_string(format!("/proc/{}/maps", resident.child.id())).unwrap();
    assert!(maps.contains("libfaketime"));
    sleep(Duration::from_secs(240)).await;

    let mut newcomer = stage.join().await;
    wait_for_link(&newcomer, Part::Tail).await;
    resident.types("hello");
    assert_eq!(receive(&mut newcomer).await.1, b"resident: hello");
}

#[tokio::test]
#[ignore = "long"]
async fn a_paused_node_reports_a_missed_message_after_520_earlier_visitors() {
    let stage = Stage::new();
    let [_witness, sleeper] = [(); 2].map(|()| start_resident(Command::new(PROGRAM), &stage.url));
    have_visitors(&stage.url, 520).await;
    let has_missed = || sleeper.lines.lock().unwrap().iter().any(|it| it.contains("* missed"));
    assert!(!has_missed());

    sleeper.signal("STOP");
    sleep(Duration::from_secs(10)).await;
    have_visitors(&stage.url, 1).await;
    sleep(Duration::from_secs(50)).await;
    sleeper.signal("CONT");
    sleeper.hears("* missed");
}

/// The two long-running nodes are measured concurrently, so that a busy machine slows both equally.
#[tokio::test]
#[ignore = "long"]
async fn cpu_time_per_visit_and_memory_stay_flat_over_5000_visitors() {
    let stage = Stage::new();
    let [young_url, old_url] = ["young", "old"].map(|room| format!("{}/{room}", stage.url));
    let old = start_resident(Command::new(PROGRAM), &old_url);
    let mut memory = Vec::new();
    for _ in 0..4 {
        join_all([(); 8].map(|()| have_visitors(&old_url, 150))).await;
        memory.push(resident_kib(old.child.id()));
    }
    let young = start_resident(Command::new(PROGRAM), &young_url);
    let visit_both = async |count| {
        join_all([&young_url, &old_url].map(|url| have_visitors(url, count))).await;
        // Wait until the visitors' messages have expired from the message history.
        sleep(Duration::from_secs(45)).await;
        [&young, &old].map(|node| cpu_time(node.child.id()))
    };
    let (before, after) = (visit_both(200).await, visit_both(200).await);
    memory.push(resident_kib(old.child.id()));
    let [young_time, old_time] = [0, 1].map(|it| (after[it] - before[it]) / 200);
    let ratio = old_time.div_duration_f64(young_time);
    eprintln!("CPU time for a visit: {young_time:?} young, {old_time:?} old, ratio {ratio:.2}");
    eprintln!("KiB after 1,200, 2,400, 3,600, 4,800 and 5,200 visitors: {memory:?}");
    assert!(ratio <= 1.5 && memory[4] <= memory[2] + memory[2] / 20);
}
