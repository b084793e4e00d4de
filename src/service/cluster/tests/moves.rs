//! Members whose addresses change without a quorum, and member lists that are out of date.

use super::*;
use crate::cluster::membership::change::Change;

/// The host of each of the instances 1, 2 and 3.
type Hosts = [u64; 3];

const FIRST: Hosts = [1, 2, 3];

/// Returns the settings of an instance that runs on `host`, and whose member list has `listed`.
fn given(id: u64, host: u64, listed: Hosts) -> Given {
    let members = (1..).map(InstanceId).zip(listed.map(|host| Member::at(address(host))));
    let (founding, listens) = (Bootstrap::With(members.collect()), "0.0.0.0:7000".parse().ok());
    Given { founding, address: address(host), listens, ..Given::with(id, &[]) }
}

async fn restart(wires: &Wires, old: Vec<Instance>, hosts: Hosts, listed: Hosts) -> Vec<Instance> {
    let disks: Vec<_> = old.into_iter().map(Instance::stop).collect();
    let mut three = Vec::new();
    for ((id, host), disk) in (1..).zip(hosts).zip(disks) {
        three.push(Instance::start(wires, given(id, host, listed).on(disk)).await);
        seconds(0.3).await;
    }
    three
}

fn all_record(instances: &[Instance], hosts: Hosts) -> bool {
    let recorded = |it: &Instance| FIRST.map(|id| it.member(id).unwrap().raft_addr);
    instances.iter().all(|it| recorded(it) == hosts.map(address))
}

async fn move_third(by: &Instance, host: u64) {
    let change = Change::Add { instance: InstanceId(3), member: Member::at(address(host)) };
    by.change(change).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_new_list_moves_the_members_and_moves_them_back() {
    runtime::follow_seed(91);
    let wires = Wires::default();
    let mut three = found(&wires, &FIRST).await;
    let stores = FIRST.map(|id| three[0].member(id).unwrap().store);
    for hosts in [[2, 1, 3], FIRST, [4, 5, 6], [5, 6, 4], [5, 6, 7], FIRST] {
        three = restart(&wires, three, hosts, hosts).await;
        until("all serve", || three.iter().all(Instance::serves)).await;
        let term = three[0].status().term;
        until("the addresses are recorded", || all_record(&three, hosts)).await;
        seconds(12.0).await;
        assert_eq!(three[0].status().term, term, "{hosts:?}");
        assert!(three.iter().all(|it| it.peer_faults().is_empty()), "{hosts:?}");
        assert_eq!(FIRST.map(|id| three[0].member(id).unwrap().store), stores);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_starts_late_is_found_at_its_new_address() {
    runtime::follow_seed(92);
    let (wires, hosts) = (Wires::default(), [4, 5, 6]);
    let mut three = found(&wires, &FIRST).await;
    let disk = three.pop().unwrap().stop();
    let mut moved = restart(&wires, three, hosts, hosts).await;
    until("two have moved", || all_record(&moved, [4, 5, 3])).await;
    seconds(10.0).await;
    moved.push(Instance::start(&wires, given(3, 6, hosts).on(disk)).await);
    until("all have moved", || all_record(&moved, hosts) && moved[2].serves()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_learner_that_replays_former_addresses_reports_no_fault_and_moves_no_leader() {
    runtime::follow_seed(97);
    let (wires, hosts) = (Wires::default(), [1, 2, 6]);
    let three = found(&wires, &FIRST).await;
    for number in 0..60 {
        three[0].write((0..100).map(|offset| add_peer(100 * number + offset)).collect()).await;
    }
    let three = restart(&wires, three, hosts, hosts).await;
    until("the addresses are recorded", || all_record(&three, hosts)).await;
    let leader = &three[lead(&three, 3).await];
    seconds(8.0).await;
    let term = leader.status().term;
    wires.set_rate(&[4], 32_000);
    let learner = Instance::start(&wires, given(4, 4, hosts)).await;
    let member = Member::at(address(4));
    leader.change(Change::Add { instance: learner.id, member }).await.unwrap();
    until("the learner serves", || {
        assert_eq!((leader.peer_faults(), learner.peer_faults()), (vec![], vec![]));
        learner.serves()
    })
    .await;
    seconds(15.0).await;
    assert_eq!((leader.status().term, leader.peer_faults()), (term, vec![]));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_stale_list_does_not_undo_a_move() {
    runtime::follow_seed(93);
    let wires = Wires::default();
    let mut three = found(&wires, &FIRST).await;
    lead(&three, 1).await;
    seconds(2.0).await;
    // The instance is started at its former address by mistake.
    let disk = three.pop().unwrap().stop();
    move_third(&three[0], 9).await;
    three.push(Instance::start(&wires, given(3, 3, FIRST).on(disk)).await);
    seconds(15.0).await;
    assert!(all_record(&three[..2], [1, 2, 9]));

    // Both addresses lead to the instance, and at first only the former address works.
    for leader in FIRST {
        three = restart(&wires, three, [1, 2, 3], FIRST).await;
        seconds(1.0).await;
        wires.listen_also(&address(3), &address(9));
        until("all serve", || three.iter().all(Instance::serves)).await;
        seconds(3.0).await;
        lead(&three, leader).await;
        // A later outage of the recorded address is no move either.
        wires.0.lock().unwrap().listeners.remove(&address(9));
        seconds(15.0).await;
        assert!(all_record(&three, [1, 2, 9]), "{leader}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_leader_the_advice_is_a_new_list() {
    runtime::follow_seed(94);
    let (wires, hosts) = (Wires::default(), [1, 2, 6]);
    let mut three = found(&wires, &FIRST).await;
    let disk = three.pop().unwrap().stop();
    drop(three.pop().unwrap().stop());
    let third = Instance::start(&wires, given(3, 6, hosts).on(disk)).await;
    seconds(6.0).await;
    let advice = third.unready_reason().unwrap();
    assert_says(&advice, &["3=host-6:7000 in the initial_cluster of every instance"]);
    assert!(!advice.contains("cluster add"), "{advice}");
    assert_says(&three[0].unready_reason().unwrap(), &["deploy/addresses.md"]);

    let disk = three.pop().unwrap().stop();
    let two = [Instance::start(&wires, given(1, 1, hosts).on(disk)).await, third];
    until("both serve", || two.iter().all(Instance::serves) && all_record(&two, hosts)).await;
}

/// The list predates a move from IP addresses to names, and the cluster starts before its DNS.
#[tokio::test(start_paused = true)]
async fn an_outage_of_the_dns_does_not_bring_listed_ip_addresses_back() {
    runtime::follow_seed(95);
    let wires = Wires::default();
    let disks = Vec::from_iter(found(&wires, &FIRST).await.into_iter().map(Instance::stop));
    wires.0.lock().unwrap().unresolved.extend(FIRST.map(address));
    let ip = |id| format!("10.0.0.{id}:7000");
    let mut three = Vec::new();
    for (id, disk) in FIRST.into_iter().zip(disks) {
        let founding = Bootstrap::With(FIRST.map(|id| (InstanceId(id), Member::at(ip(id)))).into());
        let given = Given { founding, address: ip(id), ..Given::with(id, &[]) };
        three.push(Instance::start(&wires, given.on(disk)).await);
    }
    until("all serve", || three.iter().all(Instance::serves)).await;
    seconds(15.0).await;
    assert!(all_record(&three, FIRST));
    assert_says(&three[0].peer_faults().concat(), &["only at a fallback address", "cluster add"]);
}
