//! The RPC server: dispatches raft requests to openraft, forwarded proposals to the log, and
//! snapshots to a file.
//!
//! A peer may act only for itself. A vote, entry or batch that names another instance closes the
//! connection.

mod appends;
mod calls;
mod connections;
mod install;
mod request_loop;
mod snapshot;

use std::sync::Arc;

use openraft::{
    Raft, async_runtime::WatchReceiver as _, raft::AppendEntriesRequest, vote::RaftLeaderId as _,
};
use prometheus::IntGauge;

use self::{
    appends::Appends, calls::Calls, connections::OpenConnections, request_loop::serve_requests,
    snapshot::SnapshotReceiver,
};
use super::{
    identity::handshaker::{HandshakeError, Handshaker, VerifiedPeer},
    liveness::lease::LeaderLease,
    membership::upgrade::Upgrades,
    refusals::RefusalSource,
    replication::{
        leader_state::LeaderState, network::MemberNetwork, proposer::EntryWriter,
        signals::SignalQueue,
    },
    rpc::{
        Response, RpcFrameError, RpcRequest,
        probe::ProbeConnection,
        progress::Progress,
        transport::{Lane, NodeName, Stream},
    },
};
use crate::{
    base::ids::InstanceId,
    storage::{
        ClusterId, LogGuard, RegistryView, SnapshotInbox, StateMachine,
        fault::{DataFault, FaultReporter},
        raft_types::{TypeConfig, Vote},
    },
    telemetry::metrics::Metrics,
};

/// The dependencies of a [`Service`].
pub struct ServiceOptions {
    /// Answers openraft's requests.
    pub raft: Raft<TypeConfig, StateMachine>,
    /// Writes forwarded proposals if this instance leads; it must not forward them again.
    pub proposals: Arc<dyn EntryWriter>,
    /// The cluster that this instance belongs to.
    pub cluster: ClusterId,
    /// Checks the entries that leaders send against the entries applied here.
    pub guard: LogGuard,
    /// Where snapshots are received.
    pub inbox: SnapshotInbox,
    /// The registry as it is applied here.
    pub view: RegistryView,
    /// Renewed by every request from the leader.
    pub contact: LeaderLease,
    /// Performs the handshake.
    pub greeter: Handshaker,
    /// Connections to the other members.
    pub network: MemberNetwork,
    /// Raises the rules, if this instance leads.
    pub upgrades: Upgrades,
    /// Notified when the leader sends data that this binary is too old to decode.
    pub faults: FaultReporter,
    /// The service's metrics.
    pub metrics: Metrics,
}

impl std::fmt::Debug for ServiceOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServiceOptions").field("cluster", &self.cluster).finish()
    }
}

/// The raft RPC server.
#[derive(Debug)]
pub struct Service {
    pub(super) options: ServiceOptions,
    connections: OpenConnections,
    signals: Option<SignalQueue>,
    refusals: Option<Arc<dyn RefusalSource>>,
    leader_state: Arc<LeaderState>,
    snapshots: SnapshotReceiver,
}

/// Why the server closed a connection.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// An IO error or an invalid frame.
    #[error(transparent)]
    Frame(#[from] RpcFrameError),
    /// The handshake failed.
    #[error("the handshake failed: {0:?}")]
    Unwelcome(HandshakeError),
    /// A request claimed to come from another instance.
    #[error("a request in the name of another instance")]
    Forged,
    /// Raft has stopped, or another request has followed entries that contradict applied entries.
    #[error("raft has stopped")]
    Stopped,
    /// A request arrived on the wrong lane.
    #[error("a request that does not belong on this connection")]
    WrongLane,
}

impl ServeError {
    /// Returns the metric label of a refusal, or `None` for an ordinary disconnect.
    pub fn refusal(&self) -> Option<&'static str> {
        match self {
            Self::Frame(RpcFrameError::Io(_)) | Self::Stopped => None,
            Self::Unwelcome(HandshakeError::Declined(_)) => None,
            Self::Unwelcome(HandshakeError::Refused(refusal)) => Some(refusal.as_str()),
            Self::Frame(
                RpcFrameError::Checksum
                | RpcFrameError::Length(_)
                | RpcFrameError::Malformed
                | RpcFrameError::Newer(_),
            )
            | Self::WrongLane => Some("frame"),
            Self::Forged => Some("forged"),
        }
    }
}

impl Service {
    /// Creates a service.
    pub fn new(options: ServiceOptions) -> Self {
        let snapshots = SnapshotReceiver::new(&options);
        let connections = OpenConnections::default();
        let (signals, refusals, leader_state) = Default::default();
        Self { options, connections, signals, refusals, leader_state, snapshots }
    }

    /// Shares the state of this instance's writer with the changes that other instances forward.
    pub(super) fn with_leader_state(self, state: Arc<LeaderState>) -> Self {
        Self { leader_state: state, ..self }
    }

    /// Answers the searches of other instances from this source. Without one, nothing matches.
    pub(super) fn with_refusals(self, source: Arc<dyn RefusalSource>) -> Self {
        Self { refusals: Some(source), ..self }
    }

    /// Passes the signals of other instances to this queue. Without a queue, they are dropped.
    pub(super) fn with_signals(self, queue: SignalQueue) -> Self {
        Self { signals: Some(queue), ..self }
    }

    /// Performs the handshake, then serves requests until the connection closes or a newer
    /// connection replaces it. `proven` returns whether the transport has authenticated the peer
    /// under a name.
    ///
    /// # Errors
    /// If the connection fails, either side refuses the handshake, or a request is invalid.
    pub async fn serve(
        &self,
        mut stream: Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<(), ServeError> {
        let guest = self.handshake(&mut stream, proven).await?;
        self.serve_peer(stream, guest).await
    }

    /// Performs the listener's side of the handshake, and returns the verified peer. This is the
    /// first half of [`Self::serve`].
    ///
    /// # Errors
    /// If the connection fails, or the handshake times out or is refused by either side.
    pub async fn handshake(
        &self,
        stream: &mut Box<dyn Stream>,
        proven: impl Fn(NodeName) -> bool,
    ) -> Result<VerifiedPeer, ServeError> {
        self.options.greeter.respond(stream, proven).await.map_err(ServeError::Unwelcome)
    }

    /// Serves a verified peer's requests until the connection closes or a newer connection replaces
    /// it. This is the second half of [`Self::serve`].
    ///
    /// # Errors
    /// If the connection fails, a request is invalid, or Raft has stopped.
    pub async fn serve_peer(
        &self,
        stream: Box<dyn Stream>,
        guest: VerifiedPeer,
    ) -> Result<(), ServeError> {
        let VerifiedPeer { peer, lane } = guest;
        if lane == Lane::Probe {
            // A probe connection is not registered, because it must not replace another connection.
            // It times out when it is unused.
            return self.serve_lane(stream, peer, lane).await;
        }
        let superseded = self.connections.register(peer, lane);
        let connections = self.options.metrics.raft_connections.with_label_values(&[lane.as_str()]);
        let _open = ConnectionGauge::new(connections);
        let served = tokio::select! {
            biased;
            served = self.serve_lane(stream, peer, lane) => served,
            _ = superseded => Ok(()),
        };
        self.connections.remove_closed();
        served
    }

    /// Serves a connection after its handshake.
    async fn serve_lane(
        &self,
        stream: Box<dyn Stream>,
        peer: InstanceId,
        lane: Lane,
    ) -> Result<(), ServeError> {
        let served = match lane {
            // A store that may have lost data must not acknowledge entries or a snapshot.
            Lane::Append | Lane::Snapshot if !self.options.greeter.gate().is_open() => Ok(()),
            Lane::Append => serve_requests(stream, peer, Appends::new(self, peer)).await,
            Lane::Calls => return serve_requests(stream, peer, Calls::new(self, peer)).await,
            Lane::Probe => {
                let connectivity = self.options.greeter.peers().connectivity();
                return Ok(ProbeConnection::new(stream, peer, connectivity)
                    .serve(&self.leader_state.stalls)
                    .await?);
            }
            Lane::Snapshot => self.snapshots.receive(stream, peer).await,
        };
        // Entries or a snapshot in a newer format mean that the cluster has upgraded its rules.
        // This binary cannot follow, so the instance must exit.
        if let Err(ServeError::Frame(RpcFrameError::Newer(newer))) = &served {
            self.options.faults.refuse(format!("what instance {} sends: {newer}", peer.0));
        }
        served
    }

    /// Rejects entries that contradict applied entries. openraft assumes that every entry below the
    /// commit index matches, whatever its id.
    fn check(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> Result<(), DataFault> {
        self.options.guard.check_leader(&rpc.vote, rpc.prev_log_id, &rpc.entries)
    }

    /// Renews the lease if the request comes from the leader of the newest term. Raft itself may
    /// respond much later, once the disk has caught up.
    fn observe_leader(&self, rpc: &AppendEntriesRequest<TypeConfig>) {
        self.record_vote(&rpc.vote);
        if rpc.vote >= self.options.raft.metrics().borrow_watched().vote {
            self.options.contact.record_leader();
        }
    }

    /// Records the vote of a candidate or leader as progress of its store: the sender synced that
    /// vote before it sent it.
    fn record_vote(&self, vote: &Vote) {
        let author = InstanceId(*vote.leader_id.node_id());
        self.options.greeter.peers().acknowledged(author, Progress::of_vote(*vote));
    }
}

/// Counts a connection while it is open.
struct ConnectionGauge(IntGauge);

impl ConnectionGauge {
    fn new(gauge: IntGauge) -> Self {
        gauge.inc();
        Self(gauge)
    }
}

impl Drop for ConnectionGauge {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Removes a commit index that belongs to a later leader than the request's vote.
///
/// A leader of release 0.7.0 can send such a request if it is elected again while a replication
/// task of its earlier term still runs. A follower in that earlier term would then apply all the
/// entries that it has from that term, including entries that were overwritten since.
fn without_later_commit(
    mut rpc: AppendEntriesRequest<TypeConfig>,
) -> AppendEntriesRequest<TypeConfig> {
    let sender = rpc.vote.leader_id;
    rpc.leader_commit = rpc.leader_commit.filter(|id| *id.committed_leader_id() <= sender);
    rpc
}

fn failed(why: impl ToString) -> Response {
    Response::Failed(why.to_string())
}

/// Rejects a request that `peer` sends on behalf of another instance.
pub(super) fn check_author(request: &RpcRequest, peer: InstanceId) -> Result<(), ServeError> {
    match request.author() {
        Some(author) if author != peer => Err(ServeError::Forged),
        Some(_) | None => Ok(()),
    }
}
