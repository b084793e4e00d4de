//! Tests with the releases before the baseline, whose clusters can still upgrade directly. Each
//! release must be built first, so these tests run in `make release` and not in CI.

use crate::{
    Version::{Current, Earlier},
    aged, chat, counter, game, grace, rolling, transfer,
};

#[test]
#[ignore = "needs an earlier binary: tests/releases/run --earlier"]
fn a_cluster_is_upgraded_under_load() {
    rolling::upgrade_under_load(Earlier);
}

#[test]
#[ignore = "needs python3 and an earlier binary: tests/releases/run --earlier"]
fn mixed_nodes_chat_through_either_service() {
    for server in [Current, Earlier] {
        chat::chat_through(server, Earlier);
    }
}

#[test]
#[ignore = "needs python3 and an earlier binary: tests/releases/run --earlier"]
fn current_nodes_link_with_every_kind_of_neighbour_in_one_chain() {
    chat::link_with_every_kind_of_neighbour(Earlier);
}

/// `./run` skips this test for a release without encrypted links and transfers.
#[test]
#[ignore = "needs an earlier binary: tests/releases/run --earlier"]
fn since_rules_5_old_nodes_chat_and_transfer_files() {
    chat::keep_encryption_long_messages_and_members(Earlier);
    for server in [Earlier, Current] {
        transfer::transfer(server, Earlier, [Earlier, Current]);
        transfer::transfer(server, Current, [Current, Earlier]);
    }
    transfer::send_an_odd_name_and_a_folder(Earlier);
}

/// `./run` skips this test for a release before 0.4.0. A node of 0.4.0 supports neither the mesh
/// nor receipts.
#[test]
#[ignore = "needs an earlier binary: tests/releases/run --earlier"]
fn since_rules_8_old_nodes_play_and_host_a_room() {
    game::play_in_any_position(Earlier);
    game::send_a_backlog_over_the_chain(Earlier);
    counter::count_through_kills(&Earlier.prepared("target/debug/examples/counting_host").unwrap());
}

/// `./run` skips this test for a release before 0.5.0.
#[test]
#[ignore = "needs an earlier binary: tests/releases/run --earlier"]
fn since_rules_11_old_nodes_keep_their_grace() {
    for server in [Current, Earlier] {
        grace::freeze_both_ends(server, Earlier);
    }
}

#[test]
#[ignore = "needs faketime and an earlier binary: tests/releases/run --earlier"]
fn since_rules_11_old_nodes_share_a_long_lived_room() {
    aged::share_an_old_room(Earlier);
}
