//! Starts Raft over an instance's stores, and builds the [`Cluster`] and its RPC service.

use std::sync::Arc;

use openraft::{Raft, async_runtime::WatchReceiver, storage::RaftLogStorage};

use super::raft_config;
use crate::{
    base::ids::{InstanceId, StoreId},
    cluster::{
        Cluster,
        consistency::divergence::SharedDivergence,
        error::ClusterError,
        identity::{gate::RaftGate, handshaker::Handshaker, verified::VerifiedTransport},
        liveness::{lease::LeaderLease, ticker::Ticker, timeouts::Timeouts},
        membership::upgrade::{RulesOptions, Upgrades},
        refusals::RefusalSource,
        replication::{
            background_purge::BackgroundPurge,
            housekeeping::LogBounds,
            network::MemberNetwork,
            signals::{SignalReceiver, SignalRouter},
            writer::{LocalWriter, Router},
        },
        rpc::{
            progress,
            transport::{NodeName, Transport},
        },
        service::{Service, ServiceOptions},
    },
    net::directory::ClientAddrs,
    storage::{
        ClusterId, LogGuard, RegistryView, SnapshotInbox, StallMonitor, StallMonitors,
        StateMachine, fault::FaultReporter, raft_types::TypeConfig,
    },
    telemetry::metrics::Metrics,
};

/// The dependencies and settings of [`Cluster::start`], besides the log and the state machine.
pub struct ClusterOptions {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The id of this instance, which is also its Raft node id.
    pub instance: InstanceId,
    /// The id of the store in its data directory.
    pub store: StoreId,
    /// Opens connections to the other instances.
    pub transport: Arc<dyn Transport>,
    /// Checks the entries that leaders send against the entries applied here.
    pub guard: LogGuard,
    /// Where snapshots are received.
    pub inbox: SnapshotInbox,
    /// When to take a snapshot and compact the log.
    pub log_bounds: LogBounds,
    /// The stall monitors of the threads that use the disk.
    pub pulses: StallMonitors,
    /// The rules versions that this instance supports.
    pub rules: RulesOptions,
    /// Whether Raft may receive RPCs from the start. By default it may not, until this store is
    /// known to have lost nothing.
    pub gate: RaftGate,
    /// Timeouts for RPCs to the other instances.
    pub patience: Timeouts,
    /// Receives a fault when data from another instance is refused.
    pub faults: FaultReporter,
    /// The service's metrics.
    pub metrics: Metrics,
}

impl std::fmt::Debug for ClusterOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterOptions").field("instance", &self.instance).finish()
    }
}

/// A running member and its RPC service.
#[derive(Debug)]
pub struct Started {
    /// The member.
    pub cluster: Cluster,
    /// Handles RPCs from other instances; unless it is served, the member can send but not receive.
    pub service: Service,
}

impl Started {
    /// Lets searches at any instance find these refusals.
    pub(crate) fn with_refusals(self, source: Arc<dyn RefusalSource>) -> Self {
        let service = self.service.with_refusals(Arc::clone(&source));
        Self { cluster: Cluster { refusals: Some(source), ..self.cluster }, service }
    }

    /// Lets signals, with which clients set up links, travel outside the raft log. Returns the
    /// router for this instance's clients, and the receiver of the signals for them.
    pub(crate) fn with_signals(self) -> (Self, Arc<SignalRouter>, SignalReceiver) {
        let Self { cluster, service } = self;
        let Cluster { raft, network, view, metrics, .. } = &cluster;
        let (router, receiver) = SignalRouter::new(raft, network, view, metrics);
        let service = service.with_signals(router.local.clone());
        (Self { cluster, service }, router, receiver)
    }
}

impl Cluster {
    /// Starts Raft over the given stores. Replaying the log already sends effects to the state
    /// machine's channel, so a task must be receiving from it.
    ///
    /// # Errors
    /// If Raft cannot start: the stores contradict each other, or the disk fails.
    pub async fn start(
        options: ClusterOptions,
        log: impl RaftLogStorage<TypeConfig>,
        machine: StateMachine,
        view: RegistryView,
    ) -> Result<Started, ClusterError> {
        Box::pin(Self::start_advertising(ClientAddrs::default(), options, log, machine, view)).await
    }

    /// Starts Raft over the given stores, and sends the client listeners `addrs` to the other
    /// instances in every handshake. See [`Self::start`] for the requirements and errors.
    pub(crate) async fn start_advertising(
        addrs: ClientAddrs,
        options: ClusterOptions,
        mut log: impl RaftLogStorage<TypeConfig>,
        machine: StateMachine,
        view: RegistryView,
    ) -> Result<Started, ClusterError> {
        let ClusterOptions { cluster, instance, store, transport, guard, inbox, .. } = options;
        let ClusterOptions { log_bounds, pulses, rules, gate, patience, .. } = options;
        let ClusterOptions { faults, metrics, .. } = options;
        let held = progress::held(&mut log).await.map_err(ClusterError::raft)?;
        let me = NodeName { cluster, node: instance };
        let handshaker = Handshaker::new(me, store, held, rules.newest, view.clone());
        handshaker.advertise(addrs);
        if gate.is_open() {
            handshaker.gate().open();
        }
        let network = MemberNetwork::new(
            Arc::new(VerifiedTransport::new(transport, handshaker.clone())),
            handshaker.peers().clone(),
            handshaker.acknowledged().clone(),
        )
        .waiting(patience);
        let config = Arc::new(raft_config::config(patience.quiet_turn)?);
        let raft = Raft::new(instance.0, config, network.clone(), BackgroundPurge(log), machine)
            .await
            .map_err(ClusterError::raft)?;
        let local = LocalWriter::new(raft.clone(), view.clone());
        handshaker.set_roster(&raft.metrics().borrow_watched().membership_config);
        let lease = LeaderLease::default();
        let writer = Arc::new(local.clone());
        let upgrades = Upgrades::new(
            raft.clone(),
            network.clone(),
            handshaker.clone(),
            writer.clone(),
            view.clone(),
            rules.raise_after,
        );
        let service = Service::new(ServiceOptions {
            raft: raft.clone(),
            proposals: writer,
            cluster,
            guard,
            inbox,
            view: view.clone(),
            contact: lease.clone(),
            greeter: handshaker.clone(),
            network: network.clone(),
            upgrades: upgrades.clone(),
            faults,
            metrics: metrics.clone(),
        })
        .with_leader_state(Arc::clone(local.state()));
        let router = Router::new(local.clone(), network.clone(), lease.clone());
        let cluster = Self {
            raft,
            network,
            local,
            router,
            cluster,
            instance,
            lease,
            handshaker,
            divergence: SharedDivergence::default(),
            upgrades,
            view,
            log_bounds,
            disk: pulses,
            proposals: StallMonitor::default(),
            ticker: Ticker::begin(),
            refusals: None,
            metrics,
        };
        Ok(Started { cluster, service })
    }
}
