//! A total outage as a real Prometheus sees it. `grafana` checks that a tile without data is red.

use serde_json::json;
use tempfile::TempDir;

use crate::support::{
    Service,
    dashboards::{DASHBOARDS, Prometheus, queries},
    privileged::require,
};

/// The job name in the shipped configurations, and the usual job name for annotated pods.
const JOBS: [&str; 2] = ["emnetchain", "kubernetes-pods"];

#[test]
#[ignore = "needs prometheus"]
fn a_total_outage_fires_a_critical_alert_and_empties_every_tile() {
    require(&["prometheus"]);
    let (dir, prometheus) = (TempDir::new().unwrap(), Prometheus::start());
    let start = || {
        let service = Service::start(dir.path(), &[]);
        let targets = [service.address("HTTP").to_string()];
        let group = |job| json!({ "targets": targets, "labels": { "job": job, "instance": "a" } });
        prometheus.discover(JOBS.map(group).into());
        service
    };
    // One instance without peers or chains has the fewest series, and no tile may be empty.
    let service = start();
    expect_outage(&prometheus, false);
    // The alert remembers a job by this record, which can lag one evaluation behind the tiles.
    prometheus.expect("job:emnetchain_ready:count", |jobs| jobs.len() == JOBS.len());

    drop(service);
    expect_outage(&prometheus, true);

    prometheus.discover(Vec::new());
    prometheus.expect("up offset 2s", <[f64]>::is_empty);
    expect_outage(&prometheus, true);

    let _service = start();
    expect_outage(&prometheus, false);
}

fn expect_outage(prometheus: &Prometheus, is_down: bool) {
    for job in JOBS {
        for tile in DASHBOARDS.into_iter().flat_map(queries).filter(|query| query.is_tile) {
            let query = prometheus.interpolate(&tile, job, "a");
            prometheus.expect(&query, |values| values.is_empty() == is_down);
        }
        let labels = r#"alertname="EMNetChainDown",alertstate="firing",severity="critical""#;
        let alert = format!("ALERTS{{{labels},job={job:?}}}");
        prometheus.expect(&alert, |firing| firing.len() == usize::from(is_down));
    }
}
