//! A cluster loses its leader or does a rolling restart, while two instances barely fit the crowd.

use std::{thread, time::Duration};

use emnetchain_common::base::clock;

use super::{
    instances::{Instances, Setup},
    scenario::Scenario,
    size,
    talkers::{Delivery, TALKERS_MAX},
};
use crate::is_soak;

/// How long the instances get to even out their sessions.
const BALANCE_TIMEOUT: Duration = Duration::from_secs(300);

/// The wait ends early once the fullest instance has been within this factor of the mean in
/// [`STEADY_SAMPLES`] consecutive samples.
const BALANCED: f64 = 1.1;
const STEADY_SAMPLES: usize = 3;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// Relayed links may change for this long after the restart of their relay. Rebalancing begins
/// later than that.
const RELAY_RECOVERY: Duration = Duration::from_secs(15);

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn failover_from_a_killed_leader_keeps_all_members() {
    let setup = Setup { instances: 3, ..Setup::default() };
    let mut scenario = Scenario::start(setup, size(240, 24_000));
    let (leader, term) = (scenario.instances.leader(), scenario.instances.term());
    // Unlike sessions, subscriptions leave out the extra connections of a node that is joining.
    let sessions = scenario.instances.metric("member_subscriptions")[usize::from(leader) - 1];
    let mark = scenario.mark();
    scenario.instances.kill(leader);
    let time = scenario.recover(&mark, sessions - TALKERS_MAX);
    eprintln!(
        "=> {sessions} sessions have moved after {time:.1?}; elections: {}; sessions: {:?}",
        scenario.instances.term() - term,
        scenario.instances.sessions(),
    );
    scenario.check(Delivery::Lossless);
}

/// While one instance is down, the other two are 96 % full. Clients choose their instance at
/// random, so many reach a full instance and must fail over to another instance.
#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn rolling_restart_of_nearly_full_instances_keeps_all_members() {
    let setup = Setup { instances: 3, connections_max: size(240, 16_000), ..Setup::default() };
    let count = 3 * setup.sessions_max() * 64 / 100;
    let mut scenario = Scenario::start(setup, count);
    let (term, mark) = (scenario.instances.term(), scenario.mark());
    let stopped_leaders = scenario.instances.restart_in_turn();
    scenario.recover(&mark, count);
    let elections = scenario.instances.term() - term;
    eprintln!("=> elections: {elections}; stopped leaders: {stopped_leaders}");
    if is_soak() {
        scenario.check_memberships();
        check_rebalancing(&mut scenario);
    } else {
        scenario.check(Delivery::Lossless);
    }
}

/// Checks that rebalancing the sessions changes no membership, host or link.
fn check_rebalancing(scenario: &mut Scenario) {
    let (mark, before) = (scenario.mark(), scenario.members.counts());
    report_balance(&scenario.instances);
    scenario.recover(&mark, 0);
    assert_eq!(scenario.members.counts().since(&before).get("new links"), 0);
    for talker in scenario.check(Delivery::Lossless) {
        for (at, event) in talker.events.iter().filter(|it| it.0 > mark.at + RELAY_RECOVERY) {
            let is_link_change = event["event"] == "down" || event["event"] == "link";
            assert!(!is_link_change, "a link has changed:{}", talker.story(*at));
        }
    }
}

fn report_balance(instances: &Instances) {
    let began = clock::now();
    let mut steady_samples = 0;
    loop {
        let (sessions, time) = (instances.sessions(), clock::now() - began);
        let mean = sessions.iter().sum::<usize>() as f64 / sessions.len() as f64;
        let ratio = *sessions.iter().max().unwrap() as f64 / mean;
        eprintln!("after {} s: {sessions:?}", time.as_secs());
        steady_samples = if ratio <= BALANCED { steady_samples + 1 } else { 0 };
        if steady_samples == STEADY_SAMPLES || time >= BALANCE_TIMEOUT {
            let moved = instances.metric("sessions_rebalanced_total");
            eprintln!("=> fullest ÷ mean: {ratio:.2} after {time:.0?}; rebalanced: {moved:?}");
            return;
        }
        thread::sleep(SAMPLE_INTERVAL);
    }
}
