//! Checks the dashboards, alerts and manifests in `deploy/`: the metrics, runbook sections and
//! flags that they name must exist.
//!
//! In the ignored tests, a real Prometheus watches a real cluster: every query of every
//! panel must find something, and the right alerts must fire and clear.

#![allow(clippy::print_stderr, reason = "a test fails by panicking, and says why")]

mod addresses;
mod alerts;
mod crowd;
mod faults;
mod games;
mod grafana;
mod legibility;
mod links;
mod manifests;
mod ordinary_day;
mod outage;
mod panels;
mod privileged;
mod proxies;
mod sandbox;

use crate::support::{cluster, dashboards::read};

/// Returns the distinct words of `text` that start with `beginning`.
fn words<'a>(text: &'a str, beginning: &str) -> Vec<&'a str> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut words: Vec<_> =
        text.split(|c| !is_part(c)).filter(|word| word.starts_with(beginning)).collect();
    words.sort_unstable();
    words.dedup();
    words
}

/// Fails if the text names a metric that no instance has.
fn assert_metrics_exist(text: &str, place: &str) {
    for word in words(text, "emnetchain_") {
        let known = emnetchain_service::telemetry::metrics::Metrics::TABLE.iter().any(|metric| {
            let rest = word.strip_prefix(metric.name);
            match (rest, metric.kind) {
                (Some(""), kind) => kind != "Histogram",
                (Some("_bucket" | "_count" | "_sum"), kind) => kind == "Histogram",
                (Some(_) | None, _) => false,
            }
        });
        assert!(known, "{place}: no metric {word}");
    }
}
