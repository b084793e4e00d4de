//! Plain JSON requests that wait in the socket buffers of a frozen follower.

use std::{thread, time::Duration};

use crate::{
    replicas::{Cluster, chain_through},
    support::{Client, Member, Service, eventually, reconnect, repaired},
};

/// Repairs the gap between two members, and checks both answers.
fn repair(service: &Service, id: &str, left: Member, right: Member) {
    let mut head = Client::say(service.repair(), reconnect(id, &left.head()));
    let other = reconnect(&format!("own {}", right.0), &right.tail());
    assert_eq!(Client::say(service.repair(), other).rest(), repaired(&left.head()));
    assert_eq!(head.rest(), repaired(&right.tail()));
}

fn assert_stale_request_changes_nothing(retry_id: &str) {
    let cluster = Cluster::start(&[]);
    let (leader, follower) = (cluster.at(cluster.leader()), cluster.at(cluster.followers()[0]));
    let members: Vec<Member> = (0..5).map(Member).collect();
    let _tip = chain_through(&members, || leader);

    follower.signal("STOP");
    drop(Client::say(follower.repair(), reconnect("x", &members[1].head())));
    // Simulate the client's timeout before it retries at the leader.
    thread::sleep(Duration::from_millis(500));
    repair(leader, retry_id, members[1], members[3]);
    repair(leader, "y", members[1], members[4]);
    follower.signal("CONT");

    let is_ignored = || leader.metric("emnetchain_requests_superseded_total") == 1.0;
    eventually("the stale request is ignored", || is_ignored().then_some(()));
    assert_eq!(leader.metric("emnetchain_links"), 2.0);
    assert_eq!(leader.metric("emnetchain_repairs_pending"), 0.0);
}

#[test]
fn a_stale_reconnect_that_was_repeated_elsewhere_changes_nothing() {
    assert_stale_request_changes_nothing("x");
}

#[test]
#[cfg(target_os = "linux")]
fn a_stale_reconnect_that_was_retried_with_another_id_changes_nothing() {
    assert_stale_request_changes_nothing("new");
}

#[test]
fn a_half_closed_client_that_waits_at_a_frozen_follower_is_served() {
    let cluster = Cluster::start(&[]);
    let (leader, follower) = (cluster.at(cluster.leader()), cluster.at(cluster.followers()[0]));
    let members: Vec<Member> = (0..3).map(Member).collect();
    let _tip = chain_through(&members, || leader);

    follower.signal("STOP");
    let mut head = Client::say(follower.repair(), reconnect("x", &members[0].head()));
    head.half_close();
    let mut tail = Client::say(leader.repair(), reconnect("z", &members[2].tail()));
    thread::sleep(Duration::from_millis(500));
    follower.signal("CONT");
    assert_eq!(head.rest(), repaired(&members[2].tail()));
    assert_eq!(tail.rest(), repaired(&members[0].head()));
}
