//! Creates the session for an accepted connection, registered with admission control and the
//! outbox.

use std::{future::Future, net::SocketAddr, sync::Arc};

use futures_util::FutureExt as _;
use tokio::sync::{mpsc, watch};
use tracing::Instrument as _;

use super::{
    LiveOptions, Outbox, Phase, Protocol, SignalForwarder,
    admission::Admission,
    connection::Connection,
    counters::SessionCounters,
    handshakes::HandshakePacer,
    lookup_limit::LookupLimiter,
    members::MemberLists,
    relay::RelayService,
    rooms::RoomService,
    session::{ServerContext, Session},
    stream::ClientStream,
    web::WebOptions,
};
use crate::{
    base::{ids::ChainName, log},
    net::directory::Directory,
    registry::queue::Queued,
    telemetry::metrics::{GaugeGuard, Metrics},
};

/// Creates sessions from the state that the servers of one instance share.
#[derive(Debug)]
pub struct SessionFactory {
    pub(super) server: Arc<ServerContext>,
    pub(super) outbox: Arc<Outbox>,
    pub(super) admission: Arc<Admission>,
}

impl SessionFactory {
    /// Creates a factory whose sessions submit to `commands` and receive effects through `outbox`.
    /// Protocol 2 clients are sent MOVE once `phase` shows that the instance is draining.
    pub fn new(
        commands: mpsc::Sender<Queued>,
        outbox: Arc<Outbox>,
        options: LiveOptions,
        metrics: Metrics,
        phase: watch::Receiver<Phase>,
    ) -> Self {
        let handshakes = Arc::new(HandshakePacer::new(commands.downgrade(), metrics.clone()));
        let (pacer, refusals) = (Arc::clone(&handshakes), Arc::clone(outbox.refusals()));
        let admission = Arc::new(Admission::new(options.clone(), metrics.clone(), pacer, refusals));
        let counters = SessionCounters::new(&metrics);
        let lookups = Arc::new(LookupLimiter::new(metrics.clone()));
        let chain = ChainName::default();
        let (_, directory) = watch::channel(Directory::default());
        let server = ServerContext {
            commands,
            options,
            metrics,
            counters,
            lookups,
            parcels: Arc::default(),
            handshakes,
            phase,
            chain,
            directory,
            relay: None,
            members: None,
            signals: None,
            rooms: Arc::default(),
            web: watch::channel(WebOptions::default()).1,
        };
        Self { server: Arc::new(server), outbox, admission }
    }

    /// Lets its sessions read these member lists, and follow these settings.
    pub(super) fn with_members(
        mut self,
        members: Option<Arc<MemberLists>>,
        rooms: Arc<RoomService>,
    ) -> Self {
        let server = Arc::make_mut(&mut self.server);
        server.members = members;
        server.rooms = rooms;
        self
    }

    /// Lets its sessions follow these settings for browsers.
    pub(super) fn with_web(mut self, web: watch::Receiver<WebOptions>) -> Self {
        Arc::make_mut(&mut self.server).web = web;
        self
    }

    /// Lets its sessions send signals outside the raft log.
    pub(super) fn with_signals(mut self, signals: Option<Arc<dyn SignalForwarder>>) -> Self {
        Arc::make_mut(&mut self.server).signals = signals;
        self
    }

    /// Returns a factory for the same instance whose clients default to `chain`, are sent the
    /// addresses in `directory`, and may use `relay`.
    pub(super) fn for_chain(
        &self,
        chain: ChainName,
        directory: watch::Receiver<Directory>,
        relay: Option<Arc<RelayService>>,
    ) -> Self {
        let server = Arc::new(ServerContext {
            chain,
            directory,
            relay,
            ..ServerContext::clone(&self.server)
        });
        Self { server, outbox: Arc::clone(&self.outbox), admission: Arc::clone(&self.admission) }
    }

    /// Admits a connection and returns its session, which the caller must poll. This may evict
    /// another connection.
    pub fn enter(
        &self,
        protocol: Protocol,
        stream: Box<dyn ClientStream>,
        peer: SocketAddr,
    ) -> impl Future<Output = ()> + Send + use<> {
        let metrics = &self.server.metrics;
        let name = protocol.as_str();
        metrics.accepted.with_label_values(&[name]).inc();
        let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
        let connection = Arc::new(Connection::new(stream));
        let (permit, unpolled) = self.admission.admit(peer.ip(), &connection);
        let registration = self.outbox.register(&connection);
        let server = Arc::clone(&self.server);
        // `explain` shows the same id; the address is for debugging.
        let span = log::debug_span!("request", id = %registration.session(), server = name, %peer);
        let _counted = GaugeGuard::raise(metrics.connections.with_label_values(&[name]));
        let run = Session {
            server,
            protocol,
            connection,
            registration,
            permit,
            labels: None,
            handshake_steps: 0.into(),
            _counted,
        }
        .run(unpolled);
        // A span that is not recorded would take 40 bytes of each session.
        match span.is_none() {
            true => run.left_future(),
            false => Box::pin(run.instrument(span)).right_future(),
        }
    }
}
