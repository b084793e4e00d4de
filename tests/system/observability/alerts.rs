//! Checks that each alert rule uses existing metrics, links to the runbook, and has a test.

use super::{assert_metrics_exist, read};
use crate::support::dashboards::panel_definition;

/// The values of all lines `key: value` in a YAML page.
fn values<'a>(page: &'a str, key: &str) -> Vec<&'a str> {
    let value = |line: &'a str| line.trim_start_matches([' ', '-']).strip_prefix(key);
    page.lines().filter_map(value).map(|value| value.trim_matches([':', ' ', '"'])).collect()
}

/// Returns the URL fragment of a Markdown heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn every_alert_links_to_a_runbook_section_and_is_tested() {
    let (rules, tests, runbook) =
        (read("prometheus/rules.yml"), read("prometheus/tests.yml"), read("RUNBOOK.md"));
    assert_metrics_exist(&rules, "rules.yml");
    assert_metrics_exist(&tests, "tests.yml");
    let alerts = values(&rules, "alert:");
    let pages = values(&rules, "runbook:");
    assert!(alerts.len() >= 10 && alerts.len() == pages.len(), "{alerts:?}");
    let headings: Vec<String> =
        runbook.lines().filter(|line| line.starts_with('#')).map(anchor).collect();
    for page in pages {
        let heading = page.strip_prefix("deploy/RUNBOOK.md#").expect("a page of the runbook");
        assert!(headings.iter().any(|known| known == heading), "no heading for {page}");
    }
    let tested = values(&tests, "alertname:");
    for alert in alerts {
        assert!(tested.contains(&alert), "{alert} has no test in tests.yml");
    }
}

/// The series `ALERTS` has no annotations, so the overview has its own table of sections.
#[test]
fn the_overview_links_every_alert_to_the_section_of_its_rule() {
    let (rules, table) =
        (read("prometheus/rules.yml"), panel_definition("overview: Firing alerts"));
    let overrides = table["fieldConfig"]["overrides"].as_array().unwrap();
    let column = overrides.iter().find(|it| it["matcher"]["options"] == "runbook").unwrap();
    let [link, sections] = [0, 1].map(|index| &column["properties"][index]["value"][0]);
    assert_eq!(link["url"], "${runbook:raw}#${__value.text}");
    for (alert, page) in values(&rules, "alert:").into_iter().zip(values(&rules, "runbook:")) {
        let (_, section) = page.split_once('#').unwrap();
        assert_eq!(sections["options"][alert]["text"], section, "{alert} in overview.json");
    }
}

#[test]
fn links_within_the_runbook_lead_somewhere() {
    let runbook = read("RUNBOOK.md");
    let headings: Vec<String> =
        runbook.lines().filter(|line| line.starts_with('#')).map(anchor).collect();
    for link in runbook.split("](#").skip(1) {
        let heading = link.split(')').next().unwrap();
        assert!(headings.iter().any(|known| known == heading), "no heading for #{heading}");
    }
}
