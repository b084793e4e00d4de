//! Operator requests: membership changes, leadership transfers and administrative commands. Any
//! instance accepts a [`Change`] and forwards it to the leader.

use std::time::Duration;

use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{Cluster, membership::local_member};
use crate::{
    base::log,
    cluster::{
        membership::change::is_leaving,
        replication::{tracker::CommandTracker, writer::Leader},
        rpc::{CallError, hello::OLDEST_SERVED},
    },
    registry::{Command, Registry, queue::Queued},
};

use crate::cluster::membership::change::{Change, ChangeError};

/// How long to wait for a remote leader's response; the leader itself times out earlier.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(12);

/// How long to wait for a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// How often to check for a leader that can commit.
const QUORUM_POLL_INTERVAL: Duration = Duration::from_millis(50);

fn unknown(why: impl ToString) -> ChangeError {
    ChangeError::Unknown(why.to_string())
}

impl Cluster {
    /// Makes a change, forwarding it to the leader if necessary. Returns a sentence that describes
    /// the result.
    ///
    /// # Errors
    /// If no leader with a quorum is reachable, the change was refused, or its outcome is unknown.
    pub async fn change(&self, change: Change) -> Result<String, ChangeError> {
        self.wait_for_quorum().await?;
        let changed = self.change_at_leader(change).await;
        changed.map_err(|error| match (error, self.no_quorum_reason()) {
            (ChangeError::Unknown(_), Some(why)) => ChangeError::Unknown(format!(
                "this may still take effect once there is a majority: {why}"
            )),
            (error, _) => error,
        })
    }

    /// Commits an operator's command through the proposer that reads `queue`, and waits until it is
    /// applied here. This survives a change of leader: the proposer retries the command, and the
    /// registry applies it once. The outcome is unknown only if the command has been sent, and this
    /// instance then loses the quorum, stops serving or times out.
    pub(crate) async fn submit(
        &self,
        queue: &mpsc::WeakSender<Queued>,
        command: Command,
    ) -> Result<(), ChangeError> {
        // The leader refuses a command of newer rules, and the proposer would retry it for ever.
        // While this instance starts, the command waits in the queue until the rules are served.
        let needed = command.rules();
        if needed > self.view.read(Registry::rules).max(OLDEST_SERVED) {
            return Err(ChangeError::Refused(format!("this needs rules version {}", needed.0)));
        }
        self.wait_for_quorum().await?;
        let (queued, mut tracker) = CommandTracker::of(command);
        let committing = async {
            queue.upgrade()?.send(queued).await.ok()?;
            tracker.committed().await
        };
        let outcome = tokio::select! {
            biased;
            index = committing => index.ok_or_else(|| "this instance is not serving".to_owned()),
            why = self.quorum_lost() => Err(why),
            () = sleep(FORWARD_TIMEOUT) => Err("the cluster has taken too long".to_owned()),
        };
        match (outcome, tracker.cancel()) {
            (Ok(index), _) => self.confirm_applied(index).await,
            (Err(why), true) => Err(ChangeError::NoMajority(why)),
            (Err(why), false) => Err(ChangeError::Unknown(why)),
        }
    }

    async fn confirm_applied(&self, index: u64) -> Result<(), ChangeError> {
        timeout(FORWARD_TIMEOUT, self.wait_applied(index)).await.map_err(unknown)?.map_err(unknown)
    }

    /// Waits until the quorum has been missing for longer than an election, and returns the reason.
    async fn quorum_lost(&self) -> String {
        loop {
            sleep(QUORUM_POLL_INTERVAL).await;
            if let Err(ChangeError::NoMajority(why)) = self.wait_for_quorum().await {
                return why;
            }
        }
    }

    /// Waits for a leader that can commit. The timeout outlasts an election, but not an outage.
    async fn wait_for_quorum(&self) -> Result<(), ChangeError> {
        let waiting = async {
            while self.no_quorum_reason().is_some() {
                sleep(QUORUM_POLL_INTERVAL).await;
            }
        };
        if timeout(LEADER_TIMEOUT, waiting).await.is_ok() {
            return Ok(());
        }
        self.no_quorum_reason().map_or(Ok(()), |why| Err(ChangeError::NoMajority(why)))
    }

    async fn change_at_leader(&self, change: Change) -> Result<String, ChangeError> {
        let find = || self.router.find_leader(LEADER_TIMEOUT);
        let mut leader = find().await.ok_or(ChangeError::NoLeader)?;
        if change == Change::Remove(leader.id) || is_leaving(&self.raft, leader.id.0) {
            // The leader is being removed, so first move the leadership to a voter that stays.
            let handed_over = self.change_at(&leader, Change::TransferLeader(None)).await;
            log::debug!(?handed_over, "transferred leadership before removing the leader");
            leader = find().await.ok_or(ChangeError::NoLeader)?;
        }
        self.change_at(&leader, change).await
    }

    async fn change_at(&self, leader: &Leader, change: Change) -> Result<String, ChangeError> {
        if leader.id == self.instance && change == Change::Upgrade {
            return self.upgrades.raise().await;
        }
        if leader.id == self.instance {
            return self.leading().carry_out(change).await;
        }
        let replaces_leader = matches!(change, Change::TransferLeader(to) if to != Some(leader.id));
        match self.network.ask(leader.id, &leader.member, change, FORWARD_TIMEOUT).await {
            Ok(done) => {
                if replaces_leader {
                    // Otherwise the operator's next change could be forwarded to the old leader.
                    drop(timeout(LEADER_TIMEOUT, self.router.replaced(leader)).await);
                }
                Ok(done)
            }
            Err(CallError::Failed(why)) => Err(ChangeError::from_leader(why)),
            Err(error @ (CallError::Unreachable(_) | CallError::Unsendable(_))) => {
                Err(ChangeError::NoMajority(format!("leader {}: {error}", leader.id.0)))
            }
            Err(error) => Err(ChangeError::Unknown(format!("leader {}: {error}", leader.id.0))),
        }
    }

    /// Transfers leadership, if this instance leads and another voter can take over. Returns the
    /// reason if the transfer failed and it is still the leader.
    pub async fn step_down(&self) -> Option<String> {
        local_member::step_down(&self.leading()).await
    }
}
