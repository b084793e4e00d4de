//! Liveness probes of protocol 2 clients (rule 23).
//!
//! A session announces to the registry that its client answers probes, sends PROBE when the
//! registry wants a confirmation, and reports the next PING as the answer.

use crate::{
    base::ids::SessionId,
    registry::{Command, Rules},
    wire::extensions::Capabilities,
};

/// The probe state of one protocol 2 session.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Prober {
    /// The client answers probes, and the registry does not know yet.
    is_unannounced: bool,
    is_outstanding: bool,
}

impl Prober {
    pub(super) fn handle_connect(&mut self, capabilities: Capabilities) {
        self.is_unannounced = capabilities.probe;
    }

    /// Returns the command that tells the registry that the client answers probes, once per
    /// CONNECT. The command needs rules version 3, so a session that began under older rules sends
    /// it with its first message after the upgrade.
    pub(super) fn poll_announcement(
        &mut self,
        session: SessionId,
        rules: Rules,
    ) -> Option<Command> {
        let is_due = rules >= Rules::V3 && std::mem::take(&mut self.is_unannounced);
        is_due.then_some(Command::AcceptProbes(session))
    }

    /// Returns whether a PROBE is to be sent: at most one is outstanding.
    pub(super) fn begin(&mut self) -> bool {
        !std::mem::replace(&mut self.is_outstanding, true)
    }

    /// Returns the report for the registry, if the PING answers a probe.
    pub(super) fn handle_ping(&mut self, session: SessionId) -> Option<Command> {
        std::mem::take(&mut self.is_outstanding).then_some(Command::Delivered { session })
    }
}
