//! Instances change their IP addresses while stopped, and need only a new `--initial-cluster`.

use crate::{
    faults::{
        disk::Disks,
        fleet::{Fleet, Protection},
    },
    support::{eventually, operator::read_status},
};

fn move_while_off(fleet: &mut Fleet, change: impl FnOnce(&mut Fleet)) {
    fleet.ids().into_iter().for_each(|id| fleet.take(id).kill());
    change(fleet);
    let addresses = fleet.list_addresses();
    fleet.ids().into_iter().for_each(|id| fleet.start_one(id));
    fleet.wait_ready();
    for (_, instance) in fleet.running() {
        eventually(&format!("the membership has {addresses:?}"), || {
            let status = read_status(instance, "/status");
            let mut members = status["members"].as_array()?.iter();
            members.all(|it| it["address"] == addresses[&it["node"].to_string()]).then_some(())
        });
    }
    fleet.assert_equal_registries();
}

fn exchange_and_renumber(protection: Protection) {
    let mut fleet = Fleet::start(3, protection, Disks::Plain, &[]);
    move_while_off(&mut fleet, |fleet| fleet.exchange(1, 2));
    move_while_off(&mut fleet, |fleet| fleet.exchange(1, 2));
    move_while_off(&mut fleet, |fleet| fleet.ids().into_iter().for_each(|id| fleet.renumber(id)));
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn instances_recover_from_swapped_and_new_addresses_with_tls() {
    exchange_and_renumber(Protection::Certificates);
}

#[test]
#[ignore = "needs root, nft, dnsmasq"]
fn instances_recover_from_swapped_and_new_addresses_without_tls() {
    exchange_and_renumber(Protection::None);
}
