//! A *stranger* is another machine that starts with the id of a running instance. The members still
//! dial the original's address. They must refuse the stranger, and nothing else may change.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::cluster::membership::change::Change;

use crate::{
    assert_scenario_passes,
    disk::Disk,
    health::PROMPT_ANSWER,
    instance::{Instance, Shared},
    mailbox::Mailbox,
    now,
    oracle::Oracle,
    run::Scenario,
    scenarios::ms,
    world::World,
};

/// The stranger's address in the network. No instance has this id.
pub(crate) const STRANGERS_HOST: InstanceId = InstanceId(100);

/// How long no entry is written after the stranger's start. Any new entry would turn a clone's disk
/// into an older copy, which the members can detect more easily.
const QUIET: Duration = Duration::from_secs(6);

/// How long the cluster is observed. An instance reports a faulty route only after about 7 s.
const WATCHED: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stranger {
    /// The stranger has an empty disk, and therefore a different store id.
    Twin,
    /// The stranger has a copy of the original's disk.
    Clone,
}

/// The state of the cluster that a stranger must not change.
#[derive(Debug, PartialEq, Eq)]
struct Condition {
    leader: Option<InstanceId>,
    term: u64,
    incarnations: Option<u64>,
    failure_tolerance: Option<i64>,
    /// The members' reasons for not being ready, and the faulty routes that they report.
    complaints: Vec<String>,
}

impl World {
    fn condition(&self) -> Condition {
        let mut complaints = Vec::new();
        for id in self.oracle.members().all() {
            let instance = &self.instances[&id];
            let unready = instance.cluster().and_then(|it| it.unready_reason());
            let metrics = instance.metrics().map_or_default(|it| it.render());
            let faults = metrics.lines().filter(|it| it.starts_with("emnetchain_raft_peer_fault{"));
            let faults = faults.filter(|it| !it.ends_with(" 0")).map(str::to_owned);
            complaints.extend(faults.chain(unready).map(|it| format!("{id:?}: {it}")));
        }
        let leader = self.leader();
        let status = leader.and_then(|id| Some(self.instances[&id].cluster()?.status()));
        let failure_tolerance = status.and_then(|it| it.failure_tolerance());
        let (term, incarnations) = (self.term(), self.incarnations());
        Condition { leader, term, incarnations, failure_tolerance, complaints }
    }

    /// Starts a stranger with an instance's id. The stranger gets its own oracle with the checks
    /// disabled, because its writes to its own disk do not matter.
    fn start_stranger(&mut self, kind: Stranger, original: InstanceId) -> Instance {
        let disk = match kind {
            Stranger::Twin => Disk::new(self.rng.fork(), self.shared.planted),
            Stranger::Clone => self.instances[&original].disk().copy(self.rng.fork()),
        };
        let mailbox = Mailbox::default();
        let oracle = Oracle::new(mailbox.clone());
        oracle.disable_checks();
        let shared = Shared { oracle, mailbox, ..self.shared.clone() };
        let mut stranger = Instance::new(original, disk, shared);
        (stranger.host, stranger.expected_exit) = (STRANGERS_HOST, Some(""));
        stranger.start();
        stranger
    }

    /// Transfers the leadership to an instance, and returns the error if the transfer fails.
    async fn make_leader(&mut self, id: InstanceId) -> Result<(), String> {
        let answer = Arc::new(OnceLock::new());
        let told = Arc::clone(&answer);
        self.instances[&id].spawn(move |cluster| async move {
            let changed = cluster.change(Change::TransferLeader(Some(id))).await;
            told.set(changed).expect("it is asked once");
        });
        let leads = self.wait_for(ms(3_000), |world| world.leader() == Some(id)).await;
        leads.ok_or_else(|| format!("{:?}", answer.get()))
    }
}

/// Starts a stranger with the id of the leader or of a follower, in a cluster without faults. With
/// `is_quiet`, no client writes until [`QUIET`] has passed.
pub(crate) async fn play(world: &mut World, kind: Stranger, of_leader: bool, is_quiet: bool) {
    let Some((leader, follower)) = world.leader_and_follower() else { return };
    let original = if of_leader { leader } else { follower };
    world.oracle.note(format!("a {kind:?} of {original:?} starts, and {leader:?} leads"));
    // Count only the members' connections, because a removed instance may keep dialling.
    let members = world.oracle.members().all();
    let (before, dials) = (world.condition(), world.network.dials_of(&members));
    let mut stranger = world.start_stranger(kind, original);
    let name = format!("{kind:?}").to_lowercase();
    let changed = |what| format!("{name}: a stranger changes nothing: of {original:?}: {what}");
    let (begun, mut quiet) = (now(), Some(if is_quiet { QUIET } else { Duration::ZERO }));
    while now() - begun < WATCHED && world.oracle.failure().is_none() {
        if quiet.take_if(|quiet| now() - begun >= *quiet).is_some() {
            world.health.slow_down_probers(ms(500));
            world.start_liveness_checks();
        }
        let end = now() + ms(500);
        if world.wait_for(ms(500), |_| stranger.is_running() && stranger.has_exited()).await {
            world.oracle.note(format!("the stranger exits: {:?}", stranger.exit_message()));
            stranger.crash();
            world.run_until(end).await;
        }
        let after = world.condition();
        let waits = world.oracle.members().all().into_iter().map(|id| world.health.wait_at(id));
        if after != before {
            world.oracle.fail(changed(format!("{before:?} became {after:?}")));
        } else if let Some(wait) = waits.max().filter(|wait| *wait > PROMPT_ANSWER) {
            world.oracle.fail(changed(format!("a client has waited for {wait:?}")));
        }
    }
    let (accepted, exit) = (world.oracle.count(|_| {}).strangers_accepted, stranger.exit_message());
    let redials = world.network.dials_of(&members) - dials;
    stranger.crash();
    if accepted > 0 || !exit.as_ref().is_some_and(|it| it.starts_with("the data directory is")) {
        let what = format!("of {original:?}: {accepted} handshakes succeed, and it says {exit:?}");
        world.oracle.fail(format!("{name}: a stranger is refused: {what}"));
    } else if redials > 0 {
        world.oracle.fail(changed(format!("the members have dialled {redials} times")));
    } else if !of_leader && let Err(why) = world.make_leader(original).await {
        world.oracle.fail(changed(format!("the original may not lead: {why}")));
    }
    world.oracle.count(|stats| match kind {
        Stranger::Twin => stats.twins += 1,
        Stranger::Clone => stats.clones += 1,
    });
}

#[test]
#[ignore = "slow"]
fn a_refused_twin_changes_nothing() {
    assert_scenario_passes(Scenario::Twin, 0..1);
}

#[test]
#[ignore = "slow"]
fn a_machine_with_a_copy_of_an_idle_leaders_disk_is_refused() {
    assert_scenario_passes(Scenario::Clone, 0..1);
}
