//! Cluster members (instances) that are down, change their address, join late or were removed.
//! Each refusal must tell the operator the cause and the remedy.

use std::time::Duration;

use emnetchain_common::base::clock;
use tempfile::TempDir;

use crate::{
    replicas::{Cluster, chain_through},
    support::{
        Client, Member, Service, eventually, free_address,
        operator::{done, is_ready, operate, refused},
        told,
    },
};

/// Starts a cluster and kills a follower. The ids are the leader, the dead and the live follower.
fn with_a_dead_follower() -> (Cluster, usize, usize, usize) {
    let mut cluster = Cluster::start(&[]);
    let dead = cluster.followers()[0];
    cluster.kill(dead);
    cluster.wait_ready();
    // The quorum now needs both survivors, so on a busy machine the kill can cause an election.
    let (leader, living) = (cluster.leader(), cluster.followers()[0]);
    (cluster, leader, dead, living)
}

#[test]
fn leadership_is_transferred_only_to_a_responsive_member() {
    let (cluster, leader, dead, living) = with_a_dead_follower();
    let leads = format!("instance {leader} keeps the leadership");
    // A busy machine can slow some attempts, but a timeout on the dead member would slow them all.
    let is_told_at_once = (0..5).any(|_| {
        let begun = clock::now();
        let words = ["transfer-leader", &dead.to_string()];
        refused(cluster.at(living), &words, &["does not respond", &leads]);
        clock::now() - begun < Duration::from_millis(2_500)
    });
    assert!(is_told_at_once);
    let said = done(cluster.at(living), &["transfer-leader"]);
    assert!(said.contains(&format!("instance {living} leads")), "{said}");
    done(cluster.at(living), &["drain"]);
    eventually("the drained one leads no longer", || {
        (cluster.status(leader)["leader"] == leader as u64).then_some(())
    });
}

/// With one of three voters down, removing a live voter would leave no quorum.
#[test]
fn a_removal_that_leaves_no_majority_is_refused() {
    let (cluster, leader, dead, living) = with_a_dead_follower();
    eventually("it is silent", || {
        let status = cluster.status(leader);
        let mut members = status["members"].as_array().unwrap().iter();
        let silent = members.find(|one| one["node"] == dead as u64)?["silent_ms"].as_u64();
        silent.is_none_or(|silent| silent > 700).then_some(())
    });
    let expected = ["of the 2 voters that would be left only 1 are reachable"];
    refused(cluster.at(leader), &["remove", &living.to_string()], &expected);
    cluster.wait_ready();
    done(cluster.at(leader), &["remove", &dead.to_string()]);
    cluster.wait_ready();
}

#[test]
fn adding_an_instance_again_corrects_its_address() {
    let dir = TempDir::new().unwrap();
    let first = free_address().to_string();
    let alone = Service::start(&dir.path().join("1"), &["--raft-addr", &first]);
    eventually("it serves", || is_ready(&alone));
    done(&alone, &["add", &format!("2={}", free_address())]);
    let said = done(&alone, &["add", &format!("2={}", free_address())]);
    assert!(said.contains("start it with an empty data directory"), "{said}");
    let flags = said.lines().last().unwrap().split_whitespace().collect::<Vec<_>>();
    let second = Service::start(&dir.path().join("2"), &flags);
    eventually("the newcomer serves", || is_ready(&second));
    eventually("it votes", || (operate(&alone, &["promote", "2"]).0 == 0).then_some(()));
}

#[test]
fn an_instance_moved_to_a_new_raft_address_can_lead_and_serve() {
    let (cluster, leader, moved, living) = with_a_dead_follower();
    let members = [0, 1].map(Member);
    let mut tip = chain_through(&members, || cluster.at(living));
    // A healthy member cannot be moved to an address at which it does not listen.
    let nowhere = format!("{living}={}", free_address());
    refused(cluster.at(leader), &["add", &nowhere], &["runs and is reached at", "stop it first"]);
    // No member can be moved to another member's address.
    let taken = format!("{moved}={}", cluster.raft(living));
    let another = format!("is the address of instance {living}");
    refused(cluster.at(leader), &["add", &taken], &[&another]);
    let address = free_address();
    eventually("the dead one is not heard any more", || {
        let (code, said) = operate(cluster.at(leader), &["add", &format!("{moved}={address}")]);
        assert!(!said.contains("start it with an empty data directory"), "{said}");
        (code == 0 && said.contains("with its data directory as it is")).then_some(())
    });
    let arguments = cluster.arguments(moved);
    let raft = cluster.raft(moved).to_string();
    let arguments =
        arguments.iter().map(|word| if *word == raft { address.to_string() } else { word.clone() });
    let service = Service::try_start(&cluster.data_dir(moved), arguments.collect()).unwrap();
    eventually("it serves", || is_ready(&service));
    // The moved member can become the leader, and links a new client to the existing chain.
    let hand_over = ["transfer-leader", &moved.to_string()];
    eventually("it is heard", || (operate(cluster.at(leader), &hand_over).0 == 0).then_some(()));
    eventually("it leads", || (cluster.status(leader)["leader"] == moved as u64).then_some(()));
    let newcomer = Member(7);
    let mut client = Client::say(service.chain(), newcomer.connect());
    assert_eq!(client.object(), told("tail", &members[1].head()));
    assert_eq!(tip.rest(), told("head", &newcomer.tail()));
}

#[test]
fn different_spellings_of_an_address_count_as_the_same_address() {
    let cluster = Cluster::start(&[]);
    let (leader, followers) = (cluster.leader(), cluster.followers());
    let port = |id: usize| cluster.raft(id).port();
    for spelled in ["LocalHost:0", "[::ffff:127.0.0.1]:", "127.0.0.1:0"] {
        let taken = format!("{}={spelled}{}", followers[0], port(followers[1]));
        let another = format!("is the address of instance {}", followers[1]);
        refused(cluster.at(leader), &["add", &taken], &[&another]);
    }
    // A running member, even the leader, may move to another spelling of its own address.
    for id in [followers[0], leader] {
        let said = done(cluster.at(leader), &["add", &format!("{id}=LocalHost:0{}", port(id))]);
        assert!(said.contains(&format!("is now reached at localhost:{}", port(id))), "{said}");
    }
    let dotted = format!("{}=LOCALHOST.:{}", followers[1], port(leader));
    let as_known = format!("(as localhost:{})", port(leader));
    refused(cluster.at(leader), &["add", &dotted], &[&as_known]);
    cluster.wait_ready();
    drop(chain_through(&[0, 1].map(Member), || cluster.at(followers[0])));
}

/// A recent heartbeat does not prove that the member is still running.
#[test]
fn a_just_killed_instance_can_be_given_a_new_address() {
    let mut cluster = Cluster::start(&[]);
    let (leader, stopped) = (cluster.leader(), cluster.followers()[0]);
    cluster.kill(stopped);
    let said = done(cluster.at(leader), &["add", &format!("{stopped}={}", free_address())]);
    assert!(said.contains("with its data directory as it is"), "{said}");
}

/// `--cluster-id` is enough without `--initial-cluster`, because the leader calls the new instance.
#[test]
fn an_instance_without_a_member_list_joins_once_it_is_added() {
    let dir = TempDir::new().unwrap();
    let first = free_address().to_string();
    let alone = Service::start(&dir.path().join("1"), &["--raft-addr", &first]);
    eventually("it serves", || is_ready(&alone));
    let status: serde_json::Value = serde_json::from_str(&alone.get("/status").1).unwrap();
    let (cluster, own) = (status["cluster"].as_str().unwrap(), free_address().to_string());
    let flags = ["--node-id", "2", "--raft-addr", &own, "--cluster-id", cluster];
    let second = Service::start(&dir.path().join("2"), &flags);
    eventually("it says what it waits for", || {
        second.get("/readyz").1.contains("EMNetChain cluster add 2=").then_some(())
    });
    done(&alone, &["add", &format!("2={own}")]);
    eventually("it serves", || is_ready(&second));
}

/// A removed member can no longer serve clients, and the operator might leave it running.
#[test]
fn a_removed_instance_that_still_runs_disconnects_its_clients() {
    let cluster = Cluster::start(&[]);
    let (leader, removed) = (cluster.leader(), cluster.followers()[0]);
    let mut waiting = Client::say(cluster.at(removed).chain(), Member(0).connect());
    waiting.expect_silence();
    done(cluster.at(leader), &["remove", &removed.to_string()]);
    waiting.expect_end();
    let why = eventually("it says that it was removed", || {
        let (code, why) = cluster.at(removed).get("/readyz");
        (code == 503 && why.contains("was removed from the cluster by entry")).then_some(why)
    });
    assert!(why.contains("is never used again"), "{why}");
    let mut late = Client::say(cluster.at(removed).chain(), Member(0).connect());
    late.expect_end();
}

#[test]
fn an_instance_removed_while_down_says_so_on_restart() {
    let mut cluster = Cluster::start(&[]);
    let (leader, removed) = (cluster.leader(), cluster.followers()[0]);
    cluster.kill(removed);
    eventually("it is removed", || {
        (operate(cluster.at(leader), &["remove", &removed.to_string()]).0 == 0).then_some(())
    });
    cluster.wait_ready();
    let again = cluster.try_start(removed).expect("it keeps running");
    let why = eventually("it says that it was removed", || {
        let (code, why) = again.get("/readyz");
        (code == 503 && why.contains("was removed from the cluster by entry")).then_some(why)
    });
    assert!(why.contains("is never used again"), "{why}");
    let (_, status) = operate(&again, &["status"]);
    assert!(status.contains("was removed from the cluster by entry"), "{status}");
    again.expect_log("was removed from the cluster by entry");
    cluster.wait_ready();
}
