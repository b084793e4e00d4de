//! [`Cluster`], the handle through which the rest of an instance uses its Raft member.
//!
//! `start` creates it. Two futures must then run for as long as the instance does:
//! [`Cluster::run`] (`tasks`), which joins the background loops, and the `main_loop`, which
//! bootstraps or joins the cluster and proposes the commands of clients.
//!
//! Each background loop is a struct that borrows only the handles it needs. The remaining modules
//! implement the methods of [`Cluster`], by topic.

pub(crate) mod admin;
mod announcer;
mod background_purge;
pub(crate) mod backup;
pub(crate) mod bootstrap;
mod bootstrap_status;
mod catch_up;
mod commit;
pub(crate) mod consistency;
mod diagnosis;
pub(crate) mod election;
pub(super) mod error;
mod failure_detector;
mod heartbeats;
pub(crate) mod incarnation;
mod leader_probe;
mod leadership;
mod local_member;
pub(super) mod main_loop;
mod moves;
mod peer_faults;
mod prober;
mod raft_config;
mod raft_observer;
mod reconcile;
pub(crate) mod rejoin;
pub(super) mod start;
pub(super) mod status;
mod succession;
mod tasks;
#[cfg(feature = "test-rules")]
mod test_version;
pub(crate) mod watchdog;

use std::net::SocketAddr;

use openraft::Raft;
use tokio::sync::watch;

use self::{error::ClusterError, local_member::LocalMember};
use super::{
    handshake::handshaker::{Handshaker, Roster},
    membership::{change::Leading, upgrade::Upgrades},
    replication::{
        housekeeping::LogBounds,
        network::MemberNetwork,
        proposer::Proposer,
        writer::{LocalWriter, Router},
    },
    state::{
        connectivity::Connectivity,
        divergence::{Divergence, SharedDivergence},
        fenced::FenceState,
        lease::LeaderLease,
        ticker::Ticker,
        transfers::Transfers,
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
    pub(super) raft: Raft<TypeConfig, StateMachine>,
    pub(super) network: MemberNetwork,
    /// Writes only if this instance is the leader.
    local: LocalWriter,
    /// Forwards writes to the leader.
    pub(super) router: Router,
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
    pub(super) metrics: Metrics,
}

impl Cluster {
    /// Returns a proposer for the commands of this instance's clients in the given incarnation.
    pub fn proposer(&self, incarnation: Incarnation) -> Proposer<Router> {
        let (router, metrics) = (self.router.clone(), self.metrics.clone());
        Proposer::new(router, self.instance, incarnation, metrics, self.proposals.clone())
    }

    /// Returns whether this instance may vote: its store is known to have lost nothing, it has not
    /// been removed, and the membership in its own log names that store. See
    /// [`gate`](super::state::gate).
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
    pub(super) fn members(&self) -> Roster {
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
