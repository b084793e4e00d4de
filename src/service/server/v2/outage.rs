//! Delays the report of a disconnect that this instance has caused, because it had no quorum or no
//! slot. The client is trying another instance, and may be backing off. The registry would take an
//! immediate report for a crash, and end the membership after three seconds.

use std::time::Duration;

use tokio::time::sleep;

use crate::{base::runtime, registry::Command, server::session::Session};

impl Session {
    /// Reports the disconnect later: once the instance can answer requests, and the time for
    /// reconnecting has then passed (12 s by default, chain rule 29). The report has no effect if
    /// the client has resumed by then. A client that has died is reported by its neighbours
    /// meanwhile.
    pub(super) fn disconnect_after_outage(&self) {
        self.server.metrics.v2_disconnects_deferred.inc();
        let policy = self.read_replica(|registry| Some(*registry.policy())).unwrap_or_default();
        let (session, outbox) = (self.session(), self.registration.outbox());
        // Weak, so that a shutdown does not wait for it.
        let commands = self.server.commands.downgrade();
        runtime::spawn(async move {
            outbox.available().await;
            sleep(Duration::from_millis(policy.grace_ms())).await;
            if let Some(commands) = commands.upgrade() {
                let _ = commands.send(Command::Disconnect { session }.into()).await;
            }
        });
    }
}
