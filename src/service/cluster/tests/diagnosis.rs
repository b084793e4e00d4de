//! The status and the readiness messages of an instance while members fail and return.

use std::assert_matches;

use super::*;
use crate::{
    cluster::{
        ClusterStatus,
        backup::BackupError,
        membership::change::{Change, ChangeError},
    },
    storage::sim_disk::Pace,
};

/// Returns each member's lag and whether it was heard lately, in the order of the ids.
fn seen(status: &ClusterStatus) -> Vec<(Option<u64>, Option<bool>)> {
    let lately = |silence: Duration| silence < Duration::from_millis(1500);
    status.members.values().map(|member| (member.lag, member.silence.map(lately))).collect()
}

#[tokio::test(start_paused = true)]
async fn the_leader_knows_the_lag_of_all_and_a_follower_its_leader() {
    runtime::follow_seed(21);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    three[0].write(vec![add_peer(1)]).await;
    until("all have everything", || {
        seen(&three[0].status()) == [(Some(0), Some(true)); 3]
            && three.iter().all(|it| it.peers() == 1)
    })
    .await;
    let (leads, follows) = (three[0].status(), three[1].status());
    assert_eq!(
        (leads.role, leads.leader, leads.node),
        ("leader", Some(InstanceId(1)), InstanceId(1))
    );
    assert_eq!(
        (follows.role, follows.leader, follows.node),
        ("follower", Some(InstanceId(1)), InstanceId(2))
    );
    assert!(leads.term > 0 && leads.term == follows.term && leads.cluster == CLUSTER);
    assert_eq!(leads.members[&InstanceId(1)].silence, Some(Duration::ZERO));
    assert!(leads.members.values().all(|member| member.voter));
    assert_eq!(leads.last_log_index, leads.applied_index);
    assert_eq!(leads.applied_index, follows.applied_index);
    assert_eq!(seen(&follows), [(None, Some(true)), (None, None), (None, Some(true))]);
    assert_eq!((leads.failure_tolerance(), follows.failure_tolerance()), (Some(1), None));
    assert_eq!((three[0].proposal_stall(), three[0].disk_stall()), (None, None));

    drop(three.pop().unwrap().stop());
    seconds(1.0).await;
    assert_eq!(three[0].status().failure_tolerance(), Some(1), "it may just be slow");
    for number in 2..9 {
        three[0].write(vec![add_peer(number)]).await;
    }
    seconds(1.5).await;
    let status = three[0].status();
    assert_eq!(
        seen(&status),
        [(Some(0), Some(true)), (Some(0), Some(true)), (Some(7), Some(false))]
    );
    assert_eq!(status.failure_tolerance(), Some(0));
    assert_eq!(three[0].unready_reason(), None, "two of three are a majority");
}

#[tokio::test(start_paused = true)]
async fn unreachable_members_are_listed_with_the_cause_and_the_remedy() {
    runtime::follow_seed(22);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let disk = three.pop().unwrap().stop();
    wires.set_apart(1, 2, true);
    seconds(1.0).await;
    assert_eq!(three[0].unready_reason(), None, "it may just be slow");
    seconds(3.0).await;
    assert_eq!(three[0].status().failure_tolerance(), Some(-1));
    let gone = "3 (host-3:7000): nothing listens there (connection refused); start what is missing";
    let text = three[0].unready_reason().unwrap();
    assert_says(
        &text,
        &["no majority of the voters is reachable: 2 (host-2:7000): no answer from there, ", gone],
    );
    let text = three[1].unready_reason().unwrap();
    assert_says(
        &text,
        &[
            "the cluster has no leader, because no majority of its 3 voters is reachable: 1 \
             (host-1:7000): \
             no answer from there, ",
            gone,
        ],
    );
    assert_eq!(three[1].status().leader, None, "it led when it was heard last");
    assert_eq!(three[1].no_quorum_reason(), three[1].unready_reason());

    // Without a quorum, requests fail with an explanation.
    let refused = three[0].change(Change::Remove(InstanceId(3))).await.unwrap_err();
    assert_matches!(&refused, ChangeError::NoMajority(why) if why.contains(gone), "{refused}");
    assert_matches!(three[1].backup().await, Err(BackupError::Behind));
    assert_eq!(three[0].write_delay_reason(Duration::from_secs(3)), None, "writing takes its time");
    let text = three[0].write_delay_reason(Duration::from_millis(3001)).unwrap();
    assert_says(
        &text,
        &["this instance is the leader, and its writes have not been synced by a quorum"],
    );

    wires.set_apart(1, 2, false);
    until("there is a majority", || three.iter().all(|it| it.unready_reason().is_none())).await;
    until("two are well", || three.iter().any(|it| it.status().failure_tolerance() == Some(0)))
        .await;
    three.push(Instance::start(&wires, Given::with(3, &[1, 2, 3]).on(disk)).await);
    until("it serves", || three[2].serves()).await;
    until("three are well", || three.iter().any(|it| it.status().failure_tolerance() == Some(1)))
        .await;
    assert!(three[1].backup().await.is_ok());
}

/// The last report of a peer may be newer than the last heartbeat, and so expire later.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_last_reports_of_dead_peers_name_no_leader() {
    for step in 0..10 {
        runtime::follow_seed(24);
        let wires = Wires::default();
        let mut three = found(&wires, &[1, 2, 3]).await;
        lead(&three, 1).await;
        seconds(1.0 + 0.05 * f64::from(step)).await;
        drop(three.remove(0).stop());
        seconds(0.1).await;
        drop(three.remove(0).stop());
        until("it is not ready", || three[0].unready_reason().is_some()).await;
        assert_says(&three[0].unready_reason().unwrap(), &["no majority"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_distinguishes_an_unreachable_leader_from_missing_heartbeats() {
    runtime::follow_seed(23);
    let wires = Wires::default();
    let three = found_without_reports(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let says = |it: &Instance| it.unready_reason().unwrap_or_default();
    // The leader cannot connect to the follower, but the follower can connect to the leader.
    wires.set_cut(1, 2, true);
    until("it says so", || {
        says(&three[1])
            == "the leader, instance 1, is reachable, but its heartbeats do not arrive; check that \
                host-2:7000 leads here (a stale DNS answer, a firewall)"
    })
    .await;
    assert_eq!(three[1].no_quorum_reason(), None, "it may do what it is asked");
    assert_says(
        &three[1].write_delay_reason(Duration::from_millis(3001)).unwrap(),
        &["the leader, instance 1 (host-1:7000), is reachable but has not committed"],
    );
    assert_eq!(three[1].write_delay_reason(Duration::from_secs(3)), None);
    wires.set_cut(2, 1, true);
    let elects = "the cluster has no leader; an election is in progress: 1 (host-1:7000): \
                  no answer from there; start";
    until("it says so", || says(&three[1]).starts_with(elects)).await;
    assert!(three[1].no_quorum_reason().is_some());
    assert_says(
        &three[1].write_delay_reason(Duration::ZERO).unwrap(),
        &["the leader, instance 1, sends heartbeats, but is unreachable at host-1:7000: \
           no answer from there"],
    );
    assert_eq!(
        three[0].status().leader,
        Some(InstanceId(1)),
        "a voter that hears it lets no other lead"
    );
    assert_eq!((three[0].unready_reason(), three[2].unready_reason()), (None, None));
    wires.set_apart(1, 2, false);
    until("it hears its leader", || three[1].unready_reason().is_none()).await;

    // A learner does not vote, so it does not report an election.
    let (instance, member) = (InstanceId(4), Member::at(address(4)));
    three[0].change(Change::Add { instance, member }).await.unwrap();
    let learner = Instance::start(&wires, Given::with(4, &[1, 2, 3])).await;
    until("it serves", || learner.serves()).await;
    wires.set_apart(1, 4, true);
    let unheard =
        "the cluster has no leader that contacts this instance: 1 (host-1:7000): no answer";
    until("it says so", || says(&learner).starts_with(unheard)).await;
    // An unreachable majority takes precedence in the message.
    wires.set_apart(2, 4, true);
    let no_majority =
        "the cluster has no leader, because no majority of its 3 voters is reachable: 1 (host";
    until("it says so", || says(&learner).starts_with(no_majority)).await;
}

/// The follower cannot forward any request. The operator needs the cause, not just the age of the
/// oldest request.
#[tokio::test(start_paused = true)]
async fn a_follower_that_the_leader_refuses_reports_the_reason() {
    runtime::follow_seed(26);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let (sender, mut queue) = mpsc::channel(64);
    let proposer = three[1].proposer(Incarnation(1));
    tokio::spawn(async move { proposer.run(&mut queue).await });

    wires.distrust(2, 1);
    let refuses = "requests do not reach the leader, instance 1 (host-1:7000): it refuses this \
                   instance: its certificate is for another node id";
    until("it knows", || three[1].write_delay_reason(Duration::ZERO).as_deref() == Some(refuses))
        .await;
    assert_eq!(three[1].proposal_stall(), None, "its clients have asked for nothing");
    sender.send(connect(2, 1).into()).await.unwrap();
    until("they wait", || three[1].proposal_stall().is_some()).await;
    assert_eq!(three[1].unready_reason(), None, "the leader is heard");
    let waits = "the oldest request has waited for 1 s to be written";
    assert_eq!(three[1].proposal_stall().unwrap(), format!("{refuses}; {waits}"));

    // Now the follower stops hearing the leader too, which keeps leading.
    wires.set_cut(1, 2, true);
    until("it is cut off", || three[1].unready_reason().is_some()).await;
    assert_eq!(three[1].unready_reason().unwrap(), refuses);
    assert_eq!(three[0].status().role, "leader");
}

/// The instance reports the wrong address only after the members have had time to connect.
#[tokio::test(start_paused = true)]
async fn an_instance_at_the_wrong_address_reports_it_and_does_not_campaign() {
    runtime::follow_seed(24);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let disk = three.pop().unwrap().stop();
    let (at, listens) = ("10.0.0.9:7009", "10.0.0.9:7009".parse().unwrap());
    let given =
        Given { address: at.to_owned(), listens: Some(listens), ..Given::with(3, &[1, 2, 3]) };
    three.push(Instance::start(&wires, given.on(disk)).await);
    seconds(3.0).await;
    assert!(
        !three[2].unready_reason().unwrap().contains("look for this instance"),
        "they may yet call"
    );
    seconds(3.0).await;
    let text = three[2].unready_reason().unwrap();
    assert_eq!(
        text,
        "the members look for this instance at host-3:7000, but it is started for 10.0.0.9:7009: \
         run `EMNetChain cluster add 3=10.0.0.9:7009` at another member, or start it at \
         host-3:7000 again"
    );
    assert!(!three[2].serves() && three[2].may_vote());
    let term = three[0].status().term;
    // While instance 3 reaches no member, it reports the missing majority instead of its address.
    wires.set_apart(1, 3, true);
    wires.set_apart(2, 3, true);
    until("the majority is missing too", || {
        let text = three[2].unready_reason().unwrap();
        !text.contains("look for this instance") && text.contains("no majority of its 3 voters")
    })
    .await;
    wires.set_apart(1, 3, false);
    wires.set_apart(2, 3, false);
    seconds(5.0).await;
    assert_eq!((three[0].status().term, three[2].status().role), (term, "follower"));
    let change = Change::Add { instance: InstanceId(3), member: Member::at(at) };
    let said = three[1].change(change).await.unwrap();
    assert_says(&said, &["instance 3 is now looked for at 10.0.0.9:7009"]);
    until("it serves", || three[2].serves()).await;
    assert_eq!(three[2].unready_reason(), None);
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_gives_the_leadership_away_and_says_so() {
    runtime::follow_seed(25);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(5.0).await;
    assert_eq!(
        (three[0].disk_stall(), three[0].metrics.disk_pending.with_label_values(&["log"]).get()),
        (None, 0.0)
    );
    three[0].disk.set_pace("raft", Pace::Hangs);
    let hung = clock::now();
    let writing = three[1].write(vec![add_peer(1)]);
    let noticed = until("it is noticed", || three[0].disk_stall().is_some());
    tokio::join!(writing, noticed);
    assert_says(
        &three[0].disk_stall().unwrap(),
        &["a write of the raft log has been pending for 1 s"],
    );
    until("another one leads", || three[1].status().leader.is_some_and(|id| id.0 != 1)).await;
    assert!(clock::now() - hung < Duration::from_secs(8), "{:?}", clock::now() - hung);
    assert_eq!(three[1].unready_reason(), None);
    let pending = three[0].wait_disk_timeout().await;
    assert_eq!(pending.as_secs(), 30, "then it ends");
    assert!((30..32).contains(&(clock::now() - hung).as_secs()));
    three[0].disk.set_pace("raft", Pace::Quick);
    until("the disk answers", || {
        three[0].disk_stall().is_none() && three[0].unready_reason().is_none()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_reports_a_frozen_or_dead_member_even_after_its_own_restart() {
    runtime::follow_seed(74);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let third = three.pop().unwrap();
    let is_silent = |at: &Instance| {
        at.status().members[&InstanceId(3)].silence.map(|it| it > Duration::from_secs(3))
    };
    for frozen in [false, true, false] {
        if frozen {
            third.process.pause();
        } else {
            third.process.resume();
        }
        seconds(3.1).await;
        assert_eq!(is_silent(&three[1]), Some(frozen));
    }
    third.stop();
    seconds(3.1).await;
    assert_eq!(is_silent(&three[1]), Some(true));

    let disk = three.pop().unwrap().stop();
    let second = Instance::start(&wires, Given::with(2, &[1, 2, 3]).on(disk)).await;
    seconds(2.0).await;
    assert_eq!(is_silent(&second), None, "it is not shown as alive");
    seconds(2.5).await;
    assert_eq!((second.status().role, is_silent(&second)), ("follower", Some(true)));
}
