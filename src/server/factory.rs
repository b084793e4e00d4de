//! The entrance for connections: each gets a place and a session, or is turned away.

use std::{future::Future, net::SocketAddr, sync::Arc};

use futures_util::{
    FutureExt as _,
    future::{join, lazy},
};
use tokio::sync::{mpsc, watch};
use tracing::Instrument as _;

use super::{
    LiveOptions, Outbox, Phase, Protocol,
    admission::Admission,
    connection::Line,
    counters::SessionCounters,
    lookup_limit::IdGuesses,
    session::{Edge, Session},
    stream::ClientStream,
};
use crate::{
    base::ids::ChainName,
    net::directory::Directory,
    registry::queue::Queued,
    telemetry::metrics::{GaugeGuard, Metrics},
};

/// The parts that the servers of one instance share.
#[derive(Debug)]
pub struct SessionFactory {
    pub(super) edge: Arc<Edge>,
    pub(super) outbox: Arc<Outbox>,
    pub(super) admission: Arc<Admission>,
}

impl SessionFactory {
    /// Doors to an instance whose proposer takes `commands`, and whose effects come through the
    /// outbox. Clients of protocol 2 are told of the phase in which it takes no more of them.
    pub fn new(
        commands: mpsc::Sender<Queued>,
        outbox: Arc<Outbox>,
        options: LiveOptions,
        metrics: Metrics,
        phase: watch::Receiver<Phase>,
    ) -> Self {
        let admission = Arc::new(Admission::new(options.clone(), metrics.clone()));
        let counters = SessionCounters::new(&metrics);
        let guesses = Arc::new(IdGuesses::new(metrics.clone()));
        let chain = ChainName::default();
        let (_, directory) = watch::channel(Directory::default());
        let edge = Edge { commands, options, metrics, counters, guesses, phase, chain, directory };
        Self { edge: Arc::new(edge), outbox, admission }
    }

    /// Returns doors to the same instance for clients that belong to `chain` unless they name
    /// another one, and are sent the addresses in `directory`.
    pub(super) fn to_chain(&self, chain: ChainName, directory: watch::Receiver<Directory>) -> Self {
        let edge = Arc::new(Edge { chain, directory, ..Edge::clone(&self.edge) });
        Self { edge, outbox: Arc::clone(&self.outbox), admission: Arc::clone(&self.admission) }
    }

    /// Lets a connection in, and returns its life, which its caller must poll. Another one may have
    /// to make room for it.
    pub fn enter(
        &self,
        protocol: Protocol,
        stream: Box<dyn ClientStream>,
        peer: SocketAddr,
    ) -> impl Future<Output = ()> + Send + use<> {
        let metrics = &self.edge.metrics;
        let name = protocol.as_str();
        metrics.accepted.with_label_values(&[name]).inc();
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let line = Arc::new(Line::new(stream));
        let (permit, unseen) = self.admission.admit(peer.ip(), &line);
        let seat = self.outbox.enter(&line);
        let edge = Arc::clone(&self.edge);
        // The id is the one that `explain` tells; addresses are for debugging.
        let span = tracing::debug_span!("request", id = %seat.session(), server = name, %peer);
        let _counted = GaugeGuard::raise(metrics.connections.with_label_values(&[name]));
        let run = Session { edge, protocol, line, seat, permit, labels: None, _counted }.run();
        // The first poll of a session reads what has arrived.
        let run = join(run, lazy(|_| drop(unseen))).map(drop);
        // A span that is not recorded would take 40 bytes of each session.
        match span.is_none() {
            true => run.left_future(),
            false => Box::pin(run.instrument(span)).right_future(),
        }
    }
}
