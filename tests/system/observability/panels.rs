//! The dashboards: every panel, and its queries.

use std::collections::{BTreeMap, BTreeSet};

use super::{assert_metrics_exist, read};
use crate::support::dashboards::{DASHBOARDS, Query, dashboard, queries};

#[test]
fn dashboards_share_conventions_and_name_existing_metrics() {
    let mut uids = BTreeSet::new();
    for name in DASHBOARDS {
        let page = dashboard(name);
        assert_eq!(page["uid"], format!("emnetchain-{name}"));
        assert!(uids.insert(page["uid"].to_string()));
        assert_eq!(page["schemaVersion"], 41, "{name}");
        let variables = page["templating"]["list"].as_array().unwrap();
        let names: Vec<_> = variables.iter().map(|it| it["name"].as_str().unwrap()).collect();
        assert_eq!(names[..2], ["datasource", "job"], "{name}");
        for Query { place, text, .. } in queries(name) {
            assert!(text.contains(r#"job="$job""#), "{place} mixes clusters: {text}");
            assert_metrics_exist(&text, &place);
            for variable in text.split('$').skip(1) {
                let end = variable.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap();
                let variable = &variable[..end];
                let is_built_in = ["__range", "__rate_interval"].contains(&variable);
                assert!(is_built_in || names.contains(&variable), "{place}");
            }
        }
    }
}

/// The links between the dashboards pass variables on by name. `All` in one dashboard would select
/// nothing in another that expects a single value.
#[test]
fn variables_of_one_name_are_the_same_in_every_dashboard() {
    let mut known = BTreeMap::new();
    for name in DASHBOARDS {
        for variable in dashboard(name)["templating"]["list"].as_array().unwrap() {
            let first = known.entry(variable["name"].to_string()).or_insert(variable.clone());
            assert_eq!(variable, first, "{name}");
        }
    }
}

/// Grafana refuses to start with a second default, and replaces a data source of the same name.
#[test]
fn the_data_source_fits_beside_existing_ones_and_the_dashboards_select_it() {
    let source = read("grafana/datasource.yml");
    assert!(!source.contains("isDefault"), "{source}");
    let selected = &dashboard("overview")["templating"]["list"][0]["current"];
    assert_eq!([&selected["text"], &selected["value"]], ["EMNetChain", "emnetchain"]);
    assert!(source.contains("- name: EMNetChain\n    uid: emnetchain\n"), "{source}");
}

#[test]
fn the_overview_begins_with_the_players() {
    let page = dashboard("overview");
    let top = page["panels"].as_array().unwrap().iter().filter(|it| it["gridPos"]["y"] == 0);
    assert_eq!(
        Vec::from_iter(top.map(|panel| &panel["title"])),
        ["Members", "Rooms", "Joins, resumes and leaves", "Refusals by reason", "Relayed links"]
    );
}

/// A range query would go on showing the last value from before an outage.
#[test]
fn tiles_use_instant_queries() {
    for name in DASHBOARDS {
        let page = dashboard(name);
        for tile in page["panels"].as_array().unwrap().iter().filter(|it| it["type"] == "stat") {
            for target in tile["targets"].as_array().unwrap() {
                assert!(target["instant"] == true && target["range"] == false, "{name}: {target}");
            }
        }
    }
}

#[test]
fn every_metric_is_on_a_dashboard_or_in_an_alert() {
    let shown = DASHBOARDS.iter().flat_map(|name| queries(name)).map(|query| query.text);
    let text = shown.collect::<Vec<_>>().join("\n") + &read("prometheus/rules.yml");
    for metric in emnetchain_service::telemetry::metrics::Metrics::TABLE {
        assert!(text.contains(metric.name), "no panel shows {}", metric.name);
    }
}

#[test]
fn panels_do_not_overlap_and_have_descriptions() {
    for name in DASHBOARDS {
        let mut taken = BTreeSet::new();
        for panel in dashboard(name)["panels"].as_array().unwrap() {
            let title = panel["title"].as_str().unwrap();
            let at = |key: &str| panel["gridPos"][key].as_u64().unwrap();
            assert!(at("x") + at("w") <= 24, "{name}: {title} is too far right");
            for (x, y) in (at("x")..at("x") + at("w"))
                .flat_map(|x| (at("y")..at("y") + at("h")).map(move |y| (x, y)))
            {
                assert!(taken.insert((x, y)), "{name}: {title} covers another panel");
            }
            if panel["type"] != "row" {
                assert_eq!(panel["datasource"]["uid"], "${datasource}", "{name}: {title}");
                let says = panel["description"].as_str().unwrap_or_default();
                assert!(says.ends_with('.'), "{name}: {title} does not say what it shows");
            }
        }
    }
}

#[test]
fn per_chain_panels_mention_the_setting_that_hides_chain_names() {
    for name in DASHBOARDS {
        for panel in dashboard(name)["panels"].as_array().unwrap() {
            if panel["targets"].to_string().contains("emnetchain_chain_") {
                let says = panel["description"].as_str().unwrap();
                assert!(says.contains("metrics_chain_names"), "{name}: {}", panel["title"]);
            }
        }
    }
}
