//! Follows Raft's state: exports it as metrics, records changes of leader, and passes membership
//! changes on to the handshake.

use openraft::{Raft, RaftMetrics, ServerState, async_runtime::WatchReceiver};

use crate::{
    base::{ids::InstanceId, log},
    cluster::{
        Cluster,
        identity::handshaker::Handshaker,
        liveness::{lease::LeaderLease, ticker::Ticker},
        replication::proposer::WriteError,
        rpc::progress::Progress,
    },
    storage::{StateMachine, raft_types::TypeConfig},
    telemetry::metrics::Metrics,
};

pub(crate) struct RaftObserver<'a> {
    instance: InstanceId,
    raft: &'a Raft<TypeConfig, StateMachine>,
    handshaker: &'a Handshaker,
    lease: &'a LeaderLease,
    metrics: &'a Metrics,
    ticker: Ticker,
}

impl<'a> RaftObserver<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { instance, raft, handshaker, lease, metrics, ticker, .. } = cluster;
        Self { instance: *instance, raft, handshaker, lease, metrics, ticker: *ticker }
    }

    /// Runs until Raft stops. A new leader or membership is seen at once; values that change with
    /// every entry are sampled at each tick.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let (mut states, mut changes) = (self.raft.metrics(), self.raft.server_metrics());
        let mut leader = None;
        loop {
            {
                let now = states.borrow_and_update();
                self.follow_membership(&now);
                let gauge =
                    |index: Option<u64>| i64::try_from(index.unwrap_or(0)).unwrap_or(i64::MAX);
                self.metrics.raft_is_leader.set(i64::from(now.state == ServerState::Leader));
                self.metrics.raft_term.set(gauge(Some(now.current_term)));
                self.metrics.raft_last_index.set(gauge(now.last_log_index));
                let committed = now.cluster_committed.as_ref().map(|id| id.index);
                self.metrics.raft_committed_index.set(gauge(committed));
                if let Some(id) = now.current_leader.filter(|id| Some(*id) != leader) {
                    self.metrics.raft_leader_changes.inc();
                    if id == self.instance.0 {
                        self.lease.record_leader();
                    }
                    let term = now.current_term;
                    log::info!(leader = id, term, "instance {id} leads the cluster");
                }
                // The same instance may win again, in a later term.
                if let Some(id) = now.current_leader {
                    self.handshaker.timeline().observe((now.current_term, InstanceId(id)));
                }
                leader = now.current_leader.or(leader);
                if let Err(fatal) = &now.running_state {
                    return Err(WriteError::stopped(fatal.clone()));
                }
            }
            tokio::select! {
                biased;
                // Raft's last state says why it stopped.
                changed = changes.changed() => {
                    if changed.is_err() && states.changed().await.is_err() {
                        return Err(WriteError::stopped("raft is gone"));
                    }
                }
                () = self.ticker.next() => {}
            }
        }
    }

    /// Publishes the membership in this instance's log, and a leader's own progress.
    fn follow_membership(&self, now: &RaftMetrics<TypeConfig>) {
        let membership = &now.membership_config;
        self.handshaker.set_roster(membership);
        let reached = now.replication.as_ref().and_then(|known| *known.get(&self.instance.0)?);
        if now.state == ServerState::Leader
            && let Some(last) = reached
        {
            // A leader counts its own disk towards the quorum, so it must not lose that progress
            // either.
            let progress = Progress { vote: now.vote, last: Some(last) };
            self.handshaker.acknowledged().note(progress);
        }
    }
}
