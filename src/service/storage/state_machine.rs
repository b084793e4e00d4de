//! Implements openraft's state machine: applies committed entries to the in-memory registry, in
//! order.
//!
//! No entry waits for the image writer. Effects go to the dispatcher over a bounded channel, so an
//! overloaded instance applies more slowly instead of buffering. No lock is held while waiting for
//! the channel.
//!
//! An entry that was applied before is skipped. An entry that contradicts the applied entries stops
//! the instance ([`LogGuard`]).

use std::{
    io,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use futures_util::{Stream, StreamExt as _};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine, Snapshot},
    type_config::alias::SnapshotOf,
};
use tokio::sync::{mpsc, watch};

use super::{
    StorageError,
    data_dir::DataDir,
    fault::FaultReporter,
    feed::Feed,
    guard::LogGuard,
    image::{self, DirtyPages, ImageNotifier, ImageProgress},
    image_store::RunningDigest,
    replica::{RegistryView, Replica, index_of},
    snapshot::{SnapshotDir, SnapshotFile, SnapshotSurvey},
    start::{self, LogEnds, Restored},
};
use crate::{
    base::{
        clock,
        codec::Newer,
        ids::{InstanceId, Timestamp},
        log, mutex,
        runtime::spawn_blocking,
    },
    registry::{Applied, Command, Dataset, Registry, Rules, Verdict},
    storage::raft_types::{Entry, LogId, Membership, SnapshotMeta, TypeConfig},
    telemetry::metrics::Metrics,
};

/// The channels and settings of a state machine.
#[derive(Clone, Debug)]
pub struct StateMachineOptions {
    /// The channel for each entry's effects, in log order. A task must already be receiving when
    /// openraft starts, because `Raft::new` applies the remaining log entries before it returns.
    pub effects: mpsc::Sender<Applied>,
    /// The service's metrics.
    pub metrics: Metrics,
    /// Reports disk failures and rejected entries.
    pub faults: FaultReporter,
    /// The newest rules that this instance applies: [`Rules::NEWEST`], unless a test simulates an
    /// older release.
    pub newest_rules: Rules,
    /// Shared with the log whose entries are applied.
    guard: LogGuard,
}

impl StateMachineOptions {
    /// Returns the service's options.
    pub fn new(effects: mpsc::Sender<Applied>, metrics: Metrics, faults: FaultReporter) -> Self {
        let (newest_rules, guard) = (Rules::NEWEST, LogGuard::default());
        Self { effects, metrics, faults, newest_rules, guard }
    }

    /// Sets the guard of the log whose entries are applied.
    pub(super) fn guarding(mut self, guard: LogGuard) -> Self {
        self.guard = guard;
        self
    }
}

/// Lets the simulator check the registry after each entry, and plant bugs.
pub trait ApplyObserver: Send + Sync {
    /// Returns the entry to apply in place of `entry`.
    fn before_apply(&self, entry: Entry) -> Entry;

    /// Reports that `entry` is applied, and no later entry yet.
    fn on_applied(&self, entry: &Entry);
}

impl std::fmt::Debug for dyn ApplyObserver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ApplyObserver")
    }
}

/// The state machine through which openraft applies entries to the registry.
#[derive(Debug)]
pub struct StateMachine {
    replica: Arc<Mutex<Replica>>,
    feed: Feed,
    image: ImageNotifier,
    snapshots: SnapshotDir,
    deadline: watch::Sender<Option<Timestamp>>,
    installed: Arc<AtomicU64>,
    /// The index of the last log entry at startup. Entries up to this index are left out of the
    /// metrics, because the previous process or another instance has counted them.
    counted_through: Option<u64>,
    /// Set only in a simulation.
    pub observer: Option<Arc<dyn ApplyObserver>>,
    options: StateMachineOptions,
}

impl StateMachine {
    /// Restores the registry from the data directory, and starts the image writer. The bounds in
    /// `log` decide whether the image and the snapshot are recent enough to use.
    ///
    /// # Errors
    /// If neither the image nor a snapshot covers the purged entries, or the disk fails.
    pub(super) fn open_with(
        dir: &mut DataDir,
        log: LogEnds,
        snapshots: SnapshotSurvey,
        options: StateMachineOptions,
    ) -> Result<(Self, RegistryView, ImageProgress), StorageError> {
        let store = dir.image_store();
        let Restored { registry, at, digest, image, snapshots } =
            start::restore(dir, log, snapshots, Arc::clone(&store), &options.guard)?;
        check_rules(registry.rules(), options.newest_rules)
            .map_err(|newer| StorageError::Newer { path: dir.path().to_path_buf(), newer })?;
        options.guard.set_applied(at.last_log_id);
        options.metrics.raft_applied_index.set(gauge_of(&at));
        if let Some(file) = snapshots.current() {
            show_snapshot(&options.metrics, &file);
        }
        let last = at.last_log_id;
        let (deadline, watch) = watch::channel(registry.next_deadline());
        let feed = Feed::after(index_of(&at));
        let replica = Arc::new(Mutex::new(Replica::new(registry, at, digest)));
        let given_up = options.metrics.image_given_up.clone();
        mutex::lock(&replica).unsaved = Some(DirtyPages::new(image.is_some(), given_up));
        let shared_replica = Arc::clone(&replica);
        let start = image::Start {
            path: dir.registry_dir(),
            disk: Arc::clone(dir.disk()),
            lock: dir.lock(),
            pulse: dir.pulses().image.clone(),
            store,
            image,
            at: last,
            source: Box::new(move || mutex::lock(&shared_replica).take_dirty()),
        };
        let (image, progress) = image::spawn(start, &options.metrics, &options.faults)?;
        dir.mark_initialised(options.guard.store())?;
        let installed = Arc::default();
        let view = RegistryView {
            replica: Arc::clone(&replica),
            feed: feed.clone(),
            deadline: watch,
            installed: Arc::clone(&installed),
            snapshots: Arc::new(AssertUnwindSafe(snapshots.clone())),
        };
        let counted_through = log.last.map(|last| last.index);
        let machine = Self {
            replica,
            image,
            feed,
            snapshots,
            deadline,
            installed,
            counted_through,
            observer: None,
            options,
        };
        Ok((machine, view, progress))
    }

    /// Limits the supported rules versions to `newest`. Fails if the registry uses a newer version.
    pub(super) fn limit_rules(&mut self, newest: Rules) -> Result<(), Newer> {
        self.options.newest_rules = newest;
        check_rules(mutex::lock(&self.replica).registry.rules(), newest)
    }

    /// Applies one entry, unless it was applied before.
    async fn apply_entry(&mut self, entry: Entry) -> io::Result<Verdict> {
        let is_next = self.options.guard.check_apply(entry.log_id);
        if !is_next.map_err(|fault| self.options.faults.report(fault))? {
            return Ok(Verdict::Duplicate);
        }
        // Stop at an entry that raises the rules version beyond this binary. Applying later entries
        // with older rules would make this replica diverge.
        check_entry(&entry, self.options.newest_rules).map_err(|newer| {
            let index = entry.log_id.index;
            self.options.faults.refuse(format!("entry {index} of the raft log: {newer}"))
        })?;
        let log_id = entry.log_id;
        let is_counted = Some(log_id.index) <= self.counted_through;
        let mut outcome = self.advance(entry);
        self.options.guard.set_applied(Some(log_id));
        if is_counted {
            outcome.notes.clear();
            outcome.matches.clear();
        }
        let verdict = outcome.verdict;
        self.options.metrics.raft_applied_index.set(gauge(log_id));
        let Applied { effects, deferred, notes, member_changes, room_changes, .. } = &outcome;
        let is_silent = effects.is_empty() && deferred.is_empty() && room_changes.is_empty();
        if !(is_silent && notes.is_empty() && member_changes.is_empty()) {
            // Without a receiver the instance is shutting down; clients get the missed responses
            // when they reconnect.
            drop(self.options.effects.send(outcome).await);
        }
        Ok(verdict)
    }

    /// Applies an entry under the replica's lock, and updates the feed, digests and dirty pages.
    fn advance(&mut self, entry: Entry) -> Applied {
        let mut replica = mutex::lock(&self.replica);
        let Replica { registry, at, history, points, unsaved, clock } = &mut *replica;
        let (term, index) = (entry.log_id.leader_id.term, entry.log_id.index);
        let mut outcome = apply_to(registry, at, entry);
        self.feed.append(index, &mut outcome);
        history.record_departures(std::mem::take(&mut outcome.departures));
        history.record(registry.now(), index, &outcome.notes);
        clock.follow(term, registry.now(), clock::now());
        let changed = points.follow(index, registry);
        let must_wake = unsaved.as_mut().is_some_and(|unsaved| unsaved.note(changed));
        publish_deadline(&self.deadline, registry);
        drop(replica);
        self.wake_writer(must_wake);
        outcome
    }

    /// Wakes the image writer if `is_needed`.
    fn wake_writer(&self, is_needed: bool) {
        if is_needed {
            self.image.ring();
        }
    }

    /// Replaces the registry with the contents of a received snapshot.
    async fn install(&mut self, snapshot: SnapshotFile) -> io::Result<()> {
        let (snapshots, received) = (self.snapshots.clone(), snapshot.clone());
        snapshots.wait().await;
        let adopt = move || {
            let registry = snapshots.adopt(&received)?;
            let digest = RunningDigest::of(registry.dataset());
            Ok::<_, StorageError>(Replica::new(registry, received.meta().clone(), digest))
        };
        let adopted = spawn_blocking(adopt).await?;
        // The new replica drops the recent events and digests, which describe the old registry.
        let mut installed = adopted.map_err(|error| report(&self.options.faults, error))?;
        check_rules(installed.registry.rules(), self.options.newest_rules)
            .map_err(|newer| self.options.faults.refuse(format!("a snapshot: {newer}")))?;
        let at = snapshot.meta();
        log::info!(entry = gauge_of(at), records = snapshot.records(), "snapshot installed");
        let must_wake = {
            let mut replica = mutex::lock(&self.replica);
            installed.unsaved = replica.unsaved.take();
            *replica = installed;
            self.feed.skip_to(index_of(&replica.at));
            publish_deadline(&self.deadline, &replica.registry);
            self.installed.fetch_add(1, Ordering::Release);
            replica.unsaved.as_mut().is_some_and(DirtyPages::replace)
        };
        self.wake_writer(must_wake);
        self.options.metrics.raft_applied_index.set(gauge_of(at));
        self.options.metrics.snapshots.with_label_values(&["received"]).inc();
        show_snapshot(&self.options.metrics, &snapshot);
        self.options.guard.set_applied(at.last_log_id);
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), io::Error> {
        let at = &mutex::lock(&self.replica).at;
        Ok((at.last_log_id, at.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let verdict = match self.observer.clone() {
                None => self.apply_entry(entry).await?,
                Some(observer) => {
                    let verdict = self.apply_entry(observer.before_apply(entry.clone())).await?;
                    observer.on_applied(&entry);
                    verdict
                }
            };
            if let Some(responder) = responder {
                responder.send(verdict);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        let replica = mutex::lock(&self.replica);
        SnapshotBuilder {
            image: replica.registry.dataset().clone(),
            at: replica.at.clone(),
            snapshots: self.snapshots.clone(),
            metrics: self.options.metrics.clone(),
            faults: self.options.faults.clone(),
        }
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: SnapshotFile,
    ) -> Result<(), io::Error> {
        self.install(snapshot).await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> Result<Option<SnapshotOf<TypeConfig, SnapshotFile>>, io::Error> {
        Ok(self.snapshots.current().map(as_openraft))
    }
}

/// A copy of the registry, which is written to a snapshot while raft keeps applying entries.
#[derive(Debug)]
pub struct SnapshotBuilder {
    image: Dataset,
    at: SnapshotMeta,
    snapshots: SnapshotDir,
    metrics: Metrics,
    faults: FaultReporter,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<TypeConfig, SnapshotFile>, io::Error> {
        let (snapshots, at, image) = (self.snapshots.clone(), self.at.clone(), self.image.clone());
        let prepared = snapshots.take_prepared();
        let began = prepared.as_ref().map_or_else(clock::now, |prepared| prepared.began);
        snapshots.wait().await;
        let write = move || match prepared {
            Some(prepared) => snapshots.publish_prepared(&prepared),
            None => snapshots.write(&at, &image),
        };
        let written = spawn_blocking(write).await?;
        let file = written.map_err(|fault| self.faults.report(fault))?;
        self.metrics.snapshot_seconds.observe((clock::now() - began).as_secs_f64());
        self.metrics.snapshots.with_label_values(&["built"]).inc();
        show_snapshot(&self.metrics, &file);
        Ok(as_openraft(file))
    }
}

/// Fails if the rules version `rules` is above `newest`.
fn check_rules(rules: Rules, newest: Rules) -> Result<(), Newer> {
    let newer = Newer { found: rules.0, newest: newest.0 };
    if rules > newest { Err(newer) } else { Ok(()) }
}

/// Fails if the entry raises the rules version above `newest`.
pub(super) fn check_entry(entry: &Entry, newest: Rules) -> Result<(), Newer> {
    let EntryPayload::Normal(proposal) = &entry.payload else { return Ok(()) };
    proposal.commands.iter().try_for_each(|command| {
        if let Command::UpgradeRules { rules } = command {
            check_rules(*rules, newest)
        } else {
            Ok(())
        }
    })
}

/// Applies the next entry to `registry`, and advances its position `at`.
pub(super) fn apply_to(registry: &mut Registry, at: &mut SnapshotMeta, entry: Entry) -> Applied {
    at.last_log_id = Some(entry.log_id);
    match entry.payload {
        EntryPayload::Blank => {
            registry.leader_changed();
            Applied::default()
        }
        EntryPayload::Normal(proposal) => registry.apply(&proposal),
        EntryPayload::Membership(members) => {
            let named = members.nodes().map(|(id, member)| (InstanceId(*id), member.store));
            registry.members_changed(entry.log_id.index, named);
            at.last_membership = Membership::new(Some(entry.log_id), members);
            Applied::default()
        }
    }
}

fn as_openraft(file: SnapshotFile) -> SnapshotOf<TypeConfig, SnapshotFile> {
    Snapshot { meta: file.meta().clone(), snapshot: file }
}

fn publish_deadline(deadline: &watch::Sender<Option<Timestamp>>, registry: &Registry) {
    let next = registry.next_deadline();
    deadline.send_if_modified(|slot| std::mem::replace(slot, next) != next);
}

/// Reports a disk failure or an unsupported rules version as fatal. Any other error, such as a
/// damaged snapshot, is only returned to openraft.
fn report(faults: &FaultReporter, error: StorageError) -> io::Error {
    match error {
        StorageError::Io(fault) => faults.report(fault),
        error @ StorageError::Newer { .. } => faults.refuse(error),
        error @ (StorageError::Locked { .. }
        | StorageError::Foreign { .. }
        | StorageError::Damaged { .. }
        | StorageError::Refused { .. }
        | StorageError::Unfit { .. }
        | StorageError::Log(_)) => io::Error::new(io::ErrorKind::InvalidData, error),
    }
}

fn show_snapshot(metrics: &Metrics, file: &SnapshotFile) {
    metrics.snapshot_bytes.set(signed(file.bytes()));
    metrics.snapshot_timestamp.set(signed(file.written_at()));
}

fn gauge_of(at: &SnapshotMeta) -> i64 {
    signed(index_of(at))
}

fn gauge(log_id: LogId) -> i64 {
    signed(log_id.index)
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
