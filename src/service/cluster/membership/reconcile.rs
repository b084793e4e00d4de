//! Reconciles the replicated state with this instance's configuration, after it has joined and
//! after each reload. Before an instance first serves, this also upgrades rules that are too old,
//! and writes the history id and the key for certificates.

use std::{collections::BTreeMap, time::Duration};

use openraft::{ChangeMembers, async_runtime::AsyncRuntime as _};
use rand::RngExt as _;

use super::{bootstrap::Bootstrap, local_member::is_sole_voter};
use crate::{
    base::{
        ids::HistoryId,
        log,
        runtime::{self, Runtime},
    },
    cluster::{
        Cluster,
        error::ClusterError,
        membership::change::{Change, apply},
        rpc::hello::OLDEST_SERVED,
    },
    registry::{Command, IssuerSeed, Policy, Registry},
    storage::raft_types::Member,
};

/// Attempts to upgrade to the newest rules at startup, and the delay between them. If a member
/// stays unreachable, the cluster begins to serve, and the leader upgrades when the member returns.
const UPGRADE_ATTEMPTS: usize = 3;
const UPGRADE_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Replicates this instance's configuration: the registry's policy and, if it is the sole
    /// voter, its own address, so that a single instance can grow into a cluster. Waits while there
    /// is no leader, or the rules in force are too old to serve.
    ///
    /// # Errors
    /// If a handshake shows that this instance must not use its data directory, the member list
    /// names an instance that this cluster has never had, or Raft has stopped or rejects the
    /// address.
    pub async fn reconcile(
        &self,
        bootstrap: &Bootstrap,
        policy: Policy,
    ) -> Result<(), ClusterError> {
        let history_at_handshake = self.view().read(Registry::history);
        self.catch_up().await?;
        if self.view().read(Registry::history) != history_at_handshake {
            // The history id was not applied yet, so the first handshakes could not check it.
            self.handshake_all(bootstrap).await;
            if let Some(reason) = self.fence_state().borrow().turned.clone() {
                return Err(reason.into());
            }
        }
        self.check_list(bootstrap)?;
        self.reconcile_own_member(bootstrap).await?;
        let is_new = self.view().read(|registry| registry.history().is_none());
        if is_new || self.view().read(Registry::rules) < OLDEST_SERVED {
            self.raise_to_oldest_served().await?;
            self.start_at_newest_rules().await?;
        }
        if is_new {
            // Every member may propose an id; the first in the log wins.
            let history = HistoryId(Runtime::thread_rng().random());
            self.write_with_retry(Command::SetHistoryId { history }).await?;
        }
        self.handshaker.settled();
        if self.view().read(|registry| registry.issuer().is_none()) {
            // Every member may propose a key; the first in the log wins.
            self.write_with_retry(Command::SetIssuer(random_issuer())).await?;
        }
        if self.view().read(|registry| *registry.policy() != policy) {
            self.write_with_retry(Command::SetPolicy(policy)).await?;
        }
        Ok(())
    }

    /// Upgrades to the oldest rules under which this instance serves, once a quorum supports them.
    ///
    /// The instance proposes the entry itself, instead of asking the leader for an upgrade. A
    /// leader of 0.7.0 would wait for every member, so one dead learner could halt a rolling
    /// upgrade at its first instance.
    async fn raise_to_oldest_served(&self) -> Result<(), ClusterError> {
        while self.blocked_upgrade_reason().is_some() {
            self.ticker.next().await;
        }
        let (from, rules) = (self.view().read(Registry::rules), OLDEST_SERVED);
        if from < rules {
            let written = self.write_with_retry(Command::UpgradeRules { rules }).await?;
            self.wait_applied(written.index).await?;
            // A new cluster passes through here too, but has nothing to report.
            if self.view().read(|registry| registry.history().is_some()) {
                log::info!("the cluster has upgraded from rules version {} to {}", from.0, rules.0);
            }
        }
        Ok(())
    }

    /// Upgrades to the newest rules that all members support, without the usual delay. That delay
    /// allows a rollback. But a new cluster has no release to roll back to, and the release that
    /// wrote data of unserved rules cannot read the upgraded log. In a new cluster this precedes
    /// the history id, so that no member serves earlier.
    async fn start_at_newest_rules(&self) -> Result<(), ClusterError> {
        for _ in 0..UPGRADE_ATTEMPTS {
            let in_force = self.view().read(Registry::rules);
            let mut known = self.members().into_keys().filter_map(|id| self.newest_rules(id));
            if known.any(|newest| newest <= in_force) {
                break;
            }
            self.upgrades.mark_overdue(in_force);
            if let Err(error) = self.change(Change::Upgrade).await {
                log::debug!(%error, "cannot upgrade to the newest rules");
                tokio::time::sleep(UPGRADE_RETRY_DELAY).await;
            }
            self.catch_up().await?;
        }
        Ok(())
    }

    /// Rejects a member list that names an instance which this cluster has never had. A list that
    /// predates an addition or a removal is accepted.
    fn check_list(&self, bootstrap: &Bootstrap) -> Result<(), ClusterError> {
        let Bootstrap::With(list) = bootstrap else { return Ok(()) };
        let members = self.members();
        let unknown = self.view().read(|registry| {
            let known = |id| members.contains_key(&id) || registry.instance(id).is_some();
            list.iter().find(|(id, _)| !known(**id))
        });
        match unknown {
            Some((id, member)) => {
                Err(ClusterError::Stranger { id: *id, address: member.raft_addr.clone() })
            }
            None => Ok(()),
        }
    }

    /// If this instance is the sole voter, records its store in the membership, and its address if
    /// it was started alone. After a restore the membership names no store yet.
    async fn reconcile_own_member(&self, bootstrap: &Bootstrap) -> Result<(), ClusterError> {
        if !is_sole_voter(&self.raft) {
            return Ok(());
        }
        let known = self.members().remove(&self.instance).unwrap_or_default();
        let mut member = Member { store: Some(self.handshaker.store()), ..known.clone() };
        if let Bootstrap::Alone(given) = bootstrap
            && !given.raft_addr.is_empty()
        {
            member.raft_addr.clone_from(&given.raft_addr);
        }
        if member != known {
            let nodes = BTreeMap::from([(self.instance.0, member)]);
            let applied = apply(&self.raft, ChangeMembers::SetNodes(nodes)).await;
            applied.map_err(|error| ClusterError::Found(error.into()))?;
        }
        Ok(())
    }
}

/// Returns a new key for signing members' certificates.
fn random_issuer() -> IssuerSeed {
    let mut seed = [0; 32];
    for half in seed.chunks_mut(16) {
        let random = runtime::random().expect("the kernel's random numbers do not run out");
        half.copy_from_slice(&random.to_be_bytes());
    }
    IssuerSeed::new(seed)
}
