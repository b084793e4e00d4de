//! Second processes under the id of a running instance: a twin has another store, and a copy has a
//! copy of the instance's data directory. A restarted instance must not be mistaken for either.

use super::*;
use crate::cluster::identity::peers::Reachability;

const IDS: [u64; 3] = [1, 2, 3];

/// Returns a cluster that instance 1 leads, and in which all connections are open.
async fn quiet_cluster(wires: &Wires) -> Vec<Instance> {
    let three = found(wires, &IDS).await;
    lead(&three, 1).await;
    seconds(5.0).await;
    three
}

/// Returns what each instance knows about the other instances, its term and its incarnation.
fn knowledge(instances: &[Instance]) -> Vec<String> {
    let describe = |it: &Instance| {
        let peers = it.handshaker.peers();
        let known = IDS.map(InstanceId).map(|id| (peers.reach(id), peers.run(id), peers.store(id)));
        let trouble = (it.unready_reason(), it.peer_faults(), it.why_ended());
        format!("{known:?} {trouble:?} term {} life {}", it.status().term, it.life())
    };
    instances.iter().map(describe).collect()
}

/// Starts a second process on this disk, and returns why it has exited. Asserts that no member has
/// been affected.
async fn refusal_of(wires: &Wires, three: &[Instance], id: u64, disk: SimDisk) -> String {
    let before = knowledge(three);
    let given = Given { address: "elsewhere:7000".to_owned(), ..Given::with(id, &IDS) };
    let second = Instance::start(wires, given.on(disk)).await;
    until("the second process exits", || {
        assert_eq!(knowledge(three), before);
        second.why_ended().is_some()
    })
    .await;
    assert!(!second.handshaker.gate().is_open());
    second.process.kill();
    seconds(10.0).await;
    assert_eq!(knowledge(three), before);
    assert_eq!(three[0].status().failure_tolerance(), Some(1));
    second.why_ended().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_refused_twin_changes_nothing() {
    runtime::follow_seed(81);
    let wires = Wires::default();
    let three = quiet_cluster(&wires).await;
    for id in [3, 1, 3] {
        let why = refusal_of(&wires, &three, id, SimDisk::new(99)).await;
        assert_says(&why, &["has a different store recorded", "is running elsewhere"]);
    }
    lead(&three, 3).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_copy_of_a_running_instance_is_refused_and_changes_nothing() {
    for round_trip_ms in [0, 300] {
        runtime::follow_seed(82);
        let wires = Wires::default();
        wires.set_round_trip(&IDS, round_trip_ms);
        let three = quiet_cluster(&wires).await;
        for id in [1, 3, 1] {
            let disk = three[id as usize - 1].disk.copy();
            let why = refusal_of(&wires, &three, id, disk).await;
            assert_says(&why, &["copy", "is running elsewhere"]);
        }
        for id in [1, 3] {
            let disk = three[id as usize - 1].disk.copy();
            three[0].write(vec![add_peer(id)]).await;
            seconds(2.0).await;
            let why = refusal_of(&wires, &three, id, disk).await;
            assert_says(&why, &["is an older copy", "is running elsewhere"]);
        }
    }
}

/// The name of instance 3 now leads to the copy, which cannot open connections itself.
#[tokio::test(start_paused = true)]
async fn a_copy_that_is_dialled_is_refused_too() {
    runtime::follow_seed(83);
    let wires = Wires::default();
    let three = quiet_cluster(&wires).await;
    let (before, apart) = (knowledge(&three), Wires::default());
    let copy = Instance::start(&apart, Given::with(3, &IDS).on(three[2].disk.copy())).await;
    until("it listens", || apart.find(copy.id, &address(3)).0.is_some()).await;
    let listening = apart.find(copy.id, &address(3)).0.unwrap();
    wires.0.lock().unwrap().listeners.insert(address(3), listening);
    assert!(three[0].network.open_probe(copy.id, &Member::default()).await.is_err());
    until("the copy exits", || copy.why_ended().is_some()).await;
    assert_eq!(knowledge(&three), before);
}

/// Instance 2 cannot know that the original runs, and accepts the copy until the copy exits.
#[tokio::test(start_paused = true)]
async fn one_witness_is_enough_to_end_a_copy() {
    runtime::follow_seed(84);
    let wires = Wires::default();
    let mut three = quiet_cluster(&wires).await;
    let disk = three.remove(1).stop();
    three[1].process.pause();
    three.push(Instance::start(&wires, Given::with(2, &IDS).on(disk)).await);
    let given = Given { address: "elsewhere:7000".to_owned(), ..Given::with(3, &IDS) };
    let copy = Instance::start(&wires, given.on(three[1].disk.copy())).await;
    seconds(0.2).await;
    three[1].process.resume();
    until("the copy exits", || copy.why_ended().is_some()).await;
    copy.process.kill();
    seconds(10.0).await;
    assert!(three.iter().all(|it| it.serves() && it.why_ended().is_none()));
    assert_eq!(three[0].status().failure_tolerance(), Some(1));
}

/// A stranger under a member's id must not make that member's peers give up their data.
#[tokio::test(start_paused = true)]
async fn an_instance_of_another_history_does_not_fence_a_starting_member() {
    runtime::follow_seed(85);
    let (wires, apart) = (Wires::default(), Wires::default());
    let mut three = quiet_cluster(&wires).await;
    let foreign = found_with(&apart, &IDS, |given| given.on(SimDisk::new(99))).await;
    let disk = three.pop().unwrap().stop();
    [1, 2].into_iter().for_each(|id| wires.set_apart(id, 3, true));
    let third = Instance::start(&wires, Given::with(3, &IDS).on(disk)).await;
    let (near, far) = tokio::io::duplex(4096);
    let (mut near, mut far): (Box<dyn Stream>, Box<dyn Stream>) = (Box::new(near), Box::new(far));
    let dialling = foreign[0].handshaker.initiate(&mut near, third.id, Lane::Calls);
    let (_, heard) = tokio::join!(dialling, third.handshaker.respond(&mut far, |_| true));
    assert!(heard.is_err());
    [1, 2].into_iter().for_each(|id| wires.set_apart(id, 3, false));
    until("it serves", || third.serves() || third.why_ended().is_some()).await;
    assert_eq!(third.why_ended(), None);
}

/// A paused process stands for a host without power: its connections stay open and silent.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_restarted_instance_is_accepted_at_once_unless_its_predecessor_may_still_run() {
    for (is_power_cut, downtime, limit_ms) in [(false, 0.0, 50), (true, 1.5, 50), (true, 0.0, 1550)]
    {
        for id in [1, 3] {
            runtime::follow_seed(86);
            let wires = Wires::default();
            let mut three = quiet_cluster(&wires).await;
            let old = three.remove(id as usize - 1);
            let (run, disk) = (three[0].handshaker.peers().run(old.id), old.disk.after_kill());
            if is_power_cut {
                old.process.pause();
            } else {
                old.stop();
            }
            seconds(downtime).await;
            let back = Instance::start(&wires, Given::with(id, &IDS).on(disk)).await;
            let begun = clock::now();
            until("both accept it", || {
                let reaches = |it: &Instance| back.handshaker.peers().reach(it.id);
                three.iter().all(|it| reaches(it) == Reachability::Reached)
            })
            .await;
            let waited = clock::now() - begun;
            assert!(waited <= Duration::from_millis(limit_ms), "{id}, {downtime}: {waited:?}");
            until("it serves", || back.serves()).await;
            assert!(clock::now() - begun < Duration::from_secs(4), "{id}, {downtime}");
            assert_ne!(three[0].handshaker.peers().run(back.id), run);
        }
    }
}
