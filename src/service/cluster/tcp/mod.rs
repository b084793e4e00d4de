//! The TCP transport between instances: [`TcpTransport`] dials, [`RpcServer`] accepts.
//!
//! With TLS, each side presents a certificate from the cluster's CA that names its cluster and
//! instance ([`NodeName`]). Any other connection is closed and counted. The handshake that follows
//! is the same over every transport: see [`rpc::hello`](super::rpc::hello).
//!
//! Without TLS neither side is authenticated. That is for a single machine, or for a network that
//! the operator declares trusted: see [`Security`].

pub mod certs;

mod dial;
mod listen;
mod names;
mod sources;
mod tls;

mod slots;
#[cfg(test)]
mod tests;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::platform::sockets::keep_alive;

pub use super::rpc::transport::NodeName;
pub use dial::TcpTransport;
pub use listen::{RpcServer, RpcServerError};
pub(crate) use sources::SourceAddresses;
pub use tls::{Tls, TlsFiles, check_files, check_readable};

/// The timeout of the TLS handshake, on either side.
const TLS_TIMEOUT: Duration = Duration::from_secs(2);

/// A dead peer is detected within `KEEPALIVE_IDLE` plus three intervals, whether the connection is
/// idle or has data in flight. The idle time is short for the sake of the data.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The protection of connections between instances.
#[derive(Clone, Debug)]
pub enum Security {
    /// Plaintext, because the operator declares the network trusted.
    Insecure,
    /// Plaintext, restricted to loopback addresses.
    Loopback,
    /// TLS, each end with a certificate.
    Tls(Arc<Tls>),
}

/// The error for a raft address that other machines can reach, but that has no TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the raft address {0} can be reached from other machines, and without TLS anyone who \
     connects could rewrite the registry: give --raft-tls-cert, --raft-tls-key and --raft-tls-ca \
     (`EMNetChain cluster certs` makes them), or --insecure-cluster if the network is safe"
)]
pub struct Unprotected(pub SocketAddr);

impl Security {
    /// Chooses the security of a raft listener on `address`: TLS if configured; plaintext only on
    /// loopback, or if `insecure` allows it.
    ///
    /// # Errors
    /// If the address is not loopback, and neither TLS nor `insecure` is set.
    pub fn choose(
        address: SocketAddr,
        tls: Option<Tls>,
        insecure: bool,
    ) -> Result<Self, Unprotected> {
        match tls {
            Some(tls) => Ok(Self::Tls(Arc::new(tls))),
            None if address.ip().to_canonical().is_loopback() => Ok(Self::Loopback),
            None if insecure => Ok(Self::Insecure),
            None => Err(Unprotected(address)),
        }
    }

    /// Returns whether a connection to or from this address may be used at all.
    fn permits(&self, address: SocketAddr) -> bool {
        match self {
            Self::Insecure | Self::Tls(_) => true,
            Self::Loopback => address.ip().to_canonical().is_loopback(),
        }
    }
}

/// Disables Nagle's algorithm, and sets the timeouts that detect a dead peer.
fn set_options(stream: &TcpStream) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    keep_alive(&SockRef::from(stream), KEEPALIVE_IDLE, KEEPALIVE_INTERVAL)
}
