//! [`Running`]: the [`Backend`] of a real instance, over its cluster member, metrics and lifecycle
//! phase.

use std::sync::{Arc, Mutex};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::{mpsc, watch};

use super::{
    Backend, BackupFile, NoBackup,
    api::{Chains, Digest, LeaderChange, Member, Status},
    gauges,
    link_health::LinkHealth,
};
use crate::{
    base::{clock, mutex},
    cluster::{
        Cluster,
        backup::BackupError,
        membership::change::{Change, ChangeError},
    },
    registry::{Command, OperationVerdict, RegistryAndLog, queue::Queued},
    server::Phase,
    storage::{BackupFault, DigestPoint, ImageProgress},
    telemetry::metrics::Metrics,
};

/// The listeners whose connection counts `/status` reports.
const LISTENERS: [&str; 4] = ["chain", "repair", "emnet", "http"];

/// The running instance, as a [`Backend`].
#[derive(Clone, Debug)]
pub struct Running {
    cluster: Cluster,
    image: ImageProgress,
    metrics: Metrics,
    phase: watch::Sender<Phase>,
    /// Whether metrics may show the names of chains.
    chain_names: watch::Receiver<bool>,
    link_health: Arc<Mutex<LinkHealth>>,
    /// The proposer's queue. It is weak, because a shutdown waits until all senders are dropped.
    commands: mpsc::WeakSender<Queued>,
}

impl Backend for Running {
    fn refresh(&self) {
        let names_chains = *self.chain_names.borrow();
        gauges::refresh(&self.cluster, &self.image, &self.metrics, names_chains);
        let mut health = mutex::lock(&self.link_health);
        if self.metrics.raft_has_leader.get() == 0 {
            // The replica stands still, so what it shows as failing may have recovered.
            *health = LinkHealth::default();
        }
        self.cluster.view().read(|registry| health.refresh(registry, clock::now(), &self.metrics));
    }

    fn status(&self) -> Status {
        status(&self.cluster, &self.metrics)
    }

    fn digest(&self) -> Digest {
        let DigestPoint { entry: applied, digest } = self.cluster.view().digest();
        Digest { applied, digest: format!("{digest:016x}") }
    }

    fn look(&self, show: &mut dyn FnMut(RegistryAndLog<'_>)) {
        self.cluster.view().look(show);
    }

    fn change(&self, change: Change) -> BoxFuture<'_, Result<String, ChangeError>> {
        self.cluster.change(change).boxed()
    }

    fn order(&self, command: Command) -> BoxFuture<'_, Result<(), ChangeError>> {
        self.cluster.submit(&self.commands, command).boxed()
    }

    fn operation_verdict(&self, id: u64) -> Option<OperationVerdict> {
        self.cluster.view().operation_verdict(id)
    }

    fn drain(&self) -> BoxFuture<'_, String> {
        self.start_drain().boxed()
    }

    fn backup(&self) -> BoxFuture<'_, Result<BackupFile, NoBackup>> {
        self.make_backup().boxed()
    }
}

impl Running {
    /// Creates the backend of this cluster member. `commands` is the queue of its proposer, and
    /// metrics show the names of chains only while `chain_names` is true.
    pub(crate) fn new(
        cluster: &Cluster,
        image: &ImageProgress,
        metrics: &Metrics,
        phase: &watch::Sender<Phase>,
        commands: &mpsc::Sender<Queued>,
        chain_names: watch::Receiver<bool>,
    ) -> Self {
        Self {
            cluster: cluster.clone(),
            image: image.clone(),
            metrics: metrics.clone(),
            phase: phase.clone(),
            chain_names,
            link_health: Arc::default(),
            commands: commands.downgrade(),
        }
    }

    async fn start_drain(&self) -> String {
        self.metrics.draining.set(1);
        self.phase.send_if_modified(|phase| {
            let is_new = *phase < Phase::Drained;
            *phase = (*phase).max(Phase::Drained);
            is_new
        });
        let still_leads = self.cluster.step_down().await;
        let still_leads = still_leads.map(|why| format!("; it is still the leader: {why}"));
        let advice = if self.cluster.is_needed_for_quorum() {
            "keep it running, because the other voters have no quorum without it (runbook: Before \
             you stop an instance)"
        } else {
            "stop it, or restart it to return it to service"
        };
        format!("this instance accepts no new clients; {advice}{}", still_leads.unwrap_or_default())
    }

    async fn make_backup(&self) -> Result<BackupFile, NoBackup> {
        let file = self.cluster.backup().await.map_err(|error| {
            if let BackupError::Disk(BackupFault::NoSpace { free }) = error {
                return NoBackup::NoRoom { free: gauges::signed(free) };
            }
            error.into()
        })?;
        Ok(BackupFile {
            bytes: file.bytes(),
            entry: file.meta().last_log_id.map_or_default(|last| last.index),
            records: file.records(),
            read_at: Arc::new(move |buffer, at| file.read_at(buffer, at)),
        })
    }
}

fn status(cluster: &Cluster, metrics: &Metrics) -> Status {
    let now = cluster.status();
    let (totals, counts) = cluster.view().read(|registry| (registry.totals(), registry.counts()));
    let connections = LISTENERS.map(|listener| {
        let open = metrics.connections.with_label_values(&[listener]).get();
        (listener.into(), u64::try_from(open).unwrap_or(0))
    });
    let timeline = cluster.handshaker.timeline();
    let changes = timeline.changes().into_iter();
    let changes = changes.map(|((term, leader), ago_ms)| LeaderChange { leader, term, ago_ms });
    let members = now.members.into_iter().map(|(node, known)| Member {
        node,
        address: known.member.raft_addr,
        voter: known.voter,
        lag: known.lag,
        silent_ms: known.silence.map(|silence| silence.as_millis() as u64),
        started_ms: timeline.started_ms(node),
        newest_rules: known.newest_rules.map(|rules| rules.0),
    });
    Status {
        version: env!("CARGO_PKG_VERSION").into(),
        cluster: now.cluster.to_string(),
        node: now.node,
        role: now.role.into(),
        leader: now.leader,
        leader_changes: changes.collect(),
        term: now.term,
        last_log_index: now.last_log_index,
        applied_index: now.applied_index,
        trouble: None,
        rules: now.rules.0,
        newest_rules: now.newest_rules.0,
        members: members.collect(),
        chains: Chains {
            count: counts.rooms_in_use,
            members: counts.sum.members,
            plain_clients: counts.sum.plain_clients,
            clients: totals.clients,
            asks: totals.asks,
            links: counts.sum.links,
            broken_links: counts.sum.broken_links,
            cut_off: totals.cut_off,
            repairs_pending: totals.repairs_pending,
        },
        connections: connections.into(),
        registry: None,
    }
}
