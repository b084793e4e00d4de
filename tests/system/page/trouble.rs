//! The status page must not look healthy when the cluster or the page's instance has failed.

use std::net::SocketAddr;

use emnetchain_common::base::clock;
use serde_json::json;
use tempfile::TempDir;

use super::{
    browser::Browser,
    cluster::{Cluster, chain_through},
    live::look_at,
    require_browser,
};
use crate::support::{Member, Service, eventually, free_address};

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_the_page_shows_that_the_cluster_has_no_leader() {
    require_browser();
    let mut cluster = Cluster::start(&[]);
    let leader = cluster.leader();
    let [kept, lost] = cluster.followers()[..] else { panic!("there are two") };
    let members: Vec<Member> = (1..=3).map(Member).collect();
    let mut turn = [kept, lost, leader].into_iter();
    let tip = chain_through(&members, || cluster.at(turn.next().unwrap()));

    let of_leader = look_at(cluster.at(leader));
    of_leader.until_text(
        "#state",
        &["Serving", "leader is this instance", "3 of 3 instances reachable"],
    );
    let rows = "return document.querySelectorAll('#members tr').length";
    of_leader.until(rows, &json!(3));
    drop(of_leader);

    let browser = look_at(cluster.at(kept));
    let is_leader = format!("leader is instance {leader}");
    browser.until_text("#state", &["Serving", &is_leader]);
    browser.until_text("#lag-note", &[&format!("see the page of instance {leader}")]);
    browser.until_text("#path", &[&members[0].head(), &format!("instance {leader}")]);
    browser.assert_readable_everywhere("follower");

    drop(tip);
    cluster.kill(lost);
    browser.until_text("#state", &["▲", "Serving", &format!("no response from instance {lost}")]);
    browser.until_text("#members tr.warn th", &[&lost.to_string()]);
    browser.assert_readable_everywhere("follower-with-a-dead-member");
    cluster.kill(leader);
    let headline = "return document.querySelector('#state .words').innerText";
    browser.until(headline, &json!("Not serving · no quorum"));
    let details = ["cannot serve clients", "the cluster has no leader", "may be stale", "since"];
    browser.until_text("#trouble", &details);
    browser.until("return document.querySelector('[data-key=gaps] dd').innerText", &json!("?"));
    browser.until_text("#members", &["follower", "voter", "ago"]);
    browser.until("return document.title.startsWith('⚠')", &json!(true));
    // The last known chain is still shown. The instance responds, so the stale banner is hidden.
    browser.until_text("#path", &[&members[0].head()]);
    assert_eq!(browser.run("return document.getElementById('stale').hidden"), json!(true));
    browser.assert_readable_everywhere("no-leader");

    cluster.start_these(&[lost]);
    browser.until_text("#state", &["Serving"]);
    browser.until("return document.getElementById('trouble').hidden", &json!(true));
    assert_eq!(browser.complaints(), Vec::<String>::new());
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_a_quick_restart_of_the_leader_leaves_a_trace_on_every_page() {
    require_browser();
    let mut cluster = Cluster::start(&[]);
    let old = cluster.leader();
    let browser = look_at(cluster.at(old));
    browser.until_text("#leadership", &["The leader last changed", &format!("instance {old}")]);
    browser.go("about:blank");
    let old_term = cluster.status(old)["term"].as_u64();

    let killed_at = clock::now();
    cluster.kill(old);
    let survivor = cluster.running()[0];
    eventually("an election", || {
        let status = cluster.status(survivor);
        (status["term"].as_u64() > old_term && !status["leader"].is_null()).then_some(())
    });
    cluster.start_these(&[old]);
    cluster.wait_ready();
    for id in cluster.ids() {
        browser.go(&format!("http://{}/", cluster.at(id).address("HTTP")));
        browser.until_text("#leadership.news", &["The leader last changed", "took over from"]);
        browser.until_text(&format!("#members [data-key='{old}'] .started.news"), &["ago"]);
        browser.click("#changes summary");
        browser.until_text("#changes", &[&format!("took over from instance {old}")]);

        // The restarted instance knows the others' true ages too.
        let since_kill = (clock::now() - killed_at).as_millis() as u64;
        for member in cluster.status(id)["members"].as_array().unwrap() {
            let is_younger = member["started_ms"].as_u64().unwrap() < since_kill;
            assert_eq!(is_younger, member["node"] == old, "{member} at instance {id}");
        }
    }
    browser.assert_readable_everywhere("restarted");
}

#[test]
#[ignore = "needs chromium, chromedriver"]
fn privileged_the_page_is_marked_stale_while_its_instance_does_not_respond() {
    require_browser();
    let dir = TempDir::new().unwrap();
    let http = free_address();
    let mut service = start_at(&dir, http);
    let browser = look_at(&service);
    browser.until_text("#pulse", &["live"]);

    // A frozen instance keeps its connections open, but sends no response.
    service.signal("STOP");
    expect_stale(&browser);
    service.signal("CONT");
    expect_fresh(&browser);

    service.kill();
    expect_stale(&browser);
    browser.picture("stale");
    let _service = start_at(&dir, http);
    expect_fresh(&browser);
}

fn start_at(dir: &TempDir, http: SocketAddr) -> Service {
    let addresses = ["127.0.0.1:0", "127.0.0.1:0", &http.to_string()];
    Service::try_start_at(addresses, &[], dir.path(), Vec::new()).unwrap()
}

fn expect_stale(browser: &Browser) {
    browser.until_text("#state", &["This instance is not responding"]);
    browser.until_text("#stale", &["No response since", "Showing the last known state"]);
    let opacity = "return getComputedStyle(document.querySelector('main')).opacity < 1";
    browser.until(opacity, &json!(true));
}

fn expect_fresh(browser: &Browser) {
    browser.until_text("#state", &["Serving"]);
    browser.until_text("#pulse", &["live"]);
    browser.until("return document.getElementById('stale').hidden", &json!(true));
}
