//! Any instance takes a [`Change`] of the cluster and passes it on to the leader, which makes it.

use std::{collections::BTreeMap, time::Duration};

use openraft::{ChangeMembers, async_runtime::WatchReceiver};
use tokio::time::{sleep, timeout};

use crate::{
    base::ids::InstanceId,
    cluster::{
        Cluster,
        membership::change::{Leading, apply},
        replication::{proposer::EntryWriter as _, writer::Leader},
        rpc::CallError,
    },
    registry::Command,
    storage::raft_types::Member,
};

// Paths of version 0.2.0.
pub use crate::cluster::membership::change::{Change, ChangeError, PROMOTE_LAG_MAX};

/// Longest wait for the answer of a leader elsewhere; it gives up before that.
const PASSED_ON_MAX: Duration = Duration::from_secs(12);

/// Longest wait for a leader.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(3);

/// Interval between looks for a leader that can write.
const PAUSE: Duration = Duration::from_millis(50);

impl Cluster {
    /// Makes a change, at the leader if that is elsewhere. Returns a sentence that says what is now
    /// the case.
    ///
    /// # Errors
    /// If it is not made, or it is not known whether it is.
    pub async fn change(&self, change: Change) -> Result<String, ChangeError> {
        self.find_majority().await?;
        let changed = self.change_now(change).await;
        changed.map_err(|error| match (error, self.without_majority()) {
            (ChangeError::Unknown(_), Some(why)) => {
                ChangeError::Unknown(format!("this may be done once there is a majority: {why}"))
            }
            (error, _) => error,
        })
    }

    /// Has the registry follow an operator: writes a command, and waits until it is applied here.
    ///
    /// # Errors
    /// If it is not written, or it is not known whether it is.
    pub async fn order(&self, command: Command) -> Result<(), ChangeError> {
        self.find_majority().await?;
        let unknown = |error: &dyn std::error::Error| ChangeError::Unknown(error.to_string());
        let written = self.router.write(None, vec![command]).await.map_err(|it| unknown(&it))?;
        match timeout(PASSED_ON_MAX, self.applied(written.index)).await {
            Ok(applied) => applied.map_err(|error| unknown(&error)),
            Err(late) => Err(unknown(&late)),
        }
    }

    /// Waits for a leader that can write. An election is over by then; an outage is not.
    async fn find_majority(&self) -> Result<(), ChangeError> {
        let waiting = async {
            while self.without_majority().is_some() {
                sleep(PAUSE).await;
            }
        };
        if timeout(LEADER_WAIT_MAX, waiting).await.is_ok() {
            return Ok(());
        }
        self.without_majority().map_or(Ok(()), |why| Err(ChangeError::NoMajority(why)))
    }

    async fn change_now(&self, change: Change) -> Result<String, ChangeError> {
        let find = || self.router.find_leader(LEADER_WAIT_MAX);
        let mut leader = find().await.ok_or(ChangeError::NoLeader)?;
        if change == Change::Remove(leader.id) || self.is_leaving(leader.id) {
            // A leader should belong to the cluster that it leads.
            let handed_over = self.change_at(&leader, Change::TransferLeader(None)).await;
            tracing::debug!(?handed_over, "a leader is to be removed");
            leader = find().await.ok_or(ChangeError::NoLeader)?;
        }
        self.change_at(&leader, change).await
    }

    /// Returns whether the next change takes a voter out, because its removal was broken off
    /// between the two entries that it takes (section 4.3 of the raft dissertation).
    fn is_leaving(&self, id: InstanceId) -> bool {
        let states = self.raft.metrics();
        let membership = &states.borrow_watched().membership_config;
        let [_, .., next] = &membership.membership().get_joint_config()[..] else { return false };
        !next.contains(&id.0)
    }

    async fn change_at(&self, leader: &Leader, change: Change) -> Result<String, ChangeError> {
        if leader.id == self.instance && change == Change::Upgrade {
            return self.upgrades.raise().await;
        }
        if leader.id == self.instance {
            return self.leading().carry_out(change).await;
        }
        let replaces_leader = matches!(change, Change::TransferLeader(to) if to != Some(leader.id));
        match self.network.ask(leader.id, &leader.member, change, PASSED_ON_MAX).await {
            Ok(done) => {
                if replaces_leader {
                    // Otherwise the operator's next change could be forwarded to the old leader.
                    drop(timeout(LEADER_WAIT_MAX, self.router.replaced(leader)).await);
                }
                Ok(done)
            }
            Err(CallError::Failed(why)) => Err(ChangeError::Refused(why)),
            Err(error) => Err(ChangeError::Unknown(format!("leader {}: {error}", leader.id.0))),
        }
    }

    fn leading(&self) -> Leading<'_> {
        Leading {
            raft: &self.raft,
            view: self.view(),
            network: &self.network,
            peers: self.greeter.peers(),
        }
    }

    /// Makes the membership say which store bears this instance's number, and where it is reached,
    /// if it is the only voter. A restored instance has no store in there yet.
    ///
    /// # Errors
    /// If raft does not take it.
    pub(in crate::cluster) async fn settle_own(&self, member: Member) -> Result<(), ChangeError> {
        let nodes = BTreeMap::from([(self.instance.0, member)]);
        apply(&self.raft, ChangeMembers::SetNodes(nodes)).await
    }

    /// Gives the leadership away, if this instance has it and another one can take it. Returns why
    /// it keeps the leadership, if it does.
    pub async fn step_down(&self) -> Option<String> {
        if !self.leads() || self.raft.voter_ids().eq([self.instance.0]) {
            return None;
        }
        let error = self.leading().carry_out(Change::TransferLeader(None)).await.err()?;
        tracing::debug!(%error, "the leadership was not handed over");
        self.leads().then(|| error.to_string())
    }
}
