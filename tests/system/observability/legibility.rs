//! Rules that keep the panels of all dashboards readable.

use serde_json::{Value, json};

use crate::support::dashboards::{DASHBOARDS, dashboard};

/// Returns every panel, with its dashboard and title.
fn panels() -> impl Iterator<Item = (String, Value)> {
    DASHBOARDS.into_iter().flat_map(|name| {
        let panels = dashboard(name)["panels"].as_array().unwrap().clone();
        panels.into_iter().map(move |panel| (format!("{name}: {}", panel["title"]), panel))
    })
}

fn graphs() -> impl Iterator<Item = (String, Value)> {
    panels().filter(|(_, panel)| panel["type"] == "timeseries")
}

fn style(graph: &Value) -> &Value {
    &graph["fieldConfig"]["defaults"]["custom"]
}

/// As a series, a limit of 20,000 would set the scale and flatten a usage of 50.
#[test]
fn limits_are_dashed_thresholds() {
    for (place, graph) in graphs() {
        for target in graph["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            if ["_max{", "_max_", "_quota_"].iter().any(|limit| query.contains(limit)) {
                let mapping =
                    json!({"fieldName": target["legendFormat"], "handlerKey": "threshold1"});
                let options = json!({"configRefId": target["refId"], "mappings": [mapping]});
                let expected = json!([{"id": "configFromData", "options": options}]);
                assert_eq!(graph["transformations"], expected, "{place}");
                assert_eq!(style(&graph)["thresholdsStyle"]["mode"], "dashed", "{place}");
            }
        }
    }
}

/// While a stacked series is zero, its line would cover the line of the series below it.
#[test]
fn stacks_have_no_outlines() {
    for (place, graph) in graphs().filter(|(_, graph)| style(graph)["stacking"].is_object()) {
        assert_eq!(style(&graph)["lineWidth"], 0, "{place}");
    }
}

/// `viz` stays false, because a graph whose series are all hidden would lose its axis.
#[test]
fn graphs_by_label_hide_series_that_are_always_zero() {
    let hidden = json!({
        "matcher": {"id": "byValue", "options": {"reducer": "allIsZero"}},
        "properties": [
            {"id": "custom.hideFrom", "value": {"legend": true, "tooltip": true, "viz": false}},
            {"id": "custom.lineWidth", "value": 0},
        ],
    });
    for (place, graph) in graphs() {
        if graph["targets"].to_string().replace("{{instance}}", "").contains("{{") {
            let overrides = graph["fieldConfig"]["overrides"].as_array().unwrap();
            assert!(overrides.contains(&hidden), "{place}");
        }
    }
}

/// Without a soft maximum, Grafana scales zeros from 0 to 100, which as a share reads `10000%`.
#[test]
fn axes_are_readable_on_an_idle_service() {
    for (place, graph) in graphs() {
        let unit = &graph["fieldConfig"]["defaults"]["unit"];
        assert_ne!(unit, "pps", "{place}: half a packet a second would read `500 mp/s`");
        if style(&graph)["scaleDistribution"].is_null() {
            // Fractions of a bit would get the prefix milli too.
            let least = if unit == "bps" { 10.0 } else { 0.0 };
            let maximum = style(&graph)["axisSoftMax"].as_f64();
            assert!(maximum.is_some_and(|maximum| maximum > least), "{place}: {maximum:?}");
        }
    }
}

/// The sizes are estimates in pixels, for a window that is 1,366 pixels wide.
#[test]
fn titles_fit_on_a_laptop_screen() {
    let (column, letter, padding_and_icons) = (56, 7, 75);
    for (place, panel) in panels() {
        let needed = panel["title"].as_str().unwrap().len() as u64 * letter + padding_and_icons;
        assert!(needed <= panel["gridPos"]["w"].as_u64().unwrap() * column, "{place}");
    }
}
