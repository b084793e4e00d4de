//! Begins and ends the incarnations of this instance.
//!
//! An incarnation begins with a [`Command::Start`] in the log, and every client session belongs to
//! an incarnation. It ends when the leader declares the instance lost (`failure_detector`), when
//! the instance is removed, or when its replica diverges. It also ends when a snapshot is
//! installed, because the entries that the snapshot replaces were never applied here, so no client
//! was notified of them. The instance then closes its sessions; the clients reconnect and are sent
//! the updates that they missed.

use crate::{
    base::{ids::Incarnation, log},
    cluster::{
        Cluster,
        consistency::{checker::ConsistencyChecker, divergence::UNFIT},
        error::ClusterError,
        replication::proposer::EntryWriter as _,
    },
    registry::Command,
};

/// Why an incarnation has ended, if the leader ended it.
pub(crate) const GIVEN_UP: &str = "the leader declared this instance lost";

/// Why the incarnation of a removed instance has ended: it could never answer its clients again.
pub(crate) const REMOVED: &str = "this instance was removed from the cluster";

/// An incarnation that this instance has begun.
#[derive(Clone, Copy, Debug)]
pub struct ActiveIncarnation {
    /// Its number.
    pub incarnation: Incarnation,
    /// The number of snapshots that had been installed when it began.
    installed: u64,
}

impl Cluster {
    /// Begins a new incarnation, which ends the sessions of all earlier incarnations. Waits while
    /// there is no leader, or this replica has diverged.
    ///
    /// # Errors
    /// If Raft has stopped.
    pub async fn begin_incarnation(&self) -> Result<ActiveIncarnation, ClusterError> {
        // This applies everything that earlier incarnations wrote, so no number is used twice.
        self.catch_up().await?;
        while !self.verify_replica().await {
            self.catch_up().await?;
        }
        let (instance, installed) = (self.instance, self.view().installed());
        let incarnation = self.view().read(|registry| registry.incarnation(instance)).next();
        let written = self.write_with_retry(Command::Start { instance, incarnation }).await?;
        self.wait_applied(written.index).await?;
        self.metrics.lives.inc();
        Ok(ActiveIncarnation { incarnation, installed })
    }

    /// Waits until the incarnation has ended, and returns the reason.
    pub async fn wait_incarnation_ended(&self, active: ActiveIncarnation) -> &'static str {
        let (mut divergence, mut fence) = (self.divergence(), self.fence_state());
        let mut snapshots = self.raft.watch_snapshot_progress();
        loop {
            if fence.borrow_and_update().removed.is_some() {
                return REMOVED;
            }
            if divergence.borrow_and_update().trouble().is_some() {
                return UNFIT;
            }
            if self.view().installed() > active.installed {
                return "this instance was brought up to date by a snapshot";
            }
            if self.view().read(|registry| registry.incarnation(self.instance)) > active.incarnation
            {
                return GIVEN_UP;
            }
            tokio::select! {
                biased;
                changed = snapshots.changed() => if changed.is_err() {
                    std::future::pending::<()>().await; // `RaftObserver` reports that Raft stopped
                },
                // An ended incarnation receives no more effects, so polling is safe; checking at
                // every entry would cost more than applying the entry.
                () = self.ticker.next() => {}
                _ = divergence.changed() => {}
                _ = fence.changed() => {}
            }
        }
    }

    /// Ends the current incarnation. Tries once, and does not report a failure.
    pub async fn end_incarnation(&self) {
        let instance = self.instance;
        let last = self.view().read(|registry| registry.incarnation(instance));
        let start = Command::Start { instance, incarnation: last.next() };
        if let Err(error) = self.router.write(None, vec![start]).await {
            log::debug!(%error, "cannot end the incarnation; the leader will time it out");
        }
    }

    /// Compares this replica with the reachable voters before it serves clients, because damage
    /// survives a restart. If it has diverged, ends the incarnation, so that no neighbour waits for
    /// its clients, waits until it agrees again, and returns false.
    async fn verify_replica(&self) -> bool {
        ConsistencyChecker::new(self).compare_until_conclusive().await;
        let mut divergence = self.divergence();
        if divergence.borrow_and_update().trouble().is_none() {
            return true;
        }
        self.end_incarnation().await;
        // Cannot fail: `self` holds the sender.
        let _ = divergence.wait_for(|state| state.trouble().is_none()).await;
        false
    }
}
