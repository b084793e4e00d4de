//! Limits a client's signals, and sends them on their way to its neighbour.

use super::state::V2Session;
use crate::{
    registry::{Command, LinkSignal},
    server::session::{Next, Session},
};

impl Session {
    pub(super) async fn handle_signal(&self, signal: LinkSignal, state: &mut V2Session) -> Next {
        let is_admitted = state.admit_signal();
        let outcome = if is_admitted { "accepted" } else { "rate" };
        self.server.metrics.v2_signals.with_label_values(&[outcome]).inc();
        if !is_admitted {
            return Next::Continue;
        }
        // Use the Raft log if the signal must stay behind a CONNECT that the replica has not
        // applied yet.
        if let Some(forwarder) = self.server.signals.as_ref().filter(|_| state.connects.is_empty())
        {
            forwarder.forward(signal);
            return Next::Continue;
        }
        self.submit_with_timeout(state.after_connect(Command::Signal(Box::new(signal)))).await
    }
}
