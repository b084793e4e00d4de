//! The cost of a join in a room whose members all watch the member list.

use std::{thread, time::Duration};

use emnetchain_common::base::clock;

use super::{
    baseline,
    instances::{Instances, Setup},
    members::crowd_program,
    scenario::paced,
    size,
    watch::Watch,
};
use crate::program;

/// Longer than a small room's interval between member list updates. A large room batches joins.
const JOIN_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the instance's CPU time per join, less what the room's pings cost meanwhile.
fn measure_join(program: &str) -> Duration {
    // The long form measures for two whole ping intervals, because pings come in waves.
    let (watchers, joins) = (size(60, 1000), size(4, 40));
    let period = JOIN_INTERVAL * joins as u32;
    let mut instances = Instances::new(Setup { program: program.to_owned(), ..Setup::default() });
    let mut members = instances.start_crowd(watchers + joins, usize::MAX);
    let mut watch = Watch::start(&mut instances);
    members.pace(paced());
    members.join(watchers, Duration::from_millis(2));
    watch.catch_up(&instances);
    // Wait until the service has announced the last joins to all watchers.
    thread::sleep(period / 10);

    let (began, before) = (clock::now(), instances.cpu_time());
    members.join(joins, JOIN_INTERVAL);
    thread::sleep((began + period).saturating_duration_since(clock::now()));
    let (elapsed, after) = (clock::now() - began, instances.cpu_time());
    thread::sleep(elapsed / 2);
    let idle = (instances.cpu_time() - after) * 2;
    let each = (after - before).saturating_sub(idle) / joins as u32;
    eprintln!("\n{program}: {each:.2?} per join among {watchers} watchers; idle CPU {idle:.2?}");

    watch.catch_up(&instances);
    assert_eq!(watch.seen.members.len(), watchers + joins);
    assert!(watch.seen.departed.is_empty() && watch.seen.rooms_with_new_host.is_empty());
    each
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn joins_among_many_watchers_displace_nobody() {
    crowd_program();
    let cost = measure_join(program());
    if let Some(baseline) = baseline() {
        let ratio = cost.div_duration_f64(measure_join(&baseline));
        eprintln!("=> CPU per join ÷ the baseline's: {ratio:.2}");
    }
}
