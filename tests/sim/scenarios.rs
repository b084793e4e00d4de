//! Scripted scenarios for events that random faults would rarely produce. Each scenario targets one
//! property, and fails if the property is violated.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use emnetchain_common::base::{ids::InstanceId, limits::DISK_WAIT_MAX};
use emnetchain_service::{
    cluster::{
        liveness::lease::LOST_AFTER,
        membership::change::{Change, ChangeError},
    },
    storage::raft_types::Member,
};

use crate::{
    bootstrap::Loss,
    disk::DIRS,
    faults::{Fault, both},
    health::{ALL_SERVE_MAX, PROMPT_ANSWER},
    now,
    sim_disk::Pace,
    world::{Event, World},
};

/// How long a cluster without faults may take to serve.
const SERVES_MAX: Duration = Duration::from_secs(10);

/// How long an instance may take to exit, or to answer a request for a leadership transfer.
const ENDS_MAX: Duration = Duration::from_secs(10);

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl World {
    /// Runs the simulation for this much virtual time.
    pub(crate) async fn run_for(&mut self, time: Duration) {
        self.run_until(now() + time).await;
    }

    /// Runs the simulation until a condition holds. Returns false if that takes longer than `most`,
    /// or the run fails first.
    pub(crate) async fn wait_for(&mut self, most: Duration, holds: impl Fn(&Self) -> bool) -> bool {
        let end = now() + most;
        while !holds(self) {
            if now() >= end || self.oracle.failure().is_some() {
                return false;
            }
            self.run_for(ms(50)).await;
        }
        true
    }

    /// Waits until all instances serve. If they do not, it fails the run and returns false.
    pub(crate) async fn all_serve(&mut self) -> bool {
        let serves = |world: &Self| world.instances.values().all(|it| it.is_serving());
        let all = self.wait_for(SERVES_MAX, serves).await;
        if !all {
            self.oracle.fail("I7: everything comes right: not all serve".to_owned());
        }
        all
    }

    /// Returns the leader, and the other instances in random order.
    pub(crate) fn roles(&mut self) -> (InstanceId, Vec<InstanceId>) {
        let mut others = self.ids();
        self.rng.shuffle(&mut others);
        let leader = self.leader().unwrap_or(others[0]);
        others.retain(|id| *id != leader);
        (leader, others)
    }

    /// Waits for an instance to exit with its expected error. A timeout violates `property`.
    async fn expect_exit(&mut self, id: InstanceId, property: &str) {
        let over = |world: &Self| world.instances[&id].exit_message().is_some();
        if !self.wait_for(ENDS_MAX, over).await {
            self.oracle.fail(format!("{property}: {id:?} runs on"));
        }
    }

    pub(crate) fn cut_pairs(&mut self, pairs: &[(InstanceId, InstanceId)]) {
        for route in pairs.iter().copied().flat_map(both) {
            self.network.set_cut(route, true);
        }
    }
}

/// Crashes the leader 20 times, and restarts it before the followers notice.
pub(crate) async fn leader_comes_back(world: &mut World) {
    for _ in 0..20 {
        world.run_for(ms(700)).await;
        if let Some(leader) = world.leader() {
            world.crash(leader);
        }
        world.run_for(ms(20)).await;
        world.restart_all();
    }
}

/// Every sync takes 150 or 500 ms, and the leader crashes five times. A leader must be elected in
/// time after each start.
pub(crate) async fn slow_disks(world: &mut World) {
    let (sync, elected_max) = world.rng.pick(&[(150, 5), (500, 15)]);
    let elected_max = Duration::from_secs(elected_max);
    for id in world.ids() {
        world.instances[&id].disk().set_pace("raft", Some(Pace::Slow(sync, sync)));
    }
    for _ in 0..5 {
        let leads = |world: &World| world.leader().is_some();
        if !world.wait_for(elected_max, leads).await {
            return world.oracle.fail(format!(
                "slow-disk: with syncs of {sync} ms a leader is elected within {elected_max:?}"
            ));
        }
        world.run_for(Duration::from_secs(1)).await;
        let leader = world.leader().unwrap_or(InstanceId(1));
        world.crash(leader);
        world.restart_all();
    }
}

/// L4: a round trip takes 300 ms, and the leader crashes five times. Each time, a new leader must
/// be elected within 2.5 s, and must then stay the leader.
pub(crate) async fn far_apart(world: &mut World) {
    let ids = world.ids();
    for route in ids.iter().flat_map(|from| ids.iter().map(|to| (*from, *to))) {
        world.network.set_delay(route, 145, 150);
    }
    if !world.all_serve().await {
        return;
    }
    for _ in 0..5 {
        let (leader, _) = world.roles();
        world.crash(leader);
        if !world.wait_for(ms(2_500), |world| world.leader().is_some()).await {
            return world.oracle.fail("L4: a leader far away is replaced in 2.5 s".to_owned());
        }
        let (leader, _) = world.roles();
        world.restart_all();
        world.run_for(Duration::from_secs(5)).await;
        if world.leader() != Some(leader) {
            return world.oracle.fail("L4: a leader far away stays one".to_owned());
        }
    }
}

/// An instance restarts from an older copy of its disk. Only the leader knows its later state, and
/// the route to the leader is slow. Meanwhile the third member, which has restarted and forgotten
/// that state, requests a vote. The rolled-back instance must exit without voting.
pub(crate) async fn older_copy(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (knows, others) = world.roles();
    let [old, asks] = others[..] else { unreachable!("there are three") };
    world.run_for(ms(700)).await;
    world.instances[&old].disk().keep_copy();
    world.run_for(ms(1_500)).await;
    world.crash(old);
    world.instances[&old].disk().put_copy_back();
    world.oracle.on_disk_lost(old, Loss::Older);
    world.instances.get_mut(&old).expect("it is there").expected_exit = Some("is an older copy");
    world.crash(asks);
    world.run_for(ms(50)).await;
    world.start(asks);
    world.run_for(ms(1_500)).await;
    world.cut_pairs(&[(knows, asks)]);
    // The leader's word must come late, because a restarted follower refuses votes for one lease.
    for route in both((knows, old)) {
        world.network.set_delay(route, 300, 300);
    }
    world.run_for(ms(500)).await;
    world.start(old);
    world.run_for(ms(3_000)).await;
    world.heal_routes();
    world.expect_exit(old, "rollback: an older copy is refused").await;
}

/// An instance restarts with a member list that names a foreign instance. It must exit.
pub(crate) async fn stranger(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (_, others) = world.roles();
    let instance = world.instances.get_mut(&others[0]).expect("it is there");
    instance.crash();
    instance.list.insert(InstanceId(9), Member::at("instance-9:1".to_owned()));
    instance.expected_exit = Some("which was never a member of this cluster");
    world.start(others[0]);
    world.expect_exit(others[0], "member-list: a list that names a stranger is refused").await;
}

/// One instance's registry is corrupted in memory. That instance must stop serving, while the other
/// two continue.
pub(crate) async fn damaged(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    let hurt = world.rng.pick(&[leader, others[0]]);
    world.oracle.excuse(hurt);
    world.instances[&hurt].damage();
    world.run_for(Duration::from_secs(6)).await;
    let serving: Vec<_> =
        world.ids().into_iter().filter(|id| world.instances[id].is_serving()).collect();
    if serving.contains(&hurt) {
        world.oracle.fail(format!("divergence: a replica that differs leaves service: {hurt:?}"));
    } else if serving.len() != 2 {
        world.oracle.fail(format!("divergence: those that agree go on serving: {serving:?}"));
    }
}

/// L3: of five instances, one is down and the leader reaches only one follower. The three running
/// followers reach each other, so they must take over.
pub(crate) async fn leader_cut_off(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    world.start_liveness_checks();
    let (friend, rest) = others.split_first().expect("there are four");
    let (gone, rest) = rest.split_first().expect("there are three");
    world.oracle.note(format!("{leader:?} reaches {friend:?} only, {gone:?} is down"));
    world.crash(*gone);
    let pairs: Vec<_> = rest.iter().map(|other| (leader, *other)).collect();
    world.cut_pairs(&pairs);
    world.update_health();
    world.run_for(Duration::from_secs(20)).await;
    world.heal(Fault::Down(*gone));
}

/// L3: the leader of five instances reaches only two followers. If these two reach each other,
/// either can lead all five instances. Otherwise the best-connected voter leads four, and the fifth
/// instance must report that it is not ready, so that its clients go elsewhere.
pub(crate) async fn bare_quorum(world: &mut World, followers_connected: bool) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    let (followers, cut_off) = others.split_at(2);
    world.start_liveness_checks();
    world.cut_pairs(&[(leader, cut_off[0]), (leader, cut_off[1])]);
    if !followers_connected {
        world.cut_pairs(&[(followers[0], followers[1])]);
    }
    world.update_health();
    world.run_for(ALL_SERVE_MAX).await;
    for _ in 0..3 {
        world.run_for(Duration::from_secs(2)).await;
        let state = |id: &InstanceId| {
            let cluster = world.instances[id].cluster().expect("no instance is stopped");
            (cluster.unready_reason(), world.health.wait_at(*id))
        };
        let states: Vec<_> = world.ids().iter().map(state).collect();
        let ready = states.iter().filter(|(unready, _)| unready.is_none());
        let expected = if followers_connected { 5 } else { 4 };
        if ready.clone().count() != expected || ready.clone().any(|(_, wait)| *wait > PROMPT_ANSWER)
        {
            world.oracle.fail(format!("L3: {expected} instances are ready and answer: {states:?}"));
        }
    }
}

/// A follower restarts at a new address, which the operator has announced to the cluster.
pub(crate) async fn moves(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    let moved = others[0];
    world.crash(moved);
    world.run_for(LOST_AFTER + ms(500)).await;
    let member = Member::at(format!("instance-{}:2", moved.0));
    world.network.move_to(moved, &member.raft_addr);
    let change = Change::Add { instance: moved, member };
    let oracle = world.oracle.clone();
    world.instances[&leader].spawn(|cluster| async move {
        let changed = cluster.change(change.clone()).await;
        oracle.note(format!("{change:?}: {changed:?}"));
    });
    world.run_for(ms(1_000)).await;
    world.start(moved);
    let serves = |world: &World| world.instances[&moved].is_serving();
    if !world.wait_for(SERVES_MAX, serves).await {
        world.oracle.fail(format!("move: a member is reached where it is now: {moved:?}"));
    }
}

impl World {
    /// Whether the cluster must recover fully after the scenario. Recovery is not required if an
    /// instance has exited permanently, or was corrupted on purpose.
    pub(crate) fn must_recover(&self) -> bool {
        self.instances.values().all(|it| it.exit_message().is_none()) && !self.oracle.excuses_any()
    }
}

/// Pauses all instances for 5 s, twice, as when their machine sleeps.
pub(crate) async fn all_sleep(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    for _ in 0..2 {
        let ids = world.ids();
        ids.iter().for_each(|id| world.instances[id].set_paused(true));
        world.run_for(Duration::from_secs(5)).await;
        world.heal(Fault::Paused(ids));
        world.run_for(Duration::from_secs(2)).await;
    }
}

/// S1: a follower's proposals reach the leader, but the answers are lost, so the follower retries.
/// No command may take effect twice.
pub(crate) async fn answers_lost(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    for _ in 0..6 {
        let (leader, others) = world.roles();
        world.network.set_cut((leader, others[0]), true);
        world.run_for(ms(400)).await;
        world.network.reset((leader, others[0]));
        world.heal_routes();
        world.run_for(ms(600)).await;
    }
}

impl World {
    /// Starts the probers and the liveness checks (L3), without starting random faults.
    pub(crate) fn start_liveness_checks(&mut self) {
        self.clear_schedule();
        self.injects_faults = true;
        self.ids().into_iter().for_each(|id| self.schedule(1, 100, Event::Probe(id)));
        self.schedule(1, 1, Event::CheckLiveness);
        self.update_health();
    }
}

/// L3: each of two followers in turn is cut off for long enough that the leader presumes it dead.
/// Both must serve again afterwards.
pub(crate) async fn given_up(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    world.start_liveness_checks();
    for id in &others {
        let pairs: Vec<_> =
            world.ids().into_iter().filter(|it| it != id).map(|it| (it, *id)).collect();
        world.cut_pairs(&pairs);
        world.update_health();
        world.run_for(LOST_AFTER + Duration::from_secs(2)).await;
        world.heal_routes();
        world.update_health();
        world.run_for(Duration::from_secs(2)).await;
    }
    world.oracle.note(format!("{leader:?} led while {others:?} were given up"));
    world.run_for(Duration::from_secs(14)).await;
}

/// The leader's disk hangs. The other instances must serve, and the leader must exit.
pub(crate) async fn leader_hangs(world: &mut World) {
    for id in world.ids() {
        world.crash(id);
        world.instances.get_mut(&id).expect("it is there").expected_exit = Some("the disk hangs");
        world.start(id);
    }
    if !world.all_serve().await {
        return;
    }
    let (leader, _) = world.roles();
    world.start_liveness_checks();
    world.run_for(ms(500)).await;
    for dir in DIRS {
        world.instances[&leader].disk().set_pace(dir, Some(Pace::Hangs));
    }
    world.update_health();
    world.run_for(DISK_WAIT_MAX).await;
    world.expect_exit(leader, "hung-disk: an instance whose disk hangs ends").await;
}

/// Transfers the leadership while a voter is down. A transfer to that voter must be refused, and a
/// transfer without a named target must succeed.
pub(crate) async fn hands_over(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (leader, others) = world.roles();
    let gone = others[0];
    world.crash(gone);
    let answers = Arc::new(OnceLock::new());
    let told = Arc::clone(&answers);
    world.instances[&leader].spawn(move |cluster| async move {
        let to_gone = cluster.change(Change::TransferLeader(Some(gone))).await;
        let to_any = cluster.change(Change::TransferLeader(None)).await;
        told.set((to_gone, to_any)).expect("it is asked once");
    });
    world.wait_for(ENDS_MAX, |_| answers.get().is_some()).await;
    let is_right = answers.get().is_some_and(|(to_gone, to_any)| {
        let keeps =
            |why: &String| why.contains("does not respond") && why.contains("keeps the leadership");
        matches!(to_gone, Err(ChangeError::Refused(why)) if keeps(why)) && to_any.is_ok()
    });
    if !is_right {
        let property = "transfer: the leadership goes to a voter that is there";
        world.oracle.fail(format!("{property}: {gone:?} is down: {:?}", answers.get()));
    }
}

/// The leader and one follower commit entries while the third instance is down. Then both crash,
/// and the follower's disk is rolled back. The follower and the third instance continue without
/// those entries. When the former leader returns, it must notice that entries which it has applied
/// were replaced, and exit.
pub(crate) async fn forgotten(world: &mut World) {
    if !world.all_serve().await {
        return;
    }
    let (knows, others) = world.roles();
    let [old, away] = others[..] else { unreachable!("there are three") };
    world.crash(away);
    world.instances[&old].disk().keep_copy();
    world.run_for(ms(1_500)).await;
    for id in [knows, old] {
        world.instances.get_mut(&id).expect("it is there").crash();
    }
    world.instances[&old].disk().put_copy_back();
    world.oracle.disable_checks();
    world.start(old);
    world.start(away);
    let serve = |world: &World| [old, away].iter().all(|id| world.instances[id].is_serving());
    if !world.wait_for(SERVES_MAX, serve).await {
        return world.oracle.fail("I7: everything comes right: two do not serve".to_owned());
    }
    // Accept any exit message here, because openraft has assertions of its own in debug builds.
    world.instances.get_mut(&knows).expect("it is there").expected_exit = Some("");
    world.start(knows);
    let property = "overwrite: what was applied is never another entry";
    world.expect_exit(knows, property).await;
    let words = world.instances[&knows].exit_message().unwrap_or_default();
    if !words.contains("two histories were mixed") {
        world.oracle.fail(format!("{property}: {knows:?} says {words:?}"));
    }
}
