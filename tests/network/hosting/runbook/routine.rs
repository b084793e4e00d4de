//! The procedures for a cluster that has its quorum.

use std::fs;

use emnetchain_service::registry::Rules;
use serde_json::Value;

use super::{
    MEMBERS, add_fourth, assert_same_links, back_up, cluster_id, expect_voters, section,
    start_with_chain, status,
};
use crate::{
    hosted::{Hosted, INSTANCES},
    support::{Client, eventually, reconnect},
};

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_cluster_is_inspected_upgraded_and_restarted() {
    let mut hosted = start_with_chain();
    first_look(&mut hosted);
    rotate_a_certificate(&mut hosted);
    upgrade(&mut hosted);
    stop_and_start_all(&mut hosted);
    look_at_a_socket(&mut hosted);
}

fn first_look(hosted: &mut Hosted) {
    let [commands] = section("First look");
    let said = hosted.follow(2, &commands);
    assert!(said.starts_with(&format!("cluster   {}\n", cluster_id(hosted))), "{said}");
    assert!(said.contains("5 plain JSON clients, 4 links, 0 broken"), "{said}");
    assert_eq!(said.matches("\nNODE").count(), 2, "{said}");
    let json = said.lines().find_map(|line| line.parse::<Value>().ok());
    assert_eq!(json.expect("a line of JSON")["node"], 2);
}

/// Installs a new certificate. The restarts that follow test it, by making new connections.
fn rotate_a_certificate(hosted: &mut Hosted) {
    let [issue, install] = section("Rotate a certificate");
    hosted.run_in_checkout(&issue.replace("CLUSTER", &cluster_id(hosted)));
    hosted.follow(2, &install);
    let reloaded = "the certificates were reloaded; they have changed";
    eventually(reloaded, || hosted.at(2, |it| it.log().contains(reloaded).then_some(())));
}

fn upgrade(hosted: &mut Hosted) {
    let mut order = INSTANCES;
    let leader = status(hosted, 1)["leader"].clone();
    order.sort_by_key(|id| leader == *id);
    for id in order {
        let said = hosted.upgrade(id);
        assert!(said.contains("5 clients"), "{said}");
        assert_same_links(hosted, id);
    }
    hosted.raise_rules();
}

impl Hosted {
    /// Follows "Upgrade" with the program in a host's home. Returns the backup's summary.
    pub(crate) fn upgrade(&mut self, id: u8) -> String {
        let ([install, _], [restart]) =
            (section("Upgrade"), section("Restart one after the other"));
        let [installed, restarted] = [install, restart].map(|commands| self.follow(id, &commands));
        assert!(installed.contains("\nEMNetChain 0."), "{installed}");
        assert!(restarted.contains(&format!("instance  {id} (")), "{restarted}");
        installed
    }

    /// Follows the last step of "Upgrade", which raises the rules version.
    pub(crate) fn raise_rules(&mut self) {
        let [_, raise] = section("Upgrade");
        let said = self.follow(1, &raise);
        assert!(said.contains(&format!("versions up to {}", Rules::NEWEST.0)), "{said}");
        assert_eq!(status(self, 1)["rules"], Rules::NEWEST.0);
    }
}

fn stop_and_start_all(hosted: &mut Hosted) {
    let ([stop, start], [_, offline]) = (section("Stop and start all"), section("Back up"));
    let content = ", 5 clients, 4 links, checksum ";
    assert!(back_up(hosted, 2).1.contains(content));
    assert!(hosted.metric(2, "backup_timestamp_seconds") > 0.0);
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &stop));
    assert!(hosted.follow(3, &offline).contains(content));
    INSTANCES.into_iter().for_each(|id| _ = hosted.follow(id, &start));
    hosted.wait_ready();
    assert_same_links(hosted, 3);
}

fn look_at_a_socket(hosted: &mut Hosted) {
    let ([commands], socket) = (section("What a socket is linked to"), MEMBERS[1].head());
    let _orphan = hosted.at(1, |it| Client::say(it.repair(), reconnect("7", &socket)));
    eventually("the link is broken", || (status(hosted, 1)["chains"]["links"] == 3).then_some(()));
    let said = hosted.follow(1, &commands.replace("IP:PORT", &socket));
    for words in ["\ndefault  0        5 ", "BROKEN: pending for", "*  ", "RECONNECT with an id"] {
        assert!(said.contains(words), "{words:?} in {said}");
    }
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn a_lost_instance_is_replaced_on_a_new_machine() {
    let mut hosted = start_with_chain();
    hosted.kill(3);
    fs::remove_dir_all(hosted.data_dir(3)).unwrap();
    // Without its data directory the instance has lost its Raft votes, so it must refuse to start.
    let start = "timeout 20 EMNetChain --config /etc/emnetchain/emnetchain.toml --data-dir empty";
    let said = hosted.follow(3, &format!("{start} || echo exit $?"));
    assert!(said.contains("exit 78") && said.contains("cluster remove 3"), "{said}");
    // The lost instance may have been the leader, and a membership change needs a new leader.
    eventually("another instance leads", || {
        let leader = status(&hosted, 1)["leader"].as_u64().filter(|id| *id != 3)?;
        (status(&hosted, leader as u8)["leader"] == leader).then_some(())
    });
    hosted.wait_ready();
    add_fourth(&mut hosted);
    let [remove] = section("Move a lost instance to another machine");
    hosted.follow(1, &remove);
    expect_voters(&hosted, &[1, 2, 4]);
    assert_same_links(&hosted, 4);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn an_instance_is_removed() {
    let mut hosted = start_with_chain();
    let [drain, remove, disable] = section("Remove an instance");
    hosted.follow(3, &drain);
    assert_eq!(hosted.at(3, |it| it.get("/readyz").0), 503);
    hosted.follow(1, &remove);
    hosted.follow(3, &disable);
    expect_voters(&hosted, &[1, 2]);
    assert_same_links(&hosted, 2);
}
