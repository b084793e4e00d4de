//! Runs the background loops of a member, all in one future.

use super::{failure_detector::FailureDetector, watchdog::Watchdog};
use crate::cluster::{
    Cluster,
    consistency::checker::ConsistencyChecker,
    election::{
        campaign::Election, heartbeats::HeartbeatSender, leader_probe::LeaderProbe,
        leadership::Leadership, prober::PathProber,
    },
    membership::{announcer::Announcer, moves::MoveRecorder},
    replication::{housekeeping, proposer::WriteError},
    status::raft_observer::RaftObserver,
};

impl Cluster {
    /// Runs elections, heartbeats, deadlines, failure detection, probes, consistency checks,
    /// upgrades and log compaction for as long as Raft runs.
    ///
    /// # Errors
    /// When Raft stops.
    pub async fn run(self) -> Result<(), WriteError> {
        let marking = async {
            #[cfg(feature = "test-rules")]
            crate::cluster::membership::test_version::MarkWriter::new(&self).run().await?;
            Ok(())
        };
        // Changing this order changes the run that each simulator seed produces.
        tokio::try_join!(
            housekeeping::count_time(self.local.clone(), self.ticker),
            housekeeping::propose_ticks(self.local.clone(), self.view.next_deadline()),
            housekeeping::compact_log(
                self.transfers(),
                self.raft.clone(),
                self.log_bounds,
                self.metrics.clone()
            ),
            FailureDetector::new(&self).run(),
            Election::new(&self).run(),
            HeartbeatSender::new(&self).run(),
            LeaderProbe::new(&self).run(),
            Announcer::new(&self).run(),
            housekeeping::store_time(self.local.clone(), self.view.clone()),
            ConsistencyChecker::new(&self).run(),
            Watchdog::new(&self).run(),
            PathProber::new(&self).run(),
            Leadership::new(&self).run(),
            self.upgrades.keep(),
            RaftObserver::new(&self).run(),
            MoveRecorder::new(&self).run(),
            marking,
        )?;
        Ok(())
    }
}
