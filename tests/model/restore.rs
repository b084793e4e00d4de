//! Restores backups that are taken in the middle of random sequences. A restored registry must keep
//! its invariants while its deadlines pass, although no client returns.

use emnetchain_common::base::ids::{InstanceId, Timestamp};
use emnetchain_service::registry::{Command, Proposal, Registry};

use crate::generate::{Generator, Weights};

/// The number of steps between two backups.
const BACKUP_EVERY: usize = 10;

/// The instances at which the generator opens sessions.
const INSTANCES: [InstanceId; 2] = [InstanceId(1), InstanceId(2)];

pub(crate) fn assert_runs_on(seed: u64, weights: Weights) {
    let (mut registry, mut generator) = (Registry::default(), Generator::new(seed, weights));
    for number in 1.. {
        let Some(step) = generator.step() else { return };
        let (at, commands) = (registry.now().plus_ms(step.wait_ms), vec![step.command]);
        generator.observe(&registry.apply(&Proposal { at, batch: None, commands }).effects);
        if number % BACKUP_EVERY == 0 {
            restore_and_wait(&registry).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        }
    }
}

fn restore_and_wait(backup: &Registry) -> Result<(), Box<dyn std::error::Error>> {
    let mut registry = Registry::from_dataset(backup.dataset().clone())?;
    restart_instances(&mut registry, backup.now());
    registry.leave_history_at(1_800_000_000_000);
    let mut registry = Registry::from_dataset(registry.dataset().clone())?;
    for wait_ms in [100, 3_000, 60_000, 60_000] {
        registry.leader_changed();
        let at = registry.now().plus_ms(wait_ms);
        restart_instances(&mut registry, at);
        registry.check()?;
    }
    Ok(())
}

fn restart_instances(registry: &mut Registry, at: Timestamp) {
    let start =
        |instance| Command::Start { instance, incarnation: registry.incarnation(instance).next() };
    let commands = INSTANCES.map(start).into();
    registry.apply(&Proposal { at, batch: None, commands });
}
