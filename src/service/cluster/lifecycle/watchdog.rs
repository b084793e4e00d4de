//! Detects a stalled disk.
//!
//! A disk that hangs returns no error: whatever waits for it waits for ever, while the instance
//! looks healthy. Disk operations and proposals are therefore timed from outside
//! ([`StallMonitor`]). An instance whose log has stalled is not ready. If it is the leader, it
//! gives way to a voter whose disk works (`succession`), which needs no local write. After
//! [`DISK_WAIT_MAX`] the instance exits.
//!
//! Clients never wait for the image or a snapshot, so a stall there is only logged and exported,
//! until the same timeout ends the instance.

use std::time::Duration;

use crate::{
    base::{limits::DISK_WAIT_MAX, log},
    cluster::{Cluster, liveness::ticker::Ticker, replication::proposer::WriteError},
    storage::{StallMonitor, StallMonitors},
    telemetry::metrics::Metrics,
};

/// Exports for how long disk operations and proposals have been pending, and logs disk stalls.
pub(super) struct Watchdog<'a> {
    disk: &'a StallMonitors,
    proposals: &'a StallMonitor,
    metrics: &'a Metrics,
    ticker: Ticker,
}

impl<'a> Watchdog<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        let Cluster { disk, proposals, metrics, ticker, .. } = cluster;
        Self { disk, proposals, metrics, ticker: *ticker }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) -> Result<(), WriteError> {
        let StallMonitors { log, image, snapshot } = self.disk;
        let watched = [("log", log), ("image", image), ("snapshot", snapshot)];
        let mut was_stuck = [false; 3];
        loop {
            for ((what, monitor), was_stuck) in watched.into_iter().zip(&mut was_stuck) {
                let pending = monitor.pending().unwrap_or_default().as_secs_f64();
                self.metrics.disk_pending.with_label_values(&[what]).set(pending);
                let stuck = monitor.stuck();
                match stuck {
                    Some(_) if !*was_stuck => {
                        log::warn!(
                            what,
                            "the disk is slow: a write of the {what} has been pending for \
                             {pending:.1} s"
                        );
                    }
                    None if *was_stuck => log::info!(what, "the disk has recovered"),
                    Some(_) | None => {}
                }
                *was_stuck = stuck.is_some();
            }
            let oldest = self.proposals.pending().unwrap_or_default().as_secs_f64();
            self.metrics.oldest_proposal.set(oldest);
            self.ticker.next().await;
        }
    }
}

impl Cluster {
    /// Waits until a disk operation has been pending for [`DISK_WAIT_MAX`], and returns its age.
    pub async fn wait_disk_timeout(&self) -> Duration {
        loop {
            let StallMonitors { log, image, snapshot } = &self.disk;
            let pending =
                [log, image, snapshot].map(StallMonitor::pending).into_iter().flatten().max();
            if let Some(pending) = pending.filter(|pending| *pending >= DISK_WAIT_MAX) {
                return pending;
            }
            self.ticker.next().await;
        }
    }
}
