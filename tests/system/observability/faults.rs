//! The overview shows a fault, names its instance, and has no green tile that contradicts it.
//! A real Prometheus scrapes real instances through the shipped job for Kubernetes.

use std::net::SocketAddr;

use emnetchain_common::base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{
    Service,
    cluster::Cluster,
    dashboards::{Prometheus, Series, panel_definition, queries},
    free_address,
    net::{Access, Net},
    privileged::require,
    process::Terminal,
};

const NAMESPACE: &str = "games";
const ALERTS: &str = "overview: Firing alerts";

/// Returns the target that Kubernetes discovery reports for one port of a pod.
fn pod(namespace: &str, app: &str, id: usize, port: &str, address: SocketAddr) -> Value {
    let labels = json!({
        "__meta_kubernetes_namespace": namespace,
        "__meta_kubernetes_pod_name": format!("{app}-{id}"),
        "__meta_kubernetes_pod_label_app_kubernetes_io_name": app,
        "__meta_kubernetes_pod_label_controller_revision_hash": address,
        "__meta_kubernetes_pod_container_port_name": port,
    });
    json!({ "targets": [address], "labels": labels })
}

/// Announces the running instances, and three targets that the overview must not show.
fn discover(prometheus: &Prometheus, cluster: &Cluster) {
    let mut targets = vec![
        pod(NAMESPACE, "emnetchain", 4, "raft", free_address()),
        pod(NAMESPACE, "database", 1, "http", free_address()),
        pod("staging", "emnetchain", 5, "http", free_address()),
    ];
    for id in cluster.running() {
        targets.push(pod(NAMESPACE, "emnetchain", id, "http", cluster.at(id).address("HTTP")));
    }
    prometheus.discover(targets);
}

fn start_healthy_cluster() -> (Cluster, Prometheus) {
    let (cluster, prometheus) = (Cluster::start(&[]), Prometheus::start_for_pods(NAMESPACE));
    discover(&prometheus, &cluster);
    let green =
        ["Serving", "Leader", "Ready instances", "Failure tolerance", "Restarts", "Relay in use"];
    expect_tiles(&prometheus, &green.map(|title| (title, "green")));
    prometheus
        .expect_series(ALERTS, |rows| matches!(rows, [row] if row.labels["alertname"] == "none"));
    (cluster, prometheus)
}

/// Returns a tile's colour: that of a value mapping, or else that of the highest threshold reached.
fn colour<'a>(tile: &'a Value, shown: &[Series]) -> &'a str {
    assert!(shown.len() <= 1, "{}: {shown:?}", tile["title"]);
    // The module `grafana` checks that every tile is red without data.
    let Some(series) = shown.first() else { return "red" };
    let (value, config) = (series.points[0].1, &tile["fieldConfig"]);
    let mut overrides = config["overrides"].as_array().unwrap().iter();
    let thresholds = overrides
        .find(|it| it["matcher"]["options"] == series.legend)
        .map_or(&config["defaults"]["thresholds"], |it| &it["properties"][0]["value"]);
    let mut steps = thresholds["steps"].as_array().unwrap().iter();
    let step = steps.rfind(|step| step["value"].as_f64().is_none_or(|least| value >= least));
    let mut mappings = config["defaults"]["mappings"].as_array().unwrap().iter();
    let mapping = mappings.find_map(|mapping| mapping["options"].get(value.to_string()));
    mapping.or(step).unwrap()["color"].as_str().unwrap()
}

/// Waits until these tiles have these colours, and no other tile of the overview is green.
fn expect_tiles(prometheus: &Prometheus, expected: &[(&str, &str)]) {
    for (title, wanted) in expected {
        let place = format!("overview: {title}");
        let tile = panel_definition(&place);
        prometheus.expect_series(&place, |shown| colour(&tile, shown) == *wanted);
    }
    for query in queries("overview").iter().filter(|query| query.is_tile) {
        let tile = panel_definition(&query.place);
        if expected.iter().all(|(title, _)| tile["title"] != *title) {
            prometheus.expect_series(&query.place, |shown| colour(&tile, shown) != "green");
        }
    }
}

/// Waits until the overview lists an alert, for this instance alone or for the whole cluster.
fn expect_alert(prometheus: &Prometheus, alert: &str, instance: Option<&str>) {
    prometheus.expect_series(ALERTS, |rows| {
        let rows = rows.iter().filter(|row| row.labels["alertname"] == alert);
        rows.map(|row| row.labels["instance"].as_str()).eq([instance])
    });
}

fn assert_one_row_for_each_instance(prometheus: &Prometheus) {
    for place in ["overview: Roles", "overview: Readiness", "overview: Uptime"] {
        let rows = prometheus.panel_since(place, clock::unix_seconds() - 600);
        let names = Vec::from_iter(rows.into_iter().map(|row| row.legend));
        assert_eq!(names, ["emnetchain-1", "emnetchain-2", "emnetchain-3"], "{place}");
    }
}

#[test]
#[ignore = "needs prometheus"]
fn the_overview_shows_a_crash_loop() {
    require(&["prometheus"]);
    let (mut cluster, prometheus) = start_healthy_cluster();
    let degraded = [
        ("Serving", "orange"),
        ("Ready instances", "orange"),
        ("Failure tolerance", "orange"),
        ("Restarts", "orange"),
        ("Leader", "green"),
        ("Relay in use", "green"),
    ];
    // To Prometheus, an instance that always crashes before its first scrape is simply down.
    cluster.kill(3);
    expect_alert(&prometheus, "EMNetChainInstanceDown", Some("emnetchain-3"));
    expect_tiles(&prometheus, &degraded);

    // Each start has a new address, as a replaced pod does.
    for restarts in 1..=3 {
        if restarts > 1 {
            cluster.kill(3);
        }
        cluster.start_these(&[3]);
        discover(&prometheus, &cluster);
        prometheus.expect_panel("overview: Restarts", |shown| shown == [f64::from(restarts)]);
    }
    // The fault must also show between two crashes, while all instances are ready.
    prometheus.expect_panel("overview: Ready instances", |ready| ready == [3.0]);
    prometheus.expect_panel("overview: Failure tolerance", |more| more == [1.0]);
    expect_alert(&prometheus, "EMNetChainCrashLoop", Some("emnetchain-3"));
    expect_tiles(&prometheus, &degraded);
    assert_one_row_for_each_instance(&prometheus);
}

#[test]
#[ignore = "needs prometheus"]
fn the_overview_shows_a_lost_quorum_and_its_return() {
    require(&["prometheus"]);
    let (mut cluster, prometheus) = start_healthy_cluster();
    // The leader survives, because it is the instance most likely to report stale health.
    let followers = cluster.followers();
    followers.iter().for_each(|id| cluster.kill(*id));
    expect_alert(&prometheus, "EMNetChainNoLeader", None);
    let verdicts = ["Serving", "Leader", "Ready instances", "Failure tolerance"];
    expect_tiles(&prometheus, &verdicts.map(|title| (title, "red")));
    let (down, not_ready) = (-1.0, 0.0);
    let states = [1, 2, 3].map(|id| if followers.contains(&id) { down } else { not_ready });
    prometheus.expect_panel("overview: Readiness", |shown| shown == states);
    assert_one_row_for_each_instance(&prometheus);

    cluster.start_these(&followers);
    discover(&prometheus, &cluster);
    let green = verdicts.into_iter().chain(["Relay in use"]).map(|title| (title, "green"));
    expect_tiles(&prometheus, &Vec::from_iter(green));
}

#[test]
#[ignore = "needs root, nft, dnsmasq, prometheus"]
fn the_overview_shows_a_relay_without_free_allocations() {
    expect_full_relay(["--relay-allocations-max", "2"], "allocations", "relay: Allocations in use");
}

#[test]
#[ignore = "needs root, nft, dnsmasq, prometheus"]
fn the_overview_shows_a_relay_without_free_bandwidth() {
    expect_full_relay(["--relay-rate-max", "100kbit"], "bandwidth", "relay: Bandwidth in use");
}

/// Fills a relay that has a low limit, with two nodes that have no direct path to each other.
fn expect_full_relay([flag, limit]: [&str; 2], bound: &str, relay_tile: &str) {
    require(&["prometheus"]);
    let (mut net, dir) = (Net::new(), TempDir::new().unwrap());
    let sites = [Access::Public, Access::Symmetric, Access::Symmetric];
    (1..).zip(sites).for_each(|(site, access)| _ = net.add(site, access));
    let (service, prometheus) = net.host(1).within(|| {
        let addresses = ["0.0.0.0:8081", "0.0.0.0:8080", "127.0.0.1:9180"];
        let flags = [flag, limit, "--udp-addr", "0.0.0.0:3478"].map(str::to_owned).into();
        let service = Service::try_start_at(addresses, &[], dir.path(), flags).unwrap();
        (service, Prometheus::start_for_pods(NAMESPACE))
    });
    prometheus.discover(vec![pod(NAMESPACE, "emnetchain", 1, "http", service.address("HTTP"))]);
    let tiles = |serving, relay| {
        let unaffected = ["Leader", "Ready instances", "Restarts"].map(|title| (title, "green"));
        [&[("Serving", serving), ("Relay in use", relay)], &unaffected[..]].concat()
    };
    expect_tiles(&prometheus, &tiles("green", "green"));

    let url = format!("emnet://{}/room", net.ip(1));
    let nodes = [2, 3].map(|site| {
        let mut command = net.host(site).command(env!("CARGO_BIN_EXE_EMNetChain"));
        Terminal::named("a node", command.args(["node", &url, "--stdin", "--details"]))
    });
    nodes[0].expect("relay");
    (0..200).for_each(|_| nodes[0].type_line(&"x".repeat(1000)));
    prometheus.expect_panel(relay_tile, |share| share == [1.0]);
    expect_alert(&prometheus, "EMNetChainRelayFull", Some("emnetchain-1"));
    prometheus.expect_series(ALERTS, |rows| rows.iter().any(|row| row.labels["detail"] == bound));
    expect_tiles(&prometheus, &tiles("orange", "red"));
}
