//! The upgrade scenario (U): instances of two releases run side by side under random faults,
//! before, during and after the rules version is raised.

use std::time::Duration;

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::{cluster::membership::change::Change, registry::Rules};

use crate::{faults::Fault, world::World};

/// The newest rules version of the old release, 0.7.0.
pub(crate) const OLD_RELEASE: Rules = Rules::V13;

/// How long the upgrade may take without faults, and how long an outdated instance may take to
/// exit.
const ENDS_MAX: Duration = Duration::from_secs(25);

/// How many times the operator requests the upgrade while faults continue.
const ASKS_MAX: u64 = 15;

impl World {
    /// Restarts an instance with a release that supports rules versions up to `newest`.
    fn install(&mut self, id: InstanceId, newest: Option<Rules>) {
        self.crash(id);
        self.instances.get_mut(&id).expect("it is there").install(newest);
        self.heal(Fault::Down(id));
    }

    fn rules(&self) -> Rules {
        self.oracle.read(|registry| registry.rules())
    }
}

/// Upgrades the instances one by one to the current release, and then raises the rules version.
pub(crate) async fn play(world: &mut World) {
    let some_time = |world: &mut World, least, most| {
        let time = world.rng.between(least, most);
        Duration::from_millis(time)
    };
    let before = some_time(world, 4_000, 8_000);
    world.run_for(before).await;
    let mut ids = world.ids();
    world.rng.shuffle(&mut ids);
    for id in ids {
        world.request_change(Change::Upgrade);
        world.install(id, None);
        let pause = some_time(world, 300, 2_500);
        world.run_for(pause).await;
    }
    // Also upgrade the instances that were added meanwhile.
    world.shared.newest = None;
    for id in world.ids() {
        if world.instances[&id].newest.is_some() {
            world.install(id, None);
        }
    }
    for _ in 0..ASKS_MAX {
        world.request_change(Change::Upgrade);
        world.run_for(Duration::from_secs(1)).await;
    }
    if world.rules() < Rules::NEWEST {
        // Faults have blocked every attempt.
        world.heal_all();
        world.run_for(Duration::from_secs(5)).await;
        world.request_change(Change::Upgrade);
        let raised = |world: &World| world.rules() == Rules::NEWEST;
        if !world.wait_for(ENDS_MAX, raised).await {
            return world
                .oracle
                .fail("U: the rules are raised when all know newer ones".to_owned());
        }
    }
    an_older_program_ends(world).await;
}

/// Checks that an old release exits when it is started in a cluster that uses newer rules.
async fn an_older_program_ends(world: &mut World) {
    let members = world.oracle.members().all();
    let members: Vec<_> = members.into_iter().filter(|id| !world.spared.contains(id)).collect();
    let Some(id) = members.first().copied() else { return };
    world.instances.get_mut(&id).expect("it is there").expected_exit =
        Some("install a newer EMNetChain here");
    world.install(id, Some(OLD_RELEASE));
    let over = |world: &World| world.instances[&id].exit_message().is_some();
    if !world.wait_for(ENDS_MAX, over).await {
        return world.oracle.fail(format!("U: an older program ends behind a raise: {id:?}"));
    }
    world.install(id, None);
    world.run_for(Duration::from_secs(3)).await;
}
