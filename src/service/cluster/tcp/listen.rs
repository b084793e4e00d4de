//! Accepts connections on the raft port: TLS first, then the handshake of [`Service`]. Until both
//! complete, a connection occupies one of the few slots for unauthenticated peers.

use std::{
    convert::Infallible,
    future::pending,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{JoinError, JoinSet},
    time::{sleep, timeout},
};

use super::{
    Security, SourceAddresses, TLS_TIMEOUT, names, set_options,
    slots::{ConnectionSlot, Slots},
};
use crate::{
    base::{clock, log, mutex},
    cluster::{
        identity::handshaker::VerifiedPeer,
        rpc::{
            PeerRefusal,
            hello::Hello,
            transport::{NodeName, Stream},
        },
        service::{ServeError, Service},
    },
    telemetry::metrics::Metrics,
};

/// The minimum interval between warnings about failed TLS handshakes.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The pause when the system is out of descriptors or memory.
const PAUSE: Duration = Duration::from_millis(100);

/// Listens for other instances.
#[derive(Debug)]
pub struct RpcServer {
    listener: TcpListener,
    checks: AcceptChecks,
}

/// Why the server stopped accepting connections.
#[derive(Debug, thiserror::Error)]
pub enum RpcServerError {
    /// The listener broke.
    #[error("the raft listener failed: {0}")]
    Accept(#[source] io::Error),
    /// A connection's task panicked.
    #[error("a raft connection's task failed: {0}")]
    Connection(#[source] JoinError),
}

/// The checks that a connection must pass before it is served.
#[derive(Debug)]
struct AcceptChecks {
    security: Security,
    connection_slots: Arc<Slots>,
    /// When a failed TLS handshake was last logged.
    last_warning: Mutex<Option<Instant>>,
    metrics: Metrics,
    /// This instance's name, which is updated when a peer dials it under a replacement's raft id.
    /// See [`RpcServer::report_replacement`].
    assigned: Option<watch::Sender<NodeName>>,
    sources: SourceAddresses,
}

impl RpcServer {
    /// Makes a server. Connections wait until [`RpcServer::run`].
    pub fn new(listener: TcpListener, security: Security, metrics: Metrics) -> Self {
        let checks = AcceptChecks {
            security,
            connection_slots: Slots::new(),
            last_warning: Mutex::default(),
            metrics,
            assigned: None,
            sources: SourceAddresses::default(),
        };
        Self { listener, checks }
    }

    /// Makes the server record the source address of each authenticated peer in this table.
    pub(crate) fn with_sources(mut self, sources: SourceAddresses) -> Self {
        self.checks.sources = sources;
        self
    }

    /// Makes the server update `assigned`, which holds this instance's name, when an authenticated
    /// peer dials this address for a raft id that replaces this instance's id. That connection is
    /// still refused.
    pub(crate) fn report_replacement(&mut self, assigned: watch::Sender<NodeName>) {
        self.checks.assigned = Some(assigned);
    }

    /// Returns the listener's address, if the system reports it.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listener.local_addr().ok()
    }

    /// Accepts and serves connections until an error occurs. Dropping the future closes all
    /// connections.
    ///
    /// # Errors
    /// If the listener breaks or a task panics: the instance must then exit, instead of running
    /// without its raft port.
    pub async fn run(self, service: Service) -> Result<Infallible, RpcServerError> {
        let (checks, service) = (Arc::new(self.checks), Arc::new(service));
        let mut connections = JoinSet::new();
        let mut warned = false;
        loop {
            tokio::select! {
                biased;
                Some(ended) = connections.join_next() => ended.map_err(RpcServerError::Connection)?,
                accepted = self.listener.accept(),
                    if checks.connection_slots.has_room(connections.len()) => match accepted {
                    Ok((stream, address)) => {
                        warned = false;
                        let (checks, service) = (Arc::clone(&checks), Arc::clone(&service));
                        let slot = checks.connection_slots.admit(address.ip());
                        connections.spawn(checks.serve_connection(stream, address, slot, service));
                    }
                    // Only that connection has failed, so keep accepting.
                    Err(error) if is_connection_error(&error) => {}
                    Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                        return Err(RpcServerError::Accept(error));
                    }
                    Err(error) => {
                        if !std::mem::replace(&mut warned, true) {
                            log::warn!(%error, "cannot accept raft connections at the moment");
                        }
                        sleep(PAUSE).await;
                    }
                },
            }
        }
    }
}

/// Returns whether an error of accept(2) is about the connection, not about the listener or the
/// system.
fn is_connection_error(error: &io::Error) -> bool {
    let kinds = [
        io::ErrorKind::ConnectionAborted,
        io::ErrorKind::ConnectionReset,
        io::ErrorKind::Interrupted,
    ];
    kinds.contains(&error.kind())
}

/// Decodes the hello without consuming it. A hello is one small write; should it arrive split, the
/// peer's next attempt brings another.
async fn peek_hello(stream: &mut BufReader<Box<dyn Stream>>) -> Option<Hello> {
    let mut received = stream.fill_buf().await.ok()?;
    Hello::read(&mut received).await.ok().map(|(_, hello, _)| hello)
}

impl AcceptChecks {
    fn refuse(&self, address: SocketAddr, reason: &'static str) {
        self.metrics.raft_refused.with_label_values(&[reason]).inc();
        log::debug!(%address, reason, "raft connection refused");
    }

    /// Logs a failed TLS handshake, rate-limited because anyone can connect.
    fn log_tls_failure(&self, address: SocketAddr, error: &io::Error) {
        let now = clock::now();
        let mut last_warning = mutex::lock(&self.last_warning);
        if last_warning.is_none_or(|last_warning| now - last_warning >= WARNING_INTERVAL) {
            *last_warning = Some(now);
            log::warn!(%address, %error, "a raft connection was refused: TLS failed");
        }
    }

    /// Performs the handshakes of a connection, and serves it until it closes.
    async fn serve_connection(
        self: Arc<Self>,
        stream: TcpStream,
        address: SocketAddr,
        mut slot: ConnectionSlot,
        service: Arc<Service>,
    ) {
        // A connection that is broken already will fail below.
        let _ = set_options(&stream);
        // The connection must close when the CA that authenticated its peer changes.
        let changed: BoxFuture<'_, ()> = match &self.security {
            Security::Insecure | Security::Loopback => Box::pin(pending()),
            Security::Tls(tls) => Box::pin(tls.authority_changes()),
        };
        let served = async {
            let introduced = tokio::select! {
                biased;
                introduced = self.introduce(stream, address, &service) => introduced,
                () = slot.evicted() => Err(Some(PeerRefusal::Crowded.as_str())),
            };
            let (stream, verified) = introduced?;
            if !slot.introduce() {
                return Err(Some(PeerRefusal::Crowded.as_str()));
            }
            let served = service.serve_peer(stream, verified).await;
            served.map_err(|error| Self::ended(address, &error))
        };
        tokio::select! {
            served = served => {
                if let Err(Some(reason)) = served {
                    self.refuse(address, reason);
                }
            }
            () = changed => log::info!(%address, "the CA has changed: connection closed"),
        }
    }

    /// Performs the TLS and identity handshakes, or returns the metric label of the refusal.
    async fn introduce(
        &self,
        stream: TcpStream,
        address: SocketAddr,
        service: &Service,
    ) -> Result<(Box<dyn Stream>, VerifiedPeer), Option<&'static str>> {
        let (mut stream, certificate): (Box<dyn Stream>, _) = match &self.security {
            Security::Insecure | Security::Loopback => (Box::new(stream), None),
            Security::Tls(tls) => match timeout(TLS_TIMEOUT, tls.accept(stream)).await {
                Ok(Ok((stream, certificate))) => (Box::new(stream), Some(certificate)),
                Ok(Err(error)) => {
                    self.log_tls_failure(address, &error);
                    return Err(Some(PeerRefusal::Tls.as_str()));
                }
                Err(_) => return Err(Some(PeerRefusal::Timeout.as_str())),
            },
        };
        let proven = |name| certificate.as_ref().is_none_or(|it| names::is_of(it, name));
        if let Some(assigned) = &self.assigned {
            let mut buffered = BufReader::new(stream);
            let hello = timeout(TLS_TIMEOUT, peek_hello(&mut buffered)).await;
            let hello = hello.map_err(|_| Some(PeerRefusal::Timeout.as_str()))?;
            if let Some(hello) = hello.filter(|hello| proven(hello.from)) {
                assigned.send_if_modified(|me| {
                    let is_new = hello.from.cluster == me.cluster && hello.to.replaces(me.node);
                    if is_new {
                        me.node = hello.to;
                    }
                    is_new
                });
            }
            stream = Box::new(buffered);
        }
        let greeted = service.handshake(&mut stream, proven).await;
        let verified = greeted.map_err(|error| Self::ended(address, &error))?;
        self.sources.record(verified.peer, address.ip());
        Ok((stream, verified))
    }

    /// Logs why a connection ended, and returns the metric label if that counts as a refusal.
    fn ended(address: SocketAddr, error: &ServeError) -> Option<&'static str> {
        log::debug!(%address, %error, "raft connection ended");
        error.refusal()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_accept_error_of_a_single_connection_needs_no_pause() {
        for (kind, expected) in [
            (io::ErrorKind::ConnectionAborted, true),
            (io::ErrorKind::ConnectionReset, true),
            (io::ErrorKind::Interrupted, true),
            (io::ErrorKind::InvalidInput, false),
            (io::ErrorKind::OutOfMemory, false),
        ] {
            assert_eq!(is_connection_error(&kind.into()), expected, "{kind}");
        }
    }

    #[tokio::test]
    async fn the_rpc_server_reports_its_listen_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = RpcServer::new(listener, Security::Loopback, Metrics::new());
        assert_eq!(server.address(), Some(address));
    }
}
