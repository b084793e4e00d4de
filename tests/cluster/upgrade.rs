//! Mixed versions with real processes: instances of an older and of a newer version side by side,
//! under load, before, during and after the rules are raised. The newer version is the made-up
//! version 18 of the feature `test-rules`; an environment variable, which only builds with that
//! feature have, makes a process the older one.
//!
//! `cargo test --features test-rules --test cluster upgrade::`

use std::{path::Path, process::ExitStatus};

use tempfile::TempDir;

use crate::support::{
    Service,
    cluster::Cluster,
    eventually,
    load::{Load, assert_nothing_is_lost, compare},
    operator,
};

/// The wrapper command that limits a process to rules version 17.
const OLDER: [&str; 2] = ["/usr/bin/env", "EMNETCHAIN_TEST_RULES=17"];

fn older(dir: &Path, arguments: Vec<String>) -> Result<Service, (ExitStatus, String)> {
    Service::try_start_through(&OLDER, dir, arguments)
}

/// Runs [`operator::operate`], and returns whether the command succeeded, and its output.
fn operate(service: &Service, words: &[&str]) -> (bool, String) {
    let (code, said) = operator::operate(service, words);
    (code == 0, said)
}

/// Waits until all instances report the same rules version, and returns that version.
fn rules(cluster: &Cluster) -> u64 {
    eventually("all instances have the same rules", || {
        let of = |id| cluster.status(id)["rules"].as_u64().unwrap();
        let all: Vec<u64> = cluster.running().into_iter().map(of).collect();
        all.iter().all(|rules| *rules == all[0]).then_some(all[0])
    })
}

#[test]
fn three_instances_are_upgraded_under_load_and_the_rules_raised() {
    let mut cluster = Cluster::new(&["--emnet-addr", "127.0.0.1:0"]);
    for id in cluster.ids() {
        let started = older(&cluster.data_dir(id), cluster.arguments(id));
        cluster.put(id, started.unwrap_or_else(|(status, log)| panic!("{status}: {log}")));
    }
    cluster.wait_ready();
    let load = Load::begin(&cluster);
    load.wait_for(10);
    let (done, said) = operate(cluster.at(2), &["upgrade"]);
    assert!(
        done && said.contains("version 17 is in force, and no instance knows a newer"),
        "{said}"
    );

    for id in cluster.ids() {
        assert_eq!(cluster.take(id).stop().code(), Some(0));
        let (done, said) = operate(cluster.at(id % 3 + 1), &["upgrade"]);
        assert!(!done && said.contains(&format!("instance {id} (")), "{said}");
        assert!(said.contains("is not reached: start it"), "{said}");
        load.go_on(&cluster);
        cluster.start_these(&[id]);
        compare(&cluster, &load);
        load.wait_for(5);
        assert_eq!(rules(&cluster), 17, "no instance raised them");
        if id < 3 {
            let refused = || {
                let (done, said) = operate(cluster.at(1), &["upgrade"]);
                assert!(!done, "{said}");
                said.contains("version 18 is not raised, version 17 stays in force").then_some(said)
            };
            let said = eventually("the older ones are named", refused);
            assert!(said.contains("instance 3 (") && said.contains("up to 17: install"), "{said}");
        }
    }

    let raise = || {
        let (done, said) = operate(cluster.at(2), &["upgrade"]);
        done.then_some(said)
    };
    let said = eventually("the rules are raised", raise);
    assert!(said.contains("rules version 18 is in force now, version 17 was before"), "{said}");
    eventually("all apply by them", || (rules(&cluster) == 18).then_some(()));
    load.wait_for(10);
    let (_, said) = operate(cluster.at(1), &["status"]);
    assert!(said.contains("rules     version 18; this instance knows versions up to 18"), "{said}");

    // The older version now refuses to start, but the newer version runs on the same directory.
    assert_eq!(cluster.take(3).stop().code(), Some(0));
    load.go_on(&cluster);
    let (status, log) = match older(&cluster.data_dir(3), cluster.arguments(3)) {
        Err(ended) => ended,
        Ok(mut service) => (service.wait(), service.log()),
    };
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains("rules version 18") && log.contains("versions up to 17"), "{log}");
    assert!(log.contains("install a newer EMNetChain"), "{log}");
    cluster.start_these(&[3]);
    cluster.wait_ready();
    load.go_on(&cluster);
    load.wait_for(5);
    let (joined, kept) = load.end();
    assert_nothing_is_lost(&cluster, joined, &kept);
}

#[test]
fn the_leader_raises_the_rules_automatically_after_a_delay() {
    let dir = TempDir::new().unwrap();
    let hurried = ["/usr/bin/env", "EMNETCHAIN_TEST_RAISE_AFTER_SECONDS=1"];
    let mut service = older(&dir.path().join("1"), Vec::new()).unwrap();
    let status = |service: &Service| operator::read_status(service, "/status");
    eventually("it serves", || (service.get("/readyz").0 == 200).then_some(()));
    assert_eq!((status(&service)["rules"].clone(), status(&service)["newest_rules"].clone()), {
        (serde_json::json!(17), serde_json::json!(17))
    });
    service.stop();
    let service = Service::try_start_through(&hurried, &dir.path().join("1"), Vec::new()).unwrap();
    eventually("they are raised", || (status(&service)["rules"] == 18).then_some(()));
    service.expect_log("the cluster has upgraded to rules version");
}
