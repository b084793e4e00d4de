//! The tests that CI has no time for.

use super::monitored;

row_tests!(tls, Certificates:
    large_packets_from_the_leader_are_lost,
    leaders_port_rejects,
    transfer_from_a_leader_with_a_closed_port,
    all_disks_are_slow,
    transfer_target_stalls_in_a_star,
    all_disks_stall_in_a_star,
    all_disks_stall_in_turn_in_a_star,
    leader_reaches_only_a_lagging_follower,
    leader_and_restarted_follower_are_separated,
    syncs_take_half_a_second,
    transfer_target_is_cut_off,
    leaders_network_flaps,
    all_reach_only_one_follower,
    leader_loses_packets,
);

row_tests!(plain, None:
    large_packets_are_lost,
    large_packets_from_the_leader_are_lost,
    leaders_port_drops,
    leaders_port_rejects,
    all_disks_are_slow,
    one_slow_follower,
    all_disks_stall_in_a_star,
    all_disks_stall_in_turn_in_a_star,
    leader_reaches_only_a_lagging_follower,
    leader_and_follower_are_separated,
    leader_and_restarted_follower_are_separated,
    syncs_take_half_a_second,
    transfer_target_is_cut_off,
    leaders_network_flaps,
    all_reach_only_one_follower,
    leader_loses_packets,
);

#[test]
#[ignore = "needs root, nft, dnsmasq, cc, prometheus"]
fn clients_are_served_and_alerts_name_each_fault() {
    monitored::run();
}
