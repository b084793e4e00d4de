//! Decides when an instance that was cut off or paused could again replace another instance in the
//! quorum. It serves clients as soon as it hears the leader. But it may still lack entries, and TCP
//! may still be backing off on its other connections. An operator who stopped the next instance at
//! that moment would interrupt the service, so the instance does not report ready until then.
//!
//! A restarted instance needs no such wait: its connections are new, and it catches up before it
//! begins an incarnation.

use std::time::{Duration, Instant};

use openraft::{ServerState, async_runtime::WatchReceiver};

use crate::{
    base::{clock, ids::InstanceId},
    cluster::{Cluster, liveness::lease::CUT_OFF_AFTER, membership::local_member::is_quorum},
};

/// The longest wait for the connections to other members. A connection that is still down after
/// this time has a lasting fault, which must not keep a serving instance out of a load balancer.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Tracks whether an instance that was cut off or paused has reconnected and caught up.
#[derive(Debug, Default)]
pub(crate) struct Rejoin {
    last_check: Option<Instant>,
    /// When the instance was last cut off; `None` once it has rejoined.
    cut_off_at: Option<Instant>,
    /// The index of the committed entry that the instance must receive before it is ready.
    goal: Option<u64>,
}

impl Rejoin {
    /// Returns why the instance is not ready yet; `None` if it has rejoined, or never was away. To
    /// be called at each tick, from the instance's first incarnation on.
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Option<String> {
        let (now, me, connectivity) = (clock::now(), cluster.instance, cluster.connectivity());
        let was_paused = self.last_check.replace(now).is_some_and(|at| now - at > CUT_OFF_AFTER);
        let (leads, last, committed, membership) = {
            let states = cluster.raft.metrics();
            let raft = states.borrow_watched();
            let committed = raft.cluster_committed.map(|id| id.index);
            let leads = raft.state == ServerState::Leader;
            (leads, raft.last_log_index, committed, raft.membership_config.clone())
        };
        let has_quorum = is_quorum(&membership, |id| id == me || connectivity.is_responsive(id));
        if was_paused || (!has_quorum && cluster.unready_reason().is_some()) {
            (self.cut_off_at, self.goal) = (Some(now), None);
        }
        let may_wait = now - self.cut_off_at? < RECONNECT_TIMEOUT;
        if leads {
            // A returning leader may yet learn that it was replaced, so keep checking until the
            // timeout.
            self.cut_off_at = self.cut_off_at.filter(|_| may_wait);
            return None;
        }
        if let Some(id) = missing_peer(cluster).filter(|_| may_wait) {
            return Some(format!("it has returned, and is reconnecting to instance {}", id.0));
        }
        self.goal = self.goal.or(committed);
        if last < self.goal {
            return Some("it has returned, and is catching up with the leader's log".to_owned());
        }
        self.cut_off_at = None;
        None
    }
}

/// Returns the leader, or a member that the leader reaches, if it is not in contact with this
/// instance.
fn missing_peer(cluster: &Cluster) -> Option<InstanceId> {
    let leader = InstanceId(cluster.raft.metrics().borrow_watched().current_leader?);
    let reached = cluster.connectivity().reports().remove(&leader).unwrap_or_default().reaches;
    let mut peers = [leader].into_iter().chain(reached).filter(|id| *id != cluster.instance);
    peers.find(|id| !cluster.connectivity().is_in_contact(*id))
}
