//! Data directories that are lost, swapped or rolled back to an older copy. The cluster must never
//! contradict a response that a client has received, and must tell the operator what is wrong.

use std::{fs, path::Path, process::Command};

use super::chains::expect_neighbours;
use crate::{
    replicas::{Cluster, chain_through, member_list},
    support::{
        Member, Service, eventually, free_address,
        operator::{done, operate, read_status},
    },
};

/// Starts an instance that is expected to exit, and returns its exit code and its log.
fn start_and_end(cluster: &Cluster, id: usize) -> (Option<i32>, String) {
    match cluster.try_start(id) {
        Ok(mut service) => (service.wait().code(), service.log()),
        Err((status, log)) => (status.code(), log),
    }
}

/// Waits until `/readyz` fails with a reason that contains all `words`, and returns the reason.
fn wait_until_it_says(service: &Service, words: &[&str]) -> String {
    eventually(&format!("it says {words:?}"), || {
        let (code, why) = service.get("/readyz");
        (code == 503 && words.iter().all(|word| why.contains(word))).then_some(why)
    })
}

fn empty(cluster: &Cluster, id: usize) {
    fs::remove_dir_all(cluster.data_dir(id)).unwrap();
}

#[test]
fn two_of_three_instances_do_not_bootstrap_and_name_the_missing_instance() {
    let mut cluster = Cluster::new(&[]);
    cluster.start_these(&[1, 2]);
    let third = cluster.raft(3).to_string();
    wait_until_it_says(cluster.at(1), &["bootstrapping", &format!("3 ({third})"), "cluster add"]);
    wait_until_it_says(cluster.at(2), &["bootstrapping", &third]);
    cluster.kill(2);
    cluster.start_these(&[3]);
    let second = cluster.raft(2).to_string();
    wait_until_it_says(cluster.at(1), &["bootstrapping", &format!("2 ({second})")]);
    assert!(!cluster.is_ready(1) && !cluster.is_ready(3));
    cluster.start_these(&[2]);
    cluster.wait_ready();
    let history = |id: usize| cluster.status(id)["cluster"].clone();
    assert_eq!(history(1), history(3));
    cluster.assert_equal_registries();
}

#[test]
fn differing_initial_member_lists_are_reported() {
    let cluster = Cluster::new(&[]);
    let [one, two] = [1, 2].map(|id| cluster.raft(id));
    let start = |id: usize, list: &str| {
        let (number, raft) = (id.to_string(), cluster.raft(id).to_string());
        let id_of_both = "00000000000000000000000000000001";
        let arguments = ["--node-id", &number, "--raft-addr", &raft, "--initial-cluster", list];
        let arguments = [arguments.as_slice(), &["--cluster-id", id_of_both]].concat();
        Service::start(&cluster.data_dir(id), &arguments)
    };
    let first = start(1, &member_list(&[one, two]));
    let _second = start(2, &member_list(&[one, two, cluster.raft(3)]));
    wait_until_it_says(&first, &["a different --initial-cluster", &two.to_string()]);
}

#[test]
fn an_instance_that_lacks_the_id_of_a_growing_cluster_is_told_to_set_it() {
    let cluster = Cluster::new(&[]);
    let [one, two] = [1, 2].map(|id| cluster.raft(id));
    let first = start_with(&cluster, 1, &member_list(&[one]));
    first.wait_ready();
    done(&first, &["add", &format!("2={two}")]);
    let list = member_list(&[one, two]);
    let second = start_with(&cluster, 2, &list);
    wait_until_it_says(&second, &["another cluster id", "set cluster_id"]);
    drop(second);
    let (id, raft) = (read_status(&first, "/status")["cluster"].take(), two.to_string());
    let flags = ["--node-id", "2", "--raft-addr", &raft, "--initial-cluster", &list];
    let flags = [&flags[..], &["--cluster-id", id.as_str().unwrap()]].concat();
    Service::start(&cluster.data_dir(2), &flags).wait_ready();
}

/// Starts an instance in its usual data directory, with `list` as its `--initial-cluster`.
fn start_with(cluster: &Cluster, id: usize, list: &str) -> Service {
    let (number, raft) = (id.to_string(), cluster.raft(id).to_string());
    let arguments = ["--node-id", &number, "--raft-addr", &raft, "--initial-cluster", list];
    let arguments = [arguments.as_slice(), &["--insecure-cluster"]].concat();
    Service::start(&cluster.data_dir(id), &arguments)
}

/// With the full member list, a wiped instance waits. Listed alone, it bootstraps a new cluster.
#[test]
fn a_wiped_instance_that_bootstraps_alone_does_not_block_the_old_majority() {
    let mut cluster = Cluster::start(&[]);
    let members = [0, 1, 2].map(Member);
    drop(chain_through(&members, || cluster.at(1)));
    let before = cluster.status(1)["cluster"].clone();
    cluster.ids().for_each(|id| cluster.kill(id));
    empty(&cluster, 3);
    let all = member_list(&[1, 2, 3].map(|id| cluster.raft(id)));
    let waiting = start_with(&cluster, 3, &all);
    wait_until_it_says(&waiting, &["bootstrapping"]);
    drop(waiting);
    let alone = start_with(&cluster, 3, &format!("3={}", cluster.raft(3)));
    eventually("it serves alone", || (alone.get("/readyz").0 == 200).then_some(()));
    assert_ne!(read_status(&alone, "/status")["cluster"], before, "it is another cluster");
    cluster.start_these(&[1, 2]);
    cluster.wait_ready();
    assert_eq!(cluster.status(1)["cluster"], before);
    expect_neighbours(cluster.at(2), members[1], Some(members[0]), members[2]);
}

/// Before the bootstrap completes, no state depends on the member list, so the list may change.
#[test]
fn a_wrong_member_list_can_be_corrected_before_the_bootstrap() {
    correct_a_list(|_| {});
}

/// The instance may have been killed while it was creating its registry image.
#[test]
fn a_wrong_member_list_can_be_corrected_despite_an_unfinished_image() {
    correct_a_list(|registry| {
        fs::remove_dir_all(registry).unwrap();
        drop(sled::open(registry).unwrap());
    });
}

fn correct_a_list(killed: impl Fn(&Path)) {
    let mut cluster = Cluster::new(&[]);
    let port = cluster.raft(1).port();
    let [two, three] = [2, 3].map(|id| cluster.raft(id));
    let wrong = start_with(&cluster, 3, &format!("1=localhost:{port},2={two},3={three}"));
    wait_until_it_says(&wrong, &["bootstrapping"]);
    drop(wrong);
    killed(&cluster.data_dir(3).join("registry"));
    cluster.start_these(&[1, 2, 3]);
    cluster.wait_ready();
    cluster.assert_equal_registries();
}

#[test]
fn a_data_directory_with_a_different_cluster_id_is_refused() {
    let dir = tempfile::TempDir::new().unwrap();
    let named = |id: u8| ["--cluster-id".to_owned(), format!("{id:032x}")];
    let start = |id: u8| {
        let flags = named(id);
        let raft = free_address().to_string();
        let list = format!("1={raft}");
        let flags = flags.iter().map(String::as_str);
        let flags: Vec<_> =
            flags.chain(["--initial-cluster", &list, "--raft-addr", &raft]).collect();
        let flags = [flags.as_slice(), &["--insecure-cluster"]].concat();
        Service::try_start(dir.path(), flags.into_iter().map(str::to_owned).collect())
    };
    let mut first = start(1).unwrap();
    eventually("it serves", || (first.get("/readyz").0 == 200).then_some(()));
    first.stop();
    let (status, log) = start(2).unwrap_err();
    assert_eq!(status.code(), Some(78), "{log}");
    assert!(log.contains("belongs to cluster 00"), "{log}");
}

/// Instance 2 missed the writes and 3 lost its disk, so they must not serve without instance 1.
#[test]
fn a_wiped_member_and_an_outdated_member_do_not_form_a_quorum() {
    let mut cluster = Cluster::start(&["--resume-grace", "10min"]);
    cluster.kill(2);
    cluster.wait_ready();
    let members = [0, 1, 2].map(Member);
    let mut at = [1, 3].iter().cycle();
    drop(chain_through(&members, || cluster.at(*at.next().unwrap())));
    cluster.kill(1);
    cluster.kill(3);
    empty(&cluster, 3);
    cluster.start_these(&[2]);
    let (code, log) = start_and_end(&cluster, 3);
    assert_eq!(code, Some(78), "{log}");
    assert!(log.contains("cluster add") && log.contains("cluster remove 3"), "{log}");
    let first = cluster.raft(1).to_string();
    wait_until_it_says(cluster.at(2), &["no leader", &format!("1 ({first})"), "nothing listens"]);
    assert!(!cluster.is_ready(2), "a client is not answered without the first");
    cluster.start_these(&[1]);
    cluster.wait_ready();
    expect_neighbours(cluster.at(2), members[1], Some(members[0]), members[2]);
    cluster.assert_equal_registries();
}

#[test]
fn two_wiped_members_do_not_bootstrap_a_second_cluster() {
    let mut cluster = Cluster::start(&[]);
    let members = [0, 1, 2].map(Member);
    drop(chain_through(&members, || cluster.at(1)));
    cluster.ids().for_each(|id| cluster.kill(id));
    empty(&cluster, 2);
    empty(&cluster, 3);
    cluster.start_these(&[2, 3]);
    let first = format!("1 ({})", cluster.raft(1));
    wait_until_it_says(cluster.at(2), &[&first]);
    wait_until_it_says(cluster.at(3), &[&first]);
    cluster.start_these(&[1]);
    for id in [2, 3] {
        let mut lost = cluster.take(id);
        assert_eq!(lost.wait().code(), Some(78), "{}", lost.log());
        assert!(lost.log().contains("the disk was lost or replaced"), "{}", lost.log());
    }
    let others = [2, 3].map(|id| format!("{id} ({})", cluster.raft(id)));
    wait_until_it_says(cluster.at(1), &["no majority", &others[0], &others[1], "runbook"]);
}

#[test]
fn two_clusters_bootstrapped_with_the_same_id_do_not_merge() {
    let (dir, cluster) = (tempfile::TempDir::new().unwrap(), Cluster::new(&[]));
    let [one, two] = [1, 2].map(|id| cluster.raft(id).to_string());
    let path = |id: &str| dir.path().join(id);
    let both = format!("1={one},2={two}");
    let alone = |id: &str, address: &str, list: &str| {
        let cluster = ["--cluster-id", "00000000000000000000000000000001", "--initial-cluster"];
        let own = ["--node-id", id, "--raft-addr", address];
        [own.as_slice(), &cluster, &[list]].concat().into_iter().map(str::to_owned).collect()
    };
    let mut services = Vec::new();
    for (id, address) in [("1", &one), ("2", &two)] {
        let arguments: Vec<String> = alone(id, address, &format!("{id}={address}"));
        let service = Service::try_start(&path(id), arguments).expect("it starts");
        eventually("it serves alone", || (service.get("/readyz").0 == 200).then_some(()));
        services.push(service);
    }
    services.pop().unwrap().kill();
    let (code, log) = match Service::try_start(&path("2"), alone("2", &two, &both)) {
        Ok(mut service) => (service.wait().code(), service.log()),
        Err((status, log)) => (status.code(), log),
    };
    assert_eq!(code, Some(78), "{log}");
    assert!(log.contains("under the same cluster id"), "{log}");
    let first = &services[0];
    first.expect_log("another history");
    eventually("the refusal is counted", || {
        (first.metric("emnetchain_raft_refused_total{reason=\"history\"}") > 0.0).then_some(())
    });
    assert_eq!(first.get("/readyz").0, 200);
}

/// Rolls back a follower's data directory, and then, in a fresh cluster, a former leader's.
#[test]
#[ignore = "long"]
fn a_rolled_back_data_directory_is_refused() {
    for leads in [false, true] {
        let mut cluster = Cluster::start(&[]);
        let leader = cluster.leader();
        let goes_back = if leads { cluster.followers()[0] } else { cluster.followers()[1] };
        let other = cluster.ids().find(|id| ![leader, goes_back].contains(id)).unwrap();
        cluster.kill(goes_back);
        let older = cluster.data_dir(goes_back).with_extension("older");
        crate::support::copy_dir(&cluster.data_dir(goes_back), &older);
        cluster.start_these(&[goes_back]);
        cluster.wait_ready();
        if leads {
            eventually("it leads", || {
                let id = goes_back.to_string();
                (operate(cluster.at(other), &["transfer-leader", &id]).0 == 0).then_some(())
            });
            cluster.wait_ready();
        }
        let members = [0, 1, 2].map(Member);
        drop(chain_through(&members, || cluster.at(other)));
        if leads {
            // Transfer the leadership away, so that the instance acknowledges a leader's entries.
            eventually("it leads no longer", || {
                let id = other.to_string();
                (operate(cluster.at(leader), &["transfer-leader", &id]).0 == 0).then_some(())
            });
            cluster.wait_ready();
        }
        cluster.kill(goes_back);
        empty(&cluster, goes_back);
        fs::rename(&older, cluster.data_dir(goes_back)).unwrap();
        let (code, log) = start_and_end(&cluster, goes_back);
        assert_eq!(code, Some(78), "leader: {leads}: {log}");
        assert!(log.contains("is an older copy") && log.contains("acknowledged"), "{log}");
        cluster.wait_ready();
        eventually("a member logs why", || {
            let logs = cluster.at(leader).log() + &cluster.at(other).log();
            logs.contains("its data directory is an older copy").then_some(())
        });
        // The refusal must persist even if the members that detected the rollback are down.
        cluster.ids().filter(|id| *id != goes_back).for_each(|id| cluster.kill(id));
        let (code, log) = start_and_end(&cluster, goes_back);
        assert!(code == Some(78) && log.contains("is an older copy"), "{code:?}: {log}");
        cluster.start_these(&[leader, other]);
        cluster.wait_ready();
        expect_neighbours(cluster.at(other), members[1], Some(members[0]), members[2]);
        cluster.assert_equal_registries();
    }
}

/// Two members of the same cluster have their `raft` folders swapped.
#[test]
fn another_instances_raft_log_fails_the_check_and_the_start() {
    let mut cluster = Cluster::start(&[]);
    drop(chain_through(&[0, 1].map(Member), || cluster.at(1)));
    cluster.ids().for_each(|id| cluster.kill(id));
    let [first, second] = [1, 2].map(|id| cluster.data_dir(id).join("raft"));
    let aside = first.with_extension("aside");
    for (from, to) in [(&first, &aside), (&second, &first), (&aside, &second)] {
        fs::rename(from, to).unwrap();
    }
    for id in [1, 2] {
        let data = cluster.data_dir(id);
        let mut check = Command::new(env!("CARGO_BIN_EXE_EMNetChain"));
        let check = check.args(["check", "--data-dir"]).arg(data).env_clear().output().unwrap();
        let found = String::from_utf8_lossy(&check.stdout);
        let under = |heading: &str| found.lines().find(|line| line.starts_with(heading)).unwrap();
        assert!(under("store:").contains("`raft` belongs to another data directory"), "{check:?}");
        assert!(under("image:").contains("whole"), "{check:?}");
        assert_eq!(check.status.code(), Some(78), "{check:?}");
        let (code, log) = start_and_end(&cluster, id);
        assert_eq!(code, Some(78), "{log}");
        assert!(log.contains("`raft` belongs to another data directory"), "{log}");
    }
}

/// One backup is restored into three directories, which all get the same `--initial-cluster`.
#[test]
fn a_restored_instance_refuses_a_list_with_unknown_members() {
    let dir = tempfile::TempDir::new().unwrap();
    let backup = dir.path().join("chain.backup");
    let run = |words: &[&str]| {
        let output =
            Command::new(env!("CARGO_BIN_EXE_EMNetChain")).args(words).env_clear().output();
        let output = output.unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
    };
    let mut old = Service::start(&dir.path().join("old"), &[]);
    eventually("it serves", || (old.get("/readyz").0 == 200).then_some(()));
    old.stop();
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    run(&["backup", &text(&backup), "--data-dir", &text(&dir.path().join("old"))]);
    let addresses: Vec<_> = (0..3).map(|_| free_address()).collect();
    let members = (11..).zip(&addresses).map(|(id, at): (u64, _)| format!("{id}={at}"));
    let list = members.collect::<Vec<_>>().join(",");
    for (id, address) in ["11", "12", "13"].iter().zip(&addresses) {
        let data = dir.path().join(id);
        run(&["restore", &text(&backup), "--data-dir", &text(&data), "--node-id", id]);
        let address = address.to_string();
        let arguments = ["--node-id", id, "--raft-addr", &address, "--initial-cluster", &list];
        let arguments = arguments.map(str::to_owned).to_vec();
        let (code, log) = match Service::try_start(&data, arguments) {
            Ok(mut service) => (service.wait().code(), service.log()),
            Err((status, log)) => (status.code(), log),
        };
        assert_eq!(code, Some(78), "{id}: {log}");
        assert!(log.contains("which was never a member of this cluster"), "{log}");
    }
}
