//! A production cluster: three instances under one DNS name, with TLS, a crowd and legacy clients.
//! It survives a rolling restart and a `kill -9` of all instances, and the queries of the shipped
//! dashboards show both events in a real Prometheus.

use std::thread;

use emnetchain_common::base::clock;
use serde_json::json;

use super::{
    instances::{Instances, Setup, TlsKey},
    scenario::{DOWNTIME, Scenario},
    size,
    talkers::Delivery,
};
use crate::{
    faults::name::Name,
    is_soak,
    support::{
        Member, TestRng, crowd::Crowd, dashboards::Prometheus, eventually, history::History,
    },
};

const AWAITED: &str = "overview: Disconnected members";
const READY: &str = "overview: Ready instances";
const RESTARTS: &str = "overview: Restarts";
const SESSIONS: &str = "overview: Sessions by instance";
const SHED: &str = "overview: Handshakes dropped";

/// How many new responses the legacy clients must get before, between and after the faults.
const LEGACY_ANSWERS: u64 = 30;

#[test]
#[ignore = "needs root, nft, dnsmasq, openssl, prometheus"]
fn dashboards_show_a_rolling_restart_and_a_kill_of_all() {
    let count = size(160, 10_000);
    let setup = Setup { instances: 3, tls: Some(TlsKey::P256), ..Setup::default() };
    let mut scenario = Scenario::start(setup, count);
    let prometheus = start_prometheus(&scenario.instances);
    let (mut chance, history) = (TestRng::new(), History::default());
    let name = Name::new(scenario.instances.net.dns(), chance.fork());
    let legacy = Crowd::new(&name, &history);
    let since = clock::unix_seconds();
    expect_healthy(&prometheus, count, 0);
    let tip = extend_legacy_chain(&legacy, None, &mut chance);

    let mark = scenario.mark();
    scenario.instances.restart_in_turn();
    let rolling = recover_with_legacy_clients(&legacy, || scenario.recover(&mark, count));
    expect_healthy(&prometheus, count, 3);
    let tip = extend_legacy_chain(&legacy, Some(tip), &mut chance);

    // A small crowd could reconnect between two scrapes, so block it until Prometheus has noticed.
    if !is_soak() {
        scenario.members.pace(Some(0));
    }
    scenario.instances.kill_all();
    thread::sleep(DOWNTIME);
    let (mark, restarted_at) = (scenario.mark(), clock::unix_seconds());
    scenario.instances.start_all();
    if !is_soak() {
        prometheus.expect_panel(AWAITED, |values| values.iter().any(|it| *it >= count as f64));
        scenario.members.pace(None);
    }
    let outage = recover_with_legacy_clients(&legacy, || scenario.recover(&mark, count));
    expect_healthy(&prometheus, count, 6);
    extend_legacy_chain(&legacy, Some(tip), &mut chance);

    eprintln!("=> rolling restart: {rolling:.1?}; recovery from kill -9 of all: {outage:.1?}");
    for panel in [READY, SESSIONS, AWAITED, SHED] {
        print_panel(&prometheus, panel, since);
    }
    let mut awaited = prometheus.panel_since(AWAITED, restarted_at).into_iter();
    assert!(!is_soak() || awaited.any(|series| series.points.iter().any(|point| point.1 > 0.0)));
    history.assert_one_path(history.settled().len() + 1);
    scenario.check(Delivery::Lossless);
}

fn start_prometheus(instances: &Instances) -> Prometheus {
    let prometheus = Prometheus::start();
    let targets = (1..).zip(instances.running()).map(|(id, instance): (u8, _)| {
        json!({"targets": [instance.address("HTTP")], "labels": {"instance": format!("node{id}")}})
    });
    prometheus.discover(targets.collect());
    prometheus
}

/// Waits until the dashboard shows a whole cluster with all its members.
fn expect_healthy(prometheus: &Prometheus, members: usize, restarts: u8) {
    prometheus.expect_panel(RESTARTS, |values| values == [f64::from(restarts)]);
    prometheus.expect_panel(READY, |values| values == [3.0]);
    prometheus.expect_panel(AWAITED, |values| values.iter().copied().reduce(f64::max) == Some(0.0));
    eventually("the sessions of the instances add up to the crowd", || {
        let mut lines = prometheus.panel_since(SESSIONS, clock::unix_seconds());
        // The panel also draws the limit.
        lines.retain(|series| ["node1", "node2", "node3"].contains(&series.legend.as_str()));
        let sessions: f64 = lines.iter().filter_map(|series| Some(series.points.last()?.1)).sum();
        (sessions >= members as f64).then_some(())
    });
}

fn print_panel(prometheus: &Prometheus, panel: &str, since: u64) {
    let lines = prometheus.panel_since(panel, since);
    assert!(!lines.is_empty(), "{panel} has no data");
    for series in lines {
        let mut values = Vec::from_iter(series.points.iter().map(|point| point.1.round() as u64));
        values.dedup();
        eprintln!("{panel}, {}: {values:?}", series.legend);
    }
}

/// Has legacy clients join and repair, and returns the new tip of their chain. Call this between
/// faults, because the clients' oracle does not model the service's timeouts.
fn extend_legacy_chain(legacy: &Crowd<'_>, tip: Option<Member>, chance: &mut TestRng) -> Member {
    let enough = legacy.history.count() + LEGACY_ANSWERS;
    let has_enough = || (legacy.history.count() >= enough).then_some(());
    legacy.resume_while(tip, chance, || eventually("legacy clients are answered", has_enough)).0
}

/// Runs `recover` while each legacy client repeats its CONNECT and must get the same neighbours.
fn recover_with_legacy_clients<T>(legacy: &Crowd<'_>, recover: impl FnOnce() -> T) -> T {
    /// Ends the retries of the legacy clients if the test fails.
    struct AbandonOnPanic<'a>(&'a Crowd<'a>);

    impl Drop for AbandonOnPanic<'_> {
        fn drop(&mut self) {
            if thread::panicking() {
                self.0.door.abandon();
            }
        }
    }

    thread::scope(|scope| {
        let _guard = AbandonOnPanic(legacy);
        let settled = legacy.history.settled();
        let asking = scope.spawn(|| settled.into_iter().for_each(|it| legacy.come_back(it)));
        let result = recover();
        eventually("legacy clients are answered again", || asking.is_finished().then_some(()));
        result
    })
}
