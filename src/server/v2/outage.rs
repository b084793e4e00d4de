//! The end of a session at an instance without a quorum says nothing about its client, which was
//! told to try elsewhere and is backing off. The registry would take it for a crash, and end the
//! membership three seconds after the quorum returns.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    base::runtime,
    registry::{Command, Policy},
    server::session::Session,
};

impl Session {
    /// Reports the disconnect once the client has had the grace (rule 29) to resume, which makes it
    /// void. A client that has died is reported by its neighbours meanwhile.
    pub(super) fn disconnect_after_outage(&self) {
        self.server.metrics.v2_disconnects_deferred.inc();
        let mut policy = Policy::default();
        if let Some(lists) = &self.server.members {
            lists.replica().read_registry(&mut |registry, _| policy = *registry.policy());
        }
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
