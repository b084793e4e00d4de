//! Opens TCP and TLS connections to other instances.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpStream, lookup_host},
    time::timeout,
};

use super::{NodeName, Security, SourceAddresses, TLS_TIMEOUT, set_options};
use crate::{
    base::ids::InstanceId,
    cluster::rpc::transport::{Lane, Stream, Transport},
    storage::raft_types::Member,
    telemetry::metrics::Metrics,
};

/// The timeout of a DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for connecting to an address, after which the next address is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects by TCP. Names are resolved at every connect, and their addresses are tried in turn
/// until a connection succeeds.
#[derive(Clone, Debug)]
pub struct TcpTransport {
    me: NodeName,
    security: Security,
    sources: SourceAddresses,
    metrics: Metrics,
}

impl TcpTransport {
    /// Returns the transport of the instance `me`.
    pub fn new(me: NodeName, security: Security, metrics: Metrics) -> Self {
        Self { me, security, sources: SourceAddresses::default(), metrics }
    }

    /// Makes the transport fall back to these addresses when a peer's name fails.
    pub(crate) fn with_sources(self, sources: SourceAddresses) -> Self {
        Self { sources, ..self }
    }

    async fn open(self, to: InstanceId, name: String) -> io::Result<Box<dyn Stream>> {
        let (mut addresses, mut last) = match resolve(&name).await {
            Ok(addresses) => (addresses, unresolved("it has no address")),
            Err(error) => (Vec::new(), error),
        };
        let fallback = self.sources.add_fallback(to, &name, &mut addresses);
        for address in addresses {
            let is_fallback = Some(address) == fallback;
            match self.open_at(to, address).await {
                Ok(stream) => {
                    self.sources.record_use(to, &name, is_fallback);
                    return Ok(stream);
                }
                // Keep the earlier error, because the operator needs to know why the name has
                // failed.
                Err(_) if is_fallback => {}
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    async fn open_at(&self, to: InstanceId, address: SocketAddr) -> io::Result<Box<dyn Stream>> {
        if !self.security.permits(address) {
            let why = format!("{address} is on another machine, and there is no TLS");
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let stream = connected.unwrap_or_else(|_| Err(late("no connection in time")))?;
        let secured = timeout(TLS_TIMEOUT, self.secure(stream, to)).await;
        secured.unwrap_or_else(|_| Err(late("the TLS handshake did not complete in time")))
    }

    async fn secure(&self, stream: TcpStream, to: InstanceId) -> io::Result<Box<dyn Stream>> {
        set_options(&stream)?;
        match &self.security {
            Security::Insecure | Security::Loopback => Ok(Box::new(stream)),
            Security::Tls(tls) => {
                let target = NodeName { cluster: self.me.cluster, node: to };
                // The connection must close when the CA that authenticated its peer changes.
                let changed = Box::pin(tls.authority_changes());
                let stream = tls.connect(stream, target).await?;
                Ok(Box::new(AuthenticatedStream { stream, changed: Some(changed) }))
            }
        }
    }
}

/// A TLS connection that fails once the trusted CA changes.
struct AuthenticatedStream<S> {
    stream: S,
    /// Completes when the CA changes; `None` after that.
    changed: Option<BoxFuture<'static, ()>>,
}

impl<S> AuthenticatedStream<S> {
    /// Fails if the CA has changed. Otherwise registers the task to be woken by a change.
    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let is_over =
            self.changed.as_mut().is_none_or(|changed| changed.poll_unpin(context).is_ready());
        if is_over {
            self.changed = None;
            return Err(io::Error::new(io::ErrorKind::BrokenPipe, "the CA has changed"));
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthenticatedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthenticatedStream<S> {
    // Writes need not check the CA: every connection has a reader, which a change of the CA wakes.
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    let resolved = timeout(RESOLVE_TIMEOUT, lookup_host(name)).await;
    let found = resolved.map_err(|_| unresolved("the DNS does not answer"))?;
    Ok(found.map_err(unresolved)?.collect())
}

/// Builds the error for a failed DNS lookup. The readiness report matches its prefix, because the
/// resolver's own text differs between systems.
fn unresolved(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("its name cannot be resolved: {why}"))
}

fn late(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

impl Transport for TcpTransport {
    fn connect(
        &self,
        target: InstanceId,
        member: &Member,
        _: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (this, address) = (self.clone(), member.raft_addr.clone());
        Box::pin(async move {
            let connects = this.metrics.raft_connects.clone();
            let opened = this.open(target, address).await;
            let outcome = if opened.is_ok() { "open" } else { "failed" };
            connects.with_label_values(&[outcome]).inc();
            opened
        })
    }

    fn exactly(&self) -> Option<Arc<dyn Transport>> {
        Some(Arc::new(self.clone().with_sources(SourceAddresses::default())))
    }

    fn uses_fallback(&self, target: InstanceId) -> bool {
        self.sources.is_in_use(target)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        let address = address.to_owned();
        Box::pin(async move { resolve(&address).await.unwrap_or_default() })
    }
}
