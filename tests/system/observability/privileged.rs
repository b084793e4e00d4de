//! A real Prometheus scrapes a real cluster: panels must find data, and alerts must fire and clear.
//! The tests need the package `prometheus`.

use std::{
    fs,
    net::SocketAddr,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use emnetchain_common::base::clock;
use tempfile::TempDir;

use super::{cluster::Cluster, crowd::Crowd};
use crate::support::{
    Client, Service,
    dashboards::{DASHBOARDS, Prometheus, queries},
    eventually,
    privileged::require,
};

/// Runs `promtool` in `deploy/prometheus`, and asserts that it succeeds.
fn promtool(arguments: &[&str], input: Option<&Path>) {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/prometheus");
    let stdin = input.map_or_else(Stdio::null, |path| fs::File::open(path).unwrap().into());
    let output =
        Command::new("promtool").args(arguments).current_dir(deploy).stdin(stdin).output().unwrap();
    let said = String::from_utf8_lossy_owned([output.stdout, output.stderr].concat());
    assert!(output.status.success(), "promtool {arguments:?}: {}\n{said}", output.status);
}

#[test]
#[ignore = "needs promtool"]
fn privileged_promtool_finds_no_fault() {
    require(&["promtool"]);
    for page in ["prometheus.yml", "local.yml"] {
        promtool(&["check", "config", "--lint=all", "--lint-fatal", page], None);
    }
    promtool(&["check", "rules", "--lint=all", "--lint-fatal", "rules.yml"], None);
    promtool(&["test", "rules", "tests.yml"], None);
}

#[test]
#[ignore = "needs prometheus, promtool"]
fn privileged_every_panel_shows_something_and_the_right_alerts_fire() {
    require(&["prometheus", "promtool"]);
    let mut cluster = Cluster::start(&["--udp-addr", "127.0.0.1:0"]);
    let prometheus = Prometheus::start();
    let mut known = [None; 3];
    prometheus.watch(&cluster, &mut known);
    prometheus.expect("sum(up)", |up| up == [3.0]);
    assert_eq!(prometheus.panel("raft: Snapshot age"), [0.0; 0], "there is none yet");
    // Requesting a backup makes the instance build a snapshot.
    let token = cluster.at(1).admin_header();
    let backup = format!("GET /api/v1/backup HTTP/1.1\r\nhost: localhost\r\n{token}\r\n");
    let _download = Client::say(cluster.at(1).address("HTTP"), backup);

    let page = TempDir::new().unwrap();
    fs::write(page.path().join("metrics"), cluster.at(1).get("/metrics").1).unwrap();
    promtool(&["check", "metrics"], Some(&page.path().join("metrics")));

    let mut crowd = Crowd::new(cluster.at(1));
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                crowd.make_history(&cluster);
            }
        });
        // Stop the load thread even after a panic, or the scope would never end.
        let asked = catch_unwind(AssertUnwindSafe(|| every_query_finds_something(&prometheus)));
        is_over.store(true, Ordering::Relaxed);
        asked.unwrap_or_else(|panic| resume_unwind(panic));
    });

    a_broken_link_is_told(&mut crowd, cluster.at(2), &prometheus);
    a_dead_leader_is_told(&mut cluster, &prometheus, &mut known);
}

/// Runs every panel's queries as Grafana would, and waits until each query returns a number.
fn every_query_finds_something(prometheus: &Prometheus) {
    let mut count = 0;
    for query in DASHBOARDS.into_iter().flat_map(queries) {
        for instance in instances(&query.place) {
            let asked = prometheus.interpolate(&query, "emnetchain", instance);
            eventually(&format!("{} shows something: {asked}", query.place), || {
                prometheus.ask(&asked).iter().any(|number| !number.is_nan()).then_some(())
            });
            count += 1;
        }
    }
    eprintln!("{count} queries of {} dashboards found something", DASHBOARDS.len());
}

/// Returns the `instance` values to query a panel with. The instance dashboard is queried for each.
fn instances(place: &str) -> &'static [&'static str] {
    if place.starts_with("instance:") { &["node1", "node2", "node3"] } else { &[".*"] }
}

/// Expects an alert while only one side of a gap has requested a repair, and none afterwards.
fn a_broken_link_is_told(crowd: &mut Crowd, service: &Service, prometheus: &Prometheus) {
    prometheus.expect_clear(&["EMNetChainChainBroken"]);
    crowd.lose_one(service, || prometheus.expect_firing(&["EMNetChainChainBroken"]));
    prometheus.expect_clear(&["EMNetChainChainBroken"]);
}

fn a_dead_leader_is_told(
    cluster: &mut Cluster,
    prometheus: &Prometheus,
    known: &mut [Option<SocketAddr>; 3],
) {
    let one_down =
        ["EMNetChainMembersDown", "EMNetChainFailureToleranceZero", "EMNetChainInstanceDown"];
    prometheus.expect_clear(&one_down);
    let first = cluster.leader();
    cluster.kill(first);
    prometheus.expect_firing(&one_down);
    prometheus.expect_clear(&["EMNetChainNoLeader", "EMNetChainDown"]);
    prometheus.expect_panel("overview: Failure tolerance", |more| more == [0.0]);
    let second = cluster.leader();
    cluster.kill(second);
    prometheus.expect_firing(&["EMNetChainDown", "EMNetChainNoLeader", "EMNetChainNotReady"]);
    the_registry_is_unknown(prometheus);
    cluster.start_these(&[first, second]);
    cluster.wait_ready();
    prometheus.watch(cluster, known);
    prometheus.expect_clear(&["EMNetChainNoLeader", "EMNetChainNotReady"]);
    prometheus.expect_clear(&one_down);
    prometheus.expect_panel("overview: Restarts", |restarts| restarts == [2.0]);
    for series in prometheus.panel_since("raft: Entries per second", clock::unix_seconds() - 60) {
        assert!(series.points.iter().all(|(_, rate)| *rate >= 0.0), "{series:?}");
    }
}

/// Without a quorum, the surviving instance exports stale registry figures. No panel may show them.
fn the_registry_is_unknown(prometheus: &Prometheus) {
    prometheus.expect("emnetchain_broken_links", |stale| stale == [0.0]);
    let tiles = ["chains", "overview"].into_iter().flat_map(queries).filter(|it| it.is_tile);
    let known = [
        "overview: Serving",
        "overview: Leader",
        "overview: Ready instances",
        "overview: Restarts",
    ];
    for tile in tiles.filter(|tile| !known.contains(&tile.place.as_str())) {
        prometheus.expect_panel(&tile.place, <[f64]>::is_empty);
    }
    for graph in ["overview: Links by path", "chains: Cut-off and abandoned clients"] {
        prometheus.expect_panel(graph, <[f64]>::is_empty);
    }
    let (no_leader, down) = (-2.0, -1.0);
    prometheus.expect_panel("overview: Roles", |roles| {
        roles.iter().filter(|role| **role == down).count() == 2 && roles.contains(&no_leader)
    });
}
