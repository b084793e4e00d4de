//! Tells operators which instances are behind the leader's log, and how far they have come.

use openraft::async_runtime::WatchReceiver as _;

use crate::{
    base::ids::InstanceId,
    cluster::{Cluster, liveness::lease::LOST_AFTER},
};

pub(super) const CATCHING_UP: &str = "it is catching up with the leader's log";

impl Cluster {
    /// Describes the snapshot that this instance needs; `None` if it needs none.
    pub(crate) fn incoming_snapshot(&self) -> Option<String> {
        self.transfers().snapshots().get(&self.instance).map(|snapshot| format!("it {snapshot}"))
    }

    /// Describes a follower that has lacked committed entries for several seconds; `None`
    /// otherwise.
    pub(crate) fn replication_lag(&self) -> Option<String> {
        // The leader sends only a limited number of entries ahead of this instance's syncs.
        let patience = LOST_AFTER + 2 * self.disk.log.recent();
        let lag = self.local.stalls().of_receiving();
        if lag.stall > patience {
            let seconds = lag.stall.as_secs();
            return Some(format!(
                "it lags behind the leader, and has received no log entry for {seconds} s"
            ));
        }
        let states = self.raft.metrics();
        let now = states.borrow_watched();
        let entries = now.cluster_committed?.index.saturating_sub(now.last_log_index?);
        (lag.delay > patience).then(|| match entries {
            0 => CATCHING_UP.to_owned(),
            _ => format!("{CATCHING_UP}, {entries} entries behind"),
        })
    }

    /// Describes the partial failures of the network, and the followers that this leader is
    /// bringing up to date.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let snapshots = self.transfers().snapshots();
        let followers = self.members().into_keys().filter(|id| *id != self.instance);
        let lagging = followers.filter_map(|id| {
            let lag = self.local.stalls().of_follower(id);
            let is_catching_up = lag.delay > LOST_AFTER && lag.stall <= LOST_AFTER;
            let state = snapshots.get(&id).map(ToString::to_string);
            let state =
                state.or(is_catching_up.then(|| "is catching up with the log".to_owned()))?;
            Some(format!("instance {} {state}", id.0))
        });
        self.peer_faults().into_iter().chain(lagging).collect()
    }

    /// Returns the recipient of each snapshot in transit, and the share that has arrived there.
    pub(crate) fn snapshot_progress(&self) -> Vec<(String, f64)> {
        let snapshots = self.transfers().snapshots().into_iter();
        snapshots
            .map(|(to, it)| (to.0.to_string(), it.stored as f64 / it.bytes.max(1) as f64))
            .collect()
    }

    /// Returns whether a follower of this leader could not complete a quorum for several seconds.
    fn is_far_behind(&self, id: InstanceId) -> bool {
        self.local.stalls().of_follower(id).delay > LOST_AFTER
    }

    /// Returns how many more voters may fail without an outage; `None` unless this instance leads.
    /// Unlike [`ClusterStatus::failure_tolerance`](crate::cluster::ClusterStatus), this allows for
    /// voters that are far behind, and for partial failures.
    pub(crate) fn failure_tolerance(&self) -> Option<i64> {
        let tolerance = self.status().failure_tolerance_without(|id| self.is_far_behind(id))?;
        let most = if self.is_needed_for_quorum() { 0 } else { i64::MAX };
        Some(tolerance.min(most))
    }
}
