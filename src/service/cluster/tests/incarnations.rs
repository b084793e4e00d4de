//! Which incarnations end, when and why; and deadlines.

use super::*;
use crate::{
    base::ids::Part,
    cluster::membership::change::Change,
    registry::{Profile, SecretHash, Serial, SignIn},
};

/// Returns the incarnation of instance `of`, according to the registry of instance `at`.
fn life(at: &Instance, of: u64) -> u64 {
    at.view().read(|registry| registry.incarnation(InstanceId(of))).0
}

#[tokio::test(start_paused = true)]
async fn a_restart_loses_at_most_30_seconds_of_log_time() {
    runtime::follow_seed(30);
    let wires = Wires::default();
    let alone = Instance::start(&wires, Given::alone(1)).await;
    until("it serves", || alone.serves()).await;
    alone.write(vec![connect(1, 1)]).await;
    let joined_at = alone.view().read(|registry| registry.now());
    seconds(130.0).await;
    let again = Instance::start(&wires, Given::alone(1).on(alone.stop())).await;
    until("it serves", || again.serves()).await;
    assert!(again.view().read(|registry| registry.now()).ms_since(joined_at) >= 100_000);
}

#[tokio::test(start_paused = true)]
async fn the_leader_ends_the_incarnation_of_a_lost_instance_that_has_sessions() {
    runtime::follow_seed(31);
    let wires = Wires::default();
    let mut five = found(&wires, &[1, 2, 3, 4, 5]).await;
    lead(&five, 1).await;
    five[0].write(vec![connect(1, 1), connect(2, 2), connect(3, 3)]).await;
    let disk = five.remove(2).stop();
    drop(five.remove(2).stop());
    let lost = clock::now();
    until("it is given up", || life(&five[0], 3) == 2).await;
    let took = clock::now() - lost;
    assert!((3..5).contains(&took.as_secs()), "not heard for 3 s, looked every half: {took:?}");
    seconds(5.0).await;
    let lives: Vec<u64> = (1..=5).map(|of| life(&five[0], of)).collect();
    assert_eq!(lives, [1, 1, 2, 1, 1], "of the others one has no client, and the rest are well");
    assert_eq!(five[0].metrics.lives_ended.get(), 1);
    assert!(five.iter().all(|it| it.life() == 1));
    let third = Instance::start(&wires, Given::with(3, &[1, 2, 3, 4, 5]).on(disk)).await;
    until("it serves", || third.serves()).await;
    assert_eq!(third.life(), 3);

    // A running instance that was cut off learns on its return that the leader has ended its
    // incarnation.
    for other in [1, 3, 5] {
        wires.set_apart(2, other, true);
    }
    until("it is given up", || life(&five[0], 2) == 2).await;
    assert_eq!(five[1].life(), 1, "it does not know yet");
    for other in [1, 3, 5] {
        wires.set_apart(2, other, false);
    }
    until("it begins another life", || five[1].life() == 3).await;
    assert_eq!(five[1].was_over(), "the leader declared this instance lost");
}

/// A client of instance 1 reports its neighbour, a client of instance 3 that never answers its
/// probe. Instance 3 is then paused for `pause` seconds. Returns for how many seconds the neighbour
/// stays a member.
async fn membership_after_a_report(pause: f64) -> f64 {
    runtime::follow_seed(35);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    let mut sessions = Vec::new();
    for id in [1, 3] {
        let Command::Connect { session, source, head, tail, .. } = connect(id, 1) else { panic!() };
        let request = SignIn {
            session,
            source,
            chain: ChainName::default(),
            token: None,
            needs_terms: false,
            head,
            tail,
            secret: SecretHash([id as u8; 32]),
            seq: 1,
            profile: Profile::default(),
        };
        let commands = vec![Command::SignIn(Box::new(request)), Command::AcceptProbes(session)];
        three[0].write(commands).await;
        sessions.push(session);
    }
    seconds(7.0).await; // wait out the recovery period after the bootstrap
    let view = three[0].view();
    let members = || view.read(|it| it.chain_members(&ChainName::default(), Serial(0)).count());
    let (session, part) = (sessions[0], Part::Head);
    let link = view.read(|it| it.account_at(session).unwrap().word(part).link);
    assert_eq!(members(), 2);
    three[2].process.pause();
    three[0].write(vec![Command::Lose { session, part, link }]).await;
    let reported = clock::now();
    let resume = async {
        seconds(pause).await;
        three[2].process.resume();
    };
    tokio::join!(resume, until("it has timed out", || members() == 1));
    (clock::now() - reported).as_secs_f64()
}

#[tokio::test(start_paused = true)]
async fn a_probed_member_has_its_two_seconds_after_its_instance_responds_again() {
    for pause in [0.0, 2.5] {
        let lasted = membership_after_a_report(pause).await;
        assert!((1.8..2.3).contains(&(lasted - pause)), "{lasted} s with a pause of {pause} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_probed_member_of_a_lost_instance_has_the_grace() {
    let grace = Duration::from_millis(policy().grace_ms()).as_secs_f64();
    let lasted = membership_after_a_report(4.0).await;
    assert!(lasted >= 3.0 + grace, "{lasted} s");
}

/// A new leader has not heard from any instance yet, so it must give each the full timeout to
/// respond.
#[tokio::test(start_paused = true)]
async fn a_new_leader_waits_the_full_timeout_before_declaring_an_instance_lost() {
    runtime::follow_seed(34);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    three[0].write(vec![connect(1, 1)]).await;
    seconds(10.0).await;
    drop(three.remove(0).stop());
    let leads = |it: &Instance| it.status().leader == Some(it.id);
    until("another one leads", || three.iter().any(leads)).await;
    let since = clock::now();
    until("the old one is given up", || life(&three[0], 1) == 2).await;
    let took = clock::now() - since;
    assert!((3..5).contains(&took.as_secs()), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn removal_and_shutdown_end_an_incarnation_but_a_shared_pause_does_not() {
    runtime::follow_seed(32);
    let wires = Wires::default();
    let mut three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    three[0].write(vec![connect(1, 1), connect(2, 2), connect(3, 3)]).await;
    // The machine sleeps, and wakes up.
    for instance in &three {
        instance.process.pause();
    }
    seconds(20.0).await;
    for instance in &three {
        instance.process.resume();
    }
    seconds(10.0).await;
    for of in 1..=3 {
        assert_eq!(life(&three[0], of), 1, "instance {of} was well all the time");
    }
    // A removed instance can never answer its clients, so its incarnation ends without the timeout.
    let by = leader(&three).await;
    let last = if by == 2 { 1 } else { 2 };
    let gone = three.remove(last);
    let by = leader(&three).await;
    three[by].change(Change::Remove(gone.id)).await.unwrap();
    let removed = clock::now();
    until("its life is over", || life(&three[by], gone.id.0) == 2).await;
    assert!(clock::now() - removed < Duration::from_millis(1500), "that is not waited for");
    // An instance that shuts down ends its own incarnation.
    let other = &three[1 - by];
    let before = life(other, other.id.0);
    other.end_incarnation().await;
    until("its life is over", || life(&three[by], other.id.0) > before).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn deadlines_expire_by_log_time_in_an_idle_cluster() {
    runtime::follow_seed(33);
    let wires = Wires::default();
    let three = found(&wires, &[1, 2, 3]).await;
    lead(&three, 1).await;
    seconds(7.0).await;
    three[1].write(vec![add_peer(1)]).await;
    let kept = clock::now();
    until("all know", || three.iter().all(|it| it.peers() == 1)).await;
    until("it is forgotten", || three.iter().all(|it| it.peers() == 0)).await;
    let took = (clock::now() - kept).as_secs_f64();
    assert!((19.9..21.0).contains(&took), "it was to be kept for 20 s: {took}");
    // A new leader goes on from the registry's time.
    three[1].write(vec![add_peer(2)]).await;
    let kept = clock::now();
    seconds(10.0).await;
    three[1].write(vec![Command::Tick]).await;
    lead(&three, 2).await;
    until("it is forgotten", || three.iter().all(|it| it.peers() == 0)).await;
    let took = (clock::now() - kept).as_secs_f64();
    assert!((19.9..22.0).contains(&took), "{took}");
    // With nothing due, nothing is written.
    let before = three[1].status().last_log_index;
    seconds(30.0).await;
    assert_eq!(three[1].status().last_log_index, before);
}
