//! Clients form a single chain, whichever instances they connect to.

use crate::{
    replicas::{Cluster, chain_through},
    support::{Client, Member, Service, TestRng, reconnect, repaired, told},
};

/// Requests a repair for both neighbours of a lost client, and expects them to be linked.
fn expect_repair(at: [&Service; 2], ids: [&str; 2], before: Member, after: Member) {
    let mut one = Client::say(at[0].repair(), reconnect(ids[0], &before.head()));
    let mut other = Client::say(at[1].repair(), reconnect(ids[1], &after.tail()));
    assert_eq!(one.rest(), repaired(&after.tail()));
    assert_eq!(other.rest(), repaired(&before.head()));
}

/// Repeats a linked client's CONNECT. Expects its neighbours' addresses and a closed connection.
pub(super) fn expect_neighbours(at: &Service, member: Member, tail: Option<Member>, head: Member) {
    let mut client = Client::say(at.chain(), member.connect());
    let tail = tail.map_or_default(|tail| told("tail", &tail.head()));
    assert_eq!(client.rest(), tail + &told("head", &head.tail()));
}

/// Links five clients at random instances, and drops the third. Its neighbours request the repair
/// at different instances, with the repair ids in `ids`.
fn the_third_of_five_is_lost(ids: [&str; 2]) {
    let cluster = Cluster::start(&[]);
    let mut chance = TestRng::new();
    let members @ [a, b, _, d, e] = [0, 1, 2, 3, 4].map(Member);
    let mut tip = chain_through(&members, || cluster.at(1 + chance.below(3)));
    let first = chance.below(3);
    let at = [first, first + 1].map(|number| cluster.at(1 + number % 3));
    expect_repair(at, ids, b, d);
    tip.expect_silence();
    for id in cluster.ids() {
        expect_neighbours(cluster.at(id), a, None, b);
        expect_neighbours(cluster.at(id), b, Some(a), d);
        expect_neighbours(cluster.at(id), d, Some(b), e);
    }
    cluster.assert_equal_registries();
}

#[test]
fn a_chain_across_instances_is_repaired_after_a_client_leaves() {
    the_third_of_five_is_lost(["given at parting", "given at parting"]);
}

#[test]
fn a_dead_clients_neighbours_relink_through_different_instances() {
    the_third_of_five_is_lost(["an id", "another id"]);
}
