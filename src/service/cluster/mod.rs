//! Replication by Raft, on top of openraft. A [`Cluster`] is this instance's handle to it.
//!
//! The folders are subjects. From the bottom up:
//!
//! - [`liveness`]: the leader's lease, which paths work, and whether replication moves.
//! - [`rpc`]: framing, messages and the client of the RPC between instances.
//! - [`identity`]: verifies each peer, and keeps an instance that may have lost data from voting.
//! - [`replication`]: batches commands, routes them to the leader, and sends entries to followers.
//! - [`membership`]: bootstraps the cluster, changes its members, and upgrades the rules version.
//! - [`service`]: the RPC server. [`tcp`] is the production transport, with mutual TLS.
//! - `consistency`: compares the replicas.
//! - `status`: what operators are told.
//! - `refusals`: asks all instances whom they have refused.
//! - `election`: campaigns, heartbeats and handovers.
//! - `lifecycle`: the start, incarnations and the watchdog.
//!
//! Two futures must run for as long as the instance does: [`Cluster::run`], which joins the
//! background loops, and the [`MainLoop`], which bootstraps or joins the cluster and proposes the
//! commands of clients. Each background loop is a struct that borrows only the handles it needs.
//!
//! The effects of committed commands leave the state machine on every instance as
//! [`crate::registry::Applied`].

pub(crate) mod admin;
pub(crate) mod backup;
mod commit;
pub(crate) mod consistency;
pub(crate) mod election;
mod error;
pub mod identity;
pub(crate) mod lifecycle;
pub mod liveness;
pub mod membership;
pub(crate) mod refusals;
pub mod replication;
pub mod rpc;
pub mod service;
pub(crate) mod status;
pub mod tcp;
#[cfg(test)]
mod tests;

pub use error::ClusterError;
pub use lifecycle::{
    main_loop::{ClientSessions, MainLoop},
    start::{ClusterOptions, Started},
};
pub use membership::{bootstrap::Bootstrap, upgrade::RulesOptions};
pub use replication::housekeeping::LogBounds;
pub use status::summary::{ClusterMember, ClusterStatus};

use std::{net::SocketAddr, sync::Arc};

use openraft::Raft;
use tokio::sync::watch;

use self::{
    consistency::divergence::{Divergence, SharedDivergence},
    identity::{
        fenced::FenceState,
        handshaker::{Handshaker, Roster},
    },
    liveness::{
        connectivity::Connectivity, lease::LeaderLease, ticker::Ticker, transfers::Transfers,
    },
    membership::{change::Leading, local_member::LocalMember, upgrade::Upgrades},
    refusals::RefusalSource,
    replication::{
        network::MemberNetwork,
        proposer::Proposer,
        writer::{LocalWriter, Router},
    },
};
use crate::{
    base::ids::{Incarnation, InstanceId},
    registry::Rules,
    storage::{
        ClusterId, RegistryView, StallMonitor, StallMonitors, StateMachine, raft_types::TypeConfig,
    },
    telemetry::metrics::Metrics,
};

/// A handle to this instance's Raft member. Clones refer to the same member.
#[derive(Clone, Debug)]
pub struct Cluster {
    raft: Raft<TypeConfig, StateMachine>,
    network: MemberNetwork,
    /// Writes only if this instance is the leader.
    local: LocalWriter,
    /// Forwards writes to the leader.
    router: Router,
    cluster: ClusterId,
    instance: InstanceId,
    lease: LeaderLease,
    pub(crate) handshaker: Handshaker,
    divergence: SharedDivergence,
    upgrades: Upgrades,
    view: RegistryView,
    log_bounds: LogBounds,
    /// Times pending disk operations.
    disk: StallMonitors,
    /// Times the proposals that this instance's clients are waiting for.
    proposals: StallMonitor,
    ticker: Ticker,
    refusals: Option<Arc<dyn RefusalSource>>,
    metrics: Metrics,
}

impl Cluster {
    /// Returns a proposer for the commands of this instance's clients in the given incarnation.
    pub fn proposer(&self, incarnation: Incarnation) -> Proposer<Router> {
        let (router, metrics) = (self.router.clone(), self.metrics.clone());
        Proposer::new(router, self.instance, incarnation, metrics, self.proposals.clone())
    }

    /// Returns whether this instance may vote: its store is known to have lost nothing, it has not
    /// been removed, and the membership in its own log names that store. See
    /// [`gate`](self::identity::gate).
    pub fn may_vote(&self) -> bool {
        self.local_member().may_vote()
    }

    /// Returns whether this instance has learnt that it is no longer a member.
    pub fn is_removed(&self) -> bool {
        self.local_member().is_removed()
    }

    /// Subscribes to what handshakes have revealed about this instance: that it must not continue
    /// with its data directory, or has been removed.
    pub fn fence_state(&self) -> watch::Receiver<FenceState> {
        self.handshaker.learnt()
    }

    /// Subscribes to the result of comparing this replica with the other replicas.
    pub fn divergence(&self) -> watch::Receiver<Divergence> {
        self.divergence.0.subscribe()
    }

    /// Records the address on which this instance listens for other instances.
    pub fn set_listen_addr(&self, address: SocketAddr) {
        self.handshaker.place().listens_at(address);
    }

    /// Returns the newest rules version that a member last reported to support; `None` before its
    /// first handshake.
    pub fn newest_rules(&self, id: InstanceId) -> Option<Rules> {
        if id == self.instance {
            Some(self.handshaker.newest_rules())
        } else {
            self.handshaker.peers().newest_rules(id)
        }
    }

    /// Returns the ticker that the periodic tasks of this instance share.
    pub fn ticker(&self) -> Ticker {
        self.ticker
    }

    /// Returns the local replica of the registry.
    pub fn view(&self) -> &RegistryView {
        &self.view
    }

    /// Stops Raft. Everything acknowledged is already on disk.
    ///
    /// # Errors
    /// If one of Raft's tasks had panicked.
    pub async fn shutdown(&self) -> Result<(), ClusterError> {
        self.raft.shutdown().await.map_err(ClusterError::raft)
    }

    /// Returns the members according to this instance's own log.
    fn members(&self) -> Roster {
        self.local_member().members()
    }

    fn connectivity(&self) -> &Connectivity {
        self.handshaker.peers().connectivity()
    }

    fn transfers(&self) -> &Transfers {
        self.network.transfers()
    }

    fn local_member(&self) -> LocalMember<'_> {
        LocalMember { raft: &self.raft, handshaker: &self.handshaker }
    }

    fn leading(&self) -> Leading<'_> {
        Leading {
            raft: &self.raft,
            view: &self.view,
            network: &self.network,
            peers: self.handshaker.peers(),
            state: self.local.state(),
        }
    }
}
