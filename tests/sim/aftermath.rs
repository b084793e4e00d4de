//! The last phase of a random run. After the cluster has recovered, this phase tests a slow
//! transfer, or a *stranger*: a second machine with an instance's id. These checks limit bytes and
//! seconds, or forbid any change, so they hold only while there is no other fault.

use std::time::Duration;

use emnetchain_common::base::ids::InstanceId;
use emnetchain_service::registry::Policy;

use crate::{
    now,
    oracle::Stats,
    sim_disk::Pace,
    strangers::{self, Stranger},
    transfers::{self, Cargo, Transfer},
    world::World,
};

/// How long the members may take to serve again after they have all restarted.
const SERVES_MAX: Duration = Duration::from_secs(15);

/// The log counts as quiet after this long without an entry. By then every instance has announced
/// its progress.
const QUIET_AFTER: Duration = Duration::from_secs(3);

/// How long the registry's timers may keep the log busy after the last client has gone.
const QUIET_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aftermath {
    Transfer(Cargo),
    Stranger(Stranger),
}

/// The seed's last digit selects the phase, so that any ten consecutive seeds cover every kind.
/// Half of the seeds skip the last phase, which saves CPU time.
const ROTATION: [Option<Aftermath>; 10] = [
    Some(Aftermath::Transfer(Cargo::Entries)),
    Some(Aftermath::Stranger(Stranger::Twin)),
    None,
    Some(Aftermath::Stranger(Stranger::Clone)),
    Some(Aftermath::Transfer(Cargo::Proposals)),
    Some(Aftermath::Transfer(Cargo::Snapshot)),
    None,
    None,
    None,
    None,
];

impl Aftermath {
    pub(crate) fn of_seed(seed: u64) -> Option<Self> {
        ROTATION[usize::try_from(seed % ROTATION.len() as u64).expect("it is small")]
    }

    /// Plays the phase with random parameters.
    pub(crate) async fn play(self, world: &mut World) {
        world.oracle.note(format!("aftermath: {self:?}"));
        if !world.calm_down().await {
            return;
        }
        match self {
            Self::Transfer(cargo) => {
                let transfer = Transfer::drawn(cargo, &mut world.rng);
                transfers::play(world, transfer).await;
            }
            Self::Stranger(stranger) => {
                let (of_leader, is_quiet) = (world.rng.percent(60), world.rng.percent(70));
                strangers::play(world, stranger, of_leader, is_quiet).await;
            }
        }
    }
}

/// Fails unless each kind of phase was completed at least once for every ten seeds.
pub(crate) fn assert_coverage(all: &[Stats]) {
    let completed = |kind, stats: &Stats| match kind {
        Aftermath::Transfer(Cargo::Entries) => stats.thin_backlogs,
        Aftermath::Transfer(Cargo::Proposals) => stats.thin_proposals,
        Aftermath::Transfer(Cargo::Snapshot) => stats.slow_snapshots,
        Aftermath::Stranger(Stranger::Twin) => stats.twins,
        Aftermath::Stranger(Stranger::Clone) => stats.clones,
    };
    for kind in ROTATION.into_iter().flatten() {
        let count: u64 = all.iter().map(|stats| completed(kind, stats)).sum();
        assert!(count >= (all.len() / ROTATION.len()) as u64, "only {count} times {kind:?}");
    }
}

impl World {
    /// Disconnects all clients, restarts the members, and waits until the log is quiet. The restart
    /// clears the remains of earlier faults, such as a pending membership change or a connection
    /// that the leader considers faulty. It also sets the default retention, so that the state of
    /// an empty room outlasts a slow transfer. Returns false if the run has failed.
    pub(crate) async fn calm_down(&mut self) -> bool {
        self.clear_schedule();
        self.clients.clear();
        self.health.dismiss_probers();
        std::mem::take(&mut self.connections).into_values().for_each(|it| it.stream.close());
        self.shared.policy = Policy::default();
        for instance in self.instances.values_mut() {
            instance.crash();
            instance.set_policy(self.shared.policy);
        }
        self.restart_all();
        let (begun, mut entries) = (now(), self.oracle.count(|_| {}).entries);
        while now() - begun < QUIET_MAX {
            self.run_for(QUIET_AFTER).await;
            let before = std::mem::replace(&mut entries, self.oracle.count(|_| {}).entries);
            if self.oracle.failure().is_some() {
                return false;
            }
            // The probers have left hundreds of records, and each expiry writes a log entry. Slow
            // disks make the leader batch those expiries, which saves CPU time.
            let pace = (entries > before + 3 && self.check_recovered().is_ok())
                .then_some(Pace::Slow(400, 400));
            self.pace_logs(&self.ids(), pace);
            let have_expired = self.oracle.read(|registry| registry.totals().peers == 0);
            match self.check_recovered() {
                Ok(()) if entries == before && have_expired => return true,
                Err(why) if now() - begun > SERVES_MAX => {
                    self.oracle.fail(format!("I7: everything comes right after a restart: {why}"));
                }
                _ => {}
            }
        }
        self.oracle.fail("the log of a cluster without clients is never quiet".to_owned());
        false
    }

    /// Returns the leader, and a random other voter that the quorum does not need. Uncommitted
    /// memberships of former leaders are ignored, because the cluster has settled. Returns `None`
    /// if two concurrent removals have left only two voters.
    pub(crate) fn leader_and_follower(&mut self) -> Option<(InstanceId, InstanceId)> {
        let (leader, others) = self.roles();
        let members = self.oracle.members();
        let is_dispensable = |id: &InstanceId| {
            let mut rest = members.voters();
            rest.remove(id) && members.is_committed_majority(&rest.iter().map(|id| id.0).collect())
        };
        let follower = others.into_iter().find(is_dispensable);
        assert!(follower.is_some() || members.voters().len() < 3, "{members:?}");
        Some((leader, follower?))
    }
}
