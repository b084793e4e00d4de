//! Reconciles the replicated state with this instance's configuration, after it has joined and
//! after each reload. In a new cluster this also upgrades the rules and writes the history id.

use std::{collections::BTreeMap, time::Duration};

use openraft::{ChangeMembers, async_runtime::AsyncRuntime as _};
use rand::RngExt as _;

use super::{Cluster, bootstrap::Bootstrap, error::ClusterError, local_member::is_sole_voter};
use crate::{
    base::{ids::HistoryId, log, runtime::Runtime},
    cluster::membership::{
        change::{Change, apply},
        upgrade::draw_missing_issuer,
    },
    registry::{Command, Policy, Registry},
    storage::raft_types::Member,
};

/// Attempts to upgrade the rules of a new cluster, and the delay between them. If a member stays
/// unreachable, the cluster begins to serve, and the leader upgrades when the member returns.
const UPGRADE_ATTEMPTS: usize = 3;
const UPGRADE_RETRY_DELAY: Duration = Duration::from_millis(100);

impl Cluster {
    /// Replicates this instance's configuration: the registry's policy and, if it is the sole
    /// voter, its own address, so that a single instance can grow into a cluster. Waits while there
    /// is no leader.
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
        if self.view().read(|registry| registry.history().is_none()) {
            self.start_at_newest_rules().await?;
            // Every member may propose an id; the first in the log wins.
            let history = HistoryId(Runtime::thread_rng().random());
            self.write_with_retry(Command::Found { history }).await?;
        }
        self.handshaker.settled();
        // The leader writes the key for certificates after the upgrade. Propose it here too, so
        // that this instance serves no client before the key exists.
        if let Some(command) = self.view().read(draw_missing_issuer) {
            self.write_with_retry(command).await?;
        }
        if self.view().read(|registry| *registry.policy() != policy) {
            self.write_with_retry(Command::SetPolicy(policy)).await?;
        }
        Ok(())
    }

    /// Upgrades a new cluster to the newest rules that all members support. A new cluster has no
    /// release to roll back to, so the usual delay would only give its first clients the old
    /// behaviour. This precedes the history id, so that no member serves earlier.
    async fn start_at_newest_rules(&self) -> Result<(), ClusterError> {
        for _ in 0..UPGRADE_ATTEMPTS {
            let in_force = self.view().read(Registry::rules);
            let mut known = self.members().into_keys().filter_map(|id| self.newest_rules(id));
            if known.any(|newest| newest <= in_force) {
                break;
            }
            self.upgrades.mark_overdue(in_force);
            if let Err(error) = self.change(Change::Upgrade).await {
                log::debug!(%error, "cannot upgrade the rules of the new cluster");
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
