//! Connects the cluster's main loop, replica, signals and searches to the client-facing servers.

use std::sync::Arc;

use tokio::sync::watch;

use crate::{
    base::{
        ids::{Incarnation, SessionId, Timestamp},
        log,
    },
    cluster::{ClientSessions, refusals::RefusalSource, replication::signals::SignalRouter},
    registry::{
        LinkSignal, Registry, Serial,
        query::search::{FoundRefusal, PlayerQuery},
    },
    server::{Outbox, Phase, RefusalLog, RegistryReader, SignalForwarder},
    storage::RegistryView,
};

/// The sessions of this process's servers.
pub(super) struct ServerSessions {
    pub(super) outbox: Arc<Outbox>,
    /// Becomes [`Phase::Serving`] with the first incarnation.
    pub(super) phase: watch::Sender<Phase>,
}

impl ClientSessions for ServerSessions {
    fn open(&self, incarnation: Incarnation) {
        self.outbox.begin(incarnation);
        log::info!("serving clients");
        self.phase.send_if_modified(|phase| {
            let is_first = *phase == Phase::Starting;
            if is_first {
                *phase = Phase::Serving;
            }
            is_first
        });
    }

    fn close(&self, reason: &'static str) {
        log::warn!("{reason}; its clients have to reconnect");
        self.outbox.stop_all();
    }

    fn disconnect_all(&self) {
        self.outbox.stop_all();
    }

    async fn stopping(&self) {
        // Cannot fail: `self` holds a sender.
        let _ = self.phase.subscribe().wait_for(|phase| *phase >= Phase::Stopping).await;
    }
}

impl RegistryReader for RegistryView {
    fn read_registry(&self, look: &mut dyn FnMut(&Registry, Timestamp)) {
        self.look(|replica| look(replica.registry, replica.now));
    }

    fn current_time(&self) -> Option<Timestamp> {
        Self::current_time(self)
    }
}

impl SignalForwarder for SignalRouter {
    fn forward(&self, signal: LinkSignal) {
        self.send(signal);
    }

    fn forward_to_member(&self, session: SessionId, to: Serial, data: String) -> bool {
        self.send_to_member(session, to, data)
    }
}

impl RefusalSource for RefusalLog {
    fn matching(&self, text: &str) -> Vec<FoundRefusal> {
        PlayerQuery::parse(text).map_or_default(|query| self.search(&query))
    }
}
