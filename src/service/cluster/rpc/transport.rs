//! The trait that opens byte streams between instances. The [`rpc`](super) layer is the same over
//! every transport: [`tcp`](crate::cluster::tcp) in production, in-memory pipes in tests.

use std::{io, net::SocketAddr, sync::Arc};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    base::ids::InstanceId,
    storage::{ClusterId, raft_types::Member},
};

/// An instance of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeName {
    /// The cluster.
    pub cluster: ClusterId,
    /// The instance in it.
    pub node: InstanceId,
}

impl NodeName {
    /// Returns the DNS name that a certificate of this instance carries:
    /// `node-<id>.<cluster>.emnetchain`, the cluster in 32 hexadecimal digits. No resolver sees it.
    pub fn dns_name(self) -> String {
        format!("node-{}.{}.emnetchain", self.node.0, self.cluster)
    }
}

/// The purpose of a connection. Each lane has its own connection, so that a snapshot or a backlog
/// of entries delays neither heartbeats nor votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Pipelined requests with entries, which are answered in order.
    Append,
    /// Heartbeats, votes and forwarded proposals, which are answered in any order.
    Calls,
    /// Probes that test the path to a member, or only the handshake, to learn which store responds
    /// at an address. It replaces no other connection.
    Probe,
    /// One snapshot.
    Snapshot,
}

impl Lane {
    /// Returns the lane's label in metrics and logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Calls => "calls",
            Self::Probe => "probe",
            Self::Snapshot => "snapshot",
        }
    }
}

/// A connection: an ordered byte stream in each direction.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Opens connections to other instances.
pub trait Transport: Send + Sync + 'static {
    /// Opens a connection to `target`, authenticated as far as the transport can (with TLS, by its
    /// certificate). The [`hello`](super::hello) handshake follows, through the `Handshaker` on
    /// this side and [`Service::serve`](crate::cluster::service::Service::serve) on the other.
    ///
    /// The implementation bounds the time that this takes.
    fn connect(
        &self,
        target: InstanceId,
        member: &Member,
        lane: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Returns a variant of this transport that dials exactly the given address, without consulting
    /// the membership or a fallback. Returns `None` if this transport already does that.
    fn exactly(&self) -> Option<Arc<dyn Transport>> {
        None
    }

    /// Resolves an address to socket addresses; empty if that fails.
    fn resolve(&self, _address: &str) -> BoxFuture<'static, Vec<SocketAddr>> {
        Box::pin(std::future::ready(Vec::new()))
    }

    /// Returns whether the latest connection to `target` went to a fallback address, because its
    /// recorded address has failed.
    fn uses_fallback(&self, _target: InstanceId) -> bool {
        false
    }

    /// Reports that an open connection for calls to `target` has ended, and whether this instance
    /// still needed it.
    fn ended(&self, _target: InstanceId, _is_missed: bool) {}

    /// Waits until `target` connects to this instance, which shows that it is back.
    fn arrival(&self, _target: InstanceId) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }

    /// Waits until the address of `target` changes.
    fn moved(&self, _target: InstanceId, _member: &Member) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

/// The transport of an instance without peers. Every attempt to connect fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct Alone;

impl Transport for Alone {
    fn connect(
        &self,
        target: InstanceId,
        _: &Member,
        _: Lane,
    ) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let why = format!("this instance is alone; there is no instance {}", target.0);
        Box::pin(std::future::ready(Err(io::Error::new(io::ErrorKind::NotConnected, why))))
    }
}
