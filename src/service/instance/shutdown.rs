//! Stops an instance: gracefully within the shutdown deadline, or at once after a failure.

use std::time::Duration;

use tokio::time::{timeout, timeout_at};

use super::{Instance, exit};
use crate::{
    base::{clock, log},
    platform::console::Exit,
    relay::allocation_count,
    server::{Outbox, Phase},
    telemetry::metrics::Metrics,
};

/// How long closing all sockets may take after a failure.
const ABORT_TIMEOUT: Duration = Duration::from_millis(500);

/// One part in this many of the shutdown deadline is reserved for flushing and closing.
const CLOSING_DIVISOR: u32 = 4;

/// How long the relay keeps running after the last session has moved, so that links can follow
/// without a gap. The allocations of crashed clients would keep it waiting for minutes.
const RELAY_HANDOVER: Duration = Duration::from_secs(2);

/// How long the HTTP server may take to answer its changes, once the proposer has committed them.
const HTTP_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

impl Instance {
    /// Drains, then stops in order: new clients, leadership, sessions, commands, and finally Raft.
    pub(super) async fn stop(mut self, within: Duration) -> Exit {
        log::info!("shutting down");
        // One deadline covers all steps, because a service manager kills the process after it.
        let deadline = tokio::time::Instant::from_std(clock::now() + within);
        self.metrics.draining.set(1);
        let has_served = self.phase.send_replace(Phase::Draining) > Phase::Starting;
        let alone = self.cluster.status().members.len() <= 1;
        if !alone {
            // The other members keep serving, so clients waiting here may still get a response.
            let draining = async {
                self.cluster.step_down().await;
                sessions_ended(&self.outbox).await;
                let _ = timeout(RELAY_HANDOVER, allocations_ended(&self.metrics)).await;
            };
            let _ = timeout_at(deadline - within / CLOSING_DIVISOR, draining).await;
        }
        self.phase.send_replace(Phase::Stopping);
        let closing = async {
            while self.servers.join_next().await.is_some() {}
            while self.main_loop.join_next().await.is_some() {}
            let _ = timeout(HTTP_ANSWER_TIMEOUT, http_changes_answered(&self.metrics)).await;
            if !alone && has_served {
                self.cluster.end_incarnation().await;
            }
            self.background.shutdown().await;
            if let Err(error) = self.cluster.shutdown().await {
                log::warn!(%error, "Raft did not stop cleanly");
            }
            drop(self.cluster);
            self.image.ended().await;
        };
        if timeout_at(deadline, closing).await.is_err() {
            log::warn!(
                "shutdown_deadline has passed, so the instance exits now; every change that it has \
                 acknowledged is on disk"
            );
        }
        match self.faults.current() {
            Some(fault) => exit::on_fault(&fault),
            None => {
                log::info!("shutdown complete");
                Exit::Clean
            }
        }
    }

    /// Closes all sockets. The kernel does so when the process exits, but a thread blocked on a
    /// hung disk delays the exit. Until then clients, other instances and service managers would
    /// connect to a process that never responds.
    pub(super) async fn abort(&mut self) {
        self.servers.abort_all();
        self.background.abort_all();
        let ended = async {
            while self.servers.join_next().await.is_some() {}
            while self.background.join_next().await.is_some() {}
            // Sessions are dropped a moment after their servers.
            sessions_ended(&self.outbox).await;
        };
        // Dropping a task may also block on the disk.
        let _ = timeout(ABORT_TIMEOUT, ended).await;
    }
}

/// Waits until the relay has no allocation.
async fn allocations_ended(metrics: &Metrics) {
    while allocation_count(metrics) > 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the HTTP server has answered every change that it has begun.
async fn http_changes_answered(metrics: &Metrics) {
    while metrics.http_changes_pending.get() > 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until no client is connected.
async fn sessions_ended(outbox: &Outbox) {
    while outbox.sessions() > 0 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
